//! The draft of the settings during parsing, and the checks that span several flags.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use quorate_cli_common::{
    datadir::{BFT_DIR, holds_member},
    flags::{initial_cluster, storage::CompactionMode, values},
    logging::LogConfig,
};
use quorate_etcd_api::{HttpAccess, Limits, auth::AuthSettings};
use quorate_etcd_server::{AutoCompaction, ExtensionConfigs, ServerConfig};
use quorate_net::Limits as PeerLimits;
use quorate_sorted::SharedSort;
use quorate_tls::Policy;

use super::{
    Settings, consensus::ConsensusDraft, effective::Origins, tls::TlsDraft, upkeep::UpkeepDraft,
};
use crate::{consensus::SigningKeys, discovery::Discovery, traces::OtelVariables};

/// The longest election timeout, in milliseconds (etcd's limit).
const ELECTION_MS_MAX: u64 = 50_000;
/// The election timeout spans at least this many heartbeats (etcd's limit).
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// The shortest interval between watch progress notifications (etcd's limit).
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A generous bound on a frame's bytes besides one request: the command envelope, the entry header
/// and the message's fields.
const FRAME_OVERHEAD_BYTES: usize = 64 << 10;

/// The values parsed so far; all others have their defaults.
#[derive(Debug)]
pub struct Draft {
    /// The values of the extensions' flags.
    pub extensions: ExtensionConfigs,
    pub(super) given: BTreeSet<&'static str>,
    pub(super) warnings: Vec<String>,
    /// Errors at a first start; warnings once the data directory holds a member.
    pub(super) first_start_errors: Vec<String>,
    pub(super) name: String,
    pub(super) data_dir: String,
    pub(super) listen_client_urls: Vec<String>,
    pub(super) listen_client_http_urls: Vec<String>,
    /// The client URLs that an extension opens later.
    pub listen_takeover_urls: Vec<String>,
    pub(super) http: HttpAccess,
    pub(super) origins: Origins,
    pub(super) limits: Limits,
    pub(super) listen_metrics_urls: Vec<String>,
    pub(super) advertise_client_urls: Vec<String>,
    pub(super) listen_peer_urls: Vec<String>,
    pub(super) initial_advertise_peer_urls: Vec<String>,
    pub(super) initial_cluster: BTreeMap<String, Vec<String>>,
    /// The peers that the process joins without becoming a member.
    pub join_urls: Vec<String>,
    pub(super) initial_cluster_token: String,
    /// Whether `--initial-cluster-state` is `existing`.
    pub(super) existing: bool,
    pub(super) has_initial_auth: bool,
    pub(super) has_initial_tikv_auth: bool,
    pub(super) forces_new_cluster: bool,
    pub(super) forced_bump_revisions: Option<u64>,
    pub(super) replaces_damaged: bool,
    pub(super) compresses_for_peers: bool,
    pub(super) compressed_round_trip_min: Duration,
    pub(super) speaks_http_to_peers: bool,
    /// The memory of the feed of changes, which only extensions read.
    pub feed_buffer_bytes: usize,
    pub(super) learners_max: usize,
    pub(super) upkeep: UpkeepDraft,
    pub(super) discovery: Discovery,
    pub(super) read_leases: bool,
    pub(super) snapshot_bytes_per_second: u64,
    pub(super) disk_reserve_bytes: Option<u64>,
    pub(super) heartbeat_ms: u64,
    pub(super) election_ms: u64,
    pub(super) adaptive_timeout: bool,
    pub(super) snapshot_count: u64,
    pub(super) snapshot_catchup_entries: u64,
    pub(super) quota_backend_bytes: i64,
    pub(super) max_request_bytes: u32,
    pub(super) max_txn_ops: usize,
    pub(super) client_threads: usize,
    pub(super) memory_limit_bytes: Option<usize>,
    pub(super) compaction_mode: CompactionMode,
    pub(super) compaction_retention: String,
    pub(super) protects_retention: bool,
    pub(super) progress_interval: Duration,
    pub(super) auth: AuthSettings,
    pub(super) serializable_age_max: Duration,
    pub(super) cluster_ready_wait: Duration,
    pub(super) reported_version: String,
    pub(super) flight_recorder_bytes: usize,
    pub(super) memtable_bytes: usize,
    pub(super) engine: quorate_etcd_member::EngineSettings,
    pub(super) unsafe_no_fsync: bool,
    #[cfg(feature = "mutants")]
    pub(super) breaks: quorate_etcd_server::Breaks,
    pub(super) consensus: ConsensusDraft,
    pub(super) client_tls: TlsDraft,
    pub(super) peer_tls: TlsDraft,
    pub(super) tls_policy: Policy,
    pub(super) self_signed_years: u16,
    pub(super) log: LogConfig,
}

