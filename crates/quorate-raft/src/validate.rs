//! The path of every message: validation, the rules for terms, and dispatch (paper 5.1; figure 2,
//! "All Servers").
//!
//! The paper trusts every message. Here a peer may be buggy, misconfigured or restored from an old
//! disk, so a message that no correct peer could send is rejected with a reason, before any state
//! changes. The handlers in the other modules rely on these checks. They catch accidents, and are
//! no defence against a peer that lies consistently.
//!
//! A message passes these stages in order:
//! 1. Its sender and its own consistency are checked.
//! 2. Vote requests and replies go to [`election`](crate::election), since pre-vote and leader
//!    stickiness are exceptions to the rules for terms.
//! 3. A message of a lower term is stale. If a leader sent it, the reply tells that leader that it
//!    was deposed.
//! 4. The message is checked against this member's state, by the properties of figure 3.
//! 5. A higher term makes this member a follower in that term. A term that is too far ahead raises
//!    this member's only by the limit for one message, and the message is dropped.
//! 6. The message, which is of the current term by now, goes to its handler.

use crate::append::Batch;
use crate::config::{INDEX_MAX, TERM_MAX};
use crate::election::{State, VoteReply, VoteRequest};
use crate::machine::{Core, StepContext};
use crate::recover::membership_problem;
use crate::{
    AppendOutcome, EntryId, EntryKind, EntryMeta, Membership, Message, NodeId, Reject,
    SnapshotMeta, Term, Verdict, injected,
};

type Incoming<'a> = Message<&'a [EntryMeta]>;

