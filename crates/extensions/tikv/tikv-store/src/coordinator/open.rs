//! Opening a store: making its engine and its log agree again after a crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use quorate_engine::{Batch, Durability, Engine};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_node::{
    ElectionLimit, GroupLog, GroupStart, LogRecord, LogStore, Node, NodeConfig, NodeEffects,
};
use quorate_raft::{
    EntryKind, EntryMeta, EntryRange, GroupId, HardState, Index, Membership, NodeId, SnapshotMeta,
    Term,
};
use quorate_storage::Wal;
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, RegionState, ReplicaId};

use super::{
    ORIGIN, Phase, RegionReplica, RegionStore, Replicas,
    apply::Backlog,
    lifecycle::{INITIAL_ENTRY, Lifecycle, group_start},
    nanos,
    pressure::Throttle,
    requests::Requests,
    spare_heartbeats::SpareHeartbeats,
};
use crate::{
    StoreBug, StoreConfig, StoreEnv, StoreError, StoreIdentity, StoreStats,
    api::Inbox,
    disk::{
        LogWrite, SharedEngine, SharedLog,
        records::{self, ReplicaRecord},
    },
    snapshot::Transfers,
    upkeep::Upkeep,
    wire::Outbox,
};

/// A group that is in every store's log from its start, so that a lost log can be distinguished
/// from a new one.
const SENTINEL: GroupId = GroupId(0);
/// The sentinel's term once the engine has its identity, so that a lost engine can be distinguished
/// from a crash during the bootstrap.
const BOOTSTRAPPED: Term = Term(2);

type Logs = BTreeMap<GroupId, GroupLog<EntryMeta>>;

impl RegionStore {
    /// Opens the store in `dir`, or makes it. A new store gets a replica of each of the
    /// `initial_regions` that names it; an existing one ignores them. `seed` must differ at
    /// each start.
    ///
    /// A store whose whole directory is lost can't be distinguished from a new one here, and must
    /// not come back under its old id: it would have forgotten its votes.
    pub fn open(
        dir: &Path,
        identity: StoreIdentity,
        initial_regions: &[RegionDescriptor],
        config: StoreConfig,
        env: StoreEnv,
        seed: u64,
    ) -> Result<Self, StoreError> {
        let refuse = |what: String| StoreError::Directory { dir: dir.to_owned(), what };
        let id = identity.store;
        if !id.is_valid() {
            return Err(refuse(format!("{id} is not a valid store id")));
        }
        let (mut wal, mut logs) =
            Wal::open(Arc::clone(&env.vfs), &dir.join("wal"), config.wal.clone())?;
        let partly_versioned = env.machine.partly_versioned();
        let settings = LsmConfig { partly_versioned, ..config.engine.clone() };
        let mut lsm = Lsm::open(Arc::clone(&env.vfs), &dir.join("engine"), settings)?;
        let sentinel = logs.remove(&SENTINEL).map(|log| log.hard_state.term);
        let found = records::identity(&*lsm.view()?)?;
        match found {
            Some(found) if found != identity => {
                return Err(refuse(format!(
                    "it holds store {} of cluster {:x}, not store {id} of cluster {:x}",
                    found.store, found.cluster, identity.cluster
                )));
            }
            Some(_) if sentinel.is_none() => {
                return Err(refuse("the store's log is missing".into()));
            }
            None if sentinel == Some(BOOTSTRAPPED) || !logs.is_empty() => {
                return Err(refuse("the store's engine is missing".into()));
            }
            Some(_) => {}
            None => bootstrap_store(&mut wal, &mut lsm, identity, initial_regions)?,
        }
        if sentinel != Some(BOOTSTRAPPED) {
            write_sentinel(&mut wal, BOOTSTRAPPED)?;
        }
        let inbox = Arc::new(Inbox::new(id, &config, seed));
        let engine = SharedEngine::new(lsm, Arc::clone(&inbox.journal))?;
        let mut upkeep = Upkeep::new(ORIGIN);
        let replicas = recover(&engine, &mut wal, logs, &mut upkeep)?;
        let node = Node::recover(node_config(&config, identity, seed), [], ORIGIN, seed);
        let mut node = node.map_err(|error| refuse(error.to_string()))?;
        let mut log = SharedLog::new(wal);
        let mut effects = NodeEffects::default();
        let mut tuning = quorate_node::NodeTuning::default();
        tuning.raft.waits_full_timeout = config.waits_full_timeout;
        node.tune(ORIGIN, tuning, &mut log, &mut effects);
        Ok(Self {
            id,
            inbox,
            now: ORIGIN,
            skipped_ns: 0,
            node,
            effects,
            queued_steps: Vec::new(),
            log,
            outbox: Outbox::default(),
            lifecycle: Lifecycle::new(
                replicas.iter().map(RegionReplica::region).collect(),
                config.early_votes_max,
            ),
            transfers: Transfers::default(),
            events: Vec::new(),
            stats: StoreStats::default(),
            down: BTreeSet::new(),
            known: BTreeSet::new(),
            requests: Requests::default(),
            spares: SpareHeartbeats::default(),
            committed: Vec::new(),
            backlog: Backlog::default(),
            throttle: Throttle::default(),
            postponed: Vec::new(),
            spare_inputs: Vec::new(),
            is_unfinished: true,
            dir: dir.to_owned(),
            config,
            env,
            engine,
            replicas,
            upkeep,
            seed,
        })
    }
}

