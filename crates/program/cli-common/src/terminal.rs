//! Detects an interactive terminal and its width.
//!
//! Under the names of etcd's programs no terminal is detected: scripts and etcd's own tests run
//! those on terminals, and match their output.

use std::{env, fmt::Display, io::IsTerminal, os::fd::AsRawFd, path::PathBuf};

use anstyle::{AnsiColor, Style};
use unicode_width::UnicodeWidthStr;

/// The style of errors.
pub const BAD: Style = AnsiColor::Red.on_default().bold();
/// The style of success.
pub const GOOD: Style = AnsiColor::Green.on_default();

/// The width of a terminal that does not know its own, such as a serial line.
const COLUMNS_DEFAULT: u16 = 80;

/// An interactive terminal.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    /// The width of its window.
    pub columns: usize,
    /// False if `NO_COLOR` is set.
    pub has_colour: bool,
}

impl Screen {
    /// The terminal behind `stream` with its current width, if there is one.
    pub fn of(stream: &(impl IsTerminal + AsRawFd)) -> Option<Self> {
        let is_dumb = env::var_os("TERM").is_some_and(|kind| kind == "dumb");
        if !stream.is_terminal() || is_dumb || stands_in_for_etcd() {
            return None;
        }
        let columns = match termion::terminal_size_fd(stream) {
            Ok((columns @ 1.., _)) => columns,
            Ok(_) | Err(_) => COLUMNS_DEFAULT,
        };
        let has_colour = env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Some(Self { columns: columns.into(), has_colour })
    }
}

/// `text` in `style`, if it goes to a screen with colour.
pub fn paint(screen: Option<Screen>, style: Style, text: impl Display) -> String {
    let style = if screen.is_some_and(|screen| screen.has_colour) { style } else { Style::new() };
    format!("{style}{text}{style:#}")
}

/// Wraps `text` to `columns`, at spaces where possible.
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for character in text.chars() {
        line.push(character);
        while line.width() > columns && line.len() > character.len_utf8() {
            let before_last = line.len() - character.len_utf8();
            let rest = line.split_off(line.rfind(' ').map_or(before_last, |space| space + 1));
            lines.push(std::mem::replace(&mut line, rest).trim_end().to_owned());
        }
    }
    lines.push(line);
    lines
}

/// Whether the binary was called by the name of one of etcd's programs.
pub fn stands_in_for_etcd() -> bool {
    let program = PathBuf::from(env::args_os().next().unwrap_or_default());
    ["etcd", "etcdctl", "etcdutl"].iter().any(|name| program.ends_with(name))
}
