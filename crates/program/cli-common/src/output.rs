//! Output for people and programs. A closed pipe never causes a panic.

use std::{
    fmt,
    io::{self, Write},
};

use crate::{
    error_code::ErrorCode,
    terminal::{self, BAD, GOOD, Screen, paint},
};

/// Writes one line to standard output.
///
/// # Errors
/// The write fails; with [`io::ErrorKind::BrokenPipe`] if the reader has closed the pipe.
pub fn line(text: impl fmt::Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// Joins items with commas, as flags take lists.
pub fn listed(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Prints the error, and advice for it.
pub fn error(text: &str) {
    complain(format_args!("{} {text}", paint(Screen::of(&io::stderr()), BAD, "Error:")));
    advise(text);
}

/// Prints the advice for the error with this `text`, if it has a code.
pub fn advise(text: &str) {
    if let Some(code) = ErrorCode::of(text).filter(|_| !terminal::stands_in_for_etcd()) {
        let label = paint(Screen::of(&io::stderr()), GOOD, format_args!("help[{}]:", code.name));
        complain(format_args!("{label} {}\nsee quorate explain {}", code.help, code.name));
    }
}

/// Writes one line to standard error, and ignores a failure. Private keys are hidden: a message may
/// quote one that was typed in place of a file's name.
pub fn complain(text: impl fmt::Display) {
    let text = text.to_string();
    // A failure to write to standard error cannot be reported.
    let _ = writeln!(io::stderr().lock(), "{}", quorate_text::hide_private_keys(&text));
}
