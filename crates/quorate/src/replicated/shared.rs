//! A group's state machine and the library's state beside it, as handles and jobs share them.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::{Context, ensure};
use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use quorate_host::Pending;
use quorate_raft::{EntryId, Index};

use super::{library_state, loading, readers::Readers, sessions::Sessions};
use crate::{
    Error, FatalError, FrozenState, RequestId, StateMachine,
    fatal::MachineCall,
    machine::discard,
    process::Group,
    snapshot::{Head, SnapshotFile},
};

const NO_STATE: &str = "the state machine has failed, or is closed";

/// The state of one open group.
pub(crate) struct SharedState<M: StateMachine> {
    pub(crate) group: Arc<Group>,
    /// `position` and the group's records change only under this write lock, which is taken first.
    /// `None` once the replica of a further group is closed or has failed.
    pub(crate) machine: ArcSwapOption<RwLock<M>>,
    pub(crate) readers: Readers,
    pub(super) position: Mutex<Position>,
    /// A change of `machine` has begun and not ended. Written under its write lock, so a reader
    /// that finds it set has a state that an error or a panic left half changed.
    pub(crate) is_incomplete: AtomicBool,
    /// The error of all calls, once the replica of a further group is closed or has failed.
    pub(crate) refusal: OnceLock<Error>,
    /// The cause, if it has failed.
    pub(crate) failure: OnceLock<FatalError>,
    pub(crate) pending: Arc<Pending<M::Answer>>,
    /// The pending commands in sessions.
    pub(crate) pending_once: Arc<Pending<Result<M::Answer, Error>>>,
}

/// The last applied entry, and the sessions at that point.
#[derive(Debug, Default)]
pub(super) struct Position {
    pub(super) applied: EntryId,
    /// The last index that the state machine was given.
    pub(super) given: u64,
    /// An on-disk state machine had the commands up to here at its start.
    pub(super) on_disk: u64,
    pub(super) sessions: Sessions,
}

impl<M: StateMachine> SharedState<M> {
    pub(super) fn new(group: Arc<Group>, machine: M) -> Self {
        let (pending, pending_once) = group.waiters.open();
        Self {
            machine: ArcSwapOption::from_pointee(RwLock::new(machine)),
            readers: Readers::default(),
            position: Mutex::default(),
            is_incomplete: AtomicBool::new(false),
            refusal: OnceLock::new(),
            failure: OnceLock::new(),
            group,
            pending,
            pending_once,
        }
    }

    pub(crate) fn machine(&self) -> anyhow::Result<Arc<RwLock<M>>> {
        self.machine.load_full().context(NO_STATE)
    }

    /// Drops the state machine, whichever handles remain. It waits for the reads that have begun.
    pub(crate) fn drop_machine(&self) {
        let mut machine = self.machine.swap(None);
        while let Some(shared) = machine.take() {
            drop(shared.write());
            machine = Arc::try_unwrap(shared).map(|it| discard(it.into_inner())).err();
            std::thread::yield_now();
        }
    }

    /// The error of a read that finds the state incomplete.
    pub(crate) fn why_incomplete(&self) -> Error {
        let further = (!self.group.is_first()).then_some(Error::GroupFailed);
        self.refusal.get().copied().or(further).unwrap_or(Error::Stopped)
    }

    /// Whether the session of `request` has applied it or a later one. The caller holds a lock of
    /// `machine`.
    pub(crate) fn has_reached(&self, request: RequestId) -> bool {
        self.position.lock().sessions.has_reached(request)
    }

    /// Freezes the whole state, for a snapshot or a backup.
    pub(crate) fn freeze(&self) -> anyhow::Result<(Head, FrozenState)> {
        self.freeze_within(Index(0)).map(|(head, state, _)| (head, state))
    }

    /// The same, where a state on disk may be ahead of the head up to `last`. Also returns the
    /// state's index.
    pub(super) fn freeze_within(&self, last: Index) -> anyhow::Result<(Head, FrozenState, u64)> {
        let machine = self.machine()?;
        let machine = machine.read();
        ensure!(!self.is_incomplete.load(Relaxed), NO_STATE);
        let head = self.head();
        let on_disk = self.position.lock().on_disk;
        let index = head.applied.index;
        ensure!(
            on_disk <= index.max(last).0,
            "the log is not replayed up to the state on disk yet"
        );
        let call = MachineCall::snapshot(self.group.replica.group, index.0);
        Ok((head, call.run(|| machine.freeze_state())?, on_disk.max(index.0)))
    }

    /// Syncs an on-disk state machine, and returns the library's state to be stored with it.
    pub(super) fn sync(&self) -> anyhow::Result<Head> {
        let machine = self.machine()?;
        let machine = machine.read();
        let head = self.head();
        let group = self.group.replica.group;
        let call = MachineCall { action: "sync its state at", group, index: head.applied.index.0 };
        call.run(|| machine.sync_to_disk()).map(|()| head)
    }

    /// The caller holds a lock of `machine`.
    fn head(&self) -> Head {
        let position = self.position.lock();
        let records = self.group.records.load();
        let library = library_state::encode(&records, &position.sessions);
        let applied = position.applied;
        let given = position.given;
        Head { applied, given, library: library.into(), ..Head::default() }
    }

    /// Restores `file`. If it holds no state, the state machine must have its own on disk.
    pub(super) fn restore(&self, file: &SnapshotFile) -> anyhow::Result<()> {
        let machine = self.machine()?;
        let mut machine = machine.write();
        self.is_incomplete.store(true, Relaxed);
        let id = self.group.replica.group;
        let continues = self.group.store.continues_after().is_some();
        let is_cancelled = || self.group.shutdown.cancels_restores();
        let (records, position) = loading::load(&mut *machine, id, file, continues, &is_cancelled)?;
        self.group.sessions.store(position.sessions.len(), Relaxed);
        self.group.shortest_session.store(position.sessions.shortest(), Relaxed);
        self.group.versions.publish(position.sessions.version);
        self.group.records.store(Arc::new(records));
        *self.position.lock() = position;
        self.is_incomplete.store(false, Relaxed);
        Ok(())
    }
}

impl<M: StateMachine> Drop for SharedState<M> {
    fn drop(&mut self) {
        if let Some(machine) = self.machine.swap(None).and_then(Arc::into_inner) {
            discard(machine.into_inner());
        }
    }
}
