//! Opens and checks the data directory, and builds the process with its groups and loops.
//!
//! 1. [`HostBuilder::open`] opens the data directory and its log.
//! 2. The program [opens](HostBuilder::open_state) each group's state, creates its [`Replica`], and
//!    [adds](HostBuilder::add) it.
//! 3. [`HostBuilder::start`] claims the directory once log and states are durable, completes a
//!    snapshot install that a crash interrupted, and recovers the node.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;
use quorate_engine::Engine;
use quorate_node::{
    Entry, GroupConfig, GroupLog, GroupStart, LogRecord, LogStore, Node, NodeConfig,
};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, Index, Membership, SnapshotMeta, Term,
};
use quorate_storage::{StateDir, WalConfig, wal::SyncObserver};
use quorate_vfs::Vfs;

use super::StartError;
use crate::{
    bugs::Bug,
    datadir::{
        DataDir, DataDirError, Identity, OpenEngine, OpenState, PriorUse, SYSTEM_GROUP,
        force_new_cluster, group_files, members_file, open_bare_state, open_first_bare_state,
        open_redb, open_state_of, open_wal,
    },
    env::{Env, Observed, Observer},
    host::{GuardState, Host, HostConfig, RaftInput, Replica, Replicas},
    log::{HostLog, LogLoop, OpenLog},
    peers::PeerAdmission,
    queue::{BlockingQueue, Queue},
    raft::RaftLoop,
    requests::Stopwatches,
    snapshot::SnapshotEnv,
};

/// A process whose data directory is open and whose loops do not exist yet.
pub struct HostBuilder {
    host: Arc<Host>,
    directory: DataDir,
    /// This start forces a new cluster.
    forces: bool,
    log: Box<dyn HostLog>,
    logs: BTreeMap<GroupId, GroupLog<EntryMeta>>,
    groups: Vec<(Arc<Replica>, GroupStart)>,
    random: Box<dyn FnMut() -> u64 + Send>,
}

impl std::fmt::Debug for HostBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostBuilder").field("host", &self.host).finish_non_exhaustive()
    }
}

