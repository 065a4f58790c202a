//! Linearizable reads without a log entry (thesis 6.4): `ReadIndex`, at the leader and, through it, anywhere.
//!
//! The leader notes its commit index and then makes sure that it still leads: a quorum answers something that was sent after the
//! read came in. One such *round* serves all reads that wait for it. A few rounds may be in flight at a time; reads that come
//! in meanwhile wait together for the next. No round begins while the commit index of a new leader may lag behind what its predecessor
//! committed: until it has committed an entry of its own term, unless everything before that was known to be committed. Then there is nothing else
//! that could have been (leader completeness), and reads go on although writes may have to wait, as where leaders hold [leases](crate::lease). A round
//! that is lost is carried again by every later heartbeat and append.
//!
//! A follower, or a learner, asks its leader, in the same way: few requests in flight, many reads in each. Its requests carry
//! numbers that it never uses twice, from a random start, not the driver's: so a late answer to an older request, even to one of
//! before a restart, never serves a newer read with an older index (etcd-io/raft#397).
//!
//! An answer counts for every read that came in before its request left, however many requests left since. On a slow link an
//! answer may take two round trips, longer than an election timeout: a follower that has waited so long takes the request for
//! lost and may send another one, but the answer to the first still counts.
//!
//! A read that can't be answered is reported, never kept: when the leader changes or steps down, and after
//! [`READ_ELECTIONS_MAX`] election timeouts.
//!
//! Invariants: rounds in the queue never fall, and none is above `asked + 1`; `answered <= asked`.
//! A leader that holds a [lease](crate::lease) answers at once.

use std::collections::VecDeque;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Index, Message, Mono, Mutant, NodeId, ReadContext, ReadGrant, Role, Verdict};

/// How many rounds, or requests to a leader, may be in flight. One would make a read wait for nearly two rounds when many come
/// in; each more costs a message per peer.
pub(crate) const ROUNDS_MAX: u64 = 4;

/// After how many election timeouts a read is given up. The answer to a follower takes two round trips; settings under which
/// that is longer can't keep a leader.
pub(crate) const READ_ELECTIONS_MAX: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    pub(crate) context: ReadContext,
    /// The member that asked, if it is another one.
    pub(crate) from: Option<NodeId>,
    pub(crate) round: u64,
    /// Leader only: known once the round has begun.
    pub(crate) index: Index,
    pub(crate) since: Mono,
}

