//! The traits and calls of earlier releases, and the directories that they write.

#![allow(deprecated, reason = "released items must keep working")]
#![allow(clippy::wildcard_imports, reason = "new items must not make a program's globs ambiguous")]

use std::{
    fs,
    io::{Read, Write},
    sync::{Arc, Mutex, OnceLock, mpsc::channel},
    time::Duration,
};

use quorate::*;
use tempfile::TempDir;

use super::{Launch, block_on, cluster::*};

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

fn lone_journal() -> (Member<Journal>, TempDir) {
    let root = tempfile::tempdir().unwrap();
    let member = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).start(Journal::default());
    (member.unwrap(), root)
}

#[test]
fn a_look_within_a_look_does_not_wait_for_a_command() {
    let (member, _root) = lone_journal();
    let proposing = member.clone();
    let proposed = member.read_stale(|_| {
        let proposed = std::thread::spawn(move || block_on(proposing.propose("a")));
        // Spin until the command waits for the write lock, and new readers queue behind it.
        let others_look = || {
            let looking = member.clone();
            let (looked, heard) = channel();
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
    let root = tempfile::tempdir().unwrap();
    let own = Arc::new(OnceLock::new());
    let config = Config::new(root.path(), 1, [(1, "127.0.0.1:0")]);
    let member = config.start(Curious(Arc::clone(&own))).unwrap();
    own.set(member.clone()).unwrap();
    assert_eq!(block_on(member.propose("a")), Err(Error::Stopped));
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

#[tokio::test]
async fn a_machine_without_a_codec_has_no_sessions() {
    let (member, _root) = lone_journal();
    assert!(matches!(member.open_session().await, Err(Error::Invalid(_))));
    assert!(Witness::check_command(b"x").is_err());
}

#[tokio::test]
async fn only_a_bootstrapped_directory_begins_a_cluster() {
    let cluster = Cluster::new(28201, 1);
    let config = || Config::founder(cluster.dir(1), 1, [(1, cluster.address(1))]);
    let started = |config: Config| Node::from(config.start(Hosted::default()).unwrap());
    let refusal = |config: Config| config.start(Journal::default()).unwrap_err().to_string();
    assert!(refusal(config()).contains("once with `Start::Found`"));
    config().bootstrap().unwrap();
    add(&started(config()), 0..2).await;
    assert!(config().bootstrap().unwrap_err().to_string().contains("holds a member already"));
    assert!(!cluster.dir(1).join("bootstrap").exists());
    has(&started(config()), 2).await;
    fs::remove_dir_all(cluster.dir(1)).unwrap();
    assert!(refusal(config()).contains("holds no member"));
    assert!(cluster.config(2).bootstrap().is_err());
}

#[tokio::test]
async fn released_calls_restore_and_force() {
    let old = Cluster::new(28406, 1);
    let new = Cluster::new(28407, 1);
    let member = old.start(1);
    let backup = old.root.path().join("backup");
    let group = open(&member, 7).await;
    add(&group, 0..3).await;
    group.backup(&backup).await.unwrap();
    // Only `restore_backup` takes a further group's file for the first group's.
    assert!(new.config(1).restore(&backup, RestoreOptions::default()).is_err());
    new.config(1).restore_backup(&backup).unwrap();
    new.start(1).add_learner(2, new.address(2)).await.unwrap();
    let config = new.config(1).force_new_cluster();
    let forced = Node::from(config.start_async(Hosted::default()).await.unwrap());
    has(&forced, 3).await;
    voters(&forced, &[1]).await;
}

/// The state of [`Numbers`], for each released trait.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct List(Vec<u64>);

impl TypedStateMachine for List {
    type Answer = usize;
    type Command = u64;

    fn apply(&mut self, _index: u64, number: u64) -> usize {
        self.0.push(number);
        self.0.len()
    }
}

const ANSWERS: fn() -> Option<AnswerCodec<usize>> =
    || Some(AnswerCodec::new(MessagePack::encode, MessagePack::decode));

struct Whole(List);

impl TryStateMachine for Whole {
    type Answer = usize;

    fn apply(&mut self, index: u64, command: &[u8]) -> usize {
        self.0.apply(index, MessagePack::decode(command).unwrap())
    }

    fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
        MessagePack::encode(&self.0)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        MessagePack::decode(snapshot).map(|list| self.0 = list)
    }

    fn answer_codec(&self) -> Option<AnswerCodec<usize>> {
        ANSWERS()
    }
}

/// A list and its index, which outlive a member.
#[derive(Clone, Default)]
struct Stream(Arc<Mutex<(List, u64)>>);

impl StreamingStateMachine for Stream {
    type Answer = usize;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<usize, BoxError> {
        let mut stored = self.0.lock().unwrap();
        stored.1 = index;
        Ok(stored.0.apply(index, MessagePack::decode(command)?))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let bytes = MessagePack::encode(&self.0.lock().unwrap().0)?;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        MessagePack::decode(&bytes).map(|list| *self.0.lock().unwrap() = (list, index))
    }

    fn answer_codec(&self) -> Option<AnswerCodec<usize>> {
        ANSWERS()
    }
}

impl OnDiskStateMachine for Stream {
    fn applied(&self) -> u64 {
        self.0.lock().unwrap().1
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

/// The same state on disk, after its program has moved to the present trait.
struct Ported(Stream);

impl Machine for Ported {
    type Command = u64;
    type Answer = usize;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<usize>, BoxError> {
        batch.try_map(|index, number| self.0.apply(index, &MessagePack::encode(&number)?))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.0.restore(position.index, from)
    }

    fn position(&self) -> Option<LogPosition> {
        Some(LogPosition { index: self.0.applied(), owner: 0 })
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

struct Remote(Stream);

impl AsyncStateMachine for Remote {
    type Command = u64;
    type Answer = usize;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    async fn apply(
        &mut self,
        batch: Vec<(u64, u64)>,
        _: LogPosition,
    ) -> Result<Vec<usize>, BoxError> {
        let apply = |(index, number)| self.0.apply(index, &MessagePack::encode(&number)?);
        batch.into_iter().map(apply).collect()
    }

    async fn snapshot(&self) -> Result<FrozenState, BoxError> {
        self.0.snapshot()
    }

    async fn write_snapshot(state: FrozenState, to: &mut dyn Write) -> Result<(), BoxError> {
        state.write_to(to)
    }

    async fn restore(&mut self, from: &mut dyn Read, at: LogPosition) -> Result<(), BoxError> {
        self.0.restore(at.index, from)
    }
}

/// Leaves 0 and its session in a snapshot, and 1 in the log, with `old`. Then `new` takes over, and
/// `old` again.
async fn hand_over<O: StateMachine<Answer = usize>>(
    old: impl Fn() -> O,
    new: impl Machine<Command = u64, Answer = usize>,
) {
    let root = tempfile::tempdir().unwrap();
    let config = || Config::new(root.path(), 1, [(1, "127.0.0.1:0")]).wal_segment_bytes(1 << 20);
    let member = config().start(old()).unwrap();
    let request = member.open_session().await.unwrap();
    assert_eq!(member.propose_once(request, [0]).await, Ok(1));
    member.take_snapshot().await.unwrap();
    assert_eq!(member.propose([1]).await, Ok(2));
    member.stop().unwrap();
    let replica = config().launch(new).unwrap();
    assert_eq!(replica.propose(&0).session(request).await, Ok(1));
    assert_eq!(replica.propose(&2).await, Ok(3));
    replica.take_snapshot().await.unwrap();
    replica.stop().unwrap();
    assert_eq!(config().start(old()).unwrap().propose([3]).await, Ok(4));
}

fn remote() -> Batched<Async<Remote>> {
    Batched::new(Async::new(Remote(Stream::default()), |future| block_on(future)))
}

#[tokio::test]
async fn directory_of_each_released_trait_opens_through_machine() {
    hand_over(|| Typed(List::default()), Numbers::default()).await;
    hand_over(|| Whole(List::default()), Numbers::default()).await;
    hand_over(|| Streamed(Stream::default()), Numbers::default()).await;
    hand_over(remote, Numbers::default()).await;
    let disk = Stream::default();
    hand_over(|| OnDisk(disk.clone()), Ported(disk.clone())).await;
}

#[tokio::test]
async fn released_typed_calls_propose() {
    let cluster = Cluster::new(28408, 1);
    cluster.config(1).bootstrap().unwrap();
    let typed = cluster.config(1).start(Typed(List::default())).unwrap();
    let request = typed.open_session().await.unwrap();
    assert!(matches!(typed.propose("no command").await, Err(Error::Invalid(_))));
    assert_eq!(typed.propose_typed_once(request, &0).await, Ok(1));
    assert_eq!(typed.propose_typed(&1).await, Ok(2));
    drop(typed);
    let batched = cluster.config(1).start(remote()).unwrap();
    assert_eq!(batched.propose_command_once(request, &0).await, Ok(1));
    assert_eq!(batched.propose_command(&2).await, Ok(3));
    batched.stop().unwrap();
}