impl HostBuilder {
    /// Opens the data directory of `config`. A used directory keeps its stored identity; a new one
    /// gets `identity`.
    ///
    /// # Errors
    /// The directory is in use, damaged or incomplete. The error names the file and the place.
    pub fn open(
        config: HostConfig,
        identity: Identity,
        wal: WalConfig,
        env: Env,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, StartError> {
        let data_dir = config.data_dir.clone();
        let open_log = |vfs: &_, wal| Ok(open_wal(vfs, &data_dir, wal)?);
        Self::open_with_log(config, identity, wal, env, observer, open_log)
    }

    /// As [`HostBuilder::open`], with the log that `open_log` returns. That log must keep other
    /// processes out of the directory, by the lock file of the write-ahead log.
    ///
    /// # Errors
    /// Those of `open`, and of `open_log`.
    pub fn open_with_log<E: From<StartError>>(
        config: HostConfig,
        identity: Identity,
        mut wal: WalConfig,
        env: Env,
        observer: Arc<dyn Observer>,
        open_log: impl FnOnce(&Arc<dyn Vfs>, WalConfig) -> Result<OpenLog, E>,
    ) -> Result<Self, E> {
        let Env { vfs, clock, peers, jobs, turns, mut random } = env;
        let mut directory = DataDir::open(&vfs, &config.data_dir, config.forces_new_cluster)
            .map_err(StartError::DataDir)?;
        directory.complete_from(&identity).map_err(StartError::DataDir)?;
        let mut identity = directory.identity(identity);
        if config.forces_new_cluster && identity.me.is_witness() {
            return Err(StartError::ForcedWitness.into());
        }
        let forced = directory.forced_now(config.forces_again, &mut random);
        if let Some(cluster_id) = forced {
            tracing::warn!(
                cluster = format!("{cluster_id:x}"),
                old_cluster = format!("{:x}", identity.cluster_id),
                "forcing a new cluster of this member alone: all other members are removed"
            );
            identity.cluster_id = cluster_id;
        }
        let forces = forced.is_some();
        let counted = Arc::clone(&observer);
        let old_copy = GuardState::default();
        let was_synced = Arc::clone(&old_copy.log_was_synced);
        let on_sync = SyncObserver::new(move |took| {
            was_synced.store(true, Relaxed);
            counted.observe(Observed::LogSynced(took));
        });
        wal.on_sync = Some(on_sync);
        let (log, logs) = open_log(&vfs, wal)?;
        let is_known = |group| logs.contains_key(&group);
        let removed =
            group_files::tidy(&*vfs, &config.data_dir, is_known).map_err(StartError::DataDir)?;
        let is_fresh = logs.is_empty() || directory.is_version_1();
        let roster =
            members_file::open(&*vfs, &config.data_dir, identity.me, is_fresh, &mut random)
                .map_err(StartError::DataDir)?;
        let admits_any = config.makes(Bug::WipedReadmitted);
        let admission =
            PeerAdmission::new(Arc::clone(&vfs), config.data_dir.clone(), roster, admits_any);
        let stopwatches = Arc::new(Stopwatches::new(identity.me, clock.clone()));
        let idleness = Arc::default();
        let snapshot_env = SnapshotEnv {
            vfs: Arc::clone(&vfs),
            clock: clock.clone(),
            jobs: Arc::clone(&jobs),
            peers: Arc::clone(&peers),
            observer: Arc::clone(&observer),
            screen: OnceLock::new(),
            chunk_bytes: config.snapshot_chunk_bytes,
            bytes_per_second: config.snapshot_bytes_per_second,
            kept_free_bytes: 0.into(),
            claimed_bytes: Arc::default(),
            transferring: Mutex::default(),
            idleness: Arc::clone(&idleness),
            buffered_bytes: Arc::default(),
            send_rate: Mutex::default(),
            failed_transfers: Mutex::default(),
        };
        let host = Host {
            config,
            identity,
            vfs,
            clock,
            jobs,
            turns,
            idleness,
            observer,
            peers,
            admission,
            old_copy,
            raft: Queue::default(),
            threads: OnceLock::new(),
            log: Arc::default(),
            stopwatches,
            blocking: BlockingQueue::default(),
            replicas: Replicas::new(logs.keys().copied(), removed),
            entry_clock: OnceLock::new(),
            making: Mutex::default(),
            tuning: Mutex::default(),
            snapshot_env,
            cached_entry_bytes: 0.into(),
        };
        let host = Arc::new(host);
        let groups = Vec::new();
        Ok(Self { host, directory, forces, log, logs, groups, random })
    }

    /// The host that the groups share.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// Draws a number from the environment's random source.
    pub fn draw(&mut self) -> u64 {
        (self.random)()
    }

    /// The groups that the log knows of.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.logs.keys().copied()
    }

    /// The entry after which the log of a group begins.
    pub fn log_base(&self, group: GroupId) -> EntryId {
        self.logs.get(&group).map_or_default(GroupLog::base)
    }

    /// The log of a group, if there is one.
    pub fn log(&self, group: GroupId) -> Option<&GroupLog<EntryMeta>> {
        self.logs.get(&group)
    }

    /// The membership of a group at the beginning of its log.
    pub fn membership(&self, group: GroupId) -> Option<&Membership> {
        self.logs.get(&group)?.base.as_ref().map(|base| &base.membership)
    }

    /// Opens the state of a group that the log knows, or of the first group, which is created if it
    /// is missing. The state of any other group is [created](Host::make_state) empty.
    ///
    /// # Errors
    /// The state is in use or damaged, or cannot be created.
    pub fn open_state(&self, group: GroupId) -> Result<OpenState, DataDirError> {
        if group != SYSTEM_GROUP && !self.logs.contains_key(&group) {
            return self.host.create_state(group);
        }
        self.open_existing(group, open_redb)
    }

    /// Opens the state directory of a group that the log knows, or of the first group, for a
    /// program that keeps its states itself. Only the first group has an engine, and only with
    /// `uses_redb`: release 0.1.3 of the library kept its snapshot there.
    ///
    /// # Errors
    /// As [`HostBuilder::open_state`].
    pub fn open_bare_state(
        &self,
        group: GroupId,
        uses_redb: bool,
    ) -> Result<OpenState, DataDirError> {
        let Host { vfs, config, identity, .. } = &*self.host;
        let path = group_files::state(&config.data_dir, group);
        if group != SYSTEM_GROUP {
            return open_bare_state(vfs, &path, config.engine);
        }
        let first = self.membership(group).cloned().unwrap_or_else(|| identity.membership());
        open_first_bare_state(vfs, &path, config.engine, uses_redb, Some(first))
    }

