//! The proposals of this process to one group that wait for their answer, by sequence.
//!
//! The node answers what it could not bring into the log in time. What is committed is the state machine's to answer; where that
//! stands still, the Raft side ends the wait here.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_node::{ENVELOPE_BYTES, Envelope, Proposal, ProposeError, Scope};
use quorate_raft::{Mono, NodeId};

use super::Waiter;
use crate::{Error, oneshot::WakeBatch};

/// Ends the waits for proposals that the state machine does not answer: what the Raft side needs to know of [`Pending`].
pub trait Unanswered: fmt::Debug + Send + Sync {
    /// Ends one wait.
    fn fail(&self, sequence: u64, error: Error, batch: &mut WakeBatch);

    /// When the oldest began to wait.
    fn oldest(&self) -> Option<Mono>;

    /// Ends the wait of those who began it at or before `limit`. What becomes of their proposals is not known.
    fn expire(&self, limit: Mono, batch: &mut WakeBatch);

    /// The process ends, or the group here: everybody who waits hears `error`, and so does whoever comes.
    fn stop(&self, error: Error);
}

/// Who waits for a proposal, and what is held for it until it is answered, such as the room that it takes up.
pub type Open<R, H> = (Waiter<R>, Option<H>);

/// The waiting proposals of this process to one group. `R` is what the state machine answers, `H` what is held meanwhile.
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

struct Waiting<R, H> {
    waiters: HashMap<u64, Open<R, H>>,
    /// When each began to wait, oldest first; the first one still waits.
    since: VecDeque<(u64, Mono)>,
    /// Nobody answers any more: what whoever comes hears.
    closed: Option<Error>,
}

impl<R, H> Default for Waiting<R, H> {
    fn default() -> Self {
        Self { waiters: HashMap::new(), since: VecDeque::new(), closed: None }
    }
}

impl<R, H> Waiting<R, H> {
    fn insert(&mut self, sequence: u64, waiter: Open<R, H>, now: Mono) {
        self.waiters.insert(sequence, waiter);
        self.since.push_back((sequence, now));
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
    /// `first` is drawn at random, so that sequences of an earlier run mean nothing here.
    pub fn new(me: NodeId, first: u64) -> Self {
        Self { me, next: AtomicU64::new(first), waiting: Mutex::default() }
    }

    /// Seals a command under a new sequence, and remembers who waits for it, and what is held until then. `None` if nobody answers
    /// any more: whoever waits has heard so.
    pub fn open(
        &self,
        now: Mono,
        command: &[u8],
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
        drop(waiting);
        Some(Proposal { sequence, payload: self.seal(sequence, command), scope })
    }

    /// Looks at what is held for this one; `None` when nobody waits for it, or nothing is held.
    pub fn held<T>(&self, sequence: u64, look: impl FnOnce(&H) -> T) -> Option<T> {
        self.waiting.lock().waiters.get(&sequence)?.1.as_ref().map(look)
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.waiting.lock().waiters.len()
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many tasks wait; the others are this process's own.
    pub fn tasks(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting.waiters.values().filter(|(waiter, _)| matches!(waiter, Waiter::Task(_))).count()
    }

    /// Gives many answers of the state machine with one lock.
    pub fn answer(&self, answers: impl IntoIterator<Item = (u64, R)>, batch: &mut WakeBatch) {
        let mut waiting = self.waiting.lock();
        let found: Vec<_> = answers
            .into_iter()
            .filter_map(|(sequence, answer)| Some((waiting.remove(sequence)?, answer)))
            .collect();
        drop(waiting);
        for ((waiter, _held), answer) in found {
            waiter.give(Ok(answer), batch);
        }
    }

    fn seal(&self, sequence: u64, command: &[u8]) -> Bytes {
        let mut sealed = BytesMut::with_capacity(ENVELOPE_BYTES + command.len());
        Envelope::begin(self.me, sequence, &mut sealed);
        sealed.put_slice(command);
        sealed.freeze()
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
