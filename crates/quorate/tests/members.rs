//! Three members in one process, over real sockets and disks.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]
#![allow(deprecated, reason = "released calls must keep working; `founding` tests the new ones")]

#[path = "members/cluster.rs"]
mod cluster;
#[path = "members/examples.rs"]
mod examples;
#[path = "members/founding.rs"]
mod founding;
#[path = "members/groups.rs"]
mod groups;
#[path = "members/machines.rs"]
mod machines;
#[path = "members/membership.rs"]
mod membership;
#[path = "members/recovery.rs"]
mod recovery;
#[path = "members/releases.rs"]
mod releases;
#[path = "members/roles.rs"]
mod roles;
#[path = "members/sessions.rs"]
mod sessions;
#[path = "members/snapshots.rs"]
mod snapshots;
#[path = "members/sqlite.rs"]
mod sqlite;
#[path = "members/transports.rs"]
mod transports;
#[path = "members/watching.rs"]
mod watching;

use std::{
    net::TcpListener,
    path::Path,
    pin::{Pin, pin},
    process,
    sync::{Arc, Mutex, OnceLock, mpsc::channel},
    task::{Context, Poll, Wake, Waker},
    time::{Duration, Instant},
};

use quorate::{Config, Member, StateMachine};
use quorate_test_support::{PATIENCE, wait_for};
use tempfile::TempDir;

/// Remembers every command.
#[derive(Default)]
struct Journal(Vec<Vec<u8>>);

impl StateMachine for Journal {
    type Answer = usize;

    fn apply(&mut self, _index: u64, command: &[u8]) -> usize {
        assert_ne!(command, b"panic", "as it was told to");
        self.0.push(command.to_vec());
        self.0.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        let lines = self.0.iter().flat_map(|line| {
            let length = u32::try_from(line.len()).unwrap().to_le_bytes();
            length.into_iter().chain(line.iter().copied())
        });
        lines.collect()
    }

    fn restore(&mut self, mut snapshot: &[u8]) {
        self.0.clear();
        while let Some((length, rest)) = snapshot.split_first_chunk() {
            let (line, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
            self.0.push(line.to_vec());
            snapshot = rest;
        }
    }
}

/// Addresses that no other process of these tests uses: all of 127.0.0.0/8 is this machine.
fn address(id: u64) -> String {
    // macOS has only the addresses that were added as aliases of `lo0`.
    let process = if cfg!(target_os = "macos") { 0 } else { process::id() };
    let [_, _, high, low] = process.to_be_bytes();
    format!("127.{}.{low}.{id}:2380", 100 + high % 100)
}

fn start(root: &Path, id: u64, snapshot_count: u64) -> Member<Journal> {
    let members = (1..=3).map(|id| (id, address(id)));
    let config = Config::new(root.join(id.to_string()), id, members)
        .request_timeout(PATIENCE)
        .snapshot_count(snapshot_count);
    config.start(Journal::default()).unwrap()
}

#[tokio::test]
async fn what_was_answered_is_there_at_all_members_and_after_their_restarts() {
    let root = tempfile::tempdir().unwrap();
    let mut members: Vec<_> = (1..=3).map(|id| start(root.path(), id, 40)).collect();
    for number in 0..60_usize {
        let answer = members[number % 3].propose(number.to_string()).await.unwrap();
        assert_eq!(answer, number + 1);
    }
    // One member is down while the log is compacted, so it needs a snapshot.
    members.pop().unwrap().stop().unwrap();
    for number in 60..200_usize {
        assert_eq!(members[number % 2].propose(number.to_string()).await.unwrap(), number + 1);
    }
    members.push(start(root.path(), 3, 40));
    let expected: Vec<_> = (0..200_usize).map(|number| number.to_string().into_bytes()).collect();
    for member in &members {
        assert_eq!(member.read(|journal| journal.0.clone()).await.unwrap(), expected);
    }
    for member in members.drain(..) {
        member.stop().unwrap();
        assert_eq!(member.propose("late").await, Err(quorate::Error::Stopped));
        assert_eq!(member.read(|_| ()).await, Err(quorate::Error::Stopped));
    }
    let members: Vec<_> = (1..=3).map(|id| start(root.path(), id, 40)).collect();
    assert_eq!(members[1].read(|journal| journal.0.clone()).await.unwrap(), expected);
}

#[test]
fn a_member_that_makes_no_sense_does_not_start() {
    let root = tempfile::tempdir().unwrap();
    let refused = |config: Config| config.start(Journal::default()).unwrap_err().to_string();
    let stranger = refused(Config::new(root.path(), 4, [(1, "127.0.0.1:0")]));
    assert!(stranger.contains("member 4 is not among"), "{stranger}");
    let taken = Config::new(root.path().join("one"), 1, [(1, "127.0.0.1:0"), (2, "127.0.0.1:1")]);
    let member = taken.clone().start(Journal::default()).unwrap();
    member.stop().unwrap();
    drop(member);
    let other = Config::new(root.path().join("one"), 2, [(1, "127.0.0.1:1"), (2, "127.0.0.1:0")]);
    let other = refused(other);
    assert!(other.contains("is the directory of member 1, and this is member 2"), "{other}");
    let nowhere = refused(Config::new(root.path(), 1, [(1, "no such place:1")]));
    assert!(nowhere.contains("listen for peers on no such place:1"), "{nowhere}");
    // The failed start has stopped its threads and released the directory.
    Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Journal::default()).unwrap();
}

