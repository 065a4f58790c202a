//! Verified batches that wait to be committed, and how long each origin's next one has waited.

use std::collections::{BTreeMap, VecDeque};

use crate::{
    BLOCK_BATCHES_MAX, BLOCK_BYTES_MAX, MemberId, ORIGIN_BATCHES_MAX,
    protocol::{BatchNumber, CommittedLedger, SignedBatch},
};

#[derive(Debug, Clone, Default)]
struct Origin {
    batches: BTreeMap<BatchNumber, SignedBatch>,
    /// The origin's last executed batch.
    executed: BatchNumber,
    /// Since when a batch that could execute next has been here, in this view.
    waiting_since_ms: Option<u64>,
}

impl Origin {
    fn after(&self, last: BatchNumber) -> Option<&SignedBatch> {
        self.batches.range(last..).map(|(_, batch)| batch).find(|batch| batch.number.follows(last))
    }

    fn start_clock(&mut self, now_ms: u64) {
        if self.after(self.executed).is_some() {
            self.waiting_since_ms.get_or_insert(now_ms);
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Pool {
    origins: BTreeMap<MemberId, Origin>,
}

impl Pool {
    pub(crate) fn len(&self) -> usize {
        self.origins.values().map(|origin| origin.batches.len()).sum()
    }

    pub(crate) fn get(&self, origin: MemberId, number: BatchNumber) -> Option<&SignedBatch> {
        self.origins.get(&origin)?.batches.get(&number)
    }

    /// Adds a batch, and returns whether none had to go. The batch that can execute next always
    /// stays: otherwise a lying origin could make the followers complain of an honest leader.
    pub(crate) fn insert(
        &mut self,
        batch: SignedBatch,
        executed: BatchNumber,
        now_ms: u64,
    ) -> bool {
        let origin = self.origins.entry(batch.origin).or_default();
        origin.executed = executed;
        origin.batches.insert(batch.number, batch);
        origin.start_clock(now_ms);
        let fits = origin.batches.len() <= ORIGIN_BATCHES_MAX;
        if !fits {
            let next = origin.after(executed).map(|batch| batch.number);
            let last = origin.batches.keys().rev().copied().find(|number| Some(*number) != next);
            origin.batches.retain(|number, _| Some(*number) != last);
        }
        fits
    }

    /// Drops the batches that the ledger has executed or skipped.
    pub(crate) fn drop_executed(&mut self, ledger: &CommittedLedger, now_ms: u64) {
        for (id, origin) in &mut self.origins {
            let executed = ledger.last_executed(*id);
            if executed != origin.executed {
                origin.executed = executed;
                origin.batches.retain(|number, _| *number > executed);
                origin.waiting_since_ms = None;
                origin.start_clock(now_ms);
            }
        }
    }

    /// Gives a new leader its full time.
    pub(crate) fn restart_clocks(&mut self, now_ms: u64) {
        for origin in self.origins.values_mut() {
            origin.waiting_since_ms = origin.waiting_since_ms.map(|_| now_ms);
        }
    }

    /// Each origin's next batch, if it has waited for `wait_ms`.
    pub(crate) fn overdue(&self, now_ms: u64, wait_ms: u64) -> impl Iterator<Item = &SignedBatch> {
        let late = move |since: u64| now_ms.saturating_sub(since) >= wait_ms;
        let origins = self.origins.values();
        let origins = origins.filter(move |origin| origin.waiting_since_ms.is_some_and(late));
        origins.filter_map(|origin| origin.after(origin.executed))
    }

    /// Fills a block with the batches that follow `last`, taking the origins in turn. `turn` picks
    /// the first, so that large batches of one origin do not starve another.
    pub(crate) fn select(
        &self,
        mut last: BTreeMap<MemberId, BatchNumber>,
        turn: u64,
    ) -> Vec<SignedBatch> {
        let mut turns: VecDeque<_> = self.origins.iter().collect();
        let first = usize::try_from(turn).unwrap_or(0).checked_rem(turns.len());
        turns.rotate_left(first.unwrap_or(0));
        let mut batches = Vec::new();
        let mut bytes = 0;
        while let Some((id, origin)) = turns.pop_front() {
            let last = last.entry(*id).or_default();
            let Some(batch) = origin.after(*last) else { continue };
            if batches.len() < BLOCK_BATCHES_MAX && bytes + batch.bytes() <= BLOCK_BYTES_MAX {
                bytes += batch.bytes();
                *last = batch.number;
                batches.push(batch.clone());
                turns.push_back((id, origin));
            }
        }
        batches
    }
}
