//! The start of a replica's Raft group, and the removal of a replica from the store.
//!
//! The engine leads the log in both directions. A replica's record is durable before its first
//! write to the log, and its tombstone is durable before the log forgets it.

use std::collections::{BTreeSet, VecDeque};

use quorate_engine::Batch;
use quorate_lsm::IngestFiles;
use quorate_node::{CommandPort, GroupConfig, GroupLog, GroupStart, NodeEvent, PeerMessage};
use quorate_probe::rare;
use quorate_raft::{EntryId, EntryMeta, Index, Mono, Term};
use quorate_tikv_region::{MergeState, RegionDescriptor, RegionId, ReplicaId};

use super::{Health, Phase, RegionReplica, RegionStore, nanos, push_bounded};
use crate::{
    StoreBug, StoreError,
    disk::{
        LogWrite, ranges_of,
        records::{self, Tombstone},
    },
    wire::entry,
};

/// The entry behind which a new region's log begins. Not 0, so a new replica always needs a
/// snapshot.
pub(crate) const INITIAL_ENTRY: EntryId = EntryId { term: Term(1), index: Index(1) };

/// The reason why a replica is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// A membership change removed it.
    Excluded,
    /// Its region was absorbed.
    Merged,
}

#[derive(Debug)]
pub(crate) struct Lifecycle {
    /// Replicas that have not started since the store did. Some may have since.
    pub(crate) dormant: VecDeque<RegionId>,
    /// Regions whose removal from the log is not durable yet. They can't come back before.
    pub(crate) leaving: BTreeSet<RegionId>,
    /// New regions, each with the engine commit that it waits for.
    pub(crate) creating: VecDeque<(u64, RegionId)>,
    /// The first campaign of a new region often arrives before its split is durable here.
    early_votes: VecDeque<(RegionId, ReplicaId, NodeEvent)>,
    early_votes_max: usize,
}

impl Lifecycle {
    pub(super) fn new(dormant: VecDeque<RegionId>, early_votes_max: usize) -> Self {
        Self {
            dormant,
            leaving: BTreeSet::new(),
            creating: VecDeque::new(),
            early_votes: VecDeque::new(),
            early_votes_max,
        }
    }

    pub(super) fn keep_vote(&mut self, from: ReplicaId, to: ReplicaId, message: PeerMessage) {
        if let Some(group) = message.group() {
            let event = NodeEvent::Peer { from: from.member(), message };
            rare!("vote request waits for its region's split");
            push_bounded(&mut self.early_votes, (group.into(), to, event), self.early_votes_max);
        }
    }
}

/// The initial state of a replica's group, and the record that its log needs first, if any.
pub(super) fn group_start(
    replica: &RegionReplica,
    log: GroupLog<EntryMeta>,
) -> Result<(GroupStart, Option<LogWrite>), StoreError> {
    let group = replica.region().group();
    let mut start = GroupStart {
        group,
        log,
        memberships: Vec::new(),
        applied: replica.applied,
        installed: (replica.installed == replica.applied.index).then(|| replica.snapshot_meta()),
        first_membership: replica.descriptor.members.clone(),
        config: GroupConfig {
            commands: CommandPort { version_of: entry::version_of, ..CommandPort::default() },
            // The store's budget cuts logs, not a count.
            snapshot_count: u64::MAX,
            snapshot_catchup_entries: 1_000,
            flight_bytes_max: 0,
        },
    };
    let begun = start.catch_up().map_err(|error| StoreError::of_region(replica.region(), error))?;
    Ok((start, begun.map(|(hard_state, snapshot)| LogWrite::Begin(group, hard_state, snapshot))))
}

impl RegionStore {
    /// Starts a dormant replica. With `campaigns` it asks for pre-votes at once.
    pub(crate) fn wake(&mut self, region: RegionId, campaigns: bool) -> Result<(), StoreError> {
        let replica = self.replicas.get(region);
        if replica.is_some_and(|replica| matches!(replica.phase, Phase::Dormant(_))) {
            self.start(region, campaigns)?;
        }
        Ok(())
    }

    /// A client is asking for the region: it does not wait for its turn.
    pub(super) fn hurry(&mut self, region: RegionId) -> Result<(), StoreError> {
        self.wake(region, true)?;
        self.is_unfinished = true;
        self.node.hurry(self.now, region.group(), &mut self.log, &mut self.effects);
        Ok(())
    }

