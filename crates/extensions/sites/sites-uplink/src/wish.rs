//! Consistency levels and sessions as the metadata of a call.

use quorate_etcd_api::{backend::ServerError, sites::LevelMetadata};
use quorate_sites::{
    Consistency, ConsistencyError, LEVEL_HEADER, Receipt, SESSION_HEADER, STALENESS_HEADER,
    SessionToken,
};
use tonic::Code;

/// The consistency levels that a request asks for.
pub(crate) struct ConsistencyWish<'a> {
    /// In the order in which they are tried; at least one.
    pub(crate) levels: Vec<Consistency>,
    /// The token of what the session has seen.
    pub(crate) session: SessionToken,
    metadata: &'a LevelMetadata,
}

impl<'a> ConsistencyWish<'a> {
    pub(crate) fn of(metadata: &'a LevelMetadata) -> Result<Self, ServerError> {
        let levels = Consistency::list(&metadata.get(LEVEL_HEADER)).map_err(|it| unmet(&it))?;
        let session = metadata.get(SESSION_HEADER).parse().map_err(|it| unmet(&it))?;
        Ok(Self { levels, session, metadata })
    }

    /// Sets the reply's metadata.
    pub(crate) fn answer(&self, receipt: Receipt, session: &SessionToken) {
        let staleness = receipt.staleness_ms.map_or("unknown".to_owned(), |ms| ms.to_string());
        self.metadata.set_reply(LEVEL_HEADER, receipt.level.to_string());
        self.metadata.set_reply(STALENESS_HEADER, staleness);
        self.metadata.set_reply(SESSION_HEADER, session.to_string());
    }
}

/// The error for a level that cannot be met.
pub(crate) fn unmet(error: &ConsistencyError) -> ServerError {
    let code = match error {
        ConsistencyError::Refused(refusal) => return ServerError::Request((*refusal).into()),
        ConsistencyError::OwnedBySite { .. } => Code::FailedPrecondition,
        ConsistencyError::TooStale(_) => Code::Unavailable,
        ConsistencyError::Malformed(_) => Code::InvalidArgument,
    };
    ServerError::Sites(code, error.to_string())
}
