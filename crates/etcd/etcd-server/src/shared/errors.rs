//! Maps the host's errors to those that etcd's clients see.

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Reply;
use quorate_host::Error;
use quorate_node::ProposeError;

use super::Answered;

/// The client's error for a failed request to a group.
pub(crate) fn server_error(error: Error) -> ServerError {
    match error {
        Error::Refused(error) => refusal(error),
        Error::Stopped => ServerError::Stopped,
        // `Error` is non-exhaustive.
        Error::Exists | _ => ServerError::Internal(error.to_string()),
    }
}

fn refusal(error: ProposeError) -> ServerError {
    match error {
        ProposeError::Overloaded => ServerError::TooManyRequests,
        ProposeError::NoLeader => ServerError::NoLeader,
        ProposeError::NotLeader => ServerError::NotLeader,
        ProposeError::LeaderLost => ServerError::TimeoutDueToLeaderFail,
        ProposeError::Superseded => ServerError::LeaderChanged,
        ProposeError::Timeout => ServerError::Timeout,
        // `ProposeError` is non-exhaustive.
        ProposeError::Faulted | _ => ServerError::Internal(error.to_string()),
    }
}

/// The client's result for a proposal.
pub(crate) fn reply(outcome: Result<Answered, Error>) -> Result<Reply, ServerError> {
    outcome.map_err(server_error)?.map_err(Into::into)
}
