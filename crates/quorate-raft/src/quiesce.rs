//! Quiet (hibernating) groups: when an idle group stops its heartbeats, and what wakes it.
//!
//! In the paper a leader sends heartbeats for as long as it leads (paper 5.2). On a node with
//! thousands of mostly idle groups they would be most of the work. The members of a quiet group
//! send no messages and have no deadlines.
//!
//! When its followers hold the whole log and know that it is committed, the leader sends a last
//! heartbeat with `quiesce` set. A follower that is caught up does not reply, and stops its timer.
//! One that is behind replies as usual, which wakes the leader. Any message or request wakes a
//! member. A woken leader resumes heartbeats, the first no sooner than one interval after the last,
//! and so wakes the whole group.
//!
//! Meanwhile the driver monitors the leader, once for all groups that two nodes share. It must give
//! a quiet member ([`View::is_quiet`](crate::View::is_quiet)) these events:
//! - [`Event::Silent`](crate::Event::Silent) when the leader's node, or at a leader a peer's node,
//!   has been silent for an election timeout;
//! - [`Event::Unreachable`](crate::Event::Unreachable) or [`Event::Gone`](crate::Event::Gone) when
//!   that node's process may have restarted;
//! - [`Event::Wake`](crate::Event::Wake) at a leader when the node of a peer is heard again, and at
//!   a follower that has something for its leader.
//!
//! A quiet follower assumes that its leader is alive. A vote request wakes it, and it refuses votes
//! for one more election timeout, as if it had just heard the leader. It also notifies the leader,
//! which wakes the group. So a member that has stopped leading while its node is alive is
//! eventually replaced. A removed member whose log holds nothing new wakes no member.
//!
//! A member that has no leader and cannot campaign, such as a learner, sends pre-votes and ignores
//! the replies. That wakes the leader.
//!
//! A peer that has not replied for a long time is left behind, so that one failed node does not
//! keep all of its groups awake. When it returns it requests votes, which wakes the leader.
//!
//! None of this affects election safety or commits. Sources: `CockroachDB`'s quiescence; `TiKV`'s
//! hibernating regions.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::{Progress, ProgressState};
use crate::{EntryId, Fault, Message, Mono, NodeId, Verdict, injected};

/// A peer that has missed this many heartbeats is left behind.
const LEFT_BEHIND_HEARTBEATS: u8 = 50;

impl Core {
    /// Whether this leader goes quiet with the heartbeat that is due: nothing was appended for
    /// several heartbeats, and every responsive peer is caught up.
    pub(crate) fn may_quiesce(&self) -> bool {
        let State::Leader(lead) = &self.state else { return false };
        let last = self.log.last().index;
        let has_no_work = self.config.quiesces
            && !lead.peers.is_empty()
            && self.is_idle()
            && self.fault.is_none()
            && lead.recent_last_indices.iter().all(|end| *end == last)
            && lead.transfer.is_none()
            && self.commit_resume_due().is_none();
        if !has_no_work {
            return false;
        }
        let id = self.config.id;
        let members = self.configurations.newest();
        let is_caught_up = |peer: &Progress| {
            peer.state == ProgressState::Replicate
                && peer.match_index == last
                && peer.commit_sent == last
                && peer.missed == 0
                && peer.recent_active
        };
        let is_gone =
            |peer: &Progress| !peer.recent_active && peer.missed >= LEFT_BEHIND_HEARTBEATS;
        let needs_nothing = |peer: &Progress| is_caught_up(peer) || is_gone(peer);
        let has_all = |node| node == id || lead.peer(node).is_some_and(is_caught_up);
        self.quorum.contains(id)
            && members.voters_outgoing.is_empty()
            && lead.peers.iter().all(needs_nothing)
            && self.quorum.is_met(has_all)
    }

    /// Whether the whole log is committed, durable and emitted, and no write or read is pending.
    /// Corruption is the only disk fault that counts, since peers can resend lost entries but
    /// cannot help with the others.
    pub(crate) fn is_idle(&self) -> bool {
        let last = self.log.last().index;
        self.emitted == last
            && self.durability.oldest_since().is_none()
            && self.reads.is_empty()
            && !matches!(self.fault, Some(Fault::Corrupt(_)))
    }

    /// Whether a leaderless member must look for a leader even if it cannot campaign, because the
    /// leader may be quiet.
    pub(crate) fn must_look_for_leader(&self) -> bool {
        let is_member = self.configurations.newest().contains(self.config.id);
        self.config.quiesces && is_member && !injected::skips_leader_search(self)
    }

