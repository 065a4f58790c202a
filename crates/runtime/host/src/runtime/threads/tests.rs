//! The hand-overs between real threads. The clock is stopped and the fallback thread's tick is
//! long, so a thread runs only when it is woken, and a lost wake-up fails the test.

use std::{
    sync::mpsc::{self, Receiver},
    thread::{JoinHandle, ThreadId},
};

use quorate_node::Scope;
use quorate_test_support::{PATIENCE, wait_until};

use super::*;
use crate::{
    ApplyLoop, Observed, Observer, Waiter,
    host::ApplyInput,
    queue::Source,
    testing::{CallingMachine, SteppedProcess, TestEnv, TestGroup},
};

/// A place in the log or the state machine at which a test can stop the calling thread.
#[derive(Debug, Default)]
struct Gate {
    /// A thread passes while this is not locked.
    bar: Mutex<()>,
    /// The threads that have come, in order.
    callers: Mutex<Vec<ThreadId>>,
}

impl Gate {
    fn pass(&self) {
        self.callers.lock().push(thread::current().id());
        drop(self.bar.lock());
    }

    fn next_caller(&self) -> ThreadId {
        wait_until("a thread is at the gate", || !self.callers.lock().is_empty());
        self.callers.lock().remove(0)
    }
}

impl Observer for Gate {
    fn observe(&self, observed: Observed) {
        if matches!(observed, Observed::LogAppended(_)) {
            self.pass();
        }
    }
}

/// The only voter of its group, on threads.
struct Leader {
    host: Arc<Host>,
    main: Arc<RaftThreads>,
    group: TestGroup,
    env: TestEnv,
    /// The last index before the test's own proposals.
    base: u64,
    sync: Arc<Gate>,
    apply: Arc<Gate>,
    /// The main, the fallback and the apply thread.
    threads: [JoinHandle<anyhow::Result<()>>; 3],
}

impl Leader {
    fn start(heartbeat_interval: Duration) -> Self {
        let SteppedProcess { host, raft, mut log, mut groups, env } = SteppedProcess::leading();
        let group = groups.remove(0);
        let sync = Arc::<Gate>::default();
        let apply = Arc::<Gate>::default();
        log.observer = Arc::clone(&sync) as _;
        let gate = Arc::clone(&apply);
        let machine = CallingMachine::new(&group.replica, move |_| {
            gate.pass();
            Ok(())
        });
        let applier = ApplyThread::new(ApplyLoop::new(Arc::clone(&group.replica), machine));
        let main = RaftThreads::new(raft, log, heartbeat_interval);
        main.apply_inline(Arc::clone(&applier));
        let [driver, fallback] = [&main; 2].map(Arc::clone);
        let threads = [
            thread::spawn(move || driver.drive()),
            thread::spawn(move || fallback.run_fallback()),
            thread::spawn(move || applier.drive()),
        ];
        let base = group.replica.status.commit() + 1;
        let leader = Self { host, main, group, env, base, sync, apply, threads };
        // The first write shows that the disk is quick.
        leader.group.propose();
        let status = &leader.group.replica.status;
        leader.sync.next_caller();
        wait_until("the proposal is applied", || status.applied() == base);
        leader.wait_until_asleep();
        leader.apply.callers.lock().clear();
        // That proposal is never answered. Its timeout now precedes those of later ones, which so
        // give the main thread no earlier deadline.
        leader.env.pass(Duration::from_secs(1));
        leader
    }

    fn wait_until_asleep(&self) {
        let raft = &self.host.raft;
        let apply = &self.group.replica.apply;
        let sleep =
            || raft.is_consumer_asleep() && raft.is_fallback_asleep() && apply.is_consumer_asleep();
        wait_until("the threads sleep", sleep);
    }

    /// Lets time pass until the fallback thread has stopped ticking.
    fn let_fallback_rest(&self) {
        wait_until("the standby thread rests", || {
            self.env.pass(Duration::from_millis(1));
            self.main.blocking_work.is_idle()
        });
        self.wait_until_asleep();
    }

    /// Waits for `count` more ticks of the fallback thread, with a millisecond for each.
    fn await_ticks(&self, count: u32) {
        for _ in 0..count {
            let before = *self.env.wire.reliefs.lock();
            self.env.pass(Duration::from_millis(1));
            wait_until("the standby thread ticks", || *self.env.wire.reliefs.lock() > before);
        }
    }