impl Default for Draft {
    fn default() -> Self {
        let server = ServerConfig::default();
        let url = |port| vec![format!("http://localhost:{port}")];
        Self {
            extensions: ExtensionConfigs::default(),
            given: BTreeSet::new(),
            warnings: Vec::new(),
            first_start_errors: Vec::new(),
            name: server.name,
            data_dir: String::new(),
            listen_client_urls: url(2379),
            listen_client_http_urls: Vec::new(),
            listen_takeover_urls: Vec::new(),
            http: server.http,
            origins: Origins::default(),
            limits: server.limits,
            listen_metrics_urls: Vec::new(),
            advertise_client_urls: url(2379),
            listen_peer_urls: url(2380),
            initial_advertise_peer_urls: url(2380),
            initial_cluster: BTreeMap::new(),
            join_urls: Vec::new(),
            initial_cluster_token: server.initial_cluster_token,
            existing: false,
            has_initial_auth: false,
            has_initial_tikv_auth: false,
            forces_new_cluster: false,
            forced_bump_revisions: None,
            replaces_damaged: server.replaces_damaged,
            compresses_for_peers: server.compresses_for_peers,
            compressed_round_trip_min: server.compressed_round_trip_min,
            speaks_http_to_peers: server.speaks_http_to_peers,
            feed_buffer_bytes: server.feed_buffer_bytes,
            learners_max: server.learners_max,
            upkeep: UpkeepDraft::default(),
            discovery: Discovery::default(),
            read_leases: server.read_leases,
            snapshot_bytes_per_second: server.snapshot_bytes_per_second,
            disk_reserve_bytes: None,
            adaptive_timeout: server.adaptive_timeout,
            heartbeat_ms: 100,
            election_ms: 1000,
            snapshot_count: server.snapshot_count,
            snapshot_catchup_entries: server.snapshot_catchup_entries,
            quota_backend_bytes: 0,
            max_request_bytes: server.max_request_bytes,
            max_txn_ops: server.max_txn_ops,
            client_threads: server.client_threads,
            memory_limit_bytes: server.memory_limit_bytes,
            compaction_mode: CompactionMode::Periodic,
            compaction_retention: "0".to_owned(),
            protects_retention: server.protects_retention,
            cluster_ready_wait: server.cluster_ready_wait,
            progress_interval: server.watch_progress_notify_interval,
            auth: server.auth,
            serializable_age_max: server.serializable_age_max,
            reported_version: server.reported_version,
            flight_recorder_bytes: server.flight_recorder_bytes,
            memtable_bytes: server.memtable_bytes,
            engine: server.engine.clone(),
            unsafe_no_fsync: false,
            #[cfg(feature = "mutants")]
            breaks: quorate_etcd_server::Breaks::default(),
            consensus: ConsensusDraft::default(),
            client_tls: TlsDraft::default(),
            peer_tls: TlsDraft::default(),
            tls_policy: Policy::default(),
            self_signed_years: 1,
            log: LogConfig::default(),
        }
    }
}

