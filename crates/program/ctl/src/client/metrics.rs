//! Fetches and parses a server's `/metrics`.

use std::{collections::BTreeMap, time::Duration};

use anyhow::anyhow;
use http_body_util::BodyExt;
use hyper::{Request, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use quorate_etcd_client::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;

use super::{
    channel::Channel,
    session::{Pending, Session},
};

/// The size at which a metrics page is truncated.
const METRICS_PAGE_BYTES_MAX: usize = 16 << 20;

/// A page in Prometheus' text format.
#[derive(Debug, Default)]
pub struct Metrics(pub(crate) String);

impl Metrics {
    /// Fetches the page of `endpoint`, to which `channel` is connected, within `--command-timeout`.
    pub async fn fetch(
        session: &Session,
        endpoint: &str,
        channel: Channel,
    ) -> anyhow::Result<Self> {
        let page: Pending<'_, _> = Box::pin(page(session, endpoint, channel));
        let page = tokio::time::timeout(session.global.command_timeout, page).await??;
        Ok(Self(String::from_utf8_lossy(&page).into_owned()))
    }

    /// The sum of all series of this name whose labels contain `label`; `None` if there is none.
    pub fn sum(&self, name: &str, label: &str) -> Option<f64> {
        let wanted = self.series(name).filter(|(labels, _)| labels.contains(label));
        wanted.map(|(_, value)| value).reduce(|sum, value| sum + value)
    }

    /// The value of the only label of a series such as `quorate_build_info`.
    pub(crate) fn label(&self, name: &str) -> Option<String> {
        Some(self.series(name).next()?.0.split('"').nth(1)?.to_owned())
    }

    /// The [`sum`](Self::sum) of an integer metric.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "counts are whole")]
    pub fn count(&self, name: &str, label: &str) -> Option<u64> {
        self.sum(name, label).map(|sum| sum as u64)
    }

    /// The `share` quantile of a histogram's observations since the page `before`, interpolated
    /// within its bucket as in Prometheus. `None` without observations.
    pub(crate) fn quantile(&self, before: &Self, histogram: &str, share: f64) -> Option<Duration> {
        let mut buckets = self.buckets(histogram);
        for (bound, count) in before.buckets(histogram) {
            *buckets.get_mut(&bound)? -= count;
        }
        let rank = share * buckets.get(&Duration::MAX).filter(|all| **all > 0.0)?;
        let mut lower = Duration::ZERO;
        let mut below = 0.0;
        for (&bound, &count) in buckets.range(..Duration::MAX) {
            if count >= rank {
                let within = bound.abs_diff(lower).as_secs_f64() * (rank - below) / (count - below);
                return lower.checked_add(Duration::try_from_secs_f64(within).ok()?);
            }
            (lower, below) = (bound, count);
        }
        Some(lower)
    }

    /// The cumulative count at each bucket bound, summed over all other labels.
    fn buckets(&self, histogram: &str) -> BTreeMap<Duration, f64> {
        let bound = |labels: &str| {
            let seconds = labels.rsplit_once("le=\"")?.1.split('"').next()?.parse().ok()?;
            Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
        };
        let mut buckets = BTreeMap::new();
        for (labels, count) in self.series(&format!("{histogram}_bucket")) {
            if let Some(bound) = bound(labels) {
                *buckets.entry(bound).or_default() += count;
            }
        }
        buckets
    }

    /// The labels and the value of each series of this name.
    pub fn series(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let rest = line.strip_prefix(name).filter(|rest| rest.starts_with(['{', ' ']))?;
            let (labels, value) = rest.rsplit_once(' ')?;
            Some((labels, value.parse().ok()?))
        })
    }
}

/// With TLS the connection negotiates HTTP/2. Without it, etcd treats all HTTP/2 as gRPC, so the
/// request uses HTTP/1.1.
async fn page(session: &Session, endpoint: &str, mut channel: Channel) -> anyhow::Result<Vec<u8>> {
    let target = session.target(endpoint).map_err(|text| anyhow!(text))?;
    if target.is_secure() {
        let response = channel.exchange(Request::get("/metrics").body(Body::empty())?).await?;
        return read_page(response.into_body()).await;
    }
    page_by_http1(target.connect().await?, target.host()).await
}

async fn page_by_http1(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
) -> anyhow::Result<Vec<u8>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends once the sender and the response are dropped; its errors reach those two.
    tokio::spawn(connection);
    let request = Request::get("/metrics").header(HOST, host).body(Body::empty())?;
    read_page(Body::new(sender.send_request(request).await?.into_body())).await
}

/// The first [`METRICS_PAGE_BYTES_MAX`] bytes of `body`.
async fn read_page(mut body: Body) -> anyhow::Result<Vec<u8>> {
    let mut page = Vec::new();
    while page.len() < METRICS_PAGE_BYTES_MAX
        && let Some(frame) = body.frame().await
    {
        page.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    page.truncate(METRICS_PAGE_BYTES_MAX);
    Ok(page)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn histogram([one, two, all]: [u32; 3]) -> Metrics {
        Metrics(format!(
            "t_bucket{{le=\"1\"}} {one}\nt_bucket{{le=\"2\"}} {two}\nt_bucket{{le=\"+Inf\"}} {all}\n"
        ))
    }

    #[test]
    fn quantile_covers_observations_since_the_previous_page() {
        let median = |now| histogram(now).quantile(&histogram([90; 3]), "t", 0.5);
        assert_eq!(median([90, 100, 100]), Some(Duration::from_millis(1500)));
        assert_eq!(median([90, 90, 100]), Some(Duration::from_secs(2)), "beyond the last bound");
        assert_eq!(median([90; 3]), None);
        assert_eq!(median([1; 3]), None, "the server was started again");
    }

    #[test]
    fn series_are_summed_by_whole_names() {
        let page = Metrics("a{To=\"1\"} 2\na{To=\"2\"} 1e+03\na_more 5\n".into());
        assert_eq!((page.count("a", ""), page.count("a", "To=\"1\"")), (Some(1002), Some(2)));
    }

    /// Fetches the page from a server that replies with the bytes of `response`.
    async fn page_of(mut response: impl AsyncRead + Send + Unpin + 'static) -> Vec<u8> {
        let (client, mut server) = tokio::io::duplex(1 << 16);
        tokio::spawn(async move {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await?);
            }
            assert_eq!(request, b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n");
            tokio::io::copy(&mut response, &mut server).await?;
            server.shutdown().await
        });
        page_by_http1(client, "a").await.unwrap()
    }

    #[tokio::test]
    async fn a_chunked_page_is_joined() {
        let response = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\na 1\r\n2\r\n2\n\r\n0\r\n\r\n";
        assert_eq!(page_of(&response[..]).await, b"a 12\n");
    }

    #[tokio::test]
    async fn a_page_of_metrics_without_an_end_is_cut() {
        let response = b"HTTP/1.1 200 OK\r\n\r\n".chain(tokio::io::repeat(b'#'));
        assert_eq!(page_of(response).await.len(), METRICS_PAGE_BYTES_MAX);
    }
}