    /// Wakes this member and restarts its timers, as if its peers had just been heard.
    pub(crate) fn unquiesce(&mut self, now: Mono) {
        if !std::mem::take(&mut self.is_quiet) {
            return;
        }
        if let State::Leader(lead) = &mut self.state {
            // Keep the heartbeat interval: a peer that refuses to go quiet may reply at once, every
            // time.
            lead.heartbeat_due = lead.heartbeat_due.max(now);
            // The peers were silent by agreement, so they get a whole timeout to reply.
            lead.quorum_due = now.after(self.config.election_timeout_ns);
            for peer in &mut lead.peers {
                peer.recent_active = false;
            }
        } else {
            self.leader_seen = now;
            self.wait_start = now;
        }
    }

    /// Wakes the whole group.
    pub(crate) fn unquiesce_group(&mut self, ctx: &mut StepContext<'_>) {
        if self.is_quiet {
            self.unquiesce(ctx.now);
            if let State::Leader(lead) = &mut self.state {
                lead.heartbeat_due = ctx.now;
            }
            self.broadcast_heartbeat(ctx);
        }
    }

    /// Whether this member relies on `node` being alive: a follower on its leader, a leader on the
    /// peers that were active when the group went quiet.
    fn relies_on(&self, node: NodeId) -> bool {
        match &self.state {
            State::Leader(lead) => lead.peer(node).is_some_and(|peer| peer.recent_active),
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => {
                self.leader == Some(node)
            }
        }
    }

    /// Wakes this member if it relies on `node`, whose connection or process is gone.
    pub(crate) fn unquiesce_if_relying_on(&mut self, node: NodeId, now: Mono) {
        if self.relies_on(node) {
            self.unquiesce(now);
        }
    }

    /// Whether to ignore a vote request from a candidate whose log ends at `last`: this member is
    /// quiet, and the candidate was removed and holds no newer entries.
    pub(crate) fn ignores_removed_candidate(&self, from: NodeId, last: EntryId) -> bool {
        self.is_quiet && !self.configurations.newest().contains(from) && last <= self.log.last()
    }

    /// Wakes on a vote request. A quiet follower also pings its leader, whose heartbeats then wake
    /// the group.
    pub(crate) fn unquiesce_for_candidate(&mut self, from: NodeId, ctx: &mut StepContext<'_>) {
        let leader = self.leader.filter(|leader| *leader != from && *leader != self.config.id);
        if let Some(leader) = leader.filter(|_| self.is_quiet) {
            self.send_matched(leader, self.emitted, 0, ctx);
        }
        self.unquiesce(ctx.now);
    }

    /// Whether a message replies to a heartbeat from before the leader went quiet. Such a reply is
    /// ignored, unless its sender was presumed gone.
    pub(crate) fn is_reply_from_before_quiesce<E>(
        &self,
        from: NodeId,
        message: &Message<E>,
    ) -> bool {
        let Message::HeartbeatReply { term, round } = *message else { return false };
        let is_known = match &self.state {
            State::Leader(lead) => lead.peer(from).is_none_or(|peer| peer.recent_active),
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => true,
        };
        self.is_quiet && is_known && term == self.term && round < self.reads.asked()
    }

    /// Handles a peer's node being silent for an election timeout. A follower of that node times
    /// out, and a leader wakes to check its quorum.
    pub(crate) fn on_silent(&mut self, node: NodeId, ctx: &mut StepContext<'_>) -> Verdict {
        if !self.relies_on(node) || injected::skips_silent_node(self) {
            return Verdict::Stale;
        }
        let was_quiet = self.is_quiet;
        let due = self.election_due();
        self.unquiesce(ctx.now);
        if matches!(self.state, State::Leader(_)) {
            return if was_quiet { Verdict::Ok } else { Verdict::Stale };
        }
        // The driver has already waited for a timeout. Backdating ends leader stickiness, and only
        // the part of the wait that keeps candidates apart remains.
        let timeout_ns = self.config.election_timeout_ns;
        self.leader_seen = Mono(ctx.now.0.saturating_sub(timeout_ns));
        self.reset_election_timer(ctx.now);
        self.wait_ns = self.wait_ns.saturating_sub(self.timeout_ns());
        if !was_quiet && due < self.election_due() {
            // A vote request had already woken it, so keep the earlier deadline.
            self.wait_start = ctx.now;
            self.wait_ns = due.since(ctx.now);
        }
        Verdict::Ok
    }
}
