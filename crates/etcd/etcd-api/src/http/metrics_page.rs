//! The page behind `/metrics`.

use http::HeaderMap;
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_proto::etcdserverpb::{AlarmMember, Member};
use quorate_rpc::{
    ListenerRole,
    metrics::{Families, MetricsPage},
};

use crate::{
    backend::{Replication, Status},
    front::{Front, gate::Credentials},
    metrics::{Counter, Feature, Gauge, Metrics, PeerMetrics, process},
};

/// Writes all metrics of the member.
pub(crate) async fn render(front: &Front, headers: &HeaderMap) -> String {
    let credentials = Credentials::of(headers, front.certified_name(&front.connection.info));
    let caller = Box::pin(front.for_credentials(credentials, false)).await;
    let stored = |front: &Front, (): &()| {
        (front.backend.members(), front.backend.alarms().unwrap_or_default())
    };
    let (members, alarms) = front.look_up(&(), stored).await.unwrap_or_default();
    let replication = front.backend.replication().await;
    let mut page = MetricsPage::default();
    front.metrics.scrapes_open.add(1);
    front.metrics.scrapes.feed(["200"], Counter::increment);
    let me = front.backend.identity().member_id;
    let status = front.backend.status();
    server(&mut page, front, &status);
    raft(&mut page, &status, replication);
    cluster(&mut page, &members, &alarms, me);
    features(&mut page, &front.settings.reporting.features);
    key_space(&mut page, front, &status);
    tenants(&mut page, &caller);
    watches(&mut page, front);
    front.backend.write_metrics(&mut page);
    front.metrics.write(&mut page);
    front.metrics.transport.write(&mut page);
    network(&mut page, &front.metrics, me);
    admission(&mut page, front);
    crate::metrics::tls::write(&mut page, &front.metrics);
    front.metrics.registry.write(&mut page);
    front.metrics.write_findings(&mut page);
    front.metrics.transport.grpc.write(&mut page);
    if front.settings.reporting.is_extensive {
        front.metrics.transport.grpc.write_times(&mut page);
    }
    if let Some(tikv) = &front.settings.tikv {
        tikv.write_metrics(&mut page);
    }
    process::write(&mut page);
    front.metrics.scrapes_open.add(-1);
    page.into_text()
}

/// Names the tenants only to a caller that could also list them. Without authentication that is any
/// client of the API, which a client of an address for metrics need not be.
fn tenants(page: &mut MetricsPage, caller: &Front) {
    let permitted = caller.permitted(|access| access.privilege(Privilege::Monitoring)).ok();
    let serves_api = caller.connection.info.role != ListenerRole::Metrics;
    let permitted = permitted.filter(|reader| serves_api || reader.auth().is_enabled());
    let is_named = permitted.is_some();
    let reader = permitted.unwrap_or_else(|| caller.backend.reader());
    crate::metrics::tenants::write(page, reader.auth().tenants(), is_named);
}

fn server(page: &mut MetricsPage, front: &Front, status: &Status) {
    let identity = front.backend.identity();
    let leads = status.leader == Some(identity.member_id);
    let flag = u8::from;
    page.gauge(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        flag(status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        flag(leads),
    );
    page.gauge(
        "etcd_server_is_learner",
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        flag(status.is_learner),
    );
    page.gauge(
        "quorate_catching_up",
        "Whether this member has yet to catch up after its start, and serves no clients: 1 or 0.",
        flag(front.backend.catching_up().is_some()),
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        status.commit_index,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The total number of consensus proposals applied.",
        status.applied_index,
    );
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Current backend storage quota size in bytes.",
        status.quota_bytes,
    );
    label(
        page,
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
        "server_version",
        &front.settings.version,
    );
    label(
        page,
        "etcd_cluster_version",
        "Which version is running. 1 for 'cluster_version' label with current cluster version.",
        "cluster_version",
        front.settings.cluster_version(),
    );
    label(
        page,
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
        "server_id",
        &format!("{:x}", identity.member_id),
    );
}

fn raft(page: &mut MetricsPage, status: &Status, replication: Option<Replication>) {
    page.gauge("quorate_raft_term", "The newest term that this member has seen.", status.raft_term);
    let Some(Replication { log_entries, peer_lags }) = replication else { return };
    page.gauge("quorate_raft_log_entries", "Entries that this member's log holds.", log_entries);
    let name = "quorate_peer_lag_entries";
    page.family(
        name,
        "On the leader, entries of its log that a peer is not known to have.",
        "gauge",
    );
    for (id, lag) in peer_lags {
        page.sample(name, &format!("To=\"{id:x}\""), lag);
    }
}

fn cluster(page: &mut MetricsPage, members: &[Member], alarms: &[AlarmMember], me: u64) {
    let name = "etcd_network_known_peers";
    page.family(name, "1 for each member that this one knows, itself included.", "gauge");
    for member in members {
        page.sample(name, &format!("Local=\"{me:x}\",Remote=\"{:x}\"", member.id), 1);
    }
    let name = "etcd_debugging_server_alarms";
    page.family(name, "1 for each alarm that is raised.", "gauge");
    for alarm in alarms {
        let kind = alarm.alarm().as_str_name();
        let id = alarm.member_id;
        page.sample(name, &format!("alarm_type=\"{kind}\",server_id=\"{id:x}\""), 1);
    }
}

fn features(page: &mut MetricsPage, features: &[Feature]) {
    let family = "etcd_server_feature_enabled";
    page.family(family, "Whether a feature gate is in effect: 1 or 0.", "gauge");
    for Feature { name, stage, is_enabled } in features {
        page.sample(family, &format!("name=\"{name}\",stage=\"{stage}\""), u8::from(*is_enabled));
    }
}

