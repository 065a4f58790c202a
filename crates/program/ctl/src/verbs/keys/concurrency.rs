//! `lock` and `elect`: acquire a lock or leadership, hold it while a command runs or until a signal
//! arrives, and release it.
//!
//! Both call the server's own services, so a waiter costs one request instead of many watches. The
//! holder gets a fencing token: its key's create revision, which grows from holder to holder. A
//! protected resource should reject a token below the highest it has seen, because a process can
//! pause for longer than its lease and then continue as if it still held the lock.

use std::{ffi::OsString, os::unix::ffi::OsStringExt, process::Command};

use bytes::Bytes;
use clap::Args;
use quorate_cli_common::CliError;
use quorate_etcd_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RangeResponse},
    v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse},
    v3lockpb::LockRequest,
};
use rustix::process::{Pid, Signal, kill_process};

use super::lease;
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
    let grant = async { Ok(session.unary(&LeaseGrantRequest { ttl, id: 0 }).await?.id) };
    let lease = stop.cancels(grant).await?;
    let acquire_and_hold = async {
        let ownership = stop.cancels(claim.wait(session, lease)).await?;
        if let [program, arguments @ ..] = command {
            return run(program, arguments, &ownership, &mut stop).await;
        }
        claim.show(session, &ownership)?;
        stop.asked().await;
        Ok(())
    };
    let outcome = tokio::select! {
        outcome = Box::pin(acquire_and_hold) => outcome,
        lost = lease::keep(session, lease) => Err(lost),
    };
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

/// Runs a command to completion. Dropping the future terminates the command, since the lock is
/// lost.
async fn run(
    program: &OsString,
    arguments: &[OsString],
    ownership: &Ownership,
    stop: &mut StopSignals,
) -> Result<(), CliError> {
    let mut child = Command::new(program)
        .args(arguments)
        .env("ETCD_LOCK_KEY", OsString::from_vec(ownership.key.to_vec()))
        .env("ETCD_LOCK_REV", ownership.read.header.unwrap_or_default().revision.to_string())
        .env("QUORATE_FENCING_TOKEN", ownership.token.to_string())
        .spawn()
        .map_err(|error| coded(1, format!("run {}: {error}", program.display())))?;
    let mut running = Running(Some(Pid::from_child(&child)));
    let ended = tokio::task::spawn_blocking(move || child.wait());
    tokio::pin!(ended);
    let ended = loop {
        tokio::select! {
            ended = &mut ended => break ended,
            // Ask the command to stop, and hold the lock until it has.
            () = stop.asked() => running.ask_to_end(),
        }
    };
    let status = ended.map_err(|error| coded(1, error.to_string()))??;
    running.0 = None;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(coded(u8::try_from(code).unwrap_or(1), format!("exit status {code}"))),
        None => Err(coded(1, format!("{}: {status}", program.display()))),
    }
}

/// A child process that gets `SIGTERM` on drop.
struct Running(Option<Pid>);

impl Running {
    fn ask_to_end(&self) {
        if let Some(process) = self.0 {
            // It may have exited already.
            let _ = kill_process(process, Signal::TERM);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.ask_to_end();
    }
}
