//! The upstream of a plain cluster: one member at a time, and the next one when it fails.
//!
//! All watches use the current member, and end when it changes. Otherwise a new watch could be
//! merged into one whose member is cut off.

mod link;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, MemberListRequest, MemberListResponse,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use tokio::{sync::watch, time};
use tonic::{Code, Status};

pub use self::link::Dialer;
use self::link::{Failure, Link};
use crate::upstream::{
    Caller, KEEP_ALIVE, MEMBER_LIST, RANGE, Reply, Requests, Responses, Upstream, WATCH,
    check_probe, decode, encode, probe,
};

/// The time between two checks of the current member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for a member to answer a call of the proxy's own.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The methods that change nothing, and so may be repeated after an unknown outcome.
const READS: [&str; 8] = [
    RANGE,
    MEMBER_LIST,
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/v3electionpb.Election/Leader",
];

/// A client of a plain cluster. Clones share the connections.
#[derive(Clone, Debug)]
pub struct Members {
    dialer: Dialer,
    /// The current member first. Never empty.
    links: watch::Sender<Vec<Arc<Link>>>,
}

impl Members {
    /// A client that connects at its first call. Needs a Tokio runtime, on which it checks the
    /// current member, and reads the member list at each `sync_interval`.
    ///
    /// # Errors
    /// There is no endpoint, one is malformed, or the client certificate has a common name.
    pub fn start(
        endpoints: &[String],
        dialer: Dialer,
        sync_interval: Option<Duration>,
    ) -> Result<Self, String> {
        let links = endpoints.iter().map(|it| dialer.link(it)).collect::<Result<Vec<_>, _>>()?;
        if links.is_empty() {
            return Err("there is no endpoint".to_owned());
        }
        let members = Self { dialer, links: watch::Sender::new(links) };
        tokio::spawn(members.clone().keep_probing());
        if let Some(interval) = sync_interval {
            tokio::spawn(members.clone().keep_syncing(interval));
        }
        Ok(members)
    }

    fn links(&self) -> Vec<Arc<Link>> {
        self.links.borrow().clone()
    }

    /// Rotates the members by `steps`, if `link` is still the current one.
    fn leave(&self, link: &Arc<Link>, steps: usize, error: &str) {
        self.links.send_if_modified(|links| {
            let moves = is_current(links, link) && steps < links.len();
            if moves {
                links.rotate_left(steps);
                let next = links.first().map(|next| next.endpoint.as_str());
                tracing::warn!(endpoint = link.endpoint, next, error, "changed the endpoint");
            }
            moves
        });
    }

    /// Resolves when `link` is not the current member.
    async fn left(&self, link: &Arc<Link>) -> Failure {
        // `self` holds the sender, so the wait cannot fail.
        let _ = self.links.subscribe().wait_for(|links| !is_current(links, link)).await;
        Failure::Broken(format!("the proxy has left {}", link.endpoint))
    }

    /// The status for the client. A member that cannot be reached stops being the current one.
    fn failed(&self, link: &Arc<Link>, failure: Failure) -> Status {
        if let Failure::Unsent(error) | Failure::Broken(error) = &failure {
            self.leave(link, 1, error);
        }
        failure.into()
    }

