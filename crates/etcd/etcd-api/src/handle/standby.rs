//! Quorate's own request to a standby.

use quorate_etcd_kv::{
    RequestError,
    auth::{Access, AuthError, Privilege},
    standby::{StandbyCall, StandbyRequest, StandbyStatus},
};

use crate::{backend::ServerError, front::Front, standby::StandbyLayer};

/// Serves an operator's call. All but the status need the role `root`.
pub async fn call(front: &Front, request: StandbyRequest) -> Result<StandbyStatus, ServerError> {
    let refused = |why: &str| ServerError::Refused(why.to_owned());
    let layer = front.settings.layer::<dyn StandbyLayer>().cloned();
    let layer = layer.ok_or_else(|| match front.backend.layers() {
        Some(_) => refused("this member was built without the extension `standby`"),
        None => refused("a standby needs --consensus raft"),
    })?;
    let call = request.call.ok_or_else(|| refused("this call of a standby is not known"))?;
    let is_status = matches!(call, StandbyCall::Status(_));
    let wanted = |access: Access<'_>| {
        if is_status { access.privilege(Privilege::Monitoring) } else { access.root() }
    };
    front.confirm(Privilege::Monitoring).await?;
    front.permitted(wanted)?;
    let is_read = matches!(call, StandbyCall::Status(_) | StandbyCall::Probe(_));
    if !is_read {
        front.audit(format_args!("standby take-over"));
    }
    let status = layer.answer(call).await?;
    match front.permitted(wanted).map_err(ServerError::from) {
        Ok(_) => {}
        Err(error) if is_read => return Err(error),
        // A take-over that skips revisions ends every token, including its caller's.
        Err(ServerError::Request(RequestError::Auth(AuthError::InvalidToken))) => {}
        Err(error) => return Err(error.after_apply()),
    }
    Ok(status)
}
