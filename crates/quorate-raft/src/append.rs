//! Log replication at a follower: which of the leader's entries to accept, and which of its own to
//! discard (paper 5.3; figure 2, `AppendEntries`). [`replication`](crate::replication) is the
//! leader's side, and has an example of log repair.
//!
//! An append names `prev`, the entry just before its own. The follower
//! 1. rejects the append unless it holds `prev`, and adds a hint at where the logs may match;
//! 2. skips the entries that it already holds;
//! 3. truncates its log at the first entry that conflicts, and appends the rest;
//! 4. adopts the leader's commit index, as far as this append shows the logs to match;
//! 5. acknowledges, once all that the acknowledgement covers is on disk.
//!
//! A committed entry is never truncated: [`validate`](crate::validate) has rejected any append that
//! contradicts one.
//!
//! # Differences from the paper
//!
//! - The reply names an index instead of saying "success", because appends are pipelined and
//!   replies may be lost, repeated or reordered.
//! - A heartbeat is a message of its own, without `prev` and so without a consistency check. In its
//!   place the leader caps the commit index at what this follower has acknowledged, and the
//!   follower adopts that index only if its log ends with an entry of the leader's term.
//! - The paper assumes that a disk never loses what it has synced. If the log ends before a
//!   heartbeat's commit index, this one has. The follower reports the loss, and the leader resends
//!   the entries; etcd's raft panics in this case. This repair is a best effort, and Raft's
//!   guarantees do not hold after such a loss. A lost vote goes undetected, as do lost entries that
//!   only an earlier leader saw acknowledged. A follower whose disk returns to a conflicting tail
//!   does not commit that tail. If the tail reaches the heartbeat's commit index, only the next
//!   leader repairs the log.

use crate::machine::{Core, StepContext};
use crate::{
    AppendOutcome, EntryId, EntryKind, EntryMeta, Index, Membership, Message, NodeId, Notice,
    Origin, Verdict, injected,
};

/// `AppendEntries`' content, without the term.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a> {
    pub(crate) prev: EntryId,
    pub(crate) entries: &'a [EntryMeta],
    /// The contents of the entries of kind `Membership`.
    pub(crate) memberships: &'a [Membership],
    pub(crate) commit: Index,
    pub(crate) round: u64,
}

impl Batch<'_> {
    /// The index of its last entry.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.prev.index.0.saturating_add(self.entries.len() as u64))
    }
}

impl Core {
    /// Handles `AppendEntries` from the leader of the current term (figure 2, receiver's rules 2 to
    /// 5).
    pub(crate) fn on_append_entries(
        &mut self,
        from: NodeId,
        batch: Batch<'_>,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        self.follow(from, ctx);
        let prev = batch.prev;
        injected::before_append(self, prev);
        // The consistency check: logs that share an entry are equal up to it (log matching). A
        // committed entry is in every later leader's log, so it matches even if compaction has
        // dropped its term here.
        let matches = prev.index <= self.commit || self.log.term_at(prev.index) == Some(prev.term);
        if !matches && !injected::ignores_previous_term(self, prev) {
            // The log stays as it is. Only an append that passes the check shows where the conflict
            // begins. If no entry can match, the hint is the start of the log.
            let hint = self.log.last_possible_match(prev).unwrap_or(self.log.compacted());
            let outcome = AppendOutcome::Rejected { prev: prev.index, hint };
            self.send(
                from,
                Message::AppendEntriesReply { term: self.term, round: batch.round, outcome },
                ctx,
            );
            return Verdict::Ok;
        }
        let skip = self.count_already_held(batch);
        let skip = injected::wrong_held_count(self).unwrap_or(skip);
        self.append_new_entries(batch, skip, ctx);
        // Entries after this batch are unverified: they may be a deposed leader's. So they are
        // neither committed nor acknowledged, even if the leader's commit index is beyond them.
        self.follow_commit(batch.commit.min(batch.last_index()));
        self.send_matched(from, batch.last_index(), batch.round, ctx);
        Verdict::Ok
    }