    /// Gives a replica to the node. Its record is durable.
    pub(crate) fn start(&mut self, region: RegionId, campaigns: bool) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get_mut(region) else { return Ok(()) };
        let start = match std::mem::replace(&mut replica.phase, Phase::Running) {
            Phase::Running => return Ok(()),
            Phase::Dormant(start) => *start,
            Phase::Creating { .. } => {
                // A patch of a damaged replica moves `recorded_at` too.
                debug_assert!(
                    replica.recorded_at <= self.engine.durable
                        || replica.health != Health::Sound
                        || self.config.has(StoreBug::ChildStartsEarly),
                    "region {region} votes before its record is durable"
                );
                let (start, begin) = group_start(replica, GroupLog::default())?;
                if let Some(begin) = begin {
                    self.log.stage(begin);
                }
                start
            }
        };
        let id = replica.id;
        debug_assert_eq!(id.store(), self.id, "region {region} starts another store's replica");
        let waited_ns = if campaigns { 2 * nanos(self.config.election_timeout) } else { 0 };
        let since = Mono(self.now.0.saturating_sub(waited_ns));
        let added = self.node.add_member(start, id.member(), since, self.seed);
        added.map_err(|error| StoreError::of_region(region, format!("{error:?}")))?;
        while let Some(at) = self.lifecycle.early_votes.iter().position(|vote| vote.0 == region) {
            if let Some((_, _, event)) =
                self.lifecycle.early_votes.remove(at).filter(|vote| vote.1 == id)
            {
                self.step(event);
            }
        }
        self.requests.retry(region);
        Ok(())
    }

    /// Completes the creations, snapshots and removals whose engine commits are durable.
    pub(super) fn complete_durable_changes(&mut self) -> Result<(), StoreError> {
        let durable = self.engine.durable;
        while let Some((_, region)) = self.lifecycle.creating.pop_front_if(|(at, _)| *at <= durable)
        {
            if let Some(Phase::Creating { campaigns }) =
                self.replicas.get(region).map(|it| &it.phase)
            {
                self.start(region, *campaigns)?;
            }
        }
        self.log.lift_fences(durable);
        self.confirm_installs();
        Ok(())
    }

    /// A descriptor from placement may prove that this store's replica is removed.
    pub(super) fn learn(&mut self, region: &RegionDescriptor) -> Result<(), StoreError> {
        if self.replicas.get(region.id).is_some_and(|replica| region.excludes(replica.id)) {
            rare!("placement's descriptor removes a replica");
            self.remove(region.id, Removal::Excluded)?;
        }
        Ok(())
    }

    /// The region here that may still absorb this frozen replica by its log, and needs its data.
    pub(crate) fn pinned_by(&self, replica: &RegionReplica) -> Option<RegionId> {
        let MergeState::Frozen(attempt) = &replica.merge else { return None };
        let MergeState::Absorbing(intent) = &self.replicas.get(attempt.target)?.merge else {
            return None;
        };
        (intent.attempt == *attempt).then_some(attempt.target)
    }

    /// Deletes a replica that is known to be removed, with its data.
    pub(crate) fn remove(&mut self, region: RegionId, why: Removal) -> Result<(), StoreError> {
        self.wake(region, false)?;
        let Some(replica) = self.replicas.get(region).filter(|it| it.is_running()) else {
            // A replica that is being created asks its peers once it runs.
            return Ok(());
        };
        if self.pinned_by(replica).is_some() {
            rare!("removal of a frozen source waits for its target");
            if let Some(replica) = self.replicas.get_mut(region) {
                replica.removal = Some(why);
            }
            return Ok(());
        }
        let mut batch = Batch::new();
        records::put_tombstone(&mut batch, region, &tombstone_of(replica, why));
        let ranges = ranges_of(&*self.env.machine, &replica.descriptor);
        self.engine.replace(&ranges, IngestFiles::default(), batch)?;
        tracing::info!(%region, ?why, "removed a replica");
        self.stats.replicas_removed += 1;
        self.forget(region);
        self.end_group(region);
        Ok(())
    }

    /// Drops a replica whose tombstone is committed, and fails the requests that wait for it.
    pub(crate) fn forget(&mut self, region: RegionId) {
        self.replicas.remove(region);
        self.backlog.discard(region);
        self.committed.retain(|apply| apply.group != region.group());
        self.effects.apply.retain(|apply| apply.group != region.group());
        self.drop_transfers_of(region);
        self.leadership_ended(region);
        self.changed(region);
    }

    /// Takes a group from the node, and from the log once its committed tombstone is durable.
    pub(crate) fn end_group(&mut self, region: RegionId) {
        self.is_unfinished = true;
        if self.node.remove_group(region.group(), &mut self.effects) {
            self.lifecycle.leaving.insert(region);
            if self.engine.durable < self.engine.commits {
                self.log.fence(region.group(), self.engine.commits);
            }
        }
    }
}

pub(crate) fn tombstone_of(replica: &RegionReplica, why: Removal) -> Tombstone {
    match why {
        Removal::Merged => Tombstone::Merged,
        Removal::Excluded => {
            Tombstone::Removed { replica: replica.id, last_known: (*replica.descriptor).clone() }
        }
    }
}