    /// Opens the state of the first group with `open`, for a program that may keep it in another
    /// engine than redb. A missing state is created in redb.
    ///
    /// # Errors
    /// As [`HostBuilder::open_state`].
    pub fn open_system_state(&self, open: OpenEngine) -> Result<OpenState, DataDirError> {
        self.open_existing(SYSTEM_GROUP, open)
    }

    /// As [`HostBuilder::open_system_state`], for an engine that has settings of its own.
    ///
    /// # Errors
    /// As [`HostBuilder::open_state`].
    pub fn open_system_state_with(
        &self,
        open: impl FnOnce(&StateDir) -> Result<Box<dyn Engine>, quorate_engine::Error>,
    ) -> Result<OpenState, DataDirError> {
        self.open_existing(SYSTEM_GROUP, open)
    }

    fn open_existing(
        &self,
        group: GroupId,
        open: impl FnOnce(&StateDir) -> Result<Box<dyn Engine>, quorate_engine::Error>,
    ) -> Result<OpenState, DataDirError> {
        let Host { vfs, config, identity, .. } = &*self.host;
        let first = self.membership(group).cloned().unwrap_or_else(|| identity.membership());
        open_state_of(
            vfs,
            &group_files::state(&config.data_dir, group),
            config.engine,
            open,
            Some(first),
        )
    }

    /// Adds a group to start with. Its state has applied entries up to `applied`, and began from
    /// the snapshot `installed`.
    pub fn add(
        &mut self,
        replica: &Arc<Replica>,
        applied: EntryId,
        installed: Option<SnapshotMeta>,
        config: GroupConfig,
    ) {
        let start = GroupStart {
            group: replica.group,
            log: GroupLog::default(),
            memberships: Vec::new(),
            applied,
            installed,
            first_membership: replica.first_membership.clone(),
            config,
        };
        self.groups.push((Arc::clone(replica), start));
    }

