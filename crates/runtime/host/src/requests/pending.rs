//! This process's unanswered proposals to one group, by sequence number.
//!
//! The node fails proposals that it cannot get into the log in time. The state machine answers
//! committed ones; if it stalls, the Raft loop times them out here.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    hash::{BuildHasherDefault, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use quorate_node::{ENVELOPE_BYTES, Envelope, Proposal, ProposeError, Scope};
use quorate_raft::{Mono, NodeId};

use super::Waiter;
use crate::{Error, oneshot::WakeBatch};

/// Small proposals share buffers of this size. A group drops its entries in order, so they pin
/// little memory beyond their own.
const SHARED_BUFFER_BYTES: usize = 8 << 10;
/// The largest proposal in a shared buffer, in bytes.
const SHARED_PROPOSAL_BYTES_MAX: usize = 1 << 10;

/// The part of [`Pending`] with which the Raft loop fails proposals that the state machine does not
/// answer.
pub trait Unanswered: fmt::Debug + Send + Sync {
    /// Fails one proposal.
    fn fail(&self, sequence: u64, error: Error, batch: &mut WakeBatch);

    /// When the oldest pending proposal was made.
    fn oldest(&self) -> Option<Mono>;

    /// Times out the proposals made at or before `limit`. Their outcome is unknown.
    fn expire(&self, limit: Mono, batch: &mut WakeBatch);

    /// Fails all current and future proposals with `error`, because the process or the group has
    /// ended.
    fn stop(&self, error: Error);
}

/// The waiter of a proposal, and a value that is held until the answer, such as a share of a memory
/// budget.
pub type Open<R, H> = (Waiter<R>, Option<H>);

/// This process's unanswered proposals to one group. `R` is the state machine's answer, and `H` is
/// held until then.
pub struct Pending<R, H = ()> {
    me: NodeId,
    next: AtomicU64,
    waiting: Mutex<Waiting<R, H>>,
}

impl<R, H> fmt::Debug for Pending<R, H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("waiting", &self.len()).finish_non_exhaustive()
    }
}

/// The keys are consecutive numbers of this process, so one multiplication spreads them.
#[derive(Default)]
struct SequenceHasher(u64);

impl Hasher for SequenceHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, sequence: u64) {
        self.0 = (self.0 ^ sequence).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct Waiting<R, H> {
    waiters: HashMap<u64, Open<R, H>, BuildHasherDefault<SequenceHasher>>,
    /// When each proposal was made, oldest first. The first one is always still pending.
    since: VecDeque<(u64, Mono)>,
    /// The error for new proposals, once the group has stopped.
    closed: Option<Error>,
    /// The unused rest of the newest shared buffer.
    buffer: BytesMut,
}

impl<R, H> Default for Waiting<R, H> {
    fn default() -> Self {
        Self {
            waiters: HashMap::default(),
            since: VecDeque::new(),
            closed: None,
            buffer: BytesMut::new(),
        }
    }
}

impl<R, H> Waiting<R, H> {
    fn insert(&mut self, sequence: u64, waiter: Open<R, H>, now: Mono) {
        self.waiters.insert(sequence, waiter);
        self.since.push_back((sequence, now));
    }

    /// Room for a small proposal of `bytes`.
    fn shared_room(&mut self, bytes: usize) -> BytesMut {
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(SHARED_BUFFER_BYTES);
        }
        let rest = self.buffer.split_off(bytes);
        std::mem::replace(&mut self.buffer, rest)
    }

    fn remove(&mut self, sequence: u64) -> Option<Open<R, H>> {
        let waiter = self.waiters.remove(&sequence);
        while self.since.front().is_some_and(|(first, _)| !self.waiters.contains_key(first)) {
            self.since.pop_front();
        }
        waiter
    }
}

impl<R, H> Pending<R, H> {
    /// `first` must be random, so that sequence numbers of an earlier run match nothing.
    pub fn new(me: NodeId, first: u64) -> Self {
        Self { me, next: AtomicU64::new(first), waiting: Mutex::default() }
    }

