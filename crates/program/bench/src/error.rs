//! Why a benchmark fails, by the stage at which it does.

/// What went wrong, in words for the user, with its sources.
type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a benchmark fails.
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
    /// A request of a [`TikvClient`](crate::TikvClient) failed.
    #[error(transparent)]
    Request(Cause),
}
