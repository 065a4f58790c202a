//! The learner's side of Raft, without a log of its own.
//!
//! It holds entries in memory until they are committed, and acknowledges them only once the standby
//! has applied them, which is after a quorum of the standby has them durably. No commit of etcd
//! waits for a learner, so the delay costs etcd nothing, and a standby that restarts or changes its
//! leader never lacks an entry that it acknowledged.
//!
//! Invariants:
//! - the held entries follow the position without a gap, and each is committed or from the current
//!   leader, so they match that leader's log without a comparison of terms;
//! - no entry is taken from a leader whose entry at the position has another term;
//! - no response names an index that the current leader has not sent;
//! - at most one rejection leaves per tick, and none to a leader that cannot act on it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::wire::{
    ADD_VOTER, APPEND, APPEND_RESPONSE, Entry, HEARTBEAT, HEARTBEAT_RESPONSE, MemberChange,
    Message, PRE_VOTE, PRE_VOTE_RESPONSE, PROPOSAL, REMOVE_MEMBER, VOTE, VOTE_RESPONSE,
};

/// The most bytes of entries that are not applied yet, and again of appends that came early. One
/// message may exceed it. Further ones are dropped, and the leader sends them again.
pub const HELD_BYTES_MAX: usize = 64 << 20;

/// An append that came early waits this many ticks for those before it.
const GAP_TICKS: u32 = 2;
/// A deposed leader steps down within this many ticks, so one that stays behind the position for
/// longer has another log.
const OTHER_LOG_TICKS: u32 = 400;
/// A promoted member proposes its removal again after this many ticks.
const REMOVAL_TICKS: u32 = 40;

/// One learner of an etcd cluster.
#[derive(Debug)]
pub struct Learner {
    id: u64,
    /// The last entry that the standby has applied.
    position: u64,
    /// The term of that entry; 0 if unknown.
    position_term: u64,
    held: VecDeque<Entry>,
    held_bytes: usize,
    /// The highest commit index that any leader has named.
    source_commit: u64,
    /// The last entry that is applied or held, and known to be committed.
    commit: u64,
    is_loading: bool,
    /// The standby has a part of a snapshot, which no entry continues.
    needs_snapshot: bool,
    is_promoted: bool,
    /// etcd's only voter apart from this member, if it has just one.
    sole_voter: Option<u64>,
    owed_vote: Option<Message>,
    leader: Leader,
}

/// The state of the exchange with one term's leader.
#[derive(Debug, Default)]
struct Leader {
    id: u64,
    term: u64,
    commit: u64,
    /// The highest index that it has sent, or has shown to match.
    matched: u64,
    /// The highest index that was acknowledged to it.
    acknowledged: u64,
    /// Appends that came early, by the index that they follow.
    early: BTreeMap<u64, Message>,
    early_bytes: usize,
    /// The index that the last early append followed, and the ticks since the gap opened.
    gap: Option<(u64, u32)>,
    /// It holds an acknowledgement beyond the position, and never sends those entries again.
    is_ahead: bool,
    /// Its entry at the position has another term.
    contradicts: bool,
    /// The ticks until the next proposal to remove this member.
    removal_ticks: u32,
    owes_acknowledgement: bool,
    owed_rejection: Option<u64>,
    owed_heartbeat: Option<Bytes>,
    silent_ticks: u32,
    /// The highest commit index in any of its messages.
    named_commit: u64,
    /// The ticks for which it was heard since it showed a commit in its term.
    established_ticks: Option<u32>,
}

impl Learner {
    /// The learner with this member id, of a standby that has applied the log up to `position`.
    pub fn new(id: u64, position: u64) -> Self {
        Self {
            id,
            position,
            position_term: 0,
            held: VecDeque::new(),
            held_bytes: 0,
            source_commit: position,
            commit: position,
            is_loading: false,
            needs_snapshot: false,
            is_promoted: false,
            sole_voter: None,
            owed_vote: None,
            leader: Leader::default(),
        }
    }

    /// Sets the term of the entry at the position, which every leader's log must share.
    pub fn set_position_term(&mut self, term: u64) {
        self.position_term = term;
    }

    /// Names etcd's only voter, which alone gets this member's vote. After a promotion it could not
    /// be elected otherwise, and so not commit the removal. It has no rival, so the vote need not
    /// be durable. Two or more real voters are a quorum without this member.
    pub fn set_sole_voter(&mut self, id: u64) {
        self.sole_voter = Some(id);
    }

    /// Rejects all entries until a snapshot arrives, which makes a leader send one.
    pub fn require_snapshot(&mut self) {
        self.needs_snapshot = true;
    }

