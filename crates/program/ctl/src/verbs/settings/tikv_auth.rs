//! The setting `tikv-auth`, which the key space stores with the users.

use quorate_cli_common::CliError;
use quorate_duties::SettingOrigin;
use quorate_etcd_proto::inspect::{TenantsRequest, tenant_change::Change};

use super::SettingRow;
use crate::{args::bad_arguments, client::session::Session, verbs::auth::quota};

pub(super) const NAME: &str = "tikv-auth";

/// `None` if the member is of an earlier release, or does not tell this caller.
pub(super) async fn row(session: &Session) -> Option<SettingRow> {
    let request = TenantsRequest { serializable: true };
    let is_on = session.connect().await.ok()?.unary(&request).await.ok()?.tikv_auth;
    let text = if is_on { "on" } else { "off" }.to_owned();
    Some(SettingRow {
        name: NAME.to_owned(),
        value: None,
        text,
        from: SettingOrigin::Cluster,
        flag: None,
    })
}

pub(super) async fn change(session: &Session, value: Option<&str>) -> Result<(), CliError> {
    let is_on = match value {
        Some("on") => true,
        Some("off") => false,
        Some(_) | None => {
            return Err(bad_arguments("run `quorate ctl settings set tikv-auth` with on or off"));
        }
    };
    let channel = session.connect().await?;
    quota::change(&channel, Change::TikvAuth(is_on)).await.map(drop)
}
