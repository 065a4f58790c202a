//! Applying committed entries: the writes of all regions as one engine batch.
//!
//! Regions share no key, so workers evaluate them side by side against one view. An admin or
//! membership entry ends its region's run, and is applied alone after the batch.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry as Slot},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_engine::{Batch, Staged, View};
use quorate_node::{Entry, NodeEvent};
use quorate_raft::{EntryId, EntryKind, Index};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};

use super::{Health, RegionStore, requests::Proposed};
use crate::{
    MachineReply, RegionError, RegionMachine, StoreBug, StoreError, StoreJob,
    disk::records,
    wire::entry::{self, Content},
};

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
        let mut staged = Staged::new(Arc::clone(&self.view));
        for run in &mut *runs {
            run.outcome = RunOutcome::default();
            if let Err(error) = self.advance(run, &mut staged) {
                run.outcome.failure = Some(error);
                return None;
            }
        }
        let mut batch = staged.into_batch();
        for run in &*runs {
            records::put_applied(&mut batch, run.region.id, run.last_applied());
        }
        Some(batch)
    }

    fn advance(&self, run: &mut Run, staged: &mut Staged) -> Result<(), quorate_engine::Error> {
        for entry in &run.entries {
            if entry.meta.kind != EntryKind::Noop {
                let content = (entry.meta.kind == EntryKind::Normal)
                    .then(|| entry::open(&entry.payload, self.store));
                let Some(Some((Content::Write { version, command }, sequence))) = content else {
                    break;
                };
                let is_current = run.version == Some(version) || self.ignores_epoch;
                let reply = is_current.then(|| self.machine.apply(&run.region, &command, staged));
                let reply = reply.transpose()?;
                run.outcome.replies.extend(sequence.map(|sequence| (sequence, reply)));
                run.outcome.commands += 1;
                run.outcome.bytes += command.len() as u64;
            }
            run.outcome.entries += 1;
        }
        Ok(())
    }
}

impl RegionStore {
    pub(super) fn apply_committed(&mut self) -> Result<(), StoreError> {
        let mut pending: BTreeMap<RegionId, VecDeque<Entry>> = BTreeMap::new();
        for apply in std::mem::take(&mut self.committed) {
            let region = RegionId::from(apply.group);
            let Some(replica) = self.replicas.get(region) else { continue };
            // A snapshot may have overtaken some of them.
            let mut new = VecDeque::from(apply.entries);
            let overtaken = replica.applied.index.next().0.saturating_sub(apply.first.0);
            new.drain(..new.len().min(overtaken.try_into().unwrap_or(usize::MAX)));
            match pending.entry(region) {
                Slot::Vacant(slot) => _ = slot.insert(new),
                Slot::Occupied(mut slot) => slot.get_mut().append(&mut new),
            }
        }
        while !pending.is_empty() {
            let runs =
                pending.into_iter().filter_map(|(region, entries)| self.run_of(region, entries));
            let (runs, batch) = self.evaluate(runs.collect());
            if !batch.is_empty() {
                self.engine.commit(batch)?;
            }
            // All regions' applied indexes move before an admin entry can write a record.
            let rest: Vec<_> =
                runs.into_iter().map(|run| self.end_run(run)).collect::<Result<_, _>>()?;
            pending = BTreeMap::new();
            for (region, mut entries) in rest {
                if let Some(entry) = entries.pop_front() {
                    self.apply_admin_entry(region, &entry)?;
                    pending.insert(region, entries);
                }
            }
        }
        Ok(())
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

    fn evaluate(&self, mut runs: Vec<Run>) -> (Vec<Run>, Batch) {
        let evaluator = Evaluator {
            store: self.id,
            machine: Arc::clone(&self.env.machine),
            view: Arc::clone(&self.engine.view),
            ignores_epoch: self.config.has(StoreBug::WriteIgnoresEpoch),
        };
        let entries: usize = runs.iter().map(|run| run.entries.len()).sum();
        let workers = self.config.apply_workers.min(runs.len());
        if workers < 2 || entries < self.config.parallel_apply_entries_min {
            let batch = evaluator.evaluate(&mut runs);
            return (runs, batch);
        }
        let done = Arc::new(Mutex::new(BTreeMap::new()));
        let mut runs = runs.into_iter().peekable();
        let job = |nth: usize| -> StoreJob {
            let (mut part, mut room) = (Vec::new(), entries.div_ceil(workers));
            while let Some(run) = runs.next_if(|_| room > 0) {
                room = room.saturating_sub(run.entries.len());
                part.push(run);
            }
            let (evaluator, done) = (evaluator.clone(), Arc::clone(&done));
            Box::new(move || {
                let batch = evaluator.evaluate(&mut part);
                done.lock().insert(nth, (part, batch));
            })
        };
        self.env.executor.join((0..workers).map(job).collect());
        let parts = std::mem::take(&mut *done.lock());
        // A worker's panic stops the store; its runs must not pass for applied meanwhile.
        assert_eq!(parts.len(), workers, "an apply worker has panicked");
        let (mut runs, mut batch) = (Vec::new(), Batch::new());
        for (mut part, writes) in parts.into_values() {
            runs.append(&mut part);
            batch.append(writes);
        }
        (runs, batch)
    }

    /// Answers a run's proposals, now that its writes are visible. Returns the entries that are
    /// left.
    fn end_run(&mut self, mut run: Run) -> Result<(RegionId, VecDeque<Entry>), StoreError> {
        let (region, applied) = (run.region.id, run.last_applied());
        let RunOutcome { entries, commands, bytes, replies, failure } = run.outcome;
        match failure {
            Some(damage @ quorate_engine::Error::Corrupt { .. }) => {
                self.note_damage(region, Health::Stalled, &damage);
                return Ok((region, VecDeque::new()));
            }
            Some(error) => return Err(StoreError::of_region(region, error)),
            None => {}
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
        if std::mem::replace(&mut replica.applied, applied).term != applied.term {
            // A new leader is settled now.
            self.requests.retry(region);
        }
        self.engine.note_applied(region, applied.index);
        self.step(NodeEvent::Applied { group: region.group(), index: applied.index });
    }
}
