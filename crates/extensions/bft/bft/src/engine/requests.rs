//! A request's way to the leader: queued, sealed in a signed batch, and sent until it commits.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_probe::rare;

use super::Engine;
use crate::{
    Crypto, Error, Member, MemberId, ORIGIN_BATCHES_MAX, QUEUE_BYTES_MAX, REQUEST_BYTES_MAX,
    Refusal,
    config::sorted_members,
    ledger::withdrawal,
    limits::CHUNK_BYTES,
    protocol::{BatchNumber, Block, Message, SignedBatch, block::Body, codec::Checked},
};

/// The size charged for a queued request beyond its length, so that empty ones are bounded too.
const REQUEST_OVERHEAD_BYTES: usize = 32;

/// This member's own requests.
#[derive(Debug, Clone)]
pub(super) struct Outbox {
    queue: VecDeque<Bytes>,
    pub(super) queued_bytes: usize,
    /// An approval that is in no batch yet, and its epoch.
    approval: Option<(u64, Vec<Member>)>,
    /// The epoch of the last withdrawal, unless an approval has followed it.
    withdrawn_in: Option<u64>,
    /// Sealed and not executed, in order.
    sealed: VecDeque<SignedBatch>,
    /// The last batch sealed.
    last: BatchNumber,
    /// The last batch seen in a block of this view.
    proposed: BatchNumber,
}

impl Outbox {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            approval: None,
            withdrawn_in: None,
            sealed: VecDeque::new(),
            last: BatchNumber { incarnation, sequence: 0 },
            proposed: BatchNumber::default(),
        }
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.last.incarnation
    }

    pub(super) fn note_proposed(&mut self, id: MemberId, block: &Block) {
        let own = block.batches.iter().filter(|batch| batch.origin == id);
        self.proposed = own.map(|batch| batch.number).fold(self.proposed, Ord::max);
    }

    pub(super) fn drop_executed(&mut self, executed: BatchNumber) {
        self.sealed.retain(|batch| batch.number > executed);
    }

    fn unproposed(&self) -> impl Iterator<Item = &SignedBatch> {
        self.sealed.iter().filter(|batch| batch.number > self.proposed)
    }

    fn next_body(&mut self, requests_max: usize) -> Option<Body> {
        if let Some((epoch, members)) = self.approval.take() {
            return Some(Body::Approval { epoch, members });
        }
        let mut requests = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES - REQUEST_OVERHEAD_BYTES && requests.len() < requests_max {
            let Some(request) = self.queue.pop_front() else { break };
            bytes += charge(&request);
            requests.push(request);
        }
        rare!("requests exceed a batch", !self.queue.is_empty());
        self.queued_bytes -= bytes;
        (!requests.is_empty()).then_some(Body::Requests(requests))
    }
}

fn charge(request: &Bytes) -> usize {
    request.len() + REQUEST_OVERHEAD_BYTES
}

impl<C: Crypto> Engine<C> {
    pub(super) fn on_submit(&mut self, requests: Vec<Bytes>) -> Result<(), Error> {
        if !self.is_member() {
            return Err(Error::NotMember);
        }
        if let Some(large) = requests.iter().find(|request| request.len() > REQUEST_BYTES_MAX) {
            return Err(Error::RequestTooLarge { bytes: large.len() });
        }
        let queued_bytes = self.outbox.queued_bytes + requests.iter().map(charge).sum::<usize>();
        if queued_bytes > QUEUE_BYTES_MAX {
            return Err(Error::QueueFull);
        }
        self.outbox.queued_bytes = queued_bytes;
        self.outbox.queue.extend(requests);
        Ok(())
    }

    pub(super) fn on_approve(&mut self, members: Vec<Member>) -> Result<(), Error> {
        let members = sorted_members(members)?;
        if !self.is_member() {
            return Err(Error::NotMember);
        }
        if !self.ledger.may_turn() {
            return Err(Error::Members("they have changed 1,023 times, which is the limit"));
        }
        self.outbox.approval = Some((self.ledger.epoch, members));
        self.outbox.withdrawn_in = None;
        Ok(())
    }

    pub(super) fn on_withdraw(&mut self) {
        if self.is_member() {
            self.outbox.approval = Some((self.ledger.epoch, withdrawal(self.config.id)));
        }
        self.outbox.withdrawn_in = Some(self.ledger.epoch);
    }