    /// Begins a linearizable read. The receiver gets the thread that answers it.
    fn read(&self) -> Receiver<ThreadId> {
        let (sender, answered_on) = mpsc::channel();
        let tell = move |outcome| {
            assert_eq!(outcome, Ok(()));
            sender.send(thread::current().id()).unwrap();
        };
        self.group.replica.read(Waiter::Call(Box::new(tell)));
        answered_on
    }

    /// Proposes on a new thread, which then runs inline.
    fn propose_inline(&self, with: InlineWork) -> JoinHandle<()> {
        let replica = Arc::clone(&self.group.replica);
        let pending = Arc::clone(&self.group.pending);
        thread::spawn(move || {
            let propose = || replica.propose(&pending, b"x", Scope::Anywhere, None);
            replica.host.without_wake(propose).run_inline_with(with);
        })
    }

    fn ids(&self) -> [ThreadId; 3] {
        self.threads.each_ref().map(|thread| thread.thread().id())
    }

    /// Returns the errors of the threads.
    fn stop(self) -> Vec<String> {
        self.host.stop_raft();
        self.group.replica.stop_apply();
        let outcomes =
            self.threads.map(|thread| thread.join().unwrap_or_else(|_| anyhow::bail!("panic")));
        outcomes.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect()
    }
}

const NEVER: Duration = Duration::from_hours(1);

