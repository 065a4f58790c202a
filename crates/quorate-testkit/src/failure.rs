//! The properties that are checked, and the report of a violation.

use std::fmt;

use crate::{draft::Draft, story::Story};

/// A property that a replicated state machine and its cluster must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// The same commands give the same answers and the same snapshot on every member. If they do
    /// not, look for a clock, random numbers, or the iteration order of a `HashMap`.
    Deterministic,
    /// Restoring a snapshot reproduces the original state: it gives the same snapshot, and the same
    /// answers to later commands. A typed state must also pass a member's read-back.
    RoundTrip,
    /// Answers and reads match a single state machine that executes the operations in sequence,
    /// each between its request and its reply.
    Linearizable,
    /// An acknowledged command stays in the log, at its index, and is applied exactly once.
    Durable,
    /// After the last fault every member answers again, all reach the same state, and every move
    /// and removal ends.
    Progress,
    /// No command, snapshot or crash makes a member panic or stop with an error.
    Survives,
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deterministic => {
                "the same commands give the same answers and the same snapshot \
                 (does the state machine use a clock, random numbers or a HashMap's order?)"
            }
            Self::RoundTrip => "restoring a snapshot gives the state that was saved",
            Self::Linearizable => "answers and reads are linearizable",
            Self::Durable => "acknowledged commands keep their index and are applied once",
            Self::Progress => "after the last fault every member answers again",
            Self::Survives => "no command, snapshot or crash makes a member panic or fail",
        })
    }
}

/// A promise that a run broke.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Breach {
    pub(crate) promise: Promise,
    /// The observed and the expected behaviour.
    pub(crate) evidence: String,
}

impl Breach {
    pub(crate) fn new(promise: Promise, evidence: impl Into<String>) -> Self {
        Self { promise, evidence: evidence.into() }
    }

    /// Names the group in whose history it was found, unless that is the first.
    pub(crate) fn of_group(self, group: u64) -> Self {
        if group == 0 {
            return self;
        }
        Self::new(self.promise, format!("In group {group}: {}", self.evidence))
    }
}

/// A run that broke a promise, after shrinking.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed that determines the run.
    pub seed: u64,
    /// The promise that was broken.
    pub promise: Promise,
    /// The observed and the expected behaviour.
    pub evidence: String,
    pub(crate) whole: Draft,
    pub(crate) cut: Draft,
    pub(crate) story: Story,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, promise, evidence, whole, cut, story } = self;
        writeln!(f, "seed {seed} breaks a promise: {promise}\n\n{evidence}\n")?;
        writeln!(f, "Shrunk to {cut}; the original run had {whole}.\n")?;
        writeln!(f, "{story}")?;
        write!(f, "To repeat this run, set the seeds of this test to `{seed}..{}`", seed + 1)
    }
}

impl std::error::Error for Failure {}
