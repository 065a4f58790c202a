//! One group on this member, without its state machine: it votes and keeps its log while it is
//! closed or has failed.

use std::{
    any::Any,
    path::Path,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use quorate_host::{
    Host, Inspection, OpenState, Parts, Pending, Replica, SYSTEM_GROUP, Unanswered, Waiter,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::Scope;
use quorate_raft::{EntryId, GroupId, Index, Membership, Mono, NodeId, SnapshotMeta};

use super::{
    ReplicaPhase,
    fence::Fence,
    initial_state::InitialState,
    leader::Pause,
    log_budget::LogShare,
    retirement::{Copying, Purpose},
    room::NewestVoters,
    session_clock::SessionClock,
    shutdown::Shutdown,
    signal::{News, Signal},
    stall::Watchdog,
};
use crate::{
    Error, StateMachine,
    command::{Command, RESTORES_VERSION},
    histogram::Histogram,
    log::LogReader,
    replicated::{Answer, Hashes, Records, ReplicaVersions, SharedState, replica_id},
    reserve::{Priority, Reserve},
    snapshot::{FailedSnapshots, SnapshotStore, Stamp},
    startup,
};

/// The [`SharedState`] of a group, whatever its state machine.
pub(crate) trait AnyState: Any + Send + Sync {
    /// Durably writes a backup of the applied state, and of the log up to `last`. Returns its last
    /// index. `call` is that of its [`Stamp`].
    fn back_up(&self, last: Index, path: &Path, call: u64) -> anyhow::Result<u64>;

    /// Whether the state machine ends its present call within `timeout`. It blocks.
    fn becomes_free(&self, timeout: Duration) -> bool;

    /// The number of commands that wait for its answer.
    fn pending_commands(&self) -> usize;
}

impl<M: StateMachine> AnyState for SharedState<M> {
    fn back_up(&self, last: Index, path: &Path, call: u64) -> anyhow::Result<u64> {
        self.back_up_with_log(last, path, call)
    }

    fn becomes_free(&self, timeout: Duration) -> bool {
        self.machine.load_full().is_none_or(|machine| machine.try_read_for(timeout).is_some())
    }

    fn pending_commands(&self) -> usize {
        self.pending.len() + self.pending_once.len()
    }
}

/// What the groups of a member share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Surroundings<'a> {
    pub(crate) host: &'a Arc<Host>,
    pub(crate) news: &'a Arc<News>,
    pub(crate) reader: &'a LogReader,
    pub(crate) fence: &'a Arc<Fence>,
    pub(crate) reserve: &'a Arc<Reserve>,
    pub(crate) shutdown: &'a Arc<Shutdown>,
}

/// A group's replica, and the state that its apply loop publishes.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) replica: Arc<Replica>,
    /// Tells it from the earlier and later replicas of its group on this node.
    pub(crate) incarnation: u64,
    pub(crate) log: LogShare,
    pub(crate) store: Arc<SnapshotStore>,
    pub(crate) waiters: Arc<Waiters>,
    /// Only the first group's are used.
    pub(crate) records: ArcSwap<Records>,
    /// The number of open sessions.
    pub(crate) sessions: AtomicUsize,
    /// At most the timeout of the shortest of them, in ticks.
    pub(crate) shortest_session: AtomicU64,
    pub(crate) hashes: Hashes,
    pub(crate) versions: ReplicaVersions,
    pub(crate) watchdog: Watchdog,
    /// The last index of its log when the member started.
    pub(crate) log_end: AtomicU64,
    /// The commit index at which its last state machine of this run ended.
    pub(crate) reached: AtomicU64,
    /// Whether this member was its only voter at the start.
    pub(crate) began_alone: AtomicBool,
    /// The last index of its log when the cluster was forced, if it has not run since.
    pub(crate) forced_after: AtomicU64,
    /// The last term for which the program has chosen this replica as the leader.
    pub(super) chosen: AtomicU64,
    /// Whether it ends because another replica may take its place.
    pub(crate) has_successor: AtomicBool,
    /// Whether its state machine keeps the state on disk, once one was opened in this run.
    pub(crate) is_on_disk: OnceLock<bool>,
    pub(crate) reader: LogReader,
    pub(super) fence: Arc<Fence>,
    pub(super) initial_state: Mutex<InitialState>,
    pub(super) copying: Mutex<Copying>,
    /// What its last copy has found, and the purpose of that.
    pub(super) answer: Mutex<Option<(Purpose, Answer)>>,
    /// Whether it was opened with its predecessor's state on disk, which a snapshot is to replace.
    pub(super) began_with_leftover: AtomicBool,
    /// Whether the newest membership in that log had this member.
    pub(crate) began_as_member: AtomicBool,
    /// The program waits for a snapshot that holds this index.
    pub(crate) snapshot_wanted: AtomicU64,
    pub(crate) failed_snapshots: FailedSnapshots,
    pub(crate) reserve: Arc<Reserve>,
    /// The room for commands in the logs of a majority of its voters, in bytes.
    pub(super) majority_room: AtomicU64,
    pub(super) newest_voters: Mutex<NewestVoters>,
    pub(crate) news: Arc<News>,
    pub(crate) shutdown: Arc<Shutdown>,
    /// Fires when its state has changed, and when its state machine or the member has ended.
    pub(crate) changes: Signal,
    /// The times from a command's proposal here to its answer.
    pub(crate) command_times: Histogram,
    /// The times of the calls of its state machine's `apply`.
    pub(crate) apply_times: Histogram,
    /// Whether the program got its handle. A cancelled call leaves the group open without one.
    pub(crate) has_handle: AtomicBool,
    /// The state that its apply loop owns.
    pub(crate) state: Mutex<Option<Weak<dyn AnyState>>>,
    pub(super) phase: Mutex<ReplicaPhase>,
    pub(super) pause: Mutex<Pause>,
    /// Whether `phase` is [`ReplicaPhase::Open`].
    pub(super) is_open: AtomicBool,
    /// Whether this leader has a membership step in flight.
    pub(super) is_changing: AtomicBool,
    pub(super) session_clock: Mutex<SessionClock>,
}

