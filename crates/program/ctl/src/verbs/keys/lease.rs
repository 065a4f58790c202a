//! `lease grant revoke timetolive list keep-alive`.

use std::time::{Duration, Instant};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::{Args, Subcommand};
use prost::Message;
use quorate_cli_common::{CliError, output};
use quorate_etcd_client::Responses;
use quorate_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    args::{bad_arguments, coded, exactly, lease_id, no_number},
    client::session::{CallError, RESUME_PAUSE, Session, within},
    exit,
    print::{Answer, Done, Lines, json},
};

/// `lease`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LeaseVerb {
    /// Create a lease
    Grant(IdArgs),
    /// Revoke a lease
    Revoke(IdArgs),
    /// Show a lease's remaining TTL
    Timetolive(TimeToLiveArgs),
    /// List all active leases
    List,
    /// Keep renewing a lease
    KeepAlive(KeepAliveArgs),
}

/// One argument: a lease, or a time to live.
#[derive(Clone, Debug, Args)]
pub(crate) struct IdArgs {
    /// TTL in seconds for grant; lease ID in hexadecimal for revoke
    arguments: Vec<String>,
}

/// `lease timetolive`
#[derive(Clone, Debug, Args)]
pub(crate) struct TimeToLiveArgs {
    /// Lease ID in hexadecimal
    arguments: Vec<String>,
    /// Also list the keys attached to the lease
    #[arg(long)]
    keys: bool,
}

/// `lease keep-alive`
#[derive(Clone, Debug, Args)]
pub(crate) struct KeepAliveArgs {
    /// Lease ID in hexadecimal
    arguments: Vec<String>,
    /// Renew once and exit
    #[arg(long)]
    once: bool,
}

/// Runs a verb of `lease`.
pub(crate) async fn run(session: &Session, verb: LeaseVerb) -> Result<(), CliError> {
    match verb {
        LeaseVerb::Grant(args) => grant(session, args.arguments).await,
        LeaseVerb::Revoke(args) => revoke(session, args.arguments).await,
        LeaseVerb::Timetolive(args) => time_to_live(session, &args).await,
        LeaseVerb::List => list(session).await,
        LeaseVerb::KeepAlive(args) => keep_alive(session, &args).await,
    }
}

async fn grant(session: &Session, arguments: Vec<String>) -> Result<(), CliError> {
    let [ttl] = &exactly(arguments, "lease grant command needs TTL argument")?;
    let ttl = ttl.parse().map_err(|_| {
        bad_arguments(format!(
            "bad TTL ({})",
            no_number("ParseInt", ttl, "a whole number of seconds")
        ))
    })?;
    let client = session.connect().await?;
    let request = LeaseGrantRequest { ttl, id: 0 };
    let answer = client
        .unary(&request)
        .await
        .map_err(|error| coded(1, format!("failed to grant lease ({})", error.text)))?;
    session.show(&answer)
}

async fn revoke(session: &Session, arguments: Vec<String>) -> Result<(), CliError> {
    let [id] = &exactly(arguments, "lease revoke command needs 1 argument")?;
    let id = lease_id(id, "lease ID arg")?;
    let client = session.connect().await?;
    let answer = client
        .unary(&LeaseRevokeRequest { id })
        .await
        .map_err(|error| coded(1, format!("failed to revoke lease ({})", error.text)))?;
    session.show(&Done { text: format!("lease {id:016x} revoked"), header: answer.header })
}

async fn time_to_live(session: &Session, args: &TimeToLiveArgs) -> Result<(), CliError> {
    let [id] =
        &exactly(args.arguments.clone(), "lease timetolive command needs lease ID as argument")?;
    let id = lease_id(id, "lease ID arg")?;
    let request = LeaseTimeToLiveRequest { id, keys: args.keys };
    let answer = session.unary(&request).await?;
    session.show(&TimeToLive { answer, keys: args.keys })
}

async fn list(session: &Session) -> Result<(), CliError> {
    session.show(&session.unary(&LeaseLeasesRequest {}).await?)
}

