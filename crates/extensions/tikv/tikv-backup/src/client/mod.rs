//! The connections of a backup, which outlast splits, merges, elections and broken connections.
//!
//! `quorate-tikv-client` routes and retries the requests. `pd` has the calls for safe points and
//! keyspaces, and `marker` the key that marks an unfinished restore.
//!
//! Every request is sent again after a failure, so every request has to be idempotent.

mod marker;
mod pace;
mod pd;

use std::{cell::Cell, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_tikv_client::{
    ApiVersion, Backoff, Dialer, Keyspace, Mode, Pd, Policy, RegionCache, Router,
};
use quorate_tikv_txn::Patience;

pub use self::{marker::UnfinishedRestore, pace::TransferPace};
pub(crate) use self::{marker::is_marker, pd::ClusterClock};
use crate::{DataSpace, error::Result};

/// The time after its first failure for which a request is retried, or a lock is waited for.
const REQUEST_RETRY_MAX: Duration = Duration::from_mins(2);
/// The time after which a call counts as lost.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest response. A scan that exceeds it is repeated for one key.
const SCAN_ANSWER_BYTES_MAX: usize = 32 << 20;

pub(crate) const POLICY: Policy = Policy {
    patience: REQUEST_RETRY_MAX,
    reconnects: true,
    call_timeout: Some(CALL_TIMEOUT),
    response_bytes_max: SCAN_ANSWER_BYTES_MAX,
    keeps_scheme: true,
};

/// Connections to one cluster.
#[derive(Debug)]
pub struct ClusterClient {
    raw_v1: Router,
    raw_v2: Router,
    txn_v1: Router,
    txn_v2: Router,
    /// The timestamp at which this client holds the safe point.
    held: Cell<Option<u64>>,
    pub(crate) pace: TransferPace,
    pub(crate) backup_patience: Patience,
}

impl ClusterClient {
    /// Connects to PD's leader through `endpoints`, which are tried for `patience`, and at least
    /// once each.
    ///
    /// # Errors
    /// No endpoint names a leader that can be reached.
    pub async fn connect(
        dialer: Arc<dyn Dialer>,
        endpoints: &[String],
        patience: Duration,
    ) -> Result<Self> {
        let mut backoff = Backoff::new(patience);
        let pd = loop {
            match Pd::connect(Arc::clone(&dialer), endpoints, POLICY).await {
                Ok(pd) => break pd,
                Err(error) => backoff.after(error).await?,
            }
        };
        let first = Keyspace { mode: Mode::Raw, version: ApiVersion::V1 };
        let raw_v1 = Router::new(Arc::new(RegionCache::new(&pd, first)));
        let router = |mode, version| raw_v1.for_keyspace(Keyspace { mode, version });
        Ok(Self {
            raw_v2: router(Mode::Raw, ApiVersion::V2),
            txn_v1: router(Mode::Txn, ApiVersion::V1),
            txn_v2: router(Mode::Txn, ApiVersion::V2),
            raw_v1,
            held: Cell::new(None),
            pace: TransferPace::default(),
            backup_patience: Patience::Attended,
        })
    }

    /// Sets the limits for reading from this cluster and for writing to it.
    #[must_use]
    pub fn with_pace(self, pace: TransferPace) -> Self {
        Self { pace, ..self }
    }

    /// Makes its backups wait for open transactions instead of pushing them, since no operator is
    /// waiting for the backups.
    #[must_use]
    pub fn in_background(self) -> Self {
        Self { backup_patience: Patience::Background, ..self }
    }

    /// The cluster's PD.
    pub fn pd(&self) -> &Pd {
        self.raw_v1.pd()
    }

    /// The id that PD gives the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.pd().cluster_id()
    }

    /// The router for the keys of `space`. Requests must be idempotent.
    pub fn router(&self, space: DataSpace) -> &Router {
        self.router_of(space.into())
    }

    pub(crate) fn router_of(&self, scope: Scope) -> &Router {
        match (scope.space, scope.is_v2) {
            (DataSpace::Txn, false) => &self.txn_v1,
            (DataSpace::Txn, true) => &self.txn_v2,
            (_, false) => &self.raw_v1,
            (_, true) => &self.raw_v2,
        }
    }
}

/// A space, and the API version by which it is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) space: DataSpace,
    pub(crate) is_v2: bool,
}

impl From<DataSpace> for Scope {
    /// The whole space. In Quorate, API V1 reaches the transactional keys of all keyspaces too.
    fn from(space: DataSpace) -> Self {
        Self { space, is_v2: space == DataSpace::RawV2 }
    }
}

impl Scope {
    /// The range of its keys. An empty end is no bound.
    pub(crate) fn range(self) -> Range<Bytes> {
        match (self.is_v2, self.space) {
            (false, _) => Range::default(),
            (true, DataSpace::Txn) => "x\0\0\0".into().."y".into(),
            (true, _) => "r\0\0\0".into().."s".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_tikv_client::Error;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_of_a_region_backup_is_given_up_with_its_last_failure() {
        let mut backoff = POLICY.backoff();
        let began = Instant::now();
        let refused = Error::Refused("denied".into());
        assert_eq!(backoff.after(refused.clone()).await, Err(refused));
        let error = loop {
            if let Err(error) = backoff.after(Error::Unavailable("no leader".into())).await {
                break error;
            }
        };
        assert_eq!(error.to_string(), "gave up after 120s: no leader");
        assert_eq!(began.elapsed().as_secs(), REQUEST_RETRY_MAX.as_secs());
    }
}
