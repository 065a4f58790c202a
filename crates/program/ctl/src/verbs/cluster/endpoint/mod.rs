//! `endpoint health`, `status` and `hashkv`, as in etcdctl, and Quorate's own `invariants`,
//! `network` and `security`.

mod answers;
mod invariants;
pub(crate) mod network;
mod security;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quorate_cli_common::{CliError, go, output};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest, RangeRequest,
    StatusRequest, StatusResponse, alarm_request::AlarmAction,
};

use crate::{
    args::coded,
    client::session::{CallError, Session},
    exit,
};
use answers::{EndpointResponse, Hashes, Health, Healths, Statuses};

/// `endpoint`
#[derive(Clone, Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Use all endpoints from the cluster member list
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    verb: EndpointVerb,
}

#[derive(Clone, Debug, Subcommand)]
enum EndpointVerb {
    /// Check the health of each endpoint
    Health,
    /// Print the status of each endpoint
    Status,
    /// Print the hash of each endpoint's key-value history
    Hashkv(HashKvArgs),
    /// Check Raft's invariants across the endpoints' terms, votes, logs and states (Quorate only)
    Invariants,
    /// Show each peer link's round-trip time, jitter, late pings and phi, the failure detector's
    /// score (Quorate only)
    Network,
    /// Show whether each link's key exchange, certificate and evidence are post-quantum (Quorate
    /// only)
    Security,
}

#[derive(Clone, Debug, Args)]
struct HashKvArgs {
    /// Maximum revision to hash (default: latest revision)
    #[arg(long, default_value_t = 0)]
    rev: i64,
}

/// Runs a verb of `endpoint`.
pub(crate) async fn run(session: &Session, args: EndpointArgs) -> Result<(), CliError> {
    // Diagnostics matter most when there is no leader, and a linearizable list needs one.
    let is_diagnostic = matches!(
        args.verb,
        EndpointVerb::Invariants | EndpointVerb::Network | EndpointVerb::Security
    );
    let endpoints = if args.cluster {
        let members = members(session, !is_diagnostic).await;
        members.map_err(|failure| if is_diagnostic { as_unknown(failure) } else { failure })?
    } else {
        session.endpoints()
    };
    match args.verb {
        EndpointVerb::Health => health(session, endpoints).await,
        EndpointVerb::Status => status(session, endpoints).await,
        EndpointVerb::Invariants => invariants::run(session, endpoints).await,
        EndpointVerb::Network => network::run(session, endpoints).await,
        EndpointVerb::Security => security::run(session, endpoints).await,
        EndpointVerb::Hashkv(args) => hash_kv(session, endpoints, args.rev).await,
    }
}

/// Changes the exit code to "unknown", since 1 would mean that an invariant is broken.
fn as_unknown(failure: CliError) -> CliError {
    match failure {
        CliError::Failed(error) => coded(exit::UNKNOWN, format!("{error:#}")),
        CliError::Coded(_, text) => coded(exit::UNKNOWN, text),
        CliError::Usage(_) | CliError::Silent(_) => failure,
    }
}

/// The client URLs that the members advertise.
pub(crate) async fn members(
    session: &Session,
    linearizable: bool,
) -> Result<Vec<String>, CliError> {
    let request = MemberListRequest { linearizable };
    let list = session.unary(&request).await?;
    Ok(list.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

async fn health(session: &Session, endpoints: Vec<String>) -> Result<(), CliError> {
    let mut healths = Vec::new();
    for endpoint in endpoints {
        let began = Instant::now();
        let outcome = check(session, &endpoint).await;
        let took = began.elapsed();
        healths.push(Health { endpoint, took, error: outcome.err() });
    }
    let healths = Healths(healths);
    session.show(&healths)?;
    if let Some(error) = healths.0.iter().find_map(|health| health.error.as_ref()) {
        output::advise(error);
        return Err(coded(1, "unhealthy cluster"));
    }
    Ok(())
}

/// A healthy member answers a linearizable read, and no alarm is raised.
async fn check(session: &Session, endpoint: &str) -> Result<(), String> {
    let ask = async {
        let channel = session.connect_to(endpoint).await?;
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        // As in etcdctl, "permission denied" counts as healthy.
        match channel.unary(&request).await {
            Err(error) if error.cause != Cause::Etcd(EtcdError::PermissionDenied) => {
                return Err(error);
            }
            _ => {}
        }
        let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
        channel.unary(&request).await
    };
    let alarms = ask.await.map_err(|error: CallError| error.text)?.alarms;
    if alarms.is_empty() {
        return Ok(());
    }
    let names = alarms.iter().map(|alarm| match alarm.alarm() {
        AlarmType::Nospace => "NOSPACE ",
        AlarmType::Corrupt => "CORRUPT ",
        AlarmType::None => "UNKNOWN ",
    });
    Err(format!("Active Alarm(s): {}", names.collect::<String>()))
}

async fn status(session: &Session, endpoints: Vec<String>) -> Result<(), CliError> {
    let mut asked: Vec<EndpointResponse<StatusResponse>> = Vec::new();
    let count = endpoints.len();
    for endpoint in endpoints {
        match status_of(session, &endpoint).await {
            Ok(answer) => asked.push(EndpointResponse { endpoint, answer }),
            Err(CallError { text, .. }) => {
                output::complain(format_args!(
                    "Failed to get the status of endpoint {endpoint} ({text})"
                ));
                output::advise(&text);
            }
        }
    }
    let complete = asked.len() == count;
    session.show(&Statuses(asked))?;
    if complete { Ok(()) } else { Err(CliError::Silent(1)) }
}

async fn status_of(session: &Session, endpoint: &str) -> Result<StatusResponse, CallError> {
    let client = session.connect_to(endpoint).await?;
    client.unary(&StatusRequest {}).await
}

async fn hash_kv(session: &Session, endpoints: Vec<String>, revision: i64) -> Result<(), CliError> {
    let mut asked: Vec<EndpointResponse<HashKvResponse>> = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints {
        match hash_of(session, &endpoint, revision).await {
            Ok(answer) => asked.push(EndpointResponse { endpoint, answer }),
            Err(error) => {
                output::complain(format_args!(
                    "Failed to get the hash of endpoint {endpoint} ({})",
                    error.text
                ));
                last_error = Some(error);
            }
        }
    }
    session.show(&Hashes(asked))?;
    last_error.map_or(Ok(()), |error| Err(error.into()))
}

async fn hash_of(
    session: &Session,
    endpoint: &str,
    revision: i64,
) -> Result<HashKvResponse, CallError> {
    let client = session.connect_to(endpoint).await?;
    client.unary(&HashKvRequest { revision }).await
}

impl Health {
    /// The response time, formatted as in Go.
    fn took(&self) -> String {
        let took: Duration = self.took;
        go::duration(took)
    }
}
