//! The optional features around a request for keys. Handlers call these functions, and know none of
//! the features.

use quorate_etcd_kv::{Command, ReadError, auth::Access};

pub(crate) use crate::sites::{KeyRead, LevelMetadata, WriteRoute};
use crate::{backend::ServerError, feed::Feed, front::Front, sites::Confirmation};

/// The optional features of a [`Backend`](crate::backend::Backend).
pub trait BackendLayers: Send + Sync {
    /// Checks that the applied state may answer a client's read of keys.
    ///
    /// # Errors
    /// The member is a standby's, and its state is not good enough for this read.
    fn admit_read(&self, serializable: bool) -> Result<(), ServerError>;

    /// The member's newest changes, if its mode of consensus offers them.
    fn feed(&self) -> Option<&Feed>;
}

impl Front {
    /// Waits until the newest reader may answer a read of keys: as [`Front::settle`] does, unless
    /// the call asks for a level or sites are involved.
    pub(crate) async fn settle_keys(
        &self,
        serializable: bool,
        read: KeyRead<'_>,
        wanted: impl Fn(Access<'_>) -> Result<(), ReadError>,
    ) -> Result<Option<Confirmation<'_>>, ServerError> {
        if self.levels.is_none() {
            self.settle(serializable).await?;
        }
        // Only a settled member knows which features its state has.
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
