//! Batches, async state machines, and state machines that hang, panic or belong to another log.

use std::{
    io::Write,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use parking_lot::{Condvar, Mutex};
use quorate::{AsyncMachine, Error, FatalKind, MemoryLog, OnRuntime};
use quorate_test_support::wait_until;
use serde::{Deserialize, Serialize};
use tokio::sync::Barrier;

use super::{cluster::*, *};

/// The state of a [`Counter`], which outlives its member, and the faults that it is to show.
#[derive(Default)]
struct Disk {
    stored: Mutex<(LogPosition, u64)>,
    /// The size of each batch that has begun.
    batches: Mutex<Vec<usize>>,
    /// The number of the first batch that hangs, from 1; 0 for none.
    hangs_from: Mutex<usize>,
    released: Condvar,
    snapshot_panics: AtomicBool,
    snapshot_fails: AtomicBool,
}

impl Disk {
    fn hang_from(&self, batch: usize) {
        *self.hangs_from.lock() = batch;
        self.released.notify_all();
    }
}

/// Releases a hung state machine, so that its member can stop after a failed assertion.
struct Release<'a>(&'a Disk);

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.0.hang_from(0);
    }
}

#[derive(Serialize, Deserialize)]
enum Command {
    Count,
    /// Takes longer than a run may.
    Slow,
    Panic,
}

struct Counter(Arc<Disk>);

fn counter(disk: &Arc<Disk>) -> Counter {
    Counter(Arc::clone(disk))
}

impl Machine for Counter {
    type Answer = u64;
    type Codec = MessagePack;
    type Command = Command;
    type Snapshot = FrozenState;

