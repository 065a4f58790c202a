//! The second half of a round: executes the node's effects, and decides their order.
//!
//! 1. If a core has violated an invariant, nothing is executed.
//! 2. Messages go to the peers. So a leader's followers write its new entries while it writes them
//!    itself (Raft thesis, section 10.2.1).
//! 3. Role changes, and then committed entries, go to the apply loops.
//! 4. Failed proposals, and finished reads and membership changes, are answered. Transfers of
//!    snapshots begin.
//! 5. The records to make durable go to the log loop.
//!
//! Sending before writing is safe, because a message that depends on a write is not among the
//! effects: the node holds it until that write is durable.
//!
//! This runs on the thread of the round, and blocks on no disk or socket. A write continues in
//! [`LogLoop`](crate::LogLoop) and, once committed, in [`ApplyLoop`](crate::ApplyLoop).

use std::sync::atomic::Ordering::Relaxed;

use anyhow::Context;
use quorate_node::{NodeEffects, NodeIo, ProposeError, ReadAnswer};
use quorate_raft::{Mono, Notice};

use super::RaftLoop;
use crate::{
    Error,
    datadir::SYSTEM_GROUP,
    env::Observed,
    host::{ApplyInput, OldCopyGuard},
    oneshot::WakeBatch,
    requests::Milestone,
    snapshot::Snapshots,
};

impl RaftLoop {
    /// Executes and clears the effects of this round.
    pub(super) fn execute_effects(&mut self, now: Mono) -> anyhow::Result<()> {
        // The methods below borrow the whole loop, so the effects are moved out of it. Swapping two
        // boxes is cheaper than moving the effects themselves.
        let mut effects = self.spare_effects.take().unwrap_or_default();
        std::mem::swap(&mut effects, &mut self.effects);
        let outcome = self.execute_in_order(now, &mut effects);
        effects.clear();
        self.spare_effects = Some(std::mem::replace(&mut self.effects, effects));
        outcome
    }

    fn execute_in_order(&mut self, now: Mono, effects: &mut NodeEffects) -> anyhow::Result<()> {
        // A broken core may have decided anything. Its messages and writes must not spread the
        // damage to the peers or the disk.
        if let Some((group, broken)) = effects.broken.take() {
            return Err(anyhow::Error::new(broken).context(format!("the core of group {group}")));
        }
        if let Some(echoes) = &mut self.echoes {
            effects.send.retain(|(to, message)| !echoes.is_echo(now, *to, message));
        }
        if !effects.send.is_empty() {
            self.unsent.extend(self.host.send_all(&mut effects.send));
        }
        // Most lists are empty in a round, and testing one is cheaper than draining it.
        if !effects.unsent.is_empty() {
            self.unsent.append(&mut effects.unsent);
        }
        let NodeEffects { roles, notices, refused, unreadable, .. } = &*effects;
        if roles.len() + notices.len() + refused.len() + unreadable.len() > 0 {
            self.report_changes(now, effects);
        }
        self.active.show_commits(&self.node);
        if !effects.apply.is_empty() {
            self.dispatch_committed(effects);
        }
        if effects.answers.len() + effects.reads.len() + effects.changes.len() > 0 {
            self.answer_requests(effects);
        }
        if !effects.snapshots.is_empty() {
            self.send_snapshots(effects);
        }
        if let Some(error) = effects.fault.take() {
            return Err(error).context("the log can't be read");
        }
        self.queue_disk_work(now, effects);
        Ok(())
    }

    /// Begins the transfers of snapshots to peers that need them (Raft paper, section 7).
    fn send_snapshots(&self, effects: &mut NodeEffects) {
        for order in effects.snapshots.drain(..) {
            if let Some(replica) = self.replicas.get(&order.group) {
                Snapshots::send(replica, order);
            }
        }
    }

    /// Passes committed entries to the apply loops of their groups.
    fn dispatch_committed(&mut self, effects: &mut NodeEffects) {
        for mut apply in effects.apply.drain(..) {
            self.misroute_by_bug(&mut apply);
            if let Some(replica) = self.replicas.get(&apply.group) {
                // The group stays active until the node has heard that these entries are applied.
                self.active.note(replica, &self.node);
                let entries = apply.entries.iter().map(|entry| (apply.group, entry));
                self.host.stopwatches.among(entries).reach(Milestone::Committed);
                if self.driver_applies == Some(apply.group) {
                    // This thread applies the entries or wakes the apply thread after the round.
                    replica.apply.put_without_wake(ApplyInput::Entries(apply));
                } else {
                    replica.apply.put(ApplyInput::Entries(apply));
                }
            }
        }
    }

