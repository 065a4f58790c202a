//! The rules of the Raft paper (figure 2) as an executable specification: what one server may do on
//! one input, written independently and as plainly as possible. Every step of the real core must
//! conform to it.
//!
//! The specification tracks votes and peers' logs itself, from messages alone. Where the paper
//! leaves a choice (to ignore a message, refuse a vote, start an election or step down), the core's
//! choice must be an allowed one; elsewhere the result must be equal. Two rules come from the
//! thesis: a pre-vote changes nothing (9.6), and a leader may step down by itself (6.2). A leader
//! begins with an entry of its own (paper 8). Logs here are whole: entries that the core has
//! compacted count as present (paper 7). The membership is the newest one in a server's own log.
//! Changes go through a joint configuration, one at a time, and the leader leaves it once it is
//! committed (6).
//!
//! Left out: reads (checked by [`Past`](super::past::Past)), and which messages are sent when.

use quorate_raft::{AppendOutcome, EntryId, Message, NodeId, Role, Term, Timer};

use super::MEMBERS;
use super::entry::{Entry, MemberBits, newest_seats, number_of, place_of};
use super::member::{Input, Member, Parcel};

/// The server states of figure 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Follower,
    Candidate,
    Leader,
}

/// One server, as figure 2 has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Server {
    id: u64,
    initial_members: MemberBits,
    term: Term,
    vote: Option<NodeId>,
    part: Part,
    log: Vec<Entry>,
    commit: u64,
    /// Candidate: a bit for each server that voted for it.
    votes: u64,
    /// Leader: the index up to which each server's log matches its own and is durable.
    matches: [u64; MEMBERS],
}

impl Server {
    /// A server that has never run.
    pub(super) fn fresh(id: NodeId, initial_members: MemberBits) -> Self {
        Self { id: number_of(id), initial_members, ..Self::default() }
    }

    /// The newest membership in its log.
    fn seats(&self) -> MemberBits {
        newest_seats(&self.log, self.initial_members)
    }

    /// A member's observable state, combined with this server's own bookkeeping.
    fn seen(&self, member: &Member) -> Self {
        let view = member.core().view();
        let part = match view.role {
            Role::Follower | Role::PreCandidate => Part::Follower,
            Role::Candidate => Part::Candidate,
            Role::Leader => Part::Leader,
        };
        let log = member.log().to_vec();
        Self { term: view.term, vote: view.vote, part, log, commit: view.commit.0, ..self.clone() }
    }

    /// The server after a crash: what the disk holds, and nothing else.
    pub(super) fn restarted(&self, member: &Member) -> Self {
        Self { part: Part::Follower, votes: 0, matches: [0; MEMBERS], ..self.seen(member) }
    }

    /// The server after an input, given the member's state after the same input.
    ///
    /// # Errors
    /// The paper does not allow that.
    pub(super) fn after(&self, input: &Input<'_>, member: &Member) -> Result<Self, String> {
        let mut next = self.clone();
        let seen = self.seen(member);
        if let Input::Deliver { parcel, .. } = input {
            next.receive(parcel, &seen)?;
        }
        next.stand(input, &seen)?;
        let appends = next.part == Part::Leader && seen.log.len() > next.log.len();
        if *input == Input::Propose && appends {
            next.log.push(Entry::plain(next.term));
        }
        if let Input::Change(target) = *input
            && appends
        {
            next.begin_change(target)?;
        }
        next.learn_commit(&seen, member.core().view().durable.0)?;
        if seen.part == Part::Follower {
            // Stepping down to follower is always allowed.
            next.part = Part::Follower;
        }
        if next.part == Part::Follower {
            (next.votes, next.matches) = (0, [0; MEMBERS]);
        }
        let same = (next.term, next.vote, next.part) == (seen.term, seen.vote, seen.part);
        if same && next.log == seen.log && next.commit == seen.commit {
            return Ok(next);
        }
        Err(format!("the paper's rules lead to {next:?}, the core to {seen:?}"))
    }

