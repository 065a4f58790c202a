//! The properties that are checked, and the report of a violation.

use std::fmt;

/// A checked property. The first five are the Raft paper's (figure 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Judge {
    /// At most one leader in a term.
    ElectionSafety,
    /// A leader only adds to its log.
    LeaderAppendOnly,
    /// Two logs with the same id at a position agree up to there.
    LogMatching,
    /// A committed entry is in the log of every later leader.
    LeaderCompleteness,
    /// No two members apply different entries at the same index.
    StateMachineSafety,
    /// No message is sent before what it promises is durable.
    Promise,
    /// Term, vote, commit and applied never go back on disk.
    DiskMonotony,
    /// A leader commits by counting only entries of its own term (5.4.2).
    CommitRule,
    /// A committed entry is in the durable logs of a quorum.
    DurableQuorum,
    /// A read sees everything that was committed before it.
    ReadLinearizability,
    /// A proposal takes effect once, after it was made and before it is answered.
    WriteLinearizability,
    /// The core's own fields agree with each other (`quorate_raft::Core::check` and `Past::check`).
    CoreState,
    /// The core and its driver keep their contract.
    Contract,
    /// A member starts again from every disk that a crash leaves behind.
    Recovery,
    /// A healthy quorum makes progress.
    Liveness,
    /// No input makes the code panic.
    Panic,
    /// The same seed gives the same run.
    Determinism,
    /// The clients' histories satisfy etcd's guarantees (`quorate-check`).
    History,
    /// A revision that a member has reported to a client is readable there at once.
    Visibility,
    /// Every temporary resource is released: slots, permits, buffers, files.
    Conservation,
    /// Corrupt bytes are never accepted as valid.
    Corruption,
    /// No level, revision, timestamp or id goes back, even over a restore or a recovery.
    Monotonicity,
    /// No accepted command ends a backup or a copy that was in force.
    Protection,
}

/// A violated property, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{judge:?}: {detail}")]
pub struct Violation {
    /// The property.
    pub judge: Judge,
    /// The evidence.
    pub detail: String,
}

impl Violation {
    /// A violation of the property `judge`, with `detail` as evidence.
    pub fn new(judge: Judge, detail: impl fmt::Display) -> Self {
        Self { judge, detail: detail.to_string() }
    }

    /// Whether two runs failed in the same way: the same property, with the same wording. Numbers
    /// may differ, and so may values, which follow a bracket or a quote.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.judge == other.judge && self.words().eq(other.words())
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        let told = self.detail.split(['(', '[', '{', '"']).next().unwrap_or_default();
        let words = told.split(|letter: char| !letter.is_alphanumeric());
        words.filter(|word| {
            !word.is_empty() && !word.contains(|letter: char| letter.is_ascii_digit())
        })
    }
}

/// `Ok` if the property holds; the detail is made only if not.
pub(crate) fn hold<D: fmt::Display>(
    holds: bool,
    judge: Judge,
    detail: impl FnOnce() -> D,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(judge, detail())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_failure_is_told_alike_whatever_its_numbers() {
        let held = |detail: &str| Violation::new(Judge::Conservation, detail);
        let one = held("member 1 still holds 1 inputs of the Raft side");
        assert!(one.is_like(&held("member 0 still holds 12 inputs of the Raft side")));
        assert!(!one.is_like(&held("member 1 still holds 1 watch streams")));
        assert!(!one.is_like(&Violation::new(Judge::Contract, &one.detail)));
        let told = held("after 7 somebody saw (3, 4), member 1 (3, 5)");
        assert!(told.is_like(&held("after 9 somebody saw (1, 1), member 2 (2, 1)")));
    }
}
