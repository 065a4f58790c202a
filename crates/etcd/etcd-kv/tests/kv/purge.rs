//! The purge's two methods, over an engine that keeps its tombstones and counts what is read.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use quorate_engine::{
    ALL_KEYS, Batch, Direction, Durability, Engine, Error, KeyBounds, MemoryEngine, SizeBytes,
    Staged, Table, View, Visitor, WriteVisitor,
};
use quorate_etcd_kv::{Budget, Store, TABLES};
use quorate_test_support::cases;

use crate::world::{World, list};

#[derive(Debug, Default)]
struct Unflushed {
    writes: Batch,
    read_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct CountingView(Staged, Arc<AtomicUsize>);

impl Unflushed {
    fn staged(&self) -> Staged {
        Staged::with(MemoryEngine::new().view().unwrap(), self.writes.clone())
    }

    fn into_world(self) -> World {
        World { store: Store::open(Box::new(self)).unwrap(), ..World::new() }
    }
}

impl Engine for Unflushed {
    fn commit(&mut self, batch: Batch, _: Durability) -> Result<(), Error> {
        self.writes.append(batch);
        Ok(())
    }

    fn commit_replacing(
        &mut self,
        batch: &mut Batch,
        replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        let view = self.staged();
        for &(table, bytes) in replaced {
            let old = |key: &[u8]| view.get(table, key).unwrap().map(|old| key.len() + old.len());
            let stored: usize = batch.writes(table).filter_map(|(key, _)| old(key)).sum();
            assert_eq!(bytes, stored as u64, "{table:?}");
        }
        self.commit(std::mem::take(batch), durability)
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        Ok(Arc::new(CountingView(self.staged(), Arc::clone(&self.read_bytes))))
    }

    fn views_held(&self) -> usize {
        0
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        Ok(SizeBytes::default())
    }
}

impl View for CountingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.0.get(table, key)?;
        self.1.fetch_add(value.as_ref().map_or(0, Bytes::len), Relaxed);
        Ok(value)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan_with_removals(table, range, direction, &mut |key, value| {
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }

    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.0.scan_with_removals(table, range, direction, &mut |key, value| {
            self.1.fetch_add(key.len() + value.map_or(0, <[u8]>::len), Relaxed);
            visit(key, value)
        })
    }
}

fn rows(world: &World) -> Vec<[Vec<u8>; 2]> {
    let mut rows = Vec::new();
    for table in TABLES {
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.push([key.to_vec(), value.to_vec()]);
            ControlFlow::Continue(())
        };
        world.reader().view().scan(table, ALL_KEYS, Direction::Forward, &mut visit).unwrap();
    }
    rows
}

#[test]
fn purge_steps_are_bounded_in_bytes_and_a_long_purge_reads_few_values() {
    let engine = Unflushed::default();
    let read_bytes = Arc::clone(&engine.read_bytes);
    let mut world = engine.into_world();
    for _ in 0..100 {
        world.put("large", &"v".repeat(100_000));
    }
    world.compact(world.revision()).unwrap();
    let mut has_more = true;
    let steps = Budget::steps_for_bytes(500_000);
    while has_more {
        let before = world.store.purged_versions();
        has_more = world.store.purge_within(&mut Budget::new(steps)).unwrap();
        assert!(world.store.purged_versions() - before <= 5);
    }
    assert_eq!(world.store.purged_versions(), 99);
    assert!(read_bytes.load(Relaxed) < 600_000, "{read_bytes:?}");
}

#[test]
fn short_purge_does_not_read_a_large_index() {
    let engine = Unflushed::default();
    let read_bytes = Arc::clone(&engine.read_bytes);
    let mut world = engine.into_world();
    for keys in [2_000, 20] {
        for key in 0..keys {
            world.put(&key.to_string(), "v");
        }
        world.compact(world.revision()).unwrap();
        read_bytes.store(0, Relaxed);
        while world.store.purge_within(&mut Budget::new(100)).unwrap() {}
    }
    assert_eq!(world.store.purged_versions(), 20);
    assert!(read_bytes.load(Relaxed) < 2_000, "{read_bytes:?}");
}

