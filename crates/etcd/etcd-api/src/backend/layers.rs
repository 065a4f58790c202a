//! The parts of a [`Backend`](super::Backend) that only some kinds of server have.

use std::pin::Pin;

use quorate_etcd_kv::{AutoCompaction, Setting, SettingRequest, auth::Caller};

use super::{LeaseTimeToLive, ServerError};
use crate::feed::Feed;

/// The future that a method of a layer returns.
pub type LayerFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ServerError>> + Send + 'a>>;

/// The optional features of a [`Backend`](crate::backend::Backend).
pub trait BackendLayers: Send + Sync {
    /// Checks that the applied state may answer a client's read of keys.
    ///
    /// # Errors
    /// The member is a standby's, and its state is not good enough for this read.
    fn admit_read(&self, serializable: bool) -> Result<(), ServerError> {
        let _ = serializable;
        Ok(())
    }

    /// Checks that the restore which made the cluster, if any, lets clients in. It is cheap if so.
    ///
    /// # Errors
    /// [`ServerError::RestoreUnfinished`].
    fn admit_client(&self) -> Result<(), ServerError> {
        Ok(())
    }

    /// The retention in force, if clients' compactions must not cut into it.
    fn protected_retention(&self) -> Option<AutoCompaction> {
        None
    }

    /// The cluster's feature level, if its mode of consensus keeps that outside the key space.
    fn feature_level(&self) -> Option<u8> {
        None
    }

    /// The member's newest changes, if its mode of consensus offers them.
    fn feed(&self) -> Option<&Feed> {
        None
    }

    /// The leases' clock, if the replicated state holds it. With a read barrier it takes the place
    /// of [`Backend::lease_time_to_live`](crate::backend::Backend::lease_time_to_live).
    fn lease_clock(&self) -> Option<&dyn LeaseClock> {
        None
    }

    /// Serves the request if each member keeps its own settings. `None`: the cluster stores them.
    ///
    /// The future fails if `caller` may not make the change, or the member has no such setting or
    /// value.
    fn member_setting<'a>(
        &'a self,
        caller: Option<&'a Caller>,
        request: &'a SettingRequest,
    ) -> Option<LayerFuture<'a, Setting>> {
        let _ = (caller, request);
        None
    }
}

/// A clock of leases that is part of the replicated state.
pub trait LeaseClock {
    /// The lease's remaining time; `None` if it does not exist. It may wait for the disk.
    ///
    /// # Errors
    /// The state cannot be read.
    fn stored_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError>;
}
