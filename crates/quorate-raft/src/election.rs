//! Leader election: when a member changes its term and role, and for which candidate it votes
//! (paper 5.1, 5.2, 5.4.1).
//!
//! Two rules make elections safe. A member votes once in a term, so a term has at most one leader.
//! And it votes only for a candidate whose log is at least as up to date as its own. A committed
//! entry is on a quorum, and any two quorums share a voter, so every later leader holds that entry.
//!
//! Both rules must survive a crash, so the term and vote are durable before any request or reply
//! that carries them is sent. A candidate counts its own vote at once: every other vote replies to
//! a request that waited for that write, and a sole voter's first entry goes into the same atomic
//! write.
//!
//! # Additions to the paper's election
//!
//! - *Pre-vote* (thesis 9.6). A member first asks whether it would win, which raises no term, and
//!   campaigns only if so. Otherwise a partitioned member would keep raising its term, and depose a
//!   healthy leader on its return.
//! - *Leader stickiness* (paper 6, thesis 4.2.3). A member that hears from its leader ignores
//!   requests for votes and pre-votes in later terms, so a removed member, or one that has lost
//!   only its link to the leader, disrupts nothing. The exception is a [transfer](crate::transfer).
//! - *Check-quorum* (thesis 6.2). A leader steps down when it has not heard from a quorum for an
//!   election timeout. Otherwise a leader that can send but not receive would commit nothing, while
//!   its heartbeats prevented an election.
//! - [Faulted](crate::fault) members neither vote nor campaign. [Witnesses](crate::witness) only
//!   vote. Learners do not campaign, but vote when asked, since the candidate may know of their
//!   promotion.
//!
//! [`timing`](crate::timing) and [`adaptive_timeout`](crate::adaptive_timeout) decide when a member
//! campaigns.

use crate::config::{TERM_JUMP_MAX, TERM_MAX};
use crate::lease::Lease;
use crate::machine::{Core, StepContext};
use crate::progress::{HEARTBEAT_HISTORY, Progress, ProgressState};
use crate::quorum::Tally;
use crate::transfer::Transfer;
use crate::{
    Config, EntryId, Index, Message, Mono, NodeId, Notice, Origin, Reject, Role, Term, Verdict,
    injected,
};

/// A member's role, with the state specific to it.
#[derive(Clone, Debug)]
pub(crate) enum State {
    Follower,
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Leadership),
}

impl State {
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Follower => Role::Follower,
            Self::PreCandidate(_) => Role::PreCandidate,
            Self::Candidate(_) => Role::Candidate,
            Self::Leader(_) => Role::Leader,
        }
    }
}

/// The votes received in one campaign.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ballot {
    pub(crate) votes: Vec<(NodeId, bool)>,
}

impl Ballot {
    /// Records a vote. A granted vote stays granted, despite late replies to an older campaign.
    fn note(&mut self, node: NodeId, granted: bool) {
        match self.votes.iter_mut().find(|(voter, _)| *voter == node) {
            Some((_, vote)) => *vote |= granted,
            None => self.votes.push((node, granted)),
        }
    }

    pub(crate) fn vote_of(&self, node: NodeId) -> Option<bool> {
        self.votes.iter().find(|(voter, _)| *voter == node).map(|(_, vote)| *vote)
    }
}

/// The state that only a leader keeps.
#[derive(Clone, Debug)]
pub(crate) struct Leadership {
    /// Every other member, in order of ids.
    pub(crate) peers: Vec<Progress>,
    /// Index of the first entry of its term.
    pub(crate) term_start: Index,
    /// The total size of the entries after the commit index.
    pub(crate) uncommitted_bytes: u64,
    /// The time of the next heartbeat.
    pub(crate) heartbeat_due: Mono,
    /// The time of the next quorum check.
    pub(crate) quorum_due: Mono,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) lease: Lease,
    /// The last log index at each of the recent heartbeats, newest first.
    pub(crate) recent_last_indices: [Index; HEARTBEAT_HISTORY],
}

impl Leadership {
    /// Whether `commit` covers all that earlier leaders may have committed. They can have committed
    /// only entries that this leader held when it was elected (leader completeness).
    pub(crate) fn is_commit_current(&self, commit: Index) -> bool {
        commit.next() >= self.term_start
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<&Progress> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    /// A peer's match index; 0 for an unknown peer.
    pub(crate) fn match_of(&self, node: NodeId) -> Index {
        self.peer(node).map_or(Index(0), |peer| peer.match_index)
    }

    pub(crate) fn peer_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|peer| peer.node == node)
    }
}

