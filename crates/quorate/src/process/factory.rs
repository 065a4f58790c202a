//! The program's functions that open and delete the state machines of further groups.

use std::{
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use super::{Group, Process, appliers::Applier, replicas};
use crate::{BoxError, Config, StateMachine, fatal::MachineCall};

type Open = dyn Fn(&Process, &Arc<Group>) -> anyhow::Result<Box<dyn Applier>> + Send + Sync;

/// The settings of further groups.
#[derive(Clone)]
pub(crate) struct GroupSettings {
    /// Makes a replica's state machine, and restores it.
    pub(crate) factory: Option<Arc<Open>>,
    pub(super) on_deleted: Option<Arc<dyn Fn(u64) + Send + Sync>>,
    pub(super) keeps_set_aside: Duration,
    /// Damage to a group's snapshot fails that replica, and not the start.
    pub(crate) bears_damage: bool,
    /// The factory makes async state machines, and may itself wait for their runtime.
    pub(crate) needs_executor: bool,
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
        }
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
        self.groups.factory = Some(Arc::new(move |process, group| {
            let (group_id, index) = (group.replica.group, group.store.applied().index.0);
            if process.host.identity.me.is_witness() {
                return replicas::attach(process, group, crate::Witness);
            }
            let call = MachineCall { action: "be opened at", group: group_id, index };
            replicas::attach(process, group, call.run(|| open(group_id.0))?)
        }));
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

    /// How long the last snapshot of a removed or discarded replica stays in the folder `set-aside`
    /// of the data directory; a day by default. The time begins again at each start. That of a
    /// [lost](crate::Error::GroupLost) group stays until the group is restored, given up or removed.
    #[must_use]
    pub fn keep_set_aside(mut self, time: Duration) -> Self {
        self.groups.keeps_set_aside = time;
        self
    }
}
