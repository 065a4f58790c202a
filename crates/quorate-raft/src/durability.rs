//! Tracks which entries and hard state are durable, and which tokens cover the rest.
//!
//! One step issues at most one token. Tokens complete in order, so a token also covers all earlier
//! writes.
//!
//! Invariants
//! - tokens in `pending` rise and lie in `(done, issued]`.
//! - each pending write names the index up to which the log *as it is now* is durable once the
//!   write is. A truncation lowers those numbers, so that a late completion never covers entries
//!   that were replaced meanwhile (the ABA case in etcd raft's
//!   `async_storage_writes_append_aba_race`).

use std::collections::VecDeque;

use crate::{Index, IoToken, Mono};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub(crate) token: IoToken,
    pub(crate) upto: Index,
    pub(crate) since: Mono,
}

/// The state of completed and pending writes.
#[derive(Clone, Debug)]
pub(crate) struct Durability {
    pub(crate) issued: IoToken,
    pub(crate) done: IoToken,
    pub(crate) durable: Index,
    pub(crate) hard_state: IoToken,
    pub(crate) staged: bool,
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

    fn write(ledger: &mut Durability, upto: u64) -> IoToken {
        ledger.stage_entries(NOW, Index(upto));
        ledger.take_staged().unwrap()
    }

    /// Term A writes 5, term B replaces it, term A' replaces that: the first completion must not
    /// cover the third entry.
    #[test]
    fn late_completion_does_not_speak_for_replaced_entries() {
        let mut ledger = Durability::new(Index(4));
        let first = write(&mut ledger, 5);
        ledger.forget_from(Index(5));
        let second = write(&mut ledger, 5);
        ledger.forget_from(Index(5));
        let third = write(&mut ledger, 5);
        assert_eq!(ledger.complete(first), Some(true));
        assert_eq!(ledger.durable(), Index(4));
        assert_eq!(ledger.after_entry(Index(5)), Some(third));
        assert_eq!(ledger.complete(second), Some(true));
        assert_eq!(ledger.durable(), Index(4));
        assert_eq!(ledger.complete(third), Some(true));
        assert_eq!(ledger.durable(), Index(5));
    }

    #[test]
    fn a_token_stands_for_all_earlier_ones() {
        let mut ledger = Durability::new(Index(0));
        let first = write(&mut ledger, 3);
        let second = write(&mut ledger, 7);
        assert_eq!(ledger.after_entry(Index(2)), Some(first));
        assert_eq!(ledger.after_entry(Index(4)), Some(second));
        assert_eq!(ledger.complete(second), Some(true));
        assert_eq!(ledger.complete(first), Some(false));
        assert_eq!(ledger.durable(), Index(7));
        assert_eq!(ledger.oldest_since(), None);
    }

    #[test]
    fn a_token_never_issued_changes_nothing() {
        let mut ledger = Durability::new(Index(0));
        assert_eq!(ledger.complete(IoToken(1)), None);
        let token = write(&mut ledger, 1);
        assert_eq!(ledger.complete(IoToken(token.0 + 1)), None);
        assert_eq!(ledger.durable(), Index(0));
    }

    #[test]
    fn one_step_has_one_token() {
        let mut ledger = Durability::new(Index(0));
        ledger.stage_hard_state(NOW);
        ledger.stage_entries(NOW, Index(1));
        let token = ledger.take_staged();
        assert_eq!(token, Some(IoToken(1)));
        assert_eq!(ledger.after_hard_state(), token);
        assert_eq!(ledger.take_staged(), None);
    }
}
