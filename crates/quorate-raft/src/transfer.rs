//! Leadership transfer: how a leader hands over without an election timeout (thesis 3.10).
//!
//! The leader brings the target up to date, then sends it `TimeoutNow`. The target campaigns at
//! once: it skips the pre-vote, and its vote requests override leader stickiness. Election safety
//! does not depend on any of this, since the target wins or loses like any candidate.
//!
//! Proposals are rejected meanwhile, or the target might never catch up. A transfer is therefore
//! aborted after an election timeout, so that a failed target cannot block writes.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::{Message, Mono, NodeId, PeerView, Reject, Role, Verdict, injected};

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
        self.unquiesce(ctx.now);
        let Some((lead, _)) = self.leading() else { return Ok(Verdict::Stale) };
        lead.transfer = Some(Transfer { to, due });
        self.send_timeout_now(to, ctx);
        Ok(Verdict::Ok)
    }

    /// Aborts a transfer that has taken an election timeout, so that proposals are accepted again.
    pub(crate) fn expire_transfer(&mut self, now: Mono) {
        if !injected::skips_transfer_timeout(self)
            && let State::Leader(lead) = &mut self.state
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
        // With a shorter log the target could depose this leader and still lose the election.
        if chosen && lead.match_of(peer) == last {
            lead.lease.is_revoked = true;
            self.send(peer, Message::TimeoutNow { term }, ctx);
        }
    }

    /// Asks the voter that is likeliest to win to take over from a leader that must step down,
    /// which saves an election timeout.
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
        // A member with a stalled disk could not make its own vote durable in time.
        if !self.may_campaign() || self.is_stalled(ctx.now) || self.state.role() == Role::Leader {
            return Verdict::Stale;
        }
        self.follow(from, ctx);
        self.clear_inherited_lease();
        self.campaign(true, ctx);
        Verdict::Ok
    }
}
