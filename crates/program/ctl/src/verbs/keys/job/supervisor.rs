//! The process between `ctl` and its command. It exits when all of the command's processes have
//! ended, and ends them before the lease can expire.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    process::{Command, ExitStatus},
};

use anyhow::Context;
use quorate_cli_common::{CliError, output};
use rustix::process::{Pid, RawPid, Signal, setpgid};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    net::unix::pipe,
};

use super::{Deadlines, Descendants, Job, descendants, uptime};
use crate::{args::coded, signals::StopSignals};

/// The name under which the binary acts as the supervisor.
pub const NAME: &str = "lock-supervisor";

/// The receiving end of the pipe from `ctl`.
struct Orders(Lines<BufReader<pipe::Receiver>>);

impl Orders {
    /// The next line; `None` once `ctl` has ended. It can be cancelled.
    async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

/// Runs the supervisor, whose one argument is the path of the pipe from `ctl`.
///
/// # Errors
/// With the command's exit code, or 1 if the command was ended or could not be started.
pub fn supervise(arguments: &[OsString]) -> Result<(), CliError> {
    crate::block_on(Box::pin(async {
        let mut stop = StopSignals::listen()?;
        let mut descendants = Descendants::adopt()?;
        let path = arguments.first().context("only `quorate ctl` starts this program")?;
        let orders = pipe::OpenOptions::new().open_receiver(path)?;
        let mut orders = Orders(BufReader::new(orders).lines());
        let first = async { Some((orders.next().await?, orders.next().await?)) };
        let first = stop.cancels(async { first.await.ok_or(CliError::Silent(1)) });
        let (job, deadlines): (Job, Deadlines) = first.await?;
        if uptime()? >= deadlines.terminate {
            return Err(unrenewed());
        }
        let command = Command::new(&job.program)
            .args(&job.arguments)
            .envs(job.environment.iter().cloned())
            .spawn()
            .map_err(|error| coded(1, format!("run {}: {error}", job.program.display())))?;
        let command = Pid::from_child(&command);
        let outcome = watch(command, &mut descendants, orders, deadlines, &mut stop).await;
        descendants.kill().await?;
        let status = outcome?;
        match status.code() {
            Some(0) => Ok(()),
            Some(code) => {
                Err(coded(u8::try_from(code).unwrap_or(1), format!("exit status {code}")))
            }
            None => Err(coded(1, format!("{}: {status}", job.program.display()))),
        }
    }))
}

/// Waits until no process is left, and returns the status of `command`. After an error, the caller
/// must kill those that remain.
async fn watch(
    command: Pid,
    descendants: &mut Descendants,
    mut orders: Orders,
    mut deadlines: Deadlines,
    stop: &mut StopSignals,
) -> Result<ExitStatus, CliError> {
    // The command stays in the group of `ctl`, which has the terminal. A signal to that whole group
    // must not kill or stop this process.
    setpgid(None, None).context("leave the process group")?;
    let mut status = None;
    // Set once the lock is being given up. No renewal counts from then on.
    let mut failure = None;
    // The processes that were asked to end.
    let mut asked: Option<BTreeSet<RawPid>> = None;
    loop {
        let deadline = if failure.is_some() { deadlines.kill } else { deadlines.terminate };
        let left = deadline.saturating_sub(uptime()?);
        tokio::select! {
            biased;
            order = orders.next(), if failure.is_none() => {
                if let Some(renewed) = order {
                    deadlines = renewed;
                    continue;
                }
                failure = Some(coded(1, "ctl has ended, so its command was ended too"));
            }
            () = tokio::time::sleep(left) => {
                if let Some(failure) = failure {
                    return Err(failure);
                }
                failure = Some(unrenewed());
            }
            () = stop.asked() => {}
            ended = descendants.next_end() => {
                let Some((process, ended)) = ended? else {
                    return failure.map_or_else(|| Ok(status.context("no command ran")?), Err);
                };
                if process == command {
                    status = Some(ended);
                }
                if let Some(asked) = &mut asked {
                    // An orphan that was forked while the others were asked has missed its signal.
                    let orphans = descendants.children()?.into_iter();
                    for orphan in orphans.filter(|it| asked.insert(*it)) {
                        descendants::send(orphan, Signal::TERM);
                    }
                } else if process == command {
                    announce_wait(&descendants.children()?);
                }
                continue;
            }
        }
        asked = Some(descendants.signal(Signal::TERM)?.into_iter().collect());
    }
}

fn announce_wait(remaining: &[RawPid]) {
    if !remaining.is_empty() {
        output::complain(format_args!(
            "the command has ended; the lock is held until the processes that it left have ended \
             too: {}",
            output::listed(remaining)
        ));
    }
}

fn unrenewed() -> CliError {
    coded(
        1,
        "the lease was not renewed in time, so the command was ended before the lock could pass \
         on. A larger --ttl outlasts longer outages",
    )
}
