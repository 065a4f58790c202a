//! Every family that is fed while a member runs: one row each, whose comment is its help on the page.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_rpc::{
    metrics::{GrpcMetrics, MethodMetrics},
    sampling::RequestSampler,
};

use super::{Counter, Gauge, Histogram, Labelled, MetricsPage, PeerMetrics};
use crate::grpc::method::Method;

macro_rules! families {
    (@new $kind:ty) => { <$kind>::default() };
    (@new $kind:ty, $new:expr) => { $new };
    ($(#[doc = $help:literal] $name:literal $field:ident: $kind:ty $(= $new:expr)?;)*) => {
        /// The counters of one member. All parts may be fed from any thread, without a lock.
        #[derive(Debug)]
        pub struct Metrics {
            $(#[doc = $help] pub $field: $kind,)*
            /// Samples of the requests of all services.
            pub sampler: Arc<RequestSampler>,
            /// The subsystems of this process, which answer for its health.
            pub subsystems: quorate_duties::SubsystemRegistry,
            /// The suite that this member signs with; `None`: it signs nothing.
            pub evidence: Mutex<Option<&'static str>>,
            pub(super) peers: Mutex<BTreeMap<u64, Arc<PeerMetrics>>>,
            pub(super) tls_ports: super::tls::Ports,
            pub(super) peer_refusals: super::tls::PeerRefusals,
            pub(super) refused_peers: super::tls::RefusedPeers,
            pub(super) sections: super::sections::Sections,
            /// The calls of all services.
            pub(super) grpc: Arc<GrpcMetrics>,
            /// Those of etcd's methods, by their numbers.
            pub(super) methods: Vec<Arc<MethodMetrics>>,
        }

        impl Default for Metrics {
            fn default() -> Self {
                let grpc = Arc::<GrpcMetrics>::default();
                Self {
                    $($field: families!(@new $kind $(, $new)?),)*
                    sampler: Arc::default(),
                    subsystems: quorate_duties::SubsystemRegistry::default(),
                    evidence: Mutex::default(),
                    peers: Mutex::default(),
                    tls_ports: Mutex::default(),
                    peer_refusals: Mutex::default(),
                    refused_peers: Mutex::default(),
                    sections: super::sections::Sections::default(),
                    methods: grpc.register(&Method::specs()),
                    grpc,
                }
            }
        }

        impl Metrics {
            /// Writes the families of the table.
            pub(super) fn write(&self, page: &mut MetricsPage) {
                $(page.metric($name, $help.trim_start(), &self.$field);)*
            }
        }
    };
}

families! {
    /// Whether this is a build for tests that can break its promises: 1 or 0.
    "quorate_breakable" breakable: Gauge;
    /// 1 for the version of Quorate that runs, with its build id.
    "quorate_build_info" build: Labelled<Gauge, 1> = Labelled::new(["version"], Gauge::default);
    /// In accountable mode, the highest index that a majority has signed.
    "quorate_attested_index" attested_index: Gauge;
    /// In accountable mode, the proved misdeeds of present members.
    "quorate_proved_misdeeds" proved_misdeeds: Gauge;
    /// In accountable mode, refused messages and odd voting or timing, by peer and kind.
    "quorate_peer_anomalies_total" peer_anomalies: Labelled<Counter, 2> = Labelled::new(["peer", "kind"], Counter::default);
    /// Scheduled backups that were written and verified.
    "quorate_backups_total" backups: Counter;
    /// Scheduled backups that failed.
    "quorate_backup_failures_total" backup_failures: Counter;
    /// When the newest verified backup was taken; 0 if there is none.
    "quorate_backup_last_success_timestamp_seconds" backup_seconds: Gauge;
    /// The size of the newest backup since the start.
    "quorate_backup_last_size_bytes" backup_bytes: Gauge;
    /// Spans that the collector has taken.
    "quorate_trace_spans_exported_total" spans_exported: Counter;
    /// Spans that found their queue full, or that the collector did not take.
    "quorate_trace_spans_dropped_total" spans_dropped: Arc<Counter>;
    /// Changes of leadership seen since the start, the first election included.
    "etcd_server_leader_changes_seen_total" leader_changes_seen: Counter;
    /// Times that this member, as the leader, was more than a heartbeat interval behind its timer.
    "etcd_server_heartbeat_send_failures_total" heartbeats_late: Counter;
    /// Proposals that wait for their answer.
    "etcd_server_proposals_pending" proposals_pending: Gauge;
    /// Proposals that were refused or given up.
    "etcd_server_proposals_failed_total" proposals_failed: Counter;
    /// Linearizable reads whose leader check failed.
    "etcd_server_read_indexes_failed_total" read_indexes_failed: Counter;
    /// Linearizable reads whose leader check took more than 500 ms.
    "etcd_server_slow_read_indexes_total" read_indexes_slow: Counter;
    /// Entries and proposals of members that not all members can apply.
    "quorate_commands_refused_total" commands_refused: Counter;
    /// Messages of members that claimed a term too far ahead.
    "quorate_raft_term_jumps_total" term_jumps: Counter;
    /// Entries that each sync of the log made durable.
    "quorate_raft_batch_entries" batch_entries: Histogram = Histogram::doubling(1.0, 14);
    /// Content of the entries that each sync of the log made durable.
    "quorate_raft_batch_bytes" batch_bytes: Histogram = Histogram::doubling(256.0, 17);
    /// Learners that were given a vote by a request to this member.
    "etcd_server_learner_promote_successes" promotions: Counter;
    /// Requests to this member for a learner's vote that failed.
    "etcd_server_learner_promote_failures" promotions_failed: Labelled<Counter, 1> =
        Labelled::new(["Reason"], Counter::default);
    /// Calls of clients, by the version that they say to have.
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
    /// Time of each checkpoint: the sync of the state behind which the log may be cut.
    "etcd_snap_fsync_duration_seconds" checkpoint_seconds: Histogram =
        Histogram::doubling(0.001, 14);
    /// Time to stream a whole snapshot to a client.
    "etcd_disk_backend_snapshot_duration_seconds" client_snapshot_seconds: Histogram =
        Histogram::doubling(0.01, 17);
    /// Whether the file of the state is being rewritten: 1 or 0.
    "etcd_disk_defrag_inflight" defragmenting: Gauge;
    /// Bytes of keys and values that the rewrite in flight has copied, of about `etcd_mvcc_db_total_size_in_use_in_bytes`; 0 without one.
    "quorate_defrag_copied_bytes" defragment_copied_bytes: Gauge;
    /// Time of each rewrite of the file of the state; requests are served meanwhile.
    "etcd_disk_backend_defrag_duration_seconds" defragment_seconds: Histogram =
        Histogram::doubling(0.1, 13);
    /// Puts applied, inside transactions too.
    "etcd_mvcc_put_total" puts: Counter;
    /// Bytes of the keys and values that were put.
    "etcd_debugging_mvcc_total_put_size_in_bytes" put_bytes: Gauge;
    /// Keys deleted, inside transactions too.
    "etcd_mvcc_delete_total" deletes: Counter;
    /// Transactions applied.
    "etcd_mvcc_txn_total" txns: Counter;
    /// Time to hash the whole state for a client.
    "etcd_mvcc_hash_duration_seconds" hash_seconds: Histogram =
        Histogram::doubling(0.01, 15);
    /// Time to hash the history up to a revision for a client.
    "etcd_mvcc_hash_rev_duration_seconds" hash_kv_seconds: Histogram =
        Histogram::doubling(0.01, 15);
    /// Views of the state that were open at its last change.
    "etcd_mvcc_db_open_read_transactions" views_held: Gauge;
    /// Snapshots and streamed ranges of clients that were ended for the space they kept.
    "quorate_state_views_taken_back_total" views_taken_back: Counter;
    /// Versions of keys that were removed after compactions.
    "etcd_debugging_mvcc_db_compaction_keys_total" purged_versions: Counter;
    /// Unix time at which the last compaction was removed whole; 0 before the first.
    "etcd_debugging_mvcc_db_compaction_last" purged_at: Gauge;
    /// Time of each step of removing what a compaction left; writes wait for it.
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" purge_step_ms: Histogram =
        Histogram::doubling(1.0, 13).in_milliseconds();
    /// Time from a compaction until all that it left is removed.
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" purge_ms: Histogram =
        Histogram::doubling(100.0, 14).in_milliseconds();
    /// Events sent to watchers.
    "etcd_debugging_mvcc_events_total" watch_events: Counter;
    /// Events in responses that are made and not yet sent.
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
    /// Leases that ran out while this member led.
    "etcd_debugging_server_lease_expired_total" leases_expired: Counter;
    /// Leases renewed while this member led.
    "etcd_debugging_lease_renewed_total" leases_renewed: Counter;
    /// Bytes received from clients.
    "etcd_network_client_grpc_received_bytes_total" client_received_bytes: Arc<Counter>;
    /// Bytes sent to clients.
    "etcd_network_client_grpc_sent_bytes_total" client_sent_bytes: Arc<Counter>;
    /// Open connections of clients.
    "quorate_client_connections" connections: Arc<Gauge>;
    /// Connections that were closed because their address had too many.
    "quorate_client_connections_refused_total" connections_refused: Arc<Counter>;
    /// Connections that were closed or slowed down, and calls that were refused, at a limit that has no line to wait in.
    "quorate_limit_hits_total" limit_hits: Arc<Labelled<Counter, 1>> =
        Arc::new(Labelled::new(["limit"], Counter::default));
    /// Leases that exist.
    "quorate_leases" leases: Gauge;
    /// TLS handshakes of clients, by the group of their key exchange.
    "quorate_client_tls_handshakes_total" handshakes: Arc<Labelled<Counter, 1>> =
        Arc::new(Labelled::new(["group"], Counter::default));
    /// TLS handshakes of clients, by the algorithm of their certificate.
    "quorate_client_tls_certificates_total" client_certificates: Arc<Labelled<Counter, 1>> =
        Arc::new(Labelled::new(["algorithm"], Counter::default));
    /// Streams of watches and lease renewals that this member ended with an error.
    "etcd_network_server_stream_failures_total" stream_failures: Labelled<Counter, 2> =
        Labelled::new(["Type", "API"], Counter::default);
    /// Times that the connection to a member was lost.
    "etcd_network_disconnected_peers_total" peers_lost: Labelled<Counter, 2> =
        Labelled::new(["Local", "Remote"], Counter::default);
    /// Snapshots on their way to a member.
    "etcd_network_snapshot_send_inflights_total" snapshots_sending: Labelled<Gauge, 1> =
        Labelled::new(["To"], Gauge::default);
    /// Snapshots that a member received whole.
    "etcd_network_snapshot_send_success" snapshots_sent: Labelled<Counter, 1> =
        Labelled::new(["To"], Counter::default);
    /// Snapshots for a member that were given up.
    "etcd_network_snapshot_send_failures" snapshots_unsent: Labelled<Counter, 1> =
        Labelled::new(["To"], Counter::default);
    /// Time to send a whole snapshot to a member.
    "etcd_network_snapshot_send_total_duration_seconds" snapshot_send_seconds: Labelled<Histogram, 1> =
        Labelled::new(["To"], || Histogram::doubling(0.1, 10));
    /// Snapshots on their way from a member.
    "etcd_network_snapshot_receive_inflights_total" snapshots_receiving: Labelled<Gauge, 1> =
        Labelled::new(["From"], Gauge::default);
    /// Snapshots received whole.
    "etcd_network_snapshot_receive_success" snapshots_received: Labelled<Counter, 1> =
        Labelled::new(["From"], Counter::default);
    /// Snapshots from a member that were given up.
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
}
