//! The calls of PD: its leader, timestamps, the safe point, keyspaces.

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::{
    keyspacepb::{GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceMeta},
    pdpb::{self, RequestHeader, ResponseHeader},
};
use tonic::transport::Channel;

use super::{Backoff, ClusterClient, grpc};
use crate::{Error, error::Result};

/// The bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;
/// How long PD keeps a hold on the safe point that is not renewed.
const HOLD_SECONDS: i64 = 600;
/// How long the end of a hold may take. Otherwise it expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const KEYSPACES_PER_CALL: u32 = 256;
/// Every store of Quorate has this label.
const QUORATE_LABEL: &str = "quorate-version";

/// The field with which every answer of PD begins.
#[derive(Clone, PartialEq, Message)]
struct PdAnswer {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// The Unix time of a timestamp.
pub(crate) fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> LOGICAL_BITS
}

/// A cluster's time, so that TTLs do not depend on the wall clock of this machine.
#[derive(Clone, Copy)]
pub(crate) struct ClusterClock {
    unix_ms: u64,
    read_at: Instant,
}

impl ClusterClock {
    /// `timestamp` was just given out.
    pub(crate) fn at(timestamp: u64) -> Self {
        Self { unix_ms: physical_ms(timestamp), read_at: Instant::now() }
    }

    pub(crate) fn now_ms(self) -> u64 {
        self.unix_ms + u64::try_from(self.read_at.elapsed().as_millis()).unwrap_or_default()
    }
}

