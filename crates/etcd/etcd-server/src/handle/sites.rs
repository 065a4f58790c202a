//! The entry point for the program's layer of sites.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{Command, Reply};
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Handle;
use crate::shared::reply;

impl Handle {
    /// Whether this cluster is a parent or a site, as this member has applied it.
    pub fn has_sites(&self) -> bool {
        self.0.state.reader.load().has_sites()
    }

    /// The bytes that the quota counts on this member, and its quota.
    pub fn quota_use(&self) -> (u64, u64) {
        (self.0.state.sizes.live.load(Relaxed), self.0.config.quota_bytes())
    }

    /// Proposes a command of the layer of sites: as `root`, unless it names its caller.
    ///
    /// # Errors
    /// Those of a proposal, and a refusal in accountable mode.
    pub async fn propose_for_sites(&self, command: &Command) -> Result<Reply, ServerError> {
        if self.0.config.is_accountable {
            let why =
                "sites do not work with --consensus accountable: their records are not screened";
            return Err(ServerError::Refused(why.to_owned()));
        }
        // This only raises the alarm: renewals and releases must go on in a full cluster.
        let _ = self.check_room(command, 0);
        let slot = Slot::here();
        self.0.propose(command, Scope::Anywhere, Some(Waiter::Task(Arc::clone(&slot))));
        reply(Wait(slot).await)
    }
}