/// Keeps renewing a lease at any endpoint that responds. Fails once no renewal has succeeded for a
/// whole TTL, so that the caller learns that the lease is lost.
async fn keep_alive(session: &Session, args: &KeepAliveArgs) -> Result<(), CliError> {
    let [id] =
        &exactly(args.arguments.clone(), "lease keep-alive command needs lease ID as argument")?;
    let mut keeper = Keeper::new(lease_id(id, "lease ID arg")?);
    loop {
        match keeper.renew(session).await {
            Ok(answer) if answer.ttl <= 0 => return gone(keeper.id, args.once),
            Ok(answer) => {
                session.show(&answer)?;
                if args.once {
                    return Ok(());
                }
                tokio::time::sleep(keeper.renewal_interval()).await;
            }
            Err(_) if keeper.may_try_again(session) => tokio::time::sleep(RESUME_PAUSE).await,
            Err(error) => return Err(keeper.lost(error)),
        }
    }
}

/// An acknowledged renewal. The lease lasts for at least `ttl` from the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    pub(super) sent_at: Instant,
    pub(super) ttl: Duration,
}

/// Renews a lease until it is lost, and returns the reason. Publishes each renewal.
pub(super) async fn keep(
    session: &Session,
    id: i64,
    renewals: &watch::Sender<Option<Renewal>>,
) -> CliError {
    let mut keeper = Keeper::new(id);
    loop {
        // Stop waiting when the lease may have expired: other clients may already rely on that.
        let left =
            keeper.renewed.map_or(Duration::MAX, |it| it.ttl.saturating_sub(it.sent_at.elapsed()));
        let renewed = tokio::time::timeout(left, keeper.renew(session)).await;
        let renewed = renewed
            .unwrap_or_else(|_| Err(CallError::unanswered("no endpoint responded in time".into())));
        match renewed {
            Ok(answer) if answer.ttl <= 0 => {
                return coded(1, format!("lease {id:016x} expired or was revoked"));
            }
            Ok(_) => {
                renewals.send_replace(keeper.renewed);
                tokio::time::sleep(keeper.renewal_interval()).await;
            }
            Err(_) if keeper.may_try_again(session) => tokio::time::sleep(RESUME_PAUSE).await,
            Err(error) => return keeper.lost(error),
        }
    }
}

/// Both directions of a keep-alive stream.
type KeepAliveStream = (mpsc::Sender<LeaseKeepAliveRequest>, Responses<LeaseKeepAliveResponse>);

/// Renews one lease.
struct Keeper {
    id: i64,
    stream: Option<KeepAliveStream>,
    /// The number of failures, which selects the endpoint to try first.
    failures: usize,
    renewed: Option<Renewal>,
}

impl Keeper {
    fn new(id: i64) -> Self {
        Self { id, stream: None, failures: 0, renewed: None }
    }

    /// Renews once, on the open stream or on one to the next endpoint.
    async fn renew(&mut self, session: &Session) -> Result<LeaseKeepAliveResponse, CallError> {
        let sent_at = Instant::now();
        let answer = self.send_renewal(session).await;
        match &answer {
            Ok(answer) => {
                let ttl = Duration::from_secs(answer.ttl.max(0).unsigned_abs());
                self.renewed = Some(Renewal { sent_at, ttl });
            }
            Err(_) => self.failures = self.failures.wrapping_add(1),
        }
        answer
    }

    async fn send_renewal(
        &mut self,
        session: &Session,
    ) -> Result<LeaseKeepAliveResponse, CallError> {
        let timeout = self.timeout(session);
        let (sender, mut answers) = match self.stream.take() {
            // If the stream is broken, the next read reports it.
            Some((sender, answers)) => {
                let _ = sender.send(LeaseKeepAliveRequest { id: self.id }).await;
                (sender, answers)
            }
            None => self.open(session, timeout).await?,
        };
        let answer = within(timeout, answers.message()).await?;
        let answer =
            answer.ok_or_else(|| CallError::unanswered("the server ended the stream".into()))?;
        self.stream = Some((sender, answers));
        Ok(answer)
    }

    /// Opens a stream with its first request queued, since etcd sends the response headers only
    /// with the first renewal.
    async fn open(
        &self,
        session: &Session,
        timeout: Duration,
    ) -> Result<KeepAliveStream, CallError> {
        let channel = session.connect_from(self.failures).await?;
        let (sender, requests) = mpsc::channel(1);
        // The channel has room for it.
        let _ = sender.send(LeaseKeepAliveRequest { id: self.id }).await;
        Ok((sender, within(timeout, channel.stream(ReceiverStream::new(requests))).await?))
    }

    /// The timeout of one attempt, which leaves time for two more before the lease expires.
    fn timeout(&self, session: &Session) -> Duration {
        let limit = session.global.command_timeout;
        self.renewed.map_or(limit, |_| limit.min(self.renewal_interval()))
    }

    fn renewal_interval(&self) -> Duration {
        self.renewed.map_or(Duration::ZERO, |it| it.ttl / 3)
    }

