//! A group's state machine and the library's state beside it, as handles and jobs share them.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::ensure;
use parking_lot::{Mutex, RwLock};
use quorate_host::Pending;
use quorate_raft::{EntryId, Index};

use super::{library_state, readers::Readers, sessions::Sessions};
use crate::{
    AnswerCodec, Error, FatalError, FatalKind, FrozenState, StateMachine,
    fatal::MachineCall,
    member::Changing,
    process::Group,
    snapshot::{Head, SnapshotFile},
};

/// The state of one open group.
pub(crate) struct SharedState<M: StateMachine> {
    pub(crate) group: Arc<Group>,
    /// `position` and the group's records change only under this write lock, which is taken first.
    pub(crate) machine: Arc<RwLock<M>>,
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
    pub(crate) codec: Option<AnswerCodec<M::Answer>>,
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
            codec: machine.answer_codec(),
            machine: Arc::new(RwLock::new(machine)),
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

    /// The error of a read that finds the state incomplete.
    pub(crate) fn why_incomplete(&self) -> Error {
        let further = (!self.group.is_first()).then_some(Error::GroupFailed);
        self.refusal.get().copied().or(further).unwrap_or(Error::Stopped)
    }

    /// Freezes the whole state, for a snapshot or a backup.
    pub(crate) fn freeze(&self) -> anyhow::Result<(Head, FrozenState)> {
        self.freeze_within(Index(0)).map(|(head, state, _)| (head, state))
    }

    /// The same, where a state on disk may be ahead of the head up to `last`. Also returns the
    /// state's index.
    pub(super) fn freeze_within(&self, last: Index) -> anyhow::Result<(Head, FrozenState, u64)> {
        let machine = self.machine.read();
        ensure!(!self.is_incomplete.load(Relaxed), "the state machine has failed, or is closed");
        let (head, on_disk) = (self.head(), self.position.lock().on_disk);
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
        let machine = self.machine.read();
        let (head, group) = (self.head(), self.group.replica.group);
        let call = MachineCall { action: "sync its state at", group, index: head.applied.index.0 };
        call.run(|| machine.sync_to_disk()).map(|()| head)
    }

    /// The caller holds a lock of `machine`.
    fn head(&self) -> Head {
        let (position, records) = (self.position.lock(), self.group.records.load());
        let library = library_state::encode(&records, &position.sessions);
        let (applied, given) = (position.applied, position.given);
        Head { applied, given, library: library.into(), ..Head::default() }
    }

    /// Restores `file`. If it holds no state, the state machine must have its own on disk.
    pub(super) fn restore(&self, file: &SnapshotFile) -> anyhow::Result<()> {
        let Head { applied, given, library, .. } = &file.head;
        let (tail, library) = library_state::split_tail(library)?;
        let (records, sessions) = library_state::decode(library)?;
        let _changing = Changing::begin(&self.machine);
        let mut machine = self.machine.write();
        self.is_incomplete.store(true, Relaxed);
        let (given, on_disk) = if file.has_state {
            let group = self.group.replica.group;
            let index = tail.as_ref().map_or(applied.index.0, |it| it.state_index);
            let call = MachineCall { action: "restore the snapshot of", group, index };
            file.read_state(|from| call.run(|| machine.restore_from(index, from)))?;
            (index, 0)
        } else {
            let on_disk = machine.applied_on_disk().ok_or_else(|| {
                FatalKind::Mismatch.error("this directory belongs to an on-disk state machine")
            })?;
            if on_disk < *given {
                return Err(FatalKind::Mismatch.error(format!(
                    "the state machine has applied index {on_disk}, but had synced index {given}, \
                     and the log is cut there. Put its files back, or delete them and {}",
                    crate::error::refill_advice(self.group.replica.group)
                )));
            }
            (*given, on_disk)
        };
        let mut position = Position { applied: *applied, given, on_disk, sessions };
        if let Some(tail) = tail {
            self.apply_tail(&tail, &mut machine, &mut position)?;
        }
        self.group.sessions.store(position.sessions.len(), Relaxed);
        self.group.shortest_session.store(position.sessions.shortest(), Relaxed);
        self.group.records.store(Arc::new(records));
        *self.position.lock() = position;
        self.is_incomplete.store(false, Relaxed);
        Ok(())
    }
}
