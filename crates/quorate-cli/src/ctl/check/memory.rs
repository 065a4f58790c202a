//! How much memory a server has, by its `/metrics`.

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{
    body::Body,
    codegen::{Service, http::Request},
};

use crate::ctl::session::{Session, Target};

const METRIC: &str = "process_resident_memory_bytes";

/// How much of a page of metrics is read.
const METRICS_PAGE_BYTES_MAX: usize = 16 << 20;

/// The resident memory of the first endpoint's server.
pub(super) async fn resident_bytes(session: &Session) -> anyhow::Result<f64> {
    let endpoint = session.endpoints().into_iter().next().unwrap_or_default();
    let doing = || format!("read {METRIC} of {endpoint}");
    let page = tokio::time::timeout(session.global.command_timeout, metrics(session, &endpoint));
    let page = page.await.with_context(doing)?.with_context(doing)?;
    let value = |line: &str| line.strip_prefix(METRIC)?.trim().parse().ok();
    let found = String::from_utf8_lossy(&page).lines().find_map(value);
    found.context("its /metrics has none").with_context(doing)
}

/// Under TLS our connections agree on HTTP/2; without it, etcd takes all HTTP/2 for gRPC.
async fn metrics(session: &Session, endpoint: &str) -> anyhow::Result<Bytes> {
    let Target { uri, mut connector, is_secure, .. } =
        session.target(endpoint).map_err(|text| anyhow!(text))?;
    if is_secure {
        let mut channel =
            session.connect_to(endpoint).await.map_err(|error| anyhow!(error.text))?;
        let response = channel.call(Request::get("/metrics").body(Body::empty())?).await?;
        let page = Limited::new(response.into_body(), METRICS_PAGE_BYTES_MAX).collect().await;
        return Ok(page.map_err(|error| anyhow!(error))?.to_bytes());
    }
    // The answer to HTTP/1.0 is not cut into chunks, and ends with its connection.
    let request =
        format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", uri.host().unwrap_or_default());
    let mut stream = connector.call(uri).await?.into_inner();
    stream.write_all(request.as_bytes()).await?;
    let mut page = Vec::new();
    stream.take(METRICS_PAGE_BYTES_MAX as u64).read_to_end(&mut page).await?;
    Ok(page.into())
}
