//! `lock` and `elect`: acquire a lock or leadership, hold it while a command runs or until a signal
//! arrives, and release it.
//!
//! Both call the server's own services, so a waiter costs one request instead of many watches. The
//! holder gets a fencing token: its key's create revision, which grows from holder to holder. A
//! protected resource should reject a token below the highest it has seen, because a process can
//! pause for longer than its lease and then continue as if it still held the lock.

use std::{ffi::OsString, os::unix::ffi::OsStringExt};

use bytes::Bytes;
use clap::Args;
use quorate_cli_common::CliError;
use quorate_etcd_proto::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RangeResponse, WatchCreateRequest,
        WatchResponse,
    },
    v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse},
    v3lockpb::LockRequest,
};
use tokio::sync::mpsc;

use super::{
    job::{self, Descendants, Job},
    lease, watch,
};
use crate::{
    Program,
    args::{bad_arguments, bytes, coded},
    client::{
        rpc::NO_TIMEOUT,
        session::{CallError, RESUME_PAUSE, Session},
    },
    print::{Format, Lines},
    signals::StopSignals,
};

/// `lock`
#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    /// Lease TTL in seconds: how long the lock stays held if this process cannot release it
    #[arg(long, default_value_t = 10)]
    ttl: i64,
    /// Name of the lock
    name: Option<OsString>,
    /// Command to run, as with --exec
    #[arg(conflicts_with = "exec")]
    command: Vec<OsString>,
    /// Run the rest of the line while the lock is held, with `ETCD_LOCK_KEY`, `ETCD_LOCK_REV` and
    /// `QUORATE_FENCING_TOKEN` in its environment
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "COMMAND")]
    exec: Vec<OsString>,
}

/// `elect`
#[derive(Clone, Debug, Args)]
pub(crate) struct ElectArgs {
    /// Only observe: print the current leader and each later one
    #[arg(short, long, conflicts_with = "exec")]
    listen: bool,
    /// Lease TTL in seconds: how long leadership stays held if this process cannot resign
    #[arg(long, default_value_t = 60)]
    ttl: i64,
    /// Name of the election, and the value to publish as its leader
    arguments: Vec<OsString>,
    /// Run the rest of the line while leading, with the same environment as under a lock
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "COMMAND")]
    exec: Vec<OsString>,
}

/// The lock or leadership to acquire.
enum Claim {
    Lock { name: Bytes },
    Leadership { name: Bytes, proposal: Bytes },
}

/// An acquired lock or leadership.
struct Ownership {
    key: Bytes,
    /// The fencing token, which is greater than that of every earlier holder.
    token: i64,
    /// The key, as read right after it was acquired.
    read: RangeResponse,
}

/// Runs `lock`.
///
/// # Errors
/// A call fails, the lease expires, or the command exits with an error.
pub(crate) async fn lock(session: &Session, args: LockArgs) -> Result<(), CliError> {
    let wrong = "lock takes a lock name argument and an optional command to execute";
    let name = bytes(args.name.ok_or_else(|| bad_arguments(wrong))?);
    hold(session, &Claim::Lock { name }, args.ttl, &[args.command, args.exec].concat()).await
}

