//! A group's proposals: admission, then an append on the leader or a forward to it.

use bytes::Bytes;
use quorate_raft::{Event, NodeId, Reject, Role, Term, Verdict};

use super::effects::Content;
use super::{Group, Round};
use crate::api::{Proposal, ProposeError, Scope};
use crate::command::tally;
use crate::config::NodeConfig;
use crate::peers::PeerMessage;
use crate::requests::{Batch, Capacity};
use crate::sharing::Amounts;

impl Group {
    pub(super) fn propose(&mut self, proposal: Proposal, round: &mut Round<'_>) {
        match self.refusal(&proposal, round) {
            Some(error) => round.answer(self.id)(proposal.sequence, error),
            None => self.proposals.push(proposal, round.now),
        }
        if self.core.view().is_quiet && self.leads().is_none() {
            // Wake the core, so that it notices if its leader no longer leads.
            self.tell(Event::Wake, round);
        }
    }

    fn refusal(&self, proposal: &Proposal, round: &Round<'_>) -> Option<ProposeError> {
        let Round { config, command_version, ref allowance, .. } = *round;
        let bytes = self.proposals.bytes() + proposal.payload.len() as u64;
        let lag = self.committed.0 - self.applied.0;
        let full = self.proposals.len() as u64 >= allowance.proposals
            || bytes > allowance.proposal_bytes
            || lag > config.apply_lag_max;
        if self.config.commands.admit(&proposal.payload, command_version).is_err() {
            return Some(ProposeError::Refused);
        }
        match proposal.scope {
            Scope::LeaderOf(term) if self.leads() != Some(term) => Some(ProposeError::NotLeader),
            Scope::LeaderOf(_) | Scope::Anywhere => full.then_some(ProposeError::Overloaded),
        }
    }

    pub(super) fn receive_forward(
        &mut self,
        from: NodeId,
        term: Term,
        incarnation: u64,
        number: u64,
        proposals: Vec<Bytes>,
        round: &mut Round<'_>,
    ) {
        // A forward for another term is ignored: the sender learns the new term through Raft. A
        // removed member is served for as long as its clients wait.
        let is_served = self.core.view().peers().any(|peer| peer.node == from);
        if self.leads() != Some(term) || !is_served {
            return;
        }
        self.forwarded_queue.enter(term);
        let proposals = self.examine(from, term, incarnation, number, proposals, round);
        let Amounts { forwarded, forwarded_bytes, .. } = round.allowance;
        let room = Capacity { proposals: forwarded, bytes: forwarded_bytes };
        let taken = self.forwarded_queue.take((from, incarnation), number, proposals, room);
        let next = taken.next;
        let gap = taken.gap;
        let ack = PeerMessage::ForwardAck { group: self.id, term, incarnation, next, gap };
        round.out.send.push((from, ack));
    }

    /// Filters out forwarded proposals that some member cannot apply, and tells their sender.
    fn examine(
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
        let mut examine =
            |(nth, payload): (u64, Bytes)| match commands.admit(&payload, round.command_version) {
                Ok(()) => Some(payload),
                Err(version) => {
                    refused.push((number.wrapping_add(nth), version));
                    None
                }
            };
        let proposals = (0..).zip(proposals).map(&mut examine).collect();
        if let Some(refusal) = tally(refused.iter().map(|(_, version)| *version)) {
            round.out.unreadable.push((from, refusal));
            let numbers = refused.into_iter().map(|(number, _)| number).collect();
            let group = self.id;
            let answer = PeerMessage::ForwardRefused { group, term, incarnation, numbers };
            round.out.send.push((from, answer));
        }
        proposals
    }

    pub(super) fn send_proposals(&mut self, round: &mut Round<'_>) {
        (self.more, self.lacks_room, self.batch_due) = (false, false, None);
        let (role, term, leader) = {
            let view = self.core.view();
            (view.role, view.term, view.leader)
        };
        self.forwarded_queue.enter(term);
        if role == Role::Leader {
            self.append_proposals(term, round);
        } else if let Some(leader) = leader {
            self.forward_proposals(term, leader, round);
        }
    }

    /// Appends the forwarded and the local proposals in one `Propose`, up to a round's limits.
    fn append_proposals(&mut self, term: Term, round: &mut Round<'_>) {
        let own = self.proposals.may_send_in(term);
        let waiting =
            self.forwarded_queue.len() + if own { self.proposals.queued().len() } else { 0 };
        if waiting == 0 {
            return;
        }
        let uncommitted = self.core.view().last.index.0.saturating_sub(self.committed.0);
        let spacing_ns_max = round.config.batch_spacing_ns_max;
        self.batch_due = self.spacing.hold(round.now, waiting as u64, uncommitted, spacing_ns_max);
        if self.batch_due.is_some() {
            return;
        }
        let room_bytes = self.unwritten.room_bytes(round);
        let mut batch = Batch::new(round.config, room_bytes);
        let forwarded = batch.take(self.forwarded_queue.waiting());
        let queued = if own { batch.take(self.proposals.queued()) } else { 0 };
        self.lacks_room = batch.bytes > room_bytes && !self.unwritten.may_exceed(round);
        if batch.payloads.is_empty() || self.lacks_room {
            return;
        }
        let event = Event::Propose { sizes: &batch.sizes };
        // Counted before the step: in a group of one, the step's own effects commit nothing yet,
        // since nothing is durable.
        match self.step_core(event, Content::Proposed(&batch.payloads), round) {
            Verdict::Proposed { term, range } => {
                self.spacing.appended(round.now, range.last, range.len(), uncommitted);
                self.forwarded_queue.appended(forwarded);
                self.proposals.appended(queued, term);
                self.more = batch.is_full;
            }
            Verdict::Rejected(Reject::Faulted) => self.refuse_queued(round),
            // The window is full or leadership is being transferred: the proposals wait for the
            // next event.
            Verdict::Ok | Verdict::Stale | Verdict::Rejected(_) => {}
        }
    }

    fn refuse_queued(&mut self, round: &mut Round<'_>) {
        self.proposals.refuse(ProposeError::Faulted, &mut round.answer(self.id));
    }

    fn forward_proposals(&mut self, term: Term, leader: NodeId, round: &mut Round<'_>) {
        let NodeConfig { inbox_max, batch_entries_max, batch_bytes_max, .. } = *round.config;
        if !self.proposals.may_send_in(term) {
            return;
        }
        let window_bytes_max = round.config.raft.inflight_bytes_max;
        self.proposals.admit(term, inbox_max, window_bytes_max);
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
        if sent {
            self.proposals.expect_ack(round.now, round.config.resend_ns, window_bytes_max);
        }
    }
}
