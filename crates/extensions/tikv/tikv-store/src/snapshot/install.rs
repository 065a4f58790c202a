//! Whether a snapshot may become a replica's state, and the one engine commit in which it does.

use quorate_engine::Batch;
use quorate_lsm::IngestFiles;
use quorate_node::{NodeEvent, NodeIo};
use quorate_probe::rare;
use quorate_raft::SnapshotMeta;
use quorate_tikv_region::RegionId;

use crate::{
    RegionStore, StoreBug, StoreError,
    coordinator::{Phase, RegionReplica, Removal, tombstone_of},
    disk::{
        ranges_of,
        records::{self, ReplicaRecord},
    },
    wire::{SnapshotOffer, SnapshotReply},
};

/// A store's decision on an offered snapshot.
pub(super) enum Admission {
    /// It can be installed, over these absorbed regions.
    Replacing(Vec<RegionId>),
    /// The replica has that state already, or is gone for good.
    Unneeded,
    /// Another replica here has to move on or go first.
    Later,
}

impl RegionStore {
    /// Asked at the offer and again at the install, since replicas split and go meanwhile.
    pub(super) fn admit_snapshot(
        &mut self,
        offer: &SnapshotOffer,
    ) -> Result<Admission, StoreError> {
        let descriptor = &offer.state.descriptor;
        let region = descriptor.id;
        self.wake(region, false)?;
        match self.replicas.get(region) {
            Some(own) if own.id < offer.to => {
                rare!("snapshot names a later replica");
                self.remove(region, Removal::Excluded)?;
                return Ok(Admission::Later);
            }
            // The sender must not count on an earlier snapshot that a crash would still undo.
            Some(own) if own.installed_at > self.engine.durable => return Ok(Admission::Later),
            Some(own) => {
                // A replica that is being created has no group yet, and will get the log from its
                // start.
                let commit = self.node.view(region.group()).map(|view| view.commit);
                let is_behind = commit.is_some_and(|commit| commit < offer.applied.index);
                rare!("late snapshot names an earlier replica", own.id > offer.to);
                if own.id > offer.to || offer.term.is_none() || !is_behind {
                    return Ok(Admission::Unneeded);
                }
            }
            None => {
                let tombstone = records::tombstone(&*self.engine.view, region)?;
                if tombstone.is_some_and(|tombstone| tombstone.covers(offer.to)) {
                    rare!("late snapshot meets a tombstone");
                    return Ok(Admission::Unneeded);
                }
                if self.lifecycle.leaving.contains(&region) {
                    rare!("snapshot waits for a removal to be durable");
                    return Ok(Admission::Later);
                }
            }
        }
        let (absorbed, blocking): (Vec<_>, Vec<_>) =
            self.replicas.overlapping(descriptor).into_iter().partition(|other| {
                let other = self.replicas.get(*other);
                other.is_some_and(|it| it.removal.is_some() && self.pinned_by(it) == Some(region))
            });
        if blocking.is_empty() || self.config.has(StoreBug::OverlappingSnapshot) {
            return Ok(Admission::Replacing(absorbed));
        }
        // An overlap alone proves nothing: the other replica may only have a split left to apply.
        for other in blocking {
            rare!("snapshot overlaps another replica");
            self.wake(other, false)?;
            self.query_members(other);
            self.query_any_store(other);
        }
        Ok(Admission::Later)
    }

    pub(super) fn install(
        &mut self,
        offer: SnapshotOffer,
        files: IngestFiles,
    ) -> Result<SnapshotReply, StoreError> {
        let absorbed = match self.admit_snapshot(&offer)? {
            Admission::Replacing(absorbed) => absorbed,
            Admission::Unneeded => return Ok(SnapshotReply::Done),
            Admission::Later => return Ok(SnapshotReply::Later),
        };
        let region = offer.state.descriptor.id;
        let exists = self.replicas.get(region).is_some();
        if exists && !self.core_installs(&offer) {
            rare!("core declines a received snapshot");
            return Ok(SnapshotReply::Done);
        }
        let machine = &*self.env.machine;
        let mut batch = Batch::new();
        let mut ranges = ranges_of(machine, &offer.state.descriptor);
        for old in absorbed.iter().chain([&region]).filter_map(|old| self.replicas.get(*old)) {
            ranges.extend(ranges_of(machine, &old.descriptor));
            if let Some(why) = old.removal.filter(|_| old.region() != region) {
                records::put_tombstone(&mut batch, old.region(), &tombstone_of(old, why));
            }
        }
        let SnapshotOffer { to: replica, state, applied, .. } = offer;
        let record = ReplicaRecord { replica, state, installed: applied.index };
        records::put_replica(&mut batch, &record, applied);
        if self.config.has(StoreBug::InstallInTwoSteps) {
            self.engine.replace_durably(&ranges, Batch::new())?;
        }
        self.engine.replace(&ranges, files, batch)?;
        for old in absorbed {
            rare!("snapshot replaces a merge's source");
            self.stats.replicas_removed += 1;
            self.forget(old);
            self.end_group(old);
        }
        let mut new = RegionReplica::new(record, applied, Phase::Creating { campaigns: false });
        if let Some(old) = self.replicas.remove(region) {
            debug_assert_eq!(old.id, new.id, "a snapshot inherits another replica's votes");
            debug_assert!(old.applied.index < applied.index, "a snapshot undoes applied entries");
            (new.phase, new.term, new.leader, new.removal) =
                (old.phase, old.term, old.leader, old.removal);
        }
        let commit = self.engine.commits;
        self.replicas.insert(RegionReplica { recorded_at: commit, installed_at: commit, ..new });
        self.backlog.discard(region);
        if !exists {
            self.lifecycle.creating.push_back((commit, region));
        } else if !self.config.has(StoreBug::InstallLoggedEarly) {
            // The node's record of the snapshot is only staged at the round's end.
            self.log.fence(region.group(), commit);
        }
        self.note_applied(region, applied);
        self.changed(region);
        self.stats.snapshots_installed += 1;
        tracing::debug!(%region, %applied, "installed a snapshot");
        Ok(SnapshotReply::Done)
    }

    /// Shows the snapshot to the replica's core. It declines one of an old term, or one whose last
    /// entry its log has.
    pub(crate) fn core_installs(&mut self, offer: &SnapshotOffer) -> bool {
        let Some(term) = offer.term else { return false };
        let descriptor = &offer.state.descriptor;
        let snapshot = SnapshotMeta { last: offer.applied, membership: descriptor.members.clone() };
        let group = descriptor.id.group();
        let from = offer.from.member();
        let before = self.effects.io.len();
        self.step(NodeEvent::SnapshotReceived { group, from, term, snapshot });
        self.effects.io.iter().skip(before).any(|io| matches!(io, NodeIo::Install { .. }))
    }
}
