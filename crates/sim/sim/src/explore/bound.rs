//! The bound of an exploration, and the bug planted in it.
//!
//! A and C have no faults except reordering and slow disks (C may crash). B has one of each fault.
//! E has reads. F compacts a log and sends snapshots, and begins with a leader, since those come
//! late in a run. D also begins with a leader, and changes the voters. In G the third member is a
//! witness. A is small enough to explore completely; C, D and F are for deep runs.
//!
//! A bound limits terms and log lengths (a step beyond them is not taken), and the number of each
//! kind of optional event. Message deliveries, in any order, and write completions are never
//! limited.
//!
//! The network is a set: a message equal to one in flight is dropped. A message that is never
//! delivered is equivalent to a lost one, so every bound includes all losses; the budget of drops
//! is for losses that the sender's driver *notices*.

use std::fmt;

use super::entry::{ALL, MemberBits, WITH_WITNESS};

/// A kind of optional event, which has a budget per run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spend {
    /// Election timeouts.
    Timeouts,
    /// Heartbeats that are due.
    Beats,
    /// Quorum checks of a leader, reads that expire, disks that stall.
    Checks,
    /// Proposed entries.
    Proposals,
    /// Crashes, each with any part of the unfinished writes kept.
    Crashes,
    /// Losses of messages that a leader's driver notices.
    Drops,
    /// Messages delivered twice.
    Duplicates,
    /// Linearizable reads.
    Reads,
    /// Log compactions.
    Compactions,
    /// Membership changes, each to any other set of voters.
    Changes,
}

/// The number of budgets.
pub const SPENDS: usize = 10;
/// The bits for each packed budget.
const SPEND_BITS: u32 = 4;
/// The largest budget.
pub const SPEND_MAX: u8 = (1 << SPEND_BITS) - 1;

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Its letter.
    pub name: &'static str,
    /// No member goes beyond this term.
    pub term_max: u64,
    /// No log goes beyond this many entries.
    pub log_max: usize,
    /// The golden-script commands that run before the exploration begins. They use no budget.
    pub prelude: &'static [&'static str],
    /// The group's initial membership.
    pub(super) initial_members: MemberBits,
    budgets: [u8; SPENDS],
}

/// Member 1 leads, and 2 has its first entry, which is committed; 3 voted, but its entry is still
/// in flight.
const LED: [&str; 14] = [
    "due 1 election",
    "deliver 1 2 \"PreVote t1 last=0/0\"",
    "deliver 1 3 \"PreVote t1 last=0/0\"",
    "deliver 2 1 \"PreVoteReply t1 granted\"",
    "sync 1 count=1",
    "deliver 1 2 \"RequestVote t1 last=0/0\"",
    "deliver 1 3 \"RequestVote t1 last=0/0\"",
    "sync 2 count=1",
    "sync 3 count=1",
    "deliver 2 1 \"RequestVoteReply t1 granted\"",
    "sync 1 count=1",
    "deliver 1 2 \"AppendEntries t1 prev=0/0 terms=[1] commit=0 round=0\"",
    "sync 2 count=1",
    "deliver 2 1 \"AppendEntriesReply t1 matched=1 round=0\"",
];

/// The predefined bounds.
pub const BOUNDS: [Bound; 8] = [
    // timeouts, beats, checks, proposals, crashes, drops, duplicates, reads, compactions, changes
    Bound {
        name: "A",
        term_max: 2,
        log_max: 2,
        prelude: &[],
        initial_members: ALL,
        budgets: [2, 0, 0, 1, 0, 0, 0, 0, 0, 0],
    },
    Bound {
        name: "B",
        term_max: 2,
        log_max: 2,
        prelude: &[],
        initial_members: ALL,
        budgets: [2, 0, 0, 1, 1, 1, 1, 0, 0, 0],
    },
    Bound {
        name: "C",
        term_max: 3,
        log_max: 3,
        prelude: &[],
        initial_members: ALL,
        budgets: [3, 0, 0, 1, 1, 0, 0, 0, 0, 0],
    },
    Bound {
        name: "D",
        term_max: 2,
        log_max: 6,
        prelude: &LED,
        initial_members: ALL,
        budgets: [1, 0, 0, 1, 0, 0, 0, 0, 0, 2],
    },
    Bound {
        name: "E",
        term_max: 2,
        log_max: 2,
        prelude: &[],
        initial_members: ALL,
        budgets: [2, 0, 1, 0, 0, 0, 0, 2, 0, 0],
    },
    Bound {
        name: "F",
        term_max: 2,
        log_max: 4,
        prelude: &LED,
        initial_members: ALL,
        budgets: [1, 1, 0, 2, 0, 0, 0, 0, 1, 0],
    },
    Bound {
        name: "G",
        term_max: 2,
        log_max: 3,
        prelude: &[],
        initial_members: WITH_WITNESS,
        budgets: [2, 1, 0, 1, 1, 0, 0, 0, 0, 0],
    },
    Bound {
        name: "small",
        term_max: 1,
        log_max: 1,
        prelude: &[],
        initial_members: ALL,
        budgets: [2, 0, 0, 0, 1, 0, 0, 0, 0, 0],
    },
];