#[test]
fn first_sweep_after_a_restart_gives_up_on_a_large_index() {
    let engine = Unflushed::default();
    let read_bytes = Arc::clone(&engine.read_bytes);
    let mut world = engine.into_world();
    for keys in [4_000, 20] {
        for key in 0..keys {
            world.put(&key.to_string(), "v");
        }
        world.compact(world.revision()).unwrap();
        world = world.reopen();
        read_bytes.store(0, Relaxed);
        while world.store.purge_within(&mut Budget::new(100)).unwrap() {}
    }
    assert_eq!(world.store.purged_versions(), 20);
    assert!(read_bytes.load(Relaxed) < 20_000, "{read_bytes:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(20, 200), failure_persistence: None, ..ProptestConfig::default() })]

    /// Byzantine-safe members sign the rows after each block.
    #[test]
    fn budgets_do_not_change_the_rows_after_a_number_of_changes(steps in vec((0..14_u8, 0..3_u8), 1..100)) {
        let mut sliced = World::new();
        let mut whole = World::new();
        for (kind, number) in steps {
            let key = format!("k{number}");
            for world in [&mut sliced, &mut whole] {
                match kind {
                    0..7 => drop(world.put(&key, "v")),
                    7..11 => drop(world.delete(&key, "")),
                    11 => drop(world.compact(world.revision() - i64::from(number))),
                    _ => {}
                }
            }
            if kind > 11 {
                let mut changes = 2 + 4 * usize::from(number);
                let expected = whole.store.purge(changes).unwrap();
                let mut has_more = true;
                while has_more && changes > 0 {
                    let mut slice = Budget::new(30 * usize::from(kind - 12));
                    has_more = sliced.store.purge_changes(&mut changes, &mut slice).unwrap();
                }
                prop_assert_eq!((has_more, rows(&sliced)), (expected, rows(&whole)));
            }
        }
    }

    /// An earlier release, which only walks, may take over at any step.
    #[test]
    fn any_mix_of_sweeps_and_walks_leaves_the_same_rows(steps in vec((0..20_u8, 0..3_u8), 1..150)) {
        let mut mixed = Unflushed::default().into_world();
        let mut plain = World::new();
        for (kind, number) in steps {
            let key = format!("k\0{number}");
            for world in [&mut mixed, &mut plain] {
                match kind {
                    0..7 => drop(world.put(&key, "v")),
                    7..10 => drop(world.delete(&key, "")),
                    10 => drop(world.compact(world.revision() - i64::from(number))),
                    _ => {}
                }
            }
            match kind {
                11 => drop(mixed.store.purge(number.into()).unwrap()),
                12 => mixed = mixed.reopen(),
                13.. => drop(mixed.store.purge_within(&mut Budget::new(9 * usize::from(number))).unwrap()),
                _ => {}
            }
            let mut all = list("a", "z");
            all.revision = plain.reader().compact_revision();
            prop_assert_eq!(mixed.range(&all), plain.range(&all));
            prop_assert_eq!(mixed.get(&key), plain.get(&key));
            prop_assert_eq!(mixed.reader().hash().unwrap(), plain.reader().hash().unwrap());
        }
        while mixed.store.purge_within(&mut Budget::new(5)).unwrap() {}
        plain.purge_all();
        prop_assert_eq!(rows(&mixed), rows(&plain));
    }
}

#[test]
fn get_of_a_key_with_many_purged_versions_is_sliced() {
    let mut world = Unflushed::default().into_world();
    for _ in 0..500 {
        world.put("k", "v");
    }
    world.delete("k", "");
    let compacted = world.put("other", "");
    world.compact(compacted).unwrap();
    world.purge_all();
    world.put("k", "again");
    let mut request = crate::world::get("k");
    request.revision = compacted;
    let mut range = world.reader().long_range(&request).unwrap();
    let mut kvs = Vec::new();
    let ends = std::iter::repeat_with(|| range.advance(&mut Budget::new(50), &mut kvs).unwrap());
    let (slices, end) = (1..).zip(ends).find_map(|(slices, end)| Some((slices, end?))).unwrap();
    assert!(slices > 5 && end.count == 0 && kvs.is_empty(), "{slices} slices: {end:?}");
}
