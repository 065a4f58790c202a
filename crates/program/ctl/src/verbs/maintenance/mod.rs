//! Maintenance: `defrag` and `downgrade` here, and the verbs `alarm`, `check` and [`snapshot`].

pub(super) mod alarm;
pub(super) mod check;
pub mod snapshot;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use prost::Message;
use quorate_cli_common::{
    CliError, go, output,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_client::Cause;
use quorate_etcd_proto::etcdserverpb::{
    DefragmentRequest, DowngradeRequest, DowngradeResponse, downgrade_request::DowngradeAction,
};
use serde::Serialize;

use super::cluster::endpoint;
use crate::{
    Program,
    args::bad_arguments,
    client::{
        channel::Channel,
        metrics::Metrics,
        session::{CallError, Session},
    },
    print::{Answer, Lines, json},
};

/// The interval between polls of a defragmenting member.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// `defrag`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct DefragArgs {
    /// Use all endpoints from the cluster member list
    #[arg(long)]
    cluster: bool,
}

/// Defragments the endpoints one by one.
pub(crate) async fn defrag(session: &Session, args: DefragArgs) -> Result<(), CliError> {
    let endpoints =
        if args.cluster { endpoint::members(session, true).await? } else { session.endpoints() };
    let mut outcome = Ok(());
    for endpoint in endpoints {
        let began = Instant::now();
        let done = defragment(session, &endpoint).await;
        let member = format!("etcd member[{endpoint}]. took {}", go::duration(began.elapsed()));
        match done {
            Ok(()) => output::line(format_args!("Finished defragmenting {member}"))?,
            Err(error) => {
                output::complain(format_args!("Failed to defragment {member}. ({})", error.text));
                advise(session, &error);
                outcome = Err(CliError::Silent(1));
            }
        }
    }
    outcome
}

/// Prints advice for an error. The usual advice for a timeout is about writes, so it is replaced.
fn advise(session: &Session, error: &CallError) {
    if error.cause != Cause::Deadline {
        output::advise(&error.text);
    } else if session.program == Program::Quorate {
        output::complain(
            "A member that has started keeps defragmenting. To wait for it, give a longer --command-timeout, such as 10m.",
        );
    }
}

/// Defragments one endpoint.
pub(crate) async fn defragment(session: &Session, endpoint: &str) -> Result<(), CallError> {
    let channel = session.connect_to(endpoint).await?;

    let progress = ProgressReporter::begin("defragment", ProgressUnit::Bytes, None);
    let outcome = tokio::select! {
        answer = channel.unary(&DefragmentRequest {}) => answer.map(drop),
        never = follow(session, endpoint, &channel, &progress), if progress.is_shown() => match never {},
    };
    progress.end(outcome)
}

/// Polls the member's metrics for the bytes copied. etcd has no such metric.
async fn follow(
    session: &Session,
    endpoint: &str,
    channel: &Channel,
    progress: &ProgressReporter,
) -> Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let page = Metrics::fetch(session, endpoint, channel.clone()).await.unwrap_or_default();
        let copied_bytes = page.count("quorate_defrag_copied_bytes", "");
        let in_use_bytes = page.count("etcd_mvcc_db_total_size_in_use_in_bytes", "");
        if let (Some(copied_bytes @ 1..), Some(in_use_bytes)) = (copied_bytes, in_use_bytes) {
            progress.set(copied_bytes, in_use_bytes);
        }
    }
}

/// `downgrade`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DowngradeVerb {
    /// Check whether the cluster can be downgraded to a version
    Validate(TargetArgs),
    /// Start a downgrade to a version
    Enable(TargetArgs),
    /// Cancel the downgrade
    Cancel,
}

/// The target of a downgrade.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// The version, such as 3.6
    arguments: Vec<String>,
}

impl TargetArgs {
    fn version(&self) -> Result<String, CliError> {
        match &self.arguments[..] {
            [] => Err(bad_arguments("TARGET_VERSION not provided")),
            [version] if version.is_empty() => Err(bad_arguments("target version not provided")),
            [version] => Ok(version.clone()),
            _ => Err(bad_arguments("too many arguments")),
        }
    }
}

/// Runs a verb of `downgrade`.
pub(crate) async fn downgrade(session: &Session, verb: DowngradeVerb) -> Result<(), CliError> {
    let (action, version) = match verb {
        DowngradeVerb::Validate(target) => (DowngradeAction::Validate, target.version()?),
        DowngradeVerb::Enable(target) => (DowngradeAction::Enable, target.version()?),
        DowngradeVerb::Cancel => (DowngradeAction::Cancel, String::new()),
    };
    let request = DowngradeRequest { action: action.into(), version };
    session.show(&Downgrade { action, answer: session.unary(&request).await? })
}

struct Downgrade {
    action: DowngradeAction,
    answer: DowngradeResponse,
}

impl Answer for Downgrade {
    fn simple(&self, out: &mut Lines) {
        let action = self.action.as_str_name().to_lowercase();
        let version = &self.answer.version;
        out.line(format_args!("Downgrade {action} success, cluster version {version}"));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.answer.header.as_ref());
        out.quoted("Version", self.answer.version.as_bytes());
    }

    fn json(&self) -> impl Serialize {
        let own = BTreeMap::from([("version", &self.answer.version)]);
        json::with_header(self.answer.header.as_ref(), own)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}
