//! Bounds the elections that a node runs at a time.
//!
//! An election that takes longer than its timeout begins again. So if thousands of groups campaign
//! at a fixed pace on a node that cannot keep up, none ever finishes. Instead, a group whose timer
//! has expired waits here, and campaigns when an earlier election has ended. To Raft that is only a
//! late timer.
//!
//! The window adapts as TCP's does: it grows with each quick win, and halves when an election is
//! slow. An election without a quorum never ends. It loses its slot when a later one is won, which
//! shows that it does not wait for this node's CPU, or else after an election timeout. Its next
//! attempt waits behind all first attempts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_raft::{Config, GroupId, Index, Mono};

/// The smallest and the first window.
const WINDOW_MIN: usize = 8;
const CHECKS_PER_HEARTBEAT: u64 = 4;
/// An election is slow if it takes this fraction of a timeout longer than the quickest did.
const DELAY_DIVISOR: u64 = 8;

/// The order in which waiting groups campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A client waits for the group. It need not wait for the window.
    Requested,
    FirstAttempt,
    /// The group's last campaign has timed out.
    Retry,
}

/// The state of an election that this node has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Running,
    /// This node leads, and has committed an entry.
    Won,
    /// It was lost, or the group is gone.
    Over,
}

/// An election that holds a slot.
#[derive(Clone, Copy, Debug)]
struct Election {
    group: GroupId,
    began: Mono,
    /// The end of the log at that time.
    last: Index,
}

/// The elections of a node that run or wait.
#[derive(Debug, Default)]
pub(crate) struct Elections {
    /// The window's size above [`WINDOW_MIN`].
    growth: usize,
    /// Oldest first.
    running: VecDeque<Election>,
    queue: BTreeSet<(Priority, Mono, GroupId)>,
    /// Each group's place in `queue`.
    places: BTreeMap<GroupId, (Priority, Mono)>,
    quickest_ns: Option<u64>,
    /// Elections that began before this time have already halved the window.
    halved_at: Mono,
    check_at: Mono,
}

impl Elections {
    /// Queues a group whose election timer has expired.
    pub(crate) fn enqueue(&mut self, group: GroupId, priority: Priority, now: Mono) {
        self.forget(group);
        self.places.insert(group, (priority, now));
        self.queue.insert((priority, now, group));
    }

