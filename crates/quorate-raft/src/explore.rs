//! Support for the explorer, a bounded model checker. Built only with the feature `explore`.
//!
//! The explorer must recognise members whose future behaviour is identical. Two kinds of state
//! prevent that, and both are normalised here without changing behaviour:
//! - *Time and randomness.* Every timer is postponed until the explorer chooses to fire it. That
//!   allows a superset of what a clock does: timers fire in any order, and a leader can seem silent
//!   at any time.
//! - *Counters.* Tokens are only compared with each other, so the newest completed token is
//!   subtracted from all of them.
//!
//! The remaining state is serialised as `u64` words, with members renamed as the explorer chooses,
//! so that symmetric groups look the same. The words omit the configuration, which is constant
//! during an exploration, and leases, which need clocks.

use std::collections::BTreeSet;

use crate::configurations::Configurations;
use crate::durability::Durability;
use crate::election::{Ballot, Leadership, State};
use crate::flow::Inflights;
use crate::log::Log;
use crate::machine::Core;
use crate::progress::{Progress, ProgressState};
use crate::random::Random;
use crate::read::{Reads, read_timeout_ns};
use crate::{Fault, IoToken, Membership, Mono, NodeId};

/// The fixed time of every step in an exploration.
#[doc(hidden)]
pub const NOW: Mono = Mono(1 << 61);

/// A timer that the explorer can fire.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Timer {
    /// The election timeout expires.
    Election,
    /// The leader has been silent for the minimum election timeout. This alone wakes no member.
    Silence,
    /// A heartbeat is due.
    Heartbeat,
    /// The leader's quorum check is due.
    Quorum,
    /// A disk write has stalled.
    Stall,
    /// Pending reads time out.
    Reads,
}

/// Maps a member's id to another.
type Rename<'a> = &'a dyn Fn(NodeId) -> NodeId;

#[doc(hidden)]
impl Core {
    /// Postpones all timers beyond [`NOW`], resets the random generator, and subtracts the newest
    /// completed token from all tokens. Returns that token, which the caller must subtract from the
    /// tokens it holds for this member.
    pub fn explore_normalize(&mut self) -> u64 {
        self.random = Random::new(0);
        self.leader_seen = NOW;
        self.wait_start = NOW;
        self.wait_ns = self.config.election_timeout_ns;
        self.commit_blocked_until = Mono(0);
        if let State::Leader(lead) = &mut self.state {
            lead.heartbeat_due = NOW.after(self.config.heartbeat_interval_ns);
            lead.quorum_due = NOW.after(self.config.election_timeout_ns);
            if let Some(transfer) = &mut lead.transfer {
                transfer.due = NOW.after(self.config.election_timeout_ns);
            }
        }
        self.reads.set_since(NOW);
        self.durability.lower_tokens(NOW)
    }

    /// Makes one timer due at [`NOW`].
    pub fn explore_due(&mut self, timer: Timer) {
        let past = Mono(NOW.0 - self.config.election_timeout_ns);
        match (timer, &mut self.state) {
            (Timer::Election, _) => self.wait_start = past,
            (Timer::Silence, _) => self.leader_seen = past,
            (Timer::Heartbeat, State::Leader(lead)) => lead.heartbeat_due = NOW,
            (Timer::Quorum, State::Leader(lead)) => lead.quorum_due = NOW,
            (Timer::Stall, _) => {
                self.durability.set_since(past);
            }
            (Timer::Reads, _) => {
                let timeout_ns = read_timeout_ns(self.config.election_timeout_ns);
                self.reads.set_since(Mono(NOW.0 - timeout_ns));
            }
            (Timer::Heartbeat | Timer::Quorum, _) => {}
        }
    }

    /// Serialises all state that determines this member's future behaviour, with members renamed.
    pub fn explore_words(&self, rename: Rename<'_>, out: &mut Vec<u64>) {
        let name = |node: Option<NodeId>| node.map_or(0, |node| rename(node).0);
        out.extend([rename(self.config.id).0, self.term.0, name(self.vote), name(self.leader)]);
        out.extend([self.commit.0, self.emitted.0]);
        self.log.words(out);
        self.configurations.words(rename, out);
        self.durability.words(out);
        self.reads.words(&name, out);
        out.extend(fault_words(self.fault));
        match &self.state {
            State::Follower => out.push(0),
            State::PreCandidate(ballot) => ballot_words(1, ballot, rename, out),
            State::Candidate(ballot) => ballot_words(2, ballot, rename, out),
            State::Leader(lead) => leader_words(lead, rename, out),
        }
    }
}

fn fault_words(fault: Option<Fault>) -> [u64; 3] {
    match fault {
        None => [0; 3],
        Some(Fault::SyncFailed) => [1, 0, 0],
        Some(Fault::Corrupt(range)) => [2, range.first.0, range.last.0],
        Some(Fault::DiskFull) => [3, 0, 0],
        Some(Fault::SlowDisk { stalled_for_ns }) => [4, stalled_for_ns, 0],
    }
}

