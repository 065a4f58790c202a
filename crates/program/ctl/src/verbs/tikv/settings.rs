//! `settings` and `region safe-point`.

use anyhow::Context;
use clap::{Args, Subcommand};
use quorate_cli_common::{CliError, flags::values};
use serde::Deserialize;
use serde_json::{Value, json};

use super::listing::PdListing;
use crate::{
    args::bad_arguments,
    client::{pd_http::PdHttp, session::Session},
};

const SETTINGS_HEAD: &[&str] = &["NAME", "VALUE"];
const SAFE_POINT_HEAD: &[&str] = &["SERVICE", "SAFE-POINT", "EXPIRES"];

/// `settings`
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    #[command(subcommand)]
    verb: Option<SettingsVerb>,
}

#[derive(Debug, Subcommand)]
enum SettingsVerb {
    /// Change a setting on all stores; a size is in bytes, and a rate of 0 means no limit
    Set { name: String, value: String },
}

#[derive(Deserialize)]
struct SettingRows {
    settings: Vec<SettingRow>,
}

#[derive(Deserialize)]
struct SettingRow {
    name: String,
    text: String,
}

/// Shows the cluster's settings, optionally after changing one.
pub(crate) async fn run(session: &Session, args: SettingsArgs) -> Result<(), CliError> {
    let change = args.verb.map(|SettingsVerb::Set { name, value }| change(&name, &value));
    let change = change.transpose()?;
    let pd = PdHttp::connect(session).await?;
    let json: Value = match change {
        Some(change) => pd.post("quorate/settings", &change).await?,
        None => pd.get("quorate/settings").await?,
    };
    let SettingRows { settings } = SettingRows::deserialize(&json).context("read the settings")?;
    let rows = settings.into_iter().map(|it| vec![it.name, it.text]).collect();
    session.show(&PdListing { head: SETTINGS_HEAD, rows, json })
}

/// Builds the request for a change. The route takes durations in milliseconds.
fn change(name: &str, text: &str) -> Result<Value, CliError> {
    let name = format!("tikv-{}", name.strip_prefix("tikv-").unwrap_or(name));
    let value = if name.ends_with("-time") {
        values::duration(text).map(|time| time.as_millis().try_into().unwrap_or(u64::MAX))
    } else {
        values::number::<u64>(text)
    };
    let value = value.map_err(|why| bad_arguments(format!("{text:?} for {name}: {why}")))?;
    Ok(json!({ "name": name, "value": value }))
}

/// `region safe-point`
#[derive(Debug, Args)]
pub(crate) struct SafePointArgs {
    #[command(subcommand)]
    verb: Option<SafePointVerb>,
}

#[derive(Debug, Subcommand)]
enum SafePointVerb {
    /// Release a service's safe point, so that the old versions that it kept are collected
    Release { service: String },
}

#[derive(Deserialize)]
struct SafePointRows {
    gc_safe_point: u64,
    service_gc_safe_points: Vec<ServiceRow>,
}

#[derive(Deserialize)]
struct ServiceRow {
    service_id: String,
    safe_point: u64,
    expired_at: i64,
}

/// Shows the cluster's and the services' safe points, optionally after releasing one.
pub(super) async fn safe_point(
    session: &Session,
    pd: &PdHttp,
    args: SafePointArgs,
) -> Result<(), CliError> {
    let json: Value = match args.verb {
        Some(SafePointVerb::Release { service }) => {
            pd.post("quorate/safe-points/release", &json!({ "service_id": service })).await?
        }
        None => pd.get("gc/safepoint").await?,
    };
    let points = SafePointRows::deserialize(&json).context("read the safe points")?;
    let own = vec!["(cluster)".to_owned(), points.gc_safe_point.to_string(), "never".to_owned()];
    let services = points.service_gc_safe_points.into_iter().map(|it| {
        let name = it.service_id.escape_debug().to_string();
        vec![name, it.safe_point.to_string(), it.expired_at.to_string()]
    });
    let rows = [own].into_iter().chain(services).collect();
    session.show(&PdListing { head: SAFE_POINT_HEAD, rows, json })
}
