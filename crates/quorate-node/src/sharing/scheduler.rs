//! Which groups have something to do: those that were told something in this round, and those whose time has come.
//!
//! A round's work is in proportion to them, however many groups there are. They are visited in order of their ids, so that the
//! same events have the same effects; but a round begins with whoever found no room for anything in the one before, so that
//! nobody always has the first choice of what all share.

use std::collections::BTreeSet;

use quorate_raft::{GroupId, Mono};

/// What the scheduler knows of one group; kept with it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScheduleEntry {
    is_ready: bool,
    deadline: Option<Mono>,
}

/// The scheduler of a node.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    /// Groups that the end of this round visits, each once.
    ready: Vec<GroupId>,
    deadlines: BTreeSet<(Mono, GroupId)>,
    /// The first in this round that found no room.
    first: Option<GroupId>,
}

impl Scheduler {
    /// The end of this round has to visit the group.
    pub(crate) fn mark_ready(&mut self, group: GroupId, schedule: &mut ScheduleEntry) {
        if !schedule.is_ready {
            schedule.is_ready = true;
            self.ready.push(group);
        }
    }

    /// Takes the groups that the end of this round visits, in order; each is told [`Scheduler::visited`] then.
    pub(crate) fn take_ready(&mut self) -> Vec<GroupId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.sort_unstable();
        let first = self.first.take();
        let before = ready.partition_point(|group| Some(*group) < first);
        ready.rotate_left(before);
        ready
    }

    /// A group that this round visits found no room for anything: the first of them is the first in the next round.
    pub(crate) fn found_no_room(&mut self, group: GroupId) {
        self.first.get_or_insert(group);
    }

    /// The end of a round visited the group, which is to be woken at `deadline`. One that `waits_for_log` is visited at the end
    /// of the next round as well.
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

    /// When the first group is to be woken.
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The groups that are to be woken at `now` or earlier.
    pub(crate) fn due(&self, now: Mono) -> Vec<GroupId> {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        due.map(|(_, group)| *group).collect()
    }

    /// The group is gone.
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
    fn the_end_of_a_round_visits_each_group_that_was_told_something_once_and_in_order() {
        let (mut scheduler, mut one, mut two) =
            (Scheduler::default(), ScheduleEntry::default(), ScheduleEntry::default());
        scheduler.mark_ready(TWO, &mut two);
        scheduler.mark_ready(ONE, &mut one);
        scheduler.mark_ready(TWO, &mut two);
        assert_eq!(scheduler.take_ready(), [ONE, TWO]);
        scheduler.visited(ONE, &mut one, None, false);
        scheduler.visited(TWO, &mut two, None, true);
        assert_eq!(scheduler.take_ready(), [TWO], "it waits for the log");
    }

    #[test]
    fn a_round_begins_with_whoever_found_no_room_in_the_one_before() {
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
        let (mut scheduler, mut one, mut two) =
            (Scheduler::default(), ScheduleEntry::default(), ScheduleEntry::default());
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
