//! The threads of a member.
//!
//! | Thread | What it does |
//! |---|---|
//! | `raft`, `raft-standby` | run Raft, write the log and sync it, for all groups |
//! | `apply` | applies the committed entries of group 0 |
//! | `apply-groups`, a few | do the same for all further groups, in turn |
//! | `tick` | looks after peers, memberships, sessions and snapshots in flight |
//! | `peer-*` | connections to the other members; a quick write of the entries that they receive |

use std::{
    cell::{Cell, RefCell},
    collections::hash_map::RandomState,
    hash::{BuildHasher, Hasher},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};
use quorate_host::{
    ApplyLoop, Clock, Env, Jobs, NeverYield, RaftThreads, Unanswered, is_damage,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_vfs::RealVfs;

use crate::{
    Config, FatalError, FatalKind, Member, StateMachine,
    error::REPLACE_ADVICE,
    fatal::{Cancelled, catch},
    jobs::{JobPool, machine_thread},
    process::Process,
    replicated::Replicated,
    simulation::Sides,
    startup::{self, Opened, Recovered},
    transport::{self, Link},
};

/// The interval of the periodic work.
const TICK: Duration = Duration::from_millis(200);
/// With further groups, the tick thread rests this many times as long as it has worked. Its work
/// grows with the groups, and so does the news that wakes it.
const TICK_REST: u32 = 8;

thread_local! {
    /// Whether this thread is one of those that drive a member.
    static IS_OWN: Cell<bool> = const { Cell::new(false) };
}

/// Runs a member's `work` on a transport's thread. A task that it wakes may drop the last handle.
pub(crate) fn as_own(work: impl FnOnce()) {
    let before = IS_OWN.replace(true);
    work();
    IS_OWN.set(before);
}

/// Runs `work`, which may block, in a job. It runs to its end even if the future is dropped.
pub(crate) async fn unblock<T: Send + 'static>(
    jobs: &dyn Jobs,
    name: &'static str,
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let slot = Slot::anywhere();
    let filled = Arc::clone(&slot);
    let job = move || filled.fill(catch(work), &mut WakeBatch::default());
    jobs.run(name, Box::new(job)).context("start a thread")?;
    Wait(slot).await
}

/// The threads that drive a member.
#[derive(Debug)]
pub(crate) struct Threads {
    process: Arc<Process>,
    link: Arc<dyn Link>,
    /// The threads in the order in which they are joined. `None` once they have ended.
    running: ReentrantMutex<Handles>,
    /// The threads of the further groups' apply loops. Only the tick thread adds some.
    appliers: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

type Handles = RefCell<Option<Vec<JoinHandle<()>>>>;

/// Starts a member.
pub(crate) fn start<M: StateMachine>(config: &Config, machine: M) -> anyhow::Result<Member<M>> {
    let _span = tracing::error_span!("start", member = config.me).entered();
    startup::check_bootstrapped_once(config)?;
    let link = transport::open(config).map_err(|error| FatalKind::Config.or(error))?;
    let opened = recover(config, &link).and_then(|recovered| recovered.attach(machine));
    let Opened { sides, process, state } = opened.inspect_err(|_| link.close())?;
    // Past delays do not predict a rare long pause of the leader, and each would cost an election.
    let mut tuning = process.host.tuning();
    tuning.node.raft.waits_full_timeout = true;
    process.host.tune(tuning);
    let Sides { raft, log, apply, .. } = sides;
    let running = ReentrantMutex::new(RefCell::new(Some(Vec::new())));
    let appliers = Arc::default();
    let threads = Arc::new(Threads { process: Arc::clone(&process), link, running, appliers });
    // From here on an error drops the member, which stops the threads started so far.
    let member = Member::new(Arc::clone(&process), state, Some(Arc::clone(&threads)));
    let raft = RaftThreads::new(raft, log, config.heartbeat_interval);
    raft.scope_sync_threads(|work| as_own(work));
    let fallback = Arc::clone(&raft);
    let link = Arc::clone(&threads.link);
    threads.spawn("raft", move || raft.drive())?;
    threads.spawn("raft-standby", move || fallback.run_fallback())?;
    threads.spawn_apply(apply)?;
    link.connect(&process)?;
    let appliers = Arc::clone(&threads.appliers);
    let tick = move || {
        process.news.ticker.get_or_init(thread::current);
        while !process.ended.is_over() {
            let began = Instant::now();
            process.tick()?;
            process.look_for_old_cluster(&link)?;
            process.probe_leaders();
            process.check_only_start(&link)?;
            link.tick();
            add_appliers(&process, &mut appliers.lock())?;
            let rests = process.group_count() > 1;
            let rest = if rests { TICK.min(began.elapsed() * TICK_REST) } else { Duration::ZERO };
            thread::sleep(rest);
            thread::park_timeout(TICK.saturating_sub(rest));
        }
        Ok(())
    };
    threads.spawn("tick", tick)?;
    Ok(member)
}

/// Starts the threads that the further groups' apply loops ask for. They at most double, since a
/// new one may end the wait of all.
fn add_appliers(process: &Process, threads: &mut Vec<JoinHandle<()>>) -> anyhow::Result<()> {
    for _ in (0..=threads.len()).take_while(|_| process.appliers.takes_thread()) {
        let appliers = Arc::clone(&process.appliers);
        let work = move || as_own(|| appliers.work());
        let thread = machine_thread("apply-groups").spawn(work);
        threads.push(thread.context("start a thread")?);
    }
    Ok(())
}

/// Recovers the member. That claims the directory permanently, so the address is bound first.
pub(crate) fn recover(config: &Config, link: &Arc<dyn Link>) -> anyhow::Result<Recovered> {
    let env = || Env {
        vfs: Arc::new(RealVfs),
        clock: Clock::start(),
        peers: Arc::clone(link) as _,
        jobs: Arc::new(JobPool::default()),
        turns: Arc::new(NeverYield),
        // An unpredictable number, from the system's source.
        random: Box::new(|| RandomState::new().build_hasher().finish()),
    };
    // Asked before listening: initial members that start together would wait for one another.
    let asks = !startup::is_used(&RealVfs, config) && config.identity().is_ok();
    let admitted = if asks { startup::admission(config, &**link) } else { Ok(None) };
    let admitted = admitted.map_err(|error| FatalKind::NotAdmitted.or(error))?;
    link.listen(config).map_err(|error| FatalKind::Listen.or(error))?;
    let damage = match startup::open(config, env(), admitted) {
        Err(error) if is_damage(&error) => error,
        outcome => return outcome,
    };
    let advice = format!("the files of this member are damaged: {REPLACE_ADVICE}");
    // Only the program can empty a storage of its own.
    let may_replace = config.replaces_damaged && config.log_storage.is_none();
    // A successor has no data to force a cluster with.
    let refusal = if !may_replace || config.forces_new_cluster {
        damage.context(advice)
    } else {
        tracing::warn!(damage = format!("{damage:#}"), "asking peers to replace this member");
        match startup::replace_damaged(config, &**link) {
            Ok(admitted) => return startup::open(config, env(), Some(admitted)),
            Err(why) => damage.context(format!("{advice}. Automatic replacement failed: {why:#}")),
        }
    };
    if config.groups.factory.is_none() {
        return Err(refusal);
    }
    // If only further groups' states are damaged, the others can run. This may be their only copy.
    let mut config = config.clone();
    config.groups.bears_damage = true;
    startup::open(&config, env(), None).map_err(|_| refusal)
}

impl Threads {
    /// Runs the first group's apply loop.
    fn spawn_apply<M: StateMachine>(
        &self,
        mut apply: ApplyLoop<Replicated<M>>,
    ) -> anyhow::Result<()> {
        self.spawn("apply", move || {
            let _span = apply.machine().span().clone().entered();
            loop {
                apply.wait();
                if apply.round()? {
                    return Ok(());
                }
            }
        })
    }

