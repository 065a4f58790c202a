//! Takes the outcomes of the log's jobs and syncs, and tells the node which records are durable.
//!
//! A failed write or sync ends the loop. A retry could report success for data that the kernel has
//! dropped after the failed sync.

use quorate_node::{NodeEvent, REMOVED};
use quorate_raft::{GroupId, IoToken, Mono};

use super::RaftLoop;
use crate::{
    env::nanoseconds,
    log::{CompletedJob, EndedSync},
    requests::Milestone,
};

impl RaftLoop {
    /// Lets the log's syncs overlap on a slow disk. The driver must then run the jobs of
    /// [`LogLoop::begin_round`](crate::LogLoop::begin_round) while earlier syncs go on. Call it
    /// before the first round.
    #[doc(hidden)]
    pub fn allow_overlapping_syncs(&mut self) {
        self.log.allow_overlap();
    }

    /// Takes the log back from a job.
    pub(super) fn end_job(&mut self, now: Mono, done: CompletedJob) -> anyhow::Result<()> {
        if self.log.unsynced_since().is_some() && (done.has_synced() || self.trusts_start_by_bug())
        {
            self.report_overlapped(now, u64::MAX);
        }
        let tokens = self.log.take_back(done)?;
        self.report_durable(now, tokens);
        self.watch_for_hang();
        Ok(())
    }

    /// Takes the outcome of a sync that ran apart from its job.
    pub(super) fn end_sync(&mut self, now: Mono, ended: EndedSync) -> anyhow::Result<()> {
        let durable = self.log.end_sync(ended)?;
        self.report_overlapped(now, durable);
        self.watch_for_hang();
        Ok(())
    }

    /// Reports the batches with overlapped syncs, up to the one with the number `durable`.
    fn report_overlapped(&mut self, now: Mono, durable: u64) {
        while let Some(work) = self.log.pop_durable(durable) {
            self.host.stopwatches.among(work.entries()).reach(Milestone::Synced);
            if let Some(batch) = work.batch() {
                self.host.observer.observe(batch);
            }
            let tokens = self.log.complete(work);
            self.report_durable(now, tokens);
        }
    }

    /// Releases the messages that waited for a write, and lets a leader count its own copy of the
    /// entries toward the quorum.
    #[inline]
    fn report_durable(&mut self, now: Mono, tokens: Vec<(GroupId, IoToken)>) {
        for (group, token) in tokens {
            self.step(now, NodeEvent::IoDone { group, token });
            if token == REMOVED {
                self.host.replicas.forgotten(group);
                self.end_removal(group, Ok(()));
            }
        }
    }

    /// Times a hang from the oldest job or sync that has not ended.
    #[inline]
    pub(super) fn watch_for_hang(&mut self) {
        let hangs_at = |since: Mono| since.after(nanoseconds(self.host.config.election_timeout));
        self.log_hangs_at = self.log.busy_since().map(hangs_at);
        self.host.log.set_unsynced_since(self.log.unsynced_since());
    }
}

#[cfg(test)]
mod tests;
