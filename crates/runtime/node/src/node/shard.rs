//! Steps and finishes the groups of a round side by side.
//!
//! Groups share only the budget, the scheduler and the log. [`Node::lend`] moves the groups of a
//! round into shards, each with its events and a part of the free budget. A shard needs nothing
//! else, so any thread can run it, and its effects do not depend on the other shards' timing. It
//! reads no log: a group that needs an entry from there gets it in the next [`Node::finish`].

use std::collections::VecDeque;

use quorate_raft::{EntryRange, GroupId, Mono};

use super::{Call, Node, NodeShared, activate};
use crate::api::{NodeEffects, NodeEvent};
use crate::group::{Group, GroupSlot};
use crate::log::{Entry, LogError, LogRecord, LogStore};
use crate::sharing::Amounts;

/// Some groups of a node, with their events of one round. Each event has a tag of the driver's.
///
/// The driver calls [`Self::step`] until it returns `None`, then [`Self::wake`], then
/// [`Self::finish`], and gives the shard to [`Node::take_back`].
#[derive(Debug)]
pub struct NodeShard<T> {
    now: Mono,
    shared: NodeShared,
    /// The amounts that its budget had counted at first.
    held: Amounts,
    #[expect(clippy::vec_box, reason = "the node holds them boxed, and they are large")]
    groups: Vec<Box<Group>>,
    /// The groups' next deadlines, once they are finished.
    deadlines: Vec<Option<Mono>>,
    /// Each with its group's position.
    events: VecDeque<(usize, NodeEvent, T)>,
}

impl<T> NodeShard<T> {
    /// Takes the next event, and returns its tag.
    pub fn step(&mut self, out: &mut NodeEffects) -> Option<T> {
        let (position, event, tag) = self.events.pop_front()?;
        let call = &mut Call { now: self.now, log: &mut BusyLog, out };
        if let Some(group) = self.groups.get_mut(position) {
            self.shared.visit(group, call, |group, round| group.step(event, round));
        }
        Some(tag)
    }

    /// Runs the timers that are due.
    pub fn wake(&mut self, out: &mut NodeEffects) {
        let call = &mut Call { now: self.now, log: &mut BusyLog, out };
        for group in self.groups.iter_mut().filter(|group| group.schedule.is_due(self.now)) {
            self.shared.visit(group, call, |group, round| group.step(NodeEvent::Wake, round));
        }
    }

    /// As [`Node::finish`].
    pub fn finish(&mut self, out: &mut NodeEffects) {
        let call = &mut Call { now: self.now, log: &mut BusyLog, out };
        self.deadlines.reserve(self.groups.len());
        for group in &mut self.groups {
            self.shared.visit(group, call, Group::finish);
            // Each append postpones a follower's deadline. An early wake-up costs the node's thread
            // less than moving it each time.
            let deadline = group.next_deadline(&self.shared.config);
            self.deadlines.push(deadline.map(|due| group.schedule.no_later_than(due, self.now)));
        }
    }
}

impl Node {
    /// The number of groups that have had an event in this round.
    pub fn ready_groups(&self) -> usize {
        self.scheduler.ready().len()
    }

    /// Divides the rest of a round among `count` shards: `events`, the timers that are due, and the
    /// end of the round. Events that concern no group of this node are taken here.
    ///
    /// Until all shards are back, no other method may be called. [`Node::finish`] must follow.
    pub fn lend<T>(
        &mut self,
        now: Mono,
        events: &mut Vec<(NodeEvent, T)>,
        count: usize,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) -> Vec<NodeShard<T>> {
        // News of a node may concern any group, so it is spread before the first is lent.
        let call = &mut Call { now, log, out };
        for (event, _) in &*events {
            self.watch_nodes(event, call);
            event.group().into_iter().for_each(|id| self.make_ready(id, call));
        }
        if self.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.watch_nodes(&NodeEvent::Wake, call);
            self.due_groups(now).into_iter().for_each(|id| self.make_ready(id, call));
        }
        let count = count.max(1);
        let ready = self.scheduler.lend_ready();
        let budget = self.shared.budget.divided(count);
        let new_shard = |_| NodeShard {
            now,
            held: *budget.held(),
            shared: NodeShared {
                config: self.shared.config.clone(),
                tuned: self.shared.tuned,
                budget,
                command_version: self.shared.command_version,
                effects: None,
            },
            groups: Vec::with_capacity(2 * ready.len() / count),
            deadlines: Vec::new(),
            events: VecDeque::with_capacity(2 * events.len() / count),
        };
        let mut shards: Vec<_> = (0..count).map(new_shard).collect();
        for id in ready {
            if let Some(slot) = self.groups.get_mut(id)
                && let Some(shard) = shards.get_mut(shard_of(id, count))
            {
                shard.groups.extend(slot.lend(shard.groups.len()));
            }
        }
        for (event, tag) in events.drain(..) {
            if let Some(id) = event.group()
                && let Some(GroupSlot::Lent(position)) = self.groups.get(id)
                && let Some(shard) = shards.get_mut(shard_of(id, count))
            {
                shard.events.push_back((*position, event, tag));
            } else if !matches!(event, NodeEvent::Wake) {
                self.route(event, call);
            }
        }
        shards
    }

    /// Takes back a shard, whose effects are `out`. That is also possible after a panic in it, for
    /// the sake of [`Node::recording`].
    pub fn take_back<T>(&mut self, shard: NodeShard<T>, out: &NodeEffects) {
        self.shared.budget.merge(&shard.held, &shard.shared.budget);
        let mut deadlines = shard.deadlines.into_iter();
        for mut group in shard.groups {
            let id = group.id;
            let waits_for_log = group.waits_for_log();
            let deadline = deadlines.next().unwrap_or(Some(shard.now));
            self.scheduler.visited(id, &mut group.schedule, deadline, waits_for_log);
            if let Some(slot) = self.groups.get_mut(id) {
                *slot = GroupSlot::Active(group);
            }
            // The recording of a broken core must outlast the round.
            if out.broken.is_none() {
                self.update_hibernation(id, shard.now);
            }
        }
    }

    /// Resumes a group, and schedules it for the end of the round.
    fn make_ready(&mut self, id: GroupId, call: &mut Call<'_>) {
        if self.pacer.has_news(id) {
            self.visit(id, call, |_, _| {});
        } else if let Some(group) =
            activate(&mut self.groups, &mut self.recorders, &self.shared, id, call)
        {
            self.scheduler.mark_ready(id, &mut group.schedule);
        }
    }
}

/// A group keeps its shard from round to round, and so its core's cache. Ids often have a stride.
fn shard_of(id: GroupId, count: usize) -> usize {
    (id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % count
}

/// The log as a shard sees it.
struct BusyLog;

impl LogStore for BusyLog {
    fn append(&mut self, _: &[LogRecord<'_>]) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Err(LogError::Busy)
    }

    fn read(&mut self, _: GroupId, _: EntryRange, _: u64) -> Result<Vec<Entry>, LogError> {
        Err(LogError::Busy)
    }
}
