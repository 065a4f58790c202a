//! Durability tokens: which part of the state is on disk, and which write a message must wait for.
//!
//! In the paper a server writes its term, vote and log before it replies (figure 2; thesis 3.8).
//! This core never waits for the disk. It changes its state in memory, gives the write a *token*,
//! and goes on to the next event. The driver reports the token when the write is durable, and until
//! then holds back the messages that name it. Peers thus see what the paper prescribes, while many
//! steps can share one sync.
//!
//! | Action | Waits until this is durable |
//! |---|---|
//! | sending any message | the current term and vote |
//! | acknowledging an index | also the log up to that index |
//! | counting the leader's own copy, or emitting an entry | the log up to that entry |
//!
//! One step issues at most one token. Tokens complete in order, so a token also covers all earlier
//! writes.
//!
//! Invariants:
//! - Tokens in `pending` rise and lie in `(done, issued]`.
//! - Each pending write names the index up to which the *current* log is durable once that write
//!   is. A truncation lowers these indices; [`Durability::forget_from`] says why.

use std::collections::VecDeque;

use crate::{Index, IoToken, Mono};

/// A write that was requested and is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub(crate) token: IoToken,
    /// The log is durable up to this index once the write is.
    pub(crate) upto: Index,
    /// The time of the request, for detecting a stalled disk.
    pub(crate) since: Mono,
}

/// The state of completed and pending writes.
#[derive(Clone, Debug)]
pub(crate) struct Durability {
    /// The newest token issued.
    pub(crate) issued: IoToken,
    /// The newest token that the driver has reported as durable.
    pub(crate) done: IoToken,
    /// The index up to which the log is durable.
    pub(crate) durable: Index,
    /// The token of the newest write of the term or vote.
    pub(crate) hard_state: IoToken,
    /// The current step has issued a token.
    pub(crate) staged: bool,
    /// The pending writes, oldest first.
    pub(crate) pending: VecDeque<Pending>,
}

impl Durability {
    /// Starts with a log that is durable up to `durable` and no pending writes.
    pub(crate) fn new(durable: Index) -> Self {
        let none = IoToken(0);
        Self {
            issued: none,
            done: none,
            durable,
            hard_state: none,
            staged: false,
            pending: VecDeque::new(),
        }
    }

    /// The index up to which the log is durable.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// The token of this step's write; issued at the first call in a step.
    pub(crate) fn stage(&mut self, now: Mono) -> IoToken {
        if !self.staged {
            self.staged = true;
            self.issued = IoToken(self.issued.0 + 1);
            // A write without entries covers as much of the log as the write before it.
            let upto = self.pending.back().map_or(self.durable, |pending| pending.upto);
            self.pending.push_back(Pending { token: self.issued, upto, since: now });
        }
        self.issued
    }

    /// Marks this step's write as containing the term or vote.
    pub(crate) fn stage_hard_state(&mut self, now: Mono) {
        self.hard_state = self.stage(now);
    }

    /// Marks this step's write as making the log durable up to `upto`.
    pub(crate) fn stage_entries(&mut self, now: Mono, upto: Index) {
        self.stage(now);
        if let Some(pending) = self.pending.back_mut() {
            pending.upto = upto;
        }
    }

    /// Discounts completed and pending writes from `first` on, because those entries were replaced.
    ///
    /// Suppose that entry 5 is being written when a new leader replaces it. When the first write
    /// completes, the disk holds the old entry 5. If that counted, the follower could acknowledge
    /// the new one and lose it in a crash. Comparing terms would not do either: a third leader may
    /// restore the old entry while the write that erases it is still pending (the ABA race in etcd
    /// raft's `async_storage_writes_append_aba_race`).
    pub(crate) fn forget_from(&mut self, first: Index) {
        let end = first.previous();
        self.durable = self.durable.min(end);
        for pending in &mut self.pending {
            pending.upto = pending.upto.min(end);
        }
    }

    /// Ends the step and returns the token of its write, if any.
    pub(crate) fn take_staged(&mut self) -> Option<IoToken> {
        std::mem::take(&mut self.staged).then_some(self.issued)
    }

