//! The proposals that record a choice for `tikv-auth`, ahead of the change that a client asks for.

use std::sync::Arc;

use quorate_etcd_kv::{
    COMMAND_VERSION, Command, ReadError, TIKV_AUTH_SETTING,
    auth::{AuthChange, tikv_opt_out},
};

use crate::{backend::ServerError, front::Front};

/// Turns an unset `tikv-auth` on, if authentication is about to begin in a cluster with regions.
/// A repeated `auth enable` changes nothing, since it must not stop a running cluster's clients.
pub(super) async fn set_before_auth_enable(front: &Front) -> Result<(), ServerError> {
    let lacks_choice =
        || front.look_up(&(), |front, ()| front.backend.reader().lacks_tikv_auth_choice());
    if !lacks_choice().await?.map_err(ReadError::from)? {
        return Ok(());
    }
    // A member that lags would override an "off" that another member has just acknowledged.
    front.read_barrier().await?;
    let auth = Arc::clone(front.backend.reader().auth());
    if !auth.tenants().is_tikv_auth_unset()
        || auth.next_to_enable() != Some(AuthChange::Enable(true))
    {
        return Ok(());
    }
    if !auth.tenants().is_in_force() {
        return Err(ServerError::Refused(format!(
            "at this feature level, authentication would leave the keys of TiKV's API open: \
             upgrade all members, and first run `quorate ctl upgrade finalize {COMMAND_VERSION}`"
        )));
    }
    front.propose(AuthChange::TikvAuth(true).into()).await.map(drop)
}

/// Records that an operator turns `tikv-auth` off.
pub(super) async fn opt_out(front: &Front) -> Result<(), ServerError> {
    let setting = front.look_up(&(), |front, ()| front.backend.reader().setting(TIKV_AUTH_SETTING));
    let change = tikv_opt_out(setting.await??.version);
    front.propose(Command::Setting(change)).await.map(drop)
}
