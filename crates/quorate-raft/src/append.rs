//! `AppendEntries` and heartbeats, follower side (Raft paper 5.3, figure 2).
//!
//! Entries that already match are never touched. The tail is replaced only from the first
//! conflicting entry, and never at or below the commit index, since validation rejects a message
//! that contradicts a committed entry. An entry at or below the start of the log is committed and
//! so matches, although its term may be forgotten.
//!
//! Order of durability: an acknowledgement is sent only after all entries that it covers are on
//! disk.
//!
//! A heartbeat's commit index never exceeds what the follower has acknowledged to this leader. A
//! log that ends before it has therefore lost durable entries. The follower reports this, and the
//! leader resets its progress and resends the entries. etcd/raft panics in this case ("Was the raft
//! log corrupted, truncated, or lost?"). Two losses go undetected: one that only the next leader
//! meets, since it knows of no acknowledgement, and a lost vote.

use crate::machine::{Core, StepContext};
use crate::{
    AppendOutcome, EntryId, EntryKind, EntryMeta, Index, Membership, Message, Mutant, NodeId,
    Notice, Origin, Verdict,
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
    pub(crate) fn on_append_entries(
        &mut self,
        from: NodeId,
        batch: Batch<'_>,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        self.follow(from, ctx);
        let prev = batch.prev;
        if self.config.has(Mutant::CompactedAppendDropsLog)
            && prev.index < self.log.compacted().index
        {
            self.log.restore(self.log.compacted());
        }
        let is_known = prev.index <= self.commit;
        let matches = is_known
            || self.log.term_at(prev.index) == Some(prev.term)
            || (self.config.has(Mutant::PreviousNotCompared)
                && prev.index <= self.log.last().index);
        if !matches {
            let hint = self.log.floor(prev).unwrap_or(self.log.compacted());
            let outcome = AppendOutcome::Rejected { prev: prev.index, hint };
            self.send(
                from,
                Message::AppendEntriesReply { term: self.term, round: batch.round, outcome },
                ctx,
            );
            return Verdict::Ok;
        }
        let skip = self.held_of(batch);
        self.take_entries(batch, skip, ctx);
        self.follow_commit(batch.commit.min(batch.last_index()));
        self.send_matched(from, batch.last_index(), batch.round, ctx);
        Verdict::Ok
    }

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
        if quiesce && self.config.quiesces && commit == last.index && self.is_at_rest() {
            self.is_quiet = true;
            return Verdict::Ok;
        }
        if commit <= last.index {
            self.follow_commit(commit);
        } else {
            let member = self.config.id;
            ctx.notice(Notice::AcknowledgedLost { member, acknowledged: commit, last });
            let outcome = AppendOutcome::Lost { last };
            self.send(from, Message::AppendEntriesReply { term: self.term, round, outcome }, ctx);
        }
        self.send(from, Message::HeartbeatReply { term: self.term, round }, ctx);
        Verdict::Ok
    }

    /// Acknowledges that the log matches and is durable up to `index`, or further: entries
    /// committed here match every later leader's log.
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
        let after = self
            .durability
            .after_entry(index)
            .filter(|_| !self.config.has(Mutant::AckBeforeDurable));
        ctx.send(to, after, message);
    }

    /// The number of leading entries of the batch that the log already holds.
    fn held_of(&self, batch: Batch<'_>) -> usize {
        if batch.prev.index == self.log.last().index || self.config.has(Mutant::OldAppendTruncates)
        {
            return 0;
        }
        let indices = (batch.prev.index.0 + 1..).map(Index);
        let differs = |(index, entry): (Index, &EntryMeta)| {
            index > self.commit && self.log.term_at(index) != Some(entry.term)
        };
        indices.zip(batch.entries).position(differs).unwrap_or(batch.entries.len())
    }

    fn take_entries(&mut self, batch: Batch<'_>, skip: usize, ctx: &mut StepContext<'_>) {
        let fresh = batch.entries.get(skip..).unwrap_or_default();
        if fresh.is_empty() {
            return;
        }
        let lease_ns = self.configurations.lease_ns(self.commit);
        let first = Index(batch.prev.index.0 + 1 + skip as u64);
        let replaces = first <= self.log.last().index;
        if replaces {
            self.log.truncate_from(first);
            if !self.config.has(Mutant::ReplacedChangeCounts) {
                self.configurations.truncate_from(first);
            }
            if !self.config.has(Mutant::ReplacedEntriesDurable) {
                self.durability.forget_from(first);
            }
            ctx.notice(Notice::LogTruncated { first });
        }
        for run in fresh.chunk_by(|one, next| one.term == next.term) {
            let term = run.first().map_or(self.term, |entry| entry.term);
            self.log.append(term, run.iter().map(|entry| entry.bytes));
        }
        let range = crate::EntryRange { first, last: self.log.last().index };
        self.stage_append(range, Origin::Received { skip }, ctx);
        if replaces || !batch.memberships.is_empty() {
            self.take_memberships(batch, first);
        }
        self.respect_lease(lease_ns, ctx.now);
    }

    /// Adopts the membership changes from `first` on, in place of any that were truncated.
    fn take_memberships(&mut self, batch: Batch<'_>, first: Index) {
        let indices = (batch.prev.index.0 + 1..).map(Index);
        let changes = indices.zip(batch.entries).filter(|(_, it)| it.kind == EntryKind::Membership);
        for ((index, _), membership) in changes.zip(batch.memberships) {
            if index >= first {
                self.configurations.push(index, membership.clone());
            }
        }
        self.go_by_newest();
    }
}
