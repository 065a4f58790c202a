//! Elections (Raft paper 5.2, 5.4.1), with pre-vote (thesis 9.6), check-quorum (thesis 6.2) and leader stickiness (thesis 4.2.3).
//!
//! A member that hears of no leader asks first whether it would win, in a pre-vote that changes nobody's term; only then does
//! it start a term. A member that hears from its leader refuses both: a node that comes back from a partition disturbs nobody.
//! The exception is a transfer of leadership, which the leader itself asked for. A leader steps down when it has not heard from
//! a quorum, itself included, for an election timeout, so that a leader cut off from its followers does not hold out for ever.
//!
//! Order of durability: a term and the vote in it are saved before the request or the answer that speaks of them may leave. A
//! candidate counts its own vote at once: every other vote answers a request that has waited for it, and a lone voter's first
//! entry goes into the same atomic write.
//!
//! Faulted members neither vote nor campaign, witnesses vote only, and learners don't campaign; they vote when they are asked, by whoever knows more than they. When who asks: [`timing`](crate::timing) and
//! [`adaptive_timeout`](crate::adaptive_timeout).

use crate::config::{TERM_JUMP_MAX, TERM_MAX};
use crate::lease::Lease;
use crate::machine::{Core, StepContext};
use crate::progress::{BEATS, Progress, ProgressState};
use crate::quorum::{Quorum, Tally};
use crate::transfer::Transfer;
use crate::{
    EntryId, Index, Message, Mono, Mutant, NodeId, Notice, Origin, Reject, Role, Term, Verdict,
};

/// The part a member plays, with what only that part knows.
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

/// The answers to one campaign so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ballot {
    pub(crate) votes: Vec<(NodeId, bool)>,
}

impl Ballot {
    /// Notes an answer. A vote once granted stays granted, whatever late answers of an older campaign say.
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

/// What only a leader knows.
#[derive(Clone, Debug)]
pub(crate) struct Leadership {
    /// Every other member, in order of ids.
    pub(crate) peers: Vec<Progress>,
    /// Index of the first entry of its term.
    pub(crate) term_start: Index,
    /// Content of all entries behind the commit index.
    pub(crate) uncommitted_bytes: u64,
    pub(crate) heartbeat_due: Mono,
    pub(crate) quorum_due: Mono,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) lease: Lease,
    /// Where the log ended at the last heartbeats, the latest one first.
    pub(crate) ends: [Index; BEATS],
}

impl Leadership {
    /// Whether `commit` covers all that earlier leaders may have committed.
    pub(crate) fn knows_all(&self, commit: Index) -> bool {
        commit.next() >= self.term_start
    }

    /// The members with data that vote, beside the leader.
    fn with_data<'a>(&'a self, quorum: &'a Quorum) -> impl Iterator<Item = &'a Progress> {
        let has_data = |peer: &&Progress| !peer.node.is_witness() && quorum.contains(peer.node);
        self.peers.iter().filter(has_data)
    }

    /// The last entry that witnesses may have. Nothing that may never be committed: whoever could lead instead would not have it, and not
    /// their votes. Otherwise what all others have that keep up, and the leader, whose log is `durable` up to there, or `None` if it has no vote any
    /// more: were witnesses the only voters to have an entry, nobody could ever be elected. They are never a majority, so somebody has it.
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

    /// Whether nothing can be committed without witnesses. `id` is the leader's.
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

    /// How far a peer's log is known to be durable and equal to ours.
    pub(crate) fn match_of(&self, node: NodeId) -> Index {
        self.peer(node).map_or(Index(0), |peer| peer.match_index)
    }

    pub(crate) fn peer_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|peer| peer.node == node)
    }
}