    /// Tries each member at most once.
    async fn call(
        &self,
        path: &'static str,
        caller: &Caller,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let is_read = READS.contains(&path);
        let mut last = no_endpoint();
        for link in self.links() {
            let can_leave = is_read && is_current(&self.links.borrow(), &link);
            let reply = tokio::select! {
                biased;
                reply = link.unary(path, caller, request.clone()) => reply,
                failure = self.left(&link), if can_leave => Err(failure),
            };
            let failure = match reply {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let had_no_effect = failure.had_no_effect();
            last = self.failed(&link, failure);
            if !(had_no_effect || is_read && last.code() == Code::Unavailable) {
                break;
            }
        }
        Err(last)
    }

    /// A bidirectional stream on the current member, for as long as that is the current one.
    fn stream(
        &self,
        path: &'static str,
        caller: &Caller,
        requests: Requests<Bytes>,
    ) -> Responses<Bytes> {
        let Some(link) = self.links.borrow().first().cloned() else {
            return Box::pin(stream::iter([Err(no_endpoint())]));
        };
        let (opener, caller) = (Arc::clone(&link), caller.clone());
        let opening = async move { opener.open(path, &caller, requests).await };
        let responses = Box::pin(stream::once(opening).try_flatten());
        Box::pin(stream::try_unfold(
            (self.clone(), link, responses),
            |(members, link, mut responses)| async move {
                let next = tokio::select! {
                    biased;
                    failure = members.left(&link) => Err(failure),
                    next = responses.try_next() => next,
                };
                let next = next.map_err(|failure| members.failed(&link, failure))?;
                Ok(next.map(|response| (response, (members, link, responses))))
            },
        ))
    }

    /// Leaves a member that hangs or has lost its quorum, if another one works.
    async fn keep_probing(self) {
        loop {
            let links = self.links();
            if let [current, others @ ..] = &links[..]
                && !others.is_empty()
                && let Err(status) = check(current).await
            {
                for (steps, other) in (1..).zip(others) {
                    if check(other).await.is_ok() {
                        self.leave(current, steps, status.message());
                        break;
                    }
                }
            }
            time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn keep_syncing(self, interval: Duration) {
        loop {
            time::sleep(interval).await;
            if let Err(status) = self.sync().await {
                tracing::warn!(error = status.message(), "cannot read the member list");
            }
        }
    }

    /// Replaces the endpoints by the client URLs of the voting members.
    async fn sync(&self) -> Result<(), Status> {
        let (caller, request) = (Caller::default(), MemberListRequest { linearizable: true });
        let list = in_time(self.call(MEMBER_LIST, &caller, encode(&request))).await;
        let list: MemberListResponse = decode(list?)?;
        let voters = list.members.iter().filter(|member| !member.is_learner);
        let urls: Vec<_> = voters.flat_map(|member| &member.client_ur_ls).collect();
        self.links.send_if_modified(|links| {
            // Tokens and passwords must not move from TLS to a plain connection.
            let needs_tls = links.iter().all(|link| link.is_secure());
            let mut synced = links.clone();
            synced.retain(|link| urls.contains(&&link.endpoint));
            for url in &urls {
                if synced.iter().all(|link| link.endpoint != **url) {
                    let link = self.dialer.link(url).ok();
                    synced.extend(link.filter(|link| link.is_secure() || !needs_tls));
                }
            }
            let is_same = synced.iter().map(Arc::as_ptr).eq(links.iter().map(Arc::as_ptr));
            if is_same || synced.is_empty() {
                return false;
            }
            *links = synced;
            let endpoints: Vec<_> = links.iter().map(|link| link.endpoint.as_str()).collect();
            tracing::info!(endpoints = endpoints.join(","), "updated the endpoints");
            true
        });
        Ok(())
    }
}

fn is_current(links: &[Arc<Link>], link: &Arc<Link>) -> bool {
    links.first().is_some_and(|current| Arc::ptr_eq(current, link))
}

fn no_endpoint() -> Status {
    Status::unavailable("the proxy has no endpoint")
}

async fn in_time(call: impl Future<Output = Result<Bytes, Status>>) -> Result<Bytes, Status> {
    let late = |_| Status::deadline_exceeded(format!("no answer within {PROBE_TIMEOUT:?}"));
    time::timeout(PROBE_TIMEOUT, call).await.map_err(late)?
}

async fn check(link: &Link) -> Result<(), Status> {
    let (caller, request) = probe();
    check_probe(in_time(async { Ok(link.unary(RANGE, &caller, request).await?) }).await)
}

impl Upstream for Members {
    fn unary(&self, path: &'static str, caller: &Caller, request: Bytes) -> Reply {
        let (members, caller) = (self.clone(), caller.clone());
        Box::pin(async move { members.call(path, &caller, request).await })
    }

    fn watch(
        &self,
        caller: &Caller,
        create: WatchCreateRequest,
        progress: Requests<()>,
    ) -> Responses<WatchResponse> {
        let progress = progress.map(|()| RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let requests = stream::iter([RequestUnion::CreateRequest(create)]).chain(progress);
        let requests = requests.map(|it| encode(&WatchRequest { request_union: Some(it) }));
        Box::pin(self.stream(WATCH, caller, Box::pin(requests)).map(|it| decode(it?)))
    }

    fn keep_alive(
        &self,
        caller: &Caller,
        requests: Requests<LeaseKeepAliveRequest>,
    ) -> Responses<LeaseKeepAliveResponse> {
        let requests = Box::pin(requests.map(|request| encode(&request)));
        Box::pin(self.stream(KEEP_ALIVE, caller, requests).map(|it| decode(it?)))
    }

    fn server_stream(
        &self,
        path: &'static str,
        caller: &Caller,
        request: Bytes,
    ) -> Responses<Bytes> {
        let (members, caller) = (self.clone(), caller.clone());
        let opening = async move {
            let mut last = no_endpoint();
            for link in members.links() {
                match link.open(path, &caller, Box::pin(stream::iter([request.clone()]))).await {
                    Ok(responses) => return Ok(responses.map_err(Status::from)),
                    Err(failure) => last = members.failed(&link, failure),
                }
                if last.code() != Code::Unavailable {
                    break;
                }
            }
            Err(last)
        };
        Box::pin(stream::once(opening).try_flatten())
    }

    fn metrics(&self) -> Reply {
        let links = self.links();
        Box::pin(async move {
            let mut page = Err(no_endpoint());
            for link in links {
                page = in_time(link.metrics()).await;
                if page.is_ok() {
                    break;
                }
            }
            page
        })
    }
}
