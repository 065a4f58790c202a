//! `AppendEntries` and heartbeats, leader side (Raft paper 5.3; pipelining as in thesis 10.2.1).
//!
//! Every peer has a [`Progress`]. In *Replicate*, appends are pipelined as the window allows, with
//! one message for entries that were proposed together. They are sent before the leader's own write
//! completes (thesis 10.2.1). In *Probe*, one append is sent at a time, until a reply shows where
//! the logs match.
//!
//! Heartbeats are separate messages that carry no entries, so they never queue behind entries.
//! Their replies also repair losses: if a peer had an append in flight when the heartbeat was sent
//! and has acknowledged none since, it is probed again.
//!
//! A witness has no content to pass on, and does not vote for a candidate whose log is behind its
//! own. So it receives only entries that are durable at the leader and at all data voters that keep
//! up; any of those can then get its vote. It receives them with the heartbeats, or at once if its
//! replica is needed for a quorum.
//!
//! The commit index is piggybacked on the next append. A peer with few appends in flight, and its
//! clients, might wait long for one, so it gets a heartbeat at once. A busy peer learns the index
//! after its next reply at the latest.

use crate::election::State;
use crate::log::Log;
use crate::machine::{Core, StepContext};
use crate::progress::{Progress, ProgressState};
use crate::{
    AppendOutcome, Config, EntryId, EntryRange, Index, IoToken, Message, Mutant, NodeId, Notice,
    Origin, Reject, Term, Verdict,
};

/// A peer with this many unacknowledged appends is busy. A single append may be the last for a
/// while.
const BUSY_APPENDS: usize = 2;

/// The leader's state that is needed to send to any peer.
pub(crate) struct Replicator<'a> {
    pub(crate) config: &'a Config,
    pub(crate) tuning: Option<&'a crate::Tuning>,
    pub(crate) log: &'a Log,
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) round: u64,
    pub(crate) after: Option<IoToken>,
    /// The last index that may be sent to witnesses.
    pub(crate) witness_end: Index,
}

impl Replicator<'_> {
    /// The last index that may be sent to `peer`.
    fn end_for(&self, peer: &Progress) -> Index {
        let is_bounded = peer.node.is_witness() && !self.config.has(Mutant::WitnessKnowsMost);
        if is_bounded { self.witness_end } else { self.log.last().index }
    }

    /// Sends the entries that the peer lacks, as far as flow control allows.
    pub(crate) fn replicate(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        match peer.state {
            ProgressState::Snapshot => {}
            ProgressState::Probe if peer.paused => {}
            ProgressState::Probe => self.append(peer, ctx),
            ProgressState::Replicate => {
                while peer.state == ProgressState::Replicate
                    && peer.next_index <= self.end_for(peer)
                {
                    if self.is_full(peer) {
                        peer.inflights.window.note_full();
                        break;
                    }
                    self.append(peer, ctx);
                }
            }
        }
    }

    fn is_full(&self, peer: &Progress) -> bool {
        let tuned = self.tuning.and_then(|tuning| tuning.inflight_appends_max);
        let tuned = tuned.and_then(|count| usize::try_from(count).ok());
        let appends_max = tuned.unwrap_or(self.config.inflight_appends_max);
        peer.inflights.is_full(appends_max, self.inflight_bytes_max())
    }

    fn inflight_bytes_max(&self) -> u64 {
        let tuned = self.tuning.and_then(|tuning| tuning.inflight_bytes_max);
        tuned.unwrap_or(self.config.inflight_bytes_max)
    }

    /// Sends one append from `next_index` on, with as much as one message may hold.
    fn append(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        let Config { append_entries_max, append_bytes_max, .. } = *self.config;
        let tuned = self.tuning.and_then(|tuning| tuning.append_bytes_max);
        let window = &peer.inflights.window;
        let bytes_max =
            window.append_bytes(tuned.unwrap_or(append_bytes_max), self.inflight_bytes_max());
        let entries_max = self.end_for(peer).next().0.saturating_sub(peer.next_index.0);
        let (range, bytes) = if entries_max == 0 {
            (EntryRange::empty_at(peer.next_index), 0)
        } else {
            let entries_max = append_entries_max.min(entries_max);
            self.log.cut(peer.next_index, entries_max, bytes_max)
        };
        if !self.send_range(peer, range, ctx) {
            return;
        }
        if peer.state == ProgressState::Probe {
            peer.paused = true;
        } else if !range.is_empty() {
            peer.inflights.add(range.last, bytes, ctx.now);
            peer.next_index = range.last.next();
        }
    }

    /// Sends an append of `range`. Returns `false` if the preceding entry was compacted, so that
    /// the peer needs a snapshot.
    fn send_range(
        &self,
        peer: &mut Progress,
        range: EntryRange,
        ctx: &mut StepContext<'_>,
    ) -> bool {
        let Some(prev) = self.log.id_at(range.first.previous()) else {
            peer.become_snapshot();
            ctx.out.snapshots.push(peer.node);
            return false;
        };
        let Self { term, commit, round, after, .. } = *self;
        peer.commit_sent = peer.commit_sent.max(commit.min(range.last));
        ctx.send(
            peer.node,
            after,
            Message::AppendEntries { term, prev, entries: range, commit, round },
        );
        true
    }

    /// Sends a heartbeat, with the commit index capped at the peer's match index.
    pub(crate) fn heartbeat(&self, peer: &mut Progress, quiesce: bool, ctx: &mut StepContext<'_>) {
        let mut commit = self.commit.min(peer.match_index);
        if self.config.has(Mutant::HeartbeatCommitsUnmatched) {
            commit = self.commit;
        } else if self.config.has(Mutant::HeartbeatWithoutCommit) {
            commit = Index(0);
        }
        peer.commit_sent = peer.commit_sent.max(commit);
        let term = self.term;
        let round = self.round;
        let turn = peer.turn;
        let message = Message::Heartbeat { term, commit, round, turn, quiesce };
        ctx.send(peer.node, self.after, message);
    }

    /// Sends the commit index to a peer, unless it is busy and the next append will carry it soon.
    fn tell_commit(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        let idle = peer.state == ProgressState::Replicate && peer.inflights.len() < BUSY_APPENDS;
        if idle && self.commit.min(peer.match_index) > peer.commit_sent {
            self.heartbeat(peer, false, ctx);
        }
    }

    /// Probes a live peer that has acknowledged no append since the last heartbeat.
    fn retry(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        if !std::mem::take(&mut peer.retry_due) || self.config.has(Mutant::LostAppendsNotRetried) {
            return;
        }
        peer.paused = false;
        match peer.state {
            ProgressState::Snapshot => {}
            // Send no entries: the unacknowledged append may still be in flight on a slow link.
            ProgressState::Probe => {
                // The log may have been compacted since, and the peer may hold all compacted
                // entries.
                peer.next_index = peer.next_index.max(self.log.compacted().index.next());
                peer.paused = self.send_range(peer, EntryRange::empty_at(peer.next_index), ctx);
            }
            ProgressState::Replicate => {
                self.send_range(peer, EntryRange::empty_at(peer.next_index), ctx);
            }
        }
    }

    /// The index to resume from after a rejection with `hint`: after the greatest entry that both
    /// logs may hold.
    fn resume(&self, hint: EntryId) -> Index {
        self.log.floor(hint).map_or(self.log.compacted().index, |id| id.index.next())
    }
}

