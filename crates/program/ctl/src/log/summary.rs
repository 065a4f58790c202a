//! Summarizes a log.

use std::fmt::Write as _;

use quorate_node::{Entry, GroupLog};
use quorate_raft::{GroupId, Index};
use serde_json::{Value, json};

use super::{entries::kind, reader::DirectoryLogs};

/// A run of consecutive entries of one term.
#[derive(Debug, PartialEq, Eq)]
struct Part {
    term: u64,
    first: Index,
    last: Index,
    bytes: u64,
}

/// Splits the log by term.
fn parts(log: &GroupLog) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for (index, entry) in (log.base().index.next().0..).map(Index).zip(&log.entries) {
        let term = entry.meta.term.0;
        let bytes = u64::from(entry.meta.bytes);
        match parts.last_mut().filter(|part| part.term == term) {
            Some(part) => (part.last, part.bytes) = (index, part.bytes + bytes),
            None => parts.push(Part { term, first: index, last: index, bytes }),
        }
    }
    parts
}

fn count(log: &GroupLog, wanted: &str) -> usize {
    log.entries.iter().filter(|entry| kind(entry) == wanted).count()
}

/// The index and size of the largest entry.
fn largest(log: &GroupLog) -> Option<(Index, u32)> {
    let sizes = log.entries.iter().map(|entry: &Entry| entry.meta.bytes);
    let numbered = (log.base().index.next().0..).map(Index).zip(sizes);
    numbered.max_by_key(|(_, bytes)| *bytes)
}

/// The summary as text.
pub(super) fn text(found: &DirectoryLogs) -> String {
    let mut text = found.directory.display().to_string();
    if let Some(owner) = &found.owner {
        let _ = write!(text, ": member {} of cluster {}", owner.member, owner.cluster);
    }
    let (segments, bytes) = found.segments;
    let _ = write!(text, "\n  {segments} segments, {bytes} bytes on the disk");
    for (group, log) in &found.groups {
        text.push_str(&group_text(*group, log));
    }
    if let Some(damage) = &found.damage {
        let _ = write!(text, "\n  damaged, and read up to the damage: {damage}");
    }
    text
}

fn group_text(group: GroupId, log: &GroupLog) -> String {
    let base = log.base().index;
    let last = log.last_index();
    let mut text = format!("\n  group {group}: ");
    if log.entries.is_empty() {
        let _ = write!(text, "no entries after {base}");
    } else {
        let _ = write!(text, "entries {} to {last}", base.next());
    }
    let committed = log.hard_state.commit.max(base);
    let _ = write!(text, ", committed up to {committed} at least, term {}", log.hard_state.term);
    if base > Index(0) {
        let _ = write!(text, "\n    1 to {base} are compacted into the member's state");
    }
    for part in parts(log) {
        let Part { term, first, last, bytes } = part;
        let entries = last.0 - first.0 + 1;
        let _ = write!(
            text,
            "\n    term {term:<6} {first:>10} to {last:<10} {entries:>9} entries {bytes:>12} bytes"
        );
    }
    let [requests, empty, memberships] =
        ["request", "empty", "membership"].map(|it| count(log, it));
    if let Some((index, bytes)) = largest(log) {
        let _ = write!(
            text,
            "\n    {requests} requests, {empty} empty, {memberships} memberships; the largest is {index} with {bytes} bytes"
        );
    }
    text
}

/// The summary as JSON.
pub(super) fn json(found: &DirectoryLogs) -> Value {
    let group = |(group, log): (&GroupId, &GroupLog)| {
        let terms = parts(log).into_iter().map(|Part { term, first, last, bytes }| {
            json!({"term": term, "first": first.0, "last": last.0, "bytes": bytes})
        });
        json!({
            "group": group.0,
            "cut": log.base().index.0,
            "last": log.last_index().0,
            "committed": log.hard_state.commit.max(log.base().index).0,
            "term": log.hard_state.term.0,
            "requests": count(log, "request"),
            "empty": count(log, "empty"),
            "memberships": count(log, "membership"),
            "terms": terms.collect::<Vec<_>>(),
        })
    };
    json!({
        "directory": found.directory.display().to_string(),
        "member": found.owner.as_ref().map(|owner| &owner.member),
        "cluster": found.owner.as_ref().map(|owner| &owner.cluster),
        "segments": found.segments.0,
        "bytes": found.segments.1,
        "groups": found.groups.iter().map(group).collect::<Vec<_>>(),
        "damage": found.damage,
    })
}

/// The one-line result of `log verify`.
pub(super) fn verdict(found: &DirectoryLogs) -> String {
    let directory = found.directory.display();
    let entries: usize = found.groups.values().map(|log| log.entries.len()).sum();
    let (segments, bytes) = found.segments;
    match &found.damage {
        None => format!(
            "{directory}: the log is whole: {entries} entries in {segments} segments, {bytes} bytes"
        ),
        Some(damage) => {
            format!("{directory}: damaged: {damage}; {entries} entries before that can be read")
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_raft::{EntryKind, EntryMeta, HardState, Term};

    use super::*;

    #[test]
    fn entries_are_grouped_by_term_and_the_largest_is_found() {
        let entry = |(term, bytes): (u64, u32)| {
            let meta = EntryMeta { term: Term(term), kind: EntryKind::Normal, bytes };
            Entry { meta, payload: Bytes::new() }
        };
        let entries: Vec<_> = [(1, 5), (1, 9), (3, 7)].into_iter().map(entry).collect();
        let log = GroupLog { hard_state: HardState::default(), base: None, entries };
        let part =
            |term, first, last, bytes| Part { term, first: Index(first), last: Index(last), bytes };
        assert_eq!(parts(&log), [part(1, 1, 2, 14), part(3, 3, 3, 7)]);
        assert_eq!(largest(&log), Some((Index(2), 9)));
    }
}
