//! Prints log entries, one per line.

use std::{
    io::{self, BufWriter, Write},
    ops::RangeInclusive,
};

use anyhow::bail;
use quorate_etcd_kv::Command;
use quorate_node::{Entry, Envelope};
use quorate_raft::{EntryKind, Index};
use serde_json::{Value, json};

use super::{GROUP, protojson, reader::DirectoryLogs};

/// The most characters of a request that the text format shows.
const SHOWN_MAX: usize = 160;

/// The name of an entry's kind.
pub(super) fn kind(entry: &Entry) -> &'static str {
    match entry.meta.kind {
        EntryKind::Normal => "request",
        EntryKind::Noop => "empty",
        EntryKind::Membership => "membership",
    }
}

/// An entry's request in the format of etcd's Raft log, or null if it has none. Quorate's own
/// commands are null too, unless `own_commands` is set.
fn request(entry: &Entry, own_commands: bool) -> anyhow::Result<Value> {
    Ok(match entry.meta.kind {
        EntryKind::Noop | EntryKind::Membership => Value::Null,
        EntryKind::Normal => {
            let command = Command::decode(Envelope::open(&entry.payload)?.command)?;
            let is_shown = own_commands || protojson::is_etcds(&command);
            if is_shown { protojson::request(&command) } else { Value::Null }
        }
    })
}

/// The time at which the leader appended a request, from feature level 8 on.
fn time_ms(entry: &Entry) -> Option<u64> {
    Envelope::open(&entry.payload).ok().filter(|_| entry.meta.kind == EntryKind::Normal)?.time_ms
}

/// The JSON line of a committed entry, with the fields in their documented order.
pub(super) fn request_line(
    index: Index,
    entry: &Entry,
    own_commands: bool,
) -> anyhow::Result<String> {
    let term = entry.meta.term;
    let request = request(entry, own_commands)?;
    Ok(format!(r#"{{"index":{index},"term":{term},"request":{request}}}"#))
}

/// Prints the entries of the key space's log that are in `range`.
///
/// # Errors
/// The range has no entries, or the output is closed.
pub(super) fn print(
    found: &DirectoryLogs,
    range: RangeInclusive<Index>,
    json: bool,
) -> anyhow::Result<()> {
    let Some(log) = found.groups.get(&GROUP) else {
        bail!("{} holds no log of the key space", found.directory.display());
    };
    let first = log.base().index.next();
    let last = log.last_index();
    let numbered = (first.0..).map(Index).zip(&log.entries);
    let mut wanted = numbered.filter(|(index, _)| range.contains(index)).peekable();
    if wanted.peek().is_none() {
        bail!("the log has no entries in this range; it has {first} to {last}");
    }
    let mut out = BufWriter::new(io::stdout().lock());
    for (index, entry) in wanted {
        let term = entry.meta.term.0;
        let bytes = entry.meta.bytes;
        let request =
            request(entry, true).unwrap_or_else(|error| Value::from(format!("{error:#}")));
        if json {
            let mut line = json!({"index": index.0, "term": term, "kind": kind(entry), "bytes": bytes, "request": request});
            if let Some((fields, time_ms)) = line.as_object_mut().zip(time_ms(entry)) {
                fields.insert("time_ms".to_owned(), time_ms.into());
            }
            writeln!(out, "{line}")?;
        } else {
            let text = if request.is_null() { String::new() } else { request.to_string() };
            let shown: String = text.chars().take(SHOWN_MAX).collect();
            let more = if shown.len() < text.len() { "..." } else { "" };
            writeln!(
                out,
                "{index:>10} term {term:<6} {:<10} {bytes:>8} bytes  {shown}{more}",
                kind(entry)
            )?;
        }
    }
    Ok(out.flush()?)
}
