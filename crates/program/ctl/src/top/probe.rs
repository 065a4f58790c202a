//! Polls one endpoint.
//!
//! Only the status and the member list are required. etcd has no `Inspect` service, and a port may
//! not serve `/metrics`; those figures are then missing.

use std::time::{Duration, Instant};

use quorate_duties::HealthFinding;
use quorate_etcd_proto::{
    etcdserverpb::{Member, MemberListRequest, ResponseHeader, StatusRequest, StatusResponse},
    inspect::{NetworkRequest, PeerLink},
};

use crate::client::{
    channel::Channel,
    health,
    metrics::Metrics,
    session::{CallError, Session},
};

/// An endpoint's report, or the error text.
pub(super) type ProbeResult = Result<Report, String>;

/// A member at one moment.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The start of the polling round.
    pub(super) round: Option<Instant>,
    pub(super) header: ResponseHeader,
    pub(super) status: StatusResponse,
    /// Empty if the member does not serve the list, as a learner does not.
    pub(super) members: Vec<Member>,
    pub(super) links: Vec<PeerLink>,
    /// Empty for etcd and older releases.
    pub(super) findings: Vec<HealthFinding>,
    /// Quorate's own version. `None` for etcd, and without `/metrics`.
    pub(super) build: Option<String>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) file_bytes: Option<u64>,
    /// `None` in the first report of a connection.
    pub(super) load: Option<Load>,
}

/// A member's activity between two reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) commits_per_second: Option<u64>,
    pub(super) reads_per_second: Option<u64>,
    pub(super) cpu_share: Option<f64>,
    pub(super) request_p50: Option<Duration>,
    pub(super) request_p99: Option<Duration>,
    pub(super) fsync_p99: Option<Duration>,
}

/// The connection to one endpoint, and its previous metrics.
pub(super) struct Probe {
    session: Session,
    pub(super) endpoint: String,
    last: Option<(Channel, Metrics, Instant)>,
}

impl Probe {
    pub(super) fn new(session: Session, endpoint: String) -> Self {
        Self { session, endpoint, last: None }
    }

    /// Polls the endpoint at the time `round`.
    pub(super) async fn poll_at(mut self, round: Instant) -> (Self, ProbeResult) {
        tokio::time::sleep_until(round.into()).await;
        let result = self.ask().await.map(|report| Report { round: Some(round), ..report });
        (self, result.map_err(|error| error.text))
    }

    async fn ask(&mut self) -> Result<Report, CallError> {
        let Self { session, endpoint, last } = self;
        let (channel, before) = match last.take() {
            Some((channel, page, at)) => (channel, Some((page, at))),
            None => (session.connect_to(endpoint).await?, None),
        };
        // The previous report is shown until this returns, so use the short dial timeout.
        let status = channel.unary_within(session.global.dial_timeout, &StatusRequest {}).await;
        let status = status
            .map_err(|error| CallError { text: format!("{endpoint}: {}", error.text), ..error })?;
        let (list, network, health, page) = tokio::join!(
            channel.unary(&MemberListRequest { linearizable: false }),
            channel.unary(&NetworkRequest {}),
            health::report(&channel, None),
            Metrics::fetch(session, endpoint, channel.clone()),
        );
        let page = page.unwrap_or_default();
        let report = Report {
            round: None,
            header: status.header.unwrap_or_default(),
            status,
            members: list.unwrap_or_default().members,
            links: network.unwrap_or_default().peers,
            findings: health.map_or_default(|(process, _)| process.health.findings),
            build: page.label("quorate_build_info"),
            memory_bytes: page.count("process_resident_memory_bytes", ""),
            file_bytes: page.count("quorate_state_file_bytes", ""),
            load: before.map(|(before, at)| Load::between(&before, &page, at.elapsed())),
        };
        *last = Some((channel, page, Instant::now()));
        Ok(report)
    }
}

impl Load {
    fn between(before: &Metrics, now: &Metrics, elapsed: Duration) -> Self {
        let rate = |name| {
            let more = now.count(name, "")?.checked_sub(before.count(name, "")?)?;
            let elapsed_ms = elapsed.as_millis();
            (u128::from(more) * 1000 + elapsed_ms / 2).checked_div(elapsed_ms)?.try_into().ok()
        };
        let cpu = |page: &Metrics| page.sum("process_cpu_seconds_total", "");
        let cpu_seconds = cpu(now).zip(cpu(before)).map(|(now, before)| (now - before).max(0.0));
        let request = |share| now.quantile(before, "etcd_server_request_duration_seconds", share);
        Self {
            commits_per_second: rate("etcd_server_proposals_committed_total"),
            reads_per_second: rate("etcd_mvcc_range_total"),
            cpu_share: cpu_seconds.map(|seconds| seconds / elapsed.as_secs_f64()),
            request_p50: request(0.5),
            request_p99: request(0.99),
            fsync_p99: now.quantile(before, "etcd_disk_wal_fsync_duration_seconds", 0.99),
        }
    }
}
