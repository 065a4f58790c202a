//! Calls of a member's console, which shares the client port.

use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, StatusCode};
use quorate_etcd_client::Transport;
use serde_json::Value;
use tonic::body::Body;

use super::{channel::Channel, session::Pending};

/// Makes a call, and returns the status and the body of the response.
pub fn post<'a>(
    channel: &'a Channel,
    call: &'a Value,
    timeout: Duration,
    bytes_max: usize,
) -> Pending<'a, anyhow::Result<(StatusCode, Bytes)>> {
    Box::pin(async move {
        let body = Body::new(Full::new(Bytes::from(call.to_string())));
        let request = Request::post("/ui/api").header("x-quorate-console", "ctl").body(body)?;
        let mut channel = channel.clone();
        let exchange = async move {
            let broken = |status: tonic::Status| anyhow!(status.message().to_owned());
            let (head, body) = channel.exchange(request).await.map_err(broken)?.into_parts();
            anyhow::Ok((head.status, read(body, bytes_max).await?))
        };
        let late = || format!("no answer within {timeout:?} (--command-timeout)");
        tokio::time::timeout(timeout, exchange).await.with_context(late)?
    })
}

async fn read(body: Body, bytes_max: usize) -> anyhow::Result<Bytes> {
    let body = Limited::new(body, bytes_max).collect().await.map_err(anyhow::Error::from_boxed);
    Ok(body.with_context(|| format!("read a response of up to {bytes_max} bytes"))?.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_over_the_limit_is_refused() {
        let body = || Body::new(Full::new(Bytes::from("1234")));
        assert_eq!(read(body(), 4).await.unwrap(), "1234");
        assert!(read(body(), 3).await.is_err());
    }
}
