//! Counts the passed tests, names the failed ones with their panics, and finds the slowest.

use std::{cmp::Reverse, fmt, time::Duration};

const NO_RESULT: &str = "(the program ended without a result)";
/// How much of a panic is repeated: its place, and the message of a failed comparison.
const PANIC_LINES_MAX: usize = 4;
const PANIC_COLUMNS_MAX: usize = 300;
/// How many of the slowest tests are printed.
const SLOWEST_MAX: usize = 15;

/// The results of the programs that have ended.
#[derive(Default)]
pub(super) struct Summary {
    passed: usize,
    /// Each failed test, after cargo's options that select its program, and before its panic.
    failed: Vec<String>,
    /// The indented lines since the last `failures:`, which at a program's end are test names.
    listed: Vec<String>,
    /// The failed tests of the program that has just ended.
    failed_in_program: Vec<String>,
    /// The elapsed time of each test, with its program and name.
    times: Vec<(Duration, String)>,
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
            // Cargo runs the doc tests, and names the crate of those that failed.
            if self.failed_in_program.is_empty() {
                self.failed_in_program.push(NO_RESULT.to_owned());
            }
            let program = program.trim_matches('`');
            let names = self.failed_in_program.drain(..);
            self.failed.extend(names.map(|name| format!("{program} {name}")));
        }
    }

    /// Adds the output of one program. Its status decides, so output that is not understood cannot
    /// hide a failure.
    pub(super) fn add(&mut self, program: &str, output: &str, has_succeeded: bool) {
        let failed_before = self.failed.len();
        self.listed.clear();
        output.lines().for_each(|line| self.read(line));
        let times = output.lines().filter_map(timed_test);
        self.times.extend(times.map(|(name, took)| (took, format!("{program} {name}"))));
        let names = self.failed_in_program.drain(..);
        self.failed
            .extend(names.map(|name| format!("{program} {name}{}", panic_of(&name, output))));
        if !has_succeeded && self.failed.len() == failed_before {
            self.failed.push(format!("{program} {NO_RESULT}"));
        }
    }

    pub(super) fn has_failures(&self) -> bool {
        !self.failed.is_empty()
    }

    pub(super) fn has_passes(&self) -> bool {
        self.passed > 0
    }

    /// A table of the slowest tests, if any took a second. The times are elapsed ones, so they
    /// include waits and the load of other tests.
    pub(super) fn slowest(&self) -> String {
        let mut slow: Vec<_> = self.times.iter().filter(|(took, _)| took.as_secs() > 0).collect();
        slow.sort_by_key(|(took, _)| Reverse(*took));
        let rows = slow.iter().take(SLOWEST_MAX);
        let rows: Vec<_> =
            rows.map(|(took, name)| format!("{:7.1} s  {name}\n", took.as_secs_f64())).collect();
        if rows.is_empty() {
            String::new()
        } else {
            format!("The slowest tests:\n{}", rows.concat())
        }
    }
}

/// Reads a line such as `test log::cut ... ok <1.250s>`.
fn timed_test(line: &str) -> Option<(&str, Duration)> {
    let (name, result) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let (_, seconds) = result.strip_suffix("s>")?.rsplit_once('<')?;
    Some((name, Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?))
}

/// The start of the last panic of the test `name`, indented. The end of a cut log then has it.
fn panic_of(name: &str, output: &str) -> String {
    let Some(start) = output.rfind(&format!("thread '{name}' ")) else { return String::new() };
    let lines = output[start..].lines().take(PANIC_LINES_MAX);
    lines
        .take_while(|line| !line.is_empty() && !line.starts_with("note: "))
        .flat_map(|line| "\n    ".chars().chain(line.chars().take(PANIC_COLUMNS_MAX)))
        .collect()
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

    const ONE_FAILED: &str = "failures:\n    its output\nfailures:\n    log::cut\n\n\
        test result: FAILED. 2 passed; 1 failed; 0 ignored\n";

    #[test]
    fn failed_tests_and_crashed_programs_are_named() {
        let mut summary = Summary::default();
        summary.add("-p a --lib", ONE_FAILED, false);
        summary.add("-p b --test it", "", false);
        summary.add("-p c --lib", "test result: ok. 40 passed; 0 failed; 0 ignored", true);
        let expected = "\nFAILED -p a --lib log::cut\n\
            FAILED -p b --test it (the program ended without a result)\n42 passed, 2 failed";
        assert_eq!(summary.to_string(), expected);
    }

    #[test]
    fn failed_test_is_followed_by_its_last_panic() {
        let panic = |name, why| format!("thread '{name}' (7) panicked at log.rs:1:2:\n{why}\n\n");
        let panics = [panic("log::cut", "caught"), panic("log::cut", "no"), panic("log::cuts", "")];
        let mut summary = Summary::default();
        summary.add("-p a --lib", &(panics.concat() + ONE_FAILED), false);
        let expected = "\nFAILED -p a --lib log::cut\n    \
            thread 'log::cut' (7) panicked at log.rs:1:2:\n    no\n2 passed, 1 failed";
        assert_eq!(summary.to_string(), expected);
    }

    #[test]
    fn failed_doc_tests_are_named_by_their_crate() {
        let mut summary = Summary::default();
        let output = format!("{ONE_FAILED}error: doctest failed, to rerun pass `-p a --doc`");
        summary.add("--workspace --doc", &output, false);
        assert_eq!(summary.to_string(), "\nFAILED -p a --doc log::cut\n2 passed, 1 failed");
    }

    #[test]
    fn slowest_tests_of_all_programs_come_first() {
        let mut summary = Summary::default();
        summary.add("-p a --lib", "test quick ... ok <0.900s>", true);
        assert_eq!(summary.slowest(), "");
        summary.add("-p a --lib", "test slow ... ok <1.500s>\ntest untimed ... ok", true);
        summary.add("-p b --lib", "test slower ... FAILED <12.000s>", false);
        let rows = "   12.0 s  -p b --lib slower\n    1.5 s  -p a --lib slow\n";
        assert_eq!(summary.slowest(), format!("The slowest tests:\n{rows}"));
    }

    #[test]
    fn status_decides_over_the_output() {
        let mut summary = Summary::default();
        summary.add("-p a --lib", "test result: ok. 3 passed;", true);
        assert!(!summary.has_failures());
        summary.add("-p b --lib", "test result: ok. 3 passed;", false);
        assert!(summary.has_failures());
    }
}
