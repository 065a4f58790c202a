//! Regions with a replica on a full disk. A majority decides whether there is room.
//!
//! While the voters with room are a quorum, the leader *leaves a full store behind*: it sends that
//! store no entries, and accepts every write. A full leader hands over first. Otherwise the leader
//! refuses growth and sends all replicas its entries, so that deletions commit and free every disk.
//! Only the leader decides, so two full replicas never both stop.
//!
//! A replica that was left behind gets no deletions either. So the leader offers it a snapshot
//! once the region has shrunk, since that frees more than it takes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_duties::DiskLevel;
use quorate_node::{Entry, NodeEvent};
use quorate_probe::rare;
use quorate_raft::{Index, Message, Mono, NodeId, View};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, ReplicaId, StoreId};

use crate::{
    RegionError, RegionStore, StoreBug,
    coordinator::{Obstacle, RegionReplica, nanos},
};

/// The feature level from which stores tell each other that their disks are full.
pub const DISK_NOTICE_FEATURE_LEVEL: u8 = 5;
/// After this many sweeps without a commit, the voters with room count as no quorum.
const STALLED_SWEEPS: u8 = 2;
/// A region has shrunk if it is below this share of a lagging replica's size.
const SHRUNK_PERCENT: u64 = 75;

/// The other stores' full disks, and this store's leaders that have met one.
#[derive(Debug, Default)]
pub(crate) struct FullStores {
    /// Each full store's level, and until when its notice counts.
    notices: BTreeMap<StoreId, (DiskLevel, Mono)>,
    regions: BTreeMap<RegionId, LeftBehind>,
}

/// A region whose leader, on this store, has withheld entries.
#[derive(Debug)]
struct LeftBehind {
    /// The commit index and the end of the log at the last sweep.
    commit: Index,
    last: Index,
    /// The sweeps for which the voters with room have not committed the entries that wait.
    stalled_sweeps: u8,
    /// The estimated size of the lagging replicas.
    copy_bytes: u64,
    next_offer: Mono,
}

/// Whether the voters that `counts` are a quorum, in both halves of a joint configuration.
pub(super) fn is_quorum(view: &View<'_>, counts: impl Fn(NodeId) -> bool) -> bool {
    let is_met = |voters: &BTreeSet<NodeId>| {
        voters.is_empty() || 2 * voters.iter().filter(|it| counts(**it)).count() > voters.len()
    };
    is_met(&view.membership.voters) && is_met(&view.membership.voters_outgoing)
}

fn store_of(member: NodeId) -> StoreId {
    ReplicaId::from(member).store()
}

impl RegionStore {
    pub(crate) fn note_disk_level(&mut self, store: StoreId, level: DiskLevel) {
        if level.is_full() && store != self.id {
            let until = self.now.after(nanos(self.config.disk_notice_life));
            self.upkeep.full.notices.insert(store, (level, until));
        } else {
            self.upkeep.full.notices.remove(&store);
        }
    }

    fn level_of(&self, store: StoreId) -> DiskLevel {
        if store == self.id {
            return self.disk_level();
        }
        self.upkeep.full.notices.get(&store).map_or(DiskLevel::Ok, |(level, _)| *level)
    }

    fn has_room(&self, member: NodeId) -> bool {
        !self.level_of(store_of(member)).is_full() && !self.down.contains(&store_of(member))
    }

    /// Whether a region can do without its full replicas.
    fn has_quorum_with_room(&self, region: RegionId) -> bool {
        let known = self.upkeep.full.regions.get(&region);
        if self.config.has(StoreBug::FullReplicasAllStop) {
            return true;
        }
        // Without notices, another store that seems to have room may be full as well.
        self.inbox.feature_level() >= DISK_NOTICE_FEATURE_LEVEL
            && !self.config.has(StoreBug::OneFullDiskStopsRegion)
            && known.is_none_or(|it| it.stalled_sweeps < STALLED_SWEEPS)
            && self.node.view(region.group()).zip(self.replicas.get(region)).is_some_and(
                |(view, own)| {
                    // A damaged replica is replaced only once the others are current.
                    let is_sound = |voter: NodeId| !self.is_known_damaged(own, voter.into());
                    is_quorum(&view, |voter| self.has_room(voter) && is_sound(voter))
                },
            )
    }

