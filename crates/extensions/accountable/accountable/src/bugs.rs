//! The bugs that the simulator injects, to show that it detects them. No server can set one.

/// A rule of certified commits that a simulated member leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountBug {
    /// It serves entries that have no certificate.
    ServesUncertified,
    /// It takes half of the voters, rounded down, for a majority.
    CountsMinority,
    /// It counts a statement whose signer claims to have had a snapshot just now.
    CountsAnyPromise,
    /// It acknowledges a leader that shows no votes.
    SkipsElection,
    /// It signs a log that was replaced while it was down.
    SignsReplacedLog,
    /// It promises that a snapshot continues its earlier log.
    ForgetsSnapshot,
}

impl AccountBug {
    /// Whether this is the chosen bug, in a build that has the bugs.
    pub(crate) fn is(self, chosen: Option<Self>) -> bool {
        quorate_probe::injected!(chosen == Some(self))
    }
}
