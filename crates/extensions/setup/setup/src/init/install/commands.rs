//! Starts the host's tools.

use std::{
    fmt,
    process::{Command, ExitStatus, Stdio},
};

use anyhow::{Context, Result};

/// The exit status of a command that has printed its own error. `install.sh` ends with it.
#[derive(Debug)]
pub(super) struct Reported(pub(super) u8);

impl fmt::Display for Reported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command has ended with status {}", self.0)
    }
}

impl std::error::Error for Reported {}

/// The command of these words, of which the first is the program.
pub(super) fn command(words: &[&str]) -> Command {
    let mut command = Command::new(words.first().copied().unwrap_or_default());
    command.args(words.iter().skip(1)).stdin(Stdio::null());
    command
}

pub(super) fn status(command: &mut Command) -> Result<ExitStatus> {
    command.status().with_context(|| format!("start {}", command.get_program().display()))
}

pub(super) fn require_success(status: ExitStatus) -> Result<()> {
    let code = status.code().and_then(|it| u8::try_from(it).ok()).unwrap_or(1);
    if status.success() { Ok(()) } else { Err(Reported(code).into()) }
}

/// Runs a command that must succeed.
pub(super) fn run(words: &[&str]) -> Result<()> {
    require_success(status(&mut command(words))?)
}

/// Runs a command, and hides its output.
pub(super) fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|it| it.success())
}

/// The output of a command without its last line end, whatever its status.
pub(super) fn printed(words: &[&str]) -> Option<String> {
    let output = command(words).stderr(Stdio::null()).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim_end().to_owned()).filter(|it| !it.is_empty())
}

/// The id of the user or group `name` in the `database` of `getent`.
pub(super) fn id_of(database: &str, name: &str) -> Option<u32> {
    printed(&["getent", database, name])?.split(':').nth(2)?.parse().ok()
}