impl Draft {
    /// Runs the checks that span several flags, and builds the settings.
    ///
    /// # Errors
    /// A message that names the flags and their values.
    pub(super) fn finish(mut self, otel: OtelVariables) -> Result<Settings, String> {
        self.check_times()?;
        self.check_sizes()?;
        self.log.check()?;
        if !self.join_urls.is_empty() {
            // Packaged configuration files have this key.
            self.initial_cluster.clear();
        }
        let mode = self.mode();
        let process_features = self.process_features();
        self.discovery.check(!self.initial_cluster.is_empty())?;
        if self.given.contains("listen-client-urls")
            && !self.given.contains("advertise-client-urls")
        {
            return Err(
                "--advertise-client-urls is required when --listen-client-urls is set".to_owned()
            );
        }
        let has_flag = |flag: &str| {
            self.given.contains(flag) || self.given.contains(&*format!("experimental-{flag}"))
        };
        let traces = otel.apply(&mut self.upkeep.reporting.traces, has_flag, &mut self.warnings);
        let data_dir = self.data_dir();
        let signing_keys = self.signing_keys()?;
        self.upkeep.reporting.evidence = signing_keys.as_ref().map(SigningKeys::evidence);
        let tls = self.tls(&data_dir)?;
        let requires_client_certs =
            tls.client.as_ref().is_some_and(|plan| plan.config.requires_client_cert);
        let was_used = holds_member(&data_dir);
        let is_first_start = !was_used && !data_dir.join(BFT_DIR).exists();
        if is_first_start && !self.first_start_errors.is_empty() {
            return Err(self.first_start_errors.join("\n"));
        }
        self.warnings.append(&mut self.first_start_errors);
        let joins = self.existing && !was_used;
        let auto_compaction = self.auto_compaction()?;
        let initial_cluster = initial_cluster::checked(
            &self.name,
            &self.initial_advertise_peer_urls,
            &self.initial_cluster,
            was_used,
        )?;
        let listen = |flag, urls| addresses(flag, urls, values::client_address);
        let listen_client = listen("--listen-client-urls", &self.listen_client_urls)?;
        let listen_client_http =
            listen("--listen-client-http-urls", &self.listen_client_http_urls)?;
        let listen_metrics = listen("--listen-metrics-urls", &self.listen_metrics_urls)?;
        let mut http = self.http;
        let own_urls = self.advertise_client_urls.iter().chain(&self.initial_advertise_peer_urls);
        http.web.own_urls = own_urls.cloned().collect();
        let server = ServerConfig {
            build: crate::version::build(),
            data_dir,
            listen_client,
            listen_client_http,
            listen_takeover: listen("--listen-takeover-urls", &self.listen_takeover_urls)?,
            http,
            listen_metrics,
            advertise_client_urls: self.advertise_client_urls,
            listen_peer: addresses(
                "--listen-peer-urls",
                &self.listen_peer_urls,
                values::peer_address,
            )?,
            initial_cluster,
            joins,
            is_added: self.existing,
            new_cluster_level: quorate_etcd_kv::COMMAND_VERSION,
            // Its extension sets it.
            is_accountable: false,
            account_mode: None,
            has_initial_auth: self.has_initial_auth,
            forces_new_cluster: self.forces_new_cluster,
            forced_bump_revisions: self.forced_bump_revisions,
            started_at_ms: 0,
            replaces_damaged: self.replaces_damaged,
            known_damage: None,
            client_tls: None,
            requires_client_certs,
            peer_tls: None,
            compresses_for_peers: self.compresses_for_peers,
            compressed_round_trip_min: self.compressed_round_trip_min,
            speaks_http_to_peers: self.speaks_http_to_peers,
            feed_buffer_bytes: self.feed_buffer_bytes,
            extensions: self.extensions,
            learners_max: self.learners_max,
            changes_need_connections: self.upkeep.changes_need_connections,
            corruption_checks: self.upkeep.corruption_checks(),
            start_defragment_bytes: self.upkeep.start_defragment_bytes,
            defragments_unasked: self.upkeep.defragments_unasked,
            etcd_wal_dir: self.upkeep.etcd_wal_dir.clone(),
            reporting: self.upkeep.reporting,
            read_leases: self.read_leases,
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            disk: quorate_etcd_server::DiskSettings {
                reserve_bytes: self.disk_reserve_bytes,
                ..Default::default()
            },
            adaptive_timeout: self.adaptive_timeout,
            quiesces: false,
            initial_cluster_token: self.initial_cluster_token,
            heartbeat_interval: Duration::from_millis(self.heartbeat_ms),
            election_timeout: Duration::from_millis(self.election_ms),
            snapshot_count: self.snapshot_count,
            snapshot_catchup_entries: self.snapshot_catchup_entries,
            // A negative quota switches the limit off, as in etcd.
            quota_backend_bytes: u64::try_from(self.quota_backend_bytes).unwrap_or(u64::MAX),
            max_request_bytes: self.max_request_bytes,
            max_txn_ops: self.max_txn_ops,
            client_threads: self.client_threads,
            memory_limit_bytes: self.memory_limit_bytes,
            limits: self.limits,
            auto_compaction,
            protects_retention: self.protects_retention,
            cluster_ready_wait: self.cluster_ready_wait,
            lease_checkpoint_interval: ServerConfig::default().lease_checkpoint_interval,
            watch_progress_notify_interval: self.progress_interval,
            auth: AuthSettings {
                client_cert_auth: self.client_tls.requires_client_cert,
                ..self.auth
            },
            serializable_age_max: self.serializable_age_max,
            reported_version: self.reported_version,
            wal_segment_bytes: None,
            apply_bytes_max: None,
            defragment_step_bytes: None,
            store_limits: quorate_etcd_kv::StoreLimits::default(),
            site_rules: None,
            absent_extensions: super::added::get().absent.iter().map(|(name, _)| *name).collect(),
            memtable_bytes: self.memtable_bytes,
            engine: self.engine.clone(),
            cache_budget: quorate_etcd_member::CacheBudget::UNLIMITED,
            lower_limits: None,
            flight_recorder_bytes: self.flight_recorder_bytes,
            unsafe_no_fsync: self.unsafe_no_fsync,
            #[cfg(feature = "mutants")]
            breaks: self.breaks,
            name: self.name,
        };
        let mut settings = Settings {
            effective: self.origins.in_force(&server),
            server,
            join_urls: self.join_urls,
            listen_peer_urls: self.listen_peer_urls,
            demo_disk: None,
            tls,
            tls_policy: self.tls_policy,
            consensus: self.consensus.mode,
            signing_keys,
            given: self.given,
            log: self.log,
            discovery: if was_used { Discovery::default() } else { self.discovery },
            traces,
            warnings: self.warnings,
        };
        (super::added::get().finish)(&mut settings)?;
        // Only now do the settings show which features the extensions enable.
        super::table::auth::check_initial_auth(&settings.server, self.has_initial_tikv_auth, mode)?;
        settings.server.features().union(process_features).check().map_err(|it| it.to_string())?;
        settings.warnings.extend(mode.check_flags(&self.origins)?);
        Ok(settings)
    }

