//! What clients hear while the log side, or the state machine, does not come back.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_host::{Error, SYSTEM_GROUP, Waiter};
use quorate_node::{ProposeError, Scope};
use quorate_raft::Role;
use quorate_vfs::MemoryVfs;

use crate::start::Started;
use crate::testing;

const MS: u64 = 1_000_000;

/// A member that leads, and has committed two entries: that of its term, and its client URLs.
fn leader(vfs: &Arc<MemoryVfs>, now: &Arc<AtomicU64>) -> Started {
    let mut server = testing::started(vfs, now, ServerConfig::default());
    while server.raft.view(SYSTEM_GROUP).is_none_or(|view| view.role != Role::Leader) {
        server.turn().unwrap();
        now.fetch_add(MS, SeqCst);
    }
    while server.log.is_ready() || server.raft.is_ready() {
        server.turn().unwrap();
        server.apply.round().unwrap();
    }
    server
}

type Answers = Arc<Mutex<Vec<Result<(), Error>>>>;

fn noting<T: 'static>(answers: &Answers) -> Waiter<T> {
    let answers = Arc::clone(answers);
    Waiter::Call(Box::new(move |outcome: Result<T, _>| answers.lock().push(outcome.map(drop))))
}

/// The log side never returns from its write, and every request is still answered within its
/// timeout.
#[test]
fn clients_are_answered_in_time_while_a_write_hangs() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = leader(&vfs, &now);
    let puts = Answers::default();
    let reads = Answers::default();
    let inspections = Answers::default();
    let shared = Arc::clone(&server.handle.0);
    for key in 0..3_u8 {
        let put = PutRequest { key: vec![key].into(), ..PutRequest::default() };
        shared.propose(&Command::Put(put), Scope::Anywhere, Some(noting(&puts)));
        server.raft.round().unwrap();
    }
    shared.replica.inspect(noting(&inspections));
    server.raft.round().unwrap();
    assert!(server.log.is_ready(), "one batch waits, and the log side does not come");
    shared.replica.read(noting(&reads));
    server.raft.round().unwrap();
    assert!(matches!(reads.lock().as_slice(), [Ok(())]), "what is committed can be read");
    now.fetch_add(6_900 * MS, SeqCst);
    server.raft.round().unwrap();
    assert_eq!((puts.lock().len(), inspections.lock().len()), (0, 0));
    now.fetch_add(200 * MS, SeqCst);
    assert!(server.raft.is_ready(), "it is time");
    server.raft.round().unwrap();
    assert_eq!(puts.lock().len(), 3);
    assert!(
        puts.lock().iter().all(|put| matches!(put, Err(Error::Refused(ProposeError::Timeout))))
    );
    assert!(matches!(inspections.lock().as_slice(), [Err(Error::Refused(ProposeError::Timeout))]));
}

/// What is committed waits for a state machine that does not come: its clients are answered in time
/// as well.
#[test]
fn clients_are_answered_in_time_while_the_state_machine_hangs() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = leader(&vfs, &now);
    let before = server.handle.0.replica.status.commit();
    let puts = Answers::default();
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    server.handle.0.propose(&Command::Put(put), Scope::Anywhere, Some(noting(&puts)));
    while server.log.is_ready() || server.raft.is_ready() {
        server.turn().unwrap();
    }
    assert_eq!((server.handle.0.replica.status.commit(), puts.lock().len()), (before + 1, 0));
    now.fetch_add(7_200 * MS, SeqCst);
    assert!(server.raft.is_ready(), "it is time");
    server.raft.round().unwrap();
    assert!(matches!(puts.lock().as_slice(), [Err(Error::Refused(ProposeError::Timeout))]));
    server.apply.round().unwrap();
    assert_eq!(puts.lock().len(), 1, "nobody is answered twice");
}

/// What the Raft side decides while a batch is under way is one batch more, and not one each.
#[test]
fn what_gathers_during_a_write_is_the_next_one() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let mut server = leader(&vfs, &now);
    let before = server.handle.0.replica.status.commit();
    let syncs = vfs.counts().syncs;
    for key in 0..9_u8 {
        let put = PutRequest { key: vec![key].into(), ..PutRequest::default() };
        server.handle.0.propose(&Command::Put(put), Scope::Anywhere, None);
        server.raft.round().unwrap();
    }
    while server.log.is_ready() || server.raft.is_ready() {
        server.turn().unwrap();
    }
    assert_eq!(server.handle.0.replica.status.commit(), before + 9);
    assert_eq!(vfs.counts().syncs - syncs, 2, "one batch under way, and all the others");
}

/// The queue is never drained: clients are refused at once, and memory does not grow.
#[test]
fn a_raft_side_that_stands_still_takes_no_more_than_its_queue_holds() {
    let vfs = Arc::new(MemoryVfs::new());
    let now = Arc::new(AtomicU64::new(1));
    let server = leader(&vfs, &now);
    let answers = Answers::default();
    let shared = Arc::clone(&server.handle.0);
    let value = bytes::Bytes::from(vec![0; 1 << 20]);
    for _ in 0..100 {
        let put = PutRequest { value: value.clone(), ..PutRequest::default() };
        shared.propose(&Command::Put(put), Scope::Anywhere, Some(noting(&answers)));
    }
    let refused = answers.lock().len();
    assert!((37..60).contains(&refused), "{refused} of 100 MiB");
    assert!(
        answers
            .lock()
            .iter()
            .all(|put| matches!(put, Err(Error::Refused(ProposeError::Overloaded))))
    );
}