    /// Wraps a command in an envelope with a new sequence number, and registers its waiter. Returns
    /// `None` if the group has stopped; the waiter then has its error.
    pub fn open(
        &self,
        now: Mono,
        command: &[u8],
        scope: Scope,
        waiter: Option<Open<R, H>>,
    ) -> Option<Proposal> {
        self.open_with(now, command.len(), |out| out.put_slice(command), scope, waiter)
    }

    /// The same for a command of `command_bytes` that `write` appends to the envelope.
    pub(crate) fn open_with(
        &self,
        now: Mono,
        command_bytes: usize,
        write: impl FnOnce(&mut BytesMut),
        scope: Scope,
        waiter: Option<Open<R, H>>,
    ) -> Option<Proposal> {
        let sequence = self.next.fetch_add(1, Relaxed);
        let mut waiting = self.waiting.lock();
        if let Some(error) = waiting.closed {
            drop(waiting);
            if let Some((waiter, _held)) = waiter {
                waiter.give(Err(error), &mut WakeBatch::default());
            }
            return None;
        }
        if let Some(waiter) = waiter {
            waiting.insert(sequence, waiter, now);
        }
        let bytes = ENVELOPE_BYTES + command_bytes;
        let room = (bytes <= SHARED_PROPOSAL_BYTES_MAX).then(|| waiting.shared_room(bytes));
        drop(waiting);
        let mut sealed = room.unwrap_or_else(|| BytesMut::with_capacity(bytes));
        Envelope::begin(self.me, sequence, &mut sealed);
        write(&mut sealed);
        Some(Proposal { sequence, payload: sealed.freeze(), scope })
    }

    /// Reads the value held for a proposal; `None` if the proposal is not pending or holds nothing.
    pub fn held<T>(&self, sequence: u64, look: impl FnOnce(&H) -> T) -> Option<T> {
        self.waiting.lock().waiters.get(&sequence)?.1.as_ref().map(look)
    }

    /// How many proposals are pending.
    pub fn len(&self) -> usize {
        self.waiting.lock().waiters.len()
    }

    /// Whether no proposal is pending.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many waiters are tasks; the others are callbacks of the process itself.
    pub fn tasks(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting.waiters.values().filter(|(waiter, _)| matches!(waiter, Waiter::Task(_))).count()
    }

    /// Delivers many answers of the state machine under one lock.
    pub fn answer(&self, answers: impl IntoIterator<Item = (u64, R)>, batch: &mut WakeBatch) {
        let answers = answers.into_iter();
        let mut found = Vec::with_capacity(answers.size_hint().0);
        let mut waiting = self.waiting.lock();
        found.extend(
            answers.filter_map(|(sequence, answer)| Some((waiting.remove(sequence)?, answer))),
        );
        drop(waiting);
        for ((waiter, _held), answer) in found {
            waiter.give(Ok(answer), batch);
        }
    }
}

impl<R: Send, H: Send> Unanswered for Pending<R, H> {
    fn fail(&self, sequence: u64, error: Error, batch: &mut WakeBatch) {
        let waiter = self.waiting.lock().remove(sequence);
        if let Some((waiter, _held)) = waiter {
            waiter.give(Err(error), batch);
        }
    }

    fn oldest(&self) -> Option<Mono> {
        self.waiting.lock().since.front().map(|(_, since)| *since)
    }

    fn expire(&self, limit: Mono, batch: &mut WakeBatch) {
        let mut late = Vec::new();
        let mut waiting = self.waiting.lock();
        while let Some((sequence, _)) = waiting.since.front().filter(|(_, at)| *at <= limit) {
            let sequence = *sequence;
            late.extend(waiting.remove(sequence));
        }
        drop(waiting);
        for (waiter, _held) in late {
            waiter.give(Err(ProposeError::Timeout.into()), batch);
        }
    }

    fn stop(&self, error: Error) {
        let mut waiting = self.waiting.lock();
        let closed = waiting.closed.or(Some(error.for_later()));
        let Waiting { waiters, .. } =
            std::mem::replace(&mut *waiting, Waiting { closed, ..Waiting::default() });
        drop(waiting);
        let mut batch = WakeBatch::default();
        let all: Vec<_> = waiters.into_values().collect();
        for (waiter, _held) in all {
            waiter.give(Err(error), &mut batch);
        }
    }
}