    /// "If RPC request or response contains term T > currentTerm: set currentTerm = T, convert to
    /// follower" (5.1), and then what each message does in its own term.
    fn receive(&mut self, parcel: &Parcel, seen: &Self) -> Result<(), String> {
        let from = parcel.from;
        let message = &parcel.message;
        let rehearsal = matches!(
            message,
            Message::RequestVote { pre_vote: true, .. }
                | Message::RequestVoteReply { pre_vote: true, granted: true, .. }
        );
        if !rehearsal && message.term() > self.term && seen.term >= message.term() {
            (self.term, self.vote, self.part) = (message.term(), None, Part::Follower);
        }
        if message.term() != self.term || rehearsal {
            return Ok(());
        }
        match message {
            Message::RequestVote { last, .. } => {
                let own = (self.last_term(), self.log.len() as u64);
                let free = self.vote.is_none_or(|vote| vote == from);
                if free && (last.term, last.index.0) >= own && seen.vote == Some(from) {
                    self.vote = Some(from);
                }
            }
            Message::RequestVoteReply { granted: true, .. } if self.part == Part::Candidate => {
                self.votes |= 1 << number_of(from);
                self.lead_if_won();
            }
            Message::AppendEntries { prev, entries, commit, .. } => {
                self.part = follower_of(self.part, from)?;
                self.append(*prev, entries, commit.0);
            }
            Message::Heartbeat { commit, .. } => {
                self.part = follower_of(self.part, from)?;
                self.commit = self.commit.max(commit.0.min(self.log.len() as u64));
            }
            Message::TimeoutNow { .. } => self.part = follower_of(self.part, from)?,
            Message::AppendEntriesReply { outcome: AppendOutcome::Matched(index), .. }
                if self.part == Part::Leader =>
            {
                if let Some(held) = self.matches.get_mut(place_of(from)) {
                    *held = index.0.max(*held);
                }
            }
            Message::InstallSnapshot { .. } => {
                self.part = follower_of(self.part, from)?;
                self.install(&parcel.state);
            }
            Message::ReadIndexReply { .. }
            | Message::ReadIndex { .. }
            | Message::RequestVoteReply { .. }
            | Message::AppendEntriesReply { .. }
            | Message::HeartbeatReply { .. } => {}
        }
        Ok(())
    }

    /// `AppendEntries`, receiver, rules 2 to 5.
    fn append(&mut self, prev: EntryId, entries: &[Entry], commit: u64) {
        let before = usize::try_from(prev.index.0).unwrap_or(usize::MAX);
        let own = before.checked_sub(1).map(|place| self.log.get(place).map(|entry| entry.term));
        if own.is_some_and(|own| own != Some(prev.term)) {
            return;
        }
        for (at, entry) in (before..).zip(entries) {
            if self.log.get(at).map(|own| own.term) != Some(entry.term) {
                self.log.truncate(at);
                self.log.push(*entry);
            }
        }
        self.commit = self.commit.max(commit.min(prev.index.0 + entries.len() as u64));
    }

    /// `InstallSnapshot`, receiver: a log that holds the snapshot's last entry stays as it is (rule
    /// 6), and any other is discarded (rule 7). A snapshot of entries known to be committed has no
    /// effect.
    fn install(&mut self, state: &[Entry]) {
        let end = state.len() as u64;
        if end <= self.commit {
            return;
        }
        if self.log.get(state.len() - 1) != state.last() {
            self.log = state.to_vec();
        }
        self.commit = end;
    }

    fn last_term(&self) -> Term {
        self.log.last().map_or_default(|entry| entry.term)
    }

    /// Appends the joint configuration of the current voters and `target`. No other change may be
    /// in progress (6).
    fn begin_change(&mut self, target: MemberBits) -> Result<(), String> {
        let changed_at = self.log.iter().rposition(|entry| entry.seats.is_some());
        let is_open = changed_at.is_some_and(|place| place as u64 >= self.commit);
        let seats = self.seats();
        if is_open || seats.left().is_some() {
            return Err(format!("server {} begins a change during another one", self.id));
        }
        self.log.push(Entry { term: self.term, seats: Some(seats.joined_by(target)) });
        Ok(())
    }

