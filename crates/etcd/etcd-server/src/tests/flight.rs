//! When a flight recording is kept.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::AtomicU64, atomic::Ordering::SeqCst},
};

use quorate_etcd_member::ServerConfig;
use quorate_flight::{Recording, replay};
use quorate_vfs::{Faults, MemoryVfs, Vfs};

use crate::testing;

/// The steps of the only recording, whose name ends like this.
fn steps_of(vfs: &MemoryVfs, end: &str) -> u64 {
    let dir = ServerConfig::default().data_dir.join("flight");
    let names = vfs.list(&dir).unwrap();
    let [name] = names.as_slice() else { panic!("{names:?}") };
    assert!(name.ends_with(end), "{name}");
    let bytes = vfs.content(&dir.join(name)).unwrap();
    let outcome = replay(&Recording::read(&bytes).unwrap(), |_| {});
    assert_eq!(outcome.violations, []);
    outcome.steps
}

#[test]
fn a_recording_is_kept_when_it_is_asked_for() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = testing::started(&vfs, &now, ServerConfig::default());
    for _ in 0..5 {
        server.turn().unwrap();
        now.fetch_add(1_000_000, SeqCst);
    }
    server.handle.keep_recording();
    server.turn().unwrap();
    assert!(steps_of(&vfs, "-asked.flight") >= 2, "it was elected and its write was done");
}

#[test]
fn a_recording_is_kept_when_the_disk_fails() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = testing::started(&vfs, &now, ServerConfig::default());
    vfs.set_faults(Faults { fail_sync: Some(0), ..Faults::default() });
    server.turn().unwrap();
    server.turn().unwrap_err();
    assert!(steps_of(&vfs, "-disk.flight") >= 1);
}

#[test]
fn a_recording_is_kept_when_the_raft_side_panics() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = testing::started(&vfs, &now, ServerConfig::default());
    server.turn().unwrap();
    let outcome = catch_unwind(AssertUnwindSafe(move || {
        let _raft = server.raft;
        panic!("as planned");
    }));
    assert!(outcome.is_err());
    assert!(steps_of(&vfs, "-panic.flight") >= 1);
}
