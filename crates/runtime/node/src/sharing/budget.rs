//! Divides the limits of a node among its groups.
//!
//! The limits of [`NodeConfig`] apply to the process. A group may use whatever the others leave, so
//! one busy group gets the whole limit. It is also guaranteed an equal share, so no group starves.
//! All groups together hold at most twice the limit.

use crate::config::NodeConfig;

/// An amount for each limit that the groups share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    pub(crate) proposals: u64,
    pub(crate) proposal_bytes: u64,
    pub(crate) reads: u64,
    /// Proposals of other members that are not appended.
    pub(crate) forwarded: u64,
    pub(crate) forwarded_bytes: u64,
    /// Entries in memory.
    pub(crate) cache_bytes: u64,
    /// Entries at the state machine.
    pub(crate) apply_bytes: u64,
    /// Entries that wait to be durable.
    pub(crate) unwritten_bytes: u64,
    /// The unwritten bytes that wait for a snapshot install. They have no limit of their own.
    pub(crate) behind_install_bytes: u64,
}

impl Amounts {
    fn zip(self, other: Self, join: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            proposals: join(self.proposals, other.proposals),
            proposal_bytes: join(self.proposal_bytes, other.proposal_bytes),
            reads: join(self.reads, other.reads),
            forwarded: join(self.forwarded, other.forwarded),
            forwarded_bytes: join(self.forwarded_bytes, other.forwarded_bytes),
            cache_bytes: join(self.cache_bytes, other.cache_bytes),
            apply_bytes: join(self.apply_bytes, other.apply_bytes),
            unwritten_bytes: join(self.unwritten_bytes, other.unwritten_bytes),
            behind_install_bytes: join(self.behind_install_bytes, other.behind_install_bytes),
        }
    }
}

/// The limits of a node, and what its groups hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    limits: Amounts,
    /// One group's equal share of the limits.
    part: Amounts,
    held: Amounts,
    /// Whether several groups share the limits. If not, `part` equals them.
    is_shared: bool,
}

impl Budget {
    /// A budget of which nothing is used.
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let limits = Amounts {
            proposals: config.proposals_max as u64,
            proposal_bytes: config.proposal_bytes_max,
            reads: config.reads_max as u64,
            forwarded: config.inbox_max as u64,
            forwarded_bytes: config.inbox_bytes_max,
            cache_bytes: config.cache_bytes_max,
            apply_bytes: config.apply_bytes_max,
            unwritten_bytes: config.unwritten_bytes_max,
            behind_install_bytes: u64::MAX,
        };
        Self { limits, part: limits, held: Amounts::default(), is_shared: false }
    }

    /// Sets the number of groups that share the limits.
    pub(crate) fn share_among(&mut self, groups: usize) {
        self.is_shared = groups > 1;
        let groups = groups.max(1) as u64;
        self.part = self.limits.zip(self.limits, |limit, _| limit.div_ceil(groups));
    }

    /// What all groups hold together.
    pub(crate) fn held(&self) -> &Amounts {
        &self.held
    }

    /// How much a group that now holds `own` may hold.
    #[inline]
    pub(crate) fn allowance(&self, own: &Amounts) -> Amounts {
        if !self.is_shared {
            return self.limits;
        }
        let others = self.held.zip(*own, u64::saturating_sub);
        self.limits.zip(others, u64::saturating_sub).zip(self.part, u64::max)
    }

    /// The budget of each of `count` shards. The others' parts of the free room count as held.
    pub(crate) fn divided(&self, count: usize) -> Self {
        let free = self.limits.zip(self.held, u64::saturating_sub);
        let others = free.zip(free, |free, _| free - free / count as u64);
        let others = Amounts { behind_install_bytes: 0, ..others };
        Self { held: self.held.zip(others, u64::saturating_add), ..*self }
    }

    /// Counts the changes in a shard's budget since it held `before`.
    pub(crate) fn merge(&mut self, before: &Amounts, shard: &Self) {
        self.held =
            self.held.zip(shard.held, u64::saturating_add).zip(*before, u64::saturating_sub);
    }

    /// Replaces a group's counted amounts `before` with `now`.
    #[inline]
    pub(crate) fn count(&mut self, before: &Amounts, now: &Amounts) {
        if self.held == *before {
            self.held = *now;
            return;
        }
        self.held = self.held.zip(*before, u64::saturating_sub).zip(*now, u64::saturating_add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(reads: u64) -> Amounts {
        Amounts { reads, ..Amounts::default() }
    }

    #[test]
    fn a_group_may_hold_what_others_leave_and_never_less_than_an_equal_part() {
        let raft = quorate_raft::Config::default();
        let mut budget = Budget::new(&NodeConfig { reads_max: 100, ..NodeConfig::new(raft, 1) });
        budget.share_among(4);
        assert_eq!(budget.allowance(&reads(0)).reads, 100);
        budget.count(&reads(0), &reads(60));
        assert_eq!(budget.allowance(&reads(60)).reads, 100, "its own take nothing from it");
        assert_eq!(budget.allowance(&reads(0)).reads, 40);
        budget.count(&reads(60), &reads(90));
        assert_eq!(budget.allowance(&reads(0)).reads, 25);
        budget.count(&reads(90), &reads(0));
        assert_eq!(budget.allowance(&reads(0)).reads, 100);
    }

    #[test]
    fn shards_divide_the_free_room() {
        let raft = quorate_raft::Config::default();
        let mut budget = Budget::new(&NodeConfig { reads_max: 100, ..NodeConfig::new(raft, 1) });
        budget.share_among(50);
        budget.count(&reads(0), &reads(40));
        let lent = budget.divided(3);
        assert_eq!([0, 40].map(|own| lent.allowance(&reads(own)).reads), [20, 60]);
        for (before, now) in [(0, 20), (40, 5)] {
            let mut shard = lent;
            shard.count(&reads(before), &reads(now));
            budget.merge(lent.held(), &shard);
        }
        assert_eq!(budget.held(), &reads(25));
    }
}
