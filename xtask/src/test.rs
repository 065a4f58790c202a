//! `cargo xtask test`: runs every test of the workspace, whatever fails, and sums up.

use std::{
    env, fmt,
    io::{self, BufRead, BufReader},
    process::{Command, ExitStatus},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use crate::cargo;

/// The injected bugs are compiled in, switched off, since some tests switch them on.
const CARGO_TEST: [&str; 6] =
    ["test", "--workspace", "--features=mutants", "--locked", "--no-fail-fast", "--color=never"];

/// After this much silence, the runner checks whether cargo has ended.
const SILENCE: Duration = Duration::from_secs(5);

/// Runs the tests. All arguments but `--campaigns[=PART/PARTS]` go to the test programs.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let mut command = cargo::command(&CARGO_TEST);
    // Otherwise a test binary reports that there are more tests.
    command.env("QUORATE_TEST_ALL", "1").arg("--");
    if env::var_os("CARGO_INCREMENTAL").is_none() {
        // The incremental caches of all test programs take time to write, and gigabytes.
        command.env("CARGO_INCREMENTAL", "0");
    }
    for argument in arguments {
        match campaign_share(argument)? {
            Some(share) => command.env("QUORATE_CAMPAIGNS", share),
            None => command.arg(argument),
        };
    }
    let mut summary = Summary::default();
    let status = follow(command, |line| {
        println!("{line}");
        summary.read(line);
    })?;
    summary.finish(status.success());
    ensure!(summary.failed.is_empty(), "{summary}");
    println!("{summary}");
    Ok(())
}

/// The share of the campaigns that `argument` asks for, if it is that option.
fn campaign_share(argument: &str) -> Result<Option<&str>> {
    if argument == "--campaigns" {
        return Ok(Some("0/1"));
    }
    let Some(share) = argument.strip_prefix("--campaigns=") else { return Ok(None) };
    let is_valid = share.split_once('/').is_some_and(|(part, parts)| {
        part.parse::<u64>().is_ok() && parts.parse::<u64>().is_ok_and(|parts| parts > 0)
    });
    ensure!(is_valid, "--campaigns takes PART/PARTS, such as --campaigns=3/8, and not {share:?}");
    Ok(Some(share))
}

/// Runs `command`, and passes on the lines of both its outputs in their order.
fn follow(mut command: Command, mut each_line: impl FnMut(&str)) -> Result<ExitStatus> {
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn().context("run cargo test")?;
    // The command holds the pipe's writing end.
    drop(command);
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || BufReader::new(reader).split(b'\n').try_for_each(|it| sender.send(it)));
    loop {
        match lines.recv_timeout(SILENCE) {
            Ok(line) => each_line(&String::from_utf8_lossy(&line?)),
            // A server that outlives a crashed test would keep the pipe open for ever.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_none() => {}
            Err(_) => return Ok(child.wait()?),
        }
    }
}

/// The results in cargo's output so far.
#[derive(Default)]
struct Summary {
    passed: usize,
    /// Each failed test, after cargo's options that select its program.
    failed: Vec<String>,
    /// The indented lines since the last `failures:`, which at a program's end are test names.
    listed: Vec<String>,
    /// The failed tests of the program that has just ended.
    failed_in_program: Vec<String>,
}

impl Summary {
    fn read(&mut self, line: &str) {
        if line == "failures:" {
            self.listed.clear();
        } else if let Some(name) = line.strip_prefix("    ") {
            self.listed.push(name.to_owned());
        } else if let Some(result) = line.strip_prefix("test result: ") {
            self.passed += result.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
            if result.starts_with("FAILED") {
                self.failed_in_program.append(&mut self.listed);
            }
        } else if let Some((_, program)) = line.split_once("test failed, to rerun pass ") {
            if self.failed_in_program.is_empty() {
                self.failed_in_program.push("(the program ended without a result)".to_owned());
            }
            let program = program.trim_matches('`');
            let names = self.failed_in_program.drain(..);
            self.failed.extend(names.map(|name| format!("{program} {name}")));
        }
    }

    /// Cargo's status decides, so output that is not understood cannot hide a failure.
    fn finish(&mut self, has_succeeded: bool) {
        self.failed.append(&mut self.failed_in_program);
        if !has_succeeded && self.failed.is_empty() {
            self.failed.push("cargo test, with the error above".to_owned());
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        for name in &self.failed {
            writeln!(f, "FAILED {name}")?;
        }
        write!(f, "{} passed, {} failed", self.passed, self.failed.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut summary = Summary::default();
        let status = follow(command, |line| summary.read(line)).unwrap();
        summary.finish(status.success());
        summary.to_string()
    }

    #[test]
    fn failed_tests_and_crashed_programs_are_named() {
        let script = r"
            printf 'failures:\n    its output\nfailures:\n    log::cut\n\n'
            echo 'test result: FAILED. 2 passed; 1 failed; 0 ignored'
            echo 'error: test failed, to rerun pass `-p a --lib`' >&2
            echo 'error: test failed, to rerun pass `-p b --test it`' >&2
            echo 'test result: ok. 40 passed; 0 failed; 0 ignored'
            exit 101";
        let expected = "\nFAILED -p a --lib log::cut\n\
            FAILED -p b --test it (the program ended without a result)\n42 passed, 2 failed";
        assert_eq!(summary(script), expected);
    }

    #[test]
    fn failed_build_counts_as_a_failure() {
        assert!(summary("exit 101").ends_with("0 passed, 1 failed"));
        assert_eq!(summary("echo 'test result: ok. 3 passed;'"), "\n3 passed, 0 failed");
    }

    #[test]
    fn share_of_campaigns_is_checked() {
        assert_eq!(campaign_share("--campaigns").unwrap(), Some("0/1"));
        assert_eq!(campaign_share("--campaigns=11/8").unwrap(), Some("11/8"));
        assert_eq!(campaign_share("lease").unwrap(), None);
        assert!(campaign_share("--campaigns=1/0").is_err());
    }
}
