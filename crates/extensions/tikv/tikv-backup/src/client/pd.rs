//! The calls to PD for safe points, keyspaces and the cluster's time.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_tikv_client::{Error as ClientError, physical_ms};
use quorate_tikv_proto::{
    keyspacepb::{GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceMeta},
    metapb::Store,
    pdpb,
};

use super::{ClusterClient, POLICY};
use crate::{Error, error::Result};

/// The time for which PD keeps a hold on the safe point that is not renewed.
const HOLD_SECONDS: i64 = 600;
/// The time that releasing a hold may take. Otherwise it expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const KEYSPACES_PER_CALL: u32 = 256;
/// Every store of Quorate has this label.
const QUORATE_LABEL: &str = "quorate-version";

/// A cluster's time, so that TTLs do not depend on the wall clock of this machine.
#[derive(Clone, Copy)]
pub(crate) struct ClusterClock {
    unix_ms: u64,
    read_at: Instant,
}

impl ClusterClock {
    /// Starts the clock at a `timestamp` that PD has just given out.
    pub(crate) fn at(timestamp: u64) -> Self {
        Self { unix_ms: physical_ms(timestamp), read_at: Instant::now() }
    }

    pub(crate) fn now_ms(self) -> u64 {
        self.unix_ms + u64::try_from(self.read_at.elapsed().as_millis()).unwrap_or_default()
    }
}

impl ClusterClient {
    /// Lets garbage collection pass the timestamp that was read at. If PD does not answer, the hold
    /// expires by itself.
    pub async fn release_safe_point(&self) {
        if let Some(timestamp) = self.held.get() {
            let release = Box::pin(self.claim_safe_point(timestamp, 0));
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
            self.held.set(None);
        }
    }

    /// Keeps the versions at `timestamp` for another ten minutes. Success proves that they are all
    /// still there, since the safe point never falls.
    pub(crate) async fn hold_safe_point(&self, timestamp: u64) -> Result<()> {
        self.held.set(Some(timestamp));
        let safe_point = self.claim_safe_point(timestamp, HOLD_SECONDS).await?;
        if safe_point > timestamp {
            Err(Error::Collected { timestamp, safe_point })
        } else {
            Ok(())
        }
    }

    /// Sets this backup's service safe point. Returns the lowest safe point of all services.
    async fn claim_safe_point(&self, safe_point: u64, ttl: i64) -> Result<u64> {
        let claim =
            |name: &str| self.claim_for(format!("{name}-{safe_point}").into(), safe_point, ttl);
        match claim("quorate-backup").await {
            // The reserved name needs a role of the certificate, and a password does not count.
            Err(Error::Request(ClientError::Refused(_))) => claim("backup").await,
            claimed => claimed,
        }
    }

    /// The same for any service.
    pub(crate) async fn claim_for(
        &self,
        service_id: Bytes,
        safe_point: u64,
        ttl: i64,
    ) -> Result<u64> {
        let header = self.pd().header();
        let request = pdpb::UpdateServiceGcSafePointRequest { header, service_id, ttl, safe_point };
        let answer: pdpb::UpdateServiceGcSafePointResponse =
            self.pd().call("/pdpb.PD/UpdateServiceGCSafePoint", &request).await?;
        Ok(answer.min_safe_point)
    }

    pub(crate) async fn is_quorate(&self) -> Result<bool> {
        let stores = self.stores().await?;
        Ok(stores
            .first()
            .is_some_and(|it| it.labels.iter().any(|label| label.key == QUORATE_LABEL)))
    }

    /// The stores that are not removed; at least one.
    pub(crate) async fn stores(&self) -> Result<Vec<Store>> {
        let request = pdpb::GetAllStoresRequest {
            header: self.pd().header(),
            exclude_tombstone_stores: true,
        };
        let mut backoff = POLICY.backoff();
        loop {
            let pdpb::GetAllStoresResponse { stores, .. } =
                self.pd().call("/pdpb.PD/GetAllStores", &request).await?;
            if !stores.is_empty() {
                return Ok(stores);
            }
            backoff.after(ClientError::Unavailable("PD lists no store".into())).await?;
        }
    }

    /// The next keyspaces from `start_id` on; empty at the end. `None` if this PD cannot list them.
    pub(crate) async fn keyspaces(&self, start_id: u32) -> Result<Option<Vec<KeyspaceMeta>>> {
        let request = GetAllKeyspacesRequest {
            header: self.pd().header(),
            start_id,
            limit: KEYSPACES_PER_CALL,
        };
        match self.pd().call("/keyspacepb.Keyspace/GetAllKeyspaces", &request).await {
            Ok(GetAllKeyspacesResponse { mut keyspaces, .. }) => {
                keyspaces.retain(|keyspace| keyspace.id >= start_id);
                Ok(Some(keyspaces))
            }
            Err(ClientError::Unimplemented(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes one attempt to create a keyspace with the next id.
    pub(crate) async fn create_keyspace(&self, keyspace: &KeyspaceMeta) -> Result<(), ClientError> {
        let json = serde_json::json!({ "name": keyspace.name, "config": keyspace.config });
        self.pd().post("/pd/api/v2/keyspaces", json.to_string()).await
    }

    /// Makes one attempt to raise all later timestamps above `floor`.
    pub(crate) async fn raise_timestamps(&self, floor: u64) -> Result<(), ClientError> {
        let json = serde_json::json!({ "tso": floor.to_string(), "force-use-larger": true });
        self.pd().post("/pd/api/v1/admin/reset-ts", json.to_string()).await
    }
}
