//! Linearizable reads without a log entry: the index at which a read may be served (`ReadIndex`;
//! paper 8, thesis 6.4).
//!
//! A read must see every write that completed before it began. A leader's commit index is not
//! enough for that, for two reasons.
//!
//! - *The leader may have been deposed without knowing it.* So it records its commit index and then
//!   confirms that it still leads: a quorum must reply to a message sent after the read arrived.
//!   One such *round* serves all reads that wait for it. A few rounds may be in flight; reads that
//!   arrive meanwhile are batched into the next. Every later heartbeat and append carries the round
//!   number, which repairs a lost round.
//! - *A new leader's commit index may lag behind its predecessor's.* So it starts no round until it
//!   has committed an entry of its own term. Unlike in the thesis, a leader need not wait if it
//!   knows all its earlier entries to be committed. No other entry can then have been committed
//!   (leader completeness), and reads proceed even while writes wait for a [lease](crate::lease) to
//!   expire.
//!
//! A leader that holds a lease needs no round, and serves reads at once.
//!
//! # Reads at followers
//!
//! A follower or learner asks its leader for the index, and batches reads in the same way, into a
//! few requests. Request ids start at a random value and are never reused. So a late reply to an
//! older request, even from before a restart, never serves a newer read with an older index
//! (etcd-io/raft#397).
//!
//! A reply serves every read that arrived before its request was sent, however many requests were
//! sent since. On a slow link a reply may take two round trips, longer than an election timeout.
//! After that timeout a follower presumes the request lost and may send another, but the reply to
//! the first still counts.
//!
//! A read that cannot be served is reported as dropped: when the leader changes or steps down, and
//! after [`READ_ELECTIONS_MAX`] election timeouts.
//!
//! Invariants: rounds in the queue never decrease, and none is above `asked + 1`; `answered <=
//! asked`.

use std::collections::VecDeque;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Index, Message, Mono, NodeId, ReadContext, ReadGrant, Role, Verdict, injected};

/// The maximum number of rounds, or requests to a leader, in flight. With one, a read under load
/// would wait nearly two rounds; each further round costs a message per peer.
pub(crate) const ROUNDS_MAX: u64 = 4;

/// The number of election timeouts after which a read is dropped. A follower's read takes two round
/// trips; settings under which that is longer cannot keep a leader.
pub(crate) const READ_ELECTIONS_MAX: u64 = 4;

/// A read that waits for its round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    pub(crate) context: ReadContext,
    /// The member that forwarded the read, if it is not local.
    pub(crate) from: Option<NodeId>,
    /// The first round, or at a follower the first request, that begins after the read arrived.
    pub(crate) round: u64,
    /// Leader only: the commit index when the round began.
    pub(crate) index: Index,
    /// The time at which the read arrived.
    pub(crate) since: Mono,
}

/// The reads in flight, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct Reads {
    pub(crate) queue: VecDeque<Read>,
    /// The newest round begun, or request sent. Never decreases.
    pub(crate) asked: u64,
    /// No round up to this one is in flight: each was answered, dropped or, at a follower, presumed
    /// lost.
    pub(crate) answered: u64,
    /// The random offset between a request's number and its id on the wire.
    pub(crate) salt: u64,
}

impl Reads {
    pub(crate) fn new(salt: u64) -> Self {
        Self { queue: VecDeque::new(), asked: 0, answered: 0, salt }
    }

    /// The newest round begun.
    pub(crate) fn asked(&self) -> u64 {
        self.asked
    }

    /// Advances the round number while no read is waiting.
    pub(crate) fn skip_round(&mut self) {
        debug_assert!(self.queue.is_empty(), "a waiting read would lose its round");
        self.asked += 1;
        self.answered = self.asked;
    }

    /// Whether no read is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The time at which the oldest read is dropped or, at a follower, the oldest request in flight
    /// is presumed lost.
    pub(crate) fn due(&self, timeout_ns: u64, follows: bool) -> Option<Mono> {
        let oldest = self.queue.front()?;
        let dropped = oldest.since.after(read_timeout_ns(timeout_ns));
        let request = self.oldest_in_flight().filter(|_| follows);
        let lost = request.map(|read| read.since.after(timeout_ns));
        Some(lost.map_or(dropped, |lost| lost.min(dropped)))
    }

    /// The oldest read of the oldest round in flight.
    fn oldest_in_flight(&self) -> Option<&Read> {
        let first = self.queue.partition_point(|read| read.round <= self.answered);
        self.queue.get(first).filter(|read| read.round <= self.asked)
    }

    /// Presumes requests older than `age_ns` lost, to make room for others. Their reads stay
    /// queued, since a reply may still come. Returns whether to send a new request, because none
    /// that would serve those reads is in flight or about to be sent.
    fn presume_lost(&mut self, now: Mono, age_ns: u64) -> bool {
        let answered = self.answered;
        while let Some(read) =
            self.oldest_in_flight().filter(|read| read.since.after(age_ns) <= now)
        {
            self.answered = read.round;
        }
        let none_follows = self.queue.back().is_some_and(|read| read.round <= self.asked);
        self.answered > answered && self.answered == self.asked && none_follows
    }

