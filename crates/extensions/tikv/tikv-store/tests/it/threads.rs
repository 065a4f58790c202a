//! Stores on real threads. Only the order of events is asserted, never their speed.

use std::{
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use quorate_engine::Table;
use quorate_store_sim::{PairMachine, ThreadedStores};
use quorate_tikv_region::{RegionDescriptor, RegionEpoch, RegionId, StoreId};
use quorate_tikv_store::{
    RegionError, RegionOrder, RegionRoute, RegionStore, StoreConfig, StoreEnv, StoreError,
    StoreHandle, StoreIdentity, StoreThreads, ThreadExecutor,
};
use quorate_vfs::{Faults, MemoryVfs};

use crate::rig::{Ports, config, put_command};

/// Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_mins(2);

/// No election starts by a timeout, so a loaded machine can't move a leader during a request.
fn patient() -> StoreConfig {
    let election_timeout = TIMEOUT;
    let hold_time = TIMEOUT;
    StoreConfig {
        election_timeout,
        hold_time,
        parallel_steps_min: 2,
        parallel_apply_entries_min: 2,
        ..config()
    }
}

/// Store 1 starts last and is the only candidate, so it leads.
fn start_all(stores: &mut ThreadedStores, first_seed: u64) {
    for (seed, id) in (first_seed..).zip(ThreadedStores::IDS.into_iter().rev()) {
        let wanted: &[_] = if id == StoreId(1) { &[RegionId(2), RegionId(3)] } else { &[] };
        stores.start(id, seed, wanted).unwrap();
    }
}

#[test]
fn threaded_store_splits_and_restarts_without_losing_a_write() {
    let vfs = Arc::new(MemoryVfs::new());
    let mut stores = ThreadedStores::new(vfs, Path::new("/s"), patient(), &[]);
    start_all(&mut stores, 0);
    let (done, answer) = mpsc::channel();
    let split = vec![("m".into(), RegionId(3))];
    let epoch = RegionEpoch { version: 1, conf_version: 1 };
    let (handle, _) = stores.leader(RegionId(2), TIMEOUT).unwrap();
    handle.order(RegionId(2), epoch, RegionOrder::Split(split), move |it| done.send(it).unwrap());
    assert_eq!(answer.recv_timeout(TIMEOUT).unwrap().unwrap().len(), 2);
    let keys = || (0..200).flat_map(|nth| [(3, format!("a{nth}")), (2, format!("z{nth}"))]);
    let leader = |stores: &ThreadedStores, region| {
        let (handle, route) = stores.leader(RegionId(region), TIMEOUT).unwrap();
        (handle, RegionRoute { version: 2, ..route })
    };
    let (done, answers) = mpsc::channel();
    for (region, key) in keys() {
        let (handle, route) = leader(&stores, region);
        let done = done.clone();
        handle.write(route, &put_command(&key, &key), move |it| done.send(it.err()).unwrap());
    }
    keys().for_each(|_| assert_eq!(answers.recv_timeout(TIMEOUT), Ok(None)));
    for id in ThreadedStores::IDS {
        stores.stop(id);
    }
    start_all(&mut stores, 3);
    for (region, key) in keys() {
        let (handle, route) = leader(&stores, region);
        let (done, answer) = mpsc::channel();
        handle.read(route, move |view| done.send(view).unwrap());
        let view = answer.recv_timeout(TIMEOUT).unwrap().unwrap().view;
        assert_eq!(view.get(Table("left"), key.as_bytes()).unwrap(), Some(key.into()));
    }
    assert!(stores.take_failures().is_empty());
}

fn write(handle: &StoreHandle) -> Option<RegionError> {
    let (done, answer) = mpsc::channel();
    let route = RegionRoute { region: RegionId(2), version: 1, term: None };
    handle.write(route, &put_command("a", "1"), move |it| done.send(it.err()).unwrap());
    answer.recv_timeout(TIMEOUT).unwrap()
}

#[test]
fn failed_store_answers_its_requests_and_may_be_dropped_by_its_callback() {
    let vfs = MemoryVfs::new();
    let ports = Arc::new(Ports::default());
    let executor = Arc::new(ThreadExecutor::start(2).unwrap());
    let env = StoreEnv {
        vfs: Arc::new(vfs.clone()),
        machine: Arc::new(PairMachine::default()),
        network: ports.clone(),
        executor: executor.clone(),
        observer: ports,
    };
    let identity = StoreIdentity { cluster: 1, store: StoreId(1) };
    let initial_regions = RegionDescriptor::bootstrap(&[identity.store].into(), &[]);
    let store =
        RegionStore::open(Path::new("/s"), identity, &initial_regions, patient(), env, 1).unwrap();
    let handle = store.handle();
    let (give, given) = mpsc::channel();
    let (report, reported) = mpsc::channel();
    let failed = move |error| {
        drop::<StoreThreads>(given.recv().unwrap());
        report.send(error).unwrap();
    };
    give.send(StoreThreads::start(store, executor, failed).unwrap()).unwrap();
    assert_eq!(write(&handle), None);
    vfs.set_faults(Faults { power_off_at_call: Some(0), ..Faults::default() });
    assert_eq!(write(&handle), Some(RegionError::Undetermined));
    let error = reported.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(error, StoreError::Log(_) | StoreError::Engine(_)), "{error}");
    assert_eq!(write(&handle), Some(RegionError::Undetermined));
}
