//! A checker's verdict: the history keeps the guarantee, violates it (and where), or is too hard to
//! decide within the limits.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The guarantee that a history violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Rule {
    /// No order of the operations on one key explains all replies.
    Linearizable,
    /// Order by revision contradicts real time.
    RealTime,
    /// Two writes were answered with one revision.
    RevisionUnique,
    /// A revision that no operation wrote, or whose content differs from its writer's request.
    RevisionContent,
    /// A revision is missing between two known ones, and no unknown write can have taken it.
    RevisionGap,
    /// A reply differs from the state at its revision.
    ReadContent,
    /// Watch: an event of a lower revision comes after one of a higher.
    WatchOrdered,
    /// Watch: an event comes twice.
    WatchUnique,
    /// Watch: one revision is split over responses.
    WatchAtomic,
    /// Watch: an event between two delivered ones is missing.
    WatchReliable,
    /// Watch: the first event is not the first one from the requested revision on.
    WatchResumable,
    /// Watch: a progress notice came before an event that it covers.
    WatchBookmarkable,
    /// Watch: the previous pair is wrong, missing, or was not requested.
    WatchPrevKv,
    /// Watch: an event that the range or the filters exclude.
    WatchFilter,
    /// Watch: a creation is reported as an update, or the reverse.
    WatchIsCreate,
    /// Watch: an event that never happened.
    WatchContent,
    /// A key vanished before its lease could run out.
    LeaseEarly,
    /// A key outlived its lease.
    LeaseLate,
    /// Two clients held a lock at one time.
    LockExclusive,
    /// A later holder has no higher fencing token.
    LockFencing,
    /// The guarded resource accepted a write with a token lower than one it had seen.
    LockStaleWrite,
    /// A transaction saw what an aborted one wrote.
    G1a,
    /// A transaction saw an intermediate state of another one.
    G1b,
    /// A cycle of write dependencies.
    G0,
    /// A cycle of write and read dependencies.
    G1c,
    /// A cycle with exactly one anti-dependency.
    GSingle,
    /// A cycle with two or more anti-dependencies.
    G2,
    /// A cycle that only real time closes: serializable, but not strictly.
    GRealTime,
    /// Two reads of one list of which neither is a prefix of the other, or a duplicate element.
    ListOrder,
    /// A transaction contradicts its own earlier steps.
    Internal,
}

/// One violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The violated guarantee.
    pub rule: Rule,
    /// The observed and the expected behaviour.
    pub detail: String,
    /// The operations that show it, by their index in the history: the failing window.
    pub operations: Vec<usize>,
    /// The start of the window, in nanoseconds; 0 if the checker has no times.
    pub from: u64,
    /// The end of the window.
    pub to: u64,
}

impl Finding {
    pub(crate) fn new(rule: Rule, detail: impl Into<String>) -> Self {
        Self { rule, detail: detail.into(), operations: Vec::new(), from: 0, to: 0 }
    }

    pub(crate) fn of(mut self, operations: impl IntoIterator<Item = usize>) -> Self {
        self.operations = operations.into_iter().collect();
        self
    }

    pub(crate) fn within(mut self, from: u64, to: u64) -> Self {
        (self.from, self.to) = (from, to);
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.detail)?;
        if !self.operations.is_empty() {
            write!(f, " (operations {:?}, {} to {} ns)", self.operations, self.from, self.to)?;
        }
        Ok(())
    }
}

/// A checker's verdict on a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every guarantee is kept.
    Holds,
    /// At least one guarantee is violated. The list is never empty.
    Broken(Vec<Finding>),
    /// The history exceeds the checker's limits, so it is neither proved nor refuted.
    Undecided(String),
}

impl Verdict {
    pub(crate) fn of(findings: Vec<Finding>) -> Self {
        if findings.is_empty() { Self::Holds } else { Self::Broken(findings) }
    }

    /// Whether every guarantee is proved to be kept.
    pub fn holds(&self) -> bool {
        *self == Self::Holds
    }

    /// The violations; empty unless [`Verdict::Broken`].
    pub fn findings(&self) -> &[Finding] {
        match self {
            Self::Broken(findings) => findings,
            Self::Holds | Self::Undecided(_) => &[],
        }
    }

    /// Whether `rule` is violated.
    pub fn breaks(&self, rule: Rule) -> bool {
        self.findings().iter().any(|finding| finding.rule == rule)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Holds => f.write_str("holds"),
            Self::Undecided(why) => write!(f, "undecided: {why}"),
            Self::Broken(findings) => {
                findings.iter().try_for_each(|finding| writeln!(f, "broken: {finding}"))
            }
        }
    }
}