    /// The id of a retry for reads whose requests were lost. The retry does not count as in flight,
    /// so its own loss is not tracked.
    fn next_retry_id(&mut self) -> ReadContext {
        self.asked += 1;
        self.answered = self.asked;
        self.request_id()
    }

    fn push(&mut self, context: ReadContext, from: Option<NodeId>, since: Mono) {
        // A round in flight cannot serve this read. Its replies may have left before a new leader
        // committed a write that the read must see.
        let round = self.asked + 1;
        self.queue.push_back(Read { context, from, round, index: Index(0), since });
    }

    /// Begins a round at `index` for the reads that wait for one. Returns whether a round began.
    fn begin(&mut self, index: Index) -> bool {
        let next = self.asked + 1;
        let waiting = self.queue.back().is_some_and(|read| read.round == next);
        if !waiting || self.asked - self.answered >= ROUNDS_MAX {
            return false;
        }
        for read in self.queue.iter_mut().rev().take_while(|read| read.round == next) {
            read.index = index;
        }
        self.asked = next;
        true
    }

    /// Pops the oldest read if its round is at most `round`.
    fn pop_upto(&mut self, round: u64) -> Option<Read> {
        let read = self.queue.front().filter(|read| read.round <= round).copied()?;
        self.queue.pop_front();
        Some(read)
    }

    /// Pops the oldest read if it has waited for `age_ns`. A round with no reads left counts as
    /// answered.
    fn pop_older(&mut self, now: Mono, age_ns: u64) -> Option<Read> {
        let read = self.queue.front().filter(|read| read.since.after(age_ns) <= now).copied()?;
        self.queue.pop_front();
        if self.queue.front().is_none_or(|next| next.round > read.round) {
            self.answered = self.answered.max(read.round.min(self.asked));
        }
        Some(read)
    }

    /// The newest request's id on the wire.
    fn request_id(&self) -> ReadContext {
        ReadContext(self.salt.wrapping_add(self.asked))
    }

    /// Maps an id on the wire to its request, if that request was sent.
    fn request_of(&self, number: ReadContext) -> Option<u64> {
        let request = number.0.wrapping_sub(self.salt);
        (request > 0 && request <= self.asked).then_some(request)
    }

    /// Whether the fields agree with each other.
    pub(crate) fn is_consistent(&self) -> bool {
        let rounds = self.queue.iter().map(|read| read.round);
        let rises = rounds.clone().zip(rounds.clone().skip(1)).all(|(one, next)| one <= next);
        rises
            && self.answered <= self.asked
            && self.queue.back().is_none_or(|read| read.round <= self.asked + 1)
    }
}

impl Core {
    /// Handles a read from the local driver.
    pub(crate) fn on_read(&mut self, context: ReadContext, ctx: &mut StepContext<'_>) -> Verdict {
        if self.leader.is_none() || self.reads.queue.len() >= self.config.reads_max {
            ctx.out.reads_dropped.push(context);
            return Verdict::Ok;
        }
        self.start_read(context, None, ctx);
        Verdict::Ok
    }

    /// Serves a read under the lease, or queues it for a round. `from` is the member that forwarded
    /// it, if any.
    fn start_read(
        &mut self,
        context: ReadContext,
        from: Option<NodeId>,
        ctx: &mut StepContext<'_>,
    ) {
        if self.holds_lease(ctx.now) {
            let round = 0;
            let index = self.commit;
            self.answer(Read { context, from, round, index, since: ctx.now }, Some(index), ctx);
        } else {
            self.unquiesce(ctx.now);
            self.reads.push(context, from, ctx.now);
            self.ask_round(ctx);
        }
        self.renew_lease(ctx);
    }

    /// Handles a `ReadIndex` request from another member.
    pub(crate) fn on_read_index(
        &mut self,
        from: NodeId,
        context: ReadContext,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        if self.state.role() != Role::Leader || self.reads.queue.len() >= self.config.reads_max {
            self.send(from, Message::ReadIndexReply { term: self.term, context, index: None }, ctx);
            return Verdict::Ok;
        }
        self.start_read(context, Some(from), ctx);
        Verdict::Ok
    }

    /// Handles the leader's reply to a `ReadIndex` request. It serves the reads of that request and
    /// of all earlier ones.
    pub(crate) fn on_read_index_reply(
        &mut self,
        context: ReadContext,
        index: Option<Index>,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let request = self.reads.request_of(context);
        let Some(request) = injected::wrong_request(self).or(request) else {
            return Verdict::Stale;
        };
        let is_new = request > self.reads.answered;
        self.reads.answered = self.reads.answered.max(request);
        let mut verdict = if is_new { Verdict::Ok } else { Verdict::Stale };
        while let Some(read) = self.reads.pop_upto(request) {
            self.answer(read, index, ctx);
            verdict = Verdict::Ok;
        }
        self.ask_round(ctx);
        verdict
    }

