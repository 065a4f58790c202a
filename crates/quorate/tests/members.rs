//! Three members in one process, over real sockets and disks.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

#[path = "members/bases.rs"]
mod bases;
#[path = "members/bootstrap.rs"]
mod bootstrap;
#[path = "members/cluster.rs"]
mod cluster;
#[path = "members/deploys/mod.rs"]
mod deploys;
#[path = "members/examples.rs"]
mod examples;
#[path = "members/further_groups/mod.rs"]
mod further_groups;
#[path = "members/groups.rs"]
mod groups;
#[path = "members/imports.rs"]
mod imports;
#[path = "members/machines.rs"]
mod machines;
#[path = "members/membership.rs"]
mod membership;
#[path = "members/old_copies.rs"]
mod old_copies;
#[path = "members/options.rs"]
mod options;
#[path = "members/recovery.rs"]
mod recovery;
#[path = "members/releases.rs"]
mod releases;
#[path = "members/retries.rs"]
mod retries;
#[path = "members/roles.rs"]
mod roles;
#[path = "members/service/mod.rs"]
mod service;
#[path = "members/sessions.rs"]
mod sessions;
#[path = "members/sharded.rs"]
mod sharded;
#[path = "members/snapshots.rs"]
mod snapshots;
#[path = "members/sqlite.rs"]
mod sqlite;
#[path = "members/transports.rs"]
mod transports;
#[path = "members/typed_states/mod.rs"]
mod typed_states;
#[path = "members/watching.rs"]
mod watching;

use std::{
    io::Read,
    net::TcpListener,
    path::Path,
    pin::{Pin, pin},
    process,
    str::FromStr,
    sync::{Arc, Mutex, mpsc::channel},
    task::{Context, Poll, Wake, Waker},
    time::{Duration, Instant},
};

use quorate::{
    Batch, BoxError, Codec, Config, FatalError, FrozenState, LogPosition, Machine, Member,
    MessagePack, Replica, Start, StateMachine,
};
use quorate_test_support::{PATIENCE, wait_for};
use tempfile::TempDir;

/// Remembers every command. Its encodings are those of the directory in `testdata/91dd2a3`.
#[derive(Default)]
struct Journal(Vec<Vec<u8>>);

/// Commands as they are, and answers in decimal.
struct Text;

impl<T: ToString + FromStr<Err: Into<BoxError>>> Codec<T> for Text {
    fn encode(value: &T) -> Result<Vec<u8>, BoxError> {
        Ok(value.to_string().into_bytes())
    }

    fn decode(bytes: &[u8]) -> Result<T, BoxError> {
        str::from_utf8(bytes)?.parse().map_err(Into::into)
    }
}

