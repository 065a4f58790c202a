//! The entry point for the program's layer of sites.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_duties::Feature;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{Command, Reply};
use quorate_etcd_member::Bug;
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Handle;
use crate::members::require_root;
use crate::shared::reply;

impl Handle {
    /// Whether this cluster is a parent or a site, as this member has applied it.
    pub fn has_sites(&self) -> bool {
        self.0.state.reader.load().has_sites()
    }

    /// The bytes that the quota counts on this member, and its quota.
    pub fn quota_use(&self) -> (u64, u64) {
        (self.0.state.sizes.live.load(Relaxed), self.0.quota_bytes())
    }

    /// Proposes a command of the layer of sites: as `root`, unless it names its caller.
    ///
    /// # Errors
    /// Those of a proposal, and a refusal if sites would conflict with a feature in use.
    pub async fn propose_for_sites(&self, command: &Command) -> Result<Reply, ServerError> {
        let role = if self.0.config.features().has(Feature::Site) {
            Feature::Site
        } else {
            Feature::Parent
        };
        if !self.0.cluster_features()?.has(role) && !self.0.makes(Bug::FeaturesUnchecked) {
            // The refusal reveals the members' settings.
            if let Command::By(caller, _) = command {
                require_root(&self.0.state.reader.load(), Some(caller))?;
            }
            self.check_feature_everywhere(role).await?;
        }
        if self.0.config.site_rules.is_none() {
            return Err(ServerError::Unimplemented("this server lacks the rules of sites"));
        }
        // This only raises the alarm: renewals and releases must go on in a full cluster.
        let _ = self.check_room(command, 0);
        let slot = Slot::here();
        self.0.propose(command, Scope::Anywhere, Some(Waiter::Task(Arc::clone(&slot))));
        reply(Wait(slot).await)
    }
}
