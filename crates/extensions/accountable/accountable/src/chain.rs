//! The hash chain over applied entries.
//!
//! An entry's digest covers its term, index, kind and content. The chain's hash covers the previous
//! hash and that digest, so a path along the chain needs only digests and reveals no other entry.

use std::collections::VecDeque;

use quorate_raft::{EntryId, EntryKind};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::codec::{self, EvidenceError};

/// The most links that a member keeps, and that wait to be taken from a feed.
pub(crate) const WINDOW_LINKS_MAX: usize = 1 << 17;
/// The most content of recent writes that is kept for receipts.
pub(crate) const WINDOW_CONTENT_BYTES_MAX: usize = 16 << 20;

/// A SHA-256 hash.
pub type ChainHash = [u8; 32];

pub(crate) fn sha256(parts: &[&[u8]]) -> ChainHash {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

pub(crate) fn entry_digest(at: LogPosition, kind: EntryKind, content: &[u8]) -> ChainHash {
    let kind = match kind {
        EntryKind::Normal => 1,
        EntryKind::Noop => 2,
        EntryKind::Membership => 3,
    };
    sha256(&[&[kind], &at.term.to_be_bytes(), &at.index.to_be_bytes(), content])
}

/// The hash that `digests` lead to from `hash`.
pub(crate) fn follow(hash: ChainHash, digests: &[ChainHash]) -> ChainHash {
    digests.iter().fold(hash, |hash, digest| sha256(&[&[0], &hash, digest]))
}

/// An entry's term and index, ordered as Raft compares the ends of logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

impl From<EntryId> for LogPosition {
    fn from(id: EntryId) -> Self {
        Self { term: id.term.0, index: id.index.0 }
    }
}

/// The end of the chain. It is replicated state, so snapshots carry it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainHead {
    /// The last entry.
    pub last: LogPosition,
    /// The hash of the chain up to it.
    pub hash: ChainHash,
    /// The entry before the first one of `last`'s term, unless the chain began in that term.
    pub base: Option<LogPosition>,
}

impl ChainHead {
    /// Appends the next entry.
    pub fn append(&mut self, term: u64, kind: EntryKind, content: &[u8]) -> ChainLink {
        let at = LogPosition { term, index: self.last.index.saturating_add(1) };
        let digest = entry_digest(at, kind, content);
        let hash = follow(self.hash, &[digest]);
        let changes_members = kind == EntryKind::Membership;
        let link = ChainLink { term, digest, hash, changes_members, write: None };
        self.advance(&link);
        link
    }

    fn advance(&mut self, link: &ChainLink) {
        if link.term != self.last.term {
            self.base = Some(self.last);
        }
        self.last = LogPosition { term: link.term, index: self.last.index.saturating_add(1) };
        self.hash = link.hash;
    }

    /// Its stored form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&[1], self)
    }

    /// Reads its stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, EvidenceError> {
        codec::decode(&[1], bytes, "head of the hash chain")
    }
}

/// One entry of the chain.
#[derive(Clone, Debug)]
pub struct ChainLink {
    term: u64,
    digest: ChainHash,
    hash: ChainHash,
    changes_members: bool,
    /// The revision that the entry made and its content, if a client may ask for a receipt.
    pub write: Option<(i64, Box<[u8]>)>,
}

impl ChainLink {
    fn content_bytes(&self) -> usize {
        self.write.as_ref().map_or(0, |(_, content)| content.len())
    }
}

/// Carries new links from the state machine to the accountant.
#[derive(Clone, Debug, Default)]
pub struct ChainFeed {
    restart: Option<ChainHead>,
    links: Vec<ChainLink>,
    content_bytes: usize,
}

impl ChainFeed {
    pub(crate) fn restarts(&self) -> bool {
        self.restart.is_some()
    }

    /// The chain continues from `head`: after a start, or a snapshot.
    pub fn restart(&mut self, head: ChainHead) {
        *self = Self { restart: Some(head), ..Self::default() };
    }

    /// Adds the links that lead to `head`. A full feed restarts there.
    pub fn extend(&mut self, links: Vec<ChainLink>, head: ChainHead) {
        if self.links.len() + links.len() > WINDOW_LINKS_MAX {
            return self.restart(head);
        }
        for mut link in links {
            if self.content_bytes + link.content_bytes() > WINDOW_CONTENT_BYTES_MAX {
                link.write = None;
            }
            self.content_bytes += link.content_bytes();
            self.links.push(link);
        }
    }
}

/// The recent part of a member's own chain.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChainWindow {
    pub(crate) head: ChainHead,
    /// The last term, if the window has taken all of its entries and none changed the members.
    pub(crate) steady_term: Option<u64>,
    /// The hash before the first link.
    start: ChainHash,
    links: VecDeque<ChainLink>,
    /// This many links at the front have lost their content.
    stripped: usize,
    content_bytes: usize,
}

impl ChainWindow {
    pub(crate) fn take(&mut self, feed: ChainFeed) {
        if let Some(head) = feed.restart {
            *self = Self { head, start: head.hash, ..Self::default() };
        }
        for link in feed.links {
            if self.links.len() == WINDOW_LINKS_MAX
                && let Some(oldest) = self.links.pop_front()
            {
                self.start = oldest.hash;
                self.content_bytes -= oldest.content_bytes();
                self.stripped = self.stripped.saturating_sub(1);
            }
            if link.changes_members {
                self.steady_term = None;
            } else if link.term != self.head.last.term {
                self.steady_term = Some(link.term);
            }
            self.head.advance(&link);
            self.content_bytes += link.content_bytes();
            self.links.push_back(link);
        }
        while self.content_bytes > WINDOW_CONTENT_BYTES_MAX
            && let Some(link) = self.links.get_mut(self.stripped)
        {
            self.content_bytes -= link.content_bytes();
            link.write = None;
            self.stripped += 1;
        }
    }

    /// The index before the first link.
    pub(crate) fn start_index(&self) -> u64 {
        self.head.last.index.saturating_sub(self.links.len() as u64)
    }

    /// The number of links up to and including `index`, if the window reaches there.
    fn offset(&self, index: u64) -> Option<usize> {
        let behind = usize::try_from(self.head.last.index.checked_sub(index)?).ok()?;
        self.links.len().checked_sub(behind)
    }

    pub(crate) fn hash_at(&self, index: u64) -> Option<ChainHash> {
        match self.offset(index)?.checked_sub(1) {
            Some(offset) => self.links.get(offset).map(|link| link.hash),
            None => Some(self.start),
        }
    }

    /// The digests of the entries after `after`, up to `last`.
    pub(crate) fn digests(&self, after: u64, last: u64) -> Option<Vec<ChainHash>> {
        let from = self.offset(after)?;
        let to = self.offset(last)?;
        (from <= to).then(|| self.links.range(from..to).map(|link| link.digest).collect())
    }

    /// The entry that made `revision`, and its content.
    pub(crate) fn write(&self, revision: i64) -> Option<(LogPosition, &[u8])> {
        let indexes = (0..=self.head.last.index).rev();
        self.links.iter().rev().zip(indexes).find_map(|(link, index)| {
            let (_, content) = link.write.as_ref().filter(|(made, _)| *made == revision)?;
            Some((LogPosition { term: link.term, index }, &**content))
        })
    }
}
