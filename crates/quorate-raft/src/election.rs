//! Elections (Raft paper 5.2, 5.4.1), with pre-vote (thesis 9.6), check-quorum (thesis 6.2) and
//! leader stickiness (thesis 4.2.3).
//!
//! A member that hears from no leader first runs a pre-vote, which changes no member's term, and
//! starts a new term only if it would win. A member that hears from its leader refuses both votes
//! and pre-votes, so a node that returns from a partition disrupts nothing. The exception is a
//! leadership transfer, which the leader itself requested. A leader steps down when it has not
//! heard from a quorum, itself included, for an election timeout, so an isolated leader does not
//! stay leader indefinitely.
//!
//! Order of durability: the term and vote are saved before any request or reply that carries them
//! is sent. A candidate counts its own vote at once: every other vote replies to a request that
//! waited for that write, and a lone voter's first entry goes into the same atomic write.
//!
//! Faulted members neither vote nor campaign. Witnesses only vote. Learners do not campaign, but
//! vote when asked, since the candidate may know a newer membership. [`timing`](crate::timing) and
//! [`adaptive_timeout`](crate::adaptive_timeout) decide when a member campaigns.

use crate::config::{TERM_JUMP_MAX, TERM_MAX};
use crate::lease::Lease;
use crate::machine::{Core, StepContext};
use crate::progress::{BEATS, Progress, ProgressState};
use crate::quorum::{Quorum, Tally};
use crate::transfer::Transfer;
use crate::{
    EntryId, Index, Message, Mono, Mutant, NodeId, Notice, Origin, Reject, Role, Term, Verdict,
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
    pub(crate) heartbeat_due: Mono,
    pub(crate) quorum_due: Mono,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) lease: Lease,
    /// The last log index at each of the recent heartbeats, newest first.
    pub(crate) ends: [Index; BEATS],
}

impl Leadership {
    /// Whether `commit` covers all that earlier leaders may have committed.
    pub(crate) fn knows_all(&self, commit: Index) -> bool {
        commit.next() >= self.term_start
    }

    /// The voters other than the leader that are not witnesses.
    fn with_data<'a>(&'a self, quorum: &'a Quorum) -> impl Iterator<Item = &'a Progress> {
        let has_data = |peer: &&Progress| !peer.node.is_witness() && quorum.contains(peer.node);
        self.peers.iter().filter(has_data)
    }

    /// The last index that may be sent to witnesses. A witness must not get an entry that may never
    /// be committed: the other potential leaders would lack it and so lose the witness's vote.
    /// Otherwise the limit is the lowest index held by the data voters that keep up and by the
    /// leader, whose log is durable up to `durable` (`None` if it is no longer a voter). If only
    /// witnesses held an entry, no member could be elected. Witnesses are never a majority, so some
    /// data voter holds it.
    pub(crate) fn witness_end(
        &self,
        quorum: &Quorum,
        id: NodeId,
        durable: Option<Index>,
        commit: Index,
    ) -> Index {
        let is_there = |node| node == id || self.peer(node).is_some_and(Progress::keeps_up);
        if !quorum.is_met(is_there) {
            return commit;
        }
        let keeps_up = self.with_data(quorum).filter(|peer| peer.keeps_up());
        let kept = keeps_up.map(|peer| peer.match_index).chain(durable).min();
        kept.unwrap_or(commit)
    }

    /// Whether a quorum requires witnesses. `id` is the leader's.
    pub(crate) fn needs_witnesses(&self, quorum: &Quorum, id: NodeId) -> bool {
        let has_data = |node| {
            node == id || self.with_data(quorum).any(|peer| peer.node == node && peer.keeps_up())
        };
        self.has_witnesses() && !quorum.is_met(has_data)
    }

    pub(crate) fn has_witnesses(&self) -> bool {
        self.peers.iter().any(|peer| peer.node.is_witness())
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
    /// Whether this member is a voter, or was one before an uncommitted change that may not commit
    /// without it. In that case its log may be longer than the current voters' (thesis 4.2.2), but
    /// its own vote does not count.
    pub(crate) fn may_be_needed(&self) -> bool {
        let id = self.config.id;
        let open = self.configurations.changed_at().filter(|at| *at > self.commit);
        let votes_before = |at: Index| self.configurations.at(at.previous()).is_voter(id);
        self.quorum.contains(id) || open.is_some_and(votes_before)
    }

    /// Whether this member is eligible to campaign.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_able = self.fault.is_none() || self.config.has(Mutant::FaultedCampaigns);
        is_able && !self.config.id.is_witness() && self.may_be_needed()
    }

    /// Whether a leader was heard within the minimum election timeout. A leader counts itself as
    /// alive, since it runs check-quorum.
    fn is_leader_alive(&self, now: Mono) -> bool {
        match self.leader {
            None => false,
            Some(leader) if leader == self.config.id => true,
            Some(_) => now.since(self.leader_seen) < self.trust_ns(),
        }
    }