fn node_config(config: &StoreConfig, identity: StoreIdentity, seed: u64) -> NodeConfig {
    let raft = quorate_raft::Config {
        id: identity.store.node(),
        heartbeat_interval_ns: nanos(config.heartbeat_interval),
        election_timeout_ns: nanos(config.election_timeout),
        adaptive_timeout: true,
        quiesces: true,
        ..quorate_raft::Config::default()
    };
    NodeConfig {
        // A leader answers a proposal only with its outcome: see `StoreHandle::write`.
        request_timeout_ns: 1 << 60,
        // The inbox bounds requests, and the throttle holds them back while the engine lags.
        apply_lag_max: u64::MAX,
        apply_bytes_max: (config.request_bytes_max as u64).min(8 << 20),
        cache_bytes_max: config.entry_cache_bytes_max,
        node_of: |member| ReplicaId::from(member).store().node(),
        wakes_per_heartbeat: Some(config.wakes_per_heartbeat),
        elections: (!config.has(StoreBug::ElectionsUnbounded)).then_some(ElectionLimit {
            window_max: config.wakes_per_heartbeat,
            exempt: PLACEMENT_REGION.group(),
        }),
        shared_flight_bytes_max: config.flight_bytes_max,
        ..NodeConfig::new(raft, seed)
    }
}

/// The log first: an engine with an identity beside a log without the sentinel means a lost log.
fn bootstrap_store(
    wal: &mut Wal,
    lsm: &mut Lsm,
    identity: StoreIdentity,
    initial_regions: &[RegionDescriptor],
) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    records::put_identity(&mut batch, identity);
    for region in initial_regions {
        if let Some(problem) = region.problem() {
            return Err(StoreError::of_region(region.id, problem));
        }
        if let Some(replica) = region.replica_on(identity.store) {
            let state = RegionState::new(region.clone());
            let record = ReplicaRecord { replica, state, installed: INITIAL_ENTRY.index };
            records::put_replica(&mut batch, &record, INITIAL_ENTRY);
        }
    }
    write_sentinel(wal, INITIAL_ENTRY.term)?;
    Ok(lsm.commit(batch, Durability::Durable)?)
}

fn write_sentinel(wal: &mut Wal, term: Term) -> Result<(), StoreError> {
    let snapshot =
        &SnapshotMeta { last: INITIAL_ENTRY, membership: Membership::of_voters([NodeId(1)]) };
    let hard_state = HardState { term, vote: None, commit: INITIAL_ENTRY.index };
    wal.append(&[LogRecord::Install { group: SENTINEL, hard_state, snapshot }])?;
    Ok(wal.sync()?)
}

/// Joins each record with its log, and drops the logs of removed replicas.
fn recover(
    engine: &SharedEngine,
    wal: &mut Wal,
    mut logs: Logs,
    upkeep: &mut Upkeep,
) -> Result<Replicas, StoreError> {
    let mut replicas = Replicas::default();
    let mut begun = Vec::new();
    for (record, applied) in records::replicas(&*engine.view)? {
        let mut replica = RegionReplica::new(record, applied, Phase::Running);
        let region = replica.region();
        if let Some(other) = replicas.overlapping(&replica.descriptor).first() {
            return Err(StoreError::of_region(region, format!("it overlaps region {other}")));
        }
        let log = logs.remove(&region.group()).unwrap_or_default();
        let (mut start, begin) = group_start(&replica, log)?;
        start.memberships = read_memberships(&start, wal)?;
        if !start.log.entries.is_empty() {
            upkeep.logs.note_durable([(region, applied.index)].into());
        }
        begun.extend(begin);
        replica.term = start.log.hard_state.term;
        replica.phase = Phase::Dormant(Box::new(start));
        replicas.insert(replica);
    }
    let mut repairs: Vec<LogRecord<'_>> = begun.iter().map(LogWrite::record).collect();
    for group in logs.into_keys() {
        if records::tombstone(&*engine.view, group.into())?.is_none() {
            let what =
                "the log has it and the engine does not: they are from different points in time";
            return Err(StoreError::of_region(group.into(), what));
        }
        repairs.push(LogRecord::Removed { group });
    }
    wal.append(&repairs)?;
    wal.sync()?;
    Ok(replicas)
}

fn read_memberships(start: &GroupStart, wal: &mut Wal) -> Result<Vec<Membership>, StoreError> {
    let indexed = (start.log.base().index.0 + 1..).map(Index).zip(&start.log.entries);
    let changes = indexed.filter(|(_, meta)| meta.kind == EntryKind::Membership);
    let read = |(index, _): (Index, &EntryMeta)| {
        let entries = wal.read(start.group, EntryRange { first: index, last: index }, u64::MAX)?;
        let membership = entries.first().and_then(|entry| Membership::from_bytes(&entry.payload));
        membership.ok_or_else(|| {
            let what = format!("the membership entry at {index} can't be read");
            StoreError::of_region(RegionId::from(start.group), what)
        })
    };
    changes.map(read).collect()
}
