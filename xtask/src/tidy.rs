//! Checks for recurring review comments: long files, skipped tests, tests that wait, decisions by
//! an error's text, notes left behind.

use anyhow::{Result, bail};

use crate::source::{self, Source};

/// A file with more lines than this, without its tests, has a second idea in it.
const FILE_LINES_MAX: usize = 600;

/// Files that may exceed the limit, each with its own limit. A number here may only decrease.
const LONGER_FILES: [(&str, usize); 0] = [];

/// Words that no line of code may hold, with the reason.
const NOWHERE: [(&str, &str); 5] = [
    ("#[ignore", "a test that is skipped proves nothing: fix or remove it"),
    ("todo!(", "finish it, or leave it out"),
    ("unimplemented!(", "return an error that says so"),
    ("dbg!(", "use tracing"),
    ("unsafe {", "no crate here needs it"),
];

/// Words that no test may hold, with the reason.
const NOT_IN_TESTS: [(&str, &str); 4] = [
    ("thread::sleep", USE_WAIT),
    ("time::sleep(", USE_WAIT),
    ("park_timeout", USE_WAIT),
    ("thread::yield_now", USE_WAIT),
];
const USE_WAIT: &str = "use simulated time, or wait for a condition with quorate_test_support";

/// Expressions for the text of an error, and what may not follow them in shipped code.
const ERROR_TEXTS: [&str; 6] = [
    ".message()",
    "error.to_string()",
    "status.to_string()",
    "refusal.text",
    ".cancel_reason",
    ".fault_text",
];
const TEXT_TESTS: [&str; 8] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".split_once(",
    ".find(",
    " == ",
    " != ",
];
/// The file with the texts of etcd and of earlier releases.
const CAUSES: &str = "crates/etcd/etcd-client/src/cause.rs";

/// Examples whose subject is real time: a benchmark, and the lifetime of a lock.
const REAL_TIME_EXAMPLES: [&str; 2] =
    ["crates/extensions/tikv/tikv-pd/examples/failover.rs", "crates/quorate/examples/lock.rs"];

/// Words that mark something unfinished, in comments too.
const MARKS: [&str; 3] = ["TODO", "FIXME", "XXX"];

/// Checks every file.
pub(crate) fn check() -> Result<()> {
    // This file contains the patterns that it looks for.
    let sources = source::all()?.into_iter().filter(|source| source.path != "xtask/src/tidy.rs");
    let problems: Vec<String> = sources.flat_map(|source| problems(&source)).collect();
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("\n")) }
}

fn problems(source: &Source) -> Vec<String> {
    let mut problems = Vec::new();
    problems.extend(length_problem(source));
    problems.extend(head_problem(source));
    problems.extend(words(&source.path, &source.shipped(), &NOWHERE));
    problems.extend(words(&source.path, &source.tests(), &NOWHERE));
    if !REAL_TIME_EXAMPLES.contains(&source.path.as_str()) {
        problems.extend(words(&source.path, &source.tests(), &NOT_IN_TESTS));
    }
    problems.extend(text_decisions(source));
    problems.extend(marks(source));
    problems
}

fn length_problem(source: &Source) -> Option<String> {
    let lines = if source.is_test() { source.tests().len() } else { source.shipped().len() };
    let allowed = LONGER_FILES.iter().find(|(path, _)| *path == source.path);
    let limit = allowed.map_or(FILE_LINES_MAX, |(_, lines)| *lines);
    (lines > limit).then(|| {
        format!("{}: {lines} lines are more than {limit}: split the file by topic", source.path)
    })
}

/// Every file must begin with a `//!` comment.
fn head_problem(source: &Source) -> Option<String> {
    let good = source.is_test() || source.text.starts_with("//!");
    (!good).then(|| format!("{}: does not begin with a line of `//!`", source.path))
}

fn words(path: &str, lines: &[(usize, &str)], banned: &[(&str, &str)]) -> Vec<String> {
    let mut problems = Vec::new();
    for (number, line) in lines {
        for (word, reason) in banned.iter().filter(|(word, _)| line.contains(word)) {
            problems.push(format!("{path}:{number}: {word}: {reason}"));
        }
    }
    problems
}

fn text_decisions(source: &Source) -> Vec<String> {
    if source.path == CAUSES || !source.path.starts_with("crates/") {
        return Vec::new();
    }
    let is_test = |rest: &str| TEXT_TESTS.iter().any(|test| rest.starts_with(test));
    let decides = |line: &str| ERROR_TEXTS.iter().any(|text| line.split(text).skip(1).any(is_test));
    let advice = format!("decide by an enum or a `CauseTag`, or move the text to {CAUSES}");
    let lines = source.shipped().into_iter().filter(|(_, line)| decides(line));
    lines.map(|(number, _)| format!("{}:{number}: {advice}", source.path)).collect()
}

fn marks(source: &Source) -> Vec<String> {
    let is_word = |line: &str, mark: &str| {
        line.split(|c: char| !c.is_alphanumeric()).any(|word| word == mark)
    };
    let lines = (1..).zip(source.text.lines());
    lines
        .filter(|(_, line)| MARKS.iter().any(|mark| is_word(line, mark)))
        .map(|(number, _)| format!("{}:{number}: a note that something is unfinished", source.path))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        problems(&Source { path: path.to_owned(), text: text.to_owned() }).len()
    }

    #[test]
    fn tests_neither_wait_nor_are_skipped() {
        let waits = "//! A test.\n#[test]\nfn waits() {\n    thread::sleep(LONG);\n}\n";
        assert_eq!(found("crates/a/tests/a.rs", waits), 1);
        assert_eq!(found("crates/a/src/a.rs", waits), 0);
        assert_eq!(found("crates/a/src/a.rs", "//! A.\n#[ignore]\n"), 1);
    }

    #[test]
    fn only_tests_and_one_file_decide_by_the_text_of_an_error() {
        let decides = "//! A.\nif status.message().contains(\"full\") {}\n";
        assert_eq!(found("crates/a/src/a.rs", decides), 1);
        assert_eq!(found("crates/a/tests/a.rs", decides), 0);
        assert_eq!(found(CAUSES, decides), 0);
        assert_eq!(found("crates/a/src/a.rs", "//! A.\nlog(status.message());\n"), 0);
    }

    #[test]
    fn long_files_and_files_without_a_head_are_found() {
        let long = "//! A.\n".to_owned() + &"line\n".repeat(FILE_LINES_MAX);
        assert_eq!(found("crates/a/src/a.rs", &long), 1);
        assert_eq!(found("crates/a/src/a.rs", "use a;\n"), 1);
        assert_eq!(found("crates/a/src/a.rs", "//! A.\n"), 0);
    }

    #[test]
    fn notes_of_something_unfinished_are_found_in_comments_too() {
        assert_eq!(found("crates/a/src/a.rs", "//! A.\n// FIXME later\n"), 1);
        assert_eq!(found("crates/a/src/a.rs", "//! A.\n// FIXMEs are other words\n"), 0);
    }
}
