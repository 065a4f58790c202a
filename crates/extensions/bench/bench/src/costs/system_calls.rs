//! Counts system calls with `perf stat`. `/proc` counts only reads and writes, which leaves out
//! most calls on sockets, futexes and `epoll`.

use std::{
    io::{Read, Write},
    process::{Child, Command, Stdio},
};

const EVENT: &str = "raw_syscalls:sys_enter";

/// A running `perf`. It ends when its input is closed, so also when this is dropped.
#[derive(Debug)]
pub(super) struct SystemCalls(Child);

impl SystemCalls {
    /// `None` if there is no `perf`, or it may not trace the processes.
    pub(super) fn begin(processes: impl Iterator<Item = u32>) -> Option<Self> {
        let ids: Vec<_> = processes.map(|id| id.to_string()).collect();
        let mut perf = Command::new("perf")
            .args(["stat", "-x,", "-e", EVENT, "-p", &ids.join(","), "--", "cat"])
            .env("LC_ALL", "C")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .ok()?;
        // `perf` counts for as long as `cat` runs, so the echo shows that it has begun.
        let mut echo = || {
            perf.stdin.as_mut()?.write_all(b"\n").ok()?;
            perf.stdout.as_mut()?.read_exact(&mut [0]).ok()
        };
        if echo().is_none() {
            let _ = perf.wait();
            return None;
        }
        Some(Self(perf))
    }

    pub(super) fn end(self) -> Option<u64> {
        parse(&String::from_utf8_lossy(&self.0.wait_with_output().ok()?.stderr))
    }
}

fn parse(report: &str) -> Option<u64> {
    let line = report.lines().find(|line| line.split(',').nth(2) == Some(EVENT))?;
    line.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_counted_event_gives_a_number() {
        assert_eq!(parse("a warning\n812,,raw_syscalls:sys_enter,99,100.00,,\n"), Some(812));
        assert_eq!(parse("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        assert_eq!(parse("event syntax error: 'raw_syscalls:sys_enter'\n"), None);
    }
}