    /// Begins a round, or sends a request to the leader, if reads are waiting and the in-flight
    /// limit allows.
    pub(crate) fn ask_round(&mut self, ctx: &mut StepContext<'_>) {
        match (&self.state, self.leader) {
            (State::Leader(lead), _) => {
                // A lagging commit index would miss writes that the previous leader has
                // acknowledged. The reads wait, and the next commit calls this again.
                let may_ask =
                    lead.is_commit_current(self.commit) || injected::reads_before_own_commit(self);
                if may_ask && self.reads.begin(self.commit) {
                    self.send_round(ctx);
                    // A sole voter is its own quorum, and gets no reply to trigger this.
                    self.confirm_reads(ctx);
                }
            }
            (_, Some(leader)) => {
                if self.reads.begin(Index(0)) {
                    let context = self.reads.request_id();
                    self.send(leader, Message::ReadIndex { term: self.term, context }, ctx);
                }
            }
            (_, None) => {}
        }
    }

    /// Sends the newest round to the voters, in a heartbeat. A learner's reply would not count.
    fn send_round(&mut self, ctx: &mut StepContext<'_>) {
        if self.quorum.is_sole_voter(self.config.id) {
            return;
        }
        let voters = self.quorum.clone();
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in lead.peers.iter_mut().filter(|peer| voters.contains(peer.node)) {
            replicator.heartbeat(peer, false, ctx);
        }
    }

    /// Grants the reads of the rounds that a quorum, including the leader, has acknowledged.
    pub(crate) fn confirm_reads(&mut self, ctx: &mut StepContext<'_>) {
        let id = self.config.id;
        let asked = self.reads.asked;
        let State::Leader(lead) = &self.state else { return };
        if self.reads.answered == asked {
            return;
        }
        let acked = |node| {
            if node == id { asked } else { lead.peer(node).map_or(0, |peer| peer.round_acked) }
        };
        // As in the commit rule, with rounds in place of indices. A voter that replied in this term
        // had not yet voted in a later one, so no later leader existed when the round began.
        let confirmed = self.quorum.reached(|node| Index(acked(node))).0;
        let confirmed = injected::wrong_confirmed_round(self).unwrap_or(confirmed);
        debug_assert!(
            confirmed <= asked || injected::is_on(&self.config),
            "validation rejects replies to rounds that have not begun"
        );
        if confirmed <= self.reads.answered {
            return;
        }
        self.reads.answered = confirmed;
        while let Some(read) = self.reads.pop_upto(confirmed) {
            self.answer(read, Some(read.index), ctx);
        }
        self.ask_round(ctx);
    }

    /// Drops reads that timed out, and retries a follower's requests that are presumed lost.
    pub(crate) fn expire_reads(&mut self, ctx: &mut StepContext<'_>) {
        if injected::skips_read_expiry(self) {
            return;
        }
        let timeout_ns = self.config.election_timeout_ns;
        let expiry_ns = read_timeout_ns(timeout_ns);
        let expiry_ns = injected::wrong_read_timeout(self).unwrap_or(expiry_ns);
        while let Some(read) = self.reads.pop_older(ctx.now, expiry_ns) {
            self.answer(read, None, ctx);
        }
        let leader = self.leader.filter(|leader| *leader != self.config.id);
        if let Some(leader) = leader
            && self.reads.presume_lost(ctx.now, timeout_ns)
        {
            let context = self.reads.next_retry_id();
            self.send(leader, Message::ReadIndex { term: self.term, context }, ctx);
        }
        self.ask_round(ctx);
    }

    /// Drops all reads after a leader change. Forwarded reads get no reply: their members detect
    /// the change themselves.
    pub(crate) fn drop_reads(&mut self, ctx: &mut StepContext<'_>) {
        let own = self.reads.queue.drain(..).filter(|read| read.from.is_none());
        if !injected::skips_dropped_reads(&self.config) {
            ctx.out.reads_dropped.extend(own.map(|read| read.context));
        }
        self.reads.answered = self.reads.asked;
    }

    /// Grants a read at `index`, or drops it if there is none.
    fn answer(&self, read: Read, index: Option<Index>, ctx: &mut StepContext<'_>) {
        let context = read.context;
        match (read.from, index) {
            (Some(from), index) => {
                self.send(from, Message::ReadIndexReply { term: self.term, context, index }, ctx);
            }
            (None, Some(index)) => ctx.out.reads.push(ReadGrant { context, index }),
            (None, None) => ctx.out.reads_dropped.push(context),
        }
    }
}

/// The read timeout for a given election timeout, both in nanoseconds.
pub(crate) fn read_timeout_ns(timeout_ns: u64) -> u64 {
    timeout_ns.saturating_mul(READ_ELECTIONS_MAX)
}