impl Machine for Journal {
    type Command = String;
    type Answer = usize;
    type Codec = Text;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<usize>, BoxError> {
        Ok(batch.map(|_index, command| {
            assert_ne!(command, "panic", "as it was told to");
            self.0.push(command.into_bytes());
            self.0.len()
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let lines = self.0.clone();
        Ok(FrozenState::new(move |to| {
            for line in lines {
                to.write_all(&u32::try_from(line.len())?.to_le_bytes())?;
                to.write_all(&line)?;
            }
            Ok(())
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        self.0.clear();
        let mut length = [0; 4];
        while from.read_exact(&mut length).is_ok() {
            let mut line = vec![0; u32::from_le_bytes(length) as usize];
            from.read_exact(&mut line)?;
            self.0.push(line);
        }
        Ok(())
    }
}

/// Starts members outside of an async function too.
trait Launch {
    /// Bootstraps the cluster, if the directory is an initial member's and is empty.
    fn launch<M: Machine>(self, machine: M) -> Result<Replica<M>, FatalError>;
}

impl Launch for Config {
    fn launch<M: Machine>(self, machine: M) -> Result<Replica<M>, FatalError> {
        block_on(self.open(Start::Found, machine))
    }
}

/// Addresses that no other process of these tests uses: all of 127.0.0.0/8 is this machine.
fn address(id: u64) -> String {
    // macOS has only the addresses that were added as aliases of `lo0`.
    let process = if cfg!(target_os = "macos") { 0 } else { process::id() };
    let [_, _, high, low] = process.to_be_bytes();
    format!("127.{}.{low}.{id}:2380", 100 + high % 100)
}

fn start(root: &Path, id: u64, snapshot_count: u64) -> Replica<Journal> {
    let members = (1..=3).map(|id| (id, address(id)));
    let config = Config::founder(root.join(id.to_string()), id, members)
        .request_timeout(PATIENCE)
        .snapshot_count(snapshot_count);
    config.launch(Journal::default()).unwrap()
}

#[tokio::test]
async fn what_was_answered_is_there_at_all_members_and_after_their_restarts() {
    let root = tempfile::tempdir().unwrap();
    let mut members: Vec<_> = (1..=3).map(|id| start(root.path(), id, 40)).collect();
    for number in 0..60_usize {
        let answer = members[number % 3].propose(&number.to_string()).await.unwrap();
        assert_eq!(answer, number + 1);
    }
    // One member is down while the log is compacted, so it needs a snapshot.
    members.pop().unwrap().stop().unwrap();
    for number in 60..200_usize {
        assert_eq!(members[number % 2].propose(&number.to_string()).await.unwrap(), number + 1);
    }
    members.push(start(root.path(), 3, 40));
    let expected: Vec<_> = (0..200_usize).map(|number| number.to_string().into_bytes()).collect();
    for member in &members {
        assert_eq!(member.read(|journal| journal.0.clone()).await.unwrap(), expected);
    }
    for member in members.drain(..) {
        member.stop().unwrap();
        assert_eq!(member.propose(&"late".into()).await, Err(quorate::Error::Stopped));
        assert_eq!(member.read(|_| ()).await, Err(quorate::Error::Stopped));
    }
    let members: Vec<_> = (1..=3).map(|id| start(root.path(), id, 40)).collect();
    assert_eq!(members[1].read(|journal| journal.0.clone()).await.unwrap(), expected);
}

#[test]
fn a_member_that_makes_no_sense_does_not_start() {
    let root = tempfile::tempdir().unwrap();
    let refused = |config: Config| config.launch(Journal::default()).unwrap_err().to_string();
    let stranger = refused(Config::founder(root.path(), 4, [(1, "127.0.0.1:0")]));
    assert!(stranger.contains("member 4 is not among"), "{stranger}");
    let taken =
        Config::founder(root.path().join("one"), 1, [(1, "127.0.0.1:0"), (2, "127.0.0.1:1")]);
    let member = taken.clone().launch(Journal::default()).unwrap();
    member.stop().unwrap();
    drop(member);
    let other =
        Config::founder(root.path().join("one"), 2, [(1, "127.0.0.1:1"), (2, "127.0.0.1:0")]);
    let other = refused(other);
    assert!(other.contains("is the directory of member 1, and this is member 2"), "{other}");
    let nowhere = refused(Config::founder(root.path(), 1, [(1, "no such place:1")]));
    assert!(nowhere.contains("listen for peers on no such place:1"), "{nowhere}");
    // The failed start has stopped its threads and released the directory.
    Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]).launch(Journal::default()).unwrap();
}

/// The corrected configuration must not be refused as another cluster's.
#[test]
fn a_first_start_that_fails_leaves_the_directory_to_the_next() {
    let root = tempfile::tempdir().unwrap();
    let config = |count: u64, address: &str| {
        Config::founder(root.path(), 1, (1..=count).map(|id| (id, address.to_owned())))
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
        let refused = config.cluster_name("mistaken").launch(Journal::default()).unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
    }
    usual().launch(Journal::default()).unwrap();
}

/// An address that ends in a line break would make the directory unreadable if it were stored.
#[test]
fn an_address_that_is_none_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let start = |other: &str| {
        let members = [(1, "127.0.0.1:0"), (2, other)];
        Config::founder(root.path(), 1, members).launch(Journal::default())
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
        Config::founder(
            root.path().join(id.to_string()),
            id,
            members.iter().map(|id| (*id, address(*id))),
        )
        .request_timeout(PATIENCE)
    };
    let start =
        |port| [1, 2, 3].map(|id| config(id, &[1, 2, 3], port).launch(Journal::default()).unwrap());
    let before = start(2381);
    assert_eq!(before[0].propose(&"before".into()).await, Ok(1));
    for member in &before {
        member.stop().unwrap();
    }
    drop(before);
    for members in [&[1][..], &[1, 2], &[1, 2, 3, 4]] {
        let refused = config(1, members, 2381).launch(Journal::default()).unwrap_err().to_string();
        assert!(refused.contains("the cluster [1, 2, 3]"), "{refused}");
    }
    let renamed = config(1, &[1, 2, 3], 2381).cluster_name("another").launch(Journal::default());
    assert!(renamed.unwrap_err().to_string().contains("a cluster with another name"));
    let moved = start(2382);
    assert_eq!(moved[1].propose(&"after".into()).await, Ok(2));
}

/// A single member, and its directory.
fn alone() -> (Replica<Journal>, TempDir) {
    let root = tempfile::tempdir().unwrap();
    let member = Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]).launch(Journal::default());
    (member.unwrap(), root)
}

#[test]
fn a_directory_in_use_is_told_as_such() {
    let (_member, root) = alone();
    let second = Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]).launch(Journal::default());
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
    let first = runtime();
    let second = runtime();
    assert_eq!(first.block_on(member.propose(&"a".into())), Ok(1));
    assert_eq!(second.block_on(member.propose(&"b".into())), Ok(2));
    first.block_on(async { assert_eq!(block_on(member.propose(&"c".into())), Ok(3)) });
    assert_eq!(block_on(member.read(|journal| journal.0.len())), Ok(3));
}

