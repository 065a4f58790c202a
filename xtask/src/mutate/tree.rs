//! The copy of the repository in which faults are planted.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::faults::Fault;
use crate::source;

/// The timeout of a build, or of tests without a fault.
const CARGO_TIME_MAX: Duration = Duration::from_mins(15);
/// With a fault, tests hang when they take this much more than three times as long as without.
const HUNG_AFTER: Duration = Duration::from_secs(20);
/// The exit code of `timeout` when the time is up.
const TIMED_OUT: i32 = 124;

/// The outcome of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A test failed.
    Noticed,
    /// The tests did not end.
    Hung,
    /// All tests passed.
    Unnoticed,
    /// It does not compile.
    NoFault,
    /// The run ended first.
    OutOfTime,
}

/// The copy.
#[derive(Debug)]
pub(super) struct Tree {
    root: PathBuf,
    target: PathBuf,
    deadline: Option<Instant>,
    /// The duration of the tests without a fault, by crate and filter.
    usual: BTreeMap<(String, &'static str), Duration>,
}

impl Tree {
    /// Makes the copy the same as the repository; files that are so already stay untouched, so that
    /// little is built again.
    pub(super) fn copy(deadline: Option<Instant>) -> Result<Self> {
        let whole = source::root().canonicalize().context("find the repository")?;
        let target = whole.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
        let tree = Self { root: target.join("mutate"), target, deadline, usual: BTreeMap::new() };
        let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(&whole).output();
        let listed = listed.context("list the files with git")?;
        ensure!(listed.status.success(), "git ls-files: {}", listed.status);
        for name in String::from_utf8(listed.stdout)?.split('\0').filter(|name| !name.is_empty()) {
            if let Ok(target) = fs::read_link(whole.join(name)) {
                tree.link(name, &target)?;
                continue;
            }
            let content = fs::read(whole.join(name));
            // A file that was removed and not yet committed.
            let Ok(content) = content else { continue };
            tree.write(name, &content)?;
        }
        Ok(tree)
    }

    /// Plants a fault, runs the tests of its crate, and takes it out again.
    pub(super) fn plant(&mut self, fault: &Fault) -> Result<Verdict> {
        let Some(usual) = self.usual_time(fault)? else { return Ok(Verdict::OutOfTime) };
        let path = self.root.join(&fault.path);
        let whole =
            fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let mut lines: Vec<&str> = whole.split('\n').collect();
        let line = fault.number.checked_sub(1).and_then(|number| lines.get_mut(number));
        let line = line
            .filter(|line| **line == fault.before)
            .context("the copy differs from the repository")?;
        *line = &fault.after;
        self.write(&fault.path, lines.join("\n").as_bytes())?;
        let verdict = self.test(fault, usual * 3 + HUNG_AFTER);
        self.write(&fault.path, whole.as_bytes())?;
        Ok(verdict?.0)
    }

    /// The duration of the tests for `fault` when it is not planted; `None` if the run ends first.
    fn usual_time(&mut self, fault: &Fault) -> Result<Option<Duration>> {
        let tests = (fault.package.clone(), fault.test_filter());
        if let Some(known) = self.usual.get(&tests) {
            return Ok(Some(*known));
        }
        let (verdict, took) = self.test(fault, CARGO_TIME_MAX)?;
        if verdict == Verdict::OutOfTime {
            return Ok(None);
        }
        ensure!(
            verdict == Verdict::Unnoticed,
            "the tests of {} fail without any fault",
            fault.package
        );
        println!("the tests of {} take {took:.0?}", fault.package);
        self.usual.insert(tests, took);
        Ok(Some(took))
    }

    /// Builds and runs the tests for `fault`, and measures their duration.
    fn test(&self, fault: &Fault, time_max: Duration) -> Result<(Verdict, Duration)> {
        let built = self.cargo_test(fault, "--no-run", CARGO_TIME_MAX)?;
        let begun = Instant::now();
        let verdict = match built {
            Verdict::Unnoticed => self.cargo_test(fault, fault.test_filter(), time_max)?,
            Verdict::OutOfTime => built,
            Verdict::Noticed | Verdict::Hung | Verdict::NoFault => Verdict::NoFault,
        };
        Ok((verdict, begun.elapsed()))
    }

    fn cargo_test(&self, fault: &Fault, argument: &str, time_max: Duration) -> Result<Verdict> {
        let left = self.deadline.map_or(time_max, |end| end.duration_since(Instant::now()));
        let mut command = Command::new("timeout");
        command.arg(left.min(time_max).as_secs().max(1).to_string());
        command.arg(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args(["test", "--tests", "-p", &fault.package, argument]).current_dir(&self.root);
        // Under a wrapper cargo keeps the workspace's own crates apart: no other build gets one
        // with a fault.
        command.env("CARGO_TARGET_DIR", &self.target).env("RUSTC_WORKSPACE_WRAPPER", "env");
        command.env("CARGO_INCREMENTAL", "1").env("PROPTEST_MAX_SHRINK_ITERS", "0");
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().context("run cargo")?;
        let output = BufReader::new(child.stdout.take().context("read what cargo prints")?);
        if output.lines().map_while(Result::ok).any(|line| line.ends_with("FAILED")) {
            // One failure is enough. `timeout` passes this signal on to all that it started.
            Command::new("sh")
                .args(["-c", &format!("kill {}", child.id())])
                .status()
                .context("end the tests")?;
        }
        Ok(match child.wait().context("wait for cargo")?.code() {
            Some(0) => Verdict::Unnoticed,
            Some(TIMED_OUT) if left < time_max => Verdict::OutOfTime,
            Some(TIMED_OUT) => Verdict::Hung,
            _ => Verdict::Noticed,
        })
    }

    /// Makes a symbolic link in the copy, if it is not there.
    fn link(&self, name: &str, target: &Path) -> Result<()> {
        let path = self.root.join(name);
        if path.is_symlink() {
            return Ok(());
        }
        fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
        std::os::unix::fs::symlink(target, &path).with_context(|| format!("make {name}"))
    }

    /// Writes a file of the copy, if its content differs.
    fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.root.join(name);
        if fs::read(&path).is_ok_and(|known| known == content) {
            return Ok(());
        }
        let folder = path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
        fs::write(&path, content).with_context(|| format!("write {}", path.display()))
    }
}
