//! The failures of a benchmark, by stage.

/// A message for the user, with its sources.
type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a benchmark fails.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A load or cluster on the command line is invalid. Nothing was run.
    #[error(transparent)]
    Usage(Cause),
    /// This machine's disk or loopback could not be measured.
    #[error(transparent)]
    Floor(Cause),
    /// A run failed or was interrupted, or its keys could not be removed.
    #[error(transparent)]
    Run(Cause),
}
