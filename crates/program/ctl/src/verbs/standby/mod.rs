//! The verbs of a standby.

mod status;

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
}

/// Runs a verb of `standby`.
pub(crate) async fn run(session: &Session, verb: StandbyVerb) -> Result<(), CliError> {
    match verb {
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