    /// The first group's newest membership.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn newest_membership(&mut self) -> Result<Membership, StartError> {
        let mut start = GroupStart {
            group: SYSTEM_GROUP,
            log: self.logs.get(&SYSTEM_GROUP).cloned().unwrap_or_default(),
            memberships: Vec::new(),
            applied: EntryId::default(),
            installed: None,
            first_membership: self.host.identity.membership(),
            config: GroupConfig::default(),
        };
        start.memberships = read_memberships(&start, &mut *self.log)?;
        Ok(start.newest_membership().clone())
    }

    /// Whether this start forces a new cluster.
    pub fn forces(&self) -> bool {
        self.forces
    }

    /// Whether the last start forced a new cluster too.
    pub fn was_forced(&self) -> bool {
        self.directory.was_forced()
    }

    /// Makes a forced start irrevocable. The caller may then replace any group's state by a
    /// snapshot behind its log, which [`HostBuilder::start`] installs.
    ///
    /// # Errors
    /// The disk failed.
    pub fn begin_forcing(&mut self) -> Result<(), StartError> {
        self.claim()?;
        self.logs.entry(SYSTEM_GROUP).or_default();
        Ok(self.directory.begin_forcing(self.host.identity.cluster_id)?)
    }

    /// Shows `check` the first group's entries behind `applied`, committed or not. It changes
    /// nothing, so a start that `check` refuses leaves the directory as it was.
    ///
    /// # Errors
    /// Those of `check`; the disk failed.
    pub fn check_unapplied<E: From<StartError>>(
        &mut self,
        applied: Index,
        mut check: impl FnMut(&Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(known) = self.logs.get(&SYSTEM_GROUP) else { return Ok(()) };
        let mut first = applied.max(known.base().index).next();
        let last = known.last_index();
        while first <= last {
            let entries = self.log.read(
                SYSTEM_GROUP,
                EntryRange { first, last },
                force_new_cluster::FOLDED_RUN_BYTES,
            );
            let entries =
                entries.map_err(DataDirError::log("read the log")).map_err(StartError::DataDir)?;
            entries.iter().try_for_each(&mut check)?;
            first = Index(first.0 + entries.len() as u64);
        }
        Ok(())
    }

    /// Makes a forced start irrevocable, has `apply` durably apply the first group's log behind
    /// `applied`, and then cuts that log. Every later member gets the state by a snapshot, so the
    /// caller may then change it without an entry. `apply` gets runs of entries with their first
    /// index. Returns false, and changes nothing, if this start forces nothing or the log is empty.
    ///
    /// # Errors
    /// Those of `apply`; the state and the log do not match, or the disk failed.
    pub fn fold_forced_log<E: From<StartError>>(
        &mut self,
        applied: EntryId,
        installed: Option<SnapshotMeta>,
        apply: impl FnMut(Index, &[Entry]) -> Result<(), E>,
    ) -> Result<bool, E> {
        let known = self.logs.get(&SYSTEM_GROUP).filter(|log| log.last_index().0 > 0);
        let Some(known) = known.filter(|_| self.forces).cloned() else { return Ok(false) };
        let start = GroupStart {
            group: SYSTEM_GROUP,
            log: known,
            memberships: Vec::new(),
            applied,
            installed,
            first_membership: self.host.identity.membership(),
            config: GroupConfig::default(),
        };
        let start = catch_up(&self.host, start, &mut *self.log)?;
        self.claim()?;
        self.directory.begin_forcing(self.host.identity.cluster_id).map_err(StartError::DataDir)?;
        let failed = |error| E::from(StartError::DataDir(error));
        let folded = force_new_cluster::fold_log(&start, &mut *self.log, apply, failed)?;
        self.logs.insert(SYSTEM_GROUP, folded);
        Ok(true)
    }

    /// Frees the ids of removed groups, if this start forces a new cluster or is a successor's
    /// first: no peer counts the votes that were forgotten with them. Call it when all groups are
    /// added.
    ///
    /// # Errors
    /// Those of [`HostBuilder::start`].
    pub fn free_inherited_ids(&mut self) -> Result<(), StartError> {
        let is_heir = self.forces || self.logs.is_empty();
        let removed = if is_heir { self.host.replicas.take_tombstones() } else { Vec::new() };
        if removed.is_empty() {
            return Ok(());
        }
        self.claim()?;
        // After a crash, the old cluster must not go on without them.
        if self.forces {
            self.directory.begin_forcing(self.host.identity.cluster_id)?;
        }
        Ok(group_files::drop_tombstones(&*self.host.vfs, &self.host.config.data_dir, &removed)?)
    }

    /// Recovers the node and returns the loops, ready to be driven. `seed` drives the cores' random
    /// choices and must differ at each start.
    ///
    /// # Errors
    /// A group's state and log do not match, or the disk failed.
    pub fn start(
        mut self,
        config: NodeConfig,
        seed: u64,
    ) -> Result<(RaftLoop, LogLoop), StartError> {
        self.claim()?;
        let Self { host, mut directory, forces, mut log, mut logs, groups, .. } = self;
        if forces {
            directory.begin_forcing(host.identity.cluster_id)?;
        }
        let mut starts = Vec::new();
        let mut replicas = BTreeMap::new();
        for (replica, mut start) in groups {
            start.log = logs.remove(&replica.group).unwrap_or_default();
            let mut start = catch_up(&host, start, &mut *log)?;
            if forces {
                force_new_cluster::make_sole_voter(replica.id, &mut start, &mut *log)?;
            }
            remember_members(&replica, &start);
            replica.had_entries.store(start.log.last_index().0 > 0, Relaxed);
            starts.push(start);
            replicas.insert(replica.group, replica);
        }
        if !logs.is_empty() {
            return Err(StartError::UnopenedGroups(logs.into_keys().collect()));
        }
        directory.mark_started()?;
        log_start(&host, &starts);
        let now = host.clock.now();
        let mut node = Node::recover(config, [], now, seed)?;
        for start in starts {
            let id = replicas.get(&start.group).map_or(host.identity.me, |replica| replica.id);
            node.add_member(start, id, now, seed)?;
        }
        for (group, replica) in &replicas {
            replica.status.recovered(node.view(*group).map_or(Term(0), |view| view.term));
            host.replicas.insert(replica);
        }
        host.report_command_version();
        let raft = RaftLoop::new(Arc::clone(&host), node, log, replicas, seed);
        Ok((raft, log_loop(host)))
    }

    /// Gives the directory to this member, now that log and states are open and durable.
    fn claim(&mut self) -> Result<(), StartError> {
        let Self { host, directory, logs, groups, .. } = self;
        let mut has_entries = !logs.is_empty();
        for (replica, start) in groups {
            let applied = start.applied.index;
            if applied.0 > 0 && !logs.contains_key(&replica.group) {
                let state_dir = group_files::state(&host.config.data_dir, replica.group);
                return Err(StartError::LogMissing { state_dir, applied });
            }
            has_entries |= applied.0 > 0;
        }
        let has_met = host.admission.has_met().then_some(PriorUse::Met);
        let prior_use = if has_entries { Some(PriorUse::Entries) } else { has_met };
        Ok(directory.claim(&host.identity, prior_use)?)
    }
}