impl Core {
    /// Whether this member is a voter, or was one before a change that is still uncommitted.
    ///
    /// A leaving voter must be able to campaign, although its own vote does not count (thesis
    /// 4.2.2). Suppose that a leader of two removes itself, and restarts while the change's last
    /// entry is only on its own disk. The other member still needs its vote, but has the shorter
    /// log and cannot get it. Only the leaving voter can win, and finish the change.
    pub(crate) fn is_voter_or_leaving(&self) -> bool {
        let id = self.config.id;
        let uncommitted = self.configurations.changed_at().filter(|at| *at > self.commit);
        let votes_before = |at: Index| self.configurations.at(at.previous()).is_voter(id);
        self.quorum.contains(id) || uncommitted.is_some_and(votes_before)
    }

    /// Whether this member is eligible to campaign.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_healthy = self.fault.is_none() || injected::campaigns_when_faulted(self);
        is_healthy && !self.config.id.is_witness() && self.is_voter_or_leaving()
    }

    /// Whether a leader was heard within the minimum election timeout. A leader counts itself as
    /// alive, since it runs check-quorum.
    fn is_leader_alive(&self, now: Mono) -> bool {
        match self.leader {
            None => false,
            Some(leader) if leader == self.config.id => true,
            Some(_) => now.since(self.leader_seen) < self.stickiness_ns(),
        }
    }

    /// Becomes a follower in `term`, which is not below the current term.
    pub(crate) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        ctx: &mut StepContext<'_>,
    ) {
        debug_assert!(term >= self.term, "the term never falls");
        self.unquiesce(ctx.now);
        // Only a new term frees the vote. A leader or candidate that steps down within its term has
        // voted for itself, and a second vote could elect a second leader.
        if term > self.term {
            self.term = term;
            self.vote = None;
            if !injected::skips_term_write(self) {
                self.stage_hard_state(ctx);
            }
        }
        if self.leader != leader {
            self.drop_reads(ctx);
        }
        self.leader = leader;
        // A follower's timer keeps running. If every higher term restarted it, a candidate that
        // cannot win could keep the others from campaigning.
        if self.state.role() != Role::Follower {
            self.state = State::Follower;
            self.reset_election_timer(ctx.now);
        }
        injected::after_step_down(self);
    }

    /// Adopts the higher term claimed by `from`. If that term is too far ahead, advances only part
    /// of the way, to a term without a leader. Returns whether the claimed term was reached, so
    /// that the message may be processed. Raising the term is always safe: it equals elections that
    /// no member won.
    pub(crate) fn follow_term(
        &mut self,
        from: NodeId,
        claimed: Term,
        leader: Option<NodeId>,
        ctx: &mut StepContext<'_>,
    ) -> bool {
        debug_assert!(claimed > self.term, "only a higher term is adopted");
        // Without a limit, one corrupt message could raise the group to `TERM_MAX`, after which no
        // election is possible.
        let limit = Term(self.term.0.saturating_add(TERM_JUMP_MAX));
        if claimed <= limit || injected::takes_any_term(self) {
            self.become_follower(claimed, leader, ctx);
            return true;
        }
        self.become_follower(limit, None, ctx);
        ctx.notice(Notice::TermJump { from, claimed, term: limit });
        false
    }

    /// Records a message from the leader of the current term: a candidate concedes (paper 5.2), and
    /// the election timer restarts.
    pub(crate) fn follow(&mut self, leader: NodeId, ctx: &mut StepContext<'_>) {
        debug_assert!(
            leader != self.config.id,
            "validation rejects messages from this member's own id"
        );
        let needs_new_wait = self.note_heard(leader, ctx.now);
        if self.leader != Some(leader) || self.state.role() != Role::Follower {
            self.become_follower(self.term, Some(leader), ctx);
        }
        self.leader_seen = ctx.now;
        if needs_new_wait {
            self.reset_election_timer(ctx.now);
        } else {
            self.postpone_election(ctx.now);
        }
    }

    /// Starts a pre-vote (thesis 9.6).
    pub(crate) fn pre_campaign(&mut self, ctx: &mut StepContext<'_>) {
        self.forget_leader(State::PreCandidate(Ballot::default()), ctx);
        self.adaptive.failed_campaigns = self.adaptive.failed_campaigns.saturating_add(1);
        self.ask_for_votes(self.term.next(), true, false, ctx);
    }

    /// Starts a new term and requests votes (figure 2, "Candidates"). With `transfer`, the requests
    /// override leader stickiness.
    pub(crate) fn campaign(&mut self, transfer: bool, ctx: &mut StepContext<'_>) {
        if self.term.0 >= TERM_MAX {
            return self.forget_leader(State::Follower, ctx);
        }
        self.forget_leader(State::Candidate(Ballot::default()), ctx);
        self.term = self.term.next();
        self.vote = Some(self.config.id);
        if !injected::skips_candidacy_write(self) {
            self.stage_hard_state(ctx);
        }
        self.ask_for_votes(self.term, false, transfer, ctx);
    }

    /// Forgets the leader and enters `state`.
    fn forget_leader(&mut self, state: State, ctx: &mut StepContext<'_>) {
        self.drop_reads(ctx);
        self.leader = None;
        self.state = state;
        self.reset_election_timer(ctx.now);
    }

    /// Votes for itself, and requests the other votes unless its own is a quorum.
    fn ask_for_votes(
        &mut self,
        term: Term,
        pre_vote: bool,
        transfer: bool,
        ctx: &mut StepContext<'_>,
    ) {
        self.count_vote(self.config.id, true, ctx);
        // A sole voter has won already, and is the leader by this point.
        if !matches!(self.state, State::PreCandidate(_) | State::Candidate(_))
            || self.quorum.is_sole_voter(self.config.id)
        {
            return;
        }
        self.request_votes(term, pre_vote, transfer, ctx);
    }

    /// Sends a vote request to every other voter, in both halves of a joint configuration.
    pub(crate) fn request_votes(
        &self,
        term: Term,
        pre_vote: bool,
        transfer: bool,
        ctx: &mut StepContext<'_>,
    ) {
        let last = self.log.last();
        let membership = self.configurations.newest();
        for voter in membership.voters.union(&membership.voters_outgoing) {
            if *voter != self.config.id {
                let message = Message::RequestVote { term, pre_vote, last, transfer };
                self.send(*voter, message, ctx);
                injected::after_vote_request(self, ctx);
            }
        }
    }

    /// Records a vote, and acts on the result: a won pre-vote starts the election, and a won
    /// election makes this member the leader.
    fn count_vote(&mut self, from: NodeId, granted: bool, ctx: &mut StepContext<'_>) {
        let (State::PreCandidate(ballot) | State::Candidate(ballot)) = &mut self.state else {
            return;
        };
        ballot.note(from, granted);
        let ballot = &*ballot;
        match (self.quorum.tally(|voter| ballot.vote_of(voter)), self.state.role()) {
            (Tally::Pending, _) => {}
            // Keep the running wait: this member may be the next to campaign.
            (Tally::Lost, _) => self.state = State::Follower,
            (Tally::Won, Role::PreCandidate) => self.campaign(false, ctx),
            (Tally::Won, Role::Candidate | Role::Follower | Role::Leader) => {
                self.become_leader(ctx);
            }
        }
    }

    /// Becomes leader and appends a no-op. Entries of earlier terms commit only together with an
    /// entry of this term (paper 5.4.2), and reads may have to wait for them (paper 8).
    fn become_leader(&mut self, ctx: &mut StepContext<'_>) {
        let id = self.config.id;
        debug_assert!(self.state.role() == Role::Candidate, "a pre-vote elects no leader");
        debug_assert!(
            self.vote == Some(id) || injected::is_on(&self.config),
            "a leader has voted for itself"
        );
        let last = self.log.last().index;
        let others = self.configurations.newest().members().into_iter().filter(|node| *node != id);
        // If the previous leader's process has ended, witnesses must not wait for it.
        let of_previous_term =
            |(node, term): (NodeId, Term)| (term.next() == self.term).then_some(node);
        let gone = self.adaptive.gone.and_then(of_previous_term);
        let peer = |node| {
            let mut peer = Progress::new(node, last.next());
            if gone == Some(node) {
                peer.missed = u8::MAX;
            }
            peer
        };
        let lead = Leadership {
            peers: others.map(peer).collect(),
            term_start: last.next(),
            uncommitted_bytes: self.log.bytes_between(self.commit, last),
            heartbeat_due: ctx.now.after(self.config.heartbeat_interval_ns),
            quorum_due: ctx.now.after(self.config.election_timeout_ns),
            transfer: None,
            lease: Lease::default(),
            // A peer whose log is shorter at the first heartbeat counts as lagging.
            recent_last_indices: [last; HEARTBEAT_HISTORY],
        };
        self.state = State::Leader(lead);
        self.leader = Some(id);
        if !self.is_commit_blocked(ctx.now) {
            self.commit_blocked_until = Mono(0);
        }
        let range = self.log.append(self.term, [0]);
        self.stage_append(range, Origin::Noop { term: self.term }, ctx);
        self.replicate_all(ctx);
    }

    /// `RequestVote`, receiver side (figure 2), and pre-vote.
    pub(crate) fn on_request_vote(
        &mut self,
        from: NodeId,
        request: VoteRequest,
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let VoteRequest { term, pre_vote, last, transfer } = request;
        if self.fault.is_some() {
            return Err(Reject::Faulted);
        }
        if self.ignores_removed_candidate(from, last) {
            return Ok(Verdict::Stale);
        }
        if !injected::skips_unquiesce(self) {
            self.unquiesce_for_candidate(from, ctx);
        }
        // Leader stickiness comes before the term is adopted, since the higher term alone would
        // depose the leader. A request from the leader itself shows that it has stepped down.
        let is_sticky = !transfer && self.leader != Some(from) && self.is_leader_alive(ctx.now);
        if term > self.term && is_sticky {
            return Ok(Verdict::Stale);
        }
        if term > self.term && !pre_vote && !transfer {
            self.note_deposed(ctx.now);
        }
        // The term of a pre-vote is only proposed, so it is not adopted.
        if term > self.term && !pre_vote && !self.follow_term(from, term, None, ctx) {
            return Ok(Verdict::Ok);
        }
        // The election restriction (paper 5.4.1). Ids compare by term first: a longer log of an
        // older term may lack committed entries.
        let is_up_to_date = last >= self.log.last() || injected::votes_for_stale_log(self, last);
        // A pre-vote binds the voter to nothing, so several members may get one. Neither kind of
        // vote depends on the local membership, because the candidate's log may hold a newer one
        // (thesis 4.1).
        let granted =
            is_up_to_date && if pre_vote { term > self.term } else { self.may_vote(from, term) };
        if !granted {
            self.campaign_early_if_better(last, from, pre_vote, ctx.now);
        } else if !pre_vote {
            self.grant_vote(from, ctx);
        }
        // A grant echoes the request's term, which identifies the campaign. A refusal carries this
        // member's term, from which a candidate that is behind learns it.
        let term = if granted { term } else { self.term };
        self.send(from, Message::RequestVoteReply { term, pre_vote, granted }, ctx);
        injected::after_vote_reply(self, ctx);
        Ok(Verdict::Ok)
    }

    /// Whether a vote for `candidate` keeps to one vote in a term. A repeated request is granted
    /// again, since the first reply may have been lost.
    fn may_vote(&self, candidate: NodeId, term: Term) -> bool {
        // A term whose leader is known is decided, even if this member did not vote in it.
        let is_free = self.vote.is_none() && self.leader.is_none();
        term == self.term
            && (is_free || self.vote == Some(candidate) || injected::votes_twice(self))
    }

    /// Shortens the election wait if there is no live leader and the refused rival would vote for
    /// this member: because the rival's log is behind, or because both are candidates in the same
    /// term. Otherwise a split vote, or a stale member that campaigns first, costs another election
    /// timeout.
    ///
    /// Of two candidates only the better one campaigns early; the id breaks ties between equal
    /// logs. The sender of a pre-vote may still vote for a candidate, so a candidate keeps waiting
    /// in that case.
    fn campaign_early_if_better(
        &mut self,
        rival: EntryId,
        from: NodeId,
        pre_vote: bool,
        now: Mono,
    ) {
        let own = self.log.last();
        let id = self.config.id;
        let is_better = own > rival || (own == rival && id > from && self.vote == Some(id));
        let may_shorten = match self.state {
            State::Follower | State::PreCandidate(_) => true,
            State::Candidate(_) => !pre_vote,
            State::Leader(_) => false,
        };
        if is_better && may_shorten && !self.is_leader_alive(now) {
            self.shorten_election_wait(now);
        }
    }

    /// Records the vote, and stages the write for which the reply will wait. A vote that a crash
    /// could erase might be given to a second candidate in the same term.
    fn grant_vote(&mut self, candidate: NodeId, ctx: &mut StepContext<'_>) {
        debug_assert!(
            self.vote.is_none_or(|vote| vote == candidate) || injected::is_on(&self.config),
            "a member votes once in a term"
        );
        self.wait_for_winner(ctx.now);
        if self.vote != Some(candidate) {
            self.vote = Some(candidate);
            if !injected::skips_vote_write(self) {
                self.stage_hard_state(ctx);
            }
        }
    }

    /// Handles a vote or pre-vote reply. Replies that do not belong to the current campaign are not
    /// counted.
    pub(crate) fn on_vote_reply(
        &mut self,
        from: NodeId,
        reply: VoteReply,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let VoteReply { term, pre_vote, granted } = reply;
        // A granted pre-vote echoes the proposed term. Any other higher term is the voter's own.
        if term > self.term && !(pre_vote && granted) {
            self.follow_term(from, term, None, ctx);
            return Verdict::Ok;
        }
        let counts = match self.state.role() {
            Role::PreCandidate => pre_vote && (!granted || term == self.term.next()),
            // The sender of a late pre-vote, or of a vote in an earlier term, is free to vote for a
            // rival in this term. Counting it could elect two leaders.
            Role::Candidate => !pre_vote && term == self.term,
            Role::Follower | Role::Leader => false,
        };
        if !counts && !injected::counts_wrong_vote(self, reply) {
            return Verdict::Stale;
        }
        self.count_vote(from, granted, ctx);
        Verdict::Ok
    }

    /// Restarts the period of check-quorum at the first heartbeat that no quorum has answered. Else
    /// the replies from before a silence would carry the leader through one more check.
    pub(crate) fn notice_silence(&mut self, now: Mono) {
        let Config { id, election_timeout_ns, heartbeat_interval_ns, .. } = self.config;
        let State::Leader(lead) = &mut self.state else { return };
        let is_quorum = |counts: fn(&Progress) -> bool| {
            self.quorum.is_met(|node| node == id || lead.peer(node).is_some_and(counts))
        };
        if lead.heartbeat_due <= now
            && !is_quorum(|peer| peer.has_replied)
            && is_quorum(|peer| peer.recent_active)
        {
            // The silence has lasted for a heartbeat interval already.
            lead.quorum_due = now.after(election_timeout_ns.saturating_sub(heartbeat_interval_ns));
            for peer in &mut lead.peers {
                peer.recent_active = false;
            }
        }
    }

    /// Check-quorum, run once per election timeout (thesis 6.2). Returns whether no quorum was
    /// heard since the last check. Also stops tracking removed members that are silent or would
    /// need a snapshot.
    pub(crate) fn is_quorum_lost(&mut self, now: Mono) -> bool {
        let id = self.config.id;
        let State::Leader(lead) = &mut self.state else { return false };
        if lead.quorum_due > now {
            return false;
        }
        lead.quorum_due = now.after(self.config.election_timeout_ns);
        let active = |node| node == id || lead.peer(node).is_some_and(|peer| peer.recent_active);
        let is_lost = !self.quorum.is_met(active);
        let members = self.configurations.newest();
        let is_served = |peer: &Progress| {
            let follows = peer.recent_active && peer.state != ProgressState::Snapshot;
            follows || members.contains(peer.node)
        };
        lead.peers.retain(is_served);
        for peer in &mut lead.peers {
            peer.recent_active = false;
        }
        is_lost && !injected::leads_without_quorum(self)
    }
}

/// `RequestVote`'s content.
#[derive(Clone, Copy)]
pub(crate) struct VoteRequest {
    pub(crate) term: Term,
    pub(crate) pre_vote: bool,
    pub(crate) last: EntryId,
    pub(crate) transfer: bool,
}

/// `RequestVoteReply`'s content.
#[derive(Clone, Copy)]
pub(crate) struct VoteReply {
    pub(crate) term: Term,
    pub(crate) pre_vote: bool,
    pub(crate) granted: bool,
}