impl Bound {
    /// The bound of that letter.
    pub fn named(name: &str) -> Option<Self> {
        BOUNDS.into_iter().find(|bound| bound.name.eq_ignore_ascii_case(name))
    }

    /// This bound with other budgets, each at most [`SPEND_MAX`]: timeouts, beats, checks,
    /// proposals, crashes, drops, duplicates, reads, compactions, changes.
    #[must_use]
    pub fn with_budgets(self, budgets: [u8; SPENDS]) -> Self {
        Self { budgets: budgets.map(|budget| budget.min(SPEND_MAX)), ..self }
    }

    /// All budgets, packed into four bits each.
    pub(super) fn budgets(&self) -> u64 {
        let kinds = self.budgets.iter().rev();
        kinds.fold(0, |packed, budget| packed << SPEND_BITS | u64::from(*budget))
    }

    /// The packed budgets, with as many timeouts as a prelude may need.
    pub(super) fn prelude_budgets(&self) -> u64 {
        self.budgets() | u64::from(SPEND_MAX) << shift(Spend::Timeouts)
    }

    /// The budget of reads.
    pub(super) fn reads(&self) -> u64 {
        left(self.budgets(), Spend::Reads)
    }
}

/// The remaining budget of one kind.
pub(super) fn left(budgets: u64, spend: Spend) -> u64 {
    budgets >> shift(spend) & u64::from(SPEND_MAX)
}

/// The budgets after spending one event.
pub(super) fn spent(budgets: u64, spend: Option<Spend>) -> u64 {
    budgets - spend.map_or(0, |spend| 1 << shift(spend))
}

fn shift(spend: Spend) -> u32 {
    SPEND_BITS * spend as u32
}

/// A bug planted in the driver or in the core, to test the checkers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    /// No bug.
    #[default]
    None,
    /// A crash loses the vote.
    ForgetVote,
    /// Messages leave before the writes they wait for.
    AckBeforeDurable,
    /// A write is reported durable and is lost.
    LoseWrites,
    /// Any member serves reads at once from its own state.
    ReadLocally,
    /// The core's historical bug of this number; without effect in a build without the feature
    /// `mutants`.
    Core(u16),
}

impl Bug {
    /// The driver's bugs, by their names on the command line.
    pub const NAMED: [(&'static str, Self); 5] = [
        ("none", Self::None),
        ("forget-vote", Self::ForgetVote),
        ("ack-before-durable", Self::AckBeforeDurable),
        ("lose-writes", Self::LoseWrites),
        ("read-locally", Self::ReadLocally),
    ];

    /// The bug of that name; the core's are called by number: `core-8`.
    pub fn named(name: &str) -> Option<Self> {
        if let Some(number) = name.strip_prefix("core-") {
            return number.parse().ok().map(Self::Core);
        }
        Self::NAMED.into_iter().find_map(|(known, bug)| (known == name).then_some(bug))
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Core(number) = self {
            return write!(out, "core-{number}");
        }
        let name = Self::NAMED.into_iter().find(|(_, bug)| bug == self);
        out.write_str(name.map_or("unnamed", |(name, _)| name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Terms of a log are packed into one word, four bits each.
    #[test]
    fn every_bound_can_be_packed() {
        assert!(BOUNDS.iter().all(|bound| bound.term_max <= 15 && bound.log_max < 15));
        assert!(BOUNDS.iter().flat_map(|bound| bound.budgets).all(|budget| budget <= SPEND_MAX));
    }

    #[test]
    fn spending_takes_one_of_its_kind() {
        let bound = Bound::named("b").expect("bound B");
        let budgets = spent(bound.budgets(), Some(Spend::Drops));
        assert_eq!(left(budgets, Spend::Drops) + 1, left(bound.budgets(), Spend::Drops));
        assert_eq!(left(budgets, Spend::Crashes), left(bound.budgets(), Spend::Crashes));
        assert_eq!(spent(budgets, None), budgets);
    }
}
