//! A server's settings, already parsed. The command line, environment and configuration file are
//! read elsewhere.
//!
//! Names and defaults are etcd's (`etcd --help`), so that operators recognize their settings.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use quorate_etcd_api::{
    HttpAccess, Limits, auth::AuthSettings, metrics::Reporting, serve::ListenAddress,
};
pub use quorate_etcd_common::QUOTA_BYTES_DEFAULT;
use quorate_etcd_kv::{AutoCompaction, lessor::CHECKPOINT_INTERVAL_SECONDS};
use quorate_tls::Tls;

/// The settings of one server process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// This member's name: a key of `initial_cluster`.
    pub name: String,
    /// The directory of all durable data; created if it is missing.
    pub data_dir: PathBuf,
    /// Where clients are served.
    pub listen_client: Vec<ListenAddress>,
    /// Where everything but gRPC is served; none: at `listen_client`.
    pub listen_client_http: Vec<ListenAddress>,
    /// Where clients are also served once an extension opens these addresses.
    pub listen_takeover: Vec<ListenAddress>,
    /// What is served over plain HTTP, and to whom.
    pub http: HttpAccess,
    /// Where only metrics and health are served.
    pub listen_metrics: Vec<ListenAddress>,
    /// The URLs advertised to clients.
    pub advertise_client_urls: Vec<String>,
    /// Where peers are served: `IP:port` or `unix://PATH`.
    pub listen_peer: Vec<String>,
    /// Every member of the cluster: its name and its peer URLs (`http://host:port`). This member's
    /// own are the advertised ones; they decide its id.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Keeps clusters with the same addresses apart.
    pub initial_cluster_token: String,
    /// This member was added to a running cluster, and learns its id from the other members.
    pub joins: bool,
    /// `--initial-cluster-state` is `existing`, at this start or a later one, so the member needs
    /// no token.
    pub is_added: bool,
    /// The feature level to which a new cluster rises by itself, once all its initial members
    /// have connected and support it.
    pub new_cluster_level: u8,
    /// A cluster that has never had users gets `root`, and authentication.
    pub has_initial_auth: bool,
    /// After the permanent loss of a majority: makes a new one-member cluster from this directory
    /// (etcd: `--force-new-cluster`).
    pub forces_new_cluster: bool,
    /// The revisions that a forced cluster skips, with all history before them compacted; 0 keeps
    /// both. `None` chooses them by the time, and first sets the history aside.
    pub forced_bump_revisions: Option<u64>,
    /// The time of this start, in Unix milliseconds; 0 if it is unknown.
    pub started_at_ms: u64,
    /// The peers may lie, and what they send is screened (`--consensus accountable`).
    pub is_accountable: bool,
    /// The implementation of that mode; `None` in a program without the extension `accountable`.
    pub account_mode: Option<&'static crate::account::AccountMode>,
    /// A member with damaged files asks the others to replace it, and continues as the new member.
    /// Read by the program.
    pub replaces_damaged: bool,
    /// Describes a damaged file with which the member runs anyway, because the others cannot
    /// replace it. The member avoids leading, since a leader reads all of its state for snapshots.
    pub known_damage: Option<String>,
    /// TLS for clients at `https://` addresses. Read by the program.
    pub client_tls: Option<Arc<Tls>>,
    /// TLS clients must show a certificate.
    pub requires_client_certs: bool,
    /// TLS between members. Read by the program.
    pub peer_tls: Option<Arc<Tls>>,
    /// Compresses peer traffic where that saves bytes. Read by the program.
    pub compresses_for_peers: bool,
    /// Only connections whose recent round trips take at least this long are compressed.
    pub compressed_round_trip_min: Duration,
    /// Sends peer messages as HTTP requests with JSON bodies. Read by the program.
    pub speaks_http_to_peers: bool,
    /// The memory for the newest changes, once they are archived or a standby reads them.
    pub feed_buffer_bytes: usize,
    /// The protocol of sites, without which the member can be neither a parent nor a site.
    /// The assembly sets it.
    pub site_rules: Option<&'static quorate_etcd_kv::sites::SiteRules>,
    /// The names of the extensions that the program lacks. The member stops at their data.
    pub absent_extensions: Vec<&'static str>,
    /// The settings of the extensions.
    pub extensions: super::ExtensionConfigs,
    /// The most members that were added as learners (etcd: `--max-learners`).
    pub learners_max: usize,
    /// Members are added and removed only while a majority has been connected for some seconds, as
    /// by etcd's `--strict-reconfig-check`. A change that would cost the majority is refused in any
    /// case.
    pub changes_need_connections: bool,
    /// When members compare their hashes.
    pub corruption_checks: CorruptionChecks,
    /// The state's file is defragmented at the start if this many bytes of it are free; 0: never.
    pub start_defragment_bytes: u64,
    /// For tests: what one step of a rewrite copies, in bytes, and a file with nothing to give back
    /// is rewritten too.
    pub defragment_step_bytes: Option<usize>,
    /// Whether a file that a compaction has left mostly free is rewritten.
    pub defragments_unasked: bool,
    /// The log directory of the etcd whose data directory is taken over, if it was separate.
    pub etcd_wal_dir: Option<PathBuf>,
    /// The detail of metrics and log lines.
    pub reporting: Reporting,
    /// A leader answers linearizable reads alone for most of an election timeout after a write
    /// ([`Membership::lease_ms`]).
    ///
    /// [`Membership::lease_ms`]: quorate_raft::Membership::lease_ms
    pub read_leases: bool,
    /// How fast snapshots are sent to other members, all together; zero: no limit.
    pub snapshot_bytes_per_second: u64,
    /// The interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a follower waits for a heartbeat, at least.
    pub election_timeout: Duration,
    /// Shortens that wait while leaders are seldom silent.
    pub adaptive_timeout: bool,
    /// Idle groups stop sending heartbeats. Useful with many groups.
    pub quiesces: bool,
    /// How many applied entries accumulate before the log is compacted.
    pub snapshot_count: u64,
    /// How many entries compaction keeps for followers that lag a little.
    pub snapshot_catchup_entries: u64,
    /// State larger than this raises the NOSPACE alarm; 0 means [`QUOTA_BYTES_DEFAULT`].
    pub quota_backend_bytes: u64,
    /// The reserve of the disk.
    pub disk: super::DiskSettings,
    /// The largest request.
    pub max_request_bytes: u32,
    /// The most operations in one transaction.
    pub max_txn_ops: usize,
    /// How many threads serve clients; 0: one for each core.
    pub client_threads: usize,
    /// A limit on the memory that the process cannot read by itself.
    pub memory_limit_bytes: Option<usize>,
    /// The limits on clients.
    pub limits: Limits,
    /// Automatic compaction of old revisions.
    pub auto_compaction: AutoCompaction,
    /// A client's compaction stops at the retention in force (`--protect-retention`).
    pub protects_retention: bool,
    /// How long a request waits at a member that is catching up, before it is refused
    /// (`--wait-cluster-ready-timeout`).
    pub cluster_ready_wait: Duration,
    /// How often a leader checkpoints the remaining time of longer leases in the log, in whole
    /// seconds.
    pub lease_checkpoint_interval: Duration,
    /// The interval of progress notifications for idle watches that ask for them.
    pub watch_progress_notify_interval: Duration,
    /// How old a state serializable reads may see; zero: any.
    pub serializable_age_max: Duration,
    /// How clients authenticate.
    pub auth: AuthSettings,
    /// The version reported to clients, which parse it to detect features.
    pub reported_version: String,
    /// Identifies this build, for operators.
    pub build: String,
    /// The size of a log segment; `None`: the default.
    pub wal_segment_bytes: Option<u64>,
    /// The most committed payload that waits for the state machine, in bytes; `None`: the default.
    pub apply_bytes_max: Option<u64>,
    /// Limits of the key space that have no flag.
    pub store_limits: quorate_etcd_kv::StoreLimits,
    /// The bytes of applied writes in memory that trigger a checkpoint. A start replays at most
    /// four times as many, plus a few runs of entries.
    pub memtable_bytes: usize,
    /// The log-structured engines' cache, compaction and scrub.
    pub engine: super::EngineSettings,
    /// The shares of the caches in a limit on the process's memory.
    pub cache_budget: super::CacheBudget,
    /// Lower values for limits without a flag; `None`: the defaults.
    pub lower_limits: Option<super::LowerLimits>,
    /// How much memory the flight recorder takes, in bytes; 0: there is none.
    pub flight_recorder_bytes: usize,
    /// Never wait for the disk. Loses acknowledged writes in a power cut; for tests only.
    pub unsafe_no_fsync: bool,
    /// Guarantees broken on purpose, to test the checkers.
    #[cfg(feature = "mutants")]
    pub breaks: super::Breaks,
}

