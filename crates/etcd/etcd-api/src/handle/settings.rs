//! Quorate's own request about the cluster's settings.

use quorate_etcd_kv::{
    COMPACTION_SETTING, Command, FEATURE_LEVEL_PROMISES, QUOTA_SETTING, Setting, SettingChange,
    SettingRequest, auth::Privilege,
};

use crate::{backend::ServerError, front::Front};

/// Reads a setting, after the request's change if it has one. A change needs the role `root`.
///
/// # Errors
/// The feature level is too low, the change is beyond a limit, and those of a proposal.
pub async fn call(front: &Front, request: SettingRequest) -> Result<Setting, ServerError> {
    match request.replace {
        Some(_) => front.confirm_root().await?,
        None => front.confirm(Privilege::Monitoring).await?,
    }
    if let SettingRequest { name, replace: Some(Setting { value, .. }) } = &request {
        if [QUOTA_SETTING, COMPACTION_SETTING].contains(&&**name) {
            let text = String::from_utf8_lossy(value);
            front.audit(format_args!("setting {name:?} to {:.64}", format!("{text:?}")));
        } else {
            front.audit(format_args!("setting {name:?}"));
        }
    }
    let layers = front.backend.layers();
    if let Some(own) = layers.and_then(|it| it.member_setting(front.caller.as_ref(), &request)) {
        return own.await;
    }
    let SettingRequest { name, replace } = request;
    let level = front.look_up(&(), |front, ()| front.backend.reader().feature_level());
    if level.await?? < FEATURE_LEVEL_PROMISES {
        return Err(ServerError::Refused(format!(
            "the cluster keeps this setting from feature level {FEATURE_LEVEL_PROMISES} on: see \
             `quorate ctl upgrade status`"
        )));
    }
    if let Some(Setting { version, value }) = replace {
        let change = SettingChange { name: name.clone(), version, value };
        if !change.fits() {
            return Err(ServerError::RequestTooLarge);
        }
        front.propose(Command::Setting(change)).await?;
    }
    let setting = front.look_up(&name, |front, name| front.backend.reader().setting(name));
    Ok(setting.await??)
}
