//! Starts a member: opens and checks the data directory, and assembles the sides around the key
//! space.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::Mutex;
use quorate_engine::Engine;
use quorate_etcd_api::{Division, feed::Feed, metrics::Metrics, watches::Watches};
use quorate_etcd_disk::state;
use quorate_etcd_kv::{
    Applied, COMMAND_VERSION, COMMAND_VERSION_FIRST, Command, Lessor, Store, StoreLimits,
    feed::FeedPosition,
};
use quorate_etcd_member::{
    Bug, ServerConfig,
    account::{Account, AccountMode, AccountedMember, OpenAccount},
};
use quorate_host::{
    AlreadyBootstrapped, DataDirError, Env, HostBuilder, HostConfig, Identity, LogLoop, OldCopy,
    OldCopyGuard, OpenState, Parts, Pending, RaftLoop, Replica, SYSTEM_GROUP, StartError,
    StateMachine, nanoseconds,
};
use quorate_node::{CommandPort, GroupConfig, NodeConfig, StateLogMismatch};
use quorate_raft::{Config, NodeId, RecoverError, SnapshotMeta};
use quorate_storage::{EngineConfig, WalConfig, snapshot::CHUNK_BYTES};

use crate::apply::{ApplyLoop, KvMachine};
use crate::directories;
use crate::extensions::{self, MissingExtension};
use crate::handle::Handle;
use crate::leader_tasks::LeaderTasks;
use crate::metrics::MetricsObserver;
use crate::readiness;
use crate::shared::{
    AuthIndex, Calls, CompactionHashes, Connections, Defragments, HealthChecks, NewestReader,
    Published, Readiness, Shared, SharedKeyCount, Sizes,
};

