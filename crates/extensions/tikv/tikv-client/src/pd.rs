//! Finds the leader of the placement driver (PD), and calls it.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use quorate_dial::grpc::{self, Channel};
use quorate_tikv_proto::pdpb::{self, RequestHeader, ResponseHeader};

use crate::{
    Dialer, Policy,
    error::{Error, Result},
    retry::within,
    timestamps::Timestamps,
};

const GET_MEMBERS: &str = "/pdpb.PD/GetMembers";
const GET_STORE: &str = "/pdpb.PD/GetStore";

/// The time that an endpoint has to name the leader before the next one is asked.
const GET_MEMBERS_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of PD. Clones share the connection to its leader.
#[derive(Clone, Debug)]
pub struct Pd {
    pub(crate) leader: Arc<Leader>,
    timestamps: Timestamps,
}

impl Pd {
    /// Connects to PD's leader through the first of `endpoints` that names it. Each is asked once.
    ///
    /// # Errors
    /// No endpoint names a leader that can be reached.
    pub async fn connect(
        dialer: Arc<dyn Dialer>,
        endpoints: &[String],
        policy: Policy,
    ) -> Result<Self> {
        let endpoints = endpoints.to_vec();
        let cluster_id = 0.into();
        let known = Mutex::default();
        let leader = Arc::new(Leader { dialer, endpoints, policy, cluster_id, known });
        leader.channel().await?;
        Ok(Self { timestamps: Timestamps::spawn(Arc::clone(&leader)), leader })
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.leader.cluster_id.load(Relaxed)
    }

    /// The header for PD's requests.
    pub fn header(&self) -> Option<RequestHeader> {
        self.leader.header()
    }

    /// Calls the method `path` on the leader, with the retries of the [`Policy`].
    ///
    /// # Errors
    /// PD refuses the request, or stays unavailable.
    pub async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let request = grpc::frame(request).map_err(|error| Error::of_call(path, &error))?;
        decode(path, Box::pin(self.leader.call_retrying(path, request)).await?)
    }

    /// A timestamp above all that PD gave out before this call.
    ///
    /// # Errors
    /// As [`Pd::call`].
    pub async fn timestamp(&self) -> Result<u64> {
        let mut backoff = self.leader.policy.backoff();
        loop {
            match self.timestamps.next().await {
                Ok(timestamp) => return Ok(timestamp),
                Err(error) => Box::pin(self.leader.policy.recover(&mut backoff, error)).await?,
            }
        }
    }

    /// Posts JSON to an HTTP route of the leader, once. Only Quorate serves those on a gRPC
    /// connection.
    ///
    /// # Errors
    /// The status is not 200, or the leader cannot be reached.
    pub async fn post(&self, path: &'static str, json: String) -> Result<()> {
        let channel = self.leader.channel().await?;
        let timeout = self.leader.policy.call_timeout;
        let response = within(timeout, path, channel.post_json(path, json.into())).await;
        let response = response.inspect_err(|_| self.leader.forget())?;
        let text = format!("{path}: {}", String::from_utf8_lossy(response.body()).trim());
        match response.status().as_u16() {
            200 => Ok(()),
            500.. => Err(Error::Unavailable(text)),
            _ => Err(Error::Refused(text)),
        }
    }
}

/// The connection to PD's leader, which is looked up again after any failure.
#[derive(Debug)]
pub(crate) struct Leader {
    dialer: Arc<dyn Dialer>,
    endpoints: Vec<String>,
    pub(crate) policy: Policy,
    /// 0 until PD has answered. Every later response must have the same.
    cluster_id: AtomicU64,
    known: Mutex<Known>,
}

/// The results of the last lookup.
#[derive(Debug, Default)]
struct Known {
    /// The scheme for the addresses of stores, which have none.
    scheme: &'static str,
    /// The URLs of PD's members, which are asked when the endpoints fail.
    members: Vec<String>,
    channel: Option<Channel>,
}

