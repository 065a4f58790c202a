//! Log replication at the leader: what to send to each peer, and what its replies prove (paper
//! 5.3). [`append`](crate::append) is the follower's side.
//!
//! A proposal is appended to the leader's log and sent at once, while the leader's own write is
//! still pending (thesis 10.2.1). Each acknowledgement raises the peer's match index, and the
//! leader then applies the [commit rule](crate::commit). Every peer has a [`Progress`]. While the
//! point where the logs match is unknown, the leader *probes* with one append at a time. Once it is
//! known, appends are pipelined (thesis 10.2.2), within the [window](crate::flow).
//!
//! # Log repair
//!
//! A new leader assumes that every peer has its log, and steps back on each rejection. Figure 2
//! steps back by one entry. Here both sides skip all entries that cannot match, as in etcd's raft,
//! so repair takes about one round trip for each conflicting term, however long the terms are:
//!
//! ```text
//! index      1 2 3 4 5 6 7 8 9 ...
//! leader     1 1 1 5 5 5 6 6 6        (the term of each entry)
//! follower   1 1 2 2 2 2 3 3 3 3 4 4
//! ```
//!
//! 1. The leader probes after index 9, term 6. The follower rejects, and hints at its last entry
//!    that is no later in index and in term: index 9, term 3.
//! 2. Up to index 9 the follower thus has no term above 3, so the leader's terms 5 and 6 cannot
//!    match. It probes after index 3, term 1.
//! 3. Up to index 3 the leader thus has no term above 1, so the follower's term 2 cannot match. It
//!    rejects, and hints at index 2, term 1.
//! 4. The leader sends the entries after index 2. That entry matches, so the follower replaces its
//!    tail with them.
//!
//! `testdata/replication/fast_repair.txt` runs this case. If the leader has compacted the entries
//! that a peer needs, the peer gets a [snapshot](crate::snapshot).
//!
//! # Differences from the paper
//!
//! - Heartbeats are separate messages without entries, so they never queue behind a large append.
//! - Appends have no retry timer. If a peer replies to a heartbeat, but has acknowledged nothing
//!   since that heartbeat was sent although an append was in flight, it is probed again.
//! - The commit index travels with the next append. A peer with few appends in flight, and its
//!   clients, might wait long for one, so it gets a heartbeat at once. A busy peer learns the index
//!   after its next reply at the latest.
//! - A [witness](crate::witness) receives entries later than the other peers.

use crate::log::Log;
use crate::machine::{Core, StepContext};
use crate::progress::{Progress, ProgressState};
use crate::{
    AppendOutcome, Config, EntryId, EntryRange, Index, IoToken, Message, Mono, NodeId, Notice,
    Origin, Reject, Term, Verdict, injected,
};

/// A peer with this many unacknowledged appends is busy. A single append may be the last for a
/// while.
const BUSY_APPENDS: usize = 2;

/// The part of a leader's state that is needed to send to any peer. It is borrowed apart from the
/// peers, so that they can be changed meanwhile.
pub(crate) struct Replicator<'a> {
    pub(crate) config: &'a Config,
    pub(crate) tuning: Option<&'a crate::Tuning>,
    pub(crate) log: &'a Log,
    pub(crate) term: Term,
    pub(crate) commit: Index,
    /// The newest [read round](crate::read), which every append and heartbeat carries.
    pub(crate) round: u64,
    /// The write of the term and vote, if it is pending. Messages wait for it, but not for the
    /// leader's write of their entries.
    pub(crate) after: Option<IoToken>,
    /// The last index that may be sent to witnesses.
    pub(crate) witness_end: Index,
}

