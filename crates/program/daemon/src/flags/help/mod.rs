//! The server's help, rendered from the flag table: `-h`, `--help`, and the grammar for
//! completions and the manual page. [`reference()`] is the book's page, `docs/book/flags.md`.

mod reference;

pub use self::reference::reference;
use super::table::{self, Effect, Flag, Kind};

/// The width of `--help`.
pub const COLUMNS: usize = 100;

const ABOUT: &str = "Run one member of a cluster, with etcd's flags and ETCD_* variables";

const SYNTAX: &str = "Write a flag as --flag VALUE or --flag=VALUE, or set the variable ETCD_FLAG. \
    A switch is --flag or --flag=false. Lists are separated by commas, a DURATION is written \
    as 500ms, 30s or 1h, and BYTES as 1048576, 512MiB or 8GB.";

const OLD_NAMES: &str = "Older names of the flags above";
const NO_EFFECT: &str = "Flags of etcd that have no effect";

/// The flags that `-h` lists, each with a summary that fits its line.
pub const FIRST_FLAGS: [(&str, &str); 10] = [
    ("name", "This member's name"),
    ("data-dir", "Data directory (default: NAME.etcd)"),
    ("listen-client-urls", "Listen for clients (localhost:2379)"),
    ("advertise-client-urls", "URLs at which clients reach this member"),
    ("listen-peer-urls", "Listen for peers (localhost:2380)"),
    ("initial-advertise-peer-urls", "URLs at which peers reach this member"),
    ("initial-cluster", "Names and peer URLs of all members"),
    ("initial-cluster-state", "'new', or 'existing' after the first start"),
    ("tikv", "Also serve TiKV's API"),
    ("config-file", "Read all settings from a YAML file"),
];

/// The examples of both kinds of help.
pub const EXAMPLES: &str = r"Example: a single member on localhost:2379, for etcd's and TiKV's clients
  quorate server --name a --tikv
Example: the first of three members, on the hosts a, b and c
  quorate server --name a --initial-advertise-peer-urls http://a:2380 \
    --listen-peer-urls http://0.0.0.0:2380 \
    --listen-client-urls http://0.0.0.0:2379 \
    --advertise-client-urls http://a:2379 \
    --initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380";

/// The text of `quorate server -h`, which fits a screen of 80 by 24.
pub(super) fn short() -> String {
    let rows = FIRST_FLAGS.iter().filter_map(|(name, summary)| {
        let flag = table::find(name).filter(|it| !matches!(it.effect, Effect::Absent(_)))?;
        Some(format!("  {:34}  {summary}\n", synopsis(flag)))
    });
    let rows: String = rows.collect();
    format!(
        "{ABOUT}\nUsage: quorate server [flags]\n\n{rows}\n{EXAMPLES}\n\n\
         quorate server --help lists all flags by topic."
    )
}

/// The text of `--help`: the examples, and all flags by topic.
pub(super) fn long(program: &str) -> String {
    let examples = EXAMPLES.replace("quorate server", program);
    let mut lines =
        vec![format!("{ABOUT}\nUsage: {program} [flags]\n\n{examples}\n"), wrapped(0, SYNTAX)];
    for (heading, flags) in table::topics() {
        lines.push(format!("\n{heading}:"));
        for flag in flags.iter().filter(|flag| !is_old_name(flag)) {
            lines.push(format!("  {}{}", synopsis(flag), notes(flag)));
            lines.push(wrapped(6, &flag.help()));
        }
    }
    lines.push(format!("\n{OLD_NAMES}:"));
    lines.push(wrapped(2, &names(old_names())));
    lines.push(format!("\n{NO_EFFECT}:"));
    for (reason, flags) in ignored_by_reason() {
        lines.push(wrapped(2, &names(flags)));
        lines.push(wrapped(6, &reason));
    }
    lines.join("\n")
}

/// The server's flags, for completions and the manual page. It parses nothing: `command_line`
/// does, by Go's rules.
pub fn grammar() -> clap::Command {
    let current = table::topics().into_iter().flat_map(|(heading, flags)| {
        flags.into_iter().filter(|flag| !is_old_name(flag)).map(move |flag| argument(flag, heading))
    });
    clap::Command::new("server")
        .about(ABOUT)
        .args(current)
        .args(old_names().map(|flag| argument(flag, OLD_NAMES)))
        .args(table::ignored().iter().map(|flag| argument(flag, NO_EFFECT)))
}

fn argument(flag: &Flag, heading: &'static str) -> clap::Arg {
    let argument = clap::Arg::new(flag.name)
        .long(flag.name)
        .value_name(flag.value_name)
        .help(flag.help())
        .help_heading(heading)
        .default_value(Some(flag.default.trim_matches('\'')).filter(|it| !it.is_empty()));
    match flag.kind {
        Kind::Bool => argument.num_args(0..=1).require_equals(true),
        Kind::Text | Kind::Duration => argument,
    }
}

/// The flag as it is typed, such as `--data-dir DIR`.
fn synopsis(flag: &Flag) -> String {
    match flag.kind {
        Kind::Bool => format!("--{}", flag.name),
        Kind::Text | Kind::Duration => format!("--{} {}", flag.name, flag.value_name),
    }
}

/// The default for display; `None` if it is empty.
fn default(flag: &Flag) -> Option<String> {
    let default = literal_default(flag).map_or_else(|| flag.default.replace('\'', ""), Into::into);
    Some(default).filter(|default| !default.is_empty())
}

/// The default if it is a value, not a description.
fn literal_default(flag: &Flag) -> Option<&'static str> {
    flag.default.strip_prefix('\'')?.strip_suffix('\'').filter(|value| !value.contains('\''))
}

/// The bracketed notes after a flag's synopsis.
fn notes(flag: &Flag) -> String {
    let default = default(flag).map(|default| format!("  [default: {default}]"));
    default.unwrap_or_default() + if flag.is_own { "  [not in etcd]" } else { "" }
}

fn is_old_name(flag: &Flag) -> bool {
    flag.current_name() != flag.name
}

fn old_names() -> impl Iterator<Item = &'static Flag> {
    table::topics().into_iter().flat_map(|(_, flags)| flags).filter(|flag| is_old_name(flag))
}

/// The flags without an effect, in runs that share a reason.
fn ignored_by_reason() -> impl Iterator<Item = (String, &'static [Flag])> {
    let runs = table::ignored().chunk_by(|one, other| one.help() == other.help());
    runs.filter_map(|flags| Some((flags.first()?.help(), flags)))
}

fn names<'f>(flags: impl IntoIterator<Item = &'f Flag>) -> String {
    flags.into_iter().map(|flag| format!("--{}", flag.name)).collect::<Vec<_>>().join(", ")
}

/// Breaks ASCII `text` into indented lines of at most [`COLUMNS`].
fn wrapped(indent: usize, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= COLUMNS => line.extend([" ", word]),
            Some(_) | None => lines.push(" ".repeat(indent) + word),
        }
    }
    lines.join("\n")
}
