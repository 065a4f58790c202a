//! The upstream for a Byzantine-safe cluster: every call is signed with one user's key, and its
//! reply is confirmed by f+1 members.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_calls::Signing;
use quorate_etcd_common::methods::{Method, NO_LOGINS};
use quorate_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchRequest, WatchResponse,
};
use quorate_etcd_signed::{Client, DissentReporting, Messages};
use quorate_keys::signing::UserKeys;
use quorate_rpc::metrics::{Counter, Labelled, MetricsPage};
use tonic::Status;

use crate::{
    Dialer, Members,
    upstream::{Caller, KEEP_ALIVE, Reply, Requests, Responses, Upstream, encode},
};

/// The time for a confirmation: that of a member's own requests with the default timeouts.
const TIMEOUT: Duration = Duration::from_secs(7);

/// A signing client. Calls that concern one member, such as `Status`, go to one member unsigned.
#[derive(Debug)]
pub struct SignedMembers {
    client: Client,
    unsigned: Members,
    /// The believed methods that the log has warned of.
    warned: Mutex<Vec<Method>>,
}

impl SignedMembers {
    /// A client of `endpoints`, which are all members. Needs a runtime.
    ///
    /// # Errors
    /// An endpoint is invalid, or there are too few.
    pub fn start(
        keys: UserKeys,
        endpoints: &[String],
        dialer: Dialer,
        proof_dir: PathBuf,
    ) -> Result<Self, String> {
        let target = |endpoint: &String| Ok((endpoint.clone(), dialer.target(endpoint)?));
        let targets = endpoints.iter().map(target).collect::<Result<Vec<_>, String>>()?;
        let warn = |warning: &str| tracing::warn!(warning, "a member's reply is not the others'");
        let reporting = DissentReporting { proof_dir, warn, wait: Duration::ZERO };
        let client = Client::new(keys, &targets, TIMEOUT, reporting)?;
        Ok(Self {
            client,
            unsigned: Members::start(endpoints, dialer, None)?,
            warned: Mutex::default(),
        })
    }

    /// The rule that the method at `path` declares. Logs the first call of a believed one.
    fn rule(&self, path: &str) -> Signing {
        let Some(method) = Method::from_path(path) else {
            return Signing::Refuses("the method cannot be signed");
        };
        if method.rules().signing == Signing::Believes {
            let mut warned = self.warned.lock();
            if !warned.contains(&method) {
                warned.push(method);
                tracing::warn!(method = path, "answers are not confirmed: one member is believed");
            }
        }
        method.rules().signing
    }

    fn call(&self, path: &'static str, caller: &Caller, requests: Messages) -> Responses<Bytes> {
        let client = self.client.clone();
        let checked = check(caller);
        let responses = async move {
            checked?;
            client.call(path, requests).await
        };
        Box::pin(stream::once(responses).try_flatten())
    }
}

/// A client with a token expects that user's permissions, and must not get the key's.
fn check(caller: &Caller) -> Result<(), Status> {
    if caller.token.is_some() { Err(Status::failed_precondition(NO_LOGINS)) } else { Ok(()) }
}

impl Upstream for SignedMembers {
    fn unary(&self, path: &'static str, caller: &Caller, request: Bytes) -> Reply {
        let checked = match self.rule(path) {
            Signing::Confirms => check(caller),
            Signing::Believes => return self.unsigned.unary(path, caller, request),
            Signing::Refuses(why) => Err(Status::failed_precondition(why)),
        };
        let client = self.client.clone();
        Box::pin(async move {
            checked?;
            client.unary(path, request).await
        })
    }

    fn watch(&self, caller: &Caller, requests: Requests<WatchRequest>) -> Responses<WatchResponse> {
        if let Err(refusal) = check(caller) {
            return Box::pin(stream::iter([Err(refusal)]));
        }
        Box::pin(self.client.watch(requests.map(Ok)))
    }

    /// A signed watch has its own stream from each member in any case, and a progress request
    /// holds back the events of all watches that share it.
    fn multiplexes_watches(&self) -> bool {
        false
    }

    fn write_metrics(&self, page: &mut MetricsPage) {
        let rejected = Labelled::new(["endpoint", "kind"], Counter::default);
        for (endpoint, kind, count) in self.client.dissent() {
            rejected.feed([endpoint, kind.name()], |it| it.add(count));
        }
        let help = "Replies that differ from the one that f+1 members have signed.";
        page.metric("quorate_proxy_rejected_replies_total", help, &rejected);
    }

    fn keep_alive(
        &self,
        caller: &Caller,
        requests: Requests<LeaseKeepAliveRequest>,
    ) -> Responses<LeaseKeepAliveResponse> {
        let requests = Box::pin(requests.map(|request| Ok(encode(&request))));
        let responses = self.call(KEEP_ALIVE, caller, requests);
        Box::pin(responses.map(|response| crate::upstream::decode(response?)))
    }

    fn server_stream(
        &self,
        path: &'static str,
        caller: &Caller,
        request: Bytes,
    ) -> Responses<Bytes> {
        match self.rule(path) {
            Signing::Confirms => self.call(path, caller, Box::pin(stream::iter([Ok(request)]))),
            Signing::Believes => self.unsigned.server_stream(path, caller, request),
            Signing::Refuses(why) => {
                Box::pin(stream::iter([Err(Status::failed_precondition(why))]))
            }
        }
    }

    fn signs(&self) -> bool {
        true
    }
}
