//! A store's part in a recovery from a lost majority. `quorate_tikv_region::plan_recovery` decides.
//!
//! The Raft core has no way to overrule a majority, and gets none. The store sends it the messages
//! that the leader of a new term would send: an empty append commits its log, and a snapshot, whose
//! data is in place already, gives it new members. So the files change only in ways that every
//! start understands.

use std::sync::Arc;

use quorate_engine::{Batch, Error, View};
use quorate_lsm::TableRange;
use quorate_node::{NodeEvent, PeerMessage};
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_tikv_region::{
    RecoveryStep, RegionDescriptor, RegionEpoch, RegionId, RegionState, ReplicaId, STORE_ID_MAX,
    StoreId, SurvivingReplica,
};

use super::{
    Health, Phase, RegionReplica, RegionStore, Removal, lifecycle::INITIAL_ENTRY, tombstone_of,
};
use crate::{
    RegionError, StoreError,
    disk::{
        ranges_of,
        records::{self, ReplicaRecord},
    },
    wire::SnapshotOffer,
};

/// The most replicas of one page of a survey.
const SURVEY_REPLICAS_MAX: usize = 1_024;
/// A page ends with the replica that takes its keys over this size.
const SURVEY_KEY_BYTES_MAX: usize = 1 << 20;

/// Makes the rows that are committed together with a region's new members.
pub(crate) type RecoveredRows = Box<dyn FnOnce(Arc<dyn View>) -> Result<Batch, Error> + Send>;

/// The leader that the store impersonates. No replica has generation 0.
fn stand_in() -> ReplicaId {
    ReplicaId::new(StoreId(STORE_ID_MAX), 0)
}

impl RegionStore {
    /// The next replicas behind the region `after`, in the order of their ids.
    pub(crate) fn survey(&mut self, after: RegionId) -> Result<Vec<SurvivingReplica>, StoreError> {
        let later = self.replicas.cycle_after(after).map(RegionReplica::region);
        let later: Vec<_> = later.take_while(|it| *it > after).take(SURVEY_REPLICAS_MAX).collect();
        let mut page = Vec::new();
        let mut bytes = 0;
        for region in later {
            self.wake(region, false)?;
            let Some(replica) = self.replicas.get(region) else { continue };
            let descriptor = &*replica.descriptor;
            let view = self.node.view(region.group());
            let is_stalled = replica.health == Health::Stalled;
            let last = view.as_ref().map_or(replica.applied, |view| view.last);
            page.push(SurvivingReplica {
                id: replica.id,
                descriptor: descriptor.clone(),
                members: view.map_or(&descriptor.members, |view| view.membership).clone(),
                term: replica.term,
                applied: replica.applied,
                last,
                has_unapplied: !is_stalled && self.log_end(region) > replica.applied.index,
                leads: replica.leads(),
                is_damaged: !self.unreadable_spans(replica).is_empty(),
                is_stalled,
            });
            bytes += descriptor.start.len() + descriptor.end.len();
            if bytes >= SURVEY_KEY_BYTES_MAX {
                break;
            }
        }
        Ok(page)
    }

    /// The last entry that a survivor may apply. Its own removal would delete it.
    fn log_end(&self, region: RegionId) -> Index {
        self.node.view(region.group()).map_or(Index(0), |view| {
            let removal = view.membership_index.filter(|_| !view.membership.contains(view.id));
            removal.map_or(view.last.index, |at| Index(at.0.saturating_sub(1)))
        })
    }

    /// Takes a step, unless the replicas have changed since it was planned.
    pub(crate) fn recover(
        &mut self,
        step: RecoveryStep,
        rows: RecoveredRows,
    ) -> Result<Result<(), RegionError>, StoreError> {
        let region = step.region();
        self.wake(region, false)?;
        if !self.fits(&step)? {
            return Ok(Err(RegionError::Changing));
        }
        let Ok(batch) = rows(Arc::clone(&self.engine.view)) else {
            return Ok(Err(RegionError::Damaged));
        };
        match step {
            RecoveryStep::ApplyLog(..) => self.commit_log(region),
            RecoveryStep::Salvage(..) => self.begin_salvage(region),
            RecoveryStep::Refound { region, base, .. } => {
                if !self.takes_new_members(&region, base) {
                    return Ok(Err(RegionError::Changing));
                }
                self.begin_regions(vec![region], base, &[], batch)?;
            }
            RecoveryStep::Create { region, base } => {
                self.begin_regions(vec![region], base, &[], batch)?;
            }
            RecoveryStep::Carve { from, parts } => self.carve(&from, parts, batch)?,
        }
        Ok(Ok(()))
    }

