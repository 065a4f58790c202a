//! The flight recorders that a store's regions share.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use quorate_flight::{Recording, replay};
use quorate_store_sim::PairMachine;
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    RegionRoute, RegionStore, StoreEnv, StoreError, StoreEvent, StoreIdentity, StoreObserver,
    StoreThreads, ThreadExecutor,
};
use quorate_vfs::MemoryVfs;

use crate::rig::{Ports, Rig, config, put_command, route};

fn assert_replays(file: &[u8]) {
    let report = replay(&Recording::read(file).unwrap(), |_| {});
    assert!(report.steps > 0);
    assert_eq!(report.violations, []);
}

#[test]
fn busy_regions_take_turns_with_four_recorders_and_idle_ones_have_none() {
    let keys: Vec<_> = (1..=6).map(|key| key.to_string()).collect();
    let mut rig = Rig::new(3, &keys).started(3);
    let leaders: Vec<_> = (3..=8).map(|region| rig.leader(region)).collect();
    let mut recorded = BTreeSet::new();
    rig.until(|rig| {
        for ((handle, status), key) in leaders.iter().zip(&keys) {
            handle.write(route(status), &put_command(key, "1"), drop);
        }
        let recordings = rig.running[&1].store.recordings();
        assert!(recordings.len() <= 4);
        recorded.extend(recordings.iter().map(|(region, _)| region.0));
        (3..=8).all(|region| recorded.contains(&region)).then_some(())
    });
    rig.run(20);
    let recordings = rig.running[&1].store.recordings();
    assert_eq!(recordings.len(), 4);
    for (_, file) in &recordings {
        assert_replays(file);
    }
    rig.until(|rig| rig.running[&1].store.recordings().is_empty().then_some(()));
    assert!(rig.is_quiet());
}

#[derive(Debug)]
struct PanicsAtMessage;

impl StoreObserver for PanicsAtMessage {
    fn observe(&self, events: Vec<StoreEvent>) {
        assert!(!events.iter().any(|event| matches!(event, StoreEvent::Message(..))));
    }
}

#[test]
fn panic_replaces_the_recordings_in_the_stores_directory() {
    let timeout = Duration::from_mins(2);
    let vfs = MemoryVfs::new();
    let executor = Arc::new(ThreadExecutor::start(1).unwrap());
    vfs.put(Path::new("/s/flight/9.flight"), b"of an earlier failure");
    let env = StoreEnv {
        vfs: Arc::new(vfs.clone()),
        machine: Arc::new(PairMachine::default()),
        network: Arc::new(Ports::default()),
        executor: executor.clone(),
        observer: Arc::new(PanicsAtMessage),
    };
    let identity = StoreIdentity { cluster: 1, store: StoreId(1) };
    let initial_regions = RegionDescriptor::bootstrap(&[identity.store].into(), &[]);
    let config = quorate_tikv_store::StoreConfig { hold_time: timeout, ..config() };
    let store =
        RegionStore::open(Path::new("/s"), identity, &initial_regions, config, env, 1).unwrap();
    let (report, reported) = mpsc::channel();
    let (done, answer) = mpsc::channel();
    let threads = StoreThreads::start(store, executor, move |it| report.send(it).unwrap()).unwrap();
    let route = RegionRoute { region: RegionId(2), version: 1, term: None };
    threads.handle().write(route, &put_command("a", "1"), move |it| done.send(it.err()).unwrap());
    assert_eq!(answer.recv_timeout(timeout), Ok(None));
    threads.handle().send(identity.store, Bytes::new());
    assert!(matches!(reported.recv_timeout(timeout), Ok(StoreError::Thread(_))));
    assert_replays(&vfs.content(Path::new("/s/flight/2.flight")).unwrap());
    assert_eq!(vfs.content(Path::new("/s/flight/9.flight")), None);
}
