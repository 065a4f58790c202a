//! The verbs of a standby.

mod status;
mod takeover;

use std::time::Duration;

use clap::Subcommand;
use quorate_cli_common::CliError;
use quorate_ctl::client::{
    rpc::NO_TIMEOUT,
    session::{CallError, Session},
};
use quorate_etcd_client::Cause;
use quorate_etcd_kv::standby::{StandbyCall, StandbyRequest, StandbyStatus, StatusCall};

/// `standby`
#[derive(Debug, Subcommand)]
pub(crate) enum StandbyVerb {
    /// Show a standby's phase, its lag, and its agreement with each member of its source
    Status {
        /// Compare hashes now, and fail unless every member of the source agrees
        #[arg(long)]
        compare: bool,
    },
    /// Fence and stop the source, and serve in its place; repeat it to resume
    TakeOver(takeover::TakeOverArgs),
    /// Undo a take-over; this is possible only until the first write
    GoBack(takeover::GoBackArgs),
}

/// Runs a verb of `standby`.
pub(crate) async fn run(session: &Session, verb: StandbyVerb) -> Result<(), CliError> {
    match verb {
        StandbyVerb::TakeOver(args) => Box::pin(takeover::take_over(session, args)).await,
        StandbyVerb::GoBack(args) => Box::pin(takeover::go_back(session, args)).await,
        StandbyVerb::Status { compare } => {
            // Hashing takes as long as the history is; the member limits the wait for its source.
            let timeout = if compare { NO_TIMEOUT } else { session.global.command_timeout };
            status::show(session, ask(session, compare, timeout).await?, compare)
        }
    }
}

/// Asks for the status. The default endpoint is often the source's.
async fn ask(
    session: &Session,
    compare: bool,
    timeout: Duration,
) -> Result<StandbyStatus, CallError> {
    let request = StandbyRequest { call: Some(StandbyCall::Status(StatusCall { compare })) };
    session.connect().await?.unary_within(timeout, &request).await.map_err(|mut error| {
        if matches!(error.cause, Cause::Unimplemented) {
            error.text.push_str(": --endpoints must name the standby, and not its source");
        }
        error
    })
}
