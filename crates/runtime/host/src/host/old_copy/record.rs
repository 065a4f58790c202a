//! The generations in memory, and the changes that wait for the file.
//!
//! A statement shows an own generation only once it is durable: after a crash, a peer that knew of
//! a lost one would take this directory for an old copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Mono, NodeId};

use super::statement::Statement;
use crate::datadir::{Generation, Generations};

/// What this member knows of its own and its peers' generations.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// What statements show. The peers' generations may be newer than in the file.
    pub(super) shown: Generations,
    /// The random number of this start, until a write has counted it.
    pub(super) uncounted_start: Option<u64>,
    /// The next write counts a step.
    pub(super) is_step_due: bool,
    /// The file lacks peers' generations that are shown.
    pub(super) has_unwritten: bool,
    /// The time of the last periodic write.
    pub(super) stepped_at: Mono,
    /// The peers' new starts, which are confirmed after the next write.
    new_starts: BTreeMap<NodeId, Generation>,
    /// The peers whose last start was on an old copy.
    pub(super) old_peers: BTreeSet<NodeId>,
}

/// The content of one write.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) content: Generations,
    new_starts: BTreeMap<NodeId, Generation>,
}

impl Record {
    pub(super) fn statement(&self, to: NodeId, wants_reply: bool) -> Statement {
        let known = self.shown.peers.get(&to).copied();
        let mut starts = self.shown.own.clone();
        if let Some(newest) = starts.last_mut() {
            newest.mac = self.shown.mac(*newest).unwrap_or_default();
        }
        Statement { wants_reply, starts, known, founders: Vec::new() }
    }

    /// Notes a peer's starts, and returns whether the newest has to be written. Starts that lack
    /// the known generation are those of a late statement or of an old copy, and are not noted.
    pub(super) fn note_starts(&mut self, peer: NodeId, starts: &[Generation]) -> bool {
        let Some(&newest) = starts.last() else { return false };
        let is_waiting = self.new_starts.contains_key(&peer);
        let noted = if is_waiting { &mut self.new_starts } else { &mut self.shown.peers };
        match noted.get_mut(&peer) {
            Some(known) if known.is_same_start(newest) => {
                self.has_unwritten |= newest.step > known.step;
                if newest.step >= known.step {
                    *known = newest;
                }
                self.old_peers.remove(&peer);
                false
            }
            Some(known) if !known.is_within(starts) => {
                self.old_peers.insert(peer);
                false
            }
            Some(_) | None => {
                self.new_starts.insert(peer, newest);
                self.old_peers.remove(&peer);
                true
            }
        }
    }

    /// The file's next content.
    pub(super) fn draft(&mut self) -> Draft {
        let mut content = self.shown.clone();
        let steps = std::mem::take(&mut self.is_step_due);
        // The start before this one gets no further step, since a copy may have it too.
        if let Some(nonce) = self.uncounted_start {
            content.begin(nonce);
        } else if let Some(current) = content.own.last_mut() {
            current.step += u64::from(steps);
        }
        content.peers.extend(&self.new_starts);
        self.has_unwritten = false;
        Draft { content, new_starts: self.new_starts.clone() }
    }

    /// Ends a write, and returns the peers whose starts it confirms. A full disk confirms them too,
    /// since the peers wait for that.
    pub(super) fn finish(&mut self, draft: Draft, is_written: bool) -> BTreeSet<NodeId> {
        let Draft { content, new_starts } = draft;
        if is_written {
            self.shown.own = content.own;
            self.uncounted_start = None;
        } else {
            self.has_unwritten = true;
            self.is_step_due |= content.own != self.shown.own;
        }
        let is_in_draft = |peer: &NodeId, start: &mut Generation| {
            new_starts.get(peer).is_some_and(|it| it.is_same_start(*start))
        };
        let confirmed: BTreeMap<_, _> = self.new_starts.extract_if(.., is_in_draft).collect();
        self.shown.peers.extend(&confirmed);
        confirmed.into_keys().collect()
    }
}
