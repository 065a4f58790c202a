//! The command that runs under a lock or a leadership, which must end before the next holder
//! begins.
//!
//! `ctl` may be killed or stopped at any moment, so a second process, the [`supervisor`], starts
//! the command. `ctl` tells it through a pipe until when the lease is certain to last. Each of the
//! two ends the command's processes if the other one dies.

mod descendants;
pub(crate) mod supervisor;

use std::{
    ffi::OsString,
    io,
    os::{fd::AsRawFd, unix::process::CommandExt},
    process::Command,
    time::Duration,
};

use anyhow::Context;
use quorate_cli_common::CliError;
use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{Pid, Signal, kill_process},
};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncWriteExt, net::unix::pipe, sync::watch};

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

/// A clock that two processes share, and that is never set.
fn uptime() -> anyhow::Result<Duration> {
    let text = std::fs::read_to_string("/proc/uptime").context("read /proc/uptime")?;
    let seconds = text.split(' ').next().unwrap_or_default();
    Ok(Duration::try_from_secs_f64(seconds.parse()?)?)
}

impl Job {
    /// Runs the command until all its processes have ended. If this fails or is dropped, the caller
    /// must [kill](Descendants::kill) those that remain before it releases the lock.
    pub(super) async fn run(
        &self,
        descendants: &mut Descendants,
        renewals: watch::Receiver<Option<Renewal>>,
        stop: &mut StopSignals,
    ) -> Result<(), CliError> {
        let (supervisor, orders) = start_supervisor().context("start the command's supervisor")?;
        let mut informing = std::pin::pin!(self.inform(orders, renewals));
        loop {
            let ended = tokio::select! {
                ended = descendants.next_end() => ended?,
                informed = &mut informing => return Err(informed.into()),
                () = stop.asked() => {
                    // It is not reaped yet, so the id is still its own.
                    let _ = kill_process(supervisor, Signal::TERM);
                    continue;
                }
            };
            let (process, status) = ended.context("the command's supervisor is gone")?;
            if process != supervisor {
                continue;
            }
            return match status.code() {
                Some(0) => Ok(()),
                // The supervisor has printed the error.
                Some(code) => Err(CliError::Silent(u8::try_from(code).unwrap_or(1))),
                None => Err(coded(1, format!("the command's supervisor ended by {status}"))),
            };
        }
    }

    /// Sends the job, and then the deadlines of each renewal. Returns only with an error.
    async fn inform(
        &self,
        mut orders: pipe::Sender,
        mut renewals: watch::Receiver<Option<Renewal>>,
    ) -> anyhow::Error {
        let mut line = serde_json::to_string(self).map_err(anyhow::Error::from);
        loop {
            match line {
                // A broken pipe means that the supervisor has ended, and its status says why.
                Ok(line) => drop(orders.write_all((line + "\n").as_bytes()).await),
                Err(error) => return error,
            }
            line = async {
                renewals.changed().await?;
                let renewal = renewals.borrow_and_update().context("the lease was not renewed")?;
                Ok(serde_json::to_string(&Deadlines::of(renewal)?)?)
            }
            .await;
        }
    }
}

fn start_supervisor() -> io::Result<(Pid, pipe::Sender)> {
    let (orders, inherited) = pipe::pipe()?;
    let inherited = inherited.into_blocking_fd()?;
    fcntl_setfd(&inherited, FdFlags::empty())?;
    // This path still names the running program after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(supervisor::NAME).arg(format!("/proc/self/fd/{}", inherited.as_raw_fd()));
    Ok((Pid::from_child(&command.spawn()?), orders))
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
