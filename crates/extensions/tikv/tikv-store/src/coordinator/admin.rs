//! Applying a region's admin and membership entries: the effect of a split or a merge on the store.

use std::sync::Arc;

use quorate_engine::Batch;
use quorate_lsm::{IngestFiles, TableRange};
use quorate_node::Entry;
use quorate_probe::rare;
use quorate_raft::{EntryId, EntryKind, Membership};
use quorate_tikv_region::{
    AdminCommand, AdminRefusal, MergeIntent, MergeState, RegionDescriptor, RegionId, RegionState,
    Transition,
};

use super::{
    Health, Phase, RegionReplica, RegionStore, Removal, lifecycle::INITIAL_ENTRY,
    requests::Proposed,
};
use crate::{
    RegionError, StoreBug, StoreError,
    disk::{
        ranges_of,
        records::{self, ReplicaRecord, Tombstone},
    },
    wire::entry::{self, Content, RangeClear},
};

impl RegionStore {
    /// Applies the entry after the region's last applied one, which is neither a write nor empty.
    pub(super) fn apply_admin_entry(
        &mut self,
        region: RegionId,
        entry: &Entry,
    ) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get(region) else { return Ok(()) };
        let applied = EntryId { term: entry.meta.term, index: replica.applied.index.next() };
        let unreadable =
            || StoreError::of_region(region, format!("its entry {applied} can't be read"));
        if entry.meta.kind == EntryKind::Membership {
            let members = Membership::from_bytes(&entry.payload).ok_or_else(unreadable)?;
            let state = replica.state().with_members(members);
            let is_removed = state.descriptor.excludes(replica.id);
            self.commit_transition(
                Transition { state, created: Vec::new(), absorbed: None },
                applied,
            )?;
            self.advance_move(region);
            return if is_removed { self.remove(region, Removal::Excluded) } else { Ok(()) };
        }
        let (command, sequence) = match entry::open(&entry.payload, self.id) {
            Some((Content::Admin(command), sequence)) => (command, sequence),
            Some((Content::Clear(clear), sequence)) => {
                return self.apply_clear(region, &clear, applied, sequence);
            }
            Some((Content::Write { .. }, _)) | None => return Err(unreadable()),
        };
        let state = replica.state();
        let outcome = state.apply(applied.index, &command);
        let unchanged = Transition { state, created: Vec::new(), absorbed: None };
        let transition = outcome.clone().unwrap_or(unchanged);
        if transition.absorbed.as_ref().is_some_and(|intent| !self.holds_frozen(intent)) {
            rare!("merge commits without its source");
            self.note_damage(
                region,
                Health::Stalled,
                &"the region that it absorbs is not on this store",
            );
            return Ok(());
        }
        let descriptor = transition.state.descriptor.clone();
        self.commit_transition(transition, applied)?;
        let waiter =
            sequence.and_then(|sequence| self.requests.proposed.remove(&(region, sequence)));
        let responder =
            if let Some(Proposed::Admin(responder)) = waiter { responder } else { None };
        if let Some(replica) = self.replicas.get_mut(region) {
            replica.pending_admin.take_if(|pending| Some(*pending) == sequence);
        }
        let result = match outcome {
            Ok(_) if matches!(*command, AdminCommand::BeginMerge { .. }) => {
                self.merge_begun(region, responder);
                return Ok(());
            }
            Ok(transition) => {
                self.after_admin(&command, &descriptor);
                Ok(transition.created.into_iter().chain([descriptor]).collect())
            }
            Err(AdminRefusal::Outdated) => Err(self.epoch_changed(&descriptor)),
            Err(AdminRefusal::Busy) => Err(RegionError::Changing),
            Err(AdminRefusal::Invalid(what)) => Err(RegionError::Invalid(what)),
        };
        if let Some(responder) = responder {
            responder.respond(result);
        }
        Ok(())
    }

    /// Cuts a range out of the region's tables, without reading it.
    fn apply_clear(
        &mut self,
        region: RegionId,
        clear: &RangeClear,
        applied: EntryId,
        sequence: Option<u64>,
    ) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get(region) else { return Ok(()) };
        let mut batch = Batch::new();
        records::put_applied(&mut batch, region, applied);
        let refusal = if replica.is_frozen() {
            Some(RegionError::Changing)
        } else {
            let is_outdated = clear.version != replica.descriptor.epoch.version;
            is_outdated.then(|| self.epoch_changed(&replica.descriptor))
        };
        rare!("range deletion is applied after its region has changed", refusal.is_some());
        if refusal.is_none() {
            let ranges = clear.ranges(&*self.env.machine, &replica.descriptor);
            self.engine.replace(&ranges, IngestFiles::default(), batch)?;
            self.upkeep.measure_soon(region);
        } else {
            self.engine.commit(batch)?;
        }
        self.note_applied(region, applied);
        if let Some(Proposed::Write(responder)) =
            sequence.and_then(|sequence| self.requests.proposed.remove(&(region, sequence)))
        {
            responder.respond(refusal.map_or(Ok(Box::new(())), Err));
        }
        Ok(())
    }

    fn after_admin(&mut self, command: &AdminCommand, region: &RegionDescriptor) {
        match command {
            AdminCommand::CommitMerge(_) => self.merge_decided(region, true),
            AdminCommand::AbortMerge(_) => self.merge_decided(region, false),
            AdminCommand::Checksum => self.compute_checksum(region.id),
            // The merge's target waits until this is durable on every store.
            AdminCommand::Freeze { .. } => self.engine.is_flush_wanted = true,
            AdminCommand::Split { .. }
            | AdminCommand::BeginMerge { .. }
            | AdminCommand::Thaw { .. }
            | AdminCommand::EndMerge(_) => {}
        }
    }

    fn holds_frozen(&self, intent: &MergeIntent) -> bool {
        let source = self.replicas.get(intent.source.id);
        source.is_some_and(|source| source.merge == MergeState::Frozen(intent.attempt))
    }

    /// Commits a region's next state together with the records of the regions it makes or absorbs.
    fn commit_transition(
        &mut self,
        transition: Transition,
        applied: EntryId,
    ) -> Result<(), StoreError> {
        let Transition { state, created, absorbed } = transition;
        let region = state.descriptor.id;
        let mut batch = Batch::new();
        let source = absorbed.map(|intent| intent.source.id);
        if let Some(source) = source {
            // Its group leaves the log through the node.
            self.wake(source, false)?;
            records::put_tombstone(&mut batch, source, &Tombstone::Merged);
            self.forget(source);
        }
        let Some(mut replica) = self.replicas.remove(region) else { return Ok(()) };
        debug_assert!(
            applied.index == replica.applied.index.next(),
            "region {region} skips an entry"
        );
        debug_assert!(
            state.descriptor.epoch >= replica.descriptor.epoch,
            "region {region}'s epoch falls"
        );
        // Requests are checked against the version alone.
        debug_assert!(
            state.descriptor.epoch.version > replica.descriptor.epoch.version
                || (state.descriptor.start == replica.descriptor.start
                    && state.descriptor.end == replica.descriptor.end),
            "region {region} changes its range within a version"
        );
        let (children, orphaned) = self.children_of(&replica, created, &mut batch)?;
        let record = ReplicaRecord { replica: replica.id, state, installed: replica.installed };
        records::put_replica(&mut batch, &record, applied);
        if orphaned.is_empty() {
            self.engine.commit(batch)?;
        } else {
            self.engine.replace(&orphaned, IngestFiles::default(), batch)?;
        }
        let commit = self.engine.commits;
        if record.state.descriptor.epoch.version != replica.descriptor.epoch.version {
            (replica.size, replica.split_key) = (None, None);
            self.upkeep.measure_soon(region);
        }
        replica.descriptor = Arc::new(record.state.descriptor);
        (replica.merge, replica.recorded_at) = (record.state.merge, commit);
        self.replicas.insert(replica);
        self.note_applied(region, applied);
        self.changed(region);
        self.engine.is_flush_wanted |= source.is_some() || !children.is_empty();
        if let Some(source) = source {
            self.end_group(source);
        }
        for child in children {
            let id = child.region();
            self.stats.splits += 1;
            self.replicas.insert(RegionReplica { recorded_at: commit, ..child });
            self.lifecycle.creating.push_back((commit, id));
            if self.config.has(StoreBug::SplitReportsParentOnly) {
                self.replicas.unreported.remove(&id);
            }
            if self.config.has(StoreBug::ChildStartsEarly) {
                self.start(id, true)?;
            }
        }
        Ok(())
    }

    /// The replicas that a split makes here, and the ranges of the new regions that get none.
    ///
    /// A parent that arrived by a snapshot from before its split can apply that split after a child
    /// has been on this store. That child's replica must not come back without its votes.
    fn children_of(
        &self,
        parent: &RegionReplica,
        created: Vec<RegionDescriptor>,
        batch: &mut Batch,
    ) -> Result<(Vec<RegionReplica>, Vec<TableRange>), StoreError> {
        let mut children = Vec::new();
        let mut orphaned = Vec::new();
        for child in created {
            let was_here = self.replicas.get(child.id).is_some()
                || records::tombstone(&*self.engine.view, child.id)?.is_some();
            if was_here {
                rare!("split is applied after its child was on the store");
                orphaned.extend(ranges_of(&*self.env.machine, &child));
                continue;
            }
            let state = RegionState::new(child);
            let record =
                ReplicaRecord { replica: parent.id, state, installed: INITIAL_ENTRY.index };
            records::put_replica(batch, &record, INITIAL_ENTRY);
            let phase = Phase::Creating { campaigns: parent.leads() };
            children.push(RegionReplica::new(record, INITIAL_ENTRY, phase));
        }
        Ok((children, orphaned))
    }
}
