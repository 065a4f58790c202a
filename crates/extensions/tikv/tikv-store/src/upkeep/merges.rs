//! Driving a merge. `quorate_tikv_region`'s `admin` module describes the protocol.
//!
//! The target's leader repeats its request to every store until the merge ends. It keeps nothing
//! that the next leader can't gather again. Each replica of the target times the merge, so that
//! changes of its leader do not keep the source frozen.

use std::collections::BTreeSet;

use quorate_probe::rare;
use quorate_raft::Mono;
use quorate_tikv_region::{
    AdminCommand, MergeAttempt, MergeIntent, MergeState, RegionDescriptor, RegionId, ReplicaId,
    StoreId,
};

use crate::{
    RegionError, RegionStore, StoreBug, StoreError,
    api::OrderResponder,
    coordinator::{Health, RegionReplica, nanos},
    disk::records,
    wire::StoreMessage,
};

/// For so many merge timeouts after a merge has waited for a store in vain, none begins with it.
const UNCONFIRMING_TIMEOUTS: u64 = 10;

/// An undecided merge, at a replica of its target.
#[derive(Debug)]
pub(super) struct Merge {
    attempt: MergeAttempt,
    /// The stores that hold the frozen source.
    confirmed: BTreeSet<StoreId>,
    deadline: Mono,
    pub(super) responder: Option<OrderResponder>,
}

impl RegionStore {
    /// The target has applied `BeginMerge`, or has found it on record.
    pub(crate) fn merge_begun(&mut self, target: RegionId, responder: Option<OrderResponder>) {
        if let Some(replica) = self.replicas.get(target)
            && let MergeState::Absorbing(intent) = &replica.merge
        {
            let deadline = self.now.after(nanos(self.config.merge_timeout));
            let responder = responder.filter(|_| replica.leads());
            let merge =
                Merge { attempt: intent.attempt, confirmed: BTreeSet::new(), deadline, responder };
            self.upkeep.merges.insert(target, merge);
        }
    }

    pub(crate) fn merge_decided(&mut self, target: &RegionDescriptor, is_committed: bool) {
        self.stats.merges += u64::from(is_committed);
        self.stats.merges_aborted += u64::from(!is_committed);
        if let Some(responder) = self.upkeep.merges.remove(&target.id).and_then(|it| it.responder) {
            responder.respond(if is_committed {
                Ok(vec![target.clone()])
            } else {
                Err(RegionError::Changing)
            });
        }
    }

    pub(super) fn tick_merges(&mut self) -> Result<(), StoreError> {
        // A snapshot or a removal may have ended a merge here.
        self.upkeep.merges.retain(|target, merge| {
            let state = self.replicas.get(*target).map(|it| &it.merge);
            matches!(state, Some(MergeState::Absorbing(it)) if it.attempt == merge.attempt)
        });
        for region in self.replicas.merging.clone() {
            self.wake(region, false)?;
            if !self.upkeep.merges.contains_key(&region) {
                self.merge_begun(region, None);
            }
            let Some(replica) = self.replicas.get(region) else { continue };
            if let Some(why) = replica.removal {
                self.remove(region, why)?;
            } else if replica.leads()
                && let MergeState::Absorbing(intent) | MergeState::Aborted(intent) = &replica.merge
            {
                let is_aborted = matches!(replica.merge, MergeState::Aborted(_));
                for store in intent.source.voter_stores() {
                    let intent = MergeIntent::clone(intent);
                    self.outbox.push(store, StoreMessage::MergeRequest { intent, is_aborted });
                }
                rare!(
                    "new leader resumes a merge",
                    self.upkeep.merges.get(&region).is_some_and(|it| it.responder.is_none())
                );
                self.decide_merge(region);
            }
        }
        Ok(())
    }

    /// Whether every store can be expected to confirm a merge. If one can't, the source would be
    /// frozen for nothing.
    pub(crate) fn may_merge(&self, target: &RegionReplica, source: &RegionReplica) -> bool {
        let is_barred = |store: StoreId| {
            self.upkeep.unconfirming.get(&store).is_some_and(|until| self.now < *until)
        };
        let mut members = target.descriptor.replicas();
        members.all(|it| self.is_current(target, it) && !is_barred(it.store()))
            && !self.has_damaged_member(target)
            && !self.has_damaged_member(source)
    }

    fn has_damaged_member(&self, replica: &RegionReplica) -> bool {
        replica.descriptor.replicas().any(|member| self.is_known_damaged(replica, member))
    }