    /// Whether `region` leaves its replica on `store`, which is another one, behind.
    pub(crate) fn leaves_behind(&self, region: RegionId, store: StoreId) -> bool {
        self.upkeep.full.notices.contains_key(&store) && self.has_quorum_with_room(region)
    }

    /// Checks a write of `bytes` that a disk refuses from the level `limit` on.
    pub(crate) fn check_room(
        &self,
        leader: &RegionReplica,
        limit: DiskLevel,
        bytes: usize,
    ) -> Result<(), Obstacle> {
        let mut full = Vec::new();
        if !self.upkeep.full.notices.is_empty() && !self.has_quorum_with_room(leader.region()) {
            let stores = leader.descriptor.replicas().map(ReplicaId::store);
            full.extend(stores.filter(|it| *it != self.id && self.level_of(*it) >= limit));
        }
        let fits = self.inbox.disk.get().is_none_or(|room| {
            let is_counted = limit == DiskLevel::Full && full.is_empty();
            room.level() < limit && (!is_counted || room.admit(|| bytes))
        });
        full.extend((!fits).then_some(self.id));
        if full.is_empty() {
            Ok(())
        } else if self.has_quorum_with_room(leader.region()) {
            Err(Obstacle::Passing(RegionError::DiskFull(full)))
        } else {
            Err(Obstacle::Final(RegionError::DiskFull(full)))
        }
    }

    /// Transfers a leadership of this full store to a voter with room, if those are a quorum.
    pub(crate) fn hand_over_for_room(&mut self, region: RegionId) {
        let (Some(own), Some(view)) = (self.replicas.get(region), self.node.view(region.group()))
        else {
            return;
        };
        let heirs = view.peers().filter(|peer| {
            view.membership.voters.contains(&peer.node)
                && self.has_room(peer.node)
                && self.is_current(own, peer.node.into())
        });
        if view.transferee.is_none()
            && self.has_quorum_with_room(region)
            && let Some(heir) = heirs.max_by_key(quorate_raft::PeerView::successor_rank)
        {
            self.step(NodeEvent::TransferLeader { group: region.group(), to: heir.node });
        }
    }

    /// Whether an append for `to` is withheld. If so, that is noted.
    pub(crate) fn withholds(&mut self, region: RegionId, to: ReplicaId) -> bool {
        if !self.leaves_behind(region, to.store()) {
            return false;
        }
        if let (Some(own), Some(view)) = (self.replicas.get(region), self.node.view(region.group()))
        {
            // A replica that lagged before this leadership has an unknown size. It gets a snapshot
            // only of a region that is nearly empty.
            let size = own.size.filter(|_| self.is_current(own, to));
            self.upkeep.full.regions.entry(region).or_insert(LeftBehind {
                commit: view.commit,
                last: view.last.index,
                stalled_sweeps: 0,
                copy_bytes: size.map_or(self.config.chunk_bytes as u64, |size| size.bytes),
                next_offer: self.now,
            });
        }
        true
    }

    /// Whether a snapshot would free space at the replicas that were left behind, and the last
    /// offer, which may have failed for lack of room, is long ago.
    fn is_offer_due(&self, region: RegionId) -> bool {
        let size = self.replicas.get(region).and_then(|own| own.size);
        size.zip(self.upkeep.full.regions.get(&region)).is_some_and(|(size, known)| {
            let has_shrunk = size.bytes * 100 < known.copy_bytes * SHRUNK_PERCENT;
            has_shrunk && known.next_offer <= self.now
        })
    }