    const BATCH_COMMANDS_MAX: usize = 3;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<u64>, BoxError> {
        let at = batch.position();
        let batch = Vec::from_iter(batch);
        let Disk { stored, batches, hangs_from, released, .. } = &*self.0;
        batches.lock().push(batch.len());
        let number = batches.lock().len();
        let began = Instant::now();
        released.wait_while(&mut hangs_from.lock(), |from| (1..=number).contains(from));
        for (_, command) in &batch {
            assert!(!matches!(command, Command::Panic), "as it was told to");
            while matches!(command, Command::Slow) && began.elapsed().as_millis() < 10 {}
        }
        let before = stored.lock().1;
        *stored.lock() = (at, before + batch.len() as u64);
        Ok((before + 1..).take(batch.len()).collect())
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        assert!(!self.0.snapshot_panics.swap(false, SeqCst), "as it was told to");
        if self.0.snapshot_fails.swap(false, SeqCst) {
            return Err("as it was told to".into());
        }
        let count = self.0.stored.lock().1;
        Ok(FrozenState::new(move |to| Ok(write!(to, "{count}")?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        *self.0.stored.lock() = (position, std::io::read_to_string(from)?.parse()?);
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.0.stored.lock().0)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Begins a call that a hung state machine keeps from ending.
fn begin<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(poll(&mut future).is_pending());
    future
}

#[track_caller]
fn eventually(holds: impl FnMut() -> bool) {
    wait_until("the condition holds", holds);
}

fn commit(member: &Replica<Counter>) -> u64 {
    block_on(member.status()).unwrap().commit
}

#[test]
fn batch_is_answered_while_a_later_one_hangs() {
    let cluster = Cluster::new(28361, 1);
    let disk = Arc::<Disk>::default();
    let member = cluster.config(1).launch(counter(&disk)).unwrap();
    let _release = Release(&disk);
    disk.hang_from(1);
    drop(begin(member.propose(&Command::Count)));
    eventually(|| !disk.batches.lock().is_empty());
    let before = commit(&member);
    let [.., third, _, fifth] = [(); 5].map(|()| begin(member.propose(&Command::Slow)));
    eventually(|| commit(&member) == before + 5);
    // A later round of Raft, so the committed entries are in the apply queue.
    commit(&member);
    disk.hang_from(3);
    assert_eq!(block_on(third), Ok(4));
    disk.hang_from(0);
    assert_eq!(block_on(fifth), Ok(6));
    assert_eq!(*disk.batches.lock(), [1, 3, 2]);
}

#[test]
fn retry_in_the_same_run_gets_the_first_answer() {
    let cluster = Cluster::new(28362, 1);
    let disk = Arc::<Disk>::default();
    let member = cluster.config(1).launch(counter(&disk)).unwrap();
    let _release = Release(&disk);
    let request = block_on(member.open_session()).unwrap();
    disk.hang_from(1);
    drop(begin(member.propose(&Command::Count)));
    eventually(|| !disk.batches.lock().is_empty());
    let before = commit(&member);
    let calls = [request, request, request.next()]
        .map(|request| begin(member.propose(&Command::Count).session(request)));
    eventually(|| commit(&member) >= before + 3);
    disk.hang_from(0);
    assert_eq!(calls.map(block_on), [Ok(2), Ok(2), Ok(3)]);
}

#[test]
fn confirmed_read_does_not_block_on_a_hung_apply() {
    let cluster = Cluster::new(28363, 1);
    let disk = Arc::<Disk>::default();
    let member = cluster.config(1).launch(counter(&disk)).unwrap();
    let _release = Release(&disk);
    let read = || Box::pin(member.read(|counter| counter.0.stored.lock().1));
    let mut confirmed = read();
    while poll(&mut confirmed).is_ready() {
        confirmed = read();
    }
    assert_eq!(block_on(read()), Ok(0));
    disk.hang_from(1);
    drop(begin(member.propose(&Command::Count)));
    eventually(|| !disk.batches.lock().is_empty());
    assert!(poll(&mut confirmed).is_pending());
    disk.hang_from(0);
    assert_eq!(block_on(confirmed), Ok(1));
}

/// The future was `Send` in releases, whatever the closure returns.
#[test]
fn read_is_send_with_a_result_that_is_not() {
    fn sent<F: Future + Send>(future: F) -> F::Output {
        block_on(future)
    }
    let (member, _root) = alone();
    assert_eq!(sent(member.read(|_| std::rc::Rc::new(1))), Ok(1.into()));
}

#[tokio::test]
async fn hung_leader_hands_over_and_is_removed() {
    let cluster = Cluster::new(28364, 3);
    let disks = [(); 3].map(|()| Arc::<Disk>::default());
    let start = |(id, disk)| cluster.config(id).launch(counter(disk)).unwrap();
    let members: Vec<_> = (1..).zip(&disks).map(start).collect();
    for member in &members {
        member.read(|_| ()).await.unwrap();
    }
    let leader = members.iter().position(|it| it.leader() == Some(it.id())).unwrap();
    let _release = Release(&disks[leader]);
    let other = &members[(leader + 1) % 3];
    disks[leader].hang_from(1);
    assert_eq!(other.propose(&Command::Count).await, Ok(1));
    other.remove_member(members[leader].id()).await.unwrap();
    assert_eq!(other.propose(&Command::Count).await, Ok(2));
}

#[tokio::test]
async fn snapshot_for_a_peer_is_repeated_after_a_panic() {
    let cluster = Cluster::new(28365, 1);
    let disk = Arc::<Disk>::default();
    let member = cluster.config(1).launch(counter(&disk)).unwrap();
    for _ in 0..10 {
        member.propose(&Command::Count).await.unwrap();
        cut(std::slice::from_ref(&member)).await;
    }
    disk.snapshot_panics.store(true, SeqCst);
    disk.snapshot_fails.store(true, SeqCst);
    member.add_learner(2, cluster.address(2)).await.unwrap();
    let second = cluster.config(2).launch(counter(&Arc::default())).unwrap();
    assert_eq!(second.read(|counter| counter.0.stored.lock().1).await, Ok(10));
    assert!(!disk.snapshot_panics.load(SeqCst) && !disk.snapshot_fails.load(SeqCst));
}

#[tokio::test]
async fn panic_is_reported_with_its_group_index_and_message() {
    let cluster = Cluster::new(28366, 1);
    let disk = Arc::<Disk>::default();
    let group = open_as(&cluster.start(1), 7, counter(&disk)).await.unwrap();
    group.propose(&Command::Count).await.unwrap();
    assert!(!cluster.dir(1).join("groups/7/state").exists(), "a further group has no engine");
    assert_eq!(group.propose(&Command::Panic).await, Err(Error::GroupFailed));
    let error = group.stop().unwrap_err();
    let index = disk.stored.lock().0.index + 1;
    assert_eq!(
        (error.kind(), error.group(), error.index(), error.panic_message()),
        (FatalKind::Panic, Some(7), Some(index), Some("as it was told to"))
    );
}

#[tokio::test]
async fn state_on_disk_of_another_log_is_refused() {
    let clusters = [Cluster::new(28367, 1), Cluster::new(28368, 1)];
    let start = |cluster: usize, position| {
        let disk = Arc::new(Disk { stored: Mutex::new((position, 1)), ..Disk::default() });
        clusters[cluster].config(1).snapshot_count(1_000).launch(counter(&disk))
    };
    let mut positions = Vec::new();
    for cluster in 0..2 {
        let member = start(cluster, LogPosition::default()).unwrap();
        member.propose(&Command::Count).await.unwrap();
        member.open_session().await.unwrap();
        positions.push(member.read(|counter| counter.position().unwrap()).local().await.unwrap());
    }
    let ahead = |by| LogPosition { index: positions[0].index + by, owner: 0 };
    for (position, why) in [(positions[1], "another data directory"), (ahead(900), "the log ends")]
    {
        let error = start(0, position).unwrap_err();
        assert!(error.kind() == FatalKind::Mismatch && error.to_string().contains(why), "{error}");
    }
    // The entry at this index opens the session.
    let member = start(0, ahead(1)).unwrap();
    assert_eq!(member.read(|_| ()).await, Err(Error::Stopped));
    assert_eq!(member.stop().unwrap_err().kind(), FatalKind::Mismatch);
    assert_eq!(start(0, positions[0]).unwrap().propose(&Command::Count).await, Ok(2));
}

#[tokio::test]
async fn forced_cluster_refuses_a_state_on_disk_that_is_ahead_of_its_log() {
    let cluster = Cluster::new(28402, 1);
    let disk = Arc::<Disk>::default();
    let open = |start| cluster.config(1).open(start, counter(&disk));
    open(Start::Found).await.unwrap().propose(&Command::Count).await.unwrap();
    disk.stored.lock().0.index += 30;
    assert_eq!(open(Start::Force).await.unwrap_err().kind(), FatalKind::Mismatch);
}

#[tokio::test]
async fn successor_of_a_damaged_member_keeps_its_state_on_disk() {
    let cluster = Cluster::new(28369, 3);
    let disks = [(); 3].map(|()| Arc::<Disk>::default());
    let start =
        |(id, disk)| cluster.config(id).snapshot_count(1_000).launch(counter(disk)).unwrap();
    let mut members: Vec<_> = (1..).zip(&disks).map(start).collect();
    assert_eq!(members[2].propose(&Command::Count).await, Ok(1));
    cut(&members).await;
    drop(members.pop());
    recovery::damage_snapshot(&cluster.dir(3));
    for count in [2, 3] {
        let third = start((3, &disks[2]));
        third.read(|_| ()).await.unwrap();
        assert_eq!(third.propose(&Command::Count).await, Ok(count));
    }
    // Its log is filled now, so the state must fit it again.
    disks[2].stored.lock().0.index += 900;
    let error = cluster.config(3).launch(counter(&disks[2])).unwrap_err();
    assert!(error.to_string().contains("the log ends"), "{error}");
}

#[tokio::test]
async fn group_whose_state_was_refused_can_be_removed() {
    let cluster = Cluster::new(28374, 1);
    let disk = Arc::<Disk>::default();
    let group = open_as(&cluster.start(1), 7, counter(&disk)).await.unwrap();
    group.propose(&Command::Count).await.unwrap();
    drop(group);
    disk.stored.lock().0.index += 900;
    let member = cluster.start(1);
    assert_eq!(open_as(&member, 7, counter(&disk)).await.unwrap_err().kind(), FatalKind::Mismatch);
    member.remove_group(7).await.unwrap();
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Flag(Option<()>);

impl Machine for Flag {
    type Command = Option<()>;
    type Answer = Option<()>;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Option<()>>) -> Result<Vec<Option<()>>, BoxError> {
        Ok(batch.map(|_, value| {
            self.0 = value;
            value
        }))
    }
}

#[tokio::test]
async fn nil_inside_some_survives_the_log_a_snapshot_and_a_retry() {
    let cluster = Cluster::new(28370, 1);
    let start = || cluster.config(1).launch(Flag::default()).unwrap();
    let request = start().open_session().await.unwrap();
    for _ in 0..2 {
        let member = start();
        assert_eq!(member.propose(&Some(())).session(request).await, Ok(Some(())));
        assert_eq!(member.read(|flag| flag.0).await, Ok(Some(())));
        member.take_snapshot().await.unwrap();
    }
}

#[tokio::test]
async fn late_initial_member_is_not_taken_for_an_older_release() {
    let cluster = Cluster::new(28375, 3);
    let start = |id| cluster.config(id).launch(Flag::default()).unwrap();
    let [first, _second] = [1, 2].map(start);
    let late = async {
        until(async || metric(&first, "quorate_proposals_failed_total") > 0).await;
        start(3)
    };
    // Only this call makes a proposal before the third member is known.
    let add = first.add_witness(4, cluster.address(4));
    let (answer, created, added, _third) =
        tokio::join!(first.propose(&Some(())), first.create_group(7, &[1]), add, late);
    assert_eq!((answer, created, added), (Ok(Some(())), Ok(()), Ok(())));
}

/// A sum whose every function needs a task of the runtime. `apply` first meets the test twice at
/// the barrier, if it has one.
#[derive(Default)]
struct Remote(u64, Option<Arc<Barrier>>);

async fn by_task(value: u64) -> Result<u64, BoxError> {
    Ok(tokio::spawn(async move { value }).await?)
}

impl AsyncMachine for Remote {
    type Answer = u64;
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        if let Some(barrier) = &self.1 {
            barrier.wait().await;
            barrier.wait().await;
        }
        let mut answers = Vec::new();
        for (_, added) in batch {
            self.0 += by_task(added).await?;
            answers.push(self.0);
        }
        Ok(answers)
    }

    async fn snapshot(&self) -> Result<u64, BoxError> {
        by_task(self.0).await
    }

    async fn write_snapshot(sum: u64, to: &mut dyn Write) -> Result<(), BoxError> {
        Ok(write!(to, "{}", by_task(sum).await?)?)
    }

    async fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        self.0 = by_task(std::io::read_to_string(from)?.parse()?).await?;
        Ok(())
    }
}

/// The runtime has one thread, so a start, stop or drop that blocked it would never end.
#[tokio::test]
async fn async_machine_shares_the_only_thread_of_a_runtime() {
    let cluster = Cluster::new(28371, 1);
    for sum in [2, 4] {
        let runtime = tokio::runtime::Handle::current();
        let machine = OnRuntime::new(Remote::default(), move |future| runtime.block_on(future));
        let member = cluster.config(1).snapshot_count(2).open(Start::Found, machine).await.unwrap();
        assert_eq!(member.propose(&2).await, Ok(sum));
        if sum == 2 {
            member.stop_async().await.unwrap();
        }
    }
}

#[tokio::test]
async fn local_read_does_not_deadlock_an_async_state_machine() {
    let cluster = Cluster::new(28403, 1);
    let barrier = Arc::new(Barrier::new(2));
    let runtime = tokio::runtime::Handle::current();
    let remote = Remote(0, Some(Arc::clone(&barrier)));
    let machine = OnRuntime::new(remote, move |future| runtime.block_on(future));
    let member = cluster.config(1).open(Start::Found, machine).await.unwrap();
    let proposed = tokio::spawn(member.propose(&5));
    barrier.wait().await;
    let read = begin(member.read(|remote| remote.0).local());
    barrier.wait().await;
    assert_eq!((read.await, proposed.await.unwrap()), (Ok(5), Ok(5)));
    member.stop_async().await.unwrap();
}

#[tokio::test]
async fn own_log_storage_takes_over_a_log_and_serves_a_new_member() {
    let cluster = Cluster::new(28372, 1);
    let logs = [(); 2].map(|()| MemoryLog::default());
    let start = |id, log: &MemoryLog| {
        let log = log.clone();
        started(cluster.config(id).log_storage(move || Ok(log.clone())))
    };
    add(&started(cluster.config(1).snapshot_count(1_000)), 0..10).await;
    let first = start(1, &logs[0]);
    cut(std::slice::from_ref(&first)).await;
    first.add_learner(2, cluster.address(2)).await.unwrap();
    for count in [10, 11] {
        has(&start(2, &logs[1]), count).await;
        add(&first, count..count + 1).await;
    }
    drop(first);
    assert!(refusal(cluster.config(1)).contains("`Config::log_storage`"));
    has(&start(1, &logs[0]), 12).await;
}

#[tokio::test]
async fn fatal_errors_have_kinds() {
    let cluster = Cluster::new(28373, 1);
    let kind = |config: Config| config.launch(Journal::default()).unwrap_err().kind();
    let first = cluster.start(1);
    let beside = || cluster.config(1).listen_on("127.0.0.1:0");
    assert_eq!(kind(cluster.config(1)), FatalKind::Listen);
    assert_eq!(kind(beside()), FatalKind::InUse);
    assert_eq!(kind(beside().election_timeout(Duration::ZERO)), FatalKind::Config);
    assert_eq!(kind(cluster.config(2).request_timeout(Duration::ZERO)), FatalKind::NotAdmitted);
    first.add_learner(2, cluster.address(2)).await.unwrap();
    let full = || Err::<MemoryLog, _>("the database is full".into());
    assert_eq!(kind(cluster.config(2).log_storage(full)), FatalKind::Storage);
    let second = cluster.start(2);
    has(&second, 0).await;
    first.remove_member(2).await.unwrap();
    second.ended().await;
    assert_eq!(second.stop().unwrap_err().kind(), FatalKind::Removed);
}

#[tokio::test]
async fn drop_does_not_wait_for_a_factory_of_async_machines() {
    let runtime = tokio::runtime::Handle::current();
    let barrier = Arc::new(Barrier::new(2));
    let cluster = Cluster::new(28539, 1);
    let connecting = Arc::clone(&barrier);
    let (ended, end) = channel::<()>();
    let end = std::sync::Mutex::new(end);
    let (saw_drop, mut outcome) = tokio::sync::mpsc::unbounded_channel();
    let config = cluster.config(1).groups(move |_| {
        let runtime = runtime.clone();
        runtime.block_on(connecting.wait());
        saw_drop.send(end.lock().unwrap().recv_timeout(PATIENCE).is_ok())?;
        Ok(OnRuntime::new(Remote::default(), move |future| runtime.block_on(future)))
    });
    let member = started(config);
    member.create_group(7, &[1]).await.unwrap();
    barrier.wait().await;
    drop(member);
    ended.send(()).unwrap();
    assert_eq!(outcome.recv().await, Some(true));
}