    /// Whether [`crate::Event::Withdraw`] was given in this epoch and incarnation, and no approval
    /// since.
    pub fn has_withdrawn(&self) -> bool {
        self.outbox.withdrawn_in == Some(self.ledger.epoch)
    }

    /// Whether the committed blocks show that a quorum has withdrawn. No list can then get a quorum
    /// unless an honest member approves it after its withdrawal.
    pub fn quorum_has_withdrawn(&self) -> bool {
        self.ledger.quorum_has_withdrawn(&self.signer)
    }

    /// Seals the next batch, if there is one and room for it.
    pub(super) fn seal_batch(&mut self) -> Option<SignedBatch> {
        // Half of the pool's room, so that a leader that has committed less still has some.
        if self.outbox.sealed.len() >= ORIGIN_BATCHES_MAX / 2 {
            rare!("origin has too many open batches");
            return None;
        }
        let body = self.outbox.next_body(self.config.batch_requests_max)?;
        self.outbox.last.sequence += 1;
        let batch = SignedBatch::new(&self.signer, self.config.id, self.outbox.last, &body);
        self.outbox.sealed.push_back(batch.clone());
        self.pool(batch.clone());
        Some(batch)
    }

    /// A follower sends a few batches for each block, so their size grows with the load. The
    /// leader seals its own when it proposes.
    pub(super) fn forward_requests(&mut self) {
        let leader = self.leader();
        while leader != self.config.id
            && self.is_member()
            && (self.outbox.unproposed().count() < self.config.batches_ahead
                || self.outbox.queued_bytes >= CHUNK_BYTES)
        {
            let Some(batch) = self.seal_batch() else { break };
            self.send(leader, &Message::Batch { batch });
        }
    }

    /// Signs the batches that wait for a new epoch, whose nonce may differ.
    pub(super) fn sign_batches_again(&mut self) {
        for batch in &mut self.outbox.sealed {
            batch.sign(&self.signer);
        }
    }

    /// Sends this member's batches to a new leader.
    pub(super) fn resend_batches(&mut self) {
        self.outbox.proposed = BatchNumber::default();
        self.resend_unproposed();
    }

    /// A batch that waits goes from its origin to all members, and from each of them to the leader.
    /// So the leader has it before any of them complains, also if the origin lies.
    pub(super) fn relay_overdue(&mut self) {
        let overdue = self.epoch.pool.overdue(self.now.mono_ms, self.config.heartbeat_ms);
        for batch in overdue.cloned().collect::<Vec<_>>() {
            let is_own = batch.origin == self.config.id;
            let which = (batch.number, self.view());
            let relayed = self.epoch.relayed.get(&batch.origin);
            if relayed.is_some_and(|(last, at_ms)| *last == which && self.now.mono_ms < *at_ms) {
                continue;
            }
            let others = self.outbox.unproposed().filter(|_| is_own).map(SignedBatch::bytes);
            let at_ms = self.repeat_at_ms(batch.bytes().max(others.sum()));
            self.epoch.relayed.insert(batch.origin, (which, at_ms));
            if is_own {
                self.broadcast(&Message::Batch { batch });
                self.resend_unproposed();
            } else {
                self.send(self.leader(), &Message::Batch { batch });
            }
        }
    }

    pub(super) fn on_batch(&mut self, batch: SignedBatch) -> Checked {
        Refusal::Replayed.unless(batch.number > self.ledger.last_executed(batch.origin))?;
        if self.epoch.pool.get(batch.origin, batch.number).is_some() {
            return Ok(());
        }
        batch.verify(&self.signer, &self.ledger.members)?;
        Refusal::Flood.unless(self.pool(batch))
    }

    fn resend_unproposed(&mut self) {
        if !self.is_member() {
            return;
        }
        for batch in self.outbox.unproposed().cloned().collect::<Vec<_>>() {
            self.pool(batch.clone());
            self.send(self.leader(), &Message::Batch { batch });
        }
    }

    fn pool(&mut self, batch: SignedBatch) -> bool {
        let executed = self.ledger.last_executed(batch.origin);
        self.epoch.pool.insert(batch, executed, self.now.mono_ms)
    }
}
