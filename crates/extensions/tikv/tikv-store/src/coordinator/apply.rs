//! Applying committed entries: the writes of all regions as one engine batch.
//!
//! Regions share no key, so workers evaluate them side by side against one view. An admin or
//! membership entry ends its region's run, and is applied alone after the batch.
//!
//! A step is bounded in bytes. The entries that it leaves, and those that a full engine has no room
//! for, wait in the [`Backlog`].

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use quorate_engine::{Batch, Staged, View};
use quorate_node::{Entry, NodeEvent};
use quorate_raft::{EntryId, EntryKind, Index};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, StoreId};

use super::{Health, RegionStore, metered::MeteredView, requests::Proposed, steps::CommitNotice};
use crate::{
    MachineReply, RegionError, RegionMachine, StoreBug, StoreError,
    disk::records,
    wire::entry::{self, Content},
};

/// Committed entries that a step has left: twice the node's `apply_bytes_max`, and one more read
/// of the log for each region.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The entries right after each replica's applied one.
    entries: BTreeMap<RegionId, VecDeque<Entry>>,
    /// The region that used up the last step. It comes last in the next, which is due at once.
    resumes_after: Option<RegionId>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn regions(&self) -> impl Iterator<Item = RegionId> {
        self.entries.keys().copied()
    }

    /// Drops the entries of a replica that is gone, or whose state is replaced by a later one.
    pub(crate) fn discard(&mut self, region: RegionId) {
        self.entries.remove(&region);
    }
}

/// One region's writes up to its next admin or membership entry.
struct Run {
    region: Arc<RegionDescriptor>,
    /// Writes of another version are refused, and all if there is none.
    version: Option<u64>,
    applied: EntryId,
    /// The entries after `applied`.
    entries: VecDeque<Entry>,
    outcome: RunOutcome,
}

#[derive(Default)]
struct RunOutcome {
    /// The number of the run's entries that are applied.
    entries: usize,
    commands: u64,
    bytes: u64,
    /// The bytes that its worker had read and written by the run's end.
    work_bytes: usize,
    has_pruned: bool,
    /// It ended at an entry that is no readable write.
    is_next_alone: bool,
    /// For this store's proposals, by sequence number. `None`: the write was refused.
    replies: Vec<(u64, Option<MachineReply>)>,
    failure: Option<quorate_engine::Error>,
}

impl Run {
    fn last_applied(&self) -> EntryId {
        let count = self.outcome.entries;
        let last = count.checked_sub(1).and_then(|nth| self.entries.get(nth));
        let index = Index(self.applied.index.0 + count as u64);
        last.map_or(self.applied, |last| EntryId { term: last.meta.term, index })
    }
}

/// The context in which all runs of a batch are evaluated.
#[derive(Clone)]
struct Evaluator {
    store: StoreId,
    machine: Arc<dyn RegionMachine>,
    view: Arc<dyn View>,
    room_bytes: usize,
    holds_writes: bool,
    ignores_epoch: bool,
}

impl Evaluator {
    /// The writes of all runs. A run that fails adds none of its own.
    fn evaluate(&self, runs: &mut [Run]) -> Batch {
        self.evaluate_together(runs).unwrap_or_else(|| {
            let mut batch = Batch::new();
            for writes in runs.chunks_mut(1).filter_map(|run| self.evaluate_together(run)) {
                batch.append(writes);
            }
            batch
        })
    }

    /// `None`: a run has failed, and its writes can't be separated from the others'.
    fn evaluate_together(&self, runs: &mut [Run]) -> Option<Batch> {
        let reads = Arc::new(MeteredView::new(Arc::clone(&self.view)));
        let mut staged = Staged::new(Arc::clone(&reads) as _);
        for run in &mut *runs {
            run.outcome = RunOutcome::default();
            if let Err(error) = self.advance(run, &mut staged, &reads) {
                run.outcome.failure = Some(error);
                return None;
            }
        }
        let mut batch = staged.into_batch();
        for run in runs.iter().filter(|run| run.outcome.entries > 0) {
            records::put_applied(&mut batch, run.region.id, run.last_applied());
        }
        Some(batch)
    }

    fn advance(
        &self,
        run: &mut Run,
        staged: &mut Staged,
        reads: &MeteredView,
    ) -> Result<(), quorate_engine::Error> {
        let is_held = self.holds_writes && run.region.id != PLACEMENT_REGION;
        for entry in &run.entries {
            if entry.meta.kind != EntryKind::Noop {
                let lacks_room = is_held || staged.bytes() + reads.bytes() > self.room_bytes;
                if lacks_room && entry::changes_data(entry) {
                    break;
                }
                let content = (entry.meta.kind == EntryKind::Normal)
                    .then(|| entry::open(&entry.payload, self.store));
                let Some(Some((Content::Write { version, command }, sequence))) = content else {
                    run.outcome.is_next_alone = true;
                    break;
                };
                let is_current = run.version == Some(version) || self.ignores_epoch;
                let reply = is_current.then(|| self.machine.apply(&run.region, &command, staged));
                let reply = reply.transpose()?;
                run.outcome.replies.extend(sequence.map(|sequence| (sequence, reply)));
                run.outcome.has_pruned |= self.machine.prunes_history(run.region.id, &command);
                run.outcome.commands += 1;
                run.outcome.bytes += command.len() as u64;
            }
            run.outcome.entries += 1;
        }
        run.outcome.work_bytes = staged.bytes() + reads.bytes();
        Ok(())
    }
}

