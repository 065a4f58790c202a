//! Leadership transfer (thesis 3.10): the leader brings the target up to date, then sends it
//! `TimeoutNow`.
//!
//! Proposals are rejected meanwhile, or the target might never catch up. A transfer is aborted
//! after an election timeout. The target skips the pre-vote, and its vote requests override leader
//! stickiness. Safety does not depend on any of this: the target wins or loses like any candidate.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::{Message, Mono, Mutant, NodeId, PeerView, Reject, Role, Verdict};

/// A transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// The time at which it is aborted.
    pub(crate) due: Mono,
}

impl Core {
    /// Starts a transfer to a voter, replacing any transfer to another member.
    pub(crate) fn on_transfer(
        &mut self,
        to: NodeId,
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let due = ctx.now.after(self.config.election_timeout_ns);
        let may_lead = self.quorum.contains(to) && !to.is_witness();
        let own = to == self.config.id;
        let leader = self.leader;
        let Some((lead, _)) = self.leading() else { return Err(Reject::NotLeader { leader }) };
        if !may_lead {
            return Err(Reject::UnknownPeer(to));
        }
        if own || lead.transfer.is_some_and(|transfer| transfer.to == to) {
            return Ok(Verdict::Stale);
        }
        self.rouse(ctx.now);
        let Some((lead, _)) = self.leading() else { return Ok(Verdict::Stale) };
        lead.transfer = Some(Transfer { to, due });
        self.send_timeout_now(to, ctx);
        Ok(Verdict::Ok)
    }

    pub(crate) fn expire_transfer(&mut self, now: Mono) {
        if let Some((lead, replicator)) = self.leading()
            && !replicator.config.has(Mutant::TransferNotExpired)
        {
            lead.transfer = lead.transfer.filter(|transfer| transfer.due > now);
        }
    }

    /// Sends `TimeoutNow` if `peer` is the transfer's target and has the whole log. It is resent at
    /// each of the peer's replies, since it may be lost.
    pub(crate) fn send_timeout_now(&mut self, peer: NodeId, ctx: &mut StepContext<'_>) {
        let last = self.log.last().index;
        let term = self.term;
        let Some((lead, _)) = self.leading() else { return };
        let chosen = lead.transfer.is_some_and(|transfer| transfer.to == peer);
        if chosen && lead.match_of(peer) == last {
            lead.lease.is_given_up = true;
            self.send(peer, Message::TimeoutNow { term }, ctx);
        }
    }

    /// Asks the most up-to-date voter to take over from a leader that must step down, which saves
    /// an election timeout.
    pub(crate) fn hand_over(&mut self, ctx: &mut StepContext<'_>) {
        let State::Leader(lead) = &self.state else { return };
        let may_lead =
            |peer: &&Progress| self.quorum.contains(peer.node) && !peer.node.is_witness();
        let voters = lead.peers.iter().filter(may_lead);
        if let Some(best) = voters.max_by_key(|peer| PeerView::of(peer).successor_rank()) {
            self.send(best.node, Message::TimeoutNow { term: self.term }, ctx);
        }
    }

    /// Handles `TimeoutNow` by campaigning at once.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, ctx: &mut StepContext<'_>) -> Verdict {
        if !self.may_campaign() || self.is_stalled(ctx.now) || self.state.role() == Role::Leader {
            return Verdict::Stale;
        }
        self.follow(from, ctx);
        self.take_over_lease();
        self.campaign(true, ctx);
        Verdict::Ok
    }
}
