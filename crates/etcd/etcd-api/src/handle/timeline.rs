//! Quorate's own request about the cluster's timeline.

use std::fmt::Debug;

use quorate_etcd_kv::{TimelineReply, TimelineRequest, auth::Privilege};

use crate::{
    backend::{ServerError, layers::LayerFuture},
    front::Front,
};

/// The part of the extension `backups` that answers `quorate.Timeline`.
pub trait TimelineLayer: Debug + Send + Sync {
    /// Serves a call that is permitted.
    fn answer(&self, request: TimelineRequest) -> LayerFuture<'_, TimelineReply>;
}

/// Serves an operator's call. A claim and a backup of the users need the role `root`.
pub(crate) async fn call(
    front: &Front,
    request: TimelineRequest,
) -> Result<TimelineReply, ServerError> {
    if request.claims || request.saves_users {
        front.confirm_root().await?;
    } else {
        front.confirm(Privilege::Monitoring).await?;
    }
    let Some(layer) = front.settings.layer::<dyn TimelineLayer>() else {
        let why = "this member was built without the extension `backups`";
        return Err(ServerError::Refused(why.to_owned()));
    };
    if request.claims {
        front.audit(format_args!("claim of the backups"));
    }
    layer.answer(request).await
}
