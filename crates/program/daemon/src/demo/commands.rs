//! Runs this program's other commands for a demo.

use std::{os::unix::process::CommandExt, process::Command};

use anyhow::ensure;

/// Returns the standard output of `quorate WORDS`. Neither the user's variables nor Ctrl-C reach it.
pub fn run_self(words: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    let ran = command.env_clear().process_group(0).args(words).output()?;
    let error = String::from_utf8_lossy(&ran.stderr);
    ensure!(ran.status.success(), "quorate {}: {}", words.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}

/// The same for `quorate ctl`.
pub fn ctl(endpoints: &str, words: &[&str]) -> anyhow::Result<String> {
    run_self(&[&["ctl", "--command-timeout=1m", "--endpoints", endpoints], words].concat())
}
