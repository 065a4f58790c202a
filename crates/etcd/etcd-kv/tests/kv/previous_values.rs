//! The disk waits of a watch that wants previous values.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use quorate_engine::{
    Batch, Direction, Durability, Engine, Error, KeyBounds, MemoryEngine, SizeBytes, Table, View,
    Visitor,
};
use quorate_etcd_kv::{RevisionEvents, Store, WatchHub, watch::WatchLimits};
use quorate_etcd_proto::etcdserverpb::{
    Compare, TxnRequest, WatchCreateRequest,
    compare::{CompareTarget, TargetUnion},
};
use quorate_etcd_proto::mvccpb::Event;

use crate::world::{World, bytes, op_put};

const KEYS: usize = 200;

/// A disk on which each read waits, unless it was announced.
#[derive(Debug, Default)]
struct Disk {
    announced: BTreeSet<(Table, Vec<u8>)>,
    waits: usize,
}

#[derive(Debug)]
struct OnDisk<T>(T, Arc<Mutex<Disk>>);

impl<T> OnDisk<T> {
    fn read(&self, table: Table, key: &[u8]) {
        let mut disk = self.1.lock().unwrap();
        disk.waits += usize::from(disk.announced.insert((table, key.to_vec())));
    }
}

impl Engine for OnDisk<MemoryEngine> {
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error> {
        self.0.commit(batch, durability)
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        Ok(Arc::new(OnDisk(self.0.view()?, Arc::clone(&self.1))))
    }

    fn views_held(&self) -> usize {
        self.0.views_held()
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        self.0.size_bytes()
    }
}

impl View for OnDisk<Arc<dyn View>> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.read(table, key);
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        if let Bound::Included(key) | Bound::Excluded(key) = range.0 {
            self.read(table, key);
        }
        self.0.scan(table, range, direction, visit)
    }

    fn prefetch(&self, table: Table, keys: &mut dyn Iterator<Item = Vec<u8>>) {
        for key in keys {
            self.1.lock().unwrap().announced.insert((table, key));
        }
    }
}

/// A store in which each key was swapped twice, and the revision at which the second round began.
fn swapped() -> (World, Arc<Mutex<Disk>>, i64) {
    let disk = Arc::<Mutex<Disk>>::default();
    let store = Store::open(Box::new(OnDisk(MemoryEngine::new(), Arc::clone(&disk)))).unwrap();
    let mut world = World { store, ..World::new() };
    let mut start = 0;
    for value in ["old", "new"] {
        start = world.revision() + 1;
        for key in (0..KEYS).map(|number| format!("k/{number}")) {
            let revision = world.get(&key).map_or(0, |pair| pair.mod_revision);
            let compare = vec![Compare {
                target: CompareTarget::Mod.into(),
                key: bytes(&key),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Compare::default()
            }];
            let success = vec![op_put(&key, value)];
            assert!(world.txn(TxnRequest { compare, success, failure: vec![] }).unwrap().succeeded);
        }
    }
    (world, disk, start)
}

/// Watches the second round through `hub`, and returns the number of waits.
fn waits(world: &World, disk: &Mutex<Disk>, mut hub: WatchHub, start_revision: i64) -> usize {
    *disk.lock().unwrap() = Disk::default();
    let mut stream = hub.open();
    let mut events = Vec::new();
    let key = bytes("k/");
    let range_end = bytes("k0");
    let request =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..<_>::default() };
    stream.create(&mut hub, &request);
    if hub.revision() < world.revision() {
        hub.publish(&world.revisions[KEYS..]);
    }
    while events.is_empty() || stream.has_more() {
        stream.pull(&mut hub);
        let responses = stream.poll(&world.reader(), 1 << 20).unwrap();
        events.extend(responses.into_iter().flat_map(|response| response.events));
    }
    let waits = disk.lock().unwrap().waits;
    assert_eq!(events.len(), KEYS);
    for event in events {
        let pair = event.kv.unwrap();
        let stored = world.reader().key_before(&pair.key, pair.mod_revision).unwrap();
        assert_eq!(event.prev_kv, Some(stored.unwrap()));
    }
    waits
}

#[test]
fn watch_in_step_reads_nothing_for_small_swaps() {
    let (world, disk, start) = swapped();
    assert_eq!(waits(&world, &disk, WatchHub::new(start - 1, WatchLimits::default()), start), 0);
}

#[test]
fn lagging_watch_overlaps_its_searches_and_its_reads() {
    let (world, disk, start) = swapped();
    // A reopened store has nothing in its cache.
    let world = world.reopen();
    let waits = waits(&world, &disk, WatchHub::new(world.revision(), <_>::default()), start);
    assert!((1..=KEYS / 20).contains(&waits), "{waits}");
}

/// Many tests compare revisions.
#[test]
fn revisions_differ_by_their_number_and_by_their_events() {
    let revision = |number, events| RevisionEvents::new(number, vec![Event::default(); events]);
    assert_eq!(revision(2, 1), revision(2, 1));
    assert_ne!(revision(2, 1), revision(3, 1));
    assert_ne!(revision(2, 1), revision(2, 2));
}