    /// Answers the requests that the node has finished. A proposal appears here only if it has
    /// failed; the state machine answers the others.
    fn answer_requests(&mut self, effects: &mut NodeEffects) {
        let mut batch = WakeBatch::default();
        for answer in effects.answers.drain(..) {
            self.host.observer.observe(Observed::ProposalFailed);
            if let Some(replica) = self.replicas.get(&answer.group) {
                replica.unanswered.fail(answer.sequence, answer.error.into(), &mut batch);
            }
        }
        for read in effects.reads.drain(..) {
            self.answer_read(read, &mut batch);
        }
        for change in effects.changes.drain(..) {
            if let Some(waiter) = self.changes.remove(&change.id) {
                waiter.give(change.result.map_err(Error::from), &mut batch);
            }
        }
    }

    /// Passes received snapshots to the apply loops to install, and the next job to the log loop.
    fn queue_disk_work(&mut self, now: Mono, effects: &mut NodeEffects) {
        for io in &effects.io {
            if let NodeIo::Install { group, snapshot, .. } = io
                && let Some(replica) = self.replicas.get(group)
            {
                replica.apply.put(ApplyInput::Install(snapshot.clone()));
            }
        }
        if !effects.io.is_empty() {
            self.host.note_log_writes(&effects.io);
            self.log.stage(&mut effects.io);
        }
        self.log.note_contention(|| self.node.has_proposals_to_append(SYSTEM_GROUP));
        self.log.holds_writes = now < self.write_due();
        // There is no new job while one runs. The records stay staged and form the next batch.
        let job = self.log.next_job(now);
        if self.sync_interval_ns > 0 && job.is_some() && self.log.runs_write() {
            self.next_write_at = now.after(self.sync_interval_ns);
        }
        #[cfg(feature = "mutants")]
        let job = job.map(|job| self.forget_votes_by_bug(job));
        if let Some(job) = job {
            self.watch_for_hang();
            self.node.space_batches(self.log.spacing_ns());
            let overlaps = job.overlaps;
            self.host.log.put(job);
            if overlaps && let Some(call) = &self.call_sync_thread {
                call();
            }
        }
    }

    /// Answers all waiters that share one read of the node.
    fn answer_read(&mut self, mut read: ReadAnswer, batch: &mut WakeBatch) {
        // The leader's index says nothing about a state of another history.
        if self.replicas.get(&read.group).is_some_and(|replica| replica.has_conflict()) {
            read.result = Err(ProposeError::Faulted);
        }
        for waiter in self.reads.remove(&read.id).into_iter().flat_map(|(_, waiters)| waiters) {
            if read.result.is_err() {
                self.host.observer.observe(Observed::ReadFailed);
            }
            waiter.give(read.result.map_err(Error::from), batch);
        }
    }

    /// Publishes role changes, and reports the node's notices and the messages that it has
    /// rejected.
    fn report_changes(&mut self, now: Mono, effects: &mut NodeEffects) {
        for change in effects.roles.drain(..) {
            let Some(replica) = self.replicas.get(&change.group) else { continue };
            if change.leader.is_some() && change.leader != replica.status.leader() {
                self.host.observer.observe(Observed::LeaderChanged);
            }
            replica.status.set_role(now, &change);
            self.host.idleness.note_work();
            let leader = change.leader.map(|leader| format!("{:x}", leader.0));
            let group = change.group.0;
            let term = change.term.0;
            tracing::info!(group, role = ?change.role, term, leader, "role");
            // The state machine learns of the role through its queue, in order with the entries.
            replica.apply.put(ApplyInput::Role(change));
        }
        for (group, notice) in effects.notices.drain(..) {
            let replica = self.replicas.get(&group);
            if let (Notice::AcknowledgedLost { member, acknowledged, last }, Some(replica)) =
                (notice, replica)
            {
                replica.losses.note(member, acknowledged, last);
                // A replica that was made in this run may get a late heartbeat for its predecessor.
                if member == replica.id && replica.had_entries.load(Relaxed) {
                    OldCopyGuard::of(&self.host).note_shortened_log(group);
                }
            } else {
                self.notices.log(&*self.host.observer, now, group, notice);
            }
        }
        self.report_faults(effects);
        for refused in effects.refused.drain(..) {
            if let Some(replica) = self.replicas.get(&refused.group) {
                replica.refusals.note(now, refused);
                // A leader that may lie must not be able to end this member's reads.
                if self.host.screen().is_none() {
                    replica.refusals.keep_conflict(refused);
                }
            }
        }
        for (from, refusal) in effects.unreadable.drain(..) {
            self.notices.log_unreadable(&self.host, now, from, refusal);
        }
    }
}
