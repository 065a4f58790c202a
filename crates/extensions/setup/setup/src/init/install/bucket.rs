//! `bucket.env`, the bucket's keys in the form that systemd's `EnvironmentFile` reads.

use anyhow::{Result, ensure};

pub(super) const BUCKET_FILE: &str = "bucket.env";

/// The variables of the file at `path`. The error names lines only by number, since they hold
/// secrets. systemd would skip a line of another form, and print it into the journal.
pub(super) fn variables<'t>(path: &str, text: &'t str) -> Result<Vec<(&'t str, &'t str)>> {
    let mut variables = Vec::new();
    let mut malformed = Vec::new();
    for (line, number) in text.split('\n').zip(1_usize..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match assignment(line) {
            Some(variable) => variables.push(variable),
            None => malformed.push(number.to_string()),
        }
    }
    ensure!(
        malformed.is_empty(),
        "{path}: these lines are not NAME=VALUE, without export, spaces or a carriage return: {}",
        malformed.join(" ")
    );
    Ok(variables)
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    let (value, forbidden) = match (within('\''), within('"')) {
        (Some(inner), _) => (inner, "'"),
        (_, Some(inner)) => (inner, "\"\\"),
        _ => (value, "'\"\\ \t\r\x0b\x0c"),
    };
    let is_forbidden = |c: char| forbidden.contains(c) || c == '\0';
    (is_name && !value.contains(is_forbidden)).then_some((name, value))
}
