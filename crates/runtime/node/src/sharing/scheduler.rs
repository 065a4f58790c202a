//! Selects the groups that a round visits: those with an event in this round, and those whose
//! deadline has passed.
//!
//! A round's cost is proportional to these, not to all groups. They are visited in order of their
//! ids, so the same events have the same effects. For fairness, a round starts at the first group
//! that found no room in the previous one.

use std::collections::BTreeSet;

use quorate_raft::{GroupId, Mono};

/// A group's scheduling state, stored in the group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScheduleEntry {
    is_ready: bool,
    deadline: Option<Mono>,
}

impl ScheduleEntry {
    /// Whether the deadline of the group's last visit has come.
    pub(crate) fn is_due(self, now: Mono) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// `due`, or the deadline of the last visit if that is earlier and still ahead.
    pub(crate) fn no_later_than(self, due: Mono, now: Mono) -> Mono {
        self.deadline.filter(|deadline| now < *deadline).map_or(due, |deadline| deadline.min(due))
    }
}

/// The scheduler of a node.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    /// Groups that the end of this round visits, each once.
    ready: Vec<GroupId>,
    /// An empty list, which becomes `ready` when that is taken.
    spare: Vec<GroupId>,
    deadlines: BTreeSet<(Mono, GroupId)>,
    /// The first group that found no room in this round.
    first: Option<GroupId>,
}

impl Scheduler {
    /// Schedules the group for the end of this round.
    pub(crate) fn mark_ready(&mut self, group: GroupId, schedule: &mut ScheduleEntry) {
        if !schedule.is_ready {
            schedule.is_ready = true;
            self.ready.push(group);
        }
    }

    /// Takes the groups to visit, in order. The caller must call [`Scheduler::visited`] for each.
    pub(crate) fn take_ready(&mut self) -> Vec<GroupId> {
        let mut ready = std::mem::replace(&mut self.ready, std::mem::take(&mut self.spare));
        let first = self.first.take();
        if ready.len() > 1 {
            ready.sort_unstable();
            let before = ready.partition_point(|group| Some(*group) < first);
            ready.rotate_left(before);
        }
        ready
    }

    /// Keeps the memory of a list that was taken.
    pub(crate) fn recycle(&mut self, mut taken: Vec<GroupId>) {
        taken.clear();
        self.spare = taken;
    }

    /// As [`Scheduler::take_ready`], but the next visits begin at the same group: those that find
    /// no room in a shard get their turns then.
    pub(crate) fn lend_ready(&mut self) -> Vec<GroupId> {
        let first = self.first;
        let ready = self.take_ready();
        self.first = first;
        ready
    }

    /// The groups that the end of this round visits.
    pub(crate) fn ready(&self) -> &[GroupId] {
        &self.ready
    }

    /// Records a group that found no room. The next round starts at the first such group.
    pub(crate) fn found_no_room(&mut self, group: GroupId) {
        self.first.get_or_insert(group);
    }

    /// Records a visit and the group's next deadline. A group that `waits_for_log` is visited in
    /// the next round too.
    pub(crate) fn visited(
        &mut self,
        group: GroupId,
        schedule: &mut ScheduleEntry,
        deadline: Option<Mono>,
        waits_for_log: bool,
    ) {
        schedule.is_ready = false;
        if waits_for_log {
            self.mark_ready(group, schedule);
        }
        if schedule.deadline != deadline {
            self.cancel(group, schedule);
            schedule.deadline = deadline;
            self.deadlines.extend(deadline.map(|deadline| (deadline, group)));
        }
    }

    /// Sets a group's deadline until its next visit.
    pub(crate) fn wake_at(&mut self, group: GroupId, schedule: &mut ScheduleEntry, at: Mono) {
        self.cancel(group, schedule);
        schedule.deadline = Some(at);
        self.deadlines.insert((at, group));
    }

    /// When the first group is to be woken.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The groups that are to be woken at `now` or earlier.
    pub(crate) fn due(&self, now: Mono) -> Vec<GroupId> {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        due.map(|(_, group)| *group).collect()
    }

    /// Drops a removed group.
    pub(crate) fn forget(&mut self, group: GroupId, schedule: &ScheduleEntry) {
        self.cancel(group, schedule);
        if schedule.is_ready {
            self.ready.retain(|ready| *ready != group);
        }
    }

    fn cancel(&mut self, group: GroupId, schedule: &ScheduleEntry) {
        if let Some(deadline) = schedule.deadline {
            self.deadlines.remove(&(deadline, group));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: GroupId = GroupId(1);
    const TWO: GroupId = GroupId(2);

    #[test]
    fn round_visits_each_ready_group_once_in_order() {
        let mut scheduler = Scheduler::default();
        let mut one = ScheduleEntry::default();
        let mut two = ScheduleEntry::default();
        scheduler.mark_ready(TWO, &mut two);
        scheduler.mark_ready(ONE, &mut one);
        scheduler.mark_ready(TWO, &mut two);
        assert_eq!(scheduler.take_ready(), [ONE, TWO]);
        scheduler.visited(ONE, &mut one, None, false);
        scheduler.visited(TWO, &mut two, None, true);
        assert_eq!(scheduler.take_ready(), [TWO], "it waits for the log");
    }

    #[test]
    fn round_starts_at_the_group_that_found_no_room() {
        let mut scheduler = Scheduler::default();
        let mut round = |without_room: &[u64]| {
            (1..=3).for_each(|id| scheduler.mark_ready(GroupId(id), &mut ScheduleEntry::default()));
            let order = scheduler.take_ready();
            for id in without_room {
                scheduler.found_no_room(GroupId(*id));
            }
            order
        };
        assert_eq!(round(&[2, 3]), [1, 2, 3].map(GroupId));
        assert_eq!(round(&[3, 1]), [2, 3, 1].map(GroupId));
        assert_eq!(round(&[]), [3, 1, 2].map(GroupId));
        assert_eq!(round(&[]), [1, 2, 3].map(GroupId));
    }

    #[test]
    fn a_group_is_due_at_its_newest_deadline() {
        let mut scheduler = Scheduler::default();
        let mut one = ScheduleEntry::default();
        let mut two = ScheduleEntry::default();
        scheduler.visited(ONE, &mut one, Some(Mono(5)), false);
        scheduler.visited(TWO, &mut two, Some(Mono(7)), false);
        scheduler.visited(ONE, &mut one, Some(Mono(9)), false);
        assert_eq!(scheduler.next_deadline(), Some(Mono(7)));
        assert_eq!(scheduler.due(Mono(8)), [TWO]);
        assert_eq!(scheduler.due(Mono(9)), [TWO, ONE]);
        scheduler.forget(TWO, &two);
        scheduler.visited(ONE, &mut one, None, false);
        assert_eq!(scheduler.next_deadline(), None);
    }
}