impl ServerConfig {
    /// How long a request may take (etcd: `ReqTimeout`).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The flag's quota in bytes, which [the cluster's](Self::quota_in_force) overrides.
    pub fn quota_flag_bytes(&self) -> u64 {
        match self.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        }
    }
}

/// The default of [`ServerConfig::feed_buffer_bytes`].
pub const FEED_BUFFER_BYTES_DEFAULT: usize = 64 << 20;

impl Default for ServerConfig {
    fn default() -> Self {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            name: "default".into(),
            data_dir: "default.etcd".into(),
            listen_client: vec![ListenAddress::Tcp(local(2379))],
            listen_client_http: Vec::new(),
            listen_takeover: Vec::new(),
            http: HttpAccess::default(),
            listen_metrics: Vec::new(),
            advertise_client_urls: vec!["http://localhost:2379".into()],
            listen_peer: vec![local(2380).to_string()],
            initial_cluster: BTreeMap::from([(
                "default".into(),
                vec!["http://localhost:2380".into()],
            )]),
            initial_cluster_token: "etcd-cluster".into(),
            joins: false,
            is_added: false,
            new_cluster_level: quorate_etcd_kv::COMMAND_VERSION,
            forces_new_cluster: false,
            forced_bump_revisions: None,
            started_at_ms: 0,
            has_initial_auth: false,
            is_accountable: false,
            account_mode: None,
            replaces_damaged: true,
            known_damage: None,
            client_tls: None,
            requires_client_certs: false,
            peer_tls: None,
            compresses_for_peers: true,
            compressed_round_trip_min: Duration::from_millis(10),
            speaks_http_to_peers: false,
            feed_buffer_bytes: FEED_BUFFER_BYTES_DEFAULT,
            extensions: super::ExtensionConfigs::default(),
            learners_max: 1,
            changes_need_connections: false,
            corruption_checks: CorruptionChecks::default(),
            start_defragment_bytes: 0,
            defragment_step_bytes: None,
            defragments_unasked: true,
            etcd_wal_dir: None,
            reporting: Reporting::default(),
            read_leases: false,
            snapshot_bytes_per_second: quorate_host::SNAPSHOT_BYTES_PER_SECOND,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            adaptive_timeout: true,
            quiesces: false,
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            quota_backend_bytes: 0,
            disk: super::DiskSettings::default(),
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            client_threads: 0,
            memory_limit_bytes: None,
            limits: Limits::default(),
            auto_compaction: AutoCompaction::Off,
            protects_retention: false,
            cluster_ready_wait: Duration::from_secs(5),
            lease_checkpoint_interval: Duration::from_secs(CHECKPOINT_INTERVAL_SECONDS.into()),
            watch_progress_notify_interval: Duration::from_mins(10),
            auth: AuthSettings::default(),
            serializable_age_max: Duration::ZERO,
            reported_version: "3.7.1".into(),
            build: env!("CARGO_PKG_VERSION").into(),
            wal_segment_bytes: None,
            apply_bytes_max: None,
            store_limits: quorate_etcd_kv::StoreLimits::default(),
            site_rules: None,
            absent_extensions: Vec::new(),
            memtable_bytes: quorate_storage::EngineConfig::default().memtable_bytes,
            engine: super::EngineSettings::default(),
            cache_budget: super::CacheBudget::UNLIMITED,
            lower_limits: None,
            flight_recorder_bytes: quorate_flight::RING_BYTES_DEFAULT,
            unsafe_no_fsync: false,
            #[cfg(feature = "mutants")]
            breaks: super::Breaks::default(),
        }
    }
}

/// When members compare their hashes. By default never, as in etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorruptionChecks {
    /// Once after the start (etcd: the feature gate `InitialCorruptCheck`).
    pub at_start: bool,
    /// How often a leader compares the whole history; zero: never (etcd: `--corrupt-check-time`).
    pub history_interval: Duration,
    /// How often it compares what the last compaction hashed; zero: never (etcd:
    /// `--compact-hash-check-time`).
    pub compaction_interval: Duration,
}