impl Core {
    /// Appends entries at a leader and sends them.
    pub(crate) fn on_propose(
        &mut self,
        sizes: &[u32],
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let leader = self.leader;
        let last = self.log.last().index;
        let Some((lead, _)) = self.leading() else { return Err(Reject::NotLeader { leader }) };
        if lead.transfer.is_some() {
            return Err(Reject::Transferring);
        }
        if sizes.is_empty() || last.0.saturating_add(sizes.len() as u64) > crate::config::INDEX_MAX
        {
            return Err(Reject::Malformed("a proposal has no entries, or too many"));
        }
        let uncommitted = lead.uncommitted_bytes;
        let bytes = self.check_window(sizes, uncommitted)?;
        let term = self.term;
        let range = self.log.append(term, sizes.iter().copied());
        self.stage_append(range, Origin::Proposed { term }, ctx);
        if let Some((lead, _)) = self.leading() {
            lead.uncommitted_bytes += bytes;
        }
        self.replicate_all(ctx);
        Ok(Verdict::Proposed { range, term })
    }

    pub(crate) fn replicate_all(&mut self, ctx: &mut StepContext<'_>) {
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            replicator.replicate(peer, ctx);
        }
    }

    /// Recounts durable replicas, and acts on a new commit index.
    pub(crate) fn maybe_commit(&mut self, ctx: &mut StepContext<'_>) {
        let before = self.commit;
        if !self.advance_commit(ctx.now) {
            return;
        }
        self.ask_round(ctx);
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            replicator.tell_commit(peer, ctx);
        }
        self.finish_change(before, ctx);
    }

    pub(crate) fn on_appended(
        &mut self,
        from: NodeId,
        round: u64,
        outcome: AppendOutcome,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let Some((lead, replicator)) = self.leading() else { return Verdict::Stale };
        let Some(peer) = lead.peer_mut(from) else { return Verdict::Stale };
        peer.heard(round);
        let compacted = replicator.log.compacted().index;
        match outcome {
            AppendOutcome::Matched(_) if replicator.config.has(Mutant::SentCountsAsMatched) => {
                peer.matched(peer.next_index.previous(), compacted, ctx.now);
            }
            AppendOutcome::Matched(index) => peer.matched(index, compacted, ctx.now),
            AppendOutcome::Rejected { hint, .. }
                if replicator.config.has(Mutant::RefusalCountsAsMatch) =>
            {
                peer.matched(hint.index, compacted, ctx.now);
            }
            AppendOutcome::Rejected { prev, .. }
                if replicator.config.has(Mutant::OldRefusalRewinds) =>
            {
                peer.become_probe();
                peer.next_index = prev;
            }
            AppendOutcome::Rejected { prev, hint } => {
                peer.rejected(prev, || replicator.resume(hint));
            }
            AppendOutcome::Lost { last } => {
                if let Some(acknowledged) = peer.lost(last.index, || replicator.resume(last)) {
                    ctx.notice(Notice::AcknowledgedLost { member: from, acknowledged, last });
                }
            }
        }
        self.maybe_commit(ctx);
        let Some((lead, replicator)) = self.leading() else { return Verdict::Ok };
        if let Some(peer) = lead.peer_mut(from) {
            replicator.replicate(peer, ctx);
            replicator.tell_commit(peer, ctx);
        }
        self.ask_witnesses(ctx);
        self.confirm_reads(ctx);
        self.send_timeout_now(from, ctx);
        Verdict::Ok
    }

    pub(crate) fn on_heartbeat_reply(
        &mut self,
        from: NodeId,
        round: u64,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let Some((lead, replicator)) = self.leading() else { return Verdict::Stale };
        let Some(peer) = lead.peer_mut(from) else { return Verdict::Stale };
        peer.heard(if replicator.config.has(Mutant::AnyHeartbeatConfirmsReads) {
            replicator.round
        } else {
            round
        });
        replicator.retry(peer, ctx);
        replicator.replicate(peer, ctx);
        self.confirm_reads(ctx);
        self.send_timeout_now(from, ctx);
        Verdict::Ok
    }

    /// Sends a heartbeat to every peer, if it is time.
    pub(crate) fn broadcast_heartbeat(&mut self, ctx: &mut StepContext<'_>) {
        let Some((lead, _)) = self.leading() else { return };
        if lead.heartbeat_due > ctx.now {
            return;
        }
        self.give_turns();
        self.note_beat(ctx.now);
        let Some((lead, replicator)) = self.leading() else { return };
        lead.heartbeat_due = ctx.now.after(replicator.config.heartbeat_interval_ns);
        let ends = lead.ends;
        lead.ends.rotate_right(1);
        lead.ends[0] = replicator.log.last().index;
        for peer in &mut lead.peers {
            peer.count_beat(&ends, replicator.config.heartbeat_interval_ns);
            peer.retry_due = match peer.state {
                ProgressState::Probe => {
                    peer.paused && !replicator.config.has(Mutant::ProbeNotRetried)
                }
                ProgressState::Replicate => !peer.inflights.is_empty(),
                ProgressState::Snapshot => false,
            };
        }
        let quiesce = self.may_fall_silent();
        if quiesce {
            // Answers to earlier heartbeats may still come.
            self.reads.skip_round();
        }
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            // A peer that is left behind must reply if it has returned, even if it has all entries.
            // Otherwise a sole voter would never see it active again.
            let is_level = peer.recent_active && peer.match_index == replicator.log.last().index;
            replicator.heartbeat(peer, quiesce && is_level, ctx);
        }
        self.ask_witnesses(ctx);
        self.is_quiet = quiesce;
    }

    /// Marks a peer whose process has ended as not keeping up. The leader may now need witnesses.
    pub(crate) fn miss(&mut self, node: NodeId, ctx: &mut StepContext<'_>) {
        let State::Leader(lead) = &mut self.state else { return };
        if let Some(peer) = lead.peer_mut(node) {
            peer.missed = u8::MAX;
            self.ask_witnesses(ctx);
        }
    }

    /// Replicates to witnesses if a quorum needs them.
    pub(crate) fn ask_witnesses(&mut self, ctx: &mut StepContext<'_>) {
        let id = self.config.id;
        if !matches!(&self.state, State::Leader(lead) if lead.needs_witnesses(&self.quorum, id)) {
            return;
        }
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in lead.peers.iter_mut().filter(|peer| peer.node.is_witness()) {
            replicator.replicate(peer, ctx);
        }
    }

    /// Handles an unreachable peer: forgets the appends in flight, and resumes at its next reply of
    /// any kind.
    pub(crate) fn on_unreachable(
        &mut self,
        node: NodeId,
        ctx: &StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        self.rouse_without(node, ctx.now);
        let Some((lead, replicator)) = self.leading() else { return Ok(Verdict::Stale) };
        let peer = lead.peer_mut(node).ok_or(Reject::UnknownPeer(node))?;
        if peer.state != ProgressState::Replicate {
            return Ok(Verdict::Stale);
        }
        peer.ask_again(replicator.log.compacted().index);
        Ok(Verdict::Ok)
    }
}
