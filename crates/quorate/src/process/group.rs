//! One group on this member, without its state machine: it votes and keeps its log before the
//! program has opened it.

use std::{
    any::Any,
    path::Path,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_host::{
    Host, Inspection, OpenState, Parts, Pending, Replica, SYSTEM_GROUP, Unanswered, Waiter,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::Scope;
use quorate_raft::{GroupId, Membership, Mono, NodeId, SnapshotMeta};

use super::{removals::Deletion, signal::News, stall::Watchdog};
use crate::{
    Error, StateMachine,
    command::Command,
    replicated::{Hashes, Records, SharedState},
    snapshot::SnapshotStore,
};

/// The [`SharedState`] of a group, whatever its state machine.
pub(crate) trait AnyState: Any + Send + Sync {
    /// Writes a backup of the applied state durably, and returns its index.
    fn back_up(&self, path: &Path) -> anyhow::Result<u64>;
}

impl<M: StateMachine> AnyState for SharedState<M> {
    fn back_up(&self, path: &Path) -> anyhow::Result<u64> {
        let is_witness = self.group.replica.host.identity.me.is_witness();
        anyhow::ensure!(!is_witness, "a witness has no data: take the backup at another member");
        let (head, frozen) = self.freeze()?;
        let index = head.applied.index.0;
        self.group.store.back_up(path, head, frozen).map(|()| index)
    }
}

/// A group's replica, and the state that its apply loop publishes.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) replica: Arc<Replica>,
    pub(crate) store: Arc<SnapshotStore>,
    pub(crate) waiters: Arc<Waiters>,
    /// Only the first group's are used.
    pub(crate) records: ArcSwap<Records>,
    /// The number of open sessions.
    pub(crate) sessions: AtomicUsize,
    pub(crate) hashes: Hashes,
    pub(crate) watchdog: Watchdog,
    /// The last index of its log when the member started.
    pub(crate) log_end: AtomicU64,
    /// Whether the newest membership in that log had this member.
    pub(crate) began_as_member: AtomicBool,
    /// The program waits for a snapshot that holds this index.
    pub(crate) snapshot_wanted: AtomicU64,
    pub(crate) news: Arc<News>,
    /// Whether the program has given it a state machine, which it can do only once.
    pub(crate) is_claimed: AtomicBool,
    /// Whether the program got its handle. A cancelled call leaves the group open without one.
    pub(crate) has_handle: AtomicBool,
    /// The state that its apply loop owns.
    pub(crate) state: OnceLock<Weak<dyn AnyState>>,
    pub(super) deletion: Mutex<Deletion>,
    /// Whether its apply loop runs.
    pub(crate) is_open: AtomicBool,
    /// Whether this leader has a membership step in flight.
    pub(super) is_changing: AtomicBool,
    /// The time at which this leader's last tick was applied or counting began; `u64::MAX` while a
    /// tick is in flight.
    pub(super) ticked_at: AtomicU64,
}

impl Group {
    /// Creates the group. Also returns the snapshot that its state starts from, if a leader sent
    /// it. `number` is random.
    pub(crate) fn new(
        host: &Arc<Host>,
        id: GroupId,
        membership: Membership,
        state: OpenState,
        news: &Arc<News>,
        number: u64,
    ) -> anyhow::Result<(Arc<Self>, Option<SnapshotMeta>)> {
        let OpenState { dir, engine, installed } = state;
        let store = Arc::new(SnapshotStore::open(host, id)?);
        store.take_from(&*engine)?;
        let installed = store.installed().or(installed);
        let waiters = Arc::new(Waiters::new(host.identity.me, number));
        let (unanswered, state) = (Arc::clone(&waiters) as _, Arc::clone(&store) as _);
        let parts = Parts { dir, unanswered, state, membership };
        let applied = store.applied().index.0;
        let replica = Arc::new(Replica::new(Arc::clone(host), id, applied, parts, || number));
        store.replica.get_or_init(|| Arc::downgrade(&replica));
        let group = Self {
            replica,
            store,
            waiters,
            records: ArcSwap::default(),
            sessions: AtomicUsize::new(0),
            hashes: Hashes::default(),
            watchdog: Watchdog::default(),
            log_end: AtomicU64::new(0),
            began_as_member: AtomicBool::new(false),
            snapshot_wanted: AtomicU64::new(0),
            news: Arc::clone(news),
            is_claimed: AtomicBool::new(id == SYSTEM_GROUP),
            has_handle: AtomicBool::new(id == SYSTEM_GROUP),
            state: OnceLock::new(),
            deletion: Mutex::default(),
            is_open: AtomicBool::new(false),
            is_changing: AtomicBool::new(false),
            ticked_at: AtomicU64::new(0),
        };
        Ok((Arc::new(group), installed))
    }

    /// Waits until everything that was acknowledged before this call is applied here.
    pub(crate) async fn barrier(&self) -> Result<(), Error> {
        let slot = Slot::anywhere();
        self.replica.read(Waiter::Task(Arc::clone(&slot)));
        Ok(Wait(slot).await?)
    }

    pub(crate) async fn inspect(&self) -> Result<Inspection, Error> {
        let slot = Slot::anywhere();
        self.replica.inspect(Waiter::Task(Arc::clone(&slot)));
        Ok(Wait(slot).await?)
    }

    /// Proposes one of the library's commands, and returns its index or the id of a new session.
    pub(crate) async fn control(&self, command: &Command<'_>) -> Result<u64, Error> {
        let slot = Slot::anywhere();
        self.propose(command, Scope::Anywhere, Some(Waiter::Task(Arc::clone(&slot))));
        Wait(slot).await?
    }

    pub(super) fn propose(
        &self,
        command: &Command<'_>,
        scope: Scope,
        waiter: Option<Waiter<Result<u64, Error>>>,
    ) {
        let waiter = waiter.map(|waiter| (waiter, None));
        self.replica.propose(&self.waiters.control, &command.encode(), scope, waiter);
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
    first: u64,
    pub(crate) control: Pending<Result<u64, Error>>,
    /// The queues for the state machine's answers, once the group is open.
    typed: OnceLock<[Arc<dyn Unanswered>; 2]>,
}

/// The queues of plain commands and of those in sessions.
type TypedQueues<A> = (Arc<Pending<A>>, Arc<Pending<Result<A, Error>>>);

impl Waiters {
    fn new(me: NodeId, first: u64) -> Self {
        Self { me, first, control: Pending::new(me, first), typed: OnceLock::new() }
    }

    pub(crate) fn open<A: Send + 'static>(&self) -> TypedQueues<A> {
        let plain = Arc::new(Pending::new(self.me, self.first ^ 1 << 62));
        let once = Arc::new(Pending::new(self.me, self.first ^ 1 << 63));
        self.typed.get_or_init(|| [Arc::clone(&plain) as _, Arc::clone(&once) as _]);
        (plain, once)
    }

    fn all(&self) -> impl Iterator<Item = &dyn Unanswered> {
        let typed = self.typed.get().into_iter().flatten().map(|queue| &**queue);
        typed.chain([&self.control as &dyn Unanswered])
    }
}

impl Unanswered for Waiters {
    fn fail(&self, sequence: u64, error: quorate_host::Error, batch: &mut WakeBatch) {
        self.all().for_each(|queue| queue.fail(sequence, error, batch));
    }

    fn oldest(&self) -> Option<Mono> {
        self.all().filter_map(Unanswered::oldest).min()
    }

    fn expire(&self, limit: Mono, batch: &mut WakeBatch) {
        self.all().for_each(|queue| queue.expire(limit, batch));
    }

    fn stop(&self, error: quorate_host::Error) {
        self.all().for_each(|queue| queue.stop(error));
    }
}