    /// Takes a message. Call [`Learner::next_response`] and [`Learner::committed`] afterwards.
    pub fn receive(&mut self, message: Message) {
        if matches!(message.kind, VOTE | PRE_VOTE) {
            return self.vote(&message);
        }
        if !matches!(message.kind, APPEND | HEARTBEAT) || !self.heed(&message) || self.is_loading {
            return;
        }
        self.leader.named_commit = self.leader.named_commit.max(message.commit);
        if message.log_term == message.term && message.index <= message.commit {
            self.leader.established_ticks.get_or_insert(0);
        }
        if message.kind == HEARTBEAT {
            // A heartbeat's commit index is at most what the leader believes this member to have.
            self.leader.is_ahead |= message.commit > self.last();
            self.leader.owed_heartbeat = Some(message.context);
            return self.advance_commit(message.commit.min(self.leader.matched));
        }
        let differs = |term| self.position_term != 0 && term != self.position_term;
        self.leader.contradicts |= message.term_at(self.position).is_some_and(differs);
        if self.leader.contradicts {
            return;
        }
        if message.index > self.last() || self.needs_snapshot {
            return self.hold_early(message);
        }
        self.append(message);
        while let Some(early) = self.leader.early.first_entry()
            && *early.key() <= self.position + self.held.len() as u64
        {
            let message = early.remove();
            self.leader.early_bytes -= message.held_bytes();
            self.append(message);
        }
        if self.leader.early.is_empty() {
            (self.leader.gap, self.leader.owed_rejection) = (None, None);
        }
    }

    /// Takes the announcement of a snapshot that has arrived whole. Returns whether to load it; the
    /// learner is then silent until [`Learner::loaded`], so that no other one is sent.
    pub fn receive_snapshot(&mut self, message: &Message) -> bool {
        let Some(index) = message.snapshot_index() else { return false };
        if self.is_loading || !self.heed(message) {
            return false;
        }
        self.source_commit = self.source_commit.max(index);
        self.leader.matched = self.leader.matched.max(index);
        self.leader.owes_acknowledgement = true;
        self.leader.is_ahead = false;
        self.is_loading = index > self.position;
        self.is_loading
    }

    /// Notes that the standby has durably applied the log up to `position`.
    pub fn applied(&mut self, position: u64) {
        if position > self.position {
            self.position_term = 0;
        }
        let promotion = Some(MemberChange { kind: ADD_VOTER, member: self.id });
        while let Some(entry) = self.held.pop_front_if(|entry| entry.index <= position) {
            self.held_bytes -= entry.held_bytes();
            self.is_promoted |= entry.member_change() == promotion;
            if entry.index == position {
                self.position_term = entry.term;
            }
        }
        self.position = self.position.max(position);
        self.commit = self.commit.max(position);
        self.source_commit = self.source_commit.max(position);
    }

    /// Notes that the snapshot is loaded, and stands for the log up to `position`.
    pub fn loaded(&mut self, position: u64) {
        self.applied(position);
        self.leader.named_commit = self.leader.named_commit.max(position);
        (self.is_loading, self.needs_snapshot) = (false, false);
    }

    /// Notes whether etcd counts this member as a voter, which the log shows too.
    ///
    /// A voter without a log lowers the failures that etcd tolerates, so it proposes its removal.
    /// That commit may need its acknowledgement, so it acknowledges entries on arrival. That loses
    /// none: any quorum of an election shares a real member with any quorum of a commit.
    pub fn set_promoted(&mut self, is_promoted: bool) {
        self.is_promoted = is_promoted;
    }

    /// Whether etcd counts this member as a voter, or did until it left.
    pub fn is_promoted(&self) -> bool {
        self.is_promoted
    }

    /// Advances time by one tick, which should exceed the usual reordering of messages.
    pub fn tick(&mut self) {
        let leader = &mut self.leader;
        leader.silent_ticks = leader.silent_ticks.saturating_add(1);
        leader.removal_ticks = leader.removal_ticks.saturating_sub(1);
        if let Some(ticks) = leader.established_ticks.as_mut() {
            *ticks = ticks.saturating_add((leader.silent_ticks <= OTHER_LOG_TICKS / 10).into());
        }
        let Some((index, ticks)) = &mut leader.gap else { return };
        *ticks += 1;
        if *ticks >= GAP_TICKS {
            leader.owed_rejection = (!leader.is_ahead).then_some(*index);
            (leader.gap, leader.early_bytes) = (None, 0);
            leader.early.clear();
        }
    }