    /// Marks all writes up to `token` as durable. Returns whether that changed anything, or `None`
    /// if the token was never issued.
    pub(crate) fn complete(&mut self, token: IoToken) -> Option<bool> {
        debug_assert!(!self.staged, "no write is staged when a step begins");
        if token > self.issued {
            return None;
        }
        if token <= self.done {
            return Some(false);
        }
        while let Some(pending) = self.pending.front().filter(|pending| pending.token <= token) {
            self.durable = self.durable.max(pending.upto);
            self.pending.pop_front();
        }
        self.done = token;
        Some(true)
    }

    /// The token that any message of the current term must wait for.
    pub(crate) fn after_hard_state(&self) -> Option<IoToken> {
        (self.hard_state > self.done).then_some(self.hard_state)
    }

    /// The token that an acknowledgement of `index` must wait for.
    pub(crate) fn after_entry(&self, index: Index) -> Option<IoToken> {
        let entries = if index <= self.durable {
            None
        } else {
            self.pending.iter().find(|pending| pending.upto >= index).map(|pending| pending.token)
        };
        entries.max(self.after_hard_state())
    }

    /// The start time of the oldest pending write.
    pub(crate) fn oldest_since(&self) -> Option<Mono> {
        self.pending.front().map(|pending| pending.since)
    }

    /// Whether the fields agree with each other and with a log that ends at `last`.
    pub(crate) fn is_consistent(&self, last: Index) -> bool {
        let tokens = self.pending.iter().map(|pending| pending.token);
        let rises = tokens.clone().zip(tokens.clone().skip(1)).all(|(one, next)| one < next);
        let bounded = tokens.clone().all(|token| token > self.done && token <= self.issued);
        let within =
            self.durable <= last && self.pending.iter().all(|pending| pending.upto <= last);
        rises && bounded && within && self.hard_state <= self.issued
    }

    /// Whether every entry up to `last` is durable or in a pending write.
    pub(crate) fn covers(&self, last: Index) -> bool {
        self.durable >= last || self.pending.iter().any(|pending| pending.upto >= last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(0);

    fn write(durability: &mut Durability, upto: u64) -> IoToken {
        durability.stage_entries(NOW, Index(upto));
        durability.take_staged().unwrap()
    }

    /// Term A writes 5, term B replaces it, term A' replaces that: the first completion must not
    /// cover the third entry.
    #[test]
    fn late_completion_does_not_cover_replaced_entries() {
        let mut durability = Durability::new(Index(4));
        let first = write(&mut durability, 5);
        durability.forget_from(Index(5));
        let second = write(&mut durability, 5);
        durability.forget_from(Index(5));
        let third = write(&mut durability, 5);
        assert_eq!(durability.complete(first), Some(true));
        assert_eq!(durability.durable(), Index(4));
        assert_eq!(durability.after_entry(Index(5)), Some(third));
        assert_eq!(durability.complete(second), Some(true));
        assert_eq!(durability.durable(), Index(4));
        assert_eq!(durability.complete(third), Some(true));
        assert_eq!(durability.durable(), Index(5));
    }

    #[test]
    fn a_token_stands_for_all_earlier_ones() {
        let mut durability = Durability::new(Index(0));
        let first = write(&mut durability, 3);
        let second = write(&mut durability, 7);
        assert_eq!(durability.after_entry(Index(2)), Some(first));
        assert_eq!(durability.after_entry(Index(4)), Some(second));
        assert_eq!(durability.complete(second), Some(true));
        assert_eq!(durability.complete(first), Some(false));
        assert_eq!(durability.durable(), Index(7));
        assert_eq!(durability.oldest_since(), None);
    }

    #[test]
    fn a_token_never_issued_changes_nothing() {
        let mut durability = Durability::new(Index(0));
        assert_eq!(durability.complete(IoToken(1)), None);
        let token = write(&mut durability, 1);
        assert_eq!(durability.complete(IoToken(token.0 + 1)), None);
        assert_eq!(durability.durable(), Index(0));
    }

    #[test]
    fn one_step_has_one_token() {
        let mut durability = Durability::new(Index(0));
        durability.stage_hard_state(NOW);
        durability.stage_entries(NOW, Index(1));
        let token = durability.take_staged();
        assert_eq!(token, Some(IoToken(1)));
        assert_eq!(durability.after_hard_state(), token);
        assert_eq!(durability.take_staged(), None);
    }
}
