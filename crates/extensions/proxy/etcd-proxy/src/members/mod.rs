//! The upstream of a plain cluster: one member at a time, and the next one when it fails.
//!
//! All watches use the current member, and end when it changes. Otherwise a new watch could be
//! merged into one whose member is cut off.

mod link;
pub(crate) mod oversized;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_etcd_client::Unary;
use quorate_etcd_proto::{
    etcdserverpb::{
        AuthStatusRequest, AuthenticateRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberListResponse,
        StatusRequest, WatchRequest, WatchResponse,
    },
    v3electionpb::LeaderRequest,
};
use tokio::{sync::watch, time};
use tonic::{Code, Status};

pub use self::link::Dialer;
use self::link::{Failure, Link};
use crate::upstream::{
    Caller, KEEP_ALIVE, MEMBER_LIST, RANGE, Reply, Requests, Responses, Upstream, WATCH,
    check_probe, decode, encode, pause, probe,
};

/// The time between two checks of the current member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for a member to answer a call of the proxy's own.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a call waits for a member, unless its client gives up earlier.
const MEMBER_WAIT_MAX: Duration = Duration::from_secs(30);

/// The methods that change nothing, and so may be repeated after an unknown outcome.
const READS: [&str; 8] = [
    RANGE,
    MEMBER_LIST,
    LeaseTimeToLiveRequest::PATH,
    LeaseLeasesRequest::PATH,
    StatusRequest::PATH,
    AuthStatusRequest::PATH,
    AuthenticateRequest::PATH,
    LeaderRequest::PATH,
];

/// A client of a plain cluster. Clones share the connections.
#[derive(Clone, Debug)]
pub struct Members {
    dialer: Dialer,
    /// The current member first. Never empty.
    links: watch::Sender<Vec<Arc<Link>>>,
    /// Whether the log has said that calls wait, since a call last succeeded.
    has_warned: Arc<AtomicBool>,
    /// The changes of the endpoint in the log, since a call or a check last succeeded.
    logged_changes: Arc<AtomicUsize>,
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
        let mut links = Vec::new();
        for endpoint in endpoints {
            add_distinct(&mut links, dialer.link(endpoint)?);
        }
        if links.is_empty() {
            return Err("there is no endpoint".to_owned());
        }
        let members = Self {
            dialer,
            links: watch::Sender::new(links),
            has_warned: Arc::default(),
            logged_changes: Arc::default(),
        };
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
            }
            // While all members are down, each waiting call goes round them again and again.
            if moves && self.logged_changes.load(Relaxed) < links.len() {
                self.logged_changes.fetch_add(1, Relaxed);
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

    async fn call(
        &self,
        path: &'static str,
        caller: &Caller,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let attempt = |link: Arc<Link>| {
            let request = request.clone();
            async move { link.unary(path, caller, request).await }
        };
        self.try_members(caller, READS.contains(&path), attempt).await
    }

    /// Tries the members in turn while that is safe. If none is available, it begins again after a
    /// pause, as etcd's client does. A caller that requires a leader does not wait.
    async fn try_members<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        caller: &Caller,
        is_read: bool,
        attempt: impl Fn(Arc<Link>) -> F,
    ) -> Result<T, Status> {
        let began = time::Instant::now();
        let mut pauses = 0;
        loop {
            let mut last = no_endpoint();
            let mut may_recover = false;
            for link in self.links() {
                let can_leave = is_read && is_current(&self.links.borrow(), &link);
                let reply = tokio::select! {
                    biased;
                    reply = attempt(Arc::clone(&link)) => reply,
                    failure = self.left(&link), if can_leave => Err(failure),
                };
                let failure = match reply {
                    Ok(response) => {
                        self.has_warned.store(false, Relaxed);
                        self.logged_changes.store(0, Relaxed);
                        return Ok(response);
                    }
                    Err(failure) => failure,
                };
                let had_no_effect = failure.had_no_effect();
                last = self.failed(&link, failure);
                let is_unavailable = last.code() == Code::Unavailable;
                if !(had_no_effect || is_read && is_unavailable) {
                    return Err(last);
                }
                may_recover |= is_unavailable;
            }
            if !may_recover || caller.requires_leader || began.elapsed() >= MEMBER_WAIT_MAX {
                return Err(last);
            }
            if !self.has_warned.swap(true, Relaxed) {
                tracing::warn!(error = last.message(), "no member is available; calls wait");
            }
            time::sleep(pause(pauses)).await;
            pauses += 1;
        }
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
        let opener = Arc::clone(&link);
        let caller = caller.clone();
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
                && let Err(status) = self.check(current).await
            {
                for (steps, other) in (1..).zip(others) {
                    if self.check(other).await.is_ok() {
                        self.leave(current, steps, status.message());
                        break;
                    }
                }
            }
            time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn check(&self, link: &Link) -> Result<(), Status> {
        let (caller, request) = probe();
        check_probe(in_time(async { Ok(link.unary(RANGE, &caller, request).await?) }).await)?;
        self.logged_changes.store(0, Relaxed);
        Ok(())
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
        let caller = Caller::default();
        let request = MemberListRequest { linearizable: true };
        let list = in_time(self.call(MEMBER_LIST, &caller, encode(&request))).await;
        let list: MemberListResponse = decode(list?)?;
        let voters = list.members.iter().filter(|member| !member.is_learner);
        self.replace(voters.flat_map(|member| &member.client_ur_ls));
        Ok(())
    }

    /// Keeps the links that `urls` name in any spelling, with their order and their calls.
    fn replace<'u>(&self, urls: impl IntoIterator<Item = &'u String>) {
        let known = self.links();
        let link = |url: &String| {
            let same = known.iter().find(|link| link.endpoint == *url);
            same.cloned().or_else(|| self.dialer.link(url).ok())
        };
        let mut listed: Vec<_> = urls.into_iter().filter_map(link).collect();
        // Tokens and passwords must not move from TLS to a plain connection.
        if known.iter().all(|link| link.is_secure()) {
            listed.retain(|link| link.is_secure());
        }
        self.links.send_if_modified(|links| {
            let mut synced = links.clone();
            synced.retain(|link| listed.iter().any(|it| it.is_same_endpoint(link)));
            for link in listed {
                add_distinct(&mut synced, link);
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
    }
}

fn add_distinct(links: &mut Vec<Arc<Link>>, link: Arc<Link>) {
    if !links.iter().any(|it| it.is_same_endpoint(&link)) {
        links.push(link);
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

impl Upstream for Members {
    fn unary(&self, path: &'static str, caller: &Caller, request: Bytes) -> Reply {
        let members = self.clone();
        let caller = caller.clone();
        Box::pin(async move { members.call(path, &caller, request).await })
    }

    fn watch(&self, caller: &Caller, requests: Requests<WatchRequest>) -> Responses<WatchResponse> {
        let requests = requests.map(|request| encode(&request));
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
        let members = self.clone();
        let caller = caller.clone();
        let opening = async move {
            let caller = &caller;
            let attempt = |link: Arc<Link>| {
                let requests = Box::pin(stream::iter([request.clone()]));
                async move { link.open(path, caller, requests).await }
            };
            let responses = members.try_members(caller, true, attempt).await?;
            Ok::<_, Status>(responses.map_err(Status::from))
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
