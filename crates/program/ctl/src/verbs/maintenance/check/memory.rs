//! Reads a server's memory use from its `/metrics`.

use anyhow::{Context, anyhow};

use crate::client::{metrics::Metrics, session::Session};

const METRIC: &str = "process_resident_memory_bytes";

/// The resident memory of the first endpoint's server.
pub(super) async fn resident_bytes(session: &Session) -> anyhow::Result<f64> {
    let endpoint = session.endpoints().into_iter().next().unwrap_or_default();
    let doing = || format!("read {METRIC} of {endpoint}");
    let channel = session.connect_to(&endpoint).await.map_err(|error| anyhow!(error.text))?;
    let page = Metrics::fetch(session, &endpoint, channel).await.with_context(doing)?;
    page.sum(METRIC, "").context("its /metrics has none").with_context(doing)
}
