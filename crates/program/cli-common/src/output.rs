//! Printing for people and programs. A reader that has gone away is no reason to panic.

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
/// What the system says; when the reader is gone, [`io::ErrorKind::BrokenPipe`].
pub fn line(text: impl fmt::Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}

/// With commas between, as flags take lists.
pub fn listed(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Says why the program fails, and what to do about it.
pub fn error(text: &str) {
    complain(format_args!("{} {text}", paint(Screen::of(&io::stderr()), BAD, "Error:")));
    advise(text);
}

/// Says what to do about the error with this `text`, if that is known.
pub fn advise(text: &str) {
    if let Some(code) = ErrorCode::of(text).filter(|_| !terminal::stands_in_for_etcd()) {
        let label = paint(Screen::of(&io::stderr()), GOOD, format_args!("help[{}]:", code.name));
        complain(format_args!("{label} {}\nsee quorate explain {}", code.help, code.name));
    }
}

/// Writes one line to standard error, if anybody listens there. Private keys are hidden: a message
/// may quote one that was typed in place of a file's name.
pub fn complain(text: impl fmt::Display) {
    let text = text.to_string();
    // There is nowhere left to say that nobody listens.
    let _ = writeln!(io::stderr().lock(), "{}", quorate_text::hide_private_keys(&text));
}
