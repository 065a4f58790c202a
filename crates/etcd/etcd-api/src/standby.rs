//! The interface between etcd's API and the follower of a standby.

use std::{fmt::Debug, pin::Pin, sync::Arc};

use quorate_etcd_kv::standby::{StandbyCall, StandbyStatus};

use crate::backend::ServerError;

/// The future of a [`StandbyLayer`]'s answer.
pub type StandbyAnswer = Pin<Box<dyn Future<Output = Result<StandbyStatus, ServerError>> + Send>>;

/// The follower of a standby, which answers `quorate.Standby`.
pub trait StandbyLayer: Debug + Send + Sync {
    /// Answers a call whose caller has the `root` role.
    fn answer(self: Arc<Self>, call: StandbyCall) -> StandbyAnswer;
}
