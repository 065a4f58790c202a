//! Log entries with their content, which the core does not see. The state machine is one register,
//! `x`.

use std::fmt;

use quorate_raft::{EntryId, EntryKind, EntryMeta, Index, Membership, Term};

use crate::run::list;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) term: Term,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Noop,
    /// Sets `x`. Each write of a run has another value.
    Write(u64),
    Members(Membership),
}

impl Entry {
    pub(crate) fn meta(&self) -> EntryMeta {
        let (kind, bytes) = match &self.content {
            Content::Noop => (EntryKind::Noop, 0),
            Content::Write(_) => (EntryKind::Normal, 1),
            Content::Members(members) => (EntryKind::Membership, members.content_bytes()),
        };
        EntryMeta { term: self.term, kind, bytes }
    }

    pub(crate) fn membership(&self) -> Option<Membership> {
        if let Content::Members(members) = &self.content { Some(members.clone()) } else { None }
    }
}

/// The term, a colon and the content: `2:`, `2:x=7` or `2:1,4,5/1,2,3`.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Noop => write!(f, "{}:", self.term),
            Content::Write(value) => write!(f, "{}:x={value}", self.term),
            Content::Members(members) => write!(f, "{}:{}", self.term, voters_text(members)),
        }
    }
}

/// The voters, and after a slash the outgoing voters of a joint configuration.
pub(crate) fn voters_text(members: &Membership) -> String {
    let voters = list(&members.voters, ",");
    if members.voters_outgoing.is_empty() {
        return voters;
    }
    format!("{voters}/{}", list(&members.voters_outgoing, ","))
}

/// The number of entries up to `index`.
pub(crate) fn count(index: Index) -> usize {
    usize::try_from(index.0).unwrap_or(usize::MAX)
}

/// The entries up to `index` of a log that starts at index 1.
pub(crate) fn prefix(log: &[Entry], index: Index) -> &[Entry] {
    log.get(..count(index)).unwrap_or(log)
}

pub(crate) fn last_id(log: &[Entry]) -> EntryId {
    let term = log.last().map_or_default(|entry| entry.term);
    EntryId { term, index: Index(log.len() as u64) }
}

/// The value of `x` after these entries; 0 before the first write.
pub(crate) fn register(applied: &[Entry]) -> u64 {
    let written = |entry: &Entry| match entry.content {
        Content::Write(value) => Some(value),
        Content::Noop | Content::Members(_) => None,
    };
    applied.iter().rev().find_map(written).unwrap_or(0)
}