fn ballot_words(kind: u64, ballot: &Ballot, rename: Rename<'_>, out: &mut Vec<u64>) {
    let mut votes: Vec<u64> = ballot
        .votes
        .iter()
        .map(|(node, granted)| rename(*node).0 << 1 | u64::from(*granted))
        .collect();
    votes.sort_unstable();
    out.extend([kind, votes.len() as u64]);
    out.append(&mut votes);
}

fn leader_words(lead: &Leadership, rename: Rename<'_>, out: &mut Vec<u64>) {
    let transfer = lead.transfer.map_or(0, |transfer| rename(transfer.to).0);
    out.extend([3, lead.term_start.0, lead.uncommitted_bytes, transfer]);
    // Whether a peer keeps up affects only what is sent to witnesses.
    let has_witnesses = lead.has_witnesses();
    out.extend(lead.recent_last_indices.iter().filter(|_| has_witnesses).map(|end| end.0));
    let mut peers: Vec<&Progress> = lead.peers.iter().collect();
    peers.sort_unstable_by_key(|peer| rename(peer.node));
    for peer in peers {
        let state = match peer.state {
            ProgressState::Probe => 0,
            ProgressState::Replicate => 1,
            ProgressState::Snapshot => 2,
        };
        let flags = [peer.paused, peer.retry_due, peer.recent_active];
        let flags = flags.iter().fold(state, |word, flag| word << 1 | u64::from(*flag));
        out.extend([rename(peer.node).0, flags, peer.match_index.0, peer.next_index.0]);
        out.extend([peer.commit_sent.0, peer.round_acked]);
        if has_witnesses {
            out.extend([u64::from(peer.has_replied), u64::from(peer.missed)]);
        }
        peer.inflights.words(out);
    }
}

impl Configurations {
    /// Writes out the memberships that the log holds.
    pub(crate) fn words(&self, rename: Rename<'_>, out: &mut Vec<u64>) {
        let base = std::iter::once((0, &self.base));
        for (index, membership) in base.chain(self.changes.iter().map(|(at, it)| (at.0, it))) {
            let Membership { voters, voters_outgoing, learners, lease_ms: _ } = membership;
            // One bit per member, for up to 64 members.
            let bits = |part: &BTreeSet<NodeId>| {
                part.iter().fold(0, |bits, node| bits | 1 << (rename(*node).0 % 64))
            };
            out.extend([index, bits(voters), bits(voters_outgoing), bits(learners)]);
        }
        out.push(u64::MAX);
    }
}

impl Log {
    /// Writes out the whole log.
    pub(crate) fn words(&self, out: &mut Vec<u64>) {
        out.extend([self.compacted.term.0, self.compacted.index.0, self.last.index.0]);
        out.push(self.runs.len() as u64);
        out.extend(self.runs.iter().flat_map(|run| [run.first.0, run.term.0]));
        out.extend(self.sizes.iter().map(|size| u64::from(*size)));
    }
}

impl Durability {
    /// Subtracts the newest completed token from all tokens and returns it. Sets the start of every
    /// pending write to `now`.
    pub(crate) fn lower_tokens(&mut self, now: Mono) -> u64 {
        let shift = self.done.0;
        let lower = |token: IoToken| IoToken(token.0.saturating_sub(shift));
        self.issued = lower(self.issued);
        self.done = lower(self.done);
        self.hard_state = lower(self.hard_state);
        for pending in &mut self.pending {
            pending.token = lower(pending.token);
            pending.since = now;
        }
        shift
    }

    /// Sets the start of every pending write to `since`.
    pub(crate) fn set_since(&mut self, since: Mono) {
        for pending in &mut self.pending {
            pending.since = since;
        }
    }

    /// Writes out the tokens and pending writes.
    pub(crate) fn words(&self, out: &mut Vec<u64>) {
        out.extend([self.issued.0, self.done.0, self.durable.0, self.hard_state.0]);
        out.push(self.pending.len() as u64);
        out.extend(self.pending.iter().flat_map(|pending| [pending.token.0, pending.upto.0]));
    }
}

impl Reads {
    /// Sets the arrival time of every read to `since`.
    pub(crate) fn set_since(&mut self, since: Mono) {
        for read in &mut self.queue {
            read.since = since;
        }
    }

    /// Writes out the reads in flight, with members named by `name`.
    pub(crate) fn words(&self, name: &dyn Fn(Option<NodeId>) -> u64, out: &mut Vec<u64>) {
        out.extend([self.asked, self.answered, self.salt, self.queue.len() as u64]);
        let reads = self.queue.iter();
        out.extend(
            reads.flat_map(|read| [read.context.0, name(read.from), read.round, read.index.0]),
        );
    }
}

impl Inflights {
    /// Writes out the appends in flight.
    pub(crate) fn words(&self, out: &mut Vec<u64>) {
        out.push(self.appends.len() as u64);
        out.extend(self.appends.iter().flat_map(|append| [append.last.0, append.bytes]));
    }
}
