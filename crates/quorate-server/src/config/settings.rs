//! What a server is told at its start, already parsed: the command line, environment and config file are read elsewhere.
//!
//! Names and defaults are etcd's (`etcd --help`), so that an operator finds his own settings again.

use std::{
    collections::BTreeMap, net::SocketAddr, num::NonZeroUsize, path::PathBuf, sync::Arc,
    time::Duration,
};

use quorate_etcd::{
    HttpAccess, Limits, auth::AuthSettings, metrics::Reporting, serve::ListenAddress,
};
use quorate_kv::lessor::CHECKPOINT_INTERVAL_SECONDS;
use quorate_tls::Tls;

/// The settings of one server process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// This member's name: a key of `initial_cluster`.
    pub name: String,
    /// Where everything durable lives; made if it is missing.
    pub data_dir: PathBuf,
    /// Where clients are served.
    pub listen_client: Vec<ListenAddress>,
    /// Where everything but gRPC is served; none: at `listen_client`.
    pub listen_client_http: Vec<ListenAddress>,
    /// What is served over plain HTTP, and to whom.
    pub http: HttpAccess,
    /// Where only metrics and health are told.
    pub listen_metrics: Vec<ListenAddress>,
    /// Where clients are told to come, as URLs.
    pub advertise_client_urls: Vec<String>,
    /// Where peers are served: `IP:port` or `unix://PATH`.
    pub listen_peer: Vec<String>,
    /// Every member of the cluster: its name and its peer URLs (`http://host:port`). This member's own are the advertised
    /// ones; they decide its id.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Keeps clusters with the same addresses apart.
    pub initial_cluster_token: String,
    /// The cluster runs, and this member was added to it: who it is the others say.
    pub joins: bool,
    /// A majority is lost for good: make a new cluster of this member alone of what the directory holds (etcd: `--force-new-cluster`).
    pub forces_new_cluster: bool,
    /// A member whose files are damaged asks the others to replace it, and goes on as the new one. For whoever starts the server.
    pub replaces_damaged: bool,
    /// A file of the member is known to be damaged, and it goes on all the same, since the others can't replace it: which, and how. It leads
    /// nobody if it can help it, for a leader reads all of its state for others.
    pub known_damage: Option<String>,
    /// What is spoken to clients at `https://` addresses. For whoever opens the sockets.
    pub client_tls: Option<Arc<Tls>>,
    /// Members speak under TLS. For whoever opens the sockets.
    pub peer_tls: Option<Arc<Tls>>,
    /// What is sent to other members is compressed where that saves something. For whoever opens the sockets.
    pub compresses_for_peers: bool,
    /// But only on connections whose round trips have lately taken so long.
    pub compressed_round_trip_min: Duration,
    /// What is sent to other members are HTTP requests with JSON bodies. For whoever opens the sockets.
    pub speaks_http_to_peers: bool,
    /// Backups that the member takes by itself. For whoever gives it threads.
    pub backups: BackupSchedule,
    /// How many members there may be that were added as learners (etcd: `--max-learners`).
    pub learners_max: usize,
    /// Members are added and removed only while a majority has been connected for some seconds, as by etcd's
    /// `--strict-reconfig-check`. A change that would cost the majority is refused in any case.
    pub changes_need_connections: bool,
    /// When members compare their hashes.
    pub corruption_checks: CorruptionChecks,
    /// The file of the state is rewritten after the start if so many bytes of it are free; 0: it is not.
    pub start_defragment_bytes: u64,
    /// For tests: what one step of a rewrite copies, in bytes, and a file with nothing to give back is rewritten too.
    pub defragment_step_bytes: Option<usize>,
    /// Whether a file that a compaction has left mostly free is rewritten.
    pub defragments_unasked: bool,
    /// Where the etcd whose data directory this may be had its log, if not in there.
    pub etcd_wal_dir: Option<PathBuf>,
    /// How much is told in metrics and in the log.
    pub reporting: Reporting,
    /// A leader answers linearizable reads alone for most of an election timeout after a write ([`Membership::lease_ms`]).
    ///
    /// [`Membership::lease_ms`]: quorate_raft::Membership::lease_ms
    pub read_leases: bool,
    /// How fast snapshots are sent to other members, all together; zero: no limit.
    pub snapshot_bytes_per_second: u64,
    /// How often a leader gives a sign of life.
    pub heartbeat_interval: Duration,
    /// How long a follower waits for one, at least.
    pub election_timeout: Duration,
    /// It waits for less while leaders are seldom silent.
    pub adaptive_timeout: bool,
    /// Groups in which nothing happens fall silent. Of use where there are many.
    pub quiesces: bool,
    /// How many applied entries pile up in the log before it is cut.
    pub snapshot_count: u64,
    /// How many entries are kept behind the cut, for followers that lag a little.
    pub snapshot_catchup_entries: u64,
    /// State larger than this raises the NOSPACE alarm; 0 means [`QUOTA_BYTES_DEFAULT`].
    pub quota_backend_bytes: u64,
    /// The largest request.
    pub max_request_bytes: u32,
    /// The most operations in one transaction.
    pub max_txn_ops: usize,
    /// How many threads serve clients; 0: one for each core.
    pub client_threads: usize,
    /// How much clients may take.
    pub limits: Limits,
    /// When old revisions are dropped without being asked.
    pub auto_compaction: AutoCompaction,
    /// How long a request waits at a member that is catching up, before it is refused
    /// (`--wait-cluster-ready-timeout`).
    pub cluster_ready_wait: Duration,
    /// How often a leader notes in the log how much time is left of a lease that has longer, in whole seconds.
    pub lease_checkpoint_interval: Duration,
    /// How often an idle watch that asked for it is told how far it is.
    pub watch_progress_notify_interval: Duration,
    /// How old a state serializable reads may see; zero: any.
    pub serializable_age_max: Duration,
    /// How clients prove who they are.
    pub auth: AuthSettings,
    /// The version told to clients; they parse it to learn what a server can do.
    pub reported_version: String,
    /// What tells this build from others, for operators.
    pub build: String,
    /// The size of a segment of the log; `None`: the usual one.
    pub wal_segment_bytes: Option<u64>,
    /// How much committed content may wait for the state machine, in bytes; `None`: as much as usual.
    pub apply_bytes_max: Option<u64>,
    /// Limits of the key space that have no flag.
    pub store_limits: quorate_kv::StoreLimits,
    /// So many bytes of applied writes wait in memory before a checkpoint begins. A start replays four times as many at most,
    /// and a few runs of entries.
    pub memtable_bytes: usize,
    /// Limits without a flag that are lower than the usual ones; `None`: none is.
    pub lower_limits: Option<super::LowerLimits>,
    /// How much memory the flight recorder takes, in bytes; 0: there is none.
    pub flight_recorder_bytes: usize,
    /// Never wait for the disk. Loses acknowledged writes in a power cut; for tests only.
    pub unsafe_no_fsync: bool,
    /// Promises broken on purpose. Only in builds that judge the judges.
    #[cfg(feature = "mutants")]
    pub breaks: super::Breaks,
}

