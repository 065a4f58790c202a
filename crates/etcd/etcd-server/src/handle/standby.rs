//! The entry point for the follower of a standby, and the refusals of a standby's clients.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{
    Command, Reader,
    standby::{StandbyChange, StandbyRefusal},
};
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;

use super::Handle;
use crate::shared::reply;

impl Handle {
    /// Proposes a change of the standby, on the server's own authority, and waits until this
    /// member has applied it. Data is refused when this member has no room for it.
    ///
    /// # Errors
    /// Those of a proposal; [`RequestError::Standby`](quorate_etcd_kv::RequestError::Standby).
    pub async fn propose_for_standby(&self, change: StandbyChange) -> Result<(), ServerError> {
        let grows = matches!(change, StandbyChange::Follow(_) | StandbyChange::Load(_));
        let command = Command::from(change);
        if grows {
            self.check_room_for_standby(command.record_len())?;
        }
        let slot = Slot::here();
        self.0.propose(&command, Scope::Anywhere, Some(Waiter::Task(Arc::clone(&slot))));
        reply(Wait(slot).await).map(drop)
    }

    /// Admits `bytes` of the source's data, by the quota and the disk's reserve.
    ///
    /// # Errors
    /// [`RequestError::NoSpace`](quorate_etcd_kv::RequestError::NoSpace).
    pub fn check_room_for_standby(&self, bytes: usize) -> Result<(), ServerError> {
        let (used_bytes, quota_bytes) = self.quota_use();
        let is_full = self.0.state.reader.load().is_out_of_space() || used_bytes > quota_bytes;
        if is_full || !self.0.config.disk.keys.admit(|| bytes) {
            return Err(quorate_etcd_kv::RequestError::NoSpace.into());
        }
        Ok(())
    }

    /// The reason why this member takes no writes, if it is a standby's or was given a source.
    pub fn standby_refusal(&self) -> Option<StandbyRefusal> {
        self.0.standby_refusal(&self.0.state.reader.load())
    }

    /// The reason why `reader` takes no writes at this member.
    /// The URLs at which this member listens once its standby has taken over.
    pub fn takeover_urls(&self) -> Vec<String> {
        self.0.config.listen_takeover.iter().map(ToString::to_string).collect()
    }

    /// The state machine refuses a write again; this keeps it out of the log.
    pub(super) fn refuse_if_standby(&self) -> Result<(), ServerError> {
        let refusal = self.standby_refusal();
        refusal.map_or(Ok(()), |refusal| Err(ServerError::Request(refusal.into())))
    }

    /// Refuses a state that the source never had, which must not become a backup.
    ///
    /// # Errors
    /// [`StandbyRefusal::Loading`].
    pub fn refuse_if_loading(&self, reader: &Reader) -> Result<(), ServerError> {
        let refusal = self.0.is_loading(reader).then_some(StandbyRefusal::Loading);
        refusal.map_or(Ok(()), |refusal| Err(ServerError::Request(refusal.into())))
    }
}
