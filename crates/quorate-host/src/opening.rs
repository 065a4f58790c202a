//! What happens before the sides begin: the disk is opened and checked, and becomes a process with its groups.
//!
//! 1. [`Opening::open`] opens the data directory and its log.
//! 2. The state of each group is [opened](Opening::open_state), and whoever knows what it means makes a [`Replica`] of it, which is
//!    [added](Opening::add).
//! 3. [`Opening::start`] claims the directory, when log and states are durable, makes up for a crash in the middle of an install, and
//!    recovers the node.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, OnceLock},
};

use anyhow::{Context, ensure};
use quorate_engine::Engine;
use quorate_node::{GroupConfig, GroupLog, GroupStart, LogRecord, LogStore, Node, NodeConfig};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, Index, Membership, SnapshotMeta, Term,
};
use quorate_storage::{
    EngineConfig, StateDir, Wal, WalConfig, snapshot::SnapshotHead, vfs::Vfs, wal::SyncObserver,
};

use crate::{
    Host, HostConfig, Identity,
    beside::Beside,
    bugs::Bug,
    directory::{DataDir, Used},
    door::Door,
    env::{Env, Observed, Observer},
    forcing, group_files,
    log_loop::{LogLoop, LogQueue},
    queue::Queue,
    raft_loop::RaftLoop,
    receiving::read_head,
    replica::{Replica, Replicas},
    stopwatch::Stopwatches,
};

/// The group that every process has: the one whose state is in `state/`.
pub const SYSTEM_GROUP: GroupId = GroupId(0);

/// A group's state on the disk.
#[derive(Debug)]
pub struct OpenState {
    /// Its directory.
    pub dir: StateDir,
    /// What it holds.
    pub engine: Box<dyn Engine>,
    /// What the snapshot was of that it began with, if it began with one.
    pub installed: Option<SnapshotMeta>,
}

/// A process whose data directory is open.
pub struct Opening {
    host: Arc<Host>,
    directory: DataDir,
    /// All other members are given up.
    forces: bool,
    log: Wal,
    logs: BTreeMap<GroupId, GroupLog<EntryMeta>>,
    groups: Vec<(Arc<Replica>, GroupStart)>,
    random: Box<dyn FnMut() -> u64 + Send>,
}

impl std::fmt::Debug for Opening {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opening").field("host", &self.host).finish_non_exhaustive()
    }
}

impl Opening {
    /// Opens the data directory of `config`. One that was used before is whose it says, whatever `identity` is; another one
    /// becomes `identity`'s.
    ///
    /// # Errors
    /// The directory is in use, damaged, or part of it is missing: which file, where.
    pub fn open(
        config: HostConfig,
        identity: Identity,
        mut wal: WalConfig,
        env: Env,
        observer: Arc<dyn Observer>,
    ) -> anyhow::Result<Self> {
        let Env { vfs, clock, peers, jobs, turns, mut random } = env;
        let mut directory = DataDir::open(&vfs, &config.data_dir, config.forces_new_cluster)?;
        directory.complete_from(&identity)?;
        let mut identity = directory.identity(identity);
        anyhow::ensure!(
            !(config.forces_new_cluster && identity.me.is_witness()),
            "a new cluster can't be made of a witness: it has no data. Force one of the others"
        );
        let forced = directory.forced_now(&mut random);
        if let Some(cluster_id) = forced {
            tracing::warn!(
                cluster = format!("{cluster_id:x}"),
                old_cluster = format!("{:x}", identity.cluster_id),
                "a new cluster is made of this member alone: all others are given up"
            );
            identity.cluster_id = cluster_id;
        }
        let forces = forced.is_some();
        let counted = Arc::clone(&observer);
        let on_sync = SyncObserver::new(move |took| counted.observe(Observed::LogSynced(took)));
        wal.on_sync = Some(on_sync);
        let (log, logs) = Wal::open(Arc::clone(&vfs), &config.data_dir.join("wal"), wal)
            .map_err(|error| crate::log_unopened(error, &config.data_dir))?;
        let is_known = |group| logs.contains_key(&group);
        let removed = group_files::tidy(&*vfs, &config.data_dir, is_known)?;
        let is_fresh = logs.is_empty() || directory.is_version_1();
        let door = Door::open(&*vfs, &config.data_dir, identity.me, is_fresh, &mut random)?;
        let host = Host {
            config,
            identity,
            vfs,
            clock,
            jobs,
            turns,
            observer,
            peers,
            door,
            raft: Queue::default(),
            threads: OnceLock::new(),
            log: LogQueue::default(),
            stopwatches: Stopwatches::default(),
            beside: Beside::default(),
            replicas: Replicas::new(logs.keys().copied(), removed),
            making: parking_lot::Mutex::default(),
            transferring: parking_lot::Mutex::default(),
            chunk_bytes: Arc::default(),
            send_rate: parking_lot::Mutex::default(),
            failed_transfers: parking_lot::Mutex::default(),
        };
        let (host, groups) = (Arc::new(host), Vec::new());
        Ok(Self { host, directory, forces, log, logs, groups, random })
    }

