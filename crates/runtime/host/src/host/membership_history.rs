//! The membership of a group at each applied index, for the heads of snapshots.
//!
//! The core's membership cannot serve: its newest one may be uncommitted, and the log may begin
//! after the state that is sent.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_raft::{Index, Membership};

/// How many changes are remembered. An older state is not sent; the receiver gets a newer one.
const CHANGES_MAX: usize = 64;

/// Each membership with the index at which it took effect, oldest first; never empty.
#[derive(Debug)]
pub(crate) struct MembershipHistory(Mutex<VecDeque<(Index, Membership)>>);

impl MembershipHistory {
    /// Begins with `first` at index 0.
    pub(crate) fn new(first: Membership) -> Self {
        Self(Mutex::new(VecDeque::from([(Index(0), first)])))
    }

    /// Restarts the history at `index`, where the state begins. Earlier memberships become unknown.
    pub(crate) fn begin(&self, index: Index, membership: Membership) {
        *self.0.lock() = VecDeque::from([(index, membership)]);
    }

    /// Records the committed membership entry at `index`, unless a replay repeats it.
    pub(crate) fn change(&self, index: Index, membership: Membership) {
        let mut known = self.0.lock();
        if known.back().is_some_and(|(last, _)| index < *last) {
            return;
        }
        known.pop_back_if(|(last, _)| *last == index);
        known.push_back((index, membership));
        if known.len() > CHANGES_MAX {
            known.pop_front();
        }
    }

    pub(crate) fn newest(&self) -> Membership {
        self.0.lock().back().map_or_default(|(_, membership)| membership.clone())
    }

    /// The membership of the state at `applied`; `None` if that is no longer remembered.
    pub(crate) fn at(&self, applied: Index) -> Option<Membership> {
        let known = self.0.lock();
        let found = known.iter().rev().find(|(since, _)| *since <= applied);
        found.map(|(_, membership)| membership.clone())
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;

    fn of(count: u64) -> Membership {
        Membership::of_voters((1..=count).map(NodeId))
    }

    #[test]
    fn membership_is_found_by_applied_index() {
        let members = MembershipHistory::new(of(1));
        members.change(Index(5), of(2));
        members.change(Index(9), of(3));
        for (applied, expected) in [(0, 1), (4, 1), (5, 2), (8, 2), (9, 3), (99, 3)] {
            assert_eq!(members.at(Index(applied)), Some(of(expected)), "{applied}");
        }
        members.begin(Index(20), of(4));
        assert_eq!((members.at(Index(19)), members.at(Index(20))), (None, Some(of(4))));
    }

    #[test]
    fn the_oldest_changes_are_forgotten() {
        let members = MembershipHistory::new(of(1));
        for index in 1..=100 {
            members.change(Index(index), of(2));
        }
        assert_eq!(members.0.lock().len(), CHANGES_MAX);
        assert_eq!((members.at(Index(36)), members.at(Index(37))), (None, Some(of(2))));
    }
}