    /// Becomes a follower in `term`, which is not below the current term. A vote in the same term
    /// is kept.
    pub(crate) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        ctx: &mut StepContext<'_>,
    ) {
        self.rouse(ctx.now);
        if term > self.term {
            self.term = term;
            self.vote = None;
            if !self.config.has(Mutant::TermNotWritten) {
                self.stage_hard_state(ctx);
            }
        } else if self.config.has(Mutant::StepDownClearsVote) {
            self.vote = None;
        }
        if self.leader != leader {
            self.drop_reads(ctx);
        }
        self.leader = leader;
        if self.state.role() != Role::Follower {
            self.state = State::Follower;
            self.arm(ctx.now);
        }
    }

    /// Adopts the higher term claimed by `from`. If that term is too far ahead, advances only part
    /// of the way, to a term without a leader. Returns whether the claimed term was reached, so
    /// that the message may be processed. Raising the term is always safe (Raft paper 5.1).
    pub(crate) fn follow_term(
        &mut self,
        from: NodeId,
        claimed: Term,
        leader: Option<NodeId>,
        ctx: &mut StepContext<'_>,
    ) -> bool {
        let nearest = Term(self.term.0.saturating_add(TERM_JUMP_MAX));
        if claimed <= nearest || self.config.has(Mutant::TermUnbounded) {
            self.become_follower(claimed, leader, ctx);
            return true;
        }
        self.become_follower(nearest, None, ctx);
        ctx.notice(Notice::TermJump { from, claimed, term: nearest });
        false
    }

    /// Records a message from the leader of the current term.
    pub(crate) fn follow(&mut self, leader: NodeId, ctx: &mut StepContext<'_>) {
        let waits_anew = self.note_heard(leader, ctx.now);
        if self.leader != Some(leader) || self.state.role() != Role::Follower {
            self.become_follower(self.term, Some(leader), ctx);
        }
        self.leader_seen = ctx.now;
        if waits_anew { self.arm(ctx.now) } else { self.wait_on(ctx.now) }
    }

    /// Starts a pre-vote (thesis 9.6).
    pub(crate) fn pre_campaign(&mut self, ctx: &mut StepContext<'_>) {
        self.leave_leader(State::PreCandidate(Ballot::default()), ctx);
        self.adaptive.asked = self.adaptive.asked.saturating_add(1);
        self.ask_for_votes(self.term.next(), true, false, ctx);
    }

    /// Starts a new term and requests votes.
    pub(crate) fn campaign(&mut self, transfer: bool, ctx: &mut StepContext<'_>) {
        if self.term.0 >= TERM_MAX {
            return self.leave_leader(State::Follower, ctx);
        }
        self.leave_leader(State::Candidate(Ballot::default()), ctx);
        self.term = self.term.next();
        self.vote = Some(self.config.id);
        if !self.config.has(Mutant::CandidacyNotWritten) {
            self.stage_hard_state(ctx);
        }
        self.ask_for_votes(self.term, false, transfer, ctx);
    }

    /// Forgets the leader and enters `state`.
    fn leave_leader(&mut self, state: State, ctx: &mut StepContext<'_>) {
        self.drop_reads(ctx);
        self.leader = None;
        self.state = state;
        self.arm(ctx.now);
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
        if !matches!(self.state, State::PreCandidate(_) | State::Candidate(_))
            || self.quorum.is_lone(self.config.id)
        {
            return;
        }
        self.request_votes(term, pre_vote, transfer, ctx);
    }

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
                if self.config.has(Mutant::RequestVoteBeforeDurable) {
                    ctx.send(*voter, None, message);
                } else {
                    self.send(*voter, message, ctx);
                }
            }
        }
    }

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

    /// Becomes leader and appends a no-op, so that entries of earlier terms can be committed
    /// (5.4.2, 8).
    fn become_leader(&mut self, ctx: &mut StepContext<'_>) {
        let id = self.config.id;
        let last = self.log.last().index;
        let others = self.configurations.newest().members().into_iter().filter(|node| *node != id);
        let before = |(node, term): (NodeId, Term)| (term.next() == self.term).then_some(node);
        let gone = self.adaptive.gone.and_then(before);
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
            ends: [last; BEATS],
        };
        self.state = State::Leader(lead);
        self.leader = Some(id);
        if !self.is_held(ctx.now) {
            self.held_until = Mono(0);
        }
        let range = self.log.append(self.term, [0]);
        self.stage_append(range, Origin::Noop { term: self.term }, ctx);
        self.replicate_all(ctx);
    }

    /// `RequestVote`, receiver side (figure 2), and pre-vote.
    pub(crate) fn on_request_vote(
        &mut self,
        from: NodeId,
        request: Request,
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let Request { term, pre_vote, last, transfer } = request;
        if self.fault.is_some() {
            return Err(Reject::Faulted);
        }
        if self.sleeps_through(from, last) {
            return Ok(Verdict::Stale);
        }
        if !self.config.has(Mutant::QuietThroughElections) {
            self.hear_candidate(from, ctx);
        }
        let held_back = !transfer && self.leader != Some(from) && self.is_leader_alive(ctx.now);
        // The candidate decides whether this member is a voter: its log may hold a newer membership
        // (thesis 4.1).
        if term > self.term && held_back {
            return Ok(Verdict::Stale);
        }
        if term > self.term && !pre_vote && !transfer {
            self.note_deposed(ctx.now);
        }
        if term > self.term && !pre_vote && !self.follow_term(from, term, None, ctx) {
            return Ok(Verdict::Ok);
        }
        let own = self.log.last();
        let is_current = last >= own
            || self.config.has(Mutant::VoteForLogBehind)
            || (self.config.has(Mutant::LogComparedByIndex) && last.index >= own.index);
        let granted =
            is_current && if pre_vote { term > self.term } else { self.may_vote(from, term) };
        if !granted {
            self.overtake(last, from, pre_vote, ctx.now);
        } else if !pre_vote {
            self.grant_vote(from, ctx);
        }
        let term = if granted { term } else { self.term };
        if self.config.has(Mutant::GrantBeforeDurable) {
            ctx.send(from, None, Message::RequestVoteReply { term, pre_vote, granted });
            return Ok(Verdict::Ok);
        }
        self.send(from, Message::RequestVoteReply { term, pre_vote, granted }, ctx);
        Ok(Verdict::Ok)
    }

    fn may_vote(&self, candidate: NodeId, term: Term) -> bool {
        let free = (self.vote.is_none() && self.leader.is_none())
            || self.config.has(Mutant::TwoVotesInTerm);
        term == self.term && (free || self.vote == Some(candidate))
    }

    /// Shortens the election wait if there is no live leader and the refused rival would vote for
    /// this member: because the rival's log is behind, or because both are candidates in the same
    /// term. Otherwise a split vote, or a stale member that campaigns first, costs another election
    /// timeout. Of two candidates only the better one hurries; the id breaks ties between equal
    /// logs. The sender of a pre-vote may still vote for a candidate, so a candidate keeps waiting
    /// in that case.
    fn overtake(&mut self, rival: EntryId, from: NodeId, pre_vote: bool, now: Mono) {
        let own = self.log.last();
        let id = self.config.id;
        let is_better = own > rival || (own == rival && id > from && self.vote == Some(id));
        let may_hurry = match self.state {
            State::Follower | State::PreCandidate(_) => true,
            State::Candidate(_) => !pre_vote,
            State::Leader(_) => false,
        };
        if is_better && may_hurry && !self.is_leader_alive(now) {
            self.hurry(now);
        }
    }

    fn grant_vote(&mut self, candidate: NodeId, ctx: &mut StepContext<'_>) {
        self.wait_for_winner(ctx.now);
        if self.vote != Some(candidate) {
            self.vote = Some(candidate);
            if !self.config.has(Mutant::GrantNotWritten) {
                self.stage_hard_state(ctx);
            }
        }
    }

    /// Handles a vote or pre-vote reply. Replies that do not belong to the current campaign are not
    /// counted.
    pub(crate) fn on_vote(
        &mut self,
        from: NodeId,
        answer: Answer,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let Answer { term, pre_vote, granted } = answer;
        let asked = if pre_vote { self.term.next() } else { self.term };
        if term > self.term && !(pre_vote && granted) {
            self.follow_term(from, term, None, ctx);
            return Verdict::Ok;
        }
        let counts = match self.state.role() {
            Role::PreCandidate => pre_vote && (!granted || term == asked),
            Role::Candidate if pre_vote => {
                term == self.term && self.config.has(Mutant::PreVoteCountsAsVote)
            }
            Role::Candidate => term == asked || self.config.has(Mutant::OldVoteCounts),
            Role::Follower | Role::Leader => false,
        };
        if !counts {
            return Verdict::Stale;
        }
        self.count_vote(from, granted, ctx);
        Verdict::Ok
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
        let lost = !self.quorum.is_met(active) && !self.config.has(Mutant::NoCheckQuorum);
        let members = self.configurations.newest();
        let is_served = |peer: &Progress| {
            let follows = peer.recent_active && peer.state != ProgressState::Snapshot;
            follows || members.contains(peer.node)
        };
        lead.peers.retain(is_served);
        for peer in &mut lead.peers {
            peer.recent_active = false;
        }
        lost
    }
}

/// `RequestVote`'s content.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) term: Term,
    pub(crate) pre_vote: bool,
    pub(crate) last: EntryId,
    pub(crate) transfer: bool,
}

/// `RequestVoteReply`'s content.
#[derive(Clone, Copy)]
pub(crate) struct Answer {
    pub(crate) term: Term,
    pub(crate) pre_vote: bool,
    pub(crate) granted: bool,
}