/// The reads in flight, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct Reads {
    pub(crate) queue: VecDeque<Read>,
    /// The newest round begun, or request sent. Never falls.
    pub(crate) asked: u64,
    /// No round up to here is in flight: it was answered, given up, or, at a follower, taken for lost.
    pub(crate) answered: u64,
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

    /// Begins a round for nobody, where nobody waits.
    pub(crate) fn skip_round(&mut self) {
        self.asked += 1;
        self.answered = self.asked;
    }

    /// Whether nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// When the oldest read is given up, or, at a follower, the oldest request in flight is taken for lost.
    pub(crate) fn due(&self, timeout_ns: u64, follows: bool) -> Option<Mono> {
        let oldest = self.queue.front()?;
        let given_up = oldest.since.after(give_up_ns(timeout_ns));
        let request = self.oldest_under_way().filter(|_| follows);
        let lost = request.map(|read| read.since.after(timeout_ns));
        Some(lost.map_or(given_up, |lost| lost.min(given_up)))
    }

    /// The oldest read of the oldest round in flight.
    fn oldest_under_way(&self) -> Option<&Read> {
        let first = self.queue.partition_point(|read| read.round <= self.answered);
        self.queue.get(first).filter(|read| read.round <= self.asked)
    }

    /// Requests that have waited for `age_ns` make room for others. Their reads stay: an answer may still come. Whether they are to be
    /// asked for again, since no request that would serve them is under way or about to leave.
    fn take_for_lost(&mut self, now: Mono, age_ns: u64) -> bool {
        let answered = self.answered;
        while let Some(read) =
            self.oldest_under_way().filter(|read| read.since.after(age_ns) <= now)
        {
            self.answered = read.round;
        }
        let none_follows = self.queue.back().is_some_and(|read| read.round <= self.asked);
        self.answered > answered && self.answered == self.asked && none_follows
    }

    /// The number of a further request for reads whose own were lost. It takes no room: nobody waits to see whether it is lost, too.
    fn ask_again(&mut self) -> ReadContext {
        self.asked += 1;
        self.answered = self.asked;
        self.number()
    }

    fn push(&mut self, context: ReadContext, from: Option<NodeId>, since: Mono) {
        let round = self.asked + 1;
        self.queue.push_back(Read { context, from, round, index: Index(0), since });
    }

    /// Begins a round at `index` for the reads that wait for one. Says whether there was anything to begin.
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

    /// The oldest read, if it is of a round up to `round`.
    fn pop_upto(&mut self, round: u64) -> Option<Read> {
        let read = self.queue.front().filter(|read| read.round <= round).copied()?;
        self.queue.pop_front();
        Some(read)
    }

    /// The oldest read, if it has waited for `age_ns`. A round that nobody waits for any more counts as answered.
    fn pop_older(&mut self, now: Mono, age_ns: u64) -> Option<Read> {
        let read = self.queue.front().filter(|read| read.since.after(age_ns) <= now).copied()?;
        self.queue.pop_front();
        if self.queue.front().is_none_or(|next| next.round > read.round) {
            self.answered = self.answered.max(read.round.min(self.asked));
        }
        Some(read)
    }

    /// The request's number on the wire.
    fn number(&self) -> ReadContext {
        ReadContext(self.salt.wrapping_add(self.asked))
    }

    /// Which request a number on the wire belongs to, if any that was sent.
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
    /// A read of this member's driver.
    pub(crate) fn on_read(&mut self, context: ReadContext, ctx: &mut StepContext<'_>) -> Verdict {
        if self.leader.is_none() || self.reads.queue.len() >= self.config.reads_max {
            ctx.out.reads_dropped.push(context);
            return Verdict::Ok;
        }
        self.take_read(context, None, ctx);
        Verdict::Ok
    }

    fn take_read(&mut self, context: ReadContext, from: Option<NodeId>, ctx: &mut StepContext<'_>) {
        if self.holds_lease(ctx.now) {
            let (round, index) = (0, self.commit);
            self.answer(Read { context, from, round, index, since: ctx.now }, Some(index), ctx);
        } else {
            self.rouse(ctx.now);
            self.reads.push(context, from, ctx.now);
            self.ask_round(ctx);
        }
        self.renew_lease(ctx);
    }

    /// A read that another member asks for.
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
        self.take_read(context, Some(from), ctx);
        Verdict::Ok
    }

    pub(crate) fn on_read_index_reply(
        &mut self,
        context: ReadContext,
        index: Option<Index>,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        let late = self.config.has(Mutant::LateReadIndexCounts).then_some(self.reads.asked);
        let Some(request) = late.or_else(|| self.reads.request_of(context)) else {
            return Verdict::Stale;
        };
        let is_news = request > self.reads.answered;
        self.reads.answered = self.reads.answered.max(request);
        let mut verdict = if is_news { Verdict::Ok } else { Verdict::Stale };
        while let Some(read) = self.reads.pop_upto(request) {
            self.answer(read, index, ctx);
            verdict = Verdict::Ok;
        }
        self.ask_round(ctx);
        verdict
    }

    /// Begins a round, or asks the leader, if reads wait for it and not too much is in flight.
    pub(crate) fn ask_round(&mut self, ctx: &mut StepContext<'_>) {
        match (&self.state, self.leader) {
            (State::Leader(lead), _) => {
                let knows_all = lead.knows_all(self.commit);
                let may_ask = knows_all || self.config.has(Mutant::ReadBeforeTermCommit);
                if may_ask && self.reads.begin(self.commit) {
                    self.send_round(ctx);
                    self.confirm_reads(ctx);
                }
            }
            (_, Some(leader)) => {
                if self.reads.begin(Index(0)) {
                    let context = self.reads.number();
                    self.send(leader, Message::ReadIndex { term: self.term, context }, ctx);
                }
            }
            (_, None) => {}
        }
    }

    fn send_round(&mut self, ctx: &mut StepContext<'_>) {
        if self.quorum.is_lone(self.config.id) {
            return;
        }
        let voters = self.quorum.clone();
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in lead.peers.iter_mut().filter(|peer| voters.contains(peer.node)) {
            replicator.heartbeat(peer, false, ctx);
        }
    }

    /// A leader looks which rounds a quorum, itself included, has answered.
    pub(crate) fn confirm_reads(&mut self, ctx: &mut StepContext<'_>) {
        let (id, asked) = (self.config.id, self.reads.asked);
        let State::Leader(lead) = &self.state else { return };
        if self.reads.answered == asked {
            return;
        }
        let acked = |node| {
            if node == id { asked } else { lead.peer(node).map_or(0, |peer| peer.round_acked) }
        };
        let mut confirmed = self.quorum.reached(|node| Index(acked(node))).0;
        if self.config.has(Mutant::ReadWithoutQuorum) {
            confirmed = asked;
        }
        if confirmed <= self.reads.answered {
            return;
        }
        self.reads.answered = confirmed;
        while let Some(read) = self.reads.pop_upto(confirmed) {
            self.answer(read, Some(read.index), ctx);
        }
        self.ask_round(ctx);
    }

    /// Reads that waited for too long are given up, and a follower's requests that did are taken for lost.
    pub(crate) fn expire_reads(&mut self, ctx: &mut StepContext<'_>) {
        if self.config.has(Mutant::ReadsNotExpired) {
            return;
        }
        let timeout_ns = self.config.election_timeout_ns;
        let expiry_ns = if self.config.has(Mutant::ReadsExpireEarly) {
            timeout_ns
        } else {
            give_up_ns(timeout_ns)
        };
        while let Some(read) = self.reads.pop_older(ctx.now, expiry_ns) {
            self.answer(read, None, ctx);
        }
        let leader = self.leader.filter(|leader| *leader != self.config.id);
        if let Some(leader) = leader
            && self.reads.take_for_lost(ctx.now, timeout_ns)
        {
            let context = self.reads.ask_again();
            self.send(leader, Message::ReadIndex { term: self.term, context }, ctx);
        }
        self.ask_round(ctx);
    }

    /// Whoever could have answered is the leader no more. Other members find that out themselves.
    pub(crate) fn drop_reads(&mut self, ctx: &mut StepContext<'_>) {
        let told = !self.config.has(Mutant::ReadsNotDropped);
        let own = self.reads.queue.drain(..).filter(|read| read.from.is_none() && told);
        ctx.out.reads_dropped.extend(own.map(|read| read.context));
        self.reads.answered = self.reads.asked;
    }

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

/// How long a read may wait, given the election timeout; both in nanoseconds.
pub(crate) fn give_up_ns(timeout_ns: u64) -> u64 {
    timeout_ns.saturating_mul(READ_ELECTIONS_MAX)
}
