//! The program's functions that open and delete the state machines of further groups.

use std::{
    collections::BTreeSet,
    fmt, io,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use quorate_raft::GroupId;
use quorate_vfs::Open;

use super::{Group, Process, appliers::Applier, replicas};
use crate::{
    BoxError, Config, FrozenState, StateMachine,
    fatal::MachineCall,
    machine::discard,
    replicated::{Provenance, library_state, loading, versions},
    snapshot::{self, SnapshotFile},
};

type Factory = dyn Fn(u64) -> Result<Box<dyn Unopened>, BoxError> + Send + Sync;

/// A state machine from the factory that no replica runs yet, whatever its type.
pub(crate) trait Unopened: Send {
    /// Restores it, and returns its apply loop.
    fn attach(&mut self, process: &Process, group: &Arc<Group>)
    -> anyhow::Result<Box<dyn Applier>>;
    /// Gives a state on disk its `owner`, and returns the index and the owner that it has stored.
    fn position(&mut self, owner: u64) -> Option<(u64, u64)>;
    /// Freezes a state of this `version`. An older program would leave out what it does not know.
    fn freeze(&mut self, group: GroupId, index: u64, version: u32) -> anyhow::Result<FrozenState>;
    /// Restores a snapshot and applies its tail.
    fn try_file(&mut self, group: GroupId, file: &SnapshotFile) -> anyhow::Result<()>;
    /// Makes the state in `file` durable as that of `index`.
    fn put_back(&mut self, group: GroupId, file: &SnapshotFile, index: u64) -> anyhow::Result<()>;
}

/// `None` once it is attached.
struct Fresh<M: StateMachine>(Option<M>);

impl<M: StateMachine> Fresh<M> {
    fn machine(&mut self) -> anyhow::Result<&mut M> {
        self.0.as_mut().context("the state machine is in use")
    }
}

impl<M: StateMachine> Drop for Fresh<M> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(discard);
    }
}

impl<M: StateMachine> Unopened for Fresh<M> {
    fn attach(
        &mut self,
        process: &Process,
        group: &Arc<Group>,
    ) -> anyhow::Result<Box<dyn Applier>> {
        replicas::attach(process, group, self.0.take().context("the state machine is in use")?)
    }

    fn position(&mut self, owner: u64) -> Option<(u64, u64)> {
        let machine = self.0.as_mut()?;
        let stored = machine.claim_on_disk(owner);
        Some((machine.applied_on_disk()?, stored))
    }

    fn freeze(&mut self, group: GroupId, index: u64, version: u32) -> anyhow::Result<FrozenState> {
        let machine = self.machine()?;
        versions::check(machine, group, version)?;
        MachineCall::snapshot(group, index).run(|| machine.freeze_state())
    }

    fn try_file(&mut self, group: GroupId, file: &SnapshotFile) -> anyhow::Result<()> {
        loading::try_file(self.machine()?, group, file)
    }

    fn put_back(&mut self, group: GroupId, file: &SnapshotFile, index: u64) -> anyhow::Result<()> {
        let machine = self.machine()?;
        loading::restore_state(machine, group, file, index)?;
        MachineCall { action: "sync its state at", group, index }.run(|| machine.sync_to_disk())
    }
}

impl Process {
    pub(super) fn call_factory(&self, group: GroupId) -> anyhow::Result<Box<dyn Unopened>> {
        let factory = self.config.groups.factory.as_ref().context("the member has no factory")?;
        if self.host.identity.me.is_witness() {
            return Ok(Box::new(Fresh(Some(crate::Witness))));
        }
        let index = self.group(group).map_or(0, |it| it.store.applied().index.0);
        MachineCall { action: "be opened at", group, index }.run(|| factory(group.0))
    }

