//! The verbs of a standby.

mod status;
mod takeover;

use clap::Subcommand;
use quorate_cli_common::CliError;
use quorate_etcd_kv::standby::{StandbyCall, StandbyRequest, StandbyStatus, StatusCall};

use crate::client::session::Session;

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
    /// Undo a take-over, until the first write
    GoBack(takeover::GoBackArgs),
}

/// Runs a verb of `standby`.
pub(crate) async fn run(session: &Session, verb: StandbyVerb) -> Result<(), CliError> {
    match verb {
        StandbyVerb::TakeOver(args) => Box::pin(takeover::take_over(session, args)).await,
        StandbyVerb::GoBack(args) => Box::pin(takeover::go_back(session, args)).await,
        StandbyVerb::Status { compare } => {
            let status = call(session, StandbyCall::Status(StatusCall { compare })).await?;
            status::show(session, status, compare)
        }
    }
}

/// Makes a call at any member of the standby.
pub(crate) async fn call(session: &Session, call: StandbyCall) -> Result<StandbyStatus, CliError> {
    Ok(session.unary(&StandbyRequest { call: Some(call) }).await?)
}