#[test]
fn one_task_runs_the_input_of_all_or_wakes_the_main_thread() {
    let leader = Leader::start(NEVER);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let read_thrice = || {
        let _entered = runtime.enter();
        let mut answered_on = Vec::new();
        for _ in 0..3 {
            leader.host.put_then_run_inline(|| answered_on.push(leader.read()));
        }
        assert_eq!(runtime.metrics().num_alive_tasks(), 1);
        answered_on
    };
    for _ in 0..2 {
        let answered_on = read_thrice();
        while runtime.metrics().num_alive_tasks() > 0 {
            runtime.block_on(tokio::task::yield_now());
        }
        assert!(answered_on.iter().all(|it| it.try_recv() == Ok(thread::current().id())));
        leader.wait_until_asleep();
    }
    let answered_on = read_thrice();
    drop(runtime);
    assert!(answered_on.iter().all(|it| it.recv_timeout(PATIENCE) == Ok(leader.ids()[0])));
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn waker_runs_the_round_inline_or_wakes_the_main_thread() {
    let leader = Leader::start(NEVER);
    let mut answered_on = Vec::new();
    leader.host.without_wake(|| answered_on.push(leader.read())).run_inline();
    assert_eq!(answered_on.remove(0).try_recv(), Ok(thread::current().id()));
    leader.wait_until_asleep();
    drop(leader.host.without_wake(|| answered_on.push(leader.read())));
    assert_eq!(answered_on[0].recv_timeout(PATIENCE), Ok(leader.ids()[0]));
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn failed_inline_round_ends_the_threads() {
    let end_by = |input| {
        let leader = Leader::start(NEVER);
        let offer = || assert!(leader.host.raft.offer(Source::Client, input, 0).is_ok());
        leader.host.without_wake(offer).run_inline();
        leader.stop()
    };
    assert_eq!(end_by(RaftInput::Failed(anyhow::anyhow!("broken"))), ["broken"]);
    let panics = Waiter::Call(Box::new(|_| resume_unwind(Box::new(()))));
    assert_eq!(end_by(RaftInput::Read(GroupId(99), panics)), ["panic"]);
}

#[test]
fn reads_are_served_during_a_sync_and_proposals_form_one_batch() {
    let leader = Leader::start(NEVER);
    let [main, fallback, _] = leader.ids();
    let bar = leader.sync.bar.lock();
    leader.group.propose();
    assert_eq!(leader.sync.next_caller(), main);
    for waiting in 1..=3 {
        leader.group.propose();
        assert_eq!(leader.read().recv_timeout(PATIENCE), Ok(fallback));
        assert_eq!(leader.host.inputs(), waiting);
    }
    drop(bar);
    wait_until("all are applied", || leader.group.replica.status.applied() == leader.base + 4);
    assert_eq!(*leader.sync.callers.lock(), [main]);
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn slow_sync_holds_proposals_only_for_a_tick() {
    let leader = Leader::start(Duration::from_millis(4));
    let bar = leader.sync.bar.lock();
    leader.group.propose();
    leader.sync.next_caller();
    leader.group.propose();
    assert_eq!(leader.host.inputs(), 1);
    leader.env.pass(Duration::from_millis(1));
    wait_until("the proposal is taken", || leader.host.inputs() == 0);
    drop(bar);
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn resting_fallback_watches_a_sync_for_as_long_as_it_lasts() {
    let leader = Leader::start(Duration::from_millis(4));
    leader.let_fallback_rest();
    let bar = leader.sync.bar.lock();
    leader.group.propose();
    leader.sync.next_caller();
    leader.await_ticks(100);
    drop(bar);
    leader.let_fallback_rest();
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn resting_fallback_watches_an_inline_apply() {
    let leader = Leader::start(Duration::from_millis(4));
    leader.let_fallback_rest();
    leader.main.run_inline_with(InlineWork::Apply);
    assert!(leader.main.blocking_work.is_idle(), "there was nothing to apply");
    leader.group.replica.apply.put_without_wake(ApplyInput::Look);
    leader.main.run_inline_with(InlineWork::Apply);
    // That is several times the patience after which the reader is replaced.
    leader.await_ticks(30);
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn raft_runs_while_an_inline_thread_blocks() {
    let leader = Leader::start(NEVER);
    let [main, ..] = leader.ids();
    let sync_bar = leader.sync.bar.lock();
    let apply_bar = leader.apply.bar.lock();
    let inline = leader.propose_inline(InlineWork::WriteAndApply);
    assert_eq!(leader.sync.next_caller(), inline.thread().id());
    assert_eq!(leader.read().recv_timeout(PATIENCE), Ok(main));
    leader.wait_until_asleep();
    drop(sync_bar);
    assert_eq!(leader.apply.next_caller(), inline.thread().id());
    leader.group.propose();
    let status = &leader.group.replica.status;
    wait_until("the next proposal is committed", || status.commit() == leader.base + 2);
    drop(apply_bar);
    wait_until("both are applied", || status.applied() == leader.base + 2);
    inline.join().unwrap();
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn main_thread_writes_after_a_slow_sync_and_for_an_urgent_reader() {
    let leader = Leader::start(NEVER);
    let [main, ..] = leader.ids();
    let bar = leader.sync.bar.lock();
    leader.propose_inline(InlineWork::Apply).join().unwrap();
    assert_eq!(leader.sync.next_caller(), main);
    leader.env.pass(QUICK_WRITE_MAX * 2);
    drop(bar);
    wait_until("it is applied", || leader.group.replica.status.applied() == leader.base + 1);
    leader.wait_until_asleep();
    leader.propose_inline(InlineWork::WriteAndApply).join().unwrap();
    assert_eq!(leader.sync.next_caller(), main);
    assert_eq!(leader.stop(), [""; 0]);
}

/// Has a proposal meet a slow sync, so that its own sync overlaps.
fn overlap(leader: &Leader) {
    let bar = leader.sync.bar.lock();
    leader.group.propose();
    assert_eq!(leader.sync.next_caller(), leader.ids()[0]);
    leader.group.propose();
    leader.env.pass(Duration::from_millis(2));
    drop(bar);
    assert!(!leader.ids().contains(&leader.sync.next_caller()));
    wait_until("both are applied", || leader.group.replica.status.applied() == leader.base + 2);
}

#[test]
fn sync_thread_writes_while_the_main_thread_takes_proposals() {
    let leader = Leader::start(NEVER);
    overlap(&leader);
    let bar = leader.sync.bar.lock();
    leader.env.pass(Duration::from_secs(1));
    leader.group.propose();
    assert!(!leader.ids().contains(&leader.sync.next_caller()));
    leader.env.pass(Duration::from_secs(1));
    leader.group.propose();
    assert_eq!(leader.read().recv_timeout(PATIENCE), Ok(leader.ids()[0]));
    assert_eq!(leader.host.inputs(), 0);
    drop(bar);
    wait_until("all are applied", || leader.group.replica.status.applied() == leader.base + 4);
    assert_eq!(leader.stop(), [""; 0]);
}

#[test]
fn stop_waits_for_the_sync_threads() {
    static IS_IN_SCOPE: AtomicBool = AtomicBool::new(false);
    let leader = Leader::start(NEVER);
    leader.main.scope_sync_threads(|work| {
        IS_IN_SCOPE.store(true, Relaxed);
        work();
    });
    overlap(&leader);
    assert!(IS_IN_SCOPE.load(Relaxed));
    let bar = leader.sync.bar.lock();
    leader.env.pass(Duration::from_secs(1));
    leader.group.propose();
    leader.sync.next_caller();
    leader.host.stop_raft();
    wait_until("the Raft loop has ended", || leader.threads[1].is_finished());
    assert!(!leader.threads[0].is_finished());
    drop(bar);
    assert_eq!(leader.stop(), [""; 0]);
}
