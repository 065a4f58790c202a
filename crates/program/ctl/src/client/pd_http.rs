//! A client for PD's HTTP routes, over the same kind of HTTP/2 connection as gRPC calls.

use std::{future::poll_fn, sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, Request, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use quorate_etcd_client::{Credentials, cause};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::{Code, body::Body, codegen::Service, transport::Channel as Connection};

use super::session::{CallError, Pending, Session};

/// The response size limit: enough for a list of several hundred thousand regions.
const PD_ANSWER_BYTES_MAX: usize = 256 << 20;
/// The timeout of [`is_served`].
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// An HTTP error response from a member.
#[derive(Debug, thiserror::Error)]
pub enum PdError {
    /// The member does not have PD's routes.
    #[error("this member does not serve TiKV's API: start it with --tikv")]
    NotServed,
    /// PD rejected the request.
    #[error("{text} (HTTP status {status})")]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The reason in the body.
        text: String,
    },
}

/// A connection to one member.
#[derive(Debug)]
pub struct PdHttp {
    connection: Connection,
    credentials: Arc<Credentials>,
    timeout: Duration,
}

impl PdHttp {
    /// Connects to the first endpoint that answers.
    pub async fn connect(session: &Session) -> anyhow::Result<Self> {
        Self::connect_via(session, None).await
    }

    /// Like [`PdHttp::connect`], with a store's address to try after the endpoints.
    pub async fn connect_via(session: &Session, last: Option<&String>) -> anyhow::Result<Self> {
        let mut endpoints = session.endpoints();
        endpoints.extend(last.map(|address| endpoint_of(session, address)));
        Self::dial(session, endpoints).await
    }

    /// Connects to the store at this address.
    pub async fn connect_to(session: &Session, address: &str) -> anyhow::Result<Self> {
        Self::dial(&session.anonymous(), vec![endpoint_of(session, address)]).await
    }

    async fn dial(session: &Session, endpoints: Vec<String>) -> anyhow::Result<Self> {
        let connection = session.dial_first(&mut endpoints.into()).await;
        let connection = connection.map_err(|error| anyhow!(error.text))?;
        session.believe("PD's API");
        let credentials = Arc::clone(&session.credentials);
        Ok(Self { connection, credentials, timeout: session.global.command_timeout })
    }

    /// Raises the request timeout to at least `timeout`.
    #[must_use]
    pub fn with_timeout_min(self, timeout: Duration) -> Self {
        Self { timeout: self.timeout.max(timeout), ..self }
    }

    /// Gets the JSON at `path`, which is absolute or relative to `/pd/api/v1/`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let body = self.accepted(Method::GET, path, Bytes::new()).await?;
        serde_json::from_slice(&body).with_context(|| format!("read PD's answer for {path}"))
    }

    /// Posts `request` to `path`, and returns the response.
    pub async fn post(&self, path: &str, request: &Value) -> anyhow::Result<Value> {
        let body = self.accepted(Method::POST, path, request.to_string().into()).await?;
        serde_json::from_slice(&body).with_context(|| format!("read PD's answer for {path}"))
    }

    /// The same with the parameter `force`. A store of 0.6.0 refuses it, and needs none.
    pub async fn post_forced(&self, path: &str, request: &Value) -> anyhow::Result<Value> {
        let is_unknown = |error: &anyhow::Error| {
            matches!(error.downcast_ref(), Some(PdError::Rejected { status: 400, text })
                if cause::is_unknown_parameter(text))
        };
        match self.post(&format!("{path}?force=true"), request).await {
            Err(error) if is_unknown(&error) => self.post(path, request).await,
            answer => answer,
        }
    }

    async fn accepted(&self, method: Method, path: &str, body: Bytes) -> anyhow::Result<Bytes> {
        let (status, body) = self.exchange(method, path, body).await?;
        if status.is_success() {
            return Ok(body);
        }
        let text = serde_json::from_slice::<String>(&body);
        let text = text.unwrap_or_else(|_| String::from_utf8_lossy(&body).trim().to_owned());
        // PD's own 404, such as for an unknown region, has another body than an unknown route's.
        if status == StatusCode::NOT_FOUND && cause::is_unknown_route(&text) {
            return Err(PdError::NotServed.into());
        }
        Err(PdError::Rejected { status: status.as_u16(), text }.into())
    }

    /// The token for a change, which is never repeated. A joined store has no logins.
    async fn fresh_token(&self) -> anyhow::Result<Option<HeaderValue>> {
        self.credentials.forget_token();
        match self.credentials.token(self.connection.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            token => token.map_err(|status| anyhow!(CallError::from(status).text)),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let base = if path.starts_with('/') { "" } else { "/pd/api/v1/" };
        let request = Request::builder().method(method).uri(format!("{base}{path}"));
        let request = request.header(CONTENT_TYPE, "application/json");
        let mut request = request.body(Body::new(Full::new(body)))?;
        let mut connection = self.connection.clone();
        let exchange: Pending<'_, anyhow::Result<_>> = Box::pin(async move {
            if request.method() != Method::GET
                && let Some(token) = self.fresh_token().await?
            {
                request.headers_mut().insert("token", token);
            }
            poll_fn(|cx| connection.poll_ready(cx)).await?;
            let (head, body) = connection.call(request).await?.into_parts();
            Ok((head.status, read_body(body, PD_ANSWER_BYTES_MAX).await?))
        });
        let late = || format!("no answer within {:?} (--command-timeout)", self.timeout);
        tokio::time::timeout(self.timeout, exchange).await.with_context(late)?
    }
}

/// A store's address with the scheme of the session's endpoints.
pub(crate) fn endpoint_of(session: &Session, address: &str) -> String {
    let endpoints = session.endpoints();
    let scheme = endpoints.first().and_then(|first| Some(first.split_once("://")?.0));
    scheme.map_or_else(|| address.to_owned(), |scheme| format!("{scheme}://{address}"))
}

async fn read_body(body: Body, bytes_max: usize) -> anyhow::Result<Bytes> {
    let whole = Limited::new(body, bytes_max).collect().await.map_err(anyhow::Error::from_boxed);
    Ok(whole.with_context(|| format!("read an answer of up to {bytes_max} bytes"))?.to_bytes())
}

/// Whether the session's endpoint runs with `--tikv`, even if it rejects this client.
pub(crate) async fn is_served(session: &Session) -> bool {
    let Ok(pd) = PdHttp::connect(session).await else { return false };
    let pd = PdHttp { timeout: PROBE_TIMEOUT, ..pd };
    let Ok((status, body)) = pd.exchange(Method::GET, "stores", Bytes::new()).await else {
        return false;
    };
    // Only the gate in front of a store responds with these on PD's routes.
    matches!(status, StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE)
        || (status.is_success() && String::from_utf8_lossy(&body).contains("\"stores\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn answer_of_pd_over_the_limit_is_refused() {
        let body = || Body::new(Full::new(Bytes::from_static(b"1234")));
        assert_eq!(read_body(body(), 4).await.unwrap(), "1234");
        assert!(read_body(body(), 3).await.is_err());
    }
}
