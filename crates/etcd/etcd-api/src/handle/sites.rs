//! Quorate's own request about sites, whose content only the layer decodes.

use quorate_rpc::grpc::{CallReply, Segments};

use crate::{
    backend::ServerError,
    front::Front,
    sites::{AdminMessage, NO_LAYER},
};

/// Serves the request of an operator with the `root` role.
pub(crate) async fn admin(front: &Front, request: AdminMessage) -> Result<CallReply, ServerError> {
    let layer = front.settings.sites.as_ref().ok_or(NO_LAYER)?;
    match layer.describe_order(&request) {
        Some(change) => front.audit(format_args!("site {change}")),
        None => front.confirm_root().await?,
    }
    let reply = layer.admin(front.caller.clone(), request).await?;
    let mut framed = Segments::default();
    framed.push_prefix(reply.len());
    framed.push_shared(&reply);
    Ok(CallReply::framed(framed))
}