    /// What the groups share.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// A number that nobody can guess, or one of a seed.
    pub fn draw(&mut self) -> u64 {
        (self.random)()
    }

    /// The groups that the log knows of.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.logs.keys().copied()
    }

    /// The members of a group that the log knows, as of the log's beginning.
    pub fn membership(&self, group: GroupId) -> Option<&Membership> {
        self.logs.get(&group)?.base.as_ref().map(|base| &base.membership)
    }

    /// Opens the state of a group that the log knows, or of the first, which is made if it is missing. That of any other is
    /// [made](Host::make_state).
    ///
    /// # Errors
    /// It is in use, or damaged; those of making one.
    pub fn open_state(&self, group: GroupId) -> anyhow::Result<OpenState> {
        if group != SYSTEM_GROUP && !self.logs.contains_key(&group) {
            return self.host.make_state(group);
        }
        let Host { vfs, config, identity, .. } = &*self.host;
        let first = self.membership(group).cloned().unwrap_or_else(|| identity.membership());
        open_state_of(vfs, &group_files::state(&config.data_dir, group), config.engine, Some(first))
    }

    /// One more group to start with, whose state has applied entries up to `applied`, and began with the snapshot `installed`.
    pub fn add(
        &mut self,
        replica: &Arc<Replica>,
        (applied, installed): (EntryId, Option<SnapshotMeta>),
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

    /// Makes it a process whose sides wait to be driven. `seed` drives the cores' random choices: another one at each start.
    ///
    /// # Errors
    /// State and log of a group don't belong together; the disk failed.
    pub fn start(mut self, config: NodeConfig, seed: u64) -> anyhow::Result<(RaftLoop, LogLoop)> {
        self.claim()?;
        let Self { host, mut directory, forces, mut log, mut logs, groups, .. } = self;
        if forces {
            directory.begin_forcing(host.identity.cluster_id)?;
        }
        let (mut starts, mut replicas) = (Vec::new(), BTreeMap::new());
        for (replica, mut start) in groups {
            start.log = logs.remove(&replica.group).unwrap_or_default();
            let mut start = catch_up(&host, start, &mut log)?;
            if forces {
                forcing::leave_alone(host.identity.me, &mut start, &mut log)?;
            }
            remember_members(&replica, &start);
            starts.push(start);
            replicas.insert(replica.group, replica);
        }
        let others: Vec<_> = logs.keys().map(ToString::to_string).collect();
        ensure!(
            others.is_empty(),
            "the log holds groups that nobody opened: {}",
            others.join(", ")
        );
        directory.settle()?;
        tell(&host, &starts);
        let node = Node::recover(config, starts, host.clock.now(), seed)?;
        for (group, replica) in &replicas {
            replica.status.recovered(node.view(*group).map_or(Term(0), |view| view.term));
            host.replicas.insert(replica);
        }
        host.tell_command_version();
        let raft = RaftLoop::new(Arc::clone(&host), node, log, replicas, seed);
        Ok((raft, LogLoop::new(host)))
    }

    /// Log and states are open and durable: the directory is this member's from now on.
    fn claim(&mut self) -> anyhow::Result<()> {
        let Self { host, directory, logs, groups, .. } = self;
        let mut has_entries = !logs.is_empty();
        for (replica, start) in groups {
            let Index(applied) = start.applied.index;
            ensure!(
                logs.contains_key(&replica.group) || applied == 0,
                "{} holds state up to entry {applied}, but its log is gone: restore the log or remove the directory",
                group_files::state(&host.config.data_dir, replica.group).display(),
            );
            has_entries |= applied > 0;
        }
        let has_met = host.door.has_met().then_some(Used::Met);
        directory.claim(&host.identity, if has_entries { Some(Used::Entries) } else { has_met })
    }
}

