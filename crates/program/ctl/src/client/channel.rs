//! A gRPC channel that adds the user's token, and retries a call where that is safe.
//!
//! A retry is safe after two errors, both of which mean that the call had no effect: the token is
//! no longer valid, or the member (a witness, a learner, one that is catching up) does not serve
//! the call. A call with an unknown outcome is never retried.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use quorate_calls::Signing;
use quorate_etcd_client::{Cause, Exchange, Streamed, Transport};
use quorate_etcd_common::{
    methods::{FAILS_OVER_HEADER, Method, UNCONFIRMED_HEADER},
    pages::Page,
};
use quorate_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, WatchRequest};
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderValue, Request, Response},
    transport::Channel as Connection,
};

use super::{session::Session, signer::warn_unconfirmed};
use crate::args::consistency::CONSISTENCY;

/// The most token renewals for one call. Every change to a user or role invalidates signed tokens,
/// so one may not be enough.
const TOKEN_RENEWALS_MAX: usize = 8;

/// The compression flag and length before each gRPC message.
const MESSAGE_PREFIX_BYTES: usize = 5;

/// The calls that stream requests. Their callers resume them.
const STREAMS: [&str; 2] = [WatchRequest::PATH, LeaseKeepAliveRequest::PATH];

/// A connection to one member, with failover to the other endpoints.
#[derive(Clone, Debug)]
pub struct Channel {
    pub(super) session: Session,
    route: Arc<Mutex<Route>>,
}

#[derive(Debug)]
struct Route {
    connection: Connection,
    untried: VecDeque<String>,
}

impl Channel {
    /// A channel that uses `connection`, and fails over to the `untried` endpoints if that member
    /// does not serve a call.
    pub fn new(session: Session, connection: Connection, untried: VecDeque<String>) -> Self {
        Self { session, route: Arc::new(Mutex::new(Route { connection, untried })) }
    }

    /// The response size limit.
    pub(crate) fn answer_bytes_max(&self) -> usize {
        self.session.global.answer_bytes_max()
    }

    async fn send(self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        if self.session.global.has_signing_key() {
            let path = request.uri().path();
            match (signing(path), &self.session.signer) {
                (Signing::Confirms, Some(signer)) => return Ok(signer.send(request).await),
                (Signing::Confirms | Signing::Believes, _) => warn_unconfirmed(path),
                (Signing::Refuses(why), _) => {
                    return Ok(Status::failed_precondition(why).into_http());
                }
            }
        }
        let credentials = &self.session.credentials;
        if let Some(levels) = CONSISTENCY.get() {
            (levels.add_headers)(&self.session.global, request.headers_mut())?;
        }
        if STREAMS.contains(&request.uri().path()) {
            // A stale token would be rejected in mid-stream, where no retry is possible.
            credentials.forget_token();
            return self.send_once(request).await;
        }
        let (head, body) = request.into_parts();
        let message = body.collect().await?.to_bytes();
        self.check_size(&message)?;
        let mut renewals = 0;
        loop {
            let body = Body::new(Full::new(message.clone()));
            let mut request = Request::from_parts(head.clone(), body);
            if !self.route.lock().untried.is_empty() {
                request.headers_mut().insert(FAILS_OVER_HEADER, HeaderValue::from_static("true"));
            }
            let response = self.send_once(request).await?;
            let Some(refusal) = Status::from_header_map(response.headers()) else {
                if response.headers().contains_key(UNCONFIRMED_HEADER) {
                    warn_unconfirmed(head.uri.path());
                }
                if let Some(levels) = CONSISTENCY.get() {
                    (levels.handle_reply)(&self.session.global, response.headers())?;
                }
                return Ok(response);
            };
            let cause = Cause::of(&refusal);
            if cause.needs_new_token()
                && renewals < TOKEN_RENEWALS_MAX
                && credentials.forget_token()
            {
                renewals += 1;
            } else if !(cause == Cause::WrongMember && self.fail_over().await) {
                // A member that has redirected the call is asked again, as the last one.
                let untried = std::mem::take(&mut self.route.lock().untried);
                if untried.is_empty() || !response.headers().contains_key(FAILS_OVER_HEADER) {
                    self.route.lock().untried = untried;
                    return Ok(response);
                }
            }
        }
    }

    async fn send_once(&self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let mut connection = self.route.lock().connection.clone();
        if let Some(token) = self.session.credentials.token(connection.clone()).await? {
            request.headers_mut().insert("token", token);
        }
        self.session.debug(format_args!("calling {}", request.uri().path()));
        connection.exchange(request).await
    }

    fn check_size(&self, message: &Bytes) -> Result<(), Status> {
        let bytes = message.len().saturating_sub(MESSAGE_PREFIX_BYTES);
        let max = self.session.global.request_bytes_max();
        if bytes > max {
            let text = format!("trying to send message larger than max ({bytes} vs. {max})");
            return Err(Status::resource_exhausted(text));
        }
        Ok(())
    }

    /// Switches to the next endpoint that responds. Returns whether there is one.
    async fn fail_over(&self) -> bool {
        let mut untried = self.route.lock().untried.clone();
        let Ok(connection) = self.session.dial_first(&mut untried).await else { return false };
        *self.route.lock() = Route { connection, untried };
        true
    }
}

/// The rule that the method or route at `path` declares for a signing client.
fn signing(path: &str) -> Signing {
    let of_method = Method::from_path(path).map(|method| method.rules().signing);
    let declared = of_method.or_else(|| Some(Page::from_path(path)?.rules().signing));
    declared.unwrap_or(Signing::Refuses("this call is not signed: leave out --signing-key-file"))
}

impl Transport for Channel {
    fn exchange(&mut self, request: Request<Body>) -> Exchange {
        Box::pin(self.clone().send(request))
    }
}