impl Group {
    /// Creates the group. Also returns the snapshot that its state starts from, if a leader sent
    /// it. `number` is random.
    pub(crate) fn new(
        Surroundings { host, news, reader, fence, reserve, shutdown }: Surroundings<'_>,
        id: GroupId,
        incarnation: u64,
        membership: Membership,
        state: OpenState,
        number: u64,
    ) -> anyhow::Result<(Arc<Self>, Option<SnapshotMeta>)> {
        let OpenState { dir, engine, installed } = state;
        let store = Arc::new(SnapshotStore::open(host, id, reserve)?);
        store.take_from(&*engine)?;
        let installed = store.installed().or(installed);
        let waiters = Arc::new(Waiters::new(host.identity.me, number));
        let unanswered = Arc::clone(&waiters) as _;
        let state = Arc::clone(&store) as _;
        let parts = Parts { dir, unanswered, state, membership };
        let applied = store.applied().index.0;
        let own = replica_id(host.identity.cluster_id, host.identity.me, incarnation);
        let replica = Replica::new(Arc::clone(host), id, applied, parts, || number);
        let replica = Arc::new(replica.with_id(own));
        store.replica.get_or_init(|| Arc::downgrade(&replica));
        let group = Self {
            replica,
            incarnation,
            log: LogShare::default(),
            store,
            waiters,
            records: ArcSwap::default(),
            sessions: AtomicUsize::new(0),
            shortest_session: AtomicU64::new(u64::MAX),
            hashes: Hashes::default(),
            versions: ReplicaVersions::default(),
            watchdog: Watchdog::default(),
            log_end: AtomicU64::new(0),
            began_as_member: AtomicBool::new(false),
            snapshot_wanted: AtomicU64::new(0),
            failed_snapshots: FailedSnapshots::default(),
            reserve: Arc::clone(reserve),
            majority_room: AtomicU64::new(u64::MAX),
            newest_voters: Mutex::default(),
            news: Arc::clone(news),
            shutdown: Arc::clone(shutdown),
            changes: Signal::default(),
            command_times: Histogram::default(),
            apply_times: Histogram::default(),
            began_alone: AtomicBool::new(false),
            reached: AtomicU64::new(0),
            forced_after: AtomicU64::new(u64::MAX),
            chosen: AtomicU64::new(0),
            has_successor: AtomicBool::new(false),
            is_on_disk: OnceLock::new(),
            reader: reader.clone(),
            fence: Arc::clone(fence),
            initial_state: Mutex::default(),
            copying: Mutex::default(),
            answer: Mutex::default(),
            began_with_leftover: AtomicBool::new(false),
            has_handle: AtomicBool::new(id == SYSTEM_GROUP),
            state: Mutex::default(),
            phase: Mutex::new(ReplicaPhase::Closed),
            pause: Mutex::default(),
            is_open: AtomicBool::new(false),
            is_changing: AtomicBool::new(false),
            session_clock: Mutex::default(),
        };
        Ok((Arc::new(group), installed))
    }