    /// Handles a heartbeat from the leader of the current term. `commit` is at most the index that
    /// this member has acknowledged to that leader.
    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        quiesce: bool,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        self.follow(from, ctx);
        let last = self.log.last();
        if quiesce && self.config.quiesces && commit == last.index && self.is_idle() {
            // A reply would wake the leader again.
            self.is_quiet = true;
            return Verdict::Ok;
        }
        if commit <= last.index {
            // Only this leader writes entries of this term, so a log that ends with one is a prefix
            // of the leader's. Any other log waits for an append, which checks it: a disk that has
            // returned to an earlier state may hold a tail that the leader had replaced.
            if last.term == self.term || injected::commits_unchecked_log(self) {
                self.follow_commit(commit);
            }
        } else {
            // Acknowledged entries are missing. Without a report the leader would go on counting
            // them, and would never send them again.
            let member = self.config.id;
            ctx.notice(Notice::AcknowledgedLost { member, acknowledged: commit, last });
            let outcome = AppendOutcome::Lost { last };
            self.send(from, Message::AppendEntriesReply { term: self.term, round, outcome }, ctx);
        }
        // The reply confirms the leader's read round, which a loss does not affect.
        self.send(from, Message::HeartbeatReply { term: self.term, round }, ctx);
        Verdict::Ok
    }

    /// Acknowledges that the log matches and is durable up to `index`, or further: the entries that
    /// this member has emitted are durable and committed, so they match every later leader's log.
    pub(crate) fn send_matched(
        &self,
        to: NodeId,
        index: Index,
        round: u64,
        ctx: &mut StepContext<'_>,
    ) {
        let index = index.max(self.emitted);
        let outcome = AppendOutcome::Matched(index);
        let message = Message::AppendEntriesReply { term: self.term, round, outcome };
        // The leader counts this reply as a copy on disk, so it waits for the write that holds
        // `index`. That may be an earlier step's write, if the append was a duplicate.
        let after = self.durability.after_entry(index);
        debug_assert!(
            after.is_some() || index <= self.durability.durable() || injected::is_on(&self.config),
            "an acknowledged entry is durable, or the reply waits for its write"
        );
        ctx.send(to, after, message);
        injected::after_ack(self, ctx);
    }

    /// The number of leading entries of the batch that the log already holds.
    ///
    /// They must not be written again, since a write replaces the whole tail. If a delayed append
    /// of entry 5 arrived after 5 to 7 were acknowledged, it would erase 6 and 7, which the leader
    /// may have committed on the strength of this copy.
    fn count_already_held(&self, batch: Batch<'_>) -> usize {
        if batch.prev.index == self.log.last().index {
            // The common case: the batch continues the log.
            return 0;
        }
        let indices = (batch.prev.index.0 + 1..).map(Index);
        let differs = |(index, entry): (Index, &EntryMeta)| {
            index > self.commit && self.log.term_at(index) != Some(entry.term)
        };
        indices.zip(batch.entries).position(differs).unwrap_or(batch.entries.len())
    }

    /// Appends the batch without its first `skip` entries, in place of any entries that conflict.
    fn append_new_entries(&mut self, batch: Batch<'_>, skip: usize, ctx: &mut StepContext<'_>) {
        let fresh = batch.entries.get(skip..).unwrap_or_default();
        if fresh.is_empty() {
            return;
        }
        // Read before the truncation, which may drop a membership whose lease is still running.
        let lease_ns = self.configurations.lease_ns(self.commit);
        let first = Index(batch.prev.index.0 + 1 + skip as u64);
        debug_assert!(
            first <= self.log.last().index.next() || injected::is_on(&self.config),
            "an append leaves no gap in the log"
        );
        let replaces = first <= self.log.last().index;
        if replaces {
            self.truncate_from(first, ctx);
        }
        for run in fresh.chunk_by(|one, next| one.term == next.term) {
            let term = run.first().map_or(self.term, |entry| entry.term);
            self.log.append(term, run.iter().map(|entry| entry.bytes));
        }
        let range = crate::EntryRange { first, last: self.log.last().index };
        self.stage_append(range, Origin::Received { skip }, ctx);
        if replaces || !batch.memberships.is_empty() {
            self.append_memberships(batch, first);
        }
        self.wait_out_lease(lease_ns, ctx.now);
    }

    /// Discards the conflicting tail from `first` on, and the state that was derived from it.
    fn truncate_from(&mut self, first: Index, ctx: &mut StepContext<'_>) {
        debug_assert!(
            first > self.commit || injected::is_on(&self.config),
            "a committed entry is never truncated"
        );
        self.log.truncate_from(first);
        // A membership whose entry is gone must not decide any further quorum.
        if !injected::skips_membership_rollback(self) {
            self.configurations.truncate_from(first);
        }
        // The writes of the old entries must not make their replacements look durable.
        if !injected::skips_durability_rollback(self) {
            self.durability.forget_from(first);
        }
        ctx.notice(Notice::LogTruncated { first });
    }

    /// Records the batch's membership entries from `first` on, and puts the newest membership in
    /// the log into effect, committed or not (paper 6). After a truncation that may be an older
    /// one.
    fn append_memberships(&mut self, batch: Batch<'_>, first: Index) {
        let indices = (batch.prev.index.0 + 1..).map(Index);
        let changes = indices.zip(batch.entries).filter(|(_, it)| it.kind == EntryKind::Membership);
        for ((index, _), membership) in changes.zip(batch.memberships) {
            if index >= first {
                self.configurations.push(index, membership.clone());
            }
        }
        self.adopt_newest_membership();
    }
}
