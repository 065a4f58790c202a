//! The generations in memory, and the changes that wait for the file.
//!
//! A statement shows an own generation only once it is durable: after a crash, a peer that knew of
//! a lost one would take this directory for an old copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Mono, NodeId, Term};

use super::{
    history,
    statement::{Standing, Statement},
};
use crate::datadir::{Generation, Generations, STARTS_KEPT};

/// The most members, present and former, whose starts are kept.
const PEERS_KEPT: usize = 64;

type Starts = BTreeMap<NodeId, Vec<Generation>>;

/// What this member knows of its own and its peers' generations.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// What statements show. The peers' generations may be newer than in the file.
    pub(super) shown: Generations,
    /// The mark of the logs at this start.
    pub(super) first_mark: u32,
    /// The nonce of this start, until a write has counted it.
    pub(super) uncounted_start: Option<u64>,
    /// The number of this process; 0 if the guard is off.
    pub(super) run: u64,
    /// The number of each peer's process.
    pub(super) runs: BTreeMap<NodeId, u64>,
    /// The leader's term in which each peer has shown its last step.
    step_terms: BTreeMap<NodeId, Option<Term>>,
    /// The leader's term in which this member has taken its last step.
    pub(super) step_term: Option<Term>,
    /// The later generations that count as reached, until a write has listed them.
    adopted: Vec<Generation>,
    /// The evidence has changed since the last write began.
    pub(super) has_new_evidence: bool,
    /// The next write counts a step.
    pub(super) is_step_due: bool,
    /// The file lacks peers' generations that are shown.
    pub(super) has_unwritten: bool,
    /// The time of the last periodic write.
    pub(super) stepped_at: Mono,
    /// The peers' new starts, which are confirmed after the next write.
    new_starts: Starts,
    /// The present peers, while the starts of no former member are needed.
    only_peers: Option<BTreeSet<NodeId>>,
    /// The peers whose last start was on an old copy.
    pub(super) old_peers: BTreeSet<NodeId>,
}

/// The content of one write.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) content: Generations,
    new_starts: Starts,
}

impl Record {
    pub(super) fn statement(&self, to: NodeId) -> Statement {
        let mut others = self.shown.peers.clone();
        let known = others.remove(&to).unwrap_or_default();
        let mut starts = self.shown.own.clone();
        if let Some(newest) = starts.last_mut() {
            newest.mac = self.shown.mac(*newest).unwrap_or_default();
        }
        let heard = self.runs.get(&to).copied().unwrap_or_default();
        let standing = Some(Standing { run: self.run, heard, others, ..Standing::default() });
        Statement { wants_reply: false, starts, known, founders: Vec::new(), standing }
    }

    /// Whether this directory has been at `generation`, or counts it as reached.
    pub(super) fn has_reached(&self, generation: Generation) -> bool {
        let covers = |it: &Generation| it.is_same_start(generation) && it.step >= generation.step;
        generation.is_within(&self.shown.own) || self.adopted.iter().any(covers)
    }

    pub(super) fn adopt(&mut self, later: Generation) {
        if !self.has_reached(later) {
            self.adopted.push(later);
        }
    }

    /// The mark of the logs when this directory left the history that has the `known` starts. If
    /// the two lists have no start in common, it is the oldest mark.
    pub(super) fn mark_after(&self, known: &[Generation]) -> u32 {
        let common = history::common(&self.shown.own, known).unwrap_or_default();
        self.shown.own.get(common).map_or(self.first_mark, |it| it.mark())
    }

    /// Whether `peer`, which shows these `starts`, runs on an old copy.
    pub(super) fn accuses(&self, peer: NodeId, starts: &[Generation]) -> bool {
        let known = self.new_starts.get(&peer).or_else(|| self.shown.peers.get(&peer));
        // A late statement shows an earlier step of the same start.
        known.is_some_and(|known| history::lacks(starts, known) && !is_same_start(known, starts))
    }

    /// Whether this member and the sender of `statement` have met a third in different histories.
    pub(super) fn is_apart_from(&self, sender: NodeId, statement: &Statement) -> bool {
        let known = self.shown.peers.get(&sender).map_or_default(Vec::as_slice);
        let has_written = [
            history::has_new_marks(&self.shown.own, &statement.known),
            history::has_new_marks(&statement.starts, known),
        ];
        statement.standing.iter().flat_map(|it| &it.others).any(|(third, theirs)| {
            let own = self.shown.peers.get(third);
            own.is_some_and(|own| history::are_apart([own, theirs], has_written))
        })
    }