    /// Takes a group out of the queue.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some((priority, since)) = self.places.remove(&group) {
            self.queue.remove(&(priority, since, group));
        }
    }

    /// Takes the next group out of the queue, if there is a slot for it.
    pub(crate) fn dequeue(&mut self, window_max: usize) -> Option<GroupId> {
        let &(priority, _, group) = self.queue.first()?;
        let extra = if priority == Priority::Requested { window_max } else { 0 };
        (self.running.len() < WINDOW_MIN + self.growth + extra).then(|| {
            self.forget(group);
            group
        })
    }

    /// Gives a slot to a group whose log ends at `last`.
    pub(crate) fn begin(&mut self, group: GroupId, last: Index, now: Mono) {
        self.running.push_back(Election { group, began: now, last });
    }

    /// Frees slots and adapts the window, if that is due. `standing` gets an election's group, and
    /// the end of its log when it began.
    pub(crate) fn check(
        &mut self,
        now: Mono,
        config: &Config,
        window_max: usize,
        standing: impl Fn(GroupId, Index) -> Standing,
    ) {
        if now < self.check_at {
            return;
        }
        self.check_at = now.after(config.heartbeat_interval_ns.div_ceil(CHECKS_PER_HEARTBEAT));
        let timeout_ns = config.election_timeout_ns;
        for election in std::mem::take(&mut self.running) {
            let took_ns = now.since(election.began);
            match standing(election.group, election.last) {
                Standing::Running if took_ns < timeout_ns => self.running.push_back(election),
                Standing::Running => self.halve(election, now),
                Standing::Won => {
                    self.running.clear();
                    let quickest_ns = self.quickest_ns.unwrap_or(took_ns).min(took_ns);
                    self.quickest_ns = Some(quickest_ns);
                    if took_ns > (quickest_ns + timeout_ns / DELAY_DIVISOR).min(timeout_ns / 2) {
                        self.halve(election, now);
                    } else if WINDOW_MIN + self.growth < window_max {
                        self.growth += 1;
                    }
                }
                Standing::Over => {}
            }
        }
        // A window that was not needed says nothing about the next crowd.
        if self.queue.is_empty() {
            self.growth = 0;
        }
    }

    fn halve(&mut self, slow: Election, now: Mono) {
        if slow.began >= self.halved_at {
            self.halved_at = now;
            self.growth = self.growth.saturating_sub(WINDOW_MIN) / 2;
        }
    }

    /// When to look for free slots.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        (!self.queue.is_empty()).then_some(self.check_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_MAX: usize = 40;

    fn crowd() -> Elections {
        let mut elections = Elections::default();
        (0..999).for_each(|id| elections.enqueue(GroupId(id), Priority::FirstAttempt, Mono(0)));
        elections
    }

    /// The groups that begin at `now`, if the running ones stand like this.
    fn begun(elections: &mut Elections, now: u64, standing: impl Fn(u64) -> Standing) -> Vec<u64> {
        let config =
            Config { heartbeat_interval_ns: 80, election_timeout_ns: 800, ..Config::default() };
        elections.check(Mono(now), &config, WINDOW_MAX, |group, _| standing(group.0));
        let next = || {
            let group = elections.dequeue(WINDOW_MAX)?;
            elections.begin(group, Index(0), Mono(now));
            Some(group.0)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn window_doubles_with_quick_wins_and_halves_once_for_slow_ones() {
        let mut elections = crowd();
        let times = [0, 20, 40, 60, 180, 301, 422, 543, 563];
        let windows = times.map(|now| begun(&mut elections, now, |_| Standing::Won).len());
        assert_eq!(windows, [8, 16, 32, 40, 40, 20, 10, 8, 16]);
    }

    #[test]
    fn half_a_timeout_is_slow_on_any_network() {
        for (took, window) in [(400, 16), (401, 8)] {
            let mut elections = crowd();
            begun(&mut elections, 0, |_| Standing::Won);
            assert_eq!(begun(&mut elections, took, |_| Standing::Won).len(), window);
        }
    }

    #[test]
    fn stuck_election_loses_its_slot_to_a_later_win_or_the_timeout() {
        let mut elections = crowd();
        begun(&mut elections, 0, |_| Standing::Running);
        let only =
            |id, standing| move |other| if other == id { standing } else { Standing::Running };
        assert_eq!(begun(&mut elections, 19, |_| Standing::Won), []);
        assert_eq!(begun(&mut elections, 20, only(7, Standing::Over)), [8]);
        assert_eq!(begun(&mut elections, 40, only(2, Standing::Won)), [9, 10, 11, 12]);
        assert_eq!(begun(&mut elections, 799, |_| Standing::Running), []);
        assert_eq!(begun(&mut elections, 840, |_| Standing::Running).len(), WINDOW_MIN);
    }

    #[test]
    fn requested_groups_pass_the_window_and_retries_go_last() {
        let mut elections = crowd();
        elections.enqueue(GroupId(0), Priority::Retry, Mono(0));
        assert_eq!(begun(&mut elections, 0, |_| Standing::Running), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(elections.next_deadline(), Some(Mono(20)));
        (900..999).for_each(|id| elections.enqueue(GroupId(id), Priority::Requested, Mono(1)));
        assert_eq!(begun(&mut elections, 1, |_| Standing::Running), (900..940).collect::<Vec<_>>());
    }

    #[test]
    fn window_shrinks_when_no_group_waits() {
        let mut elections = crowd();
        for now in [0, 20, 40] {
            begun(&mut elections, now, |_| Standing::Won);
        }
        (0..999).for_each(|id| elections.forget(GroupId(id)));
        begun(&mut elections, 60, |_| Standing::Won);
        assert_eq!((elections.growth, elections.next_deadline()), (0, None));
    }
}
