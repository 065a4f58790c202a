//! A group's proposals: decides whether one is admitted, and when it is appended or forwarded.
//!
//! This is step 3 of "One write" in `ARCHITECTURE.md`. The code is pure, and runs on the thread
//! that runs the Raft loop's round. [`Group::propose`] queues each proposal of the round, and
//! [`Group::send_proposals`] moves the queue on at the round's end:
//!
//! - A leader appends its own and the forwarded proposals as one batch, so that they share one sync
//!   and one message to each peer (Raft thesis, section 10.2.2). The core gives them their indexes,
//!   and `effects` passes them to the log and the peers.
//! - A follower forwards them to its leader, so that a client may use any member (Raft thesis,
//!   section 6.2).
//! - Without a known leader they wait, until one is elected or they time out.
//!
//! # A proposal is committed at most once
//!
//! A forward can be lost, so a follower resends it. If the leader appended both copies, the command
//! would be applied twice. Three rules prevent that:
//!
//! 1. A forward names a term, and only the leader of that term accepts it.
//! 2. A follower numbers its proposals within its incarnation and that term, and the leader skips
//!    the numbers that it has seen.
//! 3. A proposal is sent again in a later term only when an entry of a later term is committed and
//!    the proposal was not. Terms never decrease along a log, so the first copy can never be
//!    committed.
//!
//! These rules cover the resends of members. A client that retries makes a new proposal: there are
//! no client sessions as in section 6.3 of the thesis.

use bytes::Bytes;
use quorate_raft::{Event, NodeId, Reject, Role, Term, Verdict};

use super::effects::Content;
use super::{Group, Round};
use crate::api::{Proposal, ProposeError, Scope};
use crate::command::{TIME_BYTES, tally};
use crate::config::NodeConfig;
use crate::peers::PeerMessage;
use crate::requests::{Batch, Capacity};
use crate::sharing::Amounts;

impl Group {
    /// Queues a local proposal until the end of the round, or fails it at once.
    pub(super) fn propose(&mut self, proposal: Proposal, round: &mut Round<'_>) {
        match self.admission_error(&proposal, round) {
            Some(error) => round.answer(self.id)(proposal.sequence, error),
            None => self.proposals.push(proposal, round.now),
        }
        if self.core.view().is_quiet && self.leads().is_none() {
            // A quiet follower expects no heartbeats. Wake its core, so that it notices if its
            // leader is gone; otherwise the proposal could only time out.
            self.tell(Event::Wake, round);
        }
    }

    /// The reason to refuse a proposal, if there is one. A refused proposal is in no log, so its
    /// client can safely retry.
    fn admission_error(&self, proposal: &Proposal, round: &Round<'_>) -> Option<ProposeError> {
        let Round { config, command_version, ref allowance, .. } = *round;
        let bytes = self.proposals.bytes() + proposal.payload.len() as u64;
        // The lag counts as load too. Without this back pressure, a log that is faster than the
        // state machine would run ahead of it without bound.
        let lag = self.committed.0 - self.applied.0;
        let full = self.proposals.len() as u64 >= allowance.proposals
            || bytes > allowance.proposal_bytes
            || lag > config.apply_lag_max;
        // A committed command cannot be skipped, so one that some member cannot apply must never
        // enter the log.
        if self.config.commands.admit_proposal(&proposal.payload, command_version).is_err() {
            return Some(ProposeError::Refused);
        }
        match proposal.scope {
            // The proposal rests on what the leader of `term` knew, as the expiry of a lease does.
            // Under another leader it may be wrong.
            Scope::LeaderOf(term) if self.leads() != Some(term) => Some(ProposeError::NotLeader),
            Scope::LeaderOf(_) | Scope::Anywhere => full.then_some(ProposeError::Overloaded),
        }
    }

