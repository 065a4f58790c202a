//! `region safe-point`.

use anyhow::Context;
use clap::{Args, Subcommand};
use quorate_cli_common::CliError;
use quorate_ctl::{
    client::{pd_http::PdHttp, session::Session},
    print::PdListing,
};
use serde::Deserialize;
use serde_json::{Value, json};

const SAFE_POINT_HEAD: &[&str] = &["SERVICE", "SAFE-POINT", "EXPIRES"];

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
    /// Resume garbage collection by tikv-gc-life-time, after a client has taken control of the safe
    /// point
    Resume,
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

/// Shows the cluster's and the services' safe points, optionally after a change.
pub(crate) async fn run(
    session: &Session,
    pd: &PdHttp,
    args: SafePointArgs,
) -> Result<(), CliError> {
    let json: Value = match args.verb {
        Some(SafePointVerb::Release { service }) => {
            pd.post("quorate/safe-points/release", &json!({ "service_id": service })).await?
        }
        Some(SafePointVerb::Resume) => pd.post("quorate/safe-points/resume", &Value::Null).await?,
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
