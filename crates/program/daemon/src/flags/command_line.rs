//! Parses a command line as Go's `flag` package does, which is what etcd's users expect.
//!
//! `-flag` and `--flag` are equivalent. A value follows `=` or is the next argument; boolean flags
//! take a value only after `=`. A positional argument is an error, as in etcd.

use quorate_cli_common::flags::secrets;

use super::table::{self, Kind};

/// The parsed arguments, in order. If a flag is repeated, the last value wins.
#[derive(Debug, Default)]
pub(super) struct Given {
    /// Flags of the table with their values.
    pub(super) values: Vec<(String, String)>,
    /// `--help`.
    pub(super) help: bool,
    /// `-h`.
    pub(super) short_help: bool,
    /// `--version`.
    pub(super) version: bool,
}

impl Given {
    /// The value of a flag, if it was given.
    pub(super) fn value(&self, flag: &str) -> Option<&String> {
        self.values.iter().rev().find(|(name, _)| name == flag).map(|(_, value)| value)
    }
}

/// Parses `arguments`.
///
/// # Errors
/// A message that names the invalid argument.
pub(super) fn parse(arguments: &[String]) -> Result<Given, String> {
    let mut given = Given::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let parts = split(argument);
        let is_known =
            |name| table::find(name).is_some() || ["help", "h", "version"].contains(&name);
        // An unquoted secret that contains a space continues in the next argument.
        if let Some((flag, _)) =
            given.values.last().filter(|(flag, _)| secrets::is_secret(flag, ""))
            && !parts.is_some_and(|(name, _)| is_known(name) || argument.starts_with("--"))
        {
            return Err(format!("the argument after the value of --{flag} is not a valid flag"));
        }
        let (name, value) = parts.ok_or_else(|| {
            let word = if secrets::is_secret("", argument) { secrets::HIDDEN } else { argument };
            format!("\"{}\" is not a valid flag", secrets::name_only(word))
        })?;
        match name {
            "help" => given.help = true,
            "h" => given.short_help = true,
            "version" => given.version = value != Some("false"),
            _ => {
                let flag = table::find(name).ok_or_else(|| unknown(name))?;
                // Before its value is looked for: the syntax of that is unknown.
                flag.check_present(&format!("--{name}"))?;
                let value = match (value, flag.kind) {
                    (Some(value), _) => value.to_owned(),
                    (None, Kind::Bool) => "true".to_owned(),
                    (None, Kind::Text | Kind::Duration) => {
                        rest.next().ok_or_else(|| format!("--{name} needs a value"))?.clone()
                    }
                };
                given.values.push((name.to_owned(), value));
            }
        }
    }
    Ok(given)
}

fn unknown(name: &str) -> String {
    let spelt = |name: &str| format!("--{name}");
    format!("unknown flag --{}{}", secrets::name_only(name), table::suggestion(&spelt(name), spelt))
}

/// Splits an argument into the flag's name and its `=value`, if any.
fn split(argument: &str) -> Option<(&str, Option<&str>)> {
    let flag = argument
        .strip_prefix("--")
        .or_else(|| argument.strip_prefix('-'))
        .filter(|flag| !flag.is_empty() && !flag.starts_with(['-', '=']))?;
    Some(match flag.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (flag, None),
    })
}
