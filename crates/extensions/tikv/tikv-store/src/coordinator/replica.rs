//! The coordinator's state for each replica, other than its Raft group.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use quorate_lsm::RangeSize;
use quorate_node::{GroupStart, GroupTable};
use quorate_raft::{EntryId, Index, Mono, SnapshotMeta, Term};
use quorate_tikv_region::{
    MergeState, RangeIndex, RegionDescriptor, RegionId, RegionState, ReplicaId,
};

use super::Removal;
use crate::{RegionStatus, disk::records::ReplicaRecord};

/// Whether a replica takes part in Raft.
#[derive(Debug)]
pub(crate) enum Phase {
    /// A split or a snapshot made it, and is not durable yet.
    Creating {
        /// Its parent leads here, so it campaigns at once.
        campaigns: bool,
    },
    /// The store has started, and the replica waits for its turn, a message or a request.
    Dormant(Box<GroupStart>),
    Running,
}

/// The condition of a replica's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Sound,
    /// Some of it can't be read. The replica asks to be replaced.
    Damaged,
    /// A command hit the damage, so the replica applies no more. It still votes and logs.
    Stalled,
}

#[derive(Debug)]
pub(crate) struct RegionReplica {
    pub(crate) id: ReplicaId,
    pub(crate) descriptor: Arc<RegionDescriptor>,
    pub(crate) merge: MergeState,
    pub(crate) applied: EntryId,
    pub(crate) installed: Index,
    /// The engine commit that last changed its record, or patched its data.
    pub(crate) recorded_at: u64,
    /// The engine commit of its last snapshot.
    pub(crate) installed_at: u64,
    /// See [`RegionView::pruned`](crate::RegionView::pruned).
    pub(crate) pruned: Index,
    /// At a leader: until when its followers count as serving reads.
    pub(crate) followers_read_until: Mono,
    pub(crate) phase: Phase,
    pub(crate) health: Health,
    pub(crate) term: Term,
    pub(crate) leader: Option<ReplicaId>,
    /// The sequence number of this leader's split or step of a merge that has no outcome yet.
    pub(crate) pending_admin: Option<u64>,
    /// It is known to be removed, and stays only for a merge's target that may still absorb it.
    pub(crate) removal: Option<Removal>,
    pub(crate) size: Option<RangeSize>,
    pub(crate) split_key: Option<Bytes>,
    /// Bytes applied since the size was measured.
    pub(crate) unmeasured_bytes: u64,
    /// When it last proposed a write, and when it was last reported as changed.
    pub(crate) wrote_at: Mono,
    pub(crate) changed_at: Mono,
    /// When it last sent its periodic heartbeats, or entries that all followers have acknowledged.
    pub(crate) beat_at: Mono,
    /// When heartbeats were last due while it was busy, and the end of its log then.
    pub(crate) timer: (Mono, Index),
    /// Bytes of the entries that it has received since it stalled.
    pub(crate) unapplied_bytes: u64,
    /// At a leader: a member whose log is full, and until when that report counts.
    pub(crate) full_member: Option<(ReplicaId, Mono)>,
    /// At a damaged leader: until when it refuses writes, so that replicas can exchange patches.
    pub(crate) paused_until: Mono,
    /// During a salvage: the time at which it clears the data that is still unreadable.
    pub(crate) salvage_until: Option<Mono>,
}

/// A replica, for checks and inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSummary {
    /// The status reported to placement.
    pub status: RegionStatus,
    /// Its last applied entry.
    pub applied: EntryId,
    /// Whether it is the frozen source of a merge.
    pub is_frozen: bool,
    /// Whether the store has found its data damaged.
    pub is_damaged: bool,
}

