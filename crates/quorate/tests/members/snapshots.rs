//! Streamed snapshots, and state machines on disk.

use std::sync::mpsc::{Receiver, Sender};

use super::{cluster::*, *};

/// The state that a [`Bytes`] keeps across a restart.
#[derive(Clone, Debug, Default)]
struct Stored {
    bytes: Vec<u8>,
    position: LogPosition,
    applies: u64,
    snapshots: u64,
}

/// Signals that a snapshot's writer has begun, and blocks it until it is told to succeed or fail.
type Gate = (Sender<()>, Receiver<bool>);

/// Appends commands to one string of bytes.
#[derive(Default)]
struct Bytes {
    stored: Arc<Mutex<Stored>>,
    gate: Mutex<Option<Gate>>,
    is_on_disk: bool,
}

impl Machine for Bytes {
    type Command = String;
    type Answer = usize;
    type Codec = Text;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<usize>, BoxError> {
        let mut stored = self.stored.lock().unwrap();
        // No owner is stored, as by programs of earlier releases.
        stored.position.index = batch.position().index;
        Ok(batch.map(|_index, command| {
            stored.bytes.extend(command.bytes());
            stored.applies += 1;
            stored.bytes.len()
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let mut stored = self.stored.lock().unwrap();
        stored.snapshots += 1;
        let bytes = stored.bytes.clone();
        let gate = self.gate.lock().unwrap().take();
        Ok(FrozenState::new(move |to| {
            to.write_all(&bytes)?;
            let Some((begun, verdict)) = gate else { return Ok(()) };
            begun.send(())?;
            if verdict.recv()? { Ok(()) } else { Err("told to fail".into()) }
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        let mut stored = self.stored.lock().unwrap();
        (stored.position.index, stored.bytes) = (position.index, Vec::new());
        Ok(from.read_to_end(&mut stored.bytes).map(drop)?)
    }

    fn position(&self) -> Option<LogPosition> {
        self.is_on_disk.then(|| self.stored.lock().unwrap().position)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

fn content(machine: &Bytes) -> Vec<u8> {
    machine.stored.lock().unwrap().bytes.clone()
}

#[test]
fn commands_go_on_while_a_snapshot_is_written_and_its_failure_loses_nothing() {
    let cluster = Cluster::new(28031, 1);
    let mut expected = Vec::<u8>::new();
    // Sizes around that of a piece.
    for (size, succeeds) in [(0, true), (65_535, true), (1, false), (200_000, true), (1, true)] {
        let (begun, has_begun) = channel();
        let (verdict, waits) = channel();
        let member = cluster.config(1).snapshot_count(1_000).launch(Bytes::default()).unwrap();
        block_on(member.read(|it| *it.gate.lock().unwrap() = Some((begun, waits)))).unwrap();
        assert!(block_on(member.read(content)).unwrap() == expected);
        let command: String = (' '..='~').cycle().take(size).collect();
        block_on(member.propose(&command)).unwrap();
        let mut snapshot = pin!(member.take_snapshot());
        assert!(snapshot.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        has_begun.recv().unwrap();
        expected.extend(command.bytes().chain(*b"!"));
        assert_eq!(block_on(member.propose(&"!".into())), Ok(expected.len()));
        verdict.send(succeeds).unwrap();
        assert_eq!(block_on(snapshot).is_ok(), succeeds);
        let why = member.stop().err().map(|error| error.to_string());
        assert_eq!(why.is_some_and(|why| why.ends_with("told to fail")), !succeeds);
        assert_eq!(std::fs::read_dir(cluster.dir(1).join("snapshots")).unwrap().count(), 1);
    }
}

#[tokio::test]
async fn a_state_on_disk_gets_only_what_it_lacks_and_is_streamed_only_on_demand() {
    let cluster = Cluster::new(28032, 1);
    let disks = [(); 2].map(|()| Arc::<Mutex<Stored>>::default());
    let start = |config: Config, disk: &Arc<Mutex<Stored>>| {
        config.launch(Bytes { stored: Arc::clone(disk), is_on_disk: true, ..Bytes::default() })
    };
    let unhurried = || cluster.config(1).snapshot_count(1_000);
    let member = start(unhurried(), &disks[0]).unwrap();
    member.propose(&"a".into()).await.unwrap();
    let old = disks[0].lock().unwrap().clone();
    member.propose(&"b".into()).await.unwrap();
    let request = member.open_session().await.unwrap();
    assert_eq!(member.propose(&"c".into()).session(request).await, Ok(3));
    member.take_snapshot().await.unwrap();
    let flushed = disks[0].lock().unwrap().clone();
    member.propose(&"d".into()).await.unwrap();
    drop(member);

    let why = start(unhurried(), &Arc::new(Mutex::new(old))).unwrap_err().to_string();
    assert!(why.contains("but had synced index"), "{why}");
    let why = unhurried().launch(Bytes::default()).unwrap_err().to_string();
    assert!(why.contains("belongs to an on-disk state machine"), "{why}");
    // The last command was not synced.
    *disks[0].lock().unwrap() = flushed;
    let member = start(cluster.config(1), &disks[0]).unwrap();
    assert_eq!(member.propose(&"c".into()).session(request).await, Ok(3));
    member.add_learner(2, cluster.address(2)).await.unwrap();
    cut(std::slice::from_ref(&member)).await;
    let stored = disks[0].lock().unwrap().clone();
    // The initial state was hashed and saved at the first start.
    assert_eq!((&*stored.bytes, stored.applies, stored.snapshots), (&b"abcd"[..], 4, 2));

    let why = start(cluster.config(2), &disks[0]).unwrap_err().to_string();
    assert!(why.contains("has no log of it"), "{why}");
    for length in [5, 6] {
        let second = start(cluster.config(2), &disks[1]).unwrap();
        second.read(|_| ()).await.unwrap();
        assert_eq!(second.propose(&"e".into()).await, Ok(length));
    }
    assert_eq!(disks[1].lock().unwrap().applies, 2);
    assert_eq!(disks[1].lock().unwrap().bytes, b"abcdee");
}

/// Each command sets its depth.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Nested(Vec<Self>);

impl Machine for Nested {
    type Answer = ();
    type Codec = MessagePack;
    type Command = usize;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<usize>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, depth| *self = (1..depth).fold(Self::default(), |it, _| Self(vec![it]))))
    }
}

#[tokio::test]
async fn state_that_is_too_deep_keeps_its_log_and_its_member() {
    let cluster = Cluster::new(28538, 1);
    let mut stored = 1;
    for depths in [&[2048][..], &[2049; 9], &[2049, 7], &[]] {
        let member = cluster.config(1).open(Start::Found, Nested::default()).await.unwrap();
        let depth = member.read(|it| std::iter::successors(Some(it), |it| it.0.first()).count());
        assert_eq!(depth.await, Ok(stored));
        for &depth in depths {
            member.propose(&depth).await.unwrap();
            let refusal = member.take_snapshot().await.err();
            assert_eq!(
                refusal.map(|it| it.to_string().contains("flatter")),
                (depth > 2048).then_some(true)
            );
            stored = depth;
        }
        member.stop().unwrap();
    }
}

#[tokio::test]
async fn backup_of_a_too_deep_state_lists_only_the_groups_that_exist() {
    let cluster = Cluster::new(28641, 1);
    let backup = cluster.root.path().join("backup");
    let config = || cluster.config(1).snapshot_count(10_000).groups(|_| Ok(Nested::default()));
    let member = config().open(Start::Found, Nested::default()).await.unwrap();
    for group in [1, 2] {
        member.create_group(group, &[1]).await.unwrap();
    }
    member.remove_group(1).await.unwrap();
    member.create_group(7, &[9]).await.unwrap_err();
    member.propose(&3_000).await.unwrap();
    member.backup_all(&backup).await.unwrap();
    drop(member);
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    let restore = Start::Restore(backup, quorate::RestoreOptions::default());
    let member = config().open(restore, Nested::default()).await.unwrap();
    member.replica::<Nested>(2).await.unwrap();
    assert!(member.groups().into_keys().eq([0, 2]));
}

#[tokio::test]
async fn backup_waits_for_a_group_that_the_factory_is_opening() {
    let cluster = Cluster::new(28963, 1);
    let (release, released) = channel::<()>();
    let released = Mutex::new(released);
    let config = cluster.config(1).groups(move |_| {
        _ = released.lock().unwrap().recv();
        Ok(Nested::default())
    });
    let member = config.open(Start::Found, Nested::default()).await.unwrap();
    member.create_group(7, &[1]).await.unwrap();
    let open_late = async {
        // These take longer than the backup's own barrier.
        for depth in 1..10 {
            member.propose(&depth).await.unwrap();
        }
        drop(release);
    };
    let (written, ()) =
        tokio::join!(member.backup_all(cluster.root.path().join("backup")), open_late);
    assert!(written.unwrap().into_keys().eq([0, 7]));
}

/// A clone or a drop of this state would overflow the stack of any thread.
#[tokio::test]
async fn far_too_deep_state_is_backed_up_and_aborts_nothing() {
    const DEPTH: usize = 2_000_000;
    let cluster = Cluster::new(28592, 1);
    let backup = cluster.root.path().join("backup");
    let config = || cluster.config(1).groups(|_| Ok(Nested::default()));
    let member = config().open(Start::Found, Nested::default()).await.unwrap();
    member.create_group(7, &[1]).await.unwrap();
    let shard = member.replica::<Nested>(7).await.unwrap();
    for group in [&member, &shard] {
        group.propose(&DEPTH).await.unwrap();
        assert!(group.take_snapshot().await.is_err());
    }
    assert_eq!(metric(&member, "quorate_groups_too_deep"), 2);
    member.backup_all(&backup).await.unwrap();
    member.remove_group(7).await.unwrap();
    drop((member, shard));
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    let restore = Start::Restore(backup, quorate::RestoreOptions::default());
    let member = config().open(restore, Nested::default()).await.unwrap();
    for group in [&member, &member.replica::<Nested>(7).await.unwrap()] {
        let depth = group.read(|it| std::iter::successors(Some(it), |it| it.0.first()).count());
        assert_eq!(depth.await, Ok(DEPTH));
    }
}

/// Leaves of `cluster` only a backup that has commands and no state. Returns the start that
/// restores it, and the index of its last command.
async fn lose_too_deep_member(cluster: &Cluster) -> (Start, u64) {
    let backup = cluster.root.path().join("backup");
    let config = cluster.config(1).snapshot_count(10_000);
    config.clone().launch(Nested::default()).unwrap().read(|_| ()).await.unwrap();
    // A directory of release 0.5.0 has no snapshot of the initial state.
    std::fs::remove_file(cluster.dir(1).join("snapshots/0000000000000001-0")).unwrap();
    let member = config.open(Start::Resume, Nested::default()).await.unwrap();
    member.propose(&3_000).await.unwrap();
    let index = member.status().await.unwrap().commit;
    member.backup_all(&backup).await.unwrap();
    drop(member);
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    (Start::Restore(backup, quorate::RestoreOptions::default()), index)
}

#[tokio::test]
async fn restored_too_deep_state_reaches_a_new_member_once_it_is_flatter() {
    let cluster = Cluster::new(28642, 1);
    let (restore, _) = lose_too_deep_member(&cluster).await;
    let config = cluster.config(1).snapshot_count(10_000);
    let first = config.open(restore, Nested::default()).await.unwrap();
    first.propose(&2).await.unwrap();
    first.add_voter(2, cluster.address(2)).await.unwrap();
    let second = cluster.config(2).open(Start::Resume, Nested::default()).await.unwrap();
    voters(&second, &[1, 2]).await;
    assert_eq!(second.read(|it| it.0.len()).await, Ok(1));
}

/// A state on disk that takes the commands of [`Nested`], and counts those that it is given.
struct Tally(LogPosition, usize);

impl Machine for Tally {
    type Answer = ();
    type Codec = MessagePack;
    type Command = usize;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<usize>) -> Result<Vec<()>, BoxError> {
        self.0 = batch.position();
        Ok(batch.map(|_, _| self.1 += 1))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        Ok(FrozenState::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.0 = position;
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.0)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn backup_without_a_state_is_not_merged_with_a_foreign_database() {
    let cluster = Cluster::new(28643, 1);
    let (restore, index) = lose_too_deep_member(&cluster).await;
    let foreign = || Tally(LogPosition { index, owner: 12345 }, 0);
    for start in [restore, Start::Resume] {
        let error = cluster.config(1).open(start, foreign()).await.err().unwrap();
        assert!(error.to_string().contains("move its files away"), "{error}");
    }
    let member = cluster.config(1).open(Start::Resume, Tally(LogPosition::default(), 0));
    assert_eq!(member.await.unwrap().read(|it| it.1).await, Ok(1));
}
