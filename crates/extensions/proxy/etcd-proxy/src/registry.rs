//! The member list of a proxy, which names proxies so that clients do not move to the members.
//!
//! Proxies find each other by leased keys, in the format of etcd's `naming/endpoints`.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use quorate_etcd_client::Unary;
use quorate_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseRevokeRequest, Member,
    MemberListResponse, PutRequest, RangeRequest, RangeResponse, ResponseHeader,
};
use serde_json::{Value, json};
use tokio::time;
use tonic::Status;

use crate::{
    namespace::Namespace,
    upstream::{Caller, RANGE, Upstream, decode, encode},
};

/// The pause after a failed registration.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time for the cluster to list the proxies, or to remove this one.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// This proxy's entry in the member list.
#[derive(Clone, Debug)]
pub struct Advertisement {
    /// The member's name.
    pub name: String,
    /// The member's client URL.
    pub url: String,
    /// `None`: the list has only this proxy.
    pub registration: Option<Registration>,
}

/// The place at which proxies register.
#[derive(Clone, Debug)]
pub struct Registration {
    /// Each proxy has the key `PREFIX/URL`, within the namespace.
    pub prefix: String,
    /// The time to live of that key, in seconds.
    pub ttl: u32,
}

#[derive(Debug)]
pub(crate) struct Registry {
    pub(crate) upstream: Arc<dyn Upstream>,
    pub(crate) namespace: Namespace,
    pub(crate) own: Advertisement,
}

impl Registry {
    /// The registered proxies; this one alone if there is none, or the cluster does not answer.
    pub(crate) async fn member_list(&self, caller: &Caller) -> MemberListResponse {
        let found = time::timeout(CALL_TIMEOUT, self.registered(caller)).await;
        let found = found.ok().flatten().unwrap_or_default();
        let mut members: Vec<_> = found.kvs.iter().filter_map(|it| parse(&it.value)).collect();
        if members.is_empty() {
            members.push(member(&self.own.name, &self.own.url));
        }
        MemberListResponse { header: found.header.or(Some(ResponseHeader::default())), members }
    }

    async fn registered(&self, caller: &Caller) -> Option<RangeResponse> {
        let prefix = &self.own.registration.as_ref()?.prefix;
        let [key, range_end] =
            ['/', '0'].map(|last| self.namespace.key(format!("{prefix}{last}").as_bytes()));
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.upstream.unary(RANGE, caller, encode(&range)).await.and_then(decode).ok()
    }

    /// Keeps this proxy registered until `stop` resolves, and then removes it.
    pub(crate) async fn register_until(&self, stop: impl Future<Output = ()>) {
        let Some(registration) = &self.own.registration else { return stop.await };
        let mut lease = None;
        let register = async {
            loop {
                let status = self.register(registration, &mut lease).await;
                tracing::warn!(error = status.message(), "cannot register at --resolver-prefix");
                time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! { () = register => {}, () = stop => {} }
        if let Some(id) = lease {
            let path = LeaseRevokeRequest::PATH;
            let request = LeaseRevokeRequest { id };
            let revoke = self.upstream.unary(path, &Caller::default(), encode(&request));
            // If this fails, the lease expires.
            let _ = time::timeout(CALL_TIMEOUT, revoke).await;
        }
    }

    /// Writes the key under a new lease, and renews that until a step fails.
    async fn register(&self, registration: &Registration, lease: &mut Option<i64>) -> Status {
        let ttl = Duration::from_secs(registration.ttl.into());
        let mut written = None;
        loop {
            let step = async {
                match written {
                    Some(id) => self.renew(id).await,
                    None => self.write(registration).await,
                }
            };
            match time::timeout(ttl.max(CALL_TIMEOUT), step).await {
                Ok(Ok(id)) => (written, *lease) = (Some(id), Some(id)),
                Ok(Err(status)) => return status,
                Err(_) => return Status::deadline_exceeded("the cluster does not answer"),
            }
            time::sleep(ttl / 3).await;
        }
    }

    async fn write(&self, Registration { prefix, ttl }: &Registration) -> Result<i64, Status> {
        let caller = Caller::default();
        let Advertisement { name, url, .. } = &self.own;
        let grant = encode(&LeaseGrantRequest { ttl: (*ttl).into(), id: 0 });
        let granted = self.upstream.unary(LeaseGrantRequest::PATH, &caller, grant).await;
        let lease = decode::<LeaseGrantResponse>(granted?)?.id;
        let value =
            json!({ "Op": 0, "Addr": url, "Metadata": json!({ "name": name }).to_string() });
        let key = self.namespace.key(format!("{prefix}/{url}").as_bytes());
        let put = PutRequest { key, value: value.to_string().into(), lease, ..Default::default() };
        self.upstream.unary(PutRequest::PATH, &caller, encode(&put)).await?;
        tracing::info!(url, ttl, "registered the proxy");
        Ok(lease)
    }

    async fn renew(&self, id: i64) -> Result<i64, Status> {
        let request = Box::pin(stream::iter([LeaseKeepAliveRequest { id }]));
        let mut responses = self.upstream.keep_alive(&Caller::default(), request);
        let renewed = responses.next().await.transpose()?.filter(|response| response.ttl > 0);
        renewed.map(|_| id).ok_or_else(|| Status::not_found("its lease has expired"))
    }
}

fn member(name: &str, url: &str) -> Member {
    Member { name: name.to_owned(), client_ur_ls: vec![url.to_owned()], ..Member::default() }
}

fn parse(value: &[u8]) -> Option<Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(value.get("Metadata")?.as_str()?).ok()?;
    Some(member(metadata.get("name")?.as_str()?, value.get("Addr")?.as_str()?))
}