impl RegionReplica {
    pub(crate) fn new(record: ReplicaRecord, applied: EntryId, phase: Phase) -> Self {
        Self {
            id: record.replica,
            descriptor: Arc::new(record.state.descriptor),
            merge: record.state.merge,
            applied,
            installed: record.installed,
            recorded_at: 0,
            installed_at: 0,
            pruned: applied.index,
            followers_read_until: Mono(0),
            phase,
            health: Health::Sound,
            term: applied.term,
            leader: None,
            pending_admin: None,
            removal: None,
            size: None,
            split_key: None,
            unmeasured_bytes: 0,
            wrote_at: Mono(0),
            changed_at: Mono(0),
            beat_at: Mono(0),
            timer: (Mono(0), Index(0)),
            unapplied_bytes: 0,
            full_member: None,
            paused_until: Mono(0),
            salvage_until: None,
        }
    }

    pub(crate) fn region(&self) -> RegionId {
        self.descriptor.id
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        matches!(self.merge, MergeState::Frozen(_))
    }

    pub(crate) fn state(&self) -> RegionState {
        RegionState { descriptor: (*self.descriptor).clone(), merge: self.merge.clone() }
    }

    /// The Raft metadata of a snapshot of its applied state.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta { last: self.applied, membership: self.descriptor.members.clone() }
    }

    pub(crate) fn status(&self) -> RegionStatus {
        RegionStatus {
            descriptor: Arc::clone(&self.descriptor),
            replica: self.id,
            leader: self.leader,
            term: self.term,
            is_merging: self.merge != MergeState::Idle,
            size: self.size,
            split_key: self.split_key.clone(),
        }
    }

    pub(super) fn summary(&self) -> ReplicaSummary {
        ReplicaSummary {
            status: self.status(),
            applied: self.applied,
            is_frozen: self.is_frozen(),
            is_damaged: self.health != Health::Sound,
        }
    }
}

/// All replicas of a store, by id and by range.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// Boxed: the table is often half empty.
    by_id: GroupTable<Box<RegionReplica>>,
    pub(crate) ranges: RangeIndex,
    /// The regions that take part in a merge.
    pub(crate) merging: BTreeSet<RegionId>,
    /// The regions that were changed or removed in this round.
    pub(super) unreported: BTreeSet<RegionId>,
}

impl Replicas {
    pub(crate) fn get(&self, region: RegionId) -> Option<&RegionReplica> {
        self.by_id.get(region.group()).map(Box::as_ref)
    }

    /// To change the descriptor or the merge state, remove the replica and insert it again.
    pub(crate) fn get_mut(&mut self, region: RegionId) -> Option<&mut RegionReplica> {
        self.by_id.get_mut(region.group()).map(Box::as_mut)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RegionReplica> {
        self.by_id.range(..).map(|(_, replica)| &**replica)
    }

    /// The regions after `region` in the order of their ids, and then those up to it.
    pub(crate) fn cycle_after(&self, region: RegionId) -> impl Iterator<Item = &RegionReplica> {
        let next = RegionId(region.0.saturating_add(1)).group();
        self.by_id.range(next..).chain(self.by_id.range(..next)).map(|(_, replica)| &**replica)
    }

    pub(crate) fn insert(&mut self, replica: RegionReplica) {
        let region = replica.region();
        self.ranges.insert(&replica.descriptor);
        if replica.merge != MergeState::Idle {
            self.merging.insert(region);
        }
        self.unreported.insert(region);
        self.by_id.insert(region.group(), Box::new(replica));
    }

    pub(crate) fn remove(&mut self, region: RegionId) -> Option<RegionReplica> {
        let replica = self.by_id.remove(region.group())?;
        self.ranges.remove(&replica.descriptor);
        self.merging.remove(&region);
        self.unreported.insert(region);
        Some(*replica)
    }

    /// The other regions here whose ranges overlap this one's.
    pub(crate) fn overlapping(&self, region: &RegionDescriptor) -> Vec<RegionId> {
        let others = self.ranges.overlapping(&region.start, &region.end);
        others.filter(|other| region.has_range() && *other != region.id).collect()
    }
}
