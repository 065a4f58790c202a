//! A member's connection to the parent. After a failure the next call dials the next URL.

use std::{
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::UplinkConfig;
use quorate_etcd_api::backend::ServerError;
use quorate_sites::{
    Forwarded, LinkCall, LinkReply, LinkRequest, SiteOutcome,
    health::{LinkFailure, LinkFault},
};
use quorate_tasks::{BoxFuture, Runtime, TaskThread};
use tonic::Code;

use crate::{accepted, unavailable};

/// How long a client's request waits for the parent.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);

/// Carries a site's calls to its parent.
pub trait ParentLink: Debug + Send + Sync {
    /// Begins a call. `turn` counts the failures so far: each turn has a connection of its own, to
    /// the next of the parent's URLs.
    fn call(
        &self,
        turn: usize,
        request: LinkRequest,
    ) -> BoxFuture<'static, Result<LinkReply, CallError>>;
}

#[derive(Debug)]
pub(crate) struct ParentClient {
    pub(crate) config: UplinkConfig,
    /// Runs the connections, which outlive the calls that open them.
    thread: TaskThread,
    runtime: Runtime,
    link: Arc<dyn ParentLink>,
    /// How many connections have failed.
    turn: AtomicUsize,
}

/// The reason why a call to the parent fails.
#[derive(Debug)]
pub enum CallError {
    /// The parent does not accept this member as the site, by the name in its certificate.
    Denied(String),
    /// TLS has failed, because one side does not accept the other's certificate.
    Certificate(String),
    /// Any other failure.
    Unreachable(String),
}

impl From<CallError> for LinkFailure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Denied(text) | CallError::Certificate(text) => {
                Self { fault: LinkFault::Certificate, text }
            }
            CallError::Unreachable(text) => Self { fault: LinkFault::Unreachable, text },
        }
    }
}

impl ParentClient {
    pub(crate) fn new(
        config: UplinkConfig,
        link: Arc<dyn ParentLink>,
        runtime: &Runtime,
        thread: &TaskThread,
    ) -> Self {
        Self { config, thread: thread.clone(), runtime: runtime.clone(), link, turn: 0.into() }
    }

    /// Makes one call. It is never sent again.
    pub(crate) async fn call(
        &self,
        call: LinkCall,
        timeout: Duration,
    ) -> Result<LinkReply, CallError> {
        let turn = self.turn.load(Relaxed);
        let request = LinkRequest { site: self.config.name.clone(), call: Some(call) };
        let send = {
            let _entered = self.thread.enter();
            self.link.call(turn, request)
        };
        let late = |_| Err(CallError::Unreachable(format!("no answer within {timeout:?}")));
        let reply = self.runtime.timeout(timeout, send).await.unwrap_or_else(late);
        if reply.is_err() {
            // The calls that shared the connection fail together, and count once.
            self.turn.fetch_max(turn.saturating_add(1), Relaxed);
        }
        reply
    }

    /// Makes the next call go to the parent's next URL, if there is another.
    pub(crate) fn dial_next(&self) {
        self.turn.fetch_add(usize::from(self.config.urls.len() > 1), Relaxed);
    }

    /// Asks for nothing, to learn why the parent does not answer.
    pub(crate) async fn probe(&self) -> Option<LinkFailure> {
        let call = self.call(LinkCall::Forward(Forwarded::default()), FORWARD_TIMEOUT);
        call.await.err().map(LinkFailure::from)
    }

    /// Has the parent make writes, or tell a feed's position.
    pub(crate) async fn forward(&self, request: Forwarded) -> Result<SiteOutcome, ServerError> {
        let reply =
            self.call(LinkCall::Forward(request), FORWARD_TIMEOUT).await.map_err(|error| {
                let (code, text) = match error {
                    CallError::Denied(text) => (Code::PermissionDenied, text),
                    CallError::Certificate(text) | CallError::Unreachable(text) => {
                        (Code::Unavailable, text)
                    }
                };
                let text = format!("the parent owns the key and does not answer: {text}");
                ServerError::Sites(code, text)
            })?;
        accepted(reply.outcome.ok_or_else(|| unavailable("the parent's reply is empty"))?)
    }
}