impl ServerConfig {
    /// How long a request may take (etcd: `ReqTimeout`).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The most that the state may hold, in bytes.
    pub fn quota_bytes(&self) -> u64 {
        match self.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        }
    }
}

/// Where and when a member takes backups.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// `None`: it takes none.
    pub dir: Option<PathBuf>,
    /// From the end of one to the beginning of the next.
    pub interval: Duration,
    /// How many are kept.
    pub keep: NonZeroUsize,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        let keep = const { NonZeroUsize::new(24).unwrap() };
        Self { dir: None, interval: Duration::from_hours(1), keep }
    }
}

/// When old revisions are dropped without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never.
    Off,
    /// What is older than this.
    Periodic(Duration),
    /// All but this many latest revisions.
    Revision(i64),
}

/// The quota when none is set: etcd's 2 GiB.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

impl Default for ServerConfig {
    fn default() -> Self {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            name: "default".into(),
            data_dir: "default.etcd".into(),
            listen_client: vec![ListenAddress::Tcp(local(2379))],
            listen_client_http: Vec::new(),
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
            forces_new_cluster: false,
            replaces_damaged: true,
            known_damage: None,
            client_tls: None,
            peer_tls: None,
            compresses_for_peers: true,
            compressed_round_trip_min: Duration::from_millis(10),
            speaks_http_to_peers: false,
            backups: BackupSchedule::default(),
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
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            client_threads: 0,
            limits: Limits::default(),
            auto_compaction: AutoCompaction::Off,
            cluster_ready_wait: Duration::from_secs(5),
            lease_checkpoint_interval: Duration::from_secs(CHECKPOINT_INTERVAL_SECONDS.into()),
            watch_progress_notify_interval: Duration::from_mins(10),
            auth: AuthSettings::default(),
            serializable_age_max: Duration::ZERO,
            reported_version: "3.7.1".into(),
            build: env!("CARGO_PKG_VERSION").into(),
            wal_segment_bytes: None,
            apply_bytes_max: None,
            store_limits: quorate_kv::StoreLimits::default(),
            memtable_bytes: quorate_storage::EngineConfig::default().memtable_bytes,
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
    /// How often it compares what the last compaction hashed; zero: never (etcd: `--compact-hash-check-time`).
    pub compaction_interval: Duration,
}

/// How often it looks.
pub const TICK: Duration = Duration::from_millis(200);