/// Runs `elect`.
///
/// # Errors
/// As [`lock`].
pub(crate) async fn elect(session: &Session, args: ElectArgs) -> Result<(), CliError> {
    let arguments: Vec<Bytes> = args.arguments.into_iter().map(bytes).collect();
    match (&arguments[..], args.listen) {
        ([name], true) => {
            let mut stop = StopSignals::listen()?;
            tokio::select! {
                failure = listen(session, name) => Err(failure),
                () = stop.asked() => Ok(()),
            }
        }
        ([name, proposal], false) => {
            let claim = Claim::Leadership { name: name.clone(), proposal: proposal.clone() };
            hold(session, &claim, args.ttl, &args.exec).await
        }
        ([_], false) => Err(bad_arguments("no proposal argument but -l not set")),
        ([_, _], true) => Err(bad_arguments("proposal given but -l is set")),
        _ => Err(bad_arguments(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

/// Prints each leader, and fails over between members.
async fn listen(session: &Session, name: &Bytes) -> CliError {
    let mut attempt = 0;
    loop {
        match observe(session, name, attempt).await {
            Err(ObserveError::Server(error)) if error.is_transient => attempt += 1,
            Err(ObserveError::Server(error)) => return error.into(),
            Err(ObserveError::Output(failure)) => return failure,
            Ok(()) => {}
        }
        tokio::time::sleep(RESUME_PAUSE).await;
    }
}

/// The reason why observing stopped.
enum ObserveError {
    Server(CallError),
    Output(CliError),
}

/// Prints each leader until the connection to one member fails.
async fn observe(session: &Session, name: &Bytes, attempt: usize) -> Result<(), ObserveError> {
    let lost = |status| ObserveError::Server(CallError::from(status));
    let channel = session.connect_from(attempt).await.map_err(ObserveError::Server)?;
    let request = tokio_stream::once(LeaderRequest { name: name.clone() });
    let mut leaders = channel.stream(request).await.map_err(lost)?;
    while let Some(LeaderResponse { header, kv }) = leaders.message().await.map_err(lost)? {
        let leader = RangeResponse { header, kvs: kv.into_iter().collect(), ..Default::default() };
        session.show(&leader).map_err(ObserveError::Output)?;
    }
    Ok(())
}

/// Acquires the claim under a lease, holds it, and revokes the lease. Losing the lease ends it all.
async fn hold(
    session: &Session,
    claim: &Claim,
    ttl: i64,
    command: &[OsString],
) -> Result<(), CliError> {
    let mut stop = StopSignals::listen()?;
    let mut descendants = (!command.is_empty()).then(Descendants::adopt).transpose()?;
    let (renewed, renewals) = tokio::sync::watch::channel(None);
    let grant = async { Ok(session.unary(&LeaseGrantRequest { ttl, id: 0 }).await?.id) };
    let lease = stop.cancels(grant).await?;
    let acquire_and_hold = async {
        let ownership = stop.cancels(claim.wait(session, lease)).await?;
        if let ([program, arguments @ ..], Some(descendants)) = (command, &mut descendants) {
            let job = ownership.job(program, arguments);
            return tokio::select! {
                outcome = job::run(&job, descendants, renewals, &mut stop) => outcome,
                lost = ownership.lost(session) => Err(lost),
            };
        }
        claim.show(session, &ownership)?;
        stop.asked().await;
        Ok(())
    };
    let outcome = tokio::select! {
        outcome = Box::pin(acquire_and_hold) => outcome,
        lost = lease::keep(session, lease, &renewed) => Err(lost),
    };
    if let Some(descendants) = &mut descendants {
        descendants.kill().await?;
    }
    // Reconnect, since the granting member may be gone. If this fails too, the lease expires.
    if let Ok(channel) = session.connect().await {
        let _ = channel.unary(&LeaseRevokeRequest { id: lease }).await;
    }
    outcome
}

impl Claim {
    async fn wait(&self, session: &Session, lease: i64) -> Result<Ownership, CliError> {
        let mut attempt = 0;
        let read = loop {
            match self.ask(session, lease, attempt).await {
                Ok(read) => break read,
                // The queue of waiters is replicated, so another member can continue the wait.
                Err(error) if error.is_transient => tokio::time::sleep(RESUME_PAUSE).await,
                Err(error) => return Err(error.into()),
            }
            attempt += 1;
        };
        let pair = read.kvs.first().ok_or_else(|| coded(1, "lock lost on init"))?;
        Ok(Ownership { key: pair.key.clone(), token: pair.create_revision, read })
    }

    /// Waits at one member, then reads the key, since etcd's lock service does not return its
    /// create revision.
    async fn ask(
        &self,
        session: &Session,
        lease: i64,
        attempt: usize,
    ) -> Result<RangeResponse, CallError> {
        let channel = session.connect_from(attempt).await?;
        let key = match self {
            Self::Lock { name } => {
                let request = LockRequest { name: name.clone(), lease };
                channel.unary_within(NO_TIMEOUT, &request).await?.key
            }
            Self::Leadership { name, proposal } => {
                let request =
                    CampaignRequest { name: name.clone(), lease, value: proposal.clone() };
                let answer = channel.unary_within(NO_TIMEOUT, &request).await?;
                answer.leader.unwrap_or_default().key
            }
        };
        channel.unary(&RangeRequest { key, ..Default::default() }).await
    }

    /// Prints the key and the fencing token. The other formats have the token as the key's create
    /// revision.
    fn show(&self, session: &Session, ownership: &Ownership) -> Result<(), CliError> {
        if session.program == Program::Etcdctl || session.format != Format::Simple {
            return session.show(&ownership.read);
        }
        let mut out = Lines::new(session.global.hex);
        out.bytes(&ownership.key);
        if let Self::Leadership { proposal, .. } = self {
            out.bytes(proposal);
        }
        out.line(ownership.token);
        Ok(out.flush()?)
    }
}

impl Ownership {
    fn revision(&self) -> i64 {
        self.read.header.unwrap_or_default().revision
    }

    fn job(&self, program: &OsString, arguments: &[OsString]) -> Job {
        let environment = vec![
            ("ETCD_LOCK_KEY".into(), OsString::from_vec(self.key.to_vec())),
            ("ETCD_LOCK_REV".into(), self.revision().to_string().into()),
            ("QUORATE_FENCING_TOKEN".into(), self.token.to_string().into()),
        ];
        Job { program: program.clone(), arguments: arguments.to_vec(), environment }
    }

    /// Waits until the key is deleted. A revocation hands the lock on at once, and the next renewal
    /// would show that only seconds later.
    async fn lost(&self, session: &Session) -> CliError {
        let mut revision = self.revision();
        loop {
            let (sender, mut answers) = mpsc::channel::<WatchResponse>(1);
            let key = self.key.clone();
            let request =
                WatchCreateRequest { key, start_revision: revision + 1, ..Default::default() };
            let deleted = async {
                while let Some(answer) = answers.recv().await {
                    // A deleted key has no create revision.
                    let mut pairs = answer.events.iter().filter_map(|event| event.kv.as_ref());
                    if pairs.any(|pair| pair.create_revision != self.token) {
                        return;
                    }
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = deleted => break,
                _ = watch::follow(session, request, sender) => {}
            }
            // The watch has failed, as after a compaction, and may have missed the deletion.
            tokio::time::sleep(RESUME_PAUSE).await;
            let request = RangeRequest { key: self.key.clone(), ..Default::default() };
            if let Ok(read) = session.unary(&request).await {
                if read.kvs.first().is_none_or(|pair| pair.create_revision != self.token) {
                    break;
                }
                revision = read.header.unwrap_or_default().revision;
            }
        }
        coded(1, "the lock is lost, as its key was deleted or its lease ended: killed the command")
    }
}