    /// Before the first renewal each endpoint is tried once. After it, retries continue until the
    /// lease expires.
    fn may_try_again(&self, session: &Session) -> bool {
        match self.renewed {
            None => self.failures < session.endpoints().len(),
            Some(Renewal { sent_at, ttl }) => sent_at.elapsed() < ttl,
        }
    }

    fn lost(&self, error: CallError) -> CliError {
        let Some(Renewal { ttl, .. }) = self.renewed else { return error.into() };
        let id = self.id;
        let ttl = ttl.as_secs();
        coded(
            1,
            format!(
                "lease {id:016x} was not renewed for its {ttl} s and has ended, unless another client renews it: {}",
                error.text
            ),
        )
    }
}

fn gone(id: i64, once: bool) -> Result<(), CliError> {
    if once {
        return Err(coded(exit::CONNECTION, "etcdserver: requested lease not found"));
    }
    Ok(output::line(format_args!("lease {id:016x} expired or revoked."))?)
}

/// The JSON of a lease response, in which the header's fields are inlined.
#[derive(Serialize)]
struct LeaseJson<T> {
    #[serde(flatten)]
    header: Option<json::Header>,
    #[serde(flatten)]
    own: T,
}

impl Answer for LeaseGrantResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("lease {:016x} granted with TTL({}s)", self.id, self.ttl));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.lease("ID", self.id);
        out.field("TTL", self.ttl);
    }

    fn json(&self) -> impl Serialize {
        let own = GrantJson { id: self.id, ttl: self.ttl, error: self.error.clone() };
        LeaseJson { header: json::header(self.header.as_ref()), own }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[derive(Serialize)]
struct GrantJson {
    #[serde(rename = "ID")]
    id: i64,
    #[serde(rename = "TTL")]
    ttl: i64,
    #[serde(rename = "Error")]
    error: String,
}

struct TimeToLive {
    answer: LeaseTimeToLiveResponse,
    keys: bool,
}

impl Answer for TimeToLive {
    fn simple(&self, out: &mut Lines) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = &self.answer;
        if *granted_ttl == 0 && *ttl == -1 {
            return out.line(format_args!("lease {id:016x} already expired"));
        }
        let mut text =
            format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        if self.keys {
            let keys: Vec<_> = keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
            text = format!("{text}, attached keys([{}])", keys.join(" "));
        }
        out.line(text);
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.answer.header.as_ref());
        out.lease("ID", self.answer.id);
        out.field("TTL", self.answer.ttl);
        out.field("GrantedTTL", self.answer.granted_ttl);
        self.answer.keys.iter().for_each(|key| out.quoted("Key", key));
    }

    fn json(&self) -> impl Serialize {
        let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = &self.answer;
        let keys: Vec<String> = keys.iter().map(|key| STANDARD.encode(key)).collect();
        let keys = (!keys.is_empty()).then_some(keys);
        let own = TimeToLiveJson { id: *id, ttl: *ttl, granted_ttl: *granted_ttl, keys };
        LeaseJson { header: json::header(header.as_ref()), own }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct TimeToLiveJson {
    id: i64,
    ttl: i64,
    granted_ttl: i64,
    keys: Option<Vec<String>>,
}

impl Answer for LeaseLeasesResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("found {} leases", self.leases.len()));
        self.leases.iter().for_each(|lease| out.line(format_args!("{:016x}", lease.id)));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        self.leases.iter().for_each(|lease| out.lease("ID", lease.id));
    }

    fn json(&self) -> impl Serialize {
        let leases = self.leases.iter().map(|lease| IdJson { id: lease.id }).collect();
        LeaseJson { header: json::header(self.header.as_ref()), own: LeasesJson { leases } }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[derive(Serialize)]
struct LeasesJson {
    leases: Vec<IdJson>,
}

#[derive(Serialize)]
struct IdJson {
    id: i64,
}

impl Answer for LeaseKeepAliveResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("lease {:016x} keepalived with TTL({})", self.id, self.ttl));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.lease("ID", self.id);
        out.field("TTL", self.ttl);
    }

    fn json(&self) -> impl Serialize {
        let own = KeepAliveJson { id: self.id, ttl: self.ttl };
        LeaseJson { header: json::header(self.header.as_ref()), own }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[derive(Serialize)]
struct KeepAliveJson {
    #[serde(rename = "ID")]
    id: i64,
    #[serde(rename = "TTL")]
    ttl: i64,
}