/// A server whose sides wait to be driven.
#[derive(Debug)]
pub struct Started {
    /// The entry point for clients and peers.
    pub handle: Handle,
    /// The Raft side.
    pub raft: RaftLoop,
    /// The log side.
    pub log: LogLoop,
    /// The apply side.
    pub apply: ApplyLoop,
    /// The periodic tasks.
    pub tasks: LeaderTasks,
}

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerStartError {
    /// The host cannot open or recover the data directory.
    #[error(transparent)]
    Host(StartError),
    /// The files of the key space cannot be opened.
    #[error(transparent)]
    DataDir(DataDirError),
    /// The group knows this member with another data directory.
    #[error(transparent)]
    AlreadyBootstrapped(AlreadyBootstrapped),
    /// The directory is an [`OldCopy`], or its generations cannot be read.
    #[error(transparent)]
    Generations(anyhow::Error),
    /// The key space cannot be opened.
    #[error("open the state")]
    OpenState(#[source] quorate_etcd_kv::Error),
    /// The revision of a forced cluster cannot be bumped.
    #[error("skip the revisions that the lost members may have given out")]
    BumpRevision(#[source] anyhow::Error),
    /// The size of the key space cannot be determined.
    #[error("measure the state")]
    MeasureState(#[source] quorate_etcd_kv::Error),
    /// The members' directories cannot be read.
    #[error("read the members")]
    ReadMembers(#[source] quorate_etcd_kv::ReadError),
    /// The records of accountable mode cannot be read.
    #[error("read the hash chain")]
    ReadChain(#[source] anyhow::Error),
    /// A parent or a site was started in accountable mode.
    #[error("{}", extensions::HAS_SITES)]
    HasSites,
    /// The flags or the data need an extension that the member does not run.
    #[error(transparent)]
    Extension(MissingExtension),
    /// The same for the rows and entries of an extension that the program lacks, or they can't be
    /// read.
    #[error(transparent)]
    CheckExtensions(anyhow::Error),
    /// A flag conflicts with a feature that the cluster uses.
    #[error("this member's flags do not fit its cluster, so start it as before: {0}")]
    Conflict(quorate_duties::FeatureConflict),
    /// The cluster's features cannot be read.
    #[error("read the cluster's features")]
    ReadFeatures(#[source] quorate_etcd_kv::ReadError),
    /// The leases cannot be read.
    #[error("read the leases")]
    ReadLeases(#[source] quorate_etcd_kv::ReadError),
}

/// Whether a member whose start or run ends with `error` has itself replaced: its files are
/// damaged, or all or some of them are an old copy. It may have forgotten votes in each case.
pub fn needs_replacement(error: &anyhow::Error) -> bool {
    let is_state_older = |cause: &(dyn std::error::Error + 'static)| {
        matches!(cause.downcast_ref(), Some(RecoverError::AppliedBehindLog { .. }))
    };
    quorate_host::is_damage(error)
        || error.is::<OldCopy>()
        || matches!(error.downcast_ref(), Some(ServerStartError::Generations(it)) if it.is::<OldCopy>())
        || error.chain().any(|cause| cause.is::<StateLogMismatch>() || is_state_older(cause))
}

/// Opens the data directory of `config` and recovers its contents. A used directory keeps its
/// stored identity; a new one gets `identity`.
///
/// # Errors
/// The directory is in use, damaged or incomplete. The error names the file and position.
pub fn start(
    config: ServerConfig,
    identity: Identity,
    env: Env,
    metrics: Arc<Metrics>,
) -> Result<Started, ServerStartError> {
    start_with(config, identity, env, metrics, |_| Ok(())).map(|(started, ())| started)
}

/// The same for a process that has further groups: `open` opens those that the log knows, and adds
/// them.
///
/// # Errors
/// As [`start`], and those of `open`.
pub fn start_with<T, E: From<ServerStartError>>(
    config: ServerConfig,
    identity: Identity,
    env: Env,
    metrics: Arc<Metrics>,
    open: impl FnOnce(&mut HostBuilder) -> Result<T, E>,
) -> Result<(Started, T), E> {
    let mode = account_mode(&config).map_err(ServerStartError::Extension)?;
    let mut wal = WalConfig::default();
    wal.segment_bytes = config.wal_segment_bytes.unwrap_or(wal.segment_bytes);
    let observer = Arc::new(MetricsObserver {
        metrics: Arc::clone(&metrics),
        raft: metrics.registry.group(),
        heartbeat_interval: config.heartbeat_interval,
    });
    let mut opening = HostBuilder::open(host_config(&config), identity, wal, env, observer)
        .map_err(ServerStartError::Host)?;
    let guard = OldCopyGuard::of(opening.host());
    crate::shared::old_copy::open(&guard, &config, opening.host().identity.me)
        .map_err(ServerStartError::Generations)?;
    // An accountable member trusts no single peer, and a witness has a state of its own kind.
    let takes_rows = !config.is_accountable
        && !opening.host().identity.me.is_witness()
        && !config.makes(Bug::StateDamageEnds);
    let open_engine = if takes_rows { state::open_beside_damage } else { state::open };
    let OpenState { dir, engine, installed } = opening
        .open_system_state_with(|dir| open_engine(dir, &config.engine.keys))
        .map_err(ServerStartError::DataDir)?;
    let mut limits = config.store_limits;
    // An operator who bounds the block cache is short of memory.
    let cache_bytes = config.engine.cache_bytes.unwrap_or(usize::MAX);
    limits.key_cache_bytes_max =
        limits.key_cache_bytes_max.min(cache_bytes / 2).min(config.cache_budget.key_cache);
    if config.makes(Bug::RunsUnbounded) {
        limits.run_bytes_max = usize::MAX;
    }
    let store = open_store(&mut opening, engine, takes_rows)?.with_limits(limits);
    let store = store.with_sites(config.site_rules);
    // An incomplete state is checked as a snapshot is, once it is whole.
    let is_incomplete = store.reader().is_incomplete();
    let (store, has_chain) = if is_incomplete {
        (store, false)
    } else {
        check_store(&mut opening, &config, limits, installed.as_ref(), store)?
    };
    directories::read_log(&mut opening, quorate_raft::Index(store.applied().index))
        .map_err(ServerStartError::Host)?;
    let host = Arc::clone(opening.host());
    let node = node_config(&config, host.identity.me, opening.draw());
    let seed = opening.draw();
    let pending = Arc::new(Pending::new(host.identity.me, opening.draw()));
    let state = Arc::new(published(&config, &store, takes_rows)?);
    let parts = Parts {
        dir: dir.clone(),
        unanswered: Arc::clone(&pending) as _,
        state: Arc::clone(&state) as _,
        membership: host.identity.membership(),
    };
    let applied = store.applied().index;
    let replica = Replica::new(host, SYSTEM_GROUP, applied, parts, || opening.draw());
    let replica = Arc::new(replica);
    let group = group_config(&config, mode);
    let (account, mut chain) = match mode {
        Some(mode) => {
            let member = AccountedMember {
                replica: Arc::clone(&replica),
                state: Arc::clone(&state) as _,
                quota_flag_bytes: config.quota_flag_bytes(),
            };
            let OpenAccount { account, screen, chain } =
                (mode.open)(member).map_err(ServerStartError::ReadChain)?;
            replica.host.screen_peers(screen);
            (Some(account), Some(chain))
        }
        None => (None, None),
    };
    let calls = Calls::new(node.incarnation);
    let shared = Arc::new(share(config, metrics, &replica, pending, calls, state, account)?);
    if let Some(chain) = &mut chain {
        shared.publish_chain(&mut **chain);
    }
    directories::follow_mode(&shared);
    // A cluster that is accountable already has no other mode to go back to.
    if !has_chain && !is_incomplete {
        check_features(&shared)?;
    }
    let machine = KvMachine::new(Arc::clone(&shared), store, dir, chain);
    opening.add(&replica, machine.applied(), installed, group);
    let further = open(&mut opening)?;
    let (raft, log) = opening.start(node, seed).map_err(ServerStartError::Host)?;
    guard.check_start().map_err(|it| ServerStartError::Generations(it.into()))?;
    guard.count_start(seed).map_err(ServerStartError::DataDir)?;
    crate::new_cluster::begin(&shared);
    readiness::begin(&shared);
    let started = Started {
        handle: Handle(Arc::clone(&shared)),
        raft,
        log,
        apply: ApplyLoop::new(replica, machine),
        tasks: LeaderTasks::new(shared),
    };
    started.handle.register_duties();
    Ok((started, further))
}

/// Opens the key space. Damage in its records is tolerated if another member can send them.
fn open_store(
    opening: &mut HostBuilder,
    engine: Box<dyn Engine>,
    takes_rows: bool,
) -> Result<Store, ServerStartError> {
    let base = opening.log_base(SYSTEM_GROUP);
    let base = Applied { index: base.index.0, term: base.term.0 };
    let store = Store::open_beside_damage(engine, base).map_err(ServerStartError::OpenState)?;
    let reader = store.reader();
    let Some(damage) = reader.damage().filter(|_| reader.is_incomplete()) else { return Ok(store) };
    let me = opening.host().identity.me;
    let members = opening.newest_membership().map_err(ServerStartError::Host)?.members();
    let has_source = members.into_iter().any(|member| member != me && !member.is_witness());
    if takes_rows && has_source && !opening.forces() {
        Ok(store)
    } else {
        Err(ServerStartError::OpenState(damage.into()))
    }
}

/// Checks that this member may run `store`, and bumps the revision of a forced cluster. Also
/// returns whether the state has the hash chain of accountable mode.
fn check_store(
    opening: &mut HostBuilder,
    config: &ServerConfig,
    limits: StoreLimits,
    installed: Option<&SnapshotMeta>,
    store: Store,
) -> Result<(Store, bool), ServerStartError> {
    // Before the bump, which writes.
    let records = store.reader().account_records();
    let has_chain = records.map_err(|it| ServerStartError::ReadChain(it.into()))?.chain.is_some();
    extensions::check_state(config, has_chain, store.reader().has_sites())
        .map_err(ServerStartError::Extension)?;
    let applied = quorate_raft::Index(store.applied().index);
    extensions::check_directory(config, opening, &store.reader(), applied)
        .map_err(ServerStartError::CheckExtensions)?;
    let store = crate::forced_revision::bump(opening, config, limits, installed, store)
        .map_err(ServerStartError::BumpRevision)?;
    if config.is_accountable && store.reader().has_sites() {
        return Err(ServerStartError::HasSites);
    }
    let agreed = store.reader().member_directories().map_err(ServerStartError::ReadMembers)?;
    directories::learn(opening.host(), config, &agreed)
        .map_err(ServerStartError::AlreadyBootstrapped)?;
    Ok((store, has_chain))
}

/// The implementation of accountable mode, if the member is to run it.
fn account_mode(config: &ServerConfig) -> Result<Option<&'static AccountMode>, MissingExtension> {
    config
        .is_accountable
        .then(|| config.account_mode.ok_or(MissingExtension::Accountable))
        .transpose()
}

/// Refuses flags that would have no effect in this cluster, or would end one of its features.
fn check_features(shared: &Shared) -> Result<(), ServerStartError> {
    let in_use = shared.cluster_features().map_err(ServerStartError::ReadFeatures)?;
    let configured = shared.configured_features();
    // Release 0.2.0 gave sites to clusters with an archive, and their members must still start.
    // The archive ends no other feature: it pauses, and reports a finding.
    let archive = quorate_duties::Feature::Archive;
    if configured.has(archive)
        && let Err(error) = in_use.admit(archive)
    {
        tracing::warn!(%error, "nothing is archived");
    }
    configured.set(archive, false).check_beside(in_use).map_err(ServerStartError::Conflict)
}

fn host_config(config: &ServerConfig) -> HostConfig {
    let lower = config.lower_limits.map(|lower| lower.snapshot_chunk_bytes);
    HostConfig {
        engine: EngineConfig { memtable_bytes: config.memtable_bytes, ..EngineConfig::default() },
        data_dir: config.data_dir.clone(),
        election_timeout: config.election_timeout,
        request_timeout: config.request_timeout(),
        snapshot_chunk_bytes: lower.unwrap_or(CHUNK_BYTES),
        snapshot_bytes_per_second: config.snapshot_bytes_per_second,
        command_versions: (COMMAND_VERSION_FIRST, COMMAND_VERSION),
        forces_new_cluster: config.forces_new_cluster,
        forces_again: false,
        #[cfg(feature = "mutants")]
        breaks: config.breaks.of_host(),
    }
}

/// The longest time between two batches for which a leader holds the second back.
const BATCH_SPACING_MAX: std::time::Duration = std::time::Duration::from_millis(2);

fn node_config(config: &ServerConfig, me: NodeId, incarnation: u64) -> NodeConfig {
    let raft = Config {
        id: me,
        heartbeat_interval_ns: nanoseconds(config.heartbeat_interval),
        election_timeout_ns: nanoseconds(config.election_timeout),
        adaptive_timeout: config.adaptive_timeout,
        quiesces: config.quiesces,
        #[cfg(feature = "mutants")]
        mutant: config.core_mutant(),
        ..Config::default()
    };
    let mut usual = NodeConfig::new(raft, incarnation);
    usual.batch_spacing_ns_max = nanoseconds(BATCH_SPACING_MAX.min(config.heartbeat_interval / 10));
    usual.apply_lag_max = config.limits.apply_lag_max;
    config.cache_budget.lower_node(&mut usual);
    if let Some(lower) = &config.lower_limits {
        lower.lower_node(&mut usual);
    }
    if config.makes(Bug::ForwardsByNumber) {
        usual.inbox_bytes_max = u64::MAX;
    }
    NodeConfig { apply_bytes_max: config.apply_bytes_max.unwrap_or(usual.apply_bytes_max), ..usual }
}

fn group_config(config: &ServerConfig, mode: Option<&AccountMode>) -> GroupConfig {
    GroupConfig {
        commands: commands(config, mode),
        snapshot_count: config.snapshot_count,
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        flight_bytes_max: config.flight_recorder_bytes.min(config.cache_budget.flight_recorder),
    }
}

/// The functions that validate this state machine's commands.
fn commands(config: &ServerConfig, mode: Option<&AccountMode>) -> CommandPort {
    if config.makes(Bug::CommandsUnexamined) {
        return CommandPort::default();
    }
    let version_of = match (mode, config.site_rules) {
        (Some(mode), _) => mode.version_of,
        (None, Some(rules)) => rules.version_of,
        // A follower that dropped the commands of sites as malformed would fall behind in silence.
        // So they enter the log unread, and stop the member by name when they are applied.
        (None, None) => |bytes: &_| Command::version_with_sites(bytes, |_| true),
    };
    let is_for_witnesses = Command::is_for_witnesses;
    CommandPort { newest: COMMAND_VERSION, version_of, is_for_witnesses }
}

fn published(
    config: &ServerConfig,
    store: &Store,
    takes_rows: bool,
) -> Result<Published, ServerStartError> {
    let size = store.size().map_err(ServerStartError::MeasureState)?;
    let sizes = Sizes {
        total: size.total.into(),
        live: size.in_use.into(),
        is_in_tables: store.file_compaction().is_some().into(),
        ..Sizes::default()
    };
    let level = store.feature_level().into();
    let reader = store.reader();
    let quota_bytes = config.quota_in_force(reader.storage_settings()).into();
    let division = Division::default();
    division.set(reader.auth().tenants().divides_resources());
    Ok(Published {
        reader: NewestReader::new(reader),
        sizes,
        level,
        quota_bytes,
        division,
        takes_rows,
    })
}

fn share(
    config: ServerConfig,
    metrics: Arc<Metrics>,
    replica: &Arc<Replica>,
    pending: Arc<Pending<crate::shared::Answered, quorate_etcd_api::backend::Admitted>>,
    calls: Calls,
    state: Arc<Published>,
    account: Option<Arc<dyn Account>>,
) -> Result<Shared, ServerStartError> {
    let reader = state.reader.load();
    let leases = if reader.is_incomplete() { Ok(Vec::new()) } else { reader.leases() };
    let leases = leases.map_err(ServerStartError::ReadLeases)?;
    crate::metrics::count_leases(&metrics, leases.len());
    let checkpoint_seconds = config.lease_checkpoint_interval.as_secs();
    let checkpoint_seconds = u32::try_from(checkpoint_seconds).unwrap_or(u32::MAX);
    let mut watch_limits = config.limits.watches().within(config.cache_budget.watches);
    if let Some(lower) = &config.lower_limits {
        lower.lower_watches(&mut watch_limits);
    }
    let host = Arc::clone(&replica.host);
    let readiness = Readiness::new(host.clock.now(), config.cluster_ready_wait);
    let feed = Arc::new(Feed::new(FeedPosition::of(&reader), config.feed_buffer_bytes));
    if config.features().has(quorate_duties::Feature::Archive) {
        feed.buffer().start();
    }
    // A build that lacks the level cannot open the state, so no absent member can be too old.
    host.require_command_version(state.level.load(std::sync::atomic::Ordering::Relaxed));
    let lessor = Lessor::new(leases, checkpoint_seconds);
    Ok(Shared {
        feed,
        room: Mutex::default(),
        standby_seen: crate::shared::standby_seen::StandbySeen::load(&host),
        old_copy: OldCopyGuard::of(&host),
        host,
        replica: Arc::clone(replica),
        pending,
        state,
        machine: Mutex::default(),
        calls,
        has_source: config.features().has(quorate_duties::Feature::Standby),
        advice: crate::shared::advice::AdviceHooks::default(),
        respondent: std::sync::OnceLock::new(),
        health: std::sync::OnceLock::new(),
        compaction_asked: Mutex::default(),
        space_alarm: Mutex::default(),
        defragments: Defragments::default(),
        damage: crate::shared::DamageStatus::default(),
        trough_in_seconds: 0.into(),
        keys: SharedKeyCount::new(&reader),
        connections: Connections::default(),
        hashes_compared: 0.into(),
        watches: Arc::new(Watches::new(reader.revision(), watch_limits)),
        views: Arc::default(),
        lease_holdings: lessor.holdings(),
        lessor: Mutex::new(lessor),
        readiness,
        redirect: crate::shared::redirect::Redirect::default(),
        grows_into_reserve: false.into(),
        bootstrap: Mutex::default(),
        joined_levels: Mutex::default(),
        account,
        certified: crate::shared::certified::CertifiedState::default(),
        auth_index: AuthIndex::default(),
        raft_metrics: metrics.registry.group(),
        metrics,
        hashes: CompactionHashes::default(),
        changes_members: AtomicBool::new(false),
        changes_begun: 0.into(),
        health_checks: HealthChecks::default(),
        found: Mutex::default(),
        impostors: Mutex::default(),
        config,
    })
}
