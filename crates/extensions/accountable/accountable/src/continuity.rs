//! The facts that let a member promise that its log continues the one that it signed before.
//!
//! With certified commits, each batch and acknowledgement has an index `since`, and promises that
//! all of its signer's attestations above that index lie on the same chain. A member that signs
//! both sides of a fork breaks the promise, whatever the terms and indexes.
//!
//! An honest member's chain can change in two ways. A snapshot brings a hash that it cannot check:
//! `since` then rises above all that it has signed. After a crash, a lying leader can replace
//! entries that it has not applied again yet: it signs nothing until its chain has passed its last
//! signed hash, and nothing at all if that hash differs.
//!
//! A liar could raise `since` at will. So a peer's statement counts towards a certificate only if
//! `since` is not above the `floor`, up to which this member has certificates already.

use serde::{Deserialize, Serialize};

use crate::chain::{ChainHash, ChainWindow};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChainState {
    /// The chain continues all that this member has signed above `since`, and all it has served.
    Sound,
    /// The chain has not reached the last signed or certified entry again.
    Replaying,
    /// The chain has another hash at that entry.
    Diverged,
    /// A snapshot is about to replace the chain.
    AwaitsSnapshot,
}

/// A member's durable state under certified commits. The journal's last such record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuity {
    pub(crate) since: u64,
    pub(crate) floor: u64,
    /// The last certified entry since the last snapshot.
    certified: Option<(u64, ChainHash)>,
    pub(crate) state: ChainState,
}

impl Continuity {
    pub(crate) fn begin(since: u64, floor: u64) -> Self {
        Self { since, floor, certified: None, state: ChainState::Sound }
    }

    pub(crate) fn certify(&mut self, index: u64, hash: ChainHash) {
        if index >= self.floor {
            (self.floor, self.certified) = (index, Some((index, hash)));
        }
    }

    /// Gives up the promise for the attestations up to `index`.
    pub(crate) fn await_snapshot(&mut self, index: u64) {
        *self = Self::begin(self.since.max(index), self.floor);
        self.state = ChainState::AwaitsSnapshot;
    }

    /// Compares the chain with the last `signed` entry and the last certified one. `has_restarted`:
    /// the window was just loaded from a state.
    pub(crate) fn review(
        &mut self,
        window: &ChainWindow,
        signed: Option<(u64, ChainHash)>,
        has_restarted: bool,
    ) {
        match self.state {
            ChainState::AwaitsSnapshot if has_restarted => {
                *self = Self::begin(self.since, self.floor.max(window.start_index()));
            }
            ChainState::AwaitsSnapshot | ChainState::Diverged => return,
            ChainState::Sound | ChainState::Replaying => {}
        }
        let signed = signed.filter(|(index, _)| *index > self.since);
        let Some((index, hash)) = signed.max(self.certified) else { return };
        match window.hash_at(index) {
            Some(own) if own == hash => self.state = ChainState::Sound,
            Some(_) => self.state = ChainState::Diverged,
            None if index > window.head.last.index => self.state = ChainState::Replaying,
            // The replay has passed the entry unseen, which is as good as a snapshot.
            None if self.state == ChainState::Replaying => {
                *self = Self::begin(index, self.floor.max(window.start_index()));
            }
            None => {}
        }
    }
}