    /// Commits once every store has confirmed, and aborts when one is down, damaged or late.
    fn decide_merge(&mut self, target: RegionId) {
        let (Some(merge), Some(replica)) =
            (self.upkeep.merges.get(&target), self.replicas.get(target))
        else {
            return;
        };
        let MergeState::Absorbing(intent) = &replica.merge else { return };
        let stores = replica.descriptor.voter_stores();
        let is_damaged = self.has_damaged_member(replica)
            || self.replicas.get(intent.source.id).is_some_and(|it| self.has_damaged_member(it));
        let command = if !self.is_settled(replica) {
            return;
        } else if stores.is_subset(&merge.confirmed) {
            AdminCommand::CommitMerge(merge.attempt)
        } else if !stores.is_disjoint(&self.down) || is_damaged {
            AdminCommand::AbortMerge(merge.attempt)
        } else if merge.deadline <= self.now {
            // Without any confirmation the source has not frozen, which is no store's fault.
            let late = stores.difference(&merge.confirmed).filter(|_| !merge.confirmed.is_empty());
            let until = self.now.after(UNCONFIRMING_TIMEOUTS * nanos(self.config.merge_timeout));
            self.upkeep.unconfirming.extend(late.map(|store| (*store, until)));
            AdminCommand::AbortMerge(merge.attempt)
        } else {
            return;
        };
        self.propose_admin(target, &command, None);
    }

    pub(crate) fn source_frozen(&mut self, store: StoreId, attempt: MergeAttempt) {
        rare!(
            "late confirmation names an earlier merge",
            self.upkeep.merges.get(&attempt.target).is_some_and(|it| it.attempt != attempt)
        );
        if let Some(merge) =
            self.upkeep.merges.get_mut(&attempt.target).filter(|it| it.attempt == attempt)
        {
            merge.confirmed.insert(store);
            self.decide_merge(attempt.target);
        }
    }

    /// The source can't freeze for this attempt: an aborted one ends, and an open one is aborted.
    pub(crate) fn source_released(&mut self, attempt: MergeAttempt) {
        let Some(replica) = self.replicas.get(attempt.target).filter(|it| self.is_settled(it))
        else {
            return;
        };
        let command = match &replica.merge {
            MergeState::Aborted(intent) if intent.attempt == attempt => {
                AdminCommand::EndMerge(attempt)
            }
            MergeState::Absorbing(intent) if intent.attempt == attempt => {
                rare!("source changes before it freezes");
                AdminCommand::AbortMerge(attempt)
            }
            MergeState::Idle
            | MergeState::Absorbing(_)
            | MergeState::Aborted(_)
            | MergeState::Frozen(_) => {
                return;
            }
        };
        self.propose_admin(attempt.target, &command, None);
    }

    /// Plays the source's part on this store.
    pub(crate) fn serve_merge_request(
        &mut self,
        from: StoreId,
        intent: &MergeIntent,
        is_aborted: bool,
    ) -> Result<(), StoreError> {
        let region = intent.source.id;
        let epoch = intent.source.epoch;
        let attempt = intent.attempt;
        self.wake(region, true)?;
        let Some(source) = self.replicas.get(region) else {
            rare!("merge request finds no source");
            // A late request of a committed merge is answered too; its target has moved on.
            let tombstone = records::tombstone(&*self.engine.view, region)?;
            if tombstone
                .zip(intent.source.replica_on(self.id))
                .is_some_and(|(it, own)| it.covers(own))
            {
                self.outbox.push(from, StoreMessage::SourceReleased(attempt));
            }
            return Ok(());
        };
        let is_frozen = source.merge == MergeState::Frozen(attempt);
        if is_frozen && !is_aborted {
            self.confirm_frozen(from, region, attempt);
        } else if !is_frozen && source.descriptor.epoch > epoch {
            self.outbox.push(from, StoreMessage::SourceReleased(attempt));
        } else if self.is_settled(source) {
            let command = if is_aborted {
                AdminCommand::Thaw { epoch, attempt }
            } else {
                AdminCommand::Freeze { epoch, attempt }
            };
            if source.state().apply(source.applied.index, &command).is_ok() {
                self.propose_admin(region, &command, None);
            }
        } else if let Some(leader) = source.leader.map(ReplicaId::store)
            && is_frozen
            && ![from, self.id].contains(&leader)
        {
            // The two leaders may not reach each other, and the source must thaw all the same.
            let intent = intent.clone();
            self.outbox.push(leader, StoreMessage::MergeRequest { intent, is_aborted });
        }
        Ok(())
    }

    /// After a crash the target must find the source frozen, and the source must find the target
    /// absorbing, so both records have to be durable.
    fn confirm_frozen(&mut self, to: StoreId, source: RegionId, attempt: MergeAttempt) {
        let source = self.replicas.get(source).filter(|source| self.pinned_by(source).is_some());
        let (Some(source), Some(target)) = (source, self.replicas.get(attempt.target)) else {
            return;
        };
        let is_sound = |replica: &RegionReplica| replica.health == Health::Sound;
        let is_durable = source.recorded_at.max(target.recorded_at) <= self.engine.durable;
        if !is_durable && !self.config.has(StoreBug::FreezeConfirmedEarly) {
            self.engine.is_flush_wanted = true;
        } else if is_sound(source) && is_sound(target) {
            self.outbox.push(to, StoreMessage::SourceFrozen(attempt));
        }
    }
}