impl ClusterClient {
    /// The header of PD's requests.
    pub fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id(), sender_id: 0 })
            .filter(|header| header.cluster_id != 0)
    }

    /// Calls PD's leader until it answers without an error. `path` is the method's.
    ///
    /// # Errors
    /// PD refuses the request for good, or fails for two minutes.
    pub async fn ask_pd<A: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A> {
        grpc::decode(Box::pin(self.ask_pd_patiently(path, request.encode_to_vec().into())).await?)
    }

    /// A timestamp above all that were given out before this call.
    ///
    /// # Errors
    /// As [`ClusterClient::ask_pd`].
    pub async fn timestamp(&self) -> Result<u64> {
        let request = pdpb::TsoRequest { header: self.header(), count: 1, ..Default::default() };
        let answer: pdpb::TsoResponse = self.ask_pd("/pdpb.PD/Tso", &request).await?;
        let whole = answer.timestamp.and_then(|parts| {
            let whole =
                parts.physical.checked_mul(1 << LOGICAL_BITS)?.checked_add(parts.logical)?;
            u64::try_from(whole).ok()
        });
        whole.ok_or_else(|| Error::Refused("PD gives no valid timestamp".into()))
    }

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

    /// Returns the lowest point of all services.
    async fn claim_safe_point(&self, safe_point: u64, ttl: i64) -> Result<u64> {
        let service_id = format!("quorate-backup-{safe_point}").into();
        let header = self.header();
        let request = pdpb::UpdateServiceGcSafePointRequest { header, service_id, ttl, safe_point };
        let answer: pdpb::UpdateServiceGcSafePointResponse =
            self.ask_pd("/pdpb.PD/UpdateServiceGCSafePoint", &request).await?;
        Ok(answer.min_safe_point)
    }

    pub(crate) async fn is_quorate(&self) -> Result<bool> {
        let request =
            pdpb::GetAllStoresRequest { header: self.header(), exclude_tombstone_stores: true };
        let mut backoff = Backoff::new();
        loop {
            let pdpb::GetAllStoresResponse { stores, .. } =
                self.ask_pd("/pdpb.PD/GetAllStores", &request).await?;
            if let Some(store) = stores.first() {
                return Ok(store.labels.iter().any(|label| label.key == QUORATE_LABEL));
            }
            backoff.after(Error::Unavailable("PD lists no store".into())).await?;
        }
    }

    /// The next keyspaces from `start_id` on; none at the end. `None`: this PD cannot list them.
    pub(crate) async fn keyspaces(&self, start_id: u32) -> Result<Option<Vec<KeyspaceMeta>>> {
        let request =
            GetAllKeyspacesRequest { header: self.header(), start_id, limit: KEYSPACES_PER_CALL };
        match self.ask_pd("/keyspacepb.Keyspace/GetAllKeyspaces", &request).await {
            Ok(GetAllKeyspacesResponse { mut keyspaces, .. }) => {
                keyspaces.retain(|keyspace| keyspace.id >= start_id);
                Ok(Some(keyspaces))
            }
            Err(error) if grpc::is_unimplemented(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// One try of making a keyspace with the next id.
    pub(crate) async fn create_keyspace(&self, keyspace: &KeyspaceMeta) -> Result<()> {
        let json = serde_json::json!({ "name": keyspace.name, "config": keyspace.config });
        grpc::post(self.pd_leader().await?, "/pd/api/v2/keyspaces", json.to_string()).await
    }

    /// One try of making all later timestamps greater than `floor`.
    pub(crate) async fn raise_timestamps(&self, floor: u64) -> Result<()> {
        let json = serde_json::json!({ "tso": floor.to_string(), "force-use-larger": true });
        grpc::post(self.pd_leader().await?, "/pd/api/v1/admin/reset-ts", json.to_string()).await
    }

    async fn ask_pd_patiently(&self, path: &str, request: Bytes) -> Result<Bytes> {
        let mut backoff = Backoff::new();
        loop {
            match self.ask_pd_once(path, request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => backoff.after(error).await?,
            }
        }
    }

    pub(super) async fn ask_pd_once(&self, path: &str, request: Bytes) -> Result<Bytes> {
        let answer = self.exchange(self.pd_leader().await?, path, request).await;
        answer.inspect_err(|_| self.known.borrow_mut().pd = None)
    }

    async fn exchange(&self, channel: Channel, path: &str, request: Bytes) -> Result<Bytes> {
        let answer = grpc::call(channel, path, request).await?;
        let header = grpc::decode::<PdAnswer>(answer.clone())?.header.unwrap_or_default();
        if let Some(error) = header.error.filter(|error| error.r#type != 0) {
            return Err(Error::Unavailable(format!("{path}: {}", error.message)));
        }
        match (self.cluster_id(), header.cluster_id) {
            (0, first) => self.cluster_id.set(first),
            (own, other) if other != 0 && other != own => {
                return Err(Error::Refused(format!("cluster {other} answers in place of {own}")));
            }
            _ => {}
        }
        Ok(answer)
    }

    /// The connection to the leader, by way of the first endpoint or member that knows it.
    pub(super) async fn pd_leader(&self) -> Result<Channel> {
        let (known, members) = {
            let known = self.known.borrow();
            (known.pd.clone(), known.pd.is_none().then(|| known.members.clone()))
        };
        if let Some(leader) = known {
            return Ok(leader);
        }
        let others = members.iter().flatten().filter(|url| !self.endpoints.contains(url));
        let (mut problems, mut may_pass) = (Vec::new(), false);
        for url in self.endpoints.iter().chain(others) {
            match Box::pin(self.find_leader(url)).await {
                Ok(leader) => return Ok(self.known.borrow_mut().pd.insert(leader).clone()),
                Err(error) if grpc::is_unimplemented(&error) => {
                    problems.push(format!("{url} does not serve TiKV's API"));
                }
                Err(error) => {
                    may_pass |= matches!(error, Error::Unavailable(_));
                    problems.push(error.to_string());
                }
            }
        }
        let problems = problems.join("; ");
        Err(if may_pass { Error::Unavailable(problems) } else { Error::Refused(problems) })
    }

    async fn find_leader(&self, url: &str) -> Result<Channel> {
        let channel = self.dialer.dial(url).await.map_err(Error::Unavailable)?;
        let answer = self.exchange(channel, "/pdpb.PD/GetMembers", Bytes::new()).await?;
        let pdpb::GetMembersResponse { members, leader, .. } = grpc::decode(answer)?;
        let scheme = ["http://", "https://"].into_iter().find(|scheme| url.starts_with(scheme));
        self.known.borrow_mut().scheme = scheme.unwrap_or_default();
        let url_of = |member: &pdpb::Member| Some(self.url_of(member.client_urls.first()?));
        let members = members.iter().filter_map(url_of).collect();
        self.known.borrow_mut().members = members;
        let leader = leader.as_ref().and_then(url_of);
        let leader = leader.ok_or_else(|| Error::Unavailable(format!("{url}: no leader")))?;
        self.dialer.dial(&leader).await.map_err(Error::Unavailable)
    }
}