pub(crate) fn open_state(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
) -> anyhow::Result<OpenState> {
    open_state_of(vfs, path, config, None)
}

/// Releases whose members never changed left them out of a snapshot's head, which was empty or held the state's size only. The
/// members of such a snapshot are the `first` ones.
fn open_state_of(
    vfs: &Arc<dyn Vfs>,
    path: &Path,
    config: EngineConfig,
    first: Option<Membership>,
) -> anyhow::Result<OpenState> {
    let (dir, engine) = StateDir::open(Arc::clone(vfs), path, config).context("open the state")?;
    let installed = engine.installed_snapshot().context("open the state")?;
    let read = |head: SnapshotHead| {
        let last = EntryId { term: Term(head.term), index: Index(head.index) };
        let first = first.filter(|_| [0, size_of::<u64>()].contains(&head.header.len()));
        first
            .map(|membership| SnapshotMeta { last, membership })
            .or_else(|| read_head(&head))
            .with_context(|| format!("{} began with a snapshot of nobody", path.display()))
    };
    let installed = installed.map(read).transpose()?;
    Ok(OpenState { dir, installed, engine: Box::new(engine) })
}

fn catch_up(host: &Host, mut start: GroupStart, log: &mut Wal) -> anyhow::Result<GroupStart> {
    if host.makes(Bug::InstallByIndex)
        && let Some(term) = start.log.term_at(start.applied.index)
    {
        start.applied.term = term;
    }
    let installed = start.catch_up().with_context(|| {
        format!(
            "the state and the log in {} don't belong together: put back what is not as this member left it, or replace the member \
             (`quorate ctl member replace`)",
            host.config.data_dir.display()
        )
    })?;
    if let Some((hard_state, snapshot)) = installed {
        tracing::info!(last = %snapshot.last, "the log goes on behind an installed snapshot");
        let record = LogRecord::Install { group: start.group, hard_state, snapshot: &snapshot };
        log.append(&[record]).context("note an installed snapshot")?;
        log.sync().context("note an installed snapshot")?;
    }
    start.memberships = read_memberships(&start, log).context("read who is a member")?;
    Ok(start)
}

/// The state that the group starts with has the members of its last entry. Those behind it are applied once more.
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

/// What the entries hold that change the membership.
fn read_memberships(start: &GroupStart, log: &mut Wal) -> anyhow::Result<Vec<Membership>> {
    let indices = (start.log.base().index.0 + 1..).map(Index);
    let entries = indices.zip(&start.log.entries);
    let changes = entries.filter(|(_, entry)| entry.kind == EntryKind::Membership);
    let read = |(index, _)| {
        let entries = log.read(start.group, EntryRange { first: index, last: index }, u64::MAX)?;
        let membership = entries.first().and_then(|entry| Membership::from_bytes(&entry.payload));
        membership.with_context(|| format!("entry {index} of group {} can't be read", start.group))
    };
    changes.map(read).collect()
}

fn tell(host: &Host, starts: &[GroupStart]) {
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
        last = %system.map(|start| start.log.last()).unwrap_or_default(),
        applied = %system.map(|start| start.applied).unwrap_or_default(),
        "starting"
    );
}

#[cfg(test)]
mod tests {
    use quorate_engine::Batch;
    use quorate_raft::NodeId;
    use quorate_storage::vfs::MemoryVfs;

    use super::*;

    #[test]
    fn a_snapshot_head_without_members_has_the_first_ones() {
        let (path, config) = (Path::new("state"), EngineConfig::default());
        let membership = Membership::of_voters([NodeId(1), NodeId(2)]);
        let last = EntryId { term: Term(3), index: Index(40) };
        for (header_bytes, is_known) in [(0, true), (8, true), (9, false)] {
            let vfs: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
            let origin = [&40_u64.to_le_bytes()[..], &3_u64.to_le_bytes(), &vec![7; header_bytes]];
            let mut state = open_state(&vfs, path, config).unwrap();
            state.engine.commit_snapshot(Batch::new(), origin.concat().into()).unwrap();
            drop(state);
            let found = open_state_of(&vfs, path, config, Some(membership.clone()));
            let expected = is_known.then(|| SnapshotMeta { last, membership: membership.clone() });
            assert_eq!(found.ok().and_then(|state| state.installed), expected, "{header_bytes}");
        }
    }
}
