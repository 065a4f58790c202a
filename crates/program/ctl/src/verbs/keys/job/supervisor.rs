//! The process between `ctl` and its command. It exits when all of the command's processes have
//! ended, and ends them before the lease can expire.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    process::{Command, ExitStatus},
};

use anyhow::Context;
use quorate_cli_common::CliError;
use rustix::process::{Pid, RawPid, Signal, setpgid};
use tokio::net::unix::pipe;

use super::{Deadlines, Descendants, Inbox, Job, Report, descendants, send, uptime};
use crate::{args::coded, signals::StopSignals};

/// The name under which the binary acts as the supervisor. It shares no word with `ctl`'s command
/// line, so that one `pkill -f` does not end both.
pub const NAME: &str = "command-supervisor";

/// Runs the supervisor, whose arguments are the paths of the pipes from and to `ctl`.
///
/// # Errors
/// The pipes cannot be opened. Any later failure is reported to `ctl`.
pub fn supervise(arguments: &[OsString]) -> Result<(), CliError> {
    let [orders, reports] = arguments else {
        return Err(coded(1, "only `quorate ctl` starts this program"));
    };
    crate::block_on(Box::pin(async {
        let orders = Inbox::new(pipe::OpenOptions::new().open_receiver(orders)?);
        let mut reports = pipe::OpenOptions::new().open_sender(reports)?;
        let report = match run(orders, &mut reports).await {
            Ok(()) => return Ok(()),
            Err(CliError::Coded(code, text)) => Report::Failed(code, text),
            Err(CliError::Failed(error)) => Report::Failed(1, format!("{error:#}")),
            Err(other) => return Err(other),
        };
        Ok(send(&mut reports, &report).await?)
    }))
}

async fn run(mut orders: Inbox, reports: &mut pipe::Sender) -> Result<(), CliError> {
    let mut stop = StopSignals::listen()?;
    let mut descendants = Descendants::adopt()?;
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
    let outcome = watch(command, &mut descendants, orders, reports, deadlines, &mut stop).await;
    descendants.kill().await?;
    let status = outcome?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(coded(u8::try_from(code).unwrap_or(1), format!("exit status {code}"))),
        None => Err(coded(1, format!("{}: {status}", job.program.display()))),
    }
}

/// Waits until no process is left, and returns the status of `command`. After an error, the caller
/// must kill those that remain.
async fn watch(
    command: Pid,
    descendants: &mut Descendants,
    mut orders: Inbox,
    reports: &mut pipe::Sender,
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
                // `ctl` has ended.
                failure = Some(CliError::Silent(1));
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
                } else if process == command
                    && let Some(&left) = descendants.children()?.first()
                {
                    send(reports, &Report::Waiting(left)).await?;
                }
                continue;
            }
        }
        asked = Some(descendants.signal(Signal::TERM)?.into_iter().collect());
    }
}

fn unrenewed() -> CliError {
    coded(
        1,
        "the lease was not renewed in time, so the command was ended before the lock could pass \
         on. A larger --ttl outlasts longer outages",
    )
}
