//! The Raft steps of a round. Those of a large round run on the workers, side by side.
//!
//! Peers' messages, durable writes and applied indexes wait in a queue until the round finishes. To
//! Raft they only arrive a little later, so all other work may read and step the node meanwhile.
//! The queue, the timers and the end of the round then run either here or in [shards](NodeShard).
//! The coordinator waits for the shards and takes their effects in a fixed order, so a round's
//! outcome does not depend on the threads' timing, and no split or removal can race with a step.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_node::{NodeEffects, NodeEvent, NodeShard, PeerMessage};
use quorate_raft::{Message, NodeId};

use super::RegionStore;

/// The room for queued events that is kept between rounds.
const SPARE_EVENTS: usize = 2_048;

/// Whether a leader tells its followers at once of the entries that an event commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitNotice {
    Sent,
    Omitted,
}

impl CommitNotice {
    /// Applies it to an event's messages, which begin at `first`.
    fn apply(self, sent: &mut Vec<(NodeId, PeerMessage)>, first: usize) {
        let is_notice = |(_, message): &mut (NodeId, PeerMessage)| {
            matches!(
                message,
                PeerMessage::Raft { message: Message::Heartbeat { quiesce: false, .. }, .. }
            )
        };
        if self == Self::Omitted {
            sent.extract_if(first.., is_notice).for_each(drop);
        }
    }
}

/// A shard's effects, and where the messages of its timers and of its end begin among them.
#[derive(Default)]
struct ShardEffects {
    effects: NodeEffects,
    woken_at: usize,
    finished_at: usize,
}

impl ShardEffects {
    fn run(&mut self, shard: &mut NodeShard<CommitNotice>) {
        while let Some(notice) = shard.step(&mut self.effects) {
            notice.apply(&mut self.effects.send, self.woken_at);
            self.woken_at = self.effects.send.len();
        }
        shard.wake(&mut self.effects);
        self.finished_at = self.effects.send.len();
        shard.finish(&mut self.effects);
    }
}

impl RegionStore {
    /// Leaves an event to the end of the round.
    pub(super) fn queue_step(&mut self, event: NodeEvent, notice: CommitNotice) {
        self.is_unfinished = true;
        self.queued_steps.push((event, notice));
    }

    /// Takes the queued events now, for an event that must not overtake them.
    pub(super) fn step_queued(&mut self) {
        for (event, notice) in self.queued_steps.drain(..) {
            let first = self.effects.send.len();
            self.node.step(self.now, event, &mut self.log, &mut self.effects);
            notice.apply(&mut self.effects.send, first);
        }
    }

    /// Takes the queued events, runs the timers that are due, and ends the node's round.
    pub(super) fn finish_node(&mut self) {
        let steps = self.queued_steps.len() + self.node.ready_groups();
        let workers = self.workers_for(steps, self.config.parallel_steps_min);
        if workers < 2 {
            self.step_queued();
            self.step_timers();
        } else {
            self.step_in_shards(workers);
        }
        self.queued_steps.shrink_to(SPARE_EVENTS);
        let first = self.effects.send.len();
        self.node.finish(self.now, &mut self.log, &mut self.effects);
        self.release_spare_heartbeats();
        self.hold_spare_heartbeats(first);
    }

    fn step_timers(&mut self) {
        if self.node.next_deadline().is_some_and(|due| due <= self.now) {
            let first = self.effects.send.len();
            self.step(NodeEvent::Wake);
            self.omit_busy_heartbeats(first);
        }
    }

    fn step_in_shards(&mut self, count: usize) {
        let events = &mut self.queued_steps;
        let log = &mut self.log;
        let shards = self.node.lend(self.now, events, count, log, &mut self.effects);
        let done = self.side_by_side(shards, |mut shard| {
            let mut output = ShardEffects::default();
            // The shard must come back with its flight recorders.
            let outcome = catch_unwind(AssertUnwindSafe(|| output.run(&mut shard)));
            (shard, output, outcome.err())
        });
        let mut outputs = Vec::with_capacity(count);
        let mut panic = None;
        for (shard, output, shards_panic) in done {
            self.node.take_back(shard, &output.effects);
            outputs.push(output);
            panic = panic.or(shards_panic);
        }
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        for ShardEffects { mut effects, woken_at, finished_at } in outputs {
            let mut sent = std::mem::take(&mut effects.send).into_iter();
            self.effects.append(effects);
            let first = self.effects.send.len();
            self.effects.send.extend(sent.by_ref().take(finished_at));
            self.omit_busy_heartbeats(first + woken_at);
            let first = self.effects.send.len();
            self.effects.send.extend(sent);
            self.hold_spare_heartbeats(first);
        }
        self.stats.parallel_rounds += 1;
    }
}
