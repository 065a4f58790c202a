//! Who the members of a group were when its state held everything up to an entry: a snapshot of that state tells it to those who have
//! no log from before.
//!
//! The core knows it too, but for the log: its newest membership may not be committed, and the log may begin behind the state that is
//! sent.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_raft::{Index, Membership};

/// How many changes are remembered. Older states are not sent: whoever wants one gets a newer one.
const CHANGES_MAX: usize = 64;

/// The members, and since which entry, oldest first; never empty.
#[derive(Debug)]
pub(crate) struct MembershipHistory(Mutex<VecDeque<(Index, Membership)>>);

impl MembershipHistory {
    /// They are these from the beginning on.
    pub(crate) fn new(first: Membership) -> Self {
        Self(Mutex::new(VecDeque::from([(Index(0), first)])))
    }

    /// They are these at `index`, and who was one before is not known: the state began there.
    pub(crate) fn begin(&self, index: Index, membership: Membership) {
        *self.0.lock() = VecDeque::from([(index, membership)]);
    }

    /// The committed entry at `index` makes them these.
    pub(crate) fn change(&self, index: Index, membership: Membership) {
        let mut known = self.0.lock();
        known.push_back((index, membership));
        if known.len() > CHANGES_MAX {
            known.pop_front();
        }
    }

    /// Who they are.
    pub(crate) fn newest(&self) -> Membership {
        self.0.lock().back().map(|(_, membership)| membership.clone()).unwrap_or_default()
    }

    /// Who they were when the state held everything up to `applied`; `None`: that was too long ago.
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
    fn a_state_has_the_members_of_its_last_entry() {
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