/// The corrected configuration must not be refused as another cluster's.
#[test]
fn a_first_start_that_fails_leaves_the_directory_to_the_next() {
    let root = tempfile::tempdir().unwrap();
    let config = |count: u64, address: &str| {
        Config::new(root.path(), 1, (1..=count).map(|id| (id, address.to_owned())))
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let usual = || config(1, "127.0.0.1:0");
    let centuries = Duration::from_secs(10_000_000_000);
    for (config, why) in [
        (config(1, &taken), "listen for peers on"),
        (config(32, "127.0.0.1:0"), "too many voters"),
        (usual().election_timeout(Duration::ZERO), "heartbeat_interval_ns is zero"),
        (usual().election_timeout(centuries), "election_timeout_ns is too long"),
    ] {
        let refused = config.cluster_name("mistaken").start(Journal::default()).unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
    }
    usual().start(Journal::default()).unwrap();
}

/// An address that ends in a line break would make the directory unreadable if it were stored.
#[test]
fn an_address_that_is_none_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let start = |other: &str| {
        let members = [(1, "127.0.0.1:0"), (2, other)];
        Config::new(root.path(), 1, members).start(Journal::default())
    };
    for other in ["127.0.0.1:1\n", "127.0.0.1 :1", "127.0.0.1,127.0.0.1:1", "127.0.0.1", ":1"] {
        let refused = start(other).unwrap_err().to_string();
        assert!(refused.contains(&format!("member 2, {other:?}, is not host:port")), "{refused}");
    }
    start("127.0.0.1:1").unwrap().stop().unwrap();
    start("[::1]:1").unwrap();
}

#[tokio::test]
async fn a_directory_keeps_its_cluster_and_finds_it_at_other_addresses() {
    let root = tempfile::tempdir().unwrap();
    let config = |id: u64, members: &[u64], port: u16| {
        let address = |id: u64| address(id).replace("2380", &port.to_string());
        Config::new(
            root.path().join(id.to_string()),
            id,
            members.iter().map(|id| (*id, address(*id))),
        )
        .request_timeout(PATIENCE)
    };
    let start =
        |port| [1, 2, 3].map(|id| config(id, &[1, 2, 3], port).start(Journal::default()).unwrap());
    let before = start(2381);
    assert_eq!(before[0].propose("before").await, Ok(1));
    for member in &before {
        member.stop().unwrap();
    }
    drop(before);
    for members in [&[1][..], &[1, 2], &[1, 2, 3, 4]] {
        let refused = config(1, members, 2381).start(Journal::default()).unwrap_err().to_string();
        assert!(refused.contains("the cluster [1, 2, 3]"), "{refused}");
    }
    let renamed = config(1, &[1, 2, 3], 2381).cluster_name("another").start(Journal::default());
    assert!(renamed.unwrap_err().to_string().contains("a cluster with another name"));
    let moved = start(2382);
    assert_eq!(moved[1].propose("after").await, Ok(2));
}

/// A single member, and its directory.
fn alone() -> (Member<Journal>, TempDir) {
    let root = tempfile::tempdir().unwrap();
    let member = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Journal::default());
    (member.unwrap(), root)
}

#[test]
fn a_directory_in_use_is_told_as_such() {
    let (_member, root) = alone();
    let second = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Journal::default());
    let why = second.unwrap_err().to_string();
    assert!(why.starts_with(&format!("{} is in use by another", root.path().display())), "{why}");
}

/// Wakes a thread.
struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// The smallest executor there is.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return done;
        }
        std::thread::park();
    }
}

/// Answers must not depend on the runtime that a thread used first.
#[test]
fn calls_end_on_any_executor() {
    let (member, _root) = alone();
    let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (first, second) = (runtime(), runtime());
    assert_eq!(first.block_on(member.propose("a")), Ok(1));
    assert_eq!(second.block_on(member.propose("b")), Ok(2));
    first.block_on(async { assert_eq!(block_on(member.propose("c")), Ok(3)) });
    assert_eq!(block_on(member.read(|journal| journal.0.len())), Ok(3));
}

