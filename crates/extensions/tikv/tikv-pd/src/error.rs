//! The errors of requests to placement.

use quorate_tikv_store::RegionError;
use serde::{Deserialize, Serialize};

/// The error of a request to placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PdError {
    /// The request is wrong, or can't be carried out. Repeating it won't help.
    #[error("{0}")]
    Invalid(String),
    /// There was no answer in time. The request may have taken effect, and may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// The store is not running.
    #[error("the store is not running")]
    Stopped,
}

impl From<RegionError> for PdError {
    fn from(error: RegionError) -> Self {
        if matches!(error, RegionError::Invalid(_) | RegionError::TooLarge(_)) {
            Self::Invalid(error.to_string())
        } else {
            Self::Unavailable(error.to_string())
        }
    }
}
