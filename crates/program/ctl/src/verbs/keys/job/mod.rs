//! The command that runs under a lock or a leadership, which must end before the next holder
//! begins.
//!
//! `ctl` may be killed or stopped at any moment, so a second process, the [`supervisor`], starts
//! the command. `ctl` tells it through a pipe until when the lease is certain to last. Each of the
//! two ends the command's processes if the other one dies. The supervisor prints nothing, since a
//! full pipe or a terminal could halt it: it reports to `ctl` through a second pipe.

mod descendants;
pub(crate) mod supervisor;

use std::{
    convert::Infallible,
    ffi::OsString,
    io,
    os::{fd::AsRawFd, unix::process::CommandExt},
    process::Command,
    time::Duration,
};

use anyhow::Context;
use quorate_cli_common::{CliError, output};
use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{Pid, RawPid, Signal, kill_process},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::unix::pipe,
    sync::watch,
};

pub(super) use self::descendants::Descendants;
use super::lease::Renewal;
use crate::{args::coded, signals::StopSignals};

/// The command gets `SIGTERM` when the lease has gone unrenewed for this share of its TTL.
const TERMINATE_AT: f64 = 0.8;
/// It gets `SIGKILL` at this share. The rest is for the processes' end, and for drifting clocks.
const KILL_AT: f64 = 0.9;

/// The first line in the pipe. The supervisor's arguments lack the command, so that a `pkill -f`
/// for `ctl` or for the command does not match it.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Job {
    pub(super) program: OsString,
    pub(super) arguments: Vec<OsString>,
    pub(super) environment: Vec<(OsString, OsString)>,
}

/// Each further line: when the command must end without another renewal, as [`uptime`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Deadlines {
    terminate: Duration,
    kill: Duration,
}

impl Deadlines {
    fn of(renewal: Renewal) -> anyhow::Result<Self> {
        // In this order, a pause between the two readings makes the deadlines earlier.
        let now = uptime()?;
        let age = renewal.sent_at.elapsed();
        let at = |share| (now + renewal.ttl.mul_f64(share)).saturating_sub(age);
        Ok(Self { terminate: at(TERMINATE_AT), kill: at(KILL_AT) })
    }
}

/// A line from the supervisor.
#[derive(Debug, Deserialize, Serialize)]
enum Report {
    /// The command has ended, and has left this process, perhaps among others.
    Waiting(RawPid),
    /// All processes have ended, and `ctl` is to exit with this code and error.
    Failed(u8, String),
}

/// The receiving end of a pipe with one JSON value on each line.
struct Inbox(Lines<BufReader<pipe::Receiver>>);

impl Inbox {
    fn new(pipe: pipe::Receiver) -> Self {
        Self(BufReader::new(pipe).lines())
    }

    /// The next value; `None` once the sender has ended. It can be cancelled.
    async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

async fn send(pipe: &mut pipe::Sender, value: &(impl Serialize + Sync)) -> anyhow::Result<()> {
    let line = serde_json::to_string(value)? + "\n";
    // A broken pipe means that the other process has ended, which is noticed in another way.
    let _ = pipe.write_all(line.as_bytes()).await;
    Ok(())
}

/// A clock that two processes share, and that is never set.
fn uptime() -> anyhow::Result<Duration> {
    let text = std::fs::read_to_string("/proc/uptime").context("read /proc/uptime")?;
    let seconds = text.split(' ').next().unwrap_or_default();
    Ok(Duration::try_from_secs_f64(seconds.parse()?)?)
}

/// Runs `job` until all its processes have ended. If this fails or is dropped, the caller must
/// [kill](Descendants::kill) those that remain before it releases the lock.
pub(super) async fn run(
    job: &Job,
    descendants: &mut Descendants,
    renewals: watch::Receiver<Option<Renewal>>,
    stop: &mut StopSignals,
) -> Result<(), CliError> {
    let (supervisor, orders, reports) =
        start_supervisor().context("start the command's supervisor")?;
    let ended = async {
        let status = loop {
            tokio::select! {
                ended = descendants.next_end() => {
                    let (process, status) = ended?.context("the command's supervisor is gone")?;
                    if process == supervisor {
                        break status;
                    }
                }
                // It is not reaped yet, so the id is still its own.
                () = stop.asked() => {
                    let _ = kill_process(supervisor, Signal::TERM);
                }
            }
        };
        // The command's processes have the pipe of the reports too, and keep it open.
        descendants.kill().await?;
        Ok::<_, CliError>(status)
    };
    let reported = async { Ok(take_reports(reports).await) };
    let outcome = tokio::select! {
        both = async { tokio::try_join!(ended, reported) } => both?,
        Err(error) = inform(job, orders, renewals) => return Err(error.into()),
    };
    match outcome {
        (_, Some(failure)) => Err(failure),
        (status, None) if status.success() => Ok(()),
        (status, None) => Err(coded(1, format!("the command's supervisor ended by {status}"))),
    }
}

/// Sends the job, and then the deadlines of each renewal.
async fn inform(
    job: &Job,
    mut orders: pipe::Sender,
    mut renewals: watch::Receiver<Option<Renewal>>,
) -> anyhow::Result<Infallible> {
    send(&mut orders, job).await?;
    loop {
        renewals.changed().await?;
        let renewal = renewals.borrow_and_update().context("the lease was not renewed")?;
        send(&mut orders, &Deadlines::of(renewal)?).await?;
    }
}

/// Returns the failure that the supervisor reports, if any.
async fn take_reports(mut reports: Inbox) -> Option<CliError> {
    loop {
        match reports.next().await? {
            // The renewals go on while standard error is blocked.
            Report::Waiting(process) => drop(tokio::task::spawn_blocking(move || {
                output::complain(format_args!(
                    "the command has ended; the lock is held until the processes that it left have \
                     ended too, such as {process}"
                ));
            })),
            Report::Failed(code, text) => return Some(coded(code, text)),
        }
    }
}

fn start_supervisor() -> io::Result<(Pid, pipe::Sender, Inbox)> {
    let (orders, their_orders) = pipe::pipe()?;
    let (their_reports, reports) = pipe::pipe()?;
    let inherited = [their_orders.into_blocking_fd()?, their_reports.into_blocking_fd()?];
    // This path still names the running program after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(supervisor::NAME);
    for end in &inherited {
        fcntl_setfd(end, FdFlags::empty())?;
        command.arg(format!("/proc/self/fd/{}", end.as_raw_fd()));
    }
    Ok((Pid::from_child(&command.spawn()?), orders, Inbox::new(reports)))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn deadlines_count_from_the_request_and_precede_the_expiry() {
        let sent_at = Instant::now().checked_sub(Duration::from_secs(3)).unwrap();
        let before = uptime().unwrap();
        let deadlines = Deadlines::of(Renewal { sent_at, ttl: Duration::from_secs(100) }).unwrap();
        let age = sent_at.elapsed();
        let after = uptime().unwrap();
        for (deadline, seconds) in [(deadlines.terminate, 80), (deadlines.kill, 90)] {
            assert!(deadline <= after + Duration::from_secs(seconds - 3));
            assert!(deadline + age >= before + Duration::from_secs(seconds));
        }
    }
}