impl Replicator<'_> {
    /// The last index that may be sent to `peer`.
    fn end_for(&self, peer: &Progress) -> Index {
        if peer.node.is_witness() && !injected::sends_witness_all(self.config) {
            self.witness_end
        } else {
            self.log.last().index
        }
    }

    /// Sends the entries that the peer lacks, as far as flow control allows.
    pub(crate) fn replicate(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        match peer.state {
            ProgressState::Snapshot => {}
            ProgressState::Probe if peer.paused => {}
            ProgressState::Probe => self.append(peer, ctx),
            ProgressState::Replicate => {
                // `append` changes the state if the peer turns out to need a snapshot.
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

    /// Whether the peer's window has no room for another append.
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
        debug_assert!(
            peer.state != ProgressState::Snapshot,
            "a peer that awaits a snapshot gets no appends"
        );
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
            self.log.batch_from(peer.next_index, entries_max, bytes_max)
        };
        if !self.send_range(peer, range, ctx) {
            return;
        }
        if peer.state == ProgressState::Probe {
            // `next_index` is a guess, and further appends would be rejected with this one.
            peer.paused = true;
        } else if !range.is_empty() {
            // Pipelining: `next_index` moves on before the reply. If this append is lost, the peer
            // rejects the next one, which rewinds it.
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
        debug_assert!(
            range.first <= self.log.last().index.next() || injected::is_on(self.config),
            "the preceding entry can be missing only through compaction"
        );
        let Some(prev) = self.log.id_at(range.first.previous()) else {
            peer.become_snapshot();
            ctx.out.snapshots.push(peer.node);
            return false;
        };
        let Self { term, commit, round, after, .. } = *self;
        // The follower adopts the commit index only up to the end of this append.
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
        // A heartbeat has no consistency check. Beyond its match index the peer may hold a deposed
        // leader's entries, and an uncapped index would make it commit those.
        let commit = self.commit.min(peer.match_index);
        let commit = injected::wrong_heartbeat_commit(self).unwrap_or(commit);
        peer.commit_sent = peer.commit_sent.max(commit);
        let term = self.term;
        let round = self.round;
        let turn = peer.turn;
        let message = Message::Heartbeat { term, commit, round, turn, quiesce };
        ctx.send(peer.node, self.after, message);
    }

    /// Sends the commit index to a peer, unless it is busy and the next append will carry it soon.
    fn send_commit(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        let idle = peer.state == ProgressState::Replicate && peer.inflights.len() < BUSY_APPENDS;
        if idle && self.commit.min(peer.match_index) > peer.commit_sent {
            self.heartbeat(peer, false, ctx);
        }
    }

    /// Probes a live peer that has acknowledged no append since the last heartbeat.
    fn retry(&self, peer: &mut Progress, ctx: &mut StepContext<'_>) {
        if !std::mem::take(&mut peer.retry_due) || injected::skips_retry(self.config) {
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
                // If all appends arrived, the reply frees the window. If one was lost, the peer
                // rejects this one, and log repair resends the entries.
                self.send_range(peer, EntryRange::empty_at(peer.next_index), ctx);
            }
        }
    }

    /// The index to resume from after a rejection with `hint`: just after the last entry that both
    /// logs may hold. If even the start of the log cannot match, the result lies before the log,
    /// and leads to a snapshot.
    fn resume(&self, hint: EntryId) -> Index {
        self.log.last_possible_match(hint).map_or(self.log.compacted().index, |id| id.index.next())
    }
}

impl Core {
    /// Appends a client's entries at the leader, and sends them while its own write is pending.
    pub(crate) fn on_propose(
        &mut self,
        sizes: &[u32],
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let leader = self.leader;
        let last = self.log.last().index;
        let Some((lead, _)) = self.leading() else { return Err(Reject::NotLeader { leader }) };
        if lead.transfer.is_some() {
            // The target of the transfer could never catch up with a log that keeps growing.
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

    /// Sends every peer the entries that it lacks.
    pub(crate) fn replicate_all(&mut self, ctx: &mut StepContext<'_>) {
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            replicator.replicate(peer, ctx);
        }
    }

    /// Applies the [commit rule](crate::commit). A new commit index may release waiting reads, is
    /// sent to idle peers, and may advance a membership change.
    pub(crate) fn maybe_commit(&mut self, ctx: &mut StepContext<'_>) {
        let before = self.commit;
        if !self.advance_commit(ctx.now) {
            return;
        }
        self.ask_round(ctx);
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            replicator.send_commit(peer, ctx);
        }
        self.finish_change(before, ctx);
    }

