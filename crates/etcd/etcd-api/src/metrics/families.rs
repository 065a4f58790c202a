//! The families of etcd's API and of etcd's dashboards, which every kind of server reports.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use quorate_rpc::metrics::{MethodMetrics, Registry, TransportMetrics};

use super::{Counter, Gauge, Histogram, Labelled, PeerMetrics, families};
use quorate_etcd_common::methods::Method;

families! {
    /// The metrics of one member. Any thread may feed them.
    pub struct Metrics {
        /// Changes of leadership seen since the start, the first election included.
        "etcd_server_leader_changes_seen_total" leader_changes_seen: Counter;
        /// Times that this member, as the leader, was more than a heartbeat interval behind its timer.
        "etcd_server_heartbeat_send_failures_total" heartbeats_late: Counter;
        /// Proposals that wait for their answer.
        "etcd_server_proposals_pending" proposals_pending: Gauge;
        /// Proposals that were refused or abandoned.
        "etcd_server_proposals_failed_total" proposals_failed: Counter;
        /// Linearizable reads whose leader check failed.
        "etcd_server_read_indexes_failed_total" read_indexes_failed: Counter;
        /// Linearizable reads whose leader check took more than 500 ms.
        "etcd_server_slow_read_indexes_total" read_indexes_slow: Counter;
        /// Learner promotions requested at this member that succeeded.
        "etcd_server_learner_promote_successes" promotions: Counter;
        /// Learner promotions requested at this member that failed.
        "etcd_server_learner_promote_failures" promotions_failed: Labelled<Counter, 1> =
            Labelled::new(["Reason"], Counter::default);
        /// Client requests, by the API version that the client reports.
        "etcd_server_client_requests_total" client_requests: Labelled<Counter, 2> =
            Labelled::new(["type", "client_api_version"], Counter::default);
        /// Time from a read or a proposal to its answer.
        "etcd_server_request_duration_seconds" request_seconds: Labelled<Histogram, 2> =
            Labelled::new(["type", "success"], Histogram::of_latency);
        /// Time that a range took to read, without its leader check.
        "etcd_server_range_duration_seconds" range_seconds: Labelled<Histogram, 1> =
            Labelled::new(["success"], || Histogram::doubling(0.0001, 20));
        /// Time to apply a command: an equal share of the batch that it was applied in.
        "etcd_server_apply_duration_seconds" apply_seconds: Labelled<Histogram, 3> =
            Labelled::new(["version", "op", "success"], || Histogram::doubling(0.0001, 20));
        /// Batches of commands that took longer to apply than --warning-apply-duration.
        "etcd_server_slow_apply_total" applies_slow: Counter;
        /// Requests for /health that found the member healthy.
        "etcd_server_health_success" health_successes: Counter;
        /// Requests for /health that found a fault.
        "etcd_server_health_failures" health_failures: Counter;
        /// Whether a check of /livez or /readyz passed when it last ran: 1 or 0.
        "etcd_server_healthcheck" probe_results: Labelled<Gauge, 2> =
            Labelled::new(["type", "name"], Gauge::default);
        /// Checks of /livez and /readyz that ran.
        "etcd_server_healthchecks_total" probes: Labelled<Counter, 3> =
            Labelled::new(["type", "name", "status"], Counter::default);
        /// Time of each sync of the log.
        "etcd_disk_wal_fsync_duration_seconds" wal_fsync_seconds: Histogram = Histogram::of_latency();
        /// Time of each write to the log, without its sync.
        "etcd_disk_wal_write_duration_seconds" wal_write_seconds: Histogram =
            Histogram::doubling(0.001, 14);
        /// Bytes written to the log.
        "etcd_disk_wal_write_bytes_total" wal_write_bytes: Gauge;
        /// Time to apply a batch and commit it to the state, which is not synced for it.
        "etcd_disk_backend_commit_duration_seconds" backend_commit_seconds: Histogram =
            Histogram::doubling(0.001, 14);
        /// Time of each checkpoint: the sync of the state that lets the log be truncated.
        "etcd_snap_fsync_duration_seconds" checkpoint_seconds: Histogram =
            Histogram::doubling(0.001, 14);
        /// Time to stream a whole snapshot to a client.
        "etcd_disk_backend_snapshot_duration_seconds" client_snapshot_seconds: Histogram =
            Histogram::doubling(0.01, 17);
        /// Whether the state file is being defragmented: 1 or 0.
        "etcd_disk_defrag_inflight" defragmenting: Gauge;
        /// Time of each defragmentation; requests are served meanwhile.
        "etcd_disk_backend_defrag_duration_seconds" defragment_seconds: Histogram =
            Histogram::doubling(0.1, 13);
        /// Puts applied, inside transactions too.
        "etcd_mvcc_put_total" puts: Counter;
        /// Bytes of the keys and values that were put.
        "etcd_debugging_mvcc_total_put_size_in_bytes" put_bytes: Gauge;
        /// Deletions of a key or a range that were applied, inside transactions too.
        "etcd_mvcc_delete_total" deletes: Counter;
        /// Requests that made several comparisons, or several reads and writes, in one step.
        "etcd_mvcc_txn_total" txns: Counter;
        /// Time to hash the whole state for a client.
        "etcd_mvcc_hash_duration_seconds" hash_seconds: Histogram =
            Histogram::doubling(0.01, 15);
        /// Time to hash the history up to a revision for a client.
        "etcd_mvcc_hash_rev_duration_seconds" hash_kv_seconds: Histogram =
            Histogram::doubling(0.01, 15);
        /// Views of the state that were open at its last change.
        "etcd_mvcc_db_open_read_transactions" views_held: Gauge;
        /// Client snapshots and streamed ranges that were cancelled because they pinned too much space.
        "quorate_state_views_taken_back_total" views_taken_back: Counter;
        /// Versions of keys that were removed after compactions.
        "etcd_debugging_mvcc_db_compaction_keys_total" purged_versions: Counter;
        /// Unix time at which the last compaction finished; 0 before the first.
        "etcd_debugging_mvcc_db_compaction_last" purged_at: Gauge;
        /// Time of each step of purging compacted versions; writes wait for it.
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" purge_step_ms: Histogram =
            Histogram::doubling(1.0, 13).in_milliseconds();
        /// Time from a compaction until all compacted versions are purged.
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" purge_ms: Histogram =
            Histogram::doubling(100.0, 14).in_milliseconds();
        /// Events sent to watchers.
        "etcd_debugging_mvcc_events_total" watch_events: Counter;
        /// Events in responses that are built and not yet sent.
        "etcd_debugging_mvcc_pending_events_total" watch_events_pending: Gauge;
        /// Watchers that were catching up from history when their stream last sent.
        "etcd_debugging_mvcc_slow_watcher_total" watchers_behind: Gauge;
        /// Leases granted.
        "etcd_debugging_lease_granted_total" leases_granted: Counter;
        /// Times to live of the leases granted, in seconds.
        "etcd_debugging_lease_ttl_total" lease_ttl_seconds: Histogram =
            Histogram::doubling(1.0, 24);
        /// Leases revoked, expired ones included.
        "etcd_debugging_lease_revoked_total" leases_revoked: Counter;
        /// Leases that expired while this member was the leader.
        "etcd_debugging_server_lease_expired_total" leases_expired: Counter;
        /// Leases renewed while this member was the leader.
        "etcd_debugging_lease_renewed_total" leases_renewed: Counter;
        /// Leases that exist.
        "quorate_leases" leases: Gauge;
        /// Streams of watches and lease renewals that this member ended with an error.
        "etcd_network_server_stream_failures_total" stream_failures: Labelled<Counter, 2> =
            Labelled::new(["Type", "API"], Counter::default);
        /// Times that the connection to a member was lost.
        "etcd_network_disconnected_peers_total" peers_lost: Labelled<Counter, 2> =
            Labelled::new(["Local", "Remote"], Counter::default);
        /// Snapshots being sent to a member.
        "etcd_network_snapshot_send_inflights_total" snapshots_sending: Labelled<Gauge, 1> =
            Labelled::new(["To"], Gauge::default);
        /// Snapshots that a member received completely.
        "etcd_network_snapshot_send_success" snapshots_sent: Labelled<Counter, 1> =
            Labelled::new(["To"], Counter::default);
        /// Snapshot transfers to a member that failed.
        "etcd_network_snapshot_send_failures" snapshots_unsent: Labelled<Counter, 1> =
            Labelled::new(["To"], Counter::default);
        /// Time to send a whole snapshot to a member.
        "etcd_network_snapshot_send_total_duration_seconds" snapshot_send_seconds: Labelled<Histogram, 1> =
            Labelled::new(["To"], || Histogram::doubling(0.1, 10));
        /// Snapshots being received from a member.
        "etcd_network_snapshot_receive_inflights_total" snapshots_receiving: Labelled<Gauge, 1> =
            Labelled::new(["From"], Gauge::default);
        /// Snapshots received completely.
        "etcd_network_snapshot_receive_success" snapshots_received: Labelled<Counter, 1> =
            Labelled::new(["From"], Counter::default);
        /// Snapshot transfers from a member that failed.
        "etcd_network_snapshot_receive_failures" snapshots_unreceived: Labelled<Counter, 1> =
            Labelled::new(["From"], Counter::default);
        /// Time to receive a whole snapshot from a member.
        "etcd_network_snapshot_receive_total_duration_seconds" snapshot_receive_seconds: Labelled<Histogram, 1> =
            Labelled::new(["From"], || Histogram::doubling(0.1, 10));
        /// Time to receive a whole snapshot into a file, from any member.
        "etcd_snap_db_save_total_duration_seconds" snapshot_save_seconds: Histogram =
            Histogram::doubling(0.1, 10);
        /// Whether a received snapshot is being installed: 1 or 0.
        "etcd_server_snapshot_apply_in_progress_total" snapshots_installing: Gauge;
        /// Time to make a received snapshot the durable state.
        "etcd_snap_db_fsync_duration_seconds" snapshot_install_seconds: Histogram =
            Histogram::doubling(0.001, 14);
        /// Requests for /metrics that are being answered.
        "promhttp_metric_handler_requests_in_flight" scrapes_open: Gauge;
        /// Requests for /metrics, by HTTP status.
        "promhttp_metric_handler_requests_total" scrapes: Labelled<Counter, 1> =
            Labelled::new(["code"], Counter::default);
        ..
        /// The families that other subsystems declare.
        pub registry: Registry;
        /// The metrics of the client port.
        pub transport: TransportMetrics = transport_with_methods();
        /// The subsystems of this process, which report its health.
        pub subsystems: quorate_duties::SubsystemRegistry;
        pub(crate) isolation: crate::isolation_cache::IsolationCache;
        /// This member's signature suite; `None`: it signs nothing.
        pub evidence: Mutex<Option<&'static str>>;
        /// The reads that are part of a write or a transaction.
        pub(crate) inner_ranges: Counter;
        pub(crate) peers: Mutex<BTreeMap<u64, Arc<PeerMetrics>>>;
        pub(super) tls_ports: super::tls::Ports;
        pub(super) peer_refusals: super::tls::PeerRefusals;
        pub(super) refused_peers: super::tls::RefusedPeers;
        /// The counters of etcd's methods, by method number.
        pub(super) methods: OnceLock<Vec<Arc<MethodMetrics>>>;
    }
}

/// Registers etcd's methods at once, so that their series exist before the first call.
fn transport_with_methods() -> TransportMetrics {
    let transport = TransportMetrics::default();
    transport.grpc.register(&Method::specs());
    transport
}