    fn fits(&self, step: &RecoveryStep) -> Result<bool, StoreError> {
        let own = self.replicas.get(step.region()).filter(|replica| replica.is_running());
        let is_sole = |region: &RegionDescriptor| {
            region.problem().is_none() && region.voter_stores() == [self.id].into()
        };
        let is_new = |region: &RegionDescriptor| {
            let buried = records::tombstone(&*self.engine.view, region.id)?;
            let is_buried = |id| buried.as_ref().is_some_and(|it| it.covers(id));
            Ok::<_, StoreError>(
                is_sole(region)
                    && self.replicas.get(region.id).is_none()
                    && !self.lifecycle.leaving.contains(&region.id)
                    && !region.replicas().any(is_buried),
            )
        };
        let is_at = |epoch: &RegionEpoch| own.is_some_and(|it| it.descriptor.epoch == *epoch);
        Ok(match step {
            RecoveryStep::ApplyLog(_, id) | RecoveryStep::Salvage(_, id) => {
                own.is_some_and(|own| own.id == *id)
            }
            RecoveryStep::Refound { from, region, base } => {
                let view = self.node.view(region.id.group());
                is_at(from)
                    && is_sole(region)
                    && own.map(|own| own.id) == region.replica_on(self.id)
                    && view.is_some_and(|it| it.last.index < base.index && it.term < base.term)
            }
            RecoveryStep::Create { region, .. } => {
                is_new(region)? && self.replicas.overlapping(region).is_empty()
            }
            RecoveryStep::Carve { from, parts } => {
                let are_new = parts.iter().map(is_new).collect::<Result<Vec<_>, _>>()?;
                own.is_some_and(|own| *own.descriptor == *from) && !are_new.contains(&false)
            }
        })
    }

    fn commit_log(&mut self, region: RegionId) {
        let Some(view) = self.node.view(region.group()) else { return };
        let message = Message::AppendEntries {
            term: Term(view.term.0 + 1),
            prev: view.last,
            entries: Vec::new(),
            commit: self.log_end(region),
            round: 0,
        };
        let message = PeerMessage::Raft { group: region.group(), message };
        self.step(NodeEvent::Peer { from: stand_in().member(), message });
    }

    fn takes_new_members(&mut self, region: &RegionDescriptor, base: EntryId) -> bool {
        let Some(to) = region.replica_on(self.id) else { return false };
        let state = RegionState::new(region.clone());
        let term = Some(base.term);
        self.core_installs(&SnapshotOffer { from: stand_in(), to, term, state, applied: base })
    }

    /// Ends a replica, and keeps the data of `parts`, which ascend, for those regions.
    fn carve(
        &mut self,
        from: &RegionDescriptor,
        parts: Vec<RegionDescriptor>,
        mut batch: Batch,
    ) -> Result<(), StoreError> {
        let Some(old) = self.replicas.get(from.id) else { return Ok(()) };
        // The target of a merge may still apply its commit here, and stalls without the source.
        // `remove` waits for that. Parts can't wait: no other replica has their keys.
        if parts.is_empty() && self.pinned_by(old).is_some() {
            return self.remove(from.id, Removal::Excluded);
        }
        records::put_tombstone(&mut batch, from.id, &tombstone_of(old, Removal::Excluded));
        let mut gaps = Vec::new();
        let mut rest = Some(from.clone());
        for part in &parts {
            let Some(gap) = rest.take() else { break };
            if gap.start < part.start {
                gaps.push(RegionDescriptor { end: part.start.clone(), ..gap.clone() });
            }
            rest =
                (part.end != from.end).then(|| RegionDescriptor { start: part.end.clone(), ..gap });
        }
        let gaps = gaps.iter().chain(&rest).flat_map(|gap| ranges_of(&*self.env.machine, gap));
        let gaps: Vec<_> = gaps.collect();
        self.forget(from.id);
        self.begin_regions(parts, INITIAL_ENTRY, &gaps, batch)?;
        self.end_group(from.id);
        self.stats.replicas_removed += 1;
        Ok(())
    }

    /// Records regions whose logs begin behind `base`, in one durable step, and starts them.
    fn begin_regions(
        &mut self,
        regions: Vec<RegionDescriptor>,
        base: EntryId,
        clear: &[TableRange],
        mut batch: Batch,
    ) -> Result<(), StoreError> {
        let record = |region: RegionDescriptor| {
            let replica = region.replica_on(self.id)?;
            Some(ReplicaRecord { replica, state: RegionState::new(region), installed: base.index })
        };
        let all: Vec<_> = regions.into_iter().filter_map(record).collect();
        for record in &all {
            records::put_replica(&mut batch, record, base);
        }
        self.engine.replace_durably(clear, batch)?;
        for record in all {
            let region = record.state.descriptor.id;
            let mut new = RegionReplica::new(record, base, Phase::Creating { campaigns: true });
            if let Some(old) = self.replicas.remove(region) {
                (new.phase, new.term, new.leader) = (old.phase, old.term, old.leader);
            }
            self.backlog.discard(region);
            self.replicas.insert(new);
            self.start(region, true)?;
            self.note_applied(region, base);
            self.changed(region);
            tracing::warn!(%region, "a recovery makes this replica its region's only voter");
        }
        self.became_durable()
    }
}
