//! Matches committed entries with the clients of this process that wait for them.
//!
//! This is step 2 of "One write" in `ARCHITECTURE.md`. A proposal's log index is not known when it
//! is made: it may be forwarded, or sent again under another leader. So [`Pending::open_with`]
//! wraps the command in an [`Envelope`] with this node's id and a sequence number, and keeps the
//! waiter under that number. The [`Replica`](crate::Replica) then queues the proposal for the Raft
//! loop. Every member applies the entry, and only the one that the envelope names has a client to
//! answer.
//!
//! A waiter is answered once, by the first of these that removes it:
//!
//! | Cause | Thread | Method |
//! |---|---|---|
//! | the entry is applied | the apply loop's | [`Pending::answer`] |
//! | it is refused or times out | the proposer's or the Raft loop's | [`Unanswered::fail`] |
//! | the state machine stalls | the Raft loop's | [`Unanswered::expire`] |
//! | the group or the process ends | any | [`Unanswered::stop`] |
//!
//! Waiters are answered outside the lock, because a waiter may be a callback that proposes again.
//!
//! The sequence number only routes the reply. It does not filter a client's retries, as the
//! sessions of the Raft thesis do (section 6.3): after a timeout, the command may still be applied.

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

    /// The time at which the oldest pending proposal was made.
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
    /// The next sequence number.
    next: AtomicU64,
    waiting: Mutex<Waiting<R, H>>,
}

impl<R, H> fmt::Debug for Pending<R, H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("waiting", &self.len()).finish_non_exhaustive()
    }
}

/// A hasher of sequence numbers. They are consecutive and no client chooses them, so one
/// multiplication spreads them well enough.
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

/// The state behind the lock of [`Pending`].
struct Waiting<R, H> {
    waiters: HashMap<u64, Open<R, H>, BuildHasherDefault<SequenceHasher>>,
    /// The sequence number and time of each proposal, oldest first. The first one is always still
    /// pending; later ones may have their answer.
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
        let replaced = self.waiters.insert(sequence, waiter);
        debug_assert!(replaced.is_none(), "two pending proposals have one sequence number");
        self.since.push_back((sequence, now));
    }

    /// Cuts an empty buffer for `bytes` off the shared one, which saves a small proposal an
    /// allocation.
    fn take_shared_buffer(&mut self, bytes: usize) -> BytesMut {
        debug_assert!(bytes <= SHARED_BUFFER_BYTES, "a proposal is larger than a shared buffer");
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(SHARED_BUFFER_BYTES);
        }
        let rest = self.buffer.split_off(bytes);
        std::mem::replace(&mut self.buffer, rest)
    }

    fn remove(&mut self, sequence: u64) -> Option<Open<R, H>> {
        let waiter = self.waiters.remove(&sequence);
        // Answers can come out of order. Their times are dropped when they reach the front, which
        // avoids a search and lets `expire` rely on the first one.
        while self.since.front().is_some_and(|(first, _)| !self.waiters.contains_key(first)) {
            self.since.pop_front();
        }
        waiter
    }
}

impl<R, H> Pending<R, H> {
    /// Creates an empty set whose sequence numbers begin at `first`. That must be random: entries
    /// from before a restart are applied again, and one with the same number would give its result
    /// to a new client.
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

    /// As [`Pending::open`], for a command of `command_bytes` that `write` appends to the envelope.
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
        // `stop` takes the same lock, so no waiter can be registered after it and wait for ever.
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
        let room = (bytes <= SHARED_PROPOSAL_BYTES_MAX).then(|| waiting.take_shared_buffer(bytes));
        drop(waiting);
        // The command is encoded outside the lock, which the apply loop needs for its answers.
        let mut sealed = room.unwrap_or_else(|| BytesMut::with_capacity(bytes));
        Envelope::begin(self.me, sequence, &mut sealed);
        write(&mut sealed);
        Some(Proposal { sequence, payload: sealed.freeze(), scope })
    }

    /// Reads the value held for a proposal; `None` if the proposal is not pending or holds nothing.
    pub fn held<T>(&self, sequence: u64, look: impl FnOnce(&H) -> T) -> Option<T> {
        self.waiting.lock().waiters.get(&sequence)?.1.as_ref().map(look)
    }

    /// The number of pending proposals.
    pub fn len(&self) -> usize {
        self.waiting.lock().waiters.len()
    }

    /// Whether no proposal is pending.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of waiters that are tasks. The others are callbacks of the process itself.
    pub fn tasks(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting.waiters.values().filter(|(waiter, _)| matches!(waiter, Waiter::Task(_))).count()
    }

    /// Delivers many answers of the state machine, and takes the lock once. An answer without a
    /// waiter, such as one that has timed out, is dropped.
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
        // The first cause stays, if the group is stopped twice.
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