    /// Queues the proposals that a follower has forwarded, and acknowledges them. `number` is that
    /// of the first one. The acknowledgement only stops the resends; it promises no commit.
    pub(super) fn receive_forward(
        &mut self,
        from: NodeId,
        term: Term,
        incarnation: u64,
        number: u64,
        proposals: Vec<Bytes>,
        round: &mut Round<'_>,
    ) {
        // A forward for another term is ignored, because its sender may later send the same
        // proposals again in a new term. It learns that term through Raft. A removed member is
        // served for as long as the core counts it as a peer.
        let is_peer = self.core.view().peers().any(|peer| peer.node == from);
        if self.leads() != Some(term) || !is_peer {
            return;
        }
        self.forwarded_queue.enter(term);
        let proposals = self.filter_unsupported(from, term, incarnation, number, proposals, round);
        let Amounts { forwarded, forwarded_bytes, .. } = round.allowance;
        let room = Capacity { proposals: forwarded, bytes: forwarded_bytes };
        let taken = self.forwarded_queue.take((from, incarnation), number, proposals, room);
        let next = taken.next;
        let gap = taken.gap;
        let ack = PeerMessage::ForwardAck { group: self.id, term, incarnation, next, gap };
        round.out.send.push((from, ack));
    }

    /// Replaces each forwarded proposal that some member cannot apply with `None`, and tells the
    /// sender. The placeholder keeps the numbering free of gaps.
    fn filter_unsupported(
        &self,
        from: NodeId,
        term: Term,
        incarnation: u64,
        number: u64,
        proposals: Vec<Bytes>,
        round: &mut Round<'_>,
    ) -> Vec<Option<Bytes>> {
        let mut refused = Vec::new();
        let commands = &self.config.commands;
        let mut admit = |(nth, payload): (u64, Bytes)| match commands
            .admit_proposal(&payload, round.command_version)
        {
            Ok(()) => Some(payload),
            Err(version) => {
                refused.push((number.wrapping_add(nth), version));
                None
            }
        };
        let proposals = (0..).zip(proposals).map(&mut admit).collect();
        if let Some(refusal) = tally(refused.iter().map(|(_, version)| *version)) {
            round.out.unreadable.push((from, refusal));
            let numbers = refused.into_iter().map(|(number, _)| number).collect();
            let group = self.id;
            let answer = PeerMessage::ForwardRefused { group, term, incarnation, numbers };
            round.out.send.push((from, answer));
        }
        proposals
    }

    /// Appends or forwards the queued proposals, at the end of a round.
    pub(super) fn send_proposals(&mut self, round: &mut Round<'_>) {
        (self.more, self.lacks_room, self.batch_due) = (false, false, None);
        let (role, term, leader) = {
            let view = self.core.view();
            (view.role, view.term, view.leader)
        };
        // This drops the proposals that were forwarded for an earlier term. Their senders will send
        // them again, so appending them in this term would duplicate them.
        self.forwarded_queue.enter(term);
        if role == Role::Leader {
            self.append_proposals(term, round);
        } else if let Some(leader) = leader {
            self.forward_proposals(term, leader, round);
        }
        if let Some(dater) = &mut self.dater {
            dater.time_ms = None;
        }
    }

    /// Whether this member leads, and proposals wait for the end of the round.
    pub(crate) fn has_proposals_to_append(&self) -> bool {
        self.forwarded_queue.len() + self.proposals.queued().len() > 0 && self.leads().is_some()
    }