#[test]
fn a_program_hears_that_its_member_has_ended_and_why() {
    let (member, _root) = alone();
    assert!(matches!(block_on(member.propose(&"panic".into())), Err(quorate::Error::Unknown(_))));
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

/// Stops its own member as soon as it can.
struct Tired(Arc<Mutex<Option<Replica<Self>>>>);

impl Machine for Tired {
    type Command = String;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<()>, BoxError> {
        if let Some(member) = self.0.lock().unwrap().take() {
            member.stop().unwrap();
        }
        Ok(batch.map(|_, _| ()))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        Ok(FrozenState::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Ok(())
    }
}

/// The thread that stops the member must not wait for itself.
#[test]
fn whoever_hears_of_the_end_may_drop_the_last_handle() {
    let root = tempfile::tempdir().unwrap();
    let own = Arc::new(Mutex::new(None));
    let config = Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]);
    let member = config.launch(Tired(Arc::clone(&own))).unwrap();
    let cx = &mut Context::from_waker(Waker::noop());
    let mut held = own.lock().unwrap();
    assert!(Box::pin(member.propose(&"a".into())).as_mut().poll(cx).is_pending());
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
        Config::founder(root.path().join(directory), 1, members)
    };
    // No member runs at the other address, so there is no leader.
    let hasty = config("hasty", &[(2, "127.0.0.1:1")]).request_timeout(Duration::from_millis(300));
    let hasty = hasty.launch(Journal::default()).unwrap();
    let since = Instant::now();
    assert_eq!(block_on(hasty.propose(&"a".into())), Err(quorate::Error::NoLeader));
    assert_eq!(block_on(hasty.read(|_| ())), Err(quorate::Error::NoLeader));
    // The default timeout.
    assert!(since.elapsed() < Duration::from_secs(7));
    let patient = config("patient", &[]).request_timeout(Duration::MAX);
    let patient = patient.launch(Journal::default()).unwrap();
    assert_eq!(block_on(patient.propose(&"a".into())), Ok(1));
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
    let again = || Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]).launch(Journal::default());
    drop(wait_for(again));
}

/// Counts commands. Its snapshots begin with its version, and it reads no other; version 0 cannot
/// write any.
struct Versioned {
    version: u8,
    count: u64,
}

impl Machine for Versioned {
    type Command = String;
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<u64>, BoxError> {
        Ok(batch.map(|_, _| {
            self.count += 1;
            self.count
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let Self { version, count } = *self;
        if version == 0 {
            return Err("no version".into());
        }
        Ok(FrozenState::new(move |to| Ok(write!(to, "{version} {count}")?)))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        self.count = 0;
        let text = std::io::read_to_string(from)?;
        let (version, count) = text.split_once(' ').unwrap();
        if version != self.version.to_string() {
            return Err(format!("version {version} is unknown").into());
        }
        self.count = count.parse()?;
        Ok(())
    }
}

#[test]
fn failed_snapshots_and_restores_stop_the_member_and_lose_nothing() {
    let root = tempfile::tempdir().unwrap();
    let start = |version| {
        let config = Config::founder(root.path(), 1, [(1, "127.0.0.1:0")]).snapshot_count(2);
        config.launch(Versioned { version, count: 0 })
    };
    let member = start(0).unwrap();
    assert_eq!(block_on(member.propose(&"a".into())), Ok(1));
    let unwritten = member.stop().unwrap_err().to_string();
    assert!(unwritten.contains("cannot make a snapshot") && unwritten.ends_with("no version"));
    let member = start(2).unwrap();
    assert_eq!(block_on(member.propose(&"b".into())), Ok(2));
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
        let config =
            Config::founder(root.path().join(id.to_string()), id, members).snapshot_count(2);
        config.launch(Versioned { version, count: 0 }).unwrap()
    };
    // A stop writes a snapshot, and the log is cut behind it.
    let majority = [start(11, 2), start(12, 2)];
    for _ in 0..20 {
        block_on(majority[0].propose(&"a".into())).unwrap();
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
