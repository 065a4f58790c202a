//! The optional features around a request for keys. Handlers call these functions, and know none of
//! the features.

use std::sync::Arc;

use quorate_etcd_kv::{
    Command, ReadError,
    auth::{Access, AuthChange},
};

use super::Front;
use crate::{
    backend::{
        ServerError,
        layers::{BackendLayers, LeaseClock},
    },
    sites::{Confirmation, KeyRead, NO_LAYER, SiteLayer, WriteRoute},
    tikv::JoinedStores,
};

impl Front {
    /// Refuses a client while the cluster's restore is unfinished, by this member's state.
    pub(crate) fn check_restore(&self) -> Result<(), ServerError> {
        self.backend.layers().map_or(Ok(()), BackendLayers::admit_client)
    }

    /// Repeats a refusal of [`Front::check_restore`] in the cluster's newest state, since the client
    /// may have seen another member serve.
    pub(crate) async fn confirm_restore(&self) -> Result<(), ServerError> {
        if self.backend.leaderless_for().is_none() {
            // Without a quorum, the local state decides.
            let _ = self.read_barrier().await;
        }
        self.check_restore()
    }

    /// The layer of sites, if it concerns this call.
    pub(crate) fn site_layer(&self) -> Result<Option<&Arc<dyn SiteLayer>>, ServerError> {
        match &self.settings.sites {
            None if self.levels.is_some() => Err(NO_LAYER),
            layer => Ok(layer.as_ref().filter(|it| self.levels.is_some() || it.is_active())),
        }
    }

    /// Waits until the local state may serve a read of keys: as [`Front::wait_until_readable`]
    /// does, unless the call asks for a level or sites are involved.
    pub(crate) async fn wait_until_keys_readable(
        &self,
        serializable: bool,
        read: KeyRead<'_>,
        wanted: impl Fn(Access<'_>) -> Result<(), ReadError>,
    ) -> Result<Option<Confirmation<'_>>, ServerError> {
        if self.levels.is_none() {
            self.wait_until_readable(serializable).await?;
        }
        // Only a member that has caught up knows which features its state has.
        if let Some(layers) = self.backend.layers().filter(|_| !self.is_for_probe) {
            layers.admit_read(serializable)?;
        }
        if self.levels.is_none() && (serializable || self.is_for_probe) {
            return Ok(None);
        }
        let Some(layer) = self.site_layer()? else { return Ok(None) };
        self.permitted(wanted)?;
        Ok(Some(layer.admit_read(read, self.levels.as_deref()).await?))
    }

    /// Proposes a change of users or roles, and waits until the joined stores follow it too.
    pub(crate) async fn propose_auth_change(&self, change: AuthChange) -> Result<(), ServerError> {
        self.propose(change.clone().into()).await?;
        let Some(stores) = self.settings.layer::<dyn JoinedStores>() else { return Ok(()) };
        stores.confirm(&change).await.map_err(ServerError::after_apply)
    }

    /// The backend's clock of leases, if that is replicated.
    pub(crate) fn lease_clock(&self) -> Option<&dyn LeaseClock> {
        self.backend.layers()?.lease_clock()
    }

    /// Finds the cluster that executes a permitted command.
    pub(crate) async fn route(&self, command: &Command) -> Result<WriteRoute<'_>, ServerError> {
        let Some(layer) = self.site_layer()? else { return Ok(WriteRoute::Here(None)) };
        layer.admit_write(self.caller.as_ref(), command, self.levels.as_deref()).await
    }
}

/// Checks that a request that was executed may be answered.
pub(crate) async fn confirm(ticket: Option<Confirmation<'_>>) -> Result<(), ServerError> {
    match ticket {
        Some(confirmation) => confirmation.await,
        None => Ok(()),
    }
}
