//! The optional features, each as a layer around the plain key space of [`Run`].
//!
//! A layer refuses a command, applies it if it is its own, or passes it on. The order of the layers
//! decides which refusal a client gets. A layer that is not in use costs one comparison.
//!
//! The [feed](crate::feed) refuses and writes nothing, so it only reads the output of a run.
//!
//! Source: etcd `server/etcdserver/apply/uber_applier.go`.

pub(crate) mod alarms;
mod members;
mod permissions;
mod quotas;
pub mod sites;
mod standby;

use std::{marker::PhantomData, sync::Arc};

use quorate_engine::View;

use self::{
    alarms::{Alarms, Raised},
    members::Members,
    permissions::{Permissions, Users},
    quotas::Quotas,
    sites::{SiteState, Sites},
    standby::Standby,
};
use crate::{
    Command, Error, ReadError, Reply, StorageSettings, apply::run::Run, auth::AuthStore, check,
    repair::Loaded, standby::StandbyGate,
};

/// All layers, the outermost first.
pub(crate) type Stack = Permissions<Standby<Validation<Alarms<Sites<Quotas<Admitted>>>>>>;

/// The layers below every gate. A standby enters here with the commands that its source admitted.
pub(crate) type Admitted = Users<Members<Plain>>;

/// A layer, with all layers below it.
pub(crate) trait Applier {
    /// Applies a command. A refused one changes nothing.
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError>;
}

/// A run, with the state of the layers around it.
pub(crate) struct Applying<'a, 's> {
    pub(crate) run: &'a mut Run<'s>,
    pub(crate) layers: &'a mut LayerState,
}

/// The part of each layer's stored state that every command is checked against.
#[derive(Clone, Debug)]
pub(crate) struct LayerState {
    pub(crate) auth: Arc<AuthStore>,
    pub(crate) standby: StandbyGate,
    pub(crate) alarms: Raised,
    pub(crate) sites: SiteState,
    /// The member checks commands against these before it proposes them.
    pub(crate) storage: StorageSettings,
    /// The member refuses clients by this.
    pub(crate) restore: crate::UnfinishedRestore,
    /// Set during [`Store::replay`](crate::Store::replay). It is not stored.
    pub(crate) is_replaying: bool,
    /// Unless all is loaded, the fields above are those of an empty store.
    pub(crate) loaded: Loaded,
}

impl LayerState {
    pub(crate) fn load(view: &dyn View) -> Result<Self, Error> {
        Ok(Self {
            alarms: Raised::load(view)?,
            sites: SiteState::load(view)?,
            storage: StorageSettings::load(view)?,
            restore: crate::UnfinishedRestore::load(view)?,
            standby: StandbyGate::of(crate::standby::read(view)?.as_ref()),
            auth: Arc::new(AuthStore::load(view)?),
            is_replaying: false,
            loaded: Loaded::All,
        })
    }

    /// Keeps what the program has configured, when a snapshot replaces `old`.
    pub(crate) fn configure_as(&mut self, old: &Self) {
        self.sites.rules = old.sites.rules;
    }

    /// A commit that changes this must be durable. A member that starts without a quorum serves its
    /// last durable state, and revoked access must not return. Nor must a finished restore, which
    /// would mark a backup of the stopped member as incomplete.
    pub(crate) fn durable_part(&self) -> (bool, u64, crate::UnfinishedRestore) {
        (self.auth.is_enabled(), self.auth.revision(), self.restore)
    }
}

/// Refuses malformed requests, however they got into the log.
pub(crate) struct Validation<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Validation<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        check::command(&command)?;
        Next::apply(cx, command)
    }
}

/// Keys, compaction and leases.
pub(crate) struct Plain;

impl Applier for Plain {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        cx.run.execute(command)
    }
}