fn log_loop(host: Arc<Host>) -> LogLoop {
    let same = Arc::clone(&host);
    LogLoop {
        queue: Arc::clone(&host.log),
        clock: host.clock.clone(),
        idleness: Arc::clone(&host.idleness),
        observer: Arc::clone(&host.observer),
        stopwatches: Arc::clone(&host.stopwatches),
        complete: Box::new(move |job| host.raft.put(RaftInput::LogDone(Box::new(job)))),
        end_sync: Box::new(move |sync| same.raft.put(RaftInput::LogSynced(Box::new(sync)))),
    }
}

fn catch_up(
    host: &Host,
    mut start: GroupStart,
    log: &mut dyn LogStore,
) -> Result<GroupStart, StartError> {
    if host.makes(Bug::InstallByIndex)
        && let Some(term) = start.log.term_at(start.applied.index)
    {
        start.applied.term = term;
    }
    let installed = start.catch_up().map_err(|source| StartError::StateAndLogDiffer {
        data_dir: host.config.data_dir.clone(),
        source,
    })?;
    if let Some((hard_state, snapshot)) = installed {
        tracing::info!(last = %snapshot.last, "the log continues after an installed snapshot");
        let record = LogRecord::Install { group: start.group, hard_state, snapshot: &snapshot };
        log.append(&[record]).map_err(DataDirError::log("record an installed snapshot"))?;
        log.sync().map_err(DataDirError::log("record an installed snapshot"))?;
    }
    start.memberships = read_memberships(&start, log)?;
    Ok(start)
}

/// Rebuilds the membership history up to the last applied entry. Later entries are applied again.
fn remember_members(replica: &Replica, start: &GroupStart) {
    let base = start.log.base();
    let first = start.log.base.as_ref().map_or(&start.first_membership, |base| &base.membership);
    replica.members.begin(base.index, first.clone());
    let indices = (base.index.0 + 1..).map(Index);
    let changes = indices.zip(&start.log.entries);
    let changes = changes.filter(|(_, entry)| entry.kind == EntryKind::Membership);
    for ((index, _), membership) in changes.zip(&start.memberships) {
        let is_forgotten =
            index == start.applied.index && replica.host.makes(Bug::LastMembershipForgotten);
        if index <= start.applied.index && !is_forgotten {
            replica.members.change(index, membership.clone());
        }
    }
}

/// Reads the membership entries of a group's log.
fn read_memberships(
    start: &GroupStart,
    log: &mut dyn LogStore,
) -> Result<Vec<Membership>, StartError> {
    let indices = (start.log.base().index.0 + 1..).map(Index);
    let entries = indices.zip(&start.log.entries);
    let changes = entries.filter(|(_, entry)| entry.kind == EntryKind::Membership);
    let read = |(index, _)| {
        let entries = log.read(start.group, EntryRange { first: index, last: index }, u64::MAX)?;
        let membership = entries.first().and_then(|entry| Membership::from_bytes(&entry.payload));
        membership
            .ok_or_else(|| format!("entry {index} of group {} can't be read", start.group).into())
    };
    changes.map(read).collect::<Result<_, _>>().map_err(StartError::Membership)
}

fn log_start(host: &Host, starts: &[GroupStart]) {
    let Host { identity, config, .. } = host;
    let system = starts.iter().find(|start| start.group == SYSTEM_GROUP);
    tracing::info!(
        name = identity.members.get(&identity.me).map(|own| own.name.as_str()),
        member = format!("{:x}", identity.me.0),
        is_witness = identity.me.is_witness(),
        cluster = format!("{:x}", identity.cluster_id),
        members = system.map(|start| start.newest_membership().members().len()),
        data_dir = %config.data_dir.display(),
        groups = starts.len(),
        log_entries = system.map_or(0, |start| start.log.entries.len()),
        last = %system.map_or_default(|start| start.log.last()),
        applied = %system.map_or_default(|start| start.applied),
        "starting"
    );
}
