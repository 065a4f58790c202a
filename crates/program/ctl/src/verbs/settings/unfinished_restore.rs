//! The setting that a restore leaves, whose reset gives up the regions that are not loaded yet.

use anyhow::anyhow;
use quorate_cli_common::CliError;
use quorate_etcd_kv::{Setting, SettingRequest, UNFINISHED_RESTORE_SETTING, UnfinishedRestore};

use super::safety;
use crate::{
    args::bad_arguments,
    client::session::{CallError, Session},
    print::Done,
};

const RISK: &str = "TiKV's clients would be let in, although the backup's regions are missing";

/// `settings reset unfinished-restore`
pub(super) async fn change(
    session: &Session,
    value: Option<&str>,
    is_forced: bool,
) -> Result<(), CliError> {
    if value.is_some() {
        return Err(bad_arguments("only a restore sets it: use `quorate ctl settings reset`"));
    }
    safety::confirm(read(session).await?.loader.map(|_| RISK), is_forced)?;
    let text = if clear_loader(session).await?.awaits_members {
        "No regions are awaited. Clients are let in once a majority of the members has joined."
    } else {
        "No regions are awaited, and clients are let in."
    };
    session.show(&Done { text: text.to_owned(), header: None })
}

/// The steps that the cluster's restore has yet to take.
pub async fn read(session: &Session) -> Result<UnfinishedRestore, CallError> {
    Ok(UnfinishedRestore::of(&call(session, None).await?.value))
}

/// Has the cluster wait for its regions no longer, and returns the steps that are left.
pub async fn clear_loader(session: &Session) -> Result<UnfinishedRestore, CliError> {
    let mut stored = call(session, None).await?;
    let before = UnfinishedRestore::of(&stored.value);
    if before.loader.is_some() {
        let value = before.without_loader().to_setting();
        stored = call(session, Some(Setting { value, ..stored })).await?;
    }
    let after = UnfinishedRestore::of(&stored.value);
    if after.loader.is_some() {
        return Err(anyhow!("the cluster still waits for its regions: try again").into());
    }
    Ok(after)
}

async fn call(session: &Session, replace: Option<Setting>) -> Result<Setting, CallError> {
    let request = SettingRequest { name: UNFINISHED_RESTORE_SETTING.to_owned(), replace };
    session.connect().await?.unary(&request).await
}