    /// Runs `work` on a thread of its own. Its error or panic ends the member.
    fn spawn(
        &self,
        name: &'static str,
        work: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let process = Arc::clone(&self.process);
        let guarded = move || {
            IS_OWN.set(true);
            let _span = process.span.enter();
            if let Some(error) = catch(work).err().filter(|error| !error.is::<Cancelled>()) {
                let error = FatalError::new(error);
                tracing::error!(%error, thread = name, "the member ends");
                process.ended.error.get_or_init(|| error);
                process.announce_end();
                process.host.stop_raft();
                process.groups().iter().for_each(|group| group.replica.stop_apply());
            }
            // The last thread to end fails the waiters that arrived meanwhile.
            if process.ended.is_over() {
                fail_waiters(&process);
            }
        };
        let running = self.hold()?;
        let thread = machine_thread(name).spawn(guarded);
        let mut running = running.borrow_mut();
        running.get_or_insert_default().push(thread.context("start a thread")?);
        Ok(())
    }

    /// Keeps the member from stopping until the guard is dropped.
    fn hold(&self) -> anyhow::Result<ReentrantMutexGuard<'_, Handles>> {
        let running = self.running.lock();
        ensure!(running.borrow().is_some(), "the member has ended");
        Ok(running)
    }

    /// Stops all threads, and returns the error if the member had already failed. One of the
    /// member's own threads cannot join the others, which may be waiting for it, so it spawns a
    /// thread to do that.
    pub(crate) fn stop(self: &Arc<Self>) -> Result<(), FatalError> {
        self.process.begin_stop();
        if IS_OWN.get() {
            let this = Arc::clone(self);
            let stop = thread::Builder::new().name("stop".into()).spawn(move || this.end());
            stop.context("start a thread").map_err(FatalError::new)?;
        } else {
            self.end();
        }
        self.process.ended.error.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Stops the threads, Raft's first. A second caller waits for the first and does nothing.
    fn end(&self) {
        // A task that is woken here may drop the last handle, which stops the member once more.
        as_own(|| {
            let running = self.running.lock();
            let Some(threads) = running.take() else { return };
            let is_raft =
                |it: &JoinHandle<()>| it.thread().name().is_some_and(|it| it.starts_with("raft"));
            let (raft, others): (Vec<_>, Vec<_>) = threads.into_iter().partition(is_raft);
            self.process.drain();
            self.process.host.stop_raft();
            join(raft);
            self.process.announce_end();
            drop(self.process.working.write());
            let groups = self.process.groups();
            for group in &groups {
                group.replica.stop_apply();
            }
            join(others);
            self.process.appliers.close();
            join(std::mem::take(&mut *self.appliers.lock()));
            self.process.appliers.clear();
            self.link.close();
            for group in &groups {
                group.store.close();
                group.replica.close();
            }
            fail_waiters(&self.process);
        });
    }
}

fn join(threads: Vec<JoinHandle<()>>) {
    for thread in threads {
        thread.thread().unpark();
        // The thread has already turned its own panic into an error.
        let _ = thread.join();
    }
}

fn fail_waiters(process: &Process) {
    process.groups().iter().for_each(|group| group.waiters.stop(quorate_host::Error::Stopped));
}