    /// Whether a replica that was left behind is offered a snapshot now. If so, that is noted.
    pub(crate) fn takes_offer_turn(&mut self, region: RegionId) -> bool {
        let is_due = self.is_offer_due(region);
        if let Some(known) = self.upkeep.full.regions.get_mut(&region).filter(|_| is_due) {
            rare!("full replica is offered a region that has shrunk");
            known.next_offer = self.now.after(nanos(self.config.transfer_timeout));
        }
        is_due
    }

    /// A replica that was left behind has installed a snapshot.
    pub(crate) fn note_fresh_copy(&mut self, region: RegionId) {
        let size = self.replicas.get(region).and_then(|own| own.size);
        if let Some((size, known)) = size.zip(self.upkeep.full.regions.get_mut(&region)) {
            known.copy_bytes = known.copy_bytes.min(size.bytes);
        }
    }

    /// Whether a message is dropped because of a full disk, its sender's or this store's.
    pub(crate) fn drops_for_room(
        &self,
        region: RegionId,
        from: ReplicaId,
        message: &Message<Vec<Entry>>,
    ) -> bool {
        if let Message::AppendEntries { prev, entries, commit, .. } = message {
            // Entries that were committed without this replica may be far more than fit.
            let is_backlog = commit.0 >= prev.index.0.saturating_add(entries.len() as u64);
            return is_backlog && !entries.is_empty() && self.is_too_full_for_backlog();
        }
        if !self.upkeep.full.notices.contains_key(&from.store()) {
            return false;
        }
        // A replica that lags and still answers would keep its region from hibernating.
        let Some(view) = self.node.view(region.group()) else { return false };
        if let Message::RequestVote { pre_vote: true, last, .. } = message {
            return *last < view.last && self.leaves_behind(region, from.store());
        }
        // Placement stays awake, since the full store learns its leader from the heartbeats.
        matches!(message, Message::HeartbeatReply { .. })
            && region != PLACEMENT_REGION
            && self.upkeep.full.regions.contains_key(&region)
            && view.commit == view.last.index
            && !self.requests.has_reads_up_to(region, u64::MAX)
            && self.leaves_behind(region, from.store())
    }

    /// Forgets old notices, hands a full store's regions over, and follows those with a full
    /// replica.
    pub(super) fn sweep_full_stores(&mut self) {
        let now = self.now;
        self.upkeep.full.notices.retain(|_, (_, until)| now < *until);
        if self.disk_level().is_full() {
            let led = self.replicas.iter().filter(|it| it.leads()).map(RegionReplica::region);
            let movable = led.filter(|region| self.has_quorum_with_room(*region));
            for region in movable.take(self.hand_overs_per_sweep()).collect::<Vec<_>>() {
                self.hand_over_for_room(region);
            }
        }
        for region in self.upkeep.full.regions.keys().copied().collect::<Vec<_>>() {
            self.follow_left_behind(region);
        }
    }

    fn follow_left_behind(&mut self, region: RegionId) {
        let Some(mut known) = self.upkeep.full.regions.remove(&region) else { return };
        let Some(view) = self.node.view(region.group()) else { return };
        let is_full = |it: &NodeId| self.upkeep.full.notices.contains_key(&store_of(*it));
        // Only a leader has peers.
        let full: Vec<_> = view.peers().map(|peer| peer.node).filter(is_full).collect();
        if full.is_empty() {
            return;
        }
        let keeps_up = |voter: NodeId| {
            let has_log =
                |it: quorate_raft::PeerView| it.node == voter && it.match_index >= known.last;
            self.has_room(voter) && (voter == view.id || view.peers().any(has_log))
        };
        // The commits of a stalled region are the full replicas' doing, and prove nothing.
        let has_committed = known.stalled_sweeps < STALLED_SWEEPS && view.commit > known.commit;
        known.stalled_sweeps = if has_committed || is_quorum(&view, keeps_up) {
            0
        } else {
            known.stalled_sweeps.saturating_add(1)
        };
        (known.commit, known.last) = (view.commit, view.last.index);
        self.upkeep.full.regions.insert(region, known);
        if self.is_offer_due(region) {
            for member in full {
                self.want_snapshot(region, member.into());
            }
        }
    }
}