    /// "Once C-old,new has been committed, it is safe for the leader to create a log entry
    /// describing C-new" (6).
    fn leave_joint(&mut self) {
        let changed_at = self.log.iter().rposition(|entry| entry.seats.is_some());
        let is_committed = changed_at.is_none_or(|place| (place as u64) < self.commit);
        if let Some(seats) = self.seats().left().filter(|_| is_committed) {
            self.log.push(Entry { term: self.term, seats: Some(seats) });
        }
    }

    /// Starts an election if the core did, and checks that it had a cause.
    fn stand(&mut self, input: &Input<'_>, seen: &Self) -> Result<(), String> {
        if seen.term == self.term.next() && seen.part != Part::Follower {
            let cause = match input {
                Input::Fire(timer) => *timer == Timer::Election,
                Input::Deliver { parcel, .. } => matches!(
                    parcel.message,
                    Message::RequestVoteReply { pre_vote: true, granted: true, .. }
                        | Message::TimeoutNow { .. }
                ),
                Input::Propose
                | Input::Change(_)
                | Input::Read(_)
                | Input::Synced
                | Input::Crash { .. }
                | Input::Unreachable(_)
                | Input::Compact
                | Input::Sent { .. } => false,
            };
            if !cause || self.part == Part::Leader {
                return Err(format!("server {} stands for election without a cause", self.id));
            }
            self.term = seen.term;
            (self.vote, self.part, self.votes) =
                (Some(NodeId(self.id)), Part::Candidate, 1 << self.id);
            self.lead_if_won();
        }
        Ok(())
    }

    /// "Votes received from majority of servers: become leader" (5.2).
    fn lead_if_won(&mut self) {
        if self.seats().is_quorum(|node| self.votes >> number_of(node) & 1 == 1) {
            (self.part, self.votes, self.matches) = (Part::Leader, 0, [0; MEMBERS]);
            self.log.push(Entry::plain(self.term));
        }
    }

    /// "If there exists an N such that N > commitIndex, a majority of matchIndex[i] >= N, and
    /// log[N].term == currentTerm: set commitIndex = N" (5.3, 5.4). A leader counts itself only as
    /// far as its own disk goes.
    fn learn_commit(&mut self, seen: &Self, durable: u64) -> Result<(), String> {
        if self.part != Part::Leader || seen.commit <= self.commit {
            return Ok(());
        }
        let holds = |node: NodeId| {
            let held = self.matches.get(place_of(node)).copied().unwrap_or(0);
            (if number_of(node) == self.id { durable } else { held }) >= seen.commit
        };
        let at = usize::try_from(seen.commit - 1).unwrap_or(usize::MAX);
        let is_own = self.log.get(at).is_some_and(|entry| entry.term == self.term);
        if !self.seats().is_quorum(holds) || !is_own {
            return Err(format!("server {} commits {} without a quorum", self.id, seen.commit));
        }
        self.commit = seen.commit;
        self.leave_joint();
        Ok(())
    }

    /// Encodes its own bookkeeping, with members renamed by `name`.
    pub(super) fn words(&self, name: &dyn Fn(NodeId) -> NodeId, out: &mut Vec<u64>) {
        let mut account = [(0, 0); MEMBERS];
        for (node, held) in (1..).map(NodeId).zip(&self.matches) {
            if let Some(slot) = account.get_mut(place_of(name(node))) {
                *slot = (self.votes >> number_of(node) & 1, *held);
            }
        }
        out.extend(account.into_iter().flat_map(|(vote, held)| [vote, held]));
    }
}

/// A server that hears from its term's leader becomes a follower. A leader must not hear from
/// another leader of its term.
fn follower_of(part: Part, from: NodeId) -> Result<Part, String> {
    match part {
        Part::Leader => Err(format!("a leader hears from {from}, another one of its term")),
        Part::Follower | Part::Candidate => Ok(Part::Follower),
    }
}
