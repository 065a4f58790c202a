//! `move-leader`: transfers leadership to another member.

use clap::Args;
use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_proto::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse, StatusRequest};
use serde::Serialize;

use super::member_id;
use crate::{
    args::bad_arguments,
    client::{
        channel::Channel,
        session::{CallError, Session},
    },
    print::{Answer, Lines},
};

/// `move-leader`
#[derive(Clone, Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// The new leader's ID in hexadecimal, or its name
    arguments: Vec<String>,
}

/// Finds the leader among the endpoints, and asks it to transfer leadership.
///
/// # Errors
/// No endpoint is the leader's, or the leader returns an error.
pub(crate) async fn run(session: &Session, args: &MoveLeaderArgs) -> Result<(), CliError> {
    let [target] = args.arguments.as_slice() else {
        return Err(bad_arguments("move-leader command needs 1 argument"));
    };
    let to = member_id::resolve(session, target).await?;
    let (channel, from) = leader(session).await?;
    channel.unary(&MoveLeaderRequest { target_id: to }).await?;
    session.show(&Moved { from, to })
}

/// A connection to the leader, and its id.
async fn leader(session: &Session) -> Result<(Channel, u64), CliError> {
    let mut problems = Vec::new();
    for endpoint in session.endpoints() {
        match member_and_leader(session, &endpoint).await {
            Ok((channel, member, leader)) if member == leader => return Ok((channel, leader)),
            Ok(_) => {}
            Err(error) => problems.push(format!("; no answer: {}", error.text)),
        }
    }
    let endpoints = session.endpoints().join(" ");
    let problems = problems.concat();
    Err(bad_arguments(format!("no leader endpoint given at [{endpoints}]{problems}")))
}

/// Connects to an endpoint. Returns the channel, the member's id and its leader's id.
async fn member_and_leader(
    session: &Session,
    endpoint: &str,
) -> Result<(Channel, u64, u64), CallError> {
    let channel = session.connect_to(endpoint).await?;
    let status = channel.unary(&StatusRequest {}).await?;
    Ok((channel, status.header.unwrap_or_default().member_id, status.leader))
}

/// The old and the new leader.
struct Moved {
    from: u64,
    to: u64,
}

impl Answer for Moved {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("Leadership transferred from {:x} to {:x}", self.from, self.to));
    }

    fn fields(&self, out: &mut Lines) {
        out.id("From", self.from);
        out.id("To", self.to);
    }

    /// The response is empty, as in etcd.
    fn json(&self) -> impl Serialize {
        Empty {}
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(MoveLeaderResponse::default().encode_to_vec())
    }
}

#[derive(Serialize)]
struct Empty {}