    /// Forgets all members but `peers`. The starts of a former member may be all that tells this
    /// history from a peer's, so they stay until each peer has stepped in the leader's `term`.
    pub(super) fn retain(&mut self, peers: &BTreeSet<NodeId>, term: Option<Term>) {
        self.runs.retain(|peer, _| peers.contains(peer));
        self.old_peers.retain(|peer| peers.contains(peer));
        self.step_terms.retain(|peer, _| peers.contains(peer));
        let has_followed = |peer| term.is_some() && self.step_terms.get(peer) == Some(&term);
        let forgets = peers.iter().all(has_followed) || self.shown.peers.len() > PEERS_KEPT;
        self.only_peers = forgets.then(|| peers.clone());
        if forgets {
            self.shown.peers.retain(|peer, _| peers.contains(peer));
        }
    }

    /// Takes over what a member of the same history knows of others that this one has missed. A
    /// start without entries is left to its own statement, which awaits the write.
    pub(super) fn learn(&mut self, others: &Starts) {
        for (voter, own) in &mut self.shown.peers {
            let is_newer = |theirs: &&Vec<Generation>| {
                history::lacks(own, theirs)
                    && !history::lacks(theirs, own)
                    && theirs.len() <= STARTS_KEPT
                    && theirs.last().is_some_and(|it| it.step > 0)
            };
            if let Some(theirs) = others.get(voter).filter(is_newer) {
                own.clone_from(theirs);
                self.has_unwritten = true;
            }
        }
    }

    /// Takes over what a member of the same history knows of members that this one has never met,
    /// such as those that it has replaced. Returns whether there is something to write.
    pub(super) fn learn_unmet(&mut self, others: &Starts) -> bool {
        let count = self.new_starts.len();
        for (member, theirs) in others {
            if !self.shown.peers.contains_key(member)
                && self.only_peers.as_ref().is_none_or(|it| it.contains(member))
                && (1..=STARTS_KEPT).contains(&theirs.len())
                && self.shown.peers.len() + self.new_starts.len() < PEERS_KEPT
            {
                self.new_starts.entry(*member).or_insert_with(|| theirs.clone());
            }
        }
        self.new_starts.len() > count
    }

    /// Forgets the starts of a peer whose history has ended without a trace in this directory. The
    /// empty list keeps them from being learnt again.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.new_starts.remove(&peer);
        let known = self.shown.peers.insert(peer, Vec::new());
        self.has_unwritten |= known.is_some_and(|it| !it.is_empty());
    }

    pub(super) fn set_evidence(&mut self, evidence: String) {
        self.shown.evidence = evidence;
        self.has_new_evidence = true;
    }

    /// Notes the starts of a peer that this member does not [accuse](Self::accuses). Returns
    /// whether they must be written at once: for a new start, or the first step of a start or of a
    /// leader's `term`.
    pub(super) fn note_starts(
        &mut self,
        peer: NodeId,
        starts: &[Generation],
        term: Option<Term>,
    ) -> bool {
        let starts = starts.get(starts.len().saturating_sub(STARTS_KEPT)..).unwrap_or_default();
        let Some(newest) = starts.last() else { return false };
        let is_waiting = self.new_starts.contains_key(&peer);
        let noted = if is_waiting { &mut self.new_starts } else { &mut self.shown.peers };
        let Some(known) = noted.get_mut(&peer).filter(|known| is_same_start(known, starts)) else {
            self.new_starts.insert(peer, starts.to_vec());
            return true;
        };
        let step = known.last().map_or(0, |it| it.step);
        if newest.step >= step && *known != starts {
            starts.clone_into(known);
            self.has_unwritten = true;
        }
        newest.step > step && (self.step_terms.insert(peer, term) != Some(term) || step == 0)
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
        if !self.adopted.is_empty() {
            content.adopt(&self.adopted);
        }
        content.peers.extend(self.new_starts.clone());
        self.has_unwritten = false;
        self.has_new_evidence = false;
        Draft { content, new_starts: self.new_starts.clone() }
    }

    /// Ends a write, and returns the peers whose starts it confirms. A full disk confirms them too,
    /// since the peers wait for that.
    pub(super) fn finish(&mut self, draft: Draft, is_written: bool) -> BTreeSet<NodeId> {
        let Draft { content, new_starts } = draft;
        if is_written {
            self.shown.own = content.own;
            self.uncounted_start = None;
            self.adopted.retain(|it| !it.is_within(&self.shown.own));
        } else {
            self.has_unwritten = true;
            self.is_step_due |= content.own != self.shown.own;
        }
        let is_in_draft = |peer: &NodeId, starts: &mut Vec<Generation>| {
            new_starts.get(peer).is_some_and(|it| is_same_start(it, starts))
        };
        let confirmed: Starts = self.new_starts.extract_if(.., is_in_draft).collect();
        let peers = confirmed.keys().copied().collect();
        self.shown.peers.extend(confirmed);
        peers
    }
}

/// Whether two lists end in the same start.
fn is_same_start(one: &[Generation], other: &[Generation]) -> bool {
    one.last().zip(other.last()).is_some_and(|(one, other)| one.is_same_start(*other))
}
