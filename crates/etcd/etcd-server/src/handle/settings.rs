//! The entry point for the tasks that keep or follow a replicated setting.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{AutoCompaction, Command, SettingChange};
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Handle;
use crate::shared::reply;

impl Handle {
    /// The automatic compaction in force.
    pub fn auto_compaction(&self) -> AutoCompaction {
        self.0.auto_compaction()
    }

    /// Proposes a change of a setting, on the server's own authority, and waits until this member
    /// has applied it. The setting then shows whether it took effect.
    ///
    /// # Errors
    /// Those of a proposal. Below feature level 6 it fails.
    pub async fn change_setting(&self, change: SettingChange) -> Result<(), ServerError> {
        let slot = Slot::here();
        let waiter = Waiter::Task(Arc::clone(&slot));
        self.0.propose(&Command::Setting(change), Scope::Anywhere, Some(waiter));
        reply(Wait(slot).await).map(drop)
    }
}