fn key_space(page: &mut MetricsPage, front: &Front, status: &Status) {
    let metrics = &front.metrics;
    let reader = front.backend.reader();
    let started = |method| metrics.method(method).map_or(0, |counts| counts.started());
    let ranges = started(Method::Range) + started(Method::RangeStream) + metrics.inner_ranges.get();
    page.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Total size of the keys and values that are stored, their history included, in bytes; what the quota counts.",
        status.db_size_bytes,
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
        status.db_size_bytes,
    );
    page.gauge(
        "quorate_state_file_bytes",
        "Size of the file that holds the state; its free space does not count against the quota.",
        status.file_bytes,
    );
    page.gauge(
        "quorate_state_views_open",
        "Client snapshots and streamed ranges, each of which pins an old state.",
        front.backend.views().len(),
    );
    if let Some(keys) = front.backend.key_count() {
        page.gauge(
            "etcd_debugging_mvcc_keys_total",
            "Keys that exist at the newest revision.",
            keys,
        );
    }
    page.counter("etcd_mvcc_range_total", "Total number of ranges seen by this member.", ranges);
    page.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The current revision of store.",
        reader.revision(),
    );
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The revision of the last compaction in store.",
        reader.compact_revision(),
    );
    page.gauge(
        "etcd_debugging_auth_revision",
        "The revision of users and roles.",
        reader.auth().revision(),
    );
}

fn watches(page: &mut MetricsPage, front: &Front) {
    let stats = front.backend.watches().stats();
    page.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Total number of watch streams.",
        stats.streams,
    );
    page.gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", stats.watchers);
}

fn network(page: &mut MetricsPage, metrics: &Metrics, me: u64) {
    let peers = metrics.peers();
    if peers.is_empty() {
        return;
    }
    let counters: [(&str, &str, &str, PeerCount); 5] = [
        (
            "etcd_network_peer_received_failures_total",
            "Frames from a peer that could not be read.",
            "From",
            |peer| &peer.received_failures,
        ),
        (
            "quorate_peer_saved_bytes_total",
            "Bytes that compression saved in messages to peers.",
            "To",
            |peer| &peer.saved_bytes,
        ),
        (
            "etcd_network_peer_sent_bytes_total",
            "The total number of bytes sent to peers.",
            "To",
            |peer| &peer.sent_bytes,
        ),
        (
            "etcd_network_peer_received_bytes_total",
            "The total number of bytes received from peers.",
            "From",
            |peer| &peer.received_bytes,
        ),
        (
            "etcd_network_peer_sent_failures_total",
            "The total number of send failures to peers.",
            "To",
            |peer| &peer.sent_failures,
        ),
    ];
    for (name, help, label, count) in counters {
        page.family(name, help, "counter");
        for (id, peer) in &peers {
            page.sample(name, &format!("{label}=\"{id:x}\""), count(peer).get());
        }
    }
    let name = "etcd_network_active_peers";
    page.family(name, "The current number of active peer connections.", "gauge");
    for (id, peer) in &peers {
        page.sample(name, &format!("Local=\"{me:x}\",Remote=\"{id:x}\""), peer.active.get());
    }
    let ratios: [(&str, &str, f64, PeerGauge); 3] = [
        (
            "quorate_peer_jitter_seconds",
            "Mean deviation of the round trips to a peer.",
            1e9,
            |peer| &peer.jitter_ns,
        ),
        (
            "quorate_peer_late_ratio",
            "Share of a peer's replies that are late enough to suggest packet loss.",
            1e6,
            |peer| &peer.late_ppm,
        ),
        (
            "quorate_peer_phi",
            "The failure detector's phi for a peer: above 8 the peer is down, with a chance of error of 1e-8.",
            1e3,
            |peer| &peer.phi_milli,
        ),
    ];
    for (name, help, unit, gauge) in ratios {
        page.family(name, help, "gauge");
        for (id, peer) in &peers {
            page.sample(name, &format!("To=\"{id:x}\""), value(gauge(peer), unit));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    page.family(name, "Round-Trip-Time histogram between peers.", "histogram");
    for (id, peer) in &peers {
        page.histogram(name, &format!("To=\"{id:x}\""), &peer.round_trip_seconds);
    }
}

/// Writes the use of each limit, and the requests that wait at it.
fn admission(page: &mut MetricsPage, front: &Front) {
    let loads = front.loads();
    let name = "quorate_admitted";
    page.family(name, "Current use of each limit by clients.", "gauge");
    for (limit, load) in &loads {
        page.sample(name, &format!("limit=\"{limit}\""), load.used);
    }
    let name = "quorate_admission_waiting";
    page.family(name, "Requests that wait at each limit.", "gauge");
    for (limit, load) in &loads {
        page.sample(name, &format!("limit=\"{limit}\""), load.waiting);
    }
}

/// A gauge's value divided by `unit`.
fn value(gauge: &Gauge, unit: f64) -> f64 {
    f64::from(u32::try_from(gauge.get()).unwrap_or(u32::MAX)) / unit
}

/// Picks one of a peer's gauges.
type PeerGauge = fn(&PeerMetrics) -> &Gauge;

/// Picks one of a peer's counts.
type PeerCount = fn(&PeerMetrics) -> &Counter;

/// Writes a gauge of 1 whose label carries the information.
fn label(page: &mut MetricsPage, name: &str, help: &str, label: &str, value: &str) {
    page.family(name, help, "gauge").sample(name, &format!("{label}=\"{value}\""), 1);
}