impl RegionStore {
    pub(super) fn is_apply_due(&self) -> bool {
        !self.committed.is_empty()
            || self.backlog.resumes_after.is_some()
            || (!self.backlog.is_empty() && !self.holds_writes())
    }

    /// Applies committed entries until a worker has read and written `room_bytes`.
    pub(super) fn apply_committed(&mut self, mut room_bytes: usize) -> Result<(), StoreError> {
        let mut pending = self.take_pending();
        while !pending.is_empty() {
            let runs =
                pending.into_iter().filter_map(|(region, entries)| self.run_of(region, entries));
            let (runs, batch) = self.evaluate(runs.collect(), room_bytes);
            if !batch.is_empty() {
                self.engine.commit(batch)?;
            }
            let last = runs.iter().find(|run| run.outcome.work_bytes >= room_bytes);
            self.backlog.resumes_after = last.map(|run| run.region.id);
            let work_bytes = runs.iter().map(|run| run.outcome.work_bytes).max();
            room_bytes = room_bytes.saturating_sub(work_bytes.unwrap_or(0));
            // All regions' applied indexes move before an admin entry can write a record.
            let mut rest = Vec::new();
            for run in runs {
                let is_next_alone = run.outcome.is_next_alone;
                let (region, entries) = self.end_run(run)?;
                if !entries.is_empty() {
                    rest.push((region, entries, is_next_alone));
                }
            }
            pending = Vec::new();
            for (region, mut entries, is_next_alone) in rest {
                let is_held = region != PLACEMENT_REGION && self.holds_writes();
                let alone = entries
                    .pop_front_if(|next| is_next_alone && !(is_held && entry::changes_data(next)));
                if let Some(entry) = &alone {
                    self.apply_admin_entry(region, entry)?;
                }
                if alone.is_some() && room_bytes > 0 {
                    pending.push((region, entries));
                } else if !entries.is_empty() && self.replicas.get(region).is_some() {
                    self.backlog.entries.insert(region, entries);
                }
            }
        }
        Ok(())
    }