    /// A state machine for `group`. A state on disk that a recovery's trial has displaced is put
    /// back first. It blocks.
    pub(super) fn make_machine(&self, group: GroupId) -> anyhow::Result<Box<dyn Unopened>> {
        let path = snapshot::displaced_path(&self.host, group);
        let displaced = match self.host.vfs.open(&path, Open::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return self.call_factory(group);
            }
            opened => opened.with_context(|| format!("open {}", path.display()))?,
        };
        let machine = if displaced.size_bytes()? == 0 {
            self.delete_state(group.0)?;
            self.call_factory(group)?
        } else {
            let file = SnapshotFile::open(displaced, &path)?;
            // The state has the commands that its snapshot knows of, and perhaps some of the tail.
            let later = library_state::tail_start(&file.head.library);
            let index = later.filter(|it| *it != file.head.applied.index.0);
            let mut machine = self.call_factory(group)?;
            machine.position(Provenance::owner(self, group));
            machine.put_back(group, &file, index.unwrap_or(file.head.given))?;
            machine
        };
        snapshot::remove_durably(&*self.host.vfs, &path)?;
        Ok(machine)
    }
}

/// The settings of further groups.
#[derive(Clone)]
pub(crate) struct GroupSettings {
    pub(crate) factory: Option<Arc<Factory>>,
    pub(super) on_deleted: Option<Arc<dyn Fn(u64) + Send + Sync>>,
    pub(super) keeps_set_aside: Duration,
    /// Damage to a group's snapshot fails that replica, and not the start.
    pub(crate) bears_damage: bool,
    /// The factory makes async state machines, and may itself wait for their runtime.
    pub(crate) needs_executor: bool,
    pub(super) spreads_leaders: bool,
    /// The numbers of the members that are to lead; empty for all.
    pub(super) preferred_leaders: BTreeSet<u64>,
}

// `Config` promises these traits. A panic of either function concerns one group alone.
impl UnwindSafe for GroupSettings {}
impl RefUnwindSafe for GroupSettings {}

impl Default for GroupSettings {
    fn default() -> Self {
        Self {
            factory: None,
            on_deleted: None,
            keeps_set_aside: Duration::from_hours(24),
            bears_damage: false,
            needs_executor: false,
            spreads_leaders: true,
            preferred_leaders: BTreeSet::new(),
        }
    }
}

impl GroupSettings {
    /// Whether a step fails if it cannot copy the state that it destroys.
    pub(crate) fn needs_copies(&self) -> bool {
        !self.keeps_set_aside.is_zero()
    }
}

impl fmt::Debug for GroupSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("GroupSettings");
        debug.field("has_factory", &self.factory.is_some()).finish_non_exhaustive()
    }
}

impl Config {
    /// The factory for state machines that take bytes.
    pub(crate) fn byte_groups<G: StateMachine>(
        mut self,
        open: impl Fn(u64) -> Result<G, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.groups.factory = Some(Arc::new(move |id| Ok(Box::new(Fresh(Some(open(id)?))))));
        self
    }

    /// Has `delete` called with a group's id when this member's replica of it is gone for good: it
    /// was removed or discarded, and its [time set aside](Self::keep_set_aside) is over, or a new
    /// replica is about to take its place. Delete the files of an on-disk state machine there.
    /// After a crash it may be called again.
    #[must_use]
    pub fn on_group_deleted(mut self, delete: impl Fn(u64) + Send + Sync + 'static) -> Self {
        self.groups.on_deleted = Some(Arc::new(delete));
        self
    }

    /// How long the copy of a deleted replica stays in the folder `set-aside` of the data
    /// directory; a day by default. Only the time for which the member runs counts, across its
    /// restarts, and it begins again with each new copy of the group. The copy of a
    /// [lost](crate::Error::GroupLost) group stays until the group is restored, given up or
    /// removed.
    ///
    /// A recovery or a removal fails if the copy cannot be written, unless this time is zero.
    #[must_use]
    pub fn keep_set_aside(mut self, time: Duration) -> Self {
        self.groups.keeps_set_aside = time;
        self
    }
}