    /// Handles a peer's reply to an append or a snapshot, in the current term.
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
        let outcome = injected::wrong_outcome(replicator.config, peer, outcome).unwrap_or(outcome);
        match outcome {
            AppendOutcome::Matched(index) => peer.matched(index, compacted, ctx.now),
            // A hint only says where to probe next. It proves no match, so it never counts towards
            // a commit.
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
        // The commit may have completed this leader's own removal.
        let Some((lead, replicator)) = self.leading() else { return Verdict::Ok };
        if let Some(peer) = lead.peer_mut(from) {
            replicator.replicate(peer, ctx);
            replicator.send_commit(peer, ctx);
        }
        self.replicate_to_witnesses(ctx);
        self.confirm_reads(ctx);
        self.send_timeout_now(from, ctx);
        Verdict::Ok
    }

    /// Handles a peer's reply to a heartbeat. It proves that the peer follows this leader, but
    /// nothing about its log.
    pub(crate) fn on_heartbeat_reply(
        &mut self,
        from: NodeId,
        round: u64,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let Some((lead, replicator)) = self.leading() else { return Verdict::Stale };
        let Some(peer) = lead.peer_mut(from) else { return Verdict::Stale };
        peer.heard(injected::wrong_acked_round(&replicator).unwrap_or(round));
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
        self.assign_turns();
        self.note_heartbeat(ctx.now);
        self.begin_heartbeat_interval(ctx.now);
        let quiesce = self.may_quiesce();
        if quiesce {
            // Replies to earlier heartbeats may still arrive. A new round number tells them apart,
            // so that they do not wake the group.
            self.reads.skip_round();
        }
        self.send_heartbeats(quiesce, ctx);
        self.replicate_to_witnesses(ctx);
        self.is_quiet = quiesce;
    }

    /// Sets the time of the next heartbeat, and notes which peers lag or still owe a reply.
    fn begin_heartbeat_interval(&mut self, now: Mono) {
        let Some((lead, replicator)) = self.leading() else { return };
        let config = replicator.config;
        lead.heartbeat_due = now.after(config.heartbeat_interval_ns);
        let history = lead.recent_last_indices;
        lead.recent_last_indices.rotate_right(1);
        lead.recent_last_indices[0] = replicator.log.last().index;
        for peer in &mut lead.peers {
            peer.count_heartbeat(&history, config.heartbeat_interval_ns);
            // The retry waits for the reply to this heartbeat, so a peer that is down gets none.
            peer.retry_due = match peer.state {
                ProgressState::Probe => peer.paused && !injected::skips_probe_retry(config),
                ProgressState::Replicate => !peer.inflights.is_empty(),
                ProgressState::Snapshot => false,
            };
        }
    }

    /// Sends each peer a heartbeat. With `quiesce`, those that have caught up may go quiet.
    fn send_heartbeats(&mut self, quiesce: bool, ctx: &mut StepContext<'_>) {
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in &mut lead.peers {
            // A peer that is left behind must reply if it has returned, even if it has all entries.
            // Otherwise a sole voter would never see it active again.
            let is_caught_up =
                peer.recent_active && peer.match_index == replicator.log.last().index;
            replicator.heartbeat(peer, quiesce && is_caught_up, ctx);
        }
    }

    /// Handles an unreachable peer: forgets the appends in flight, and pauses until the peer
    /// replies to an append or to the next periodic heartbeat.
    pub(crate) fn on_unreachable(
        &mut self,
        node: NodeId,
        ctx: &StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        self.unquiesce_if_relying_on(node, ctx.now);
        let Some((lead, replicator)) = self.leading() else { return Ok(Verdict::Stale) };
        let peer = lead.peer_mut(node).ok_or(Reject::UnknownPeer(node))?;
        if peer.state != ProgressState::Replicate {
            return Ok(Verdict::Stale);
        }
        peer.pause_until_reply(replicator.log.compacted().index);
        Ok(Verdict::Ok)
    }
}