    fn check_times(&mut self) -> Result<(), String> {
        let heartbeat = self.heartbeat_ms;
        let election = self.election_ms;
        if heartbeat == 0 {
            return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
        }
        if election < heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) {
            return Err(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > ELECTION_MS_MAX {
            return Err(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
            ));
        }
        if self.progress_interval < PROGRESS_INTERVAL_MIN {
            self.warnings.push(format!(
                "--watch-progress-notify-interval[{:?}] is raised to {PROGRESS_INTERVAL_MIN:?}",
                self.progress_interval
            ));
            self.progress_interval = PROGRESS_INTERVAL_MIN;
        }
        Ok(())
    }

    /// A client request must fit into one peer frame: a larger entry could not be replicated, and
    /// would block all later ones. The frame limit is the same on all members, whatever their
    /// flags.
    fn check_sizes(&self) -> Result<(), String> {
        let request = self.max_request_bytes as usize;
        let largest = request_bytes_max();
        if request > largest {
            return Err(format!(
                "--max-request-bytes[{request}] should be at most {largest}: members send each other no more than {} bytes at a time",
                PeerLimits::default().frame_bytes_max
            ));
        }
        let held = self.limits.client_bytes_max;
        let least = 4 * request;
        if held < least {
            return Err(format!(
                "--max-client-bytes[{held}] should be at least {least}, four times --max-request-bytes: one request would close its connection"
            ));
        }
        Ok(())
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        if self.data_dir.is_empty() {
            PathBuf::from(format!("{}.etcd", self.name))
        } else {
            PathBuf::from(&self.data_dir)
        }
    }

    fn auto_compaction(&self) -> Result<AutoCompaction, String> {
        let text = self.compaction_retention.as_str();
        self.compaction_mode.with_retention(text).map_err(|problem| {
            format!("invalid value {text:?} for --auto-compaction-retention: {problem}")
        })
    }
}

/// The largest request that fits into a peer frame, together with its overhead.
pub(super) fn request_bytes_max() -> usize {
    PeerLimits::default().frame_bytes_max - FRAME_OVERHEAD_BYTES
}

fn addresses<T>(
    flag: &str,
    urls: &[String],
    read: fn(&str) -> Result<T, values::ValueError>,
) -> Result<Vec<T>, String> {
    let address = |url: &String| {
        read(url).map_err(|problem| format!("invalid value {url:?} for {flag}: {problem}"))
    };
    // A wildcard takes IPv6 too, unless an IPv6 listener has its port already.
    let shares_ipv6_port = |url: &str| {
        let wildcard = url.split_once("//0.0.0.0:").or_else(|| url.split_once("//:"));
        wildcard.is_some_and(|(_, port)| urls.iter().any(|it| it.ends_with(&format!("]:{port}"))))
    };
    let mut in_binding_order: Vec<_> = urls.iter().collect();
    in_binding_order.shared_sort_by_key(|url| shares_ipv6_port(url));
    in_binding_order.into_iter().map(address).collect()
}