impl Core {
    /// Whether this member has a vote, or had one before a change that may never be committed without it: then it may hold more of the
    /// log than those who vote now (thesis 4.2.2). Its own vote does not count.
    pub(crate) fn may_be_needed(&self) -> bool {
        let id = self.config.id;
        let open = self.configurations.changed_at().filter(|at| *at > self.commit);
        let votes_before = |at: Index| self.configurations.at(at.previous()).is_voter(id);
        self.quorum.contains(id) || open.is_some_and(votes_before)
    }

    /// Whether this member may ask for votes at all.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_able = self.fault.is_none() || self.config.has(Mutant::FaultedCampaigns);
        is_able && !self.config.id.is_witness() && self.may_be_needed()
    }

    /// Whether a leader was heard within the shortest election timeout. A leader itself is alive: it counts its quorum.
    fn is_leader_alive(&self, now: Mono) -> bool {
        match self.leader {
            None => false,
            Some(leader) if leader == self.config.id => true,
            Some(_) => now.since(self.leader_seen) < self.trust_ns(),
        }
    }

    /// Follows from now on, in `term`, which is not lower than before. A vote in the same term is kept.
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

    /// Follows `from` in a later term, but for a term that is too far ahead: then only part of the way, in a term without a
    /// leader. Whether it got there, and the message may be taken in. Raising one's term is always safe (Raft paper 5.1).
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

    /// A leader of this term was heard.
    pub(crate) fn follow(&mut self, leader: NodeId, ctx: &mut StepContext<'_>) {
        let waits_anew = self.note_heard(leader, ctx.now);
        if self.leader != Some(leader) || self.state.role() != Role::Follower {
            self.become_follower(self.term, Some(leader), ctx);
        }
        self.leader_seen = ctx.now;
        if waits_anew { self.arm(ctx.now) } else { self.wait_on(ctx.now) }
    }

    /// Asks whether an election would be won (thesis 9.6).
    pub(crate) fn pre_campaign(&mut self, ctx: &mut StepContext<'_>) {
        self.leave_leader(State::PreCandidate(Ballot::default()), ctx);
        self.adaptive.asked = self.adaptive.asked.saturating_add(1);
        self.ask_for_votes(self.term.next(), true, false, ctx);
    }

    /// Starts a term and asks for votes in it.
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

    /// Follows nobody any more, and is a candidate of some kind.
    fn leave_leader(&mut self, state: State, ctx: &mut StepContext<'_>) {
        self.drop_reads(ctx);
        self.leader = None;
        self.state = state;
        self.arm(ctx.now);
    }

    /// Votes for itself; if that decides, nobody is asked.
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
            // It goes on waiting: it may be the one that is to ask next.
            (Tally::Lost, _) => self.state = State::Follower,
            (Tally::Won, Role::PreCandidate) => self.campaign(false, ctx),
            (Tally::Won, Role::Candidate | Role::Follower | Role::Leader) => {
                self.become_leader(ctx);
            }
        }
    }

    /// Leads from now on. The first entry of the term is its own, so that everything before it can be committed (5.4.2, 8).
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
            // Whoever has less at the first heartbeat lags.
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
        // Whether this member has a vote is the candidate's to know: its log may be further (thesis 4.1).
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

    /// Asks for votes soon, if nobody leads and the asker, who was refused, would vote for this member: because its log is behind, or
    /// because both are candidates of one term. Otherwise a vote that is split, or that the wrong member asked for first, costs
    /// everybody another election timeout. Of two candidates only the better one hurries; between equal logs the id decides. Whoever
    /// asks for a pre-vote only may still vote for a candidate, which goes on waiting for that.
    fn overtake(&mut self, rival: EntryId, from: NodeId, pre_vote: bool, now: Mono) {
        let (own, id) = (self.log.last(), self.config.id);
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

    /// An answer to `RequestVote` or a pre-vote. Answers that belong to no present campaign start nothing.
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

    /// Whether a leader has not heard from a quorum since it last looked; looks once per election timeout (thesis 6.2). Then it also
    /// lets go of those that left and are silent, or would need the whole state.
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