    /// Appends the forwarded and the local proposals in one `Propose`, up to a round's limits.
    fn append_proposals(&mut self, term: Term, round: &mut Round<'_>) {
        // Local proposals wait while some of an earlier term may still be committed. If those turn
        // out to be lost they are sent again, and newer ones must not have overtaken them.
        let may_send_own = self.proposals.may_send_in(term);
        let waiting = self.forwarded_queue.len()
            + if may_send_own { self.proposals.queued().len() } else { 0 };
        if waiting == 0 {
            return;
        }
        // While several clients write, a short delay makes the batch larger and saves syncs.
        let uncommitted = self.core.view().last.index.0.saturating_sub(self.committed.0);
        let spacing_ns_max = round.config.batch_spacing_ns_max;
        self.batch_due = match round.spacing_ns_min {
            Some(spacing_ns_min) => self.spacing.pace(round.now, spacing_ns_min),
            None => self.spacing.hold(round.now, waiting as u64, uncommitted, spacing_ns_max),
        };
        if self.batch_due.is_some() {
            return;
        }
        // The room shrinks while the disk stalls, which bounds the entries that wait in memory.
        let room_bytes = self.unwritten.room_bytes(round);
        let mut batch = Batch::new(round.config, room_bytes);
        let forwarded = batch.take(self.forwarded_queue.waiting());
        let queued = if may_send_own { batch.take(self.proposals.queued()) } else { 0 };
        // A batch takes its first proposal whatever its size, so it can exceed the room.
        self.lacks_room = batch.bytes > room_bytes && !self.unwritten.may_exceed(round);
        if batch.payloads.is_empty() || self.lacks_room {
            return;
        }
        if self.dater.as_ref().is_some_and(|it| it.time_ms.is_some()) {
            for size in &mut batch.sizes {
                *size = size.saturating_add(TIME_BYTES);
            }
        }
        let event = Event::Propose { sizes: &batch.sizes };
        // `uncommitted` is still valid after this step, even in a group of one: the new entries are
        // not durable yet, so the step cannot commit them.
        match self.step_core(event, Content::Proposed(&batch.payloads), round) {
            Verdict::Proposed { term, range } => {
                debug_assert!(
                    range.len() == batch.sizes.len() as u64,
                    "the core appends all of a batch or nothing"
                );
                self.spacing.appended(round.now, range.last, range.len(), uncommitted);
                self.forwarded_queue.appended(forwarded);
                self.proposals.appended(queued, term);
                // The rest gets another round at once, without waiting for new input.
                self.more = batch.is_full;
            }
            Verdict::Rejected(Reject::Faulted) => self.refuse_queued(round),
            // Too much is uncommitted, or leadership is being transferred (Raft thesis, section
            // 3.10). Both pass, so the proposals stay queued for a later round.
            Verdict::Ok | Verdict::Stale | Verdict::Rejected(_) => {}
        }
    }

    /// Fails the queued local proposals, because the core has been told of a fault.
    fn refuse_queued(&mut self, round: &mut Round<'_>) {
        self.proposals.refuse(ProposeError::Faulted, &mut round.answer(self.id));
    }

    /// Sends the queued proposals to `leader`, and resends those that count as lost, as far as the
    /// send window allows.
    fn forward_proposals(&mut self, term: Term, leader: NodeId, round: &mut Round<'_>) {
        let NodeConfig { inbox_max, batch_entries_max, batch_bytes_max, .. } = *round.config;
        // Proposals of an earlier term may still be committed; see `append_proposals`.
        if !self.proposals.may_send_in(term) {
            return;
        }
        let window_bytes_max = round.config.raft.inflight_bytes_max;
        self.proposals.admit(term, inbox_max, window_bytes_max);
        // The first forward of a term also creates the send window, which `transmit` needs.
        if self.proposals.resend_at().is_none() {
            self.proposals.expect_ack(round.now, round.config.resend_ns, window_bytes_max);
        }
        let mut sent = false;
        while let Some((number, proposals)) =
            self.proposals.transmit(round.now, batch_entries_max, batch_bytes_max)
        {
            let group = self.id;
            let incarnation = round.config.incarnation;
            let forward = PeerMessage::Forward { group, term, incarnation, number, proposals };
            round.out.send.push((leader, forward));
            sent = true;
        }
        // Restart the retransmission timer.
        if sent {
            self.proposals.expect_ack(round.now, round.config.resend_ns, window_bytes_max);
        }
    }
}