impl Core {
    /// Takes a message through the stages that the module's documentation lists.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: &Incoming<'_>,
        memberships: &[Membership],
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        self.check_sender(from)?;
        check_shape(message, memberships)?;
        if let Message::RequestVote { term, pre_vote, last, transfer } = *message {
            return self.on_request_vote(from, VoteRequest { term, pre_vote, last, transfer }, ctx);
        }
        if let Message::RequestVoteReply { term, pre_vote, granted } = *message {
            return Ok(self.on_vote_reply(from, VoteReply { term, pre_vote, granted }, ctx));
        }
        // An old message says nothing about the current logs. For example, an acknowledgement from
        // an earlier term may be of entries that have been replaced since.
        if message.term() < self.term && !injected::takes_old_message(self, message) {
            if is_from_leader(message) {
                self.note_old_leader_alive(from, message.term(), ctx.now);
            }
            self.reply_to_deposed_leader(from, message, ctx);
            return Ok(Verdict::Stale);
        }
        self.check_against_state(from, message)?;
        if self.is_reply_from_before_quiesce(from, message) {
            return Ok(Verdict::Stale);
        }
        self.unquiesce(ctx.now);
        if message.term() > self.term && !injected::ignores_later_term(self) {
            let leader = is_from_leader(message).then_some(from);
            if !self.follow_term(from, message.term(), leader, ctx) {
                return Ok(Verdict::Ok);
            }
        }
        Ok(self.dispatch_message(from, message, memberships, ctx))
    }

    /// Handles a message of the current term.
    fn dispatch_message(
        &mut self,
        from: NodeId,
        message: &Incoming<'_>,
        memberships: &[Membership],
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        debug_assert!(
            message.term() == self.term || injected::is_on(&self.config),
            "the handlers do not compare terms"
        );
        match *message {
            Message::AppendEntries { prev, entries, commit, round, .. } => {
                let batch = Batch { prev, entries, memberships, commit, round };
                self.on_append_entries(from, batch, ctx)
            }
            Message::AppendEntriesReply { round, outcome, .. } => {
                self.on_appended(from, round, outcome, ctx)
            }
            Message::Heartbeat { commit, round, turn, quiesce, .. } => {
                self.note_turn(turn, ctx.now);
                self.on_heartbeat(from, commit, round, quiesce, ctx)
            }
            Message::HeartbeatReply { round, .. } => self.on_heartbeat_reply(from, round, ctx),
            Message::InstallSnapshot { ref snapshot, .. } => {
                self.on_install_snapshot(from, snapshot, ctx)
            }
            Message::ReadIndex { context, .. } => self.on_read_index(from, context, ctx),
            Message::ReadIndexReply { context, index, .. } => {
                self.on_read_index_reply(context, index, ctx)
            }
            Message::TimeoutNow { .. } => self.on_timeout_now(from, ctx),
            Message::RequestVote { .. } | Message::RequestVoteReply { .. } => Verdict::Stale,
        }
    }

    /// Replies to a leader of a lower term, so that it steps down.
    fn reply_to_deposed_leader(
        &self,
        from: NodeId,
        message: &Incoming<'_>,
        ctx: &mut StepContext<'_>,
    ) {
        if is_from_leader(message) {
            self.send(from, Message::HeartbeatReply { term: self.term, round: 0 }, ctx);
        }
    }

    /// Accepts senders outside the known membership: they may belong to a newer one than this
    /// member's log holds (thesis 4.1).
    fn check_sender(&self, from: NodeId) -> Result<(), Reject> {
        let is_valid = from != NodeId(0) && from != self.config.id;
        if is_valid { Ok(()) } else { Err(Reject::UnknownPeer(from)) }
    }

    /// Rejects a message of the current or a later term that contradicts this member's state.
    fn check_against_state(&self, from: NodeId, message: &Incoming<'_>) -> Result<(), Reject> {
        if is_from_leader(message) {
            self.check_leader(from, message.term())?;
        }
        if let Message::AppendEntries { prev, entries, .. } = *message {
            self.check_append(prev, entries)?;
        }
        if matches!(message, Message::TimeoutNow { .. }) && self.fault.is_some() {
            return Err(Reject::Faulted);
        }
        if let Message::AppendEntriesReply { round, outcome, .. } = *message {
            self.check_reply(message.term(), round, Some(outcome))?;
        }
        if let Message::HeartbeatReply { round, .. } = *message {
            self.check_reply(message.term(), round, None)?;
        }
        Ok(())
    }

    /// Election safety: a term has at most one leader.
    fn check_leader(&self, from: NodeId, term: Term) -> Result<(), Reject> {
        let other = self.leader.is_some_and(|leader| leader != from);
        if term == self.term && other {
            return Err(Reject::Malformed("a second leader in one term"));
        }
        Ok(())
    }

    /// Leader completeness: every leader's log holds what is committed here. This check is why
    /// [`append`](crate::append) may skip committed entries without comparing them.
    fn check_append(&self, prev: EntryId, entries: &[EntryMeta]) -> Result<(), Reject> {
        if self.refuses_entries() {
            return Err(Reject::Faulted);
        }
        let ids = std::iter::once(prev.term).chain(entries.iter().map(|entry| entry.term));
        let committed = (prev.index.0..=self.commit.0).map(crate::Index).zip(ids);
        let mut conflicts = committed.into_iter().filter_map(|(index, offered)| {
            let committed = self.log.term_at(index).filter(|own| *own != offered)?;
            Some(Reject::Conflict { index, committed, offered })
        });
        conflicts.next().map_or(Ok(()), Err)
    }

    /// Rejects a reply that refers to something this leader never sent.
    fn check_reply(
        &self,
        term: Term,
        round: u64,
        outcome: Option<AppendOutcome>,
    ) -> Result<(), Reject> {
        if term != self.term || !matches!(self.state, State::Leader(_)) {
            return Ok(());
        }
        if round > self.reads.asked() {
            return Err(Reject::Malformed("an answer to a round that was never begun"));
        }
        match outcome {
            Some(AppendOutcome::Matched(index)) if index > self.log.last().index => {
                Err(Reject::Malformed("a match beyond the leader's log"))
            }
            _ => Ok(()),
        }
    }

    /// Validates a received snapshot.
    pub(crate) fn check_snapshot(
        &self,
        from: NodeId,
        term: Term,
        snapshot: &SnapshotMeta,
    ) -> Result<(), Reject> {
        self.check_sender(from)?;
        check_term(term)?;
        check_snapshot_shape(term, snapshot)?;
        if self.refuses_entries() {
            return Err(Reject::Faulted);
        }
        if term < self.term { Ok(()) } else { self.check_leader(from, term) }
    }
}