#[test]
fn a_look_within_a_look_does_not_wait_for_a_command() {
    let (member, _root) = alone();
    let proposing = member.clone();
    let proposed = member.read_stale(|_| {
        let proposed = std::thread::spawn(move || block_on(proposing.propose("a")));
        // Spin until the command waits for the write lock, and new readers queue behind it.
        let others_look = || {
            let (looking, (looked, heard)) = (member.clone(), channel());
            std::thread::spawn(move || {
                let _: () = looking.read_stale(|_| ());
                looked.send(())
            });
            heard.recv_timeout(Duration::from_millis(200)).is_ok()
        };
        while others_look() {}
        assert_eq!(member.read_stale(|journal| journal.0.len()), 0);
        proposed
    });
    assert_eq!(proposed.join().unwrap(), Ok(1));
}

#[test]
fn a_program_hears_that_its_member_has_ended_and_why() {
    let (member, _root) = alone();
    assert_eq!(block_on(member.propose("panic")), Err(quorate::Error::Stopped));
    block_on(member.ended());
    for asks in [&member, &member.clone()] {
        let why = asks.stop().unwrap_err().to_string();
        assert!(why.contains("panicked") && why.contains("as it was told to"), "{why}");
    }
}

#[test]
fn who_waits_for_a_members_end_no_more_is_forgotten() {
    let (member, _root) = alone();
    let unpark = Arc::new(Unpark(std::thread::current()));
    let waker = Waker::from(Arc::clone(&unpark));
    for _ in 0..3 {
        let mut ended = pin!(member.ended());
        assert!(ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    drop(waker);
    assert_eq!(Arc::strong_count(&unpark), 1);
}

/// Reads its own member's state in `apply`.
struct Curious(Arc<OnceLock<Member<Self>>>);

impl StateMachine for Curious {
    type Answer = ();

    fn apply(&mut self, _index: u64, _command: &[u8]) {
        if let Some(member) = self.0.get() {
            member.read_stale(|_| ());
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// The read must panic instead of deadlocking.
#[test]
fn a_state_machine_that_looks_at_its_own_member_ends_it() {
    let (root, own) = (tempfile::tempdir().unwrap(), Arc::new(OnceLock::new()));
    let config = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]);
    let member = config.start(Curious(Arc::clone(&own))).unwrap();
    own.set(member.clone()).unwrap();
    assert_eq!(block_on(member.propose("a")), Err(quorate::Error::Stopped));
    assert!(member.stop().is_err());
}

#[test]
fn a_state_machine_may_look_at_another_member() {
    let roots = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let start = |root: &TempDir, seen| {
        Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Curious(seen)).unwrap()
    };
    let seen = start(&roots[0], Arc::default());
    let curious = start(&roots[1], Arc::new(seen.into()));
    assert_eq!(block_on(curious.propose("a")), Ok(()));
}

/// Stops its own member as soon as it can.
struct Tired(Arc<Mutex<Option<Member<Self>>>>);

impl StateMachine for Tired {
    type Answer = ();

    fn apply(&mut self, _index: u64, _command: &[u8]) {
        if let Some(member) = self.0.lock().unwrap().take() {
            member.stop().unwrap();
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// The thread that stops the member must not wait for itself.
#[test]
fn whoever_hears_of_the_end_may_drop_the_last_handle() {
    let (root, own) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(None)));
    let config = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]);
    let member = config.start(Tired(Arc::clone(&own))).unwrap();
    let cx = &mut Context::from_waker(Waker::noop());
    let mut held = own.lock().unwrap();
    assert!(Box::pin(member.propose("a")).as_mut().poll(cx).is_pending());
    *held = Some(member.clone());
    let task = Arc::new(Abandoned(Mutex::new(None)));
    let mut waiting: Pin<Box<dyn Future<Output = ()> + Send>> =
        Box::pin(async move { member.ended().await });
    let waker = Waker::from(Arc::clone(&task));
    assert!(waiting.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    *task.0.lock().unwrap() = Some(waiting);
    drop((waker, task, held));
    is_free_soon(&root);
}

#[test]
fn a_call_waits_for_as_long_as_it_is_told_to() {
    let root = tempfile::tempdir().unwrap();
    let config = |directory, others: &[(u64, &str)]| {
        let members = [(1, "127.0.0.1:0")].into_iter().chain(others.iter().copied());
        Config::new(root.path().join(directory), 1, members)
    };
    // No member runs at the other address, so there is no leader.
    let hasty = config("hasty", &[(2, "127.0.0.1:1")]).request_timeout(Duration::from_millis(300));
    let hasty = hasty.start(Journal::default()).unwrap();
    let since = Instant::now();
    assert_eq!(block_on(hasty.propose("a")), Err(quorate::Error::NoLeader));
    assert_eq!(block_on(hasty.read(|_| ())), Err(quorate::Error::NoLeader));
    // The default timeout.
    assert!(since.elapsed() < Duration::from_secs(7));
    let patient = config("patient", &[]).request_timeout(Duration::MAX);
    let patient = patient.start(Journal::default()).unwrap();
    assert_eq!(block_on(patient.propose("a")), Ok(1));
}

/// A task that no executor polls any more, and that is dropped when it is woken.
struct Abandoned(Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>);

impl Wake for Abandoned {
    fn wake(self: Arc<Self>) {
        drop(self.0.lock().unwrap().take());
    }
}

/// The thread must not wait for itself, which would leak the threads, the port and the directory.
#[test]
fn a_member_whose_own_thread_drops_the_last_handle_ends() {
    let (member, root) = alone();
    block_on(member.read(|_| ())).unwrap();
    let task = Arc::new(Abandoned(Mutex::new(None)));
    let mut reading: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async move {
        // The answer may be there at once.
        while member.read(|_| ()).await.is_ok() {}
    });
    let mut kept = task.0.lock().unwrap();
    let waker = Waker::from(Arc::clone(&task));
    assert!(reading.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    *kept = Some(reading);
    drop(kept);
    drop((waker, task));
    is_free_soon(&root);
}

/// Waits until another member can open the directory.
fn is_free_soon(root: &TempDir) {
    let again = || Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Journal::default());
    drop(wait_for(again));
}

/// Counts commands. Its snapshots begin with its version, and it reads no other; version 0 cannot
/// write any.
struct Versioned {
    version: u8,
    count: u64,
}

impl quorate::TryStateMachine for Versioned {
    type Answer = u64;

    fn apply(&mut self, _index: u64, _command: &[u8]) -> u64 {
        self.count += 1;
        self.count
    }

    fn snapshot(&self) -> Result<Vec<u8>, quorate::BoxError> {
        if self.version == 0 {
            return Err("no version".into());
        }
        Ok([&[self.version][..], &self.count.to_le_bytes()].concat())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), quorate::BoxError> {
        self.count = 0;
        if snapshot[0] != self.version {
            return Err(format!("version {} is unknown", snapshot[0]).into());
        }
        self.count = u64::from_le_bytes(snapshot[1..].try_into()?);
        Ok(())
    }
}

#[test]
fn failed_snapshots_and_restores_stop_the_member_and_lose_nothing() {
    let root = tempfile::tempdir().unwrap();
    let start = |version| {
        let config = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).snapshot_count(2);
        config.start(Versioned { version, count: 0 })
    };
    let member = start(0).unwrap();
    assert_eq!(block_on(member.propose("a")), Ok(1));
    let unwritten = member.stop().unwrap_err().to_string();
    assert!(unwritten.contains("cannot make a snapshot") && unwritten.ends_with("no version"));
    let member = start(2).unwrap();
    assert_eq!(block_on(member.propose("b")), Ok(2));
    member.stop().unwrap();
    let unread = start(1).unwrap_err().to_string();
    assert!(unread.contains("cannot restore") && unread.ends_with("version 2 is unknown"));
    assert_eq!(block_on(start(2).unwrap().read(|machine| machine.count)), Ok(2));
}

#[test]
fn follower_that_refuses_the_leaders_snapshot_ends_and_answers_no_read() {
    let root = tempfile::tempdir().unwrap();
    let start = |id: u64, version| {
        let members = (11..=13).map(|id| (id, address(id)));
        let config = Config::new(root.path().join(id.to_string()), id, members).snapshot_count(2);
        config.start(Versioned { version, count: 0 }).unwrap()
    };
    // A stop writes a snapshot, and the log is cut behind it.
    let majority = [start(11, 2), start(12, 2)];
    for _ in 0..20 {
        block_on(majority[0].propose("a")).unwrap();
    }
    block_on(majority[1].read(|_| ())).unwrap();
    drop(majority);
    let _majority = [start(11, 2), start(12, 2)];
    let older = start(13, 1);
    block_on(older.ended());
    assert_eq!(block_on(older.read(|machine| machine.count)), Err(quorate::Error::Stopped));
    assert!(older.stop().unwrap_err().to_string().ends_with("version 2 is unknown"));
    assert_eq!(block_on(start(13, 2).read(|machine| machine.count)), Ok(20));
}