/// The field with which every response of PD begins.
#[derive(Clone, PartialEq, Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Leader {
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        let cluster_id = self.cluster_id.load(Relaxed);
        (cluster_id != 0).then_some(RequestHeader {
            cluster_id,
            sender_id: quorate_tikv_proto::EXACT_BOUNDS_SENDER,
        })
    }

    /// Calls the leader, without retries.
    pub(crate) async fn call_once<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let request = grpc::frame(request).map_err(|error| Error::of_call(path, &error))?;
        decode(path, Box::pin(self.call_framed(path, request)).await?)
    }

    /// Looks up the address of a store, and connects to it.
    pub(crate) async fn dial_store(&self, store_id: u64) -> Result<Channel> {
        let request = pdpb::GetStoreRequest { header: self.header(), store_id };
        let pdpb::GetStoreResponse { store, .. } = self.call_once(GET_STORE, &request).await?;
        let unknown = || Error::Unavailable(format!("PD knows no store {store_id}"));
        let url = with_scheme(self.known().scheme, &store.ok_or_else(unknown)?.address);
        self.dial(&url).await
    }

    /// The connection to the leader, through the first endpoint or member that names it.
    pub(crate) async fn channel(&self) -> Result<Channel> {
        let members = match &*self.known() {
            Known { channel: Some(channel), .. } => return Ok(channel.clone()),
            Known { members, .. } => members.clone(),
        };
        let others = members.iter().filter(|url| !self.endpoints.contains(url));
        let mut problems = Vec::new();
        let mut is_transient = false;
        for url in self.endpoints.iter().chain(others) {
            match Box::pin(self.find_through(url)).await {
                Ok(channel) => return Ok(self.known().channel.insert(channel).clone()),
                Err(error) => {
                    is_transient |= error.is_transient();
                    problems.push(error.to_string());
                }
            }
        }
        let problems = problems.join("; ");
        Err(if is_transient { Error::Unavailable(problems) } else { Error::Refused(problems) })
    }

    /// Makes the next call look for the leader again.
    pub(crate) fn forget(&self) {
        self.known().channel = None;
    }

    /// Fails if a response to `path` reports an error, or comes from another cluster.
    pub(crate) fn check(&self, path: &str, header: Option<ResponseHeader>) -> Result<()> {
        let ResponseHeader { cluster_id, error } = header.unwrap_or_default();
        if let Some(error) = error.filter(|error| error.r#type != 0) {
            let text = format!("{path}: PD refuses with error {}: {}", error.r#type, error.message);
            return Err(Error::Unavailable(text));
        }
        match self.cluster_id.load(Relaxed) {
            0 => self.cluster_id.store(cluster_id, Relaxed),
            own if cluster_id != 0 && cluster_id != own => {
                let text = format!("cluster {cluster_id} answers in place of {own}");
                return Err(Error::Refused(text));
            }
            _ => {}
        }
        Ok(())
    }

    async fn call_retrying(&self, path: &'static str, request: Bytes) -> Result<Bytes> {
        let mut backoff = self.policy.backoff();
        loop {
            match self.call_framed(path, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => self.policy.recover(&mut backoff, error).await?,
            }
        }
    }

    async fn call_framed(&self, path: &'static str, request: Bytes) -> Result<Bytes> {
        let channel = self.channel().await?;
        let call = within(self.policy.call_timeout, path, channel.unary_framed(path, request));
        let checked = call.await.and_then(|response| {
            self.check(path, decode::<AnyResponse>(path, response.clone())?.header)?;
            Ok(response)
        });
        checked.inspect_err(|_| self.forget())
    }

    async fn find_through(&self, url: &str) -> Result<Channel> {
        let channel = self.dial(url).await?;
        let place = format!("{url} does not answer as TiKV's placement driver");
        let answer = within(Some(GET_MEMBERS_TIMEOUT), &place, channel.unary(GET_MEMBERS, &()));
        let pdpb::GetMembersResponse { header, members, leader, .. } = match answer.await {
            Err(Error::Unimplemented(why)) => {
                let remedy = "to serve TiKV's API, start the members with --tikv";
                return Err(Error::Unimplemented(format!("{why}; {remedy}")));
            }
            answer => answer?,
        };
        self.check(GET_MEMBERS, header)?;
        let leader = leader.and_then(|leader| leader.client_urls.into_iter().next());
        let model = leader.as_deref().filter(|_| !self.policy.keeps_scheme).unwrap_or(url);
        let scheme = ["http://", "https://"].into_iter().find(|scheme| model.starts_with(scheme));
        let scheme = scheme.unwrap_or_default();
        let members = members.iter().filter_map(|member| member.client_urls.first());
        let members = members.map(|url| with_scheme(scheme, url)).collect();
        *self.known() = Known { scheme, members, channel: None };
        let no_leader = || Error::Unavailable(format!("PD at {url} has no leader"));
        let leader = with_scheme(scheme, &leader.ok_or_else(no_leader)?);
        if self.dialer.follows_leader() { self.dial(&leader).await } else { Ok(channel) }
    }

    async fn dial(&self, url: &str) -> Result<Channel> {
        let channel = self.dialer.dial(url).await;
        let channel = channel.map_err(|error| Error::Unavailable(error.to_string()))?;
        Ok(channel.with_response_bytes_max(self.policy.response_bytes_max))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `address` with `scheme` in place of its own.
fn with_scheme(scheme: &str, address: &str) -> String {
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    format!("{scheme}{}", address.trim_end_matches('/'))
}

fn decode<A: Message + Default>(path: &str, response: Bytes) -> Result<A> {
    grpc::decode(response).map_err(|error| Error::of_call(path, &error))
}