/// Whether this kind of message is sent only by the leader of its term.
fn is_from_leader<E>(message: &Message<E>) -> bool {
    match message {
        Message::AppendEntries { .. }
        | Message::Heartbeat { .. }
        | Message::InstallSnapshot { .. }
        | Message::ReadIndexReply { index: Some(_), .. }
        | Message::TimeoutNow { .. } => true,
        Message::RequestVote { .. }
        | Message::RequestVoteReply { .. }
        | Message::AppendEntriesReply { .. }
        | Message::HeartbeatReply { .. }
        | Message::ReadIndex { .. }
        | Message::ReadIndexReply { index: None, .. } => false,
    }
}

/// Rejects a message that contradicts itself.
fn check_shape(message: &Incoming<'_>, memberships: &[Membership]) -> Result<(), Reject> {
    // Term 0 is valid only in a refusal, which a member may send before it has seen any term.
    if !matches!(message, Message::RequestVoteReply { granted: false, .. })
        || message.term().0 > TERM_MAX
    {
        check_term(message.term())?;
    }
    if let Message::RequestVote { term, last, .. } = message
        && (last.term >= *term || last.index.0 > INDEX_MAX)
    {
        return Err(Reject::Malformed("a candidate's log ends in its own term or a later one"));
    }
    if let Message::AppendEntries { term, prev, entries, .. } = message {
        check_entries(*term, *prev, entries)?;
        check_memberships(entries, memberships)?;
    }
    if let Message::InstallSnapshot { term, snapshot } = message {
        check_snapshot_shape(*term, snapshot)?;
    }
    Ok(())
}

fn check_term(term: Term) -> Result<(), Reject> {
    if (1..=TERM_MAX).contains(&term.0) {
        Ok(())
    } else {
        Err(Reject::Malformed("a term out of range"))
    }
}

/// Checks that the terms of an append never fall, and do not exceed its leader's.
fn check_entries(term: Term, prev: EntryId, entries: &[EntryMeta]) -> Result<(), Reject> {
    if prev.index.0.saturating_add(entries.len() as u64) > INDEX_MAX {
        return Err(Reject::Malformed("an append beyond the greatest index"));
    }
    let mut before = prev.term;
    for entry in entries {
        if entry.term < before || entry.term.0 == 0 {
            return Err(Reject::Malformed("terms fall inside an append"));
        }
        before = entry.term;
    }
    if before > term {
        Err(Reject::Malformed("an append holds a later term than its leader's"))
    } else {
        Ok(())
    }
}

/// Checks that each membership entry comes with a valid membership.
fn check_memberships(entries: &[EntryMeta], memberships: &[Membership]) -> Result<(), Reject> {
    let changes = entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
    if changes.count() != memberships.len() {
        return Err(Reject::Malformed("an entry that changes the membership can't be read"));
    }
    let problem = memberships.iter().find_map(membership_problem);
    problem.map_or(Ok(()), |problem| Err(Reject::Malformed(problem)))
}

fn check_snapshot_shape(term: Term, snapshot: &SnapshotMeta) -> Result<(), Reject> {
    let last = snapshot.last;
    let bounded = last.term <= term && last.term.0 > 0 && (1..=INDEX_MAX).contains(&last.index.0);
    if !bounded {
        return Err(Reject::Malformed("a snapshot's end is out of range"));
    }
    membership_problem(&snapshot.membership)
        .map_or(Ok(()), |problem| Err(Reject::Malformed(problem)))
}