    /// The next committed entries that are not applied: at least one if there is any, and none
    /// after `bytes_max`.
    pub fn committed(&self, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry.held_bytes();
            entry.index <= self.commit && (is_first || bytes <= bytes_max)
        };
        self.held.iter().take_while(fits).cloned().collect()
    }

    /// The next message for the leader. Responses that were not fetched in time are merged.
    pub fn next_response(&mut self) -> Option<Message> {
        let last = self.position + self.held.len() as u64;
        let leader = &mut self.leader;
        let blank =
            Message { to: leader.id, from: self.id, term: leader.term, ..Message::default() };
        if self.is_loading || self.owed_vote.is_some() {
            return self.owed_vote.take();
        }
        if let Some(context) = leader.owed_heartbeat.take() {
            return Some(Message { kind: HEARTBEAT_RESPONSE, context, ..blank });
        }
        let index = leader.matched.min(if self.is_promoted { last } else { self.position });
        if std::mem::take(&mut leader.owes_acknowledgement) || index > leader.acknowledged {
            leader.acknowledged = index;
            return Some(Message { kind: APPEND_RESPONSE, index, ..blank });
        }
        if self.is_promoted && leader.term > 0 && leader.removal_ticks == 0 {
            leader.removal_ticks = REMOVAL_TICKS;
            let entries = vec![MemberChange { kind: REMOVE_MEMBER, member: self.id }.into()];
            // Raft forwards only a proposal without a term.
            return Some(Message { kind: PROPOSAL, term: 0, entries, ..blank });
        }
        let index = leader.owed_rejection.take()?;
        let reject_hint = if self.needs_snapshot { 0 } else { last };
        Some(Message { kind: APPEND_RESPONSE, index, reject: true, reject_hint, ..blank })
    }

    /// The source's commit index, as last heard.
    pub fn source_commit(&self) -> u64 {
        self.source_commit
    }

    /// Whether any leader was heard.
    pub fn knows_leader(&self) -> bool {
        self.leader.term > 0
    }

    /// The ticks since a leader was last heard.
    pub fn silent_ticks(&self) -> u32 {
        self.leader.silent_ticks
    }

    /// Whether the leader holds an acknowledgement of entries that the standby lacks, as after its
    /// data was replaced.
    pub fn has_lost_entries(&self) -> bool {
        self.leader.is_ahead
    }

    /// Whether the leader has committed less than the standby has applied, or another entry at the
    /// position, as after etcd was restored from a backup. A deposed leader may hold another entry
    /// there too, but never commits it.
    pub fn has_other_log(&self) -> bool {
        if self.leader.named_commit < self.position {
            self.leader.established_ticks >= Some(OTHER_LOG_TICKS)
        } else {
            self.leader.contradicts
        }
    }

    fn vote(&mut self, request: &Message) {
        let &Message { to, from, term, index, .. } = request;
        if to == self.id && self.sole_voter == Some(from) && index >= self.commit {
            let kind = if request.kind == VOTE { VOTE_RESPONSE } else { PRE_VOTE_RESPONSE };
            self.owed_vote = Some(Message { kind, to: from, from: to, term, ..Message::default() });
        }
    }

    fn last(&self) -> u64 {
        self.position + self.held.len() as u64
    }

    /// Whether the message is for this member, from the newest leader.
    fn heed(&mut self, message: &Message) -> bool {
        if message.to != self.id || message.term < self.leader.term.max(1) {
            return false;
        }
        if message.term > self.leader.term {
            while let Some(entry) = self.held.pop_back_if(|entry| entry.index > self.commit) {
                self.held_bytes -= entry.held_bytes();
            }
            self.leader = Leader { id: message.from, term: message.term, ..Leader::default() };
        }
        self.leader.silent_ticks = 0;
        true
    }

    fn append(&mut self, message: Message) {
        let is_contiguous =
            (message.index + 1..).zip(&message.entries).all(|(index, entry)| entry.index == index);
        if !is_contiguous {
            return;
        }
        let sent = message.index + message.entries.len() as u64;
        if self.held_bytes < HELD_BYTES_MAX {
            let last = self.last();
            for entry in message.entries.into_iter().filter(|entry| entry.index > last) {
                self.held_bytes += entry.held_bytes();
                self.held.push_back(entry);
            }
        }
        self.leader.matched = self.leader.matched.max(sent.min(self.last()));
        // The leader probes, or has missed an acknowledgement.
        self.leader.owes_acknowledgement |= sent <= self.position;
        self.source_commit = self.source_commit.max(message.commit);
        self.advance_commit(message.commit);
    }

    fn advance_commit(&mut self, commit: u64) {
        self.leader.commit = self.leader.commit.max(commit);
        self.commit = self.commit.max(self.leader.commit.min(self.last()));
    }

    fn hold_early(&mut self, message: Message) {
        self.source_commit = self.source_commit.max(message.commit);
        let leader = &mut self.leader;
        leader.gap = Some((message.index, leader.gap.map_or(0, |(_, ticks)| ticks)));
        if leader.early_bytes < HELD_BYTES_MAX {
            // An empty append that only carries a commit index must not displace entries.
            let known = leader.early.get(&message.index);
            if known.is_none_or(|known| known.entries.len() <= message.entries.len()) {
                leader.early_bytes += message.held_bytes();
                let replaced = leader.early.insert(message.index, message);
                leader.early_bytes -= replaced.as_ref().map_or(0, Message::held_bytes);
            }
        }
    }
}