    /// Waits until everything that was acknowledged before this call is applied here.
    pub(crate) async fn barrier(&self) -> Result<(), Error> {
        self.begin_barrier().await
    }

    /// As [`Self::barrier`], but it begins before the first poll.
    pub(crate) fn begin_barrier(&self) -> impl Future<Output = Result<(), Error>> {
        let slot = Slot::anywhere();
        let begun =
            self.check_serves().map(|()| self.replica.read(Waiter::Task(Arc::clone(&slot))));
        async move {
            begun?;
            Wait(slot)
                .await
                .map_err(|error| self.check_open().err().unwrap_or(Error::of_read(error)))
        }
    }

    /// A call that did not [wait for the fence](super::Process::until_unfenced) ends here.
    fn check_serves(&self) -> Result<(), Error> {
        if self.shutdown.has_begun() {
            return Err(Error::Stopped);
        }
        self.check_open()?;
        if self.is_fenced() { Err(Error::NoLeader) } else { Ok(()) }
    }

    /// Without a state machine, a request could only time out.
    fn check_open(&self) -> Result<(), Error> {
        if self.is_open() {
            return Ok(());
        }
        match self.phase() {
            ReplicaPhase::Open => Ok(()),
            _ if self.has_successor.load(SeqCst) => Err(Error::NotHere),
            ReplicaPhase::Failed { .. } => Err(Error::GroupFailed),
            ReplicaPhase::Closed
            | ReplicaPhase::Opening
            | ReplicaPhase::Closing(quorate_host::Error::MachineClosed) => Err(Error::NotHere),
            ReplicaPhase::Closing(_) | ReplicaPhase::Deleting | ReplicaPhase::Forgotten => {
                Err(Error::GroupRemoved)
            }
        }
    }

    pub(crate) fn check_has_data(&self) -> anyhow::Result<()> {
        let is_witness = self.replica.host.identity.me.is_witness();
        anyhow::ensure!(!is_witness, "a witness has no data: take the backup at another member");
        Ok(())
    }

    /// The stamp of a backup of this replica, up to the entry `last`.
    pub(crate) fn stamp(&self, last: EntryId, call: u64) -> Stamp {
        let host = &self.replica.host;
        let has_time = host.command_version() >= RESTORES_VERSION;
        Stamp {
            cluster_id: host.identity.cluster_id,
            node: host.identity.me,
            incarnation: self.incarnation,
            last,
            call,
            written_at: has_time.then(|| startup::micros(startup::wall_time(host))),
        }
    }

    /// Its state, while it is open.
    pub(crate) fn open_state(&self) -> Option<Arc<dyn AnyState>> {
        let phase = self.phase.lock();
        self.state.lock().as_ref().filter(|_| matches!(*phase, ReplicaPhase::Open))?.upgrade()
    }

    pub(crate) fn is_first(&self) -> bool {
        self.replica.group == SYSTEM_GROUP
    }

    /// Tells of a new leader, membership or snapshot.
    pub(crate) fn announce(&self) {
        if self.is_first() { self.news.announce() } else { self.news.note() }
    }

