//! The history that the checkers need: all committed entries, all leaders, and the pending reads.
//!
//! It is part of the world, since the same members can be correct after one history and wrong after
//! another.

use quorate_raft::NodeId;

use super::entry::{ALL, MemberBits};
use super::hash::rename;
use super::universe::{Answer, Face, Terms};

/// The most terms and reads that a past can hold.
const SLOTS: usize = 16;

/// The past of one world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Past {
    /// The terms of all entries that any member ever knew to be committed.
    pub(super) committed: Terms,
    /// For each of them, the term in which it was first known to be committed.
    pub(super) committed_in: Terms,
    /// The membership according to those entries.
    pub(super) seats: MemberBits,
    /// The leader of each term; 0 for none yet.
    leaders: [u8; SLOTS],
    /// For each read context, one more than the commit index when the read began; 0 if none is
    /// pending.
    reads: [u8; SLOTS],
}

impl Default for Past {
    fn default() -> Self {
        let committed = Terms::default();
        let committed_in = Terms::default();
        Self { committed, committed_in, seats: ALL, leaders: [0; SLOTS], reads: [0; SLOTS] }
    }
}

impl Past {
    /// Whether a member's current state adds nothing to this past.
    pub(super) fn knows(&self, node: u8, face: &Face) -> bool {
        let known = self.committed.first(face.commit) == face.log.first(face.commit);
        known && (!face.leads || self.leader_of(face.term) == Some(node))
    }

    /// A past in which this was committed, each entry in its own term, and nothing else happened.
    #[cfg(test)]
    pub(super) fn of(committed: Terms) -> Self {
        Self { committed, committed_in: committed, ..Self::default() }
    }

    fn leader_of(&self, term: u64) -> Option<u8> {
        self.leaders.get(usize::try_from(term).ok()?).copied()
    }

    /// Adds a member's current state.
    ///
    /// # Errors
    /// State machine safety or election safety is broken (Raft paper, figure 3).
    pub(super) fn learn(&mut self, node: u8, face: &Face) -> Result<(), String> {
        let committed = face.log.first(face.commit);
        if self.committed.common(committed) < self.committed.len().min(face.commit) {
            return Err(format!("state machine safety: member {node} commits another entry"));
        }
        if self.committed.len() < face.commit {
            self.seats = face.committed_seats;
        }
        while self.committed.len() < face.commit {
            let shift = 4 * self.committed.len();
            self.committed.0 |= face.log.at(self.committed.len() + 1) << shift;
            self.committed_in.0 |= (face.term & 15) << shift;
        }
        if face.leads {
            let slot = usize::try_from(face.term).ok().and_then(|term| self.leaders.get_mut(term));
            let leader = slot.ok_or_else(|| "a term beyond all bounds".to_owned())?;
            if *leader != 0 && *leader != node {
                return Err(format!(
                    "election safety: members {leader} and {node} lead term {}",
                    face.term
                ));
            }
            *leader = node;
        }
        Ok(())
    }

    /// Records the start of a read.
    pub(super) fn ask(&mut self, context: u64) {
        let floor = u8::try_from(self.committed.len() + 1).unwrap_or(u8::MAX);
        if let Some(read) = usize::try_from(context).ok().and_then(|slot| self.reads.get_mut(slot))
        {
            *read = floor;
        }
    }

    /// Checks the answer to a read.
    ///
    /// # Errors
    /// The read is not linearizable: it misses what was committed before it was asked, or was
    /// answered before.
    pub(super) fn answer(&mut self, answer: Answer) -> Result<(), String> {
        let slot = usize::try_from(answer.context).ok().and_then(|slot| self.reads.get_mut(slot));
        let read = slot.ok_or_else(|| "a read that nobody asked for is answered".to_owned())?;
        let floor = std::mem::take(read);
        match answer.index {
            None => Ok(()),
            Some(_) if floor == 0 => Err(format!("read {} is answered twice", answer.context)),
            Some(index) if index + 1 < u64::from(floor) => Err(format!(
                "linearizable reads: read {} is served at {index}, but {} was committed before it was asked",
                answer.context,
                floor - 1
            )),
            Some(_) => Ok(()),
        }
    }

    /// Encodes it, with members renamed.
    pub(super) fn words(&self, renaming: usize, out: &mut Vec<u64>) {
        out.extend([self.committed.0, self.committed_in.0, self.seats.word(renaming)]);
        out.extend(self.leaders.iter().map(|node| rename(renaming, NodeId(u64::from(*node))).0));
        out.extend(self.reads.iter().map(|floor| u64::from(*floor)));
    }
}