    /// Each region's unapplied entries, in the order in which the regions get their turns.
    fn take_pending(&mut self) -> Vec<(RegionId, VecDeque<Entry>)> {
        let mut pending: Vec<_> = std::mem::take(&mut self.backlog.entries).into_iter().collect();
        pending.reserve(self.committed.len());
        for apply in self.committed.drain(..) {
            let region = RegionId::from(apply.group);
            let Some(replica) = self.replicas.get(region) else { continue };
            // A snapshot may have overtaken some of them.
            let mut new = VecDeque::from(apply.entries);
            let overtaken = replica.applied.index.next().0.saturating_sub(apply.first.0);
            new.drain(..new.len().min(overtaken.try_into().unwrap_or(usize::MAX)));
            pending.push((region, new));
        }
        let last = self.backlog.resumes_after.take();
        // The sort is stable, so a region's entries stay in order.
        pending.sort_by_key(|(region, _)| (Some(*region) <= last, *region));
        pending.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                earlier.1.append(&mut later.1);
            }
            is_same
        });
        pending
    }

    fn run_of(&self, region: RegionId, entries: VecDeque<Entry>) -> Option<Run> {
        let replica = self.replicas.get(region)?;
        (replica.health != Health::Stalled && !entries.is_empty()).then(|| Run {
            region: Arc::clone(&replica.descriptor),
            version: (!replica.is_frozen()).then_some(replica.descriptor.epoch.version),
            applied: replica.applied,
            entries,
            outcome: RunOutcome::default(),
        })
    }

    fn evaluate(&self, mut runs: Vec<Run>, room_bytes: usize) -> (Vec<Run>, Batch) {
        let evaluator = Evaluator {
            store: self.id,
            machine: Arc::clone(&self.env.machine),
            view: Arc::clone(&self.engine.view),
            room_bytes,
            holds_writes: self.holds_writes(),
            ignores_epoch: self.config.has(StoreBug::WriteIgnoresEpoch),
        };
        let entries: usize = runs.iter().map(|run| run.entries.len()).sum();
        let workers = self.workers_for(entries, self.config.parallel_apply_entries_min);
        let workers = workers.min(runs.len());
        if workers < 2 || evaluator.holds_writes {
            let batch = evaluator.evaluate(&mut runs);
            return (runs, batch);
        }
        let mut runs = runs.into_iter().peekable();
        let next_part = |_| {
            let mut part = Vec::new();
            let mut room = entries.div_ceil(workers);
            while let Some(run) = runs.next_if(|_| room > 0) {
                room = room.saturating_sub(run.entries.len());
                part.push(run);
            }
            part
        };
        let parts = self.side_by_side((0..workers).map(next_part).collect(), move |mut part| {
            let batch = evaluator.evaluate(&mut part);
            (part, batch)
        });
        let mut runs = Vec::new();
        let mut batch = Batch::new();
        for (mut part, writes) in parts {
            runs.append(&mut part);
            batch.append(writes);
        }
        (runs, batch)
    }

    /// Answers a run's proposals, now that its writes are visible. Returns the entries that are
    /// left.
    fn end_run(&mut self, mut run: Run) -> Result<(RegionId, VecDeque<Entry>), StoreError> {
        let region = run.region.id;
        let applied = run.last_applied();
        let RunOutcome { entries, commands, bytes, has_pruned, replies, failure, .. } = run.outcome;
        match failure {
            Some(damage @ quorate_engine::Error::Corrupt { .. }) => {
                self.note_damage(region, Health::Stalled, &damage);
                return Ok((region, VecDeque::new()));
            }
            Some(error) => return Err(StoreError::of_region(region, error)),
            None if entries == 0 => return Ok((region, run.entries)),
            None => {}
        }
        if has_pruned && let Some(replica) = self.replicas.get_mut(region) {
            replica.pruned = applied.index;
        }
        self.stats.commands_applied += commands;
        self.note_applied(region, applied);
        self.note_written(region, bytes);
        run.entries.drain(..entries);
        for (sequence, reply) in replies {
            if let Some(Proposed::Write(responder)) =
                self.requests.proposed.remove(&(region, sequence))
            {
                responder.respond(reply.ok_or_else(|| match run.version {
                    Some(_) => self.epoch_changed(&run.region),
                    None => RegionError::Changing,
                }));
            }
        }
        Ok((region, run.entries))
    }

    /// The engine's last commit has the region up to `applied`.
    pub(crate) fn note_applied(&mut self, region: RegionId, applied: EntryId) {
        let Some(replica) = self.replicas.get_mut(region) else { return };
        debug_assert!(replica.applied.index <= applied.index, "region {region} applies backwards");
        replica.applied = applied;
        // A new leader may be settled now, or a follower's read may have its index.
        self.requests.retry(region);
        self.engine.note_applied(region, applied.index);
        let event = NodeEvent::Applied { group: region.group(), index: applied.index };
        self.queue_step(event, CommitNotice::Sent);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_engine::{Engine, Error, MemoryEngine, Table};
    use quorate_raft::{EntryMeta, Term};

    use super::*;

    const ROWS: Table = Table("rows");

    /// Stores each command as a key, and then fails at `bad`.
    #[derive(Debug)]
    struct FailingMachine;

    impl RegionMachine for FailingMachine {
        fn tables(&self, _: RegionId) -> &'static [Table] {
            &[ROWS]
        }

        fn apply(
            &self,
            _: &RegionDescriptor,
            command: &Bytes,
            state: &mut Staged,
        ) -> Result<MachineReply, Error> {
            state.put(ROWS, command.clone(), "");
            if command == "bad" {
                return Err(Error::Corrupt {
                    location: "a file".into(),
                    offset: 0,
                    what: "torn".into(),
                });
            }
            Ok(Box::new(()))
        }

        fn boundary(&self, _: Table, key: &[u8]) -> Vec<u8> {
            key.to_vec()
        }
    }

    #[test]
    fn failed_run_writes_nothing_and_the_others_of_its_batch_apply_once() {
        let store = StoreId(1);
        let at = |index| EntryId { term: Term(1), index: Index(index) };
        let write = |command: &&str| Entry {
            meta: EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: 0 },
            payload: entry::seal_write(store, 1, 1, command.as_bytes()),
        };
        let run = |(region, commands): (RegionDescriptor, &[&str])| Run {
            region: Arc::new(region),
            version: Some(1),
            applied: at(5),
            entries: commands.iter().map(write).collect(),
            outcome: RunOutcome::default(),
        };
        let regions = RegionDescriptor::bootstrap(&[store].into(), &["m".into(), "t".into()]);
        let commands = [&["before"][..], &["good", "bad"], &["after"], &[]];
        let mut runs: Vec<_> = regions.into_iter().zip(commands).map(run).collect();
        let evaluator = Evaluator {
            store,
            machine: Arc::new(FailingMachine),
            view: MemoryEngine::new().view().unwrap(),
            room_bytes: usize::MAX,
            holds_writes: false,
            ignores_epoch: false,
        };
        let state = Staged::with(Arc::clone(&evaluator.view), evaluator.evaluate(&mut runs));
        let is_stored = |key: &str| state.get(ROWS, key.as_bytes()).unwrap().is_some();
        assert_eq!(["before", "good", "bad", "after"].map(is_stored), [true, false, false, true]);
        assert!(runs[1].outcome.failure.is_some());
        for run in [&runs[0], &runs[2]] {
            assert_eq!((run.last_applied(), run.outcome.replies.len()), (at(6), 1));
        }
        let has_moved = |id: u64| state.get(records::APPLIED, &id.to_be_bytes()).unwrap().is_some();
        assert_eq!([1, 2, 3, 4].map(has_moved), [true, false, true, false]);
    }
}
