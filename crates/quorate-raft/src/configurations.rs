//! The memberships in the log, and which of them is in effect (paper 6, thesis 4.1).
//!
//! A member uses the newest membership in its log, committed or not;
//! [`reconfigure`](crate::reconfigure) says why. An uncommitted entry can be overwritten, so the
//! earlier memberships are kept to fall back on. They follow the log: truncation reverts the
//! changes in the dropped tail, and compaction folds changes into the base membership.

use std::collections::VecDeque;

use crate::{Index, Membership};

/// One membership at the start of the log, and one for each entry that changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Configurations {
    /// The membership at the start of the log.
    pub(crate) base: Membership,
    /// The changes, each with the index of its entry, in ascending order.
    pub(crate) changes: VecDeque<(Index, Membership)>,
}

impl Configurations {
    /// The memberships of an empty log.
    pub(crate) fn new(base: Membership) -> Self {
        Self { base, changes: VecDeque::new() }
    }

    /// The membership in effect.
    #[inline]
    pub(crate) fn newest(&self) -> &Membership {
        self.changes.back().map_or(&self.base, |(_, membership)| membership)
    }

    /// The index of the newest change; `None` if the log holds none.
    #[inline]
    pub(crate) fn changed_at(&self) -> Option<Index> {
        self.changes.back().map(|(index, _)| *index)
    }

    /// The membership of a state machine whose applied index is `index`.
    pub(crate) fn at(&self, index: Index) -> &Membership {
        let earlier = self.changes.iter().rev().find(|(at, _)| *at <= index);
        earlier.map_or(&self.base, |(_, membership)| membership)
    }

    /// The longest lease that a member may hold when the commit index is `commit`, in nanoseconds:
    /// the maximum over the membership at `commit` and all later ones. The leader that committed
    /// that membership had waited out earlier leases, and uses it itself.
    pub(crate) fn lease_ns(&self, commit: Index) -> u64 {
        let uncommitted = self.changes.iter().rev().take_while(|(at, _)| *at > commit);
        let all = uncommitted.map(|(_, membership)| membership).chain([self.at(commit)]);
        all.map(Membership::lease_ns).max().unwrap_or(0)
    }

    /// Records an appended membership change.
    pub(crate) fn push(&mut self, index: Index, membership: Membership) {
        debug_assert!(self.changed_at() < Some(index), "entries come in order");
        self.changes.push_back((index, membership));
    }

    /// Drops the changes from `first` on.
    pub(crate) fn truncate_from(&mut self, first: Index) {
        while self.changed_at() >= Some(first) {
            self.changes.pop_back();
        }
    }

    /// Folds the changes up to `upto` into the base.
    pub(crate) fn compact(&mut self, upto: Index) {
        while let Some((_, membership)) = self.changes.pop_front_if(|(index, _)| *index <= upto) {
            self.base = membership;
        }
    }

    /// Whether the indices ascend and lie in `(compacted, last]`.
    pub(crate) fn is_consistent(&self, compacted: Index, last: Index) -> bool {
        let indices = self.changes.iter().map(|(index, _)| *index);
        let rises = indices.clone().zip(indices.clone().skip(1)).all(|(one, next)| one < next);
        rises && indices.clone().all(|index| index > compacted && index <= last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn of(voters: u64) -> Membership {
        Membership::of_voters((1..=voters).map(NodeId))
    }

    #[test]
    fn membership_follows_truncation_and_compaction() {
        let mut configurations = Configurations::new(of(1));
        assert_eq!((configurations.newest(), configurations.changed_at()), (&of(1), None));
        for voters in 2..6 {
            configurations.push(Index(10 * voters), of(voters));
        }
        let at = |configurations: &Configurations, index| configurations.at(Index(index)).clone();
        assert_eq!([5, 20, 29, 90].map(|index| at(&configurations, index)), [1, 2, 2, 5].map(of));
        configurations.truncate_from(Index(40));
        assert_eq!(
            (configurations.newest(), configurations.changed_at()),
            (&of(3), Some(Index(30)))
        );
        configurations.compact(Index(20));
        assert_eq!([20, 29, 30].map(|index| at(&configurations, index)), [2, 2, 3].map(of));
        assert!(configurations.is_consistent(Index(20), Index(30)));
        assert!(!configurations.is_consistent(Index(20), Index(29)));
        configurations.compact(Index(99));
        assert_eq!(configurations, Configurations::new(of(3)));
    }
}