    pub(crate) async fn inspect(&self) -> Result<Inspection, Error> {
        let slot = Slot::anywhere();
        self.replica.inspect(Waiter::Task(Arc::clone(&slot)));
        Wait(slot).await.map_err(Error::of_read)
    }

    /// The number of the program's commands that wait for an answer here.
    pub(crate) fn pending_commands(&self) -> usize {
        self.open_state().map_or(0, |state| state.pending_commands())
    }

    /// Proposes one of the library's commands, and returns its index or the id of a new session.
    pub(crate) async fn control(&self, command: &Command<'_>) -> Result<u64, Error> {
        self.check_serves()?;
        let slot = Slot::anywhere();
        let waiter = Waiter::Task(Arc::clone(&slot));
        self.shutdown.admit(|| self.propose(command, Scope::Anywhere, Some(waiter)))?;
        Wait(slot).await?
    }

    /// Proposes one of the library's commands if the replica serves, and does not wait for it.
    pub(crate) fn control_unawaited(&self, command: &Command<'_>) {
        if self.check_serves().is_ok() {
            self.propose(command, Scope::Anywhere, None);
        }
    }

    pub(super) fn propose(
        &self,
        command: &Command<'_>,
        scope: Scope,
        waiter: Option<Waiter<Result<u64, Error>>>,
    ) {
        let entry = command.encode();
        if self.admits(entry.len() as u64, Priority::Upkeep) {
            let waiter = waiter.map(|waiter| (waiter, None));
            self.replica.propose(&self.waiters.control, &entry, scope, waiter);
        } else if let Some(waiter) = waiter {
            waiter.give(Ok(Err(Error::DiskFull)), &mut WakeBatch::default());
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(SeqCst)
    }
}

/// A group's unanswered proposals. Each kind of answer has a queue, with its own range of sequence
/// numbers.
#[derive(Debug)]
pub(crate) struct Waiters {
    me: NodeId,
    /// The first sequence number of the next state machine's queues.
    next: AtomicU64,
    pub(crate) control: Pending<Result<u64, Error>>,
    /// The queues for the state machine's answers, while the group is open.
    typed: ArcSwapOption<[Arc<dyn Unanswered>; 2]>,
}

/// The queues of plain commands and of those in sessions.
type TypedQueues<A> = (Arc<Pending<A>>, Arc<Pending<Result<A, Error>>>);

impl Waiters {
    fn new(me: NodeId, first: u64) -> Self {
        Self { me, next: first.into(), control: Pending::new(me, first), typed: None.into() }
    }

    pub(crate) fn open<A: Send + 'static>(&self) -> TypedQueues<A> {
        // A replay must not answer a new proposal for one that an earlier state machine took.
        let first = self.next.fetch_add(1 << 40, SeqCst);
        let plain = Arc::new(Pending::new(self.me, first ^ 1 << 62));
        let once = Arc::new(Pending::new(self.me, first ^ 1 << 63));
        self.typed.store(Some(Arc::new([Arc::clone(&plain) as _, Arc::clone(&once) as _])));
        (plain, once)
    }

    /// Takes the queues of a state machine that has ended. The caller must stop them.
    pub(super) fn take_typed(&self) -> Option<Arc<[Arc<dyn Unanswered>; 2]>> {
        self.typed.swap(None)
    }

    fn each(&self, mut visit: impl FnMut(&dyn Unanswered)) {
        self.typed.load().iter().flat_map(|it| it.iter()).for_each(|queue| visit(&**queue));
        visit(&self.control);
    }
}

impl Unanswered for Waiters {
    fn fail(&self, sequence: u64, error: quorate_host::Error, batch: &mut WakeBatch) {
        self.each(|queue| queue.fail(sequence, error, batch));
    }

    fn oldest(&self) -> Option<Mono> {
        let mut oldest = None;
        self.each(|queue| oldest = oldest.into_iter().chain(queue.oldest()).min());
        oldest
    }

    fn expire(&self, limit: Mono, batch: &mut WakeBatch) {
        self.each(|queue| queue.expire(limit, batch));
    }

    fn stop(&self, error: quorate_host::Error) {
        self.each(|queue| queue.stop(error));
    }
}
