//! Quorate's own requests about builds and the feature level.

use quorate_etcd_proto::inspect::{UpgradeFinalizeRequest, UpgradeResponse, UpgradeStatusRequest};

use crate::{
    backend::{ServerError, layers::BackendLayers},
    front::Front,
};

/// Returns the feature level, and the build that every member runs.
///
/// # Errors
/// The state can't be read.
pub async fn status(
    front: &Front,
    _: UpgradeStatusRequest,
) -> Result<UpgradeResponse, ServerError> {
    let members = front.backend.builds().await;
    front.check_user()?;
    let level = front.look_up(&(), |front, ()| front.backend.reader().feature_level());
    let of_mode = front.backend.layers().and_then(BackendLayers::feature_level);
    let feature_level = of_mode.unwrap_or(level.await??).into();
    Ok(UpgradeResponse { header: Some(front.header()), feature_level, members })
}

/// Raises the feature level.
///
/// # Errors
/// Those of [`Backend::raise_level`](crate::backend::Backend::raise_level).
pub async fn finalize(
    front: &Front,
    request: UpgradeFinalizeRequest,
) -> Result<UpgradeResponse, ServerError> {
    front.audit(format_args!("feature level {}", request.feature_level));
    front.backend.raise_level(front.caller.as_ref(), request.feature_level).await?;
    status(front, UpgradeStatusRequest {}).await.map_err(ServerError::after_apply)
}
