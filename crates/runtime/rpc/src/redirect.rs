//! Moves gRPC clients to their other endpoints, and keeps the port open to all.
//!
//! A new connection does not show whose it is, so refusing it would lock the operator out too.
//! Instead, a service [dismisses](crate::ClientConnection::dismiss) the connection of a call that
//! it cannot serve, and the server's first frame on every new connection is late by
//! [`HANDSHAKE_DELAY`]. gRPC's libraries use no connection before that frame. So they prefer any
//! other endpoint, and a client that has none only waits.
//!
//! A refused call that comes back shows that its client has no other endpoint that works. It must
//! then be handled as usual, so that it succeeds or fails with the true cause.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, Hash, RandomState},
    time::Duration,
};

use tokio::time::Instant;

use crate::admission::ClientId;

/// Longer than the 250 ms after which gRPC's `pick_first` dials the next address, and well below
/// etcdctl's dial timeout of 2 s.
pub(crate) const HANDSHAKE_DELAY: Duration = Duration::from_millis(500);
/// The most refused calls that are remembered. The oldest is forgotten first.
const REFUSED_CALLS_MAX: usize = 16_384;
/// The time for which a refused call is remembered.
const REFUSED_CALL_LIFETIME: Duration = Duration::from_secs(3);
/// The attempts of one call have the same deadline, apart from their times in transit. A new call
/// with the same timeout that waited for the handshake has one that is later by twice as much.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(250);
/// The most attempts of a call that has come back. Source: etcd's `defaultUnaryMaxRetries`.
const ATTEMPTS_MAX: u32 = 100;

/// The calls that were lately refused so that their clients would repeat them elsewhere.
#[derive(Debug, Default)]
pub(crate) struct RefusedCalls {
    hasher: RandomState,
    /// The oldest first.
    calls: VecDeque<RefusedCall>,
}

#[derive(Debug)]
struct RefusedCall {
    digest: u64,
    deadline: Option<Instant>,
    seen_at: Instant,
    /// The connection on which it has come back, and how often.
    back_on: Option<(ClientId, u32)>,
}

impl RefusedCalls {
    /// Returns whether this call repeats a refused one. That one is then forgotten, unless its
    /// client `retries_on` this connection. Any other call is remembered as refused `now`.
    pub(crate) fn take_or_insert(
        &mut self,
        call: impl Hash,
        deadline: Option<Instant>,
        retries_on: Option<ClientId>,
        now: Instant,
    ) -> bool {
        let age = |call: &RefusedCall| now.duration_since(call.seen_at);
        while self.calls.pop_front_if(|it| age(it) > REFUSED_CALL_LIFETIME).is_some() {}
        let digest = self.hasher.hash_one(call);
        let has_deadline = |call: &RefusedCall| match (call.deadline, deadline) {
            (Some(one), Some(other)) => one.max(other) - one.min(other) < DEADLINE_TOLERANCE,
            (one, other) => one == other,
        };
        let is_due = |call: &RefusedCall| match call.back_on {
            Some((connection, _)) => retries_on == Some(connection),
            // A call that comes sooner has not waited for a new connection.
            None => age(call) >= HANDSHAKE_DELAY,
        };
        let is_same = |it: &RefusedCall| it.digest == digest && has_deadline(it) && is_due(it);
        if let Some(found) =
            self.calls.iter().position(is_same).and_then(|at| self.calls.remove(at))
        {
            let attempts = found.back_on.map_or(1, |(_, attempts)| attempts + 1);
            if let Some(connection) = retries_on.filter(|_| attempts < ATTEMPTS_MAX) {
                let back_on = Some((connection, attempts));
                self.calls.push_back(RefusedCall { seen_at: now, back_on, ..found });
            }
            return true;
        }
        if self.calls.len() >= REFUSED_CALLS_MAX {
            self.calls.pop_front();
        }
        self.calls.push_back(RefusedCall { digest, deadline, seen_at: now, back_on: None });
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_call_on_a_new_connection_counts_as_repeated() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        for (first_deadline, call, deadline, ms, is_repeated) in [
            (Some(5_000), "put", Some(5_100), 500, true),
            (None, "put", None, 500, true),
            (Some(5_000), "other", Some(5_000), 500, false),
            (Some(5_000), "put", Some(5_500), 500, false),
            (Some(5_000), "put", None, 500, false),
            (Some(5_000), "put", Some(5_000), 499, false),
            (Some(5_000), "put", Some(5_000), 3_001, false),
        ] {
            let mut refused = RefusedCalls::default();
            assert!(!refused.take_or_insert("put", first_deadline.map(at), None, began));
            let mut again = || refused.take_or_insert(call, deadline.map(at), None, at(ms));
            assert_eq!(again(), is_repeated, "{call} at {ms} ms until {deadline:?}");
            assert!(!again(), "a refusal excuses one call");
        }
    }

    #[test]
    fn read_that_has_come_back_keeps_its_retries_on_that_connection() {
        let began = Instant::now();
        let mut refused = RefusedCalls::default();
        let mut read = |connection, attempt: u32| {
            let now = began + HANDSHAKE_DELAY * attempt;
            refused.take_or_insert("get", None, Some(connection), now)
        };
        assert!(!read(1, 0));
        assert!((1..ATTEMPTS_MAX).all(|attempt| read(2, attempt)));
        assert!(!read(3, ATTEMPTS_MAX));
        assert!(read(2, ATTEMPTS_MAX));
        assert!(!read(2, ATTEMPTS_MAX));
    }

    #[test]
    fn oldest_refused_call_is_forgotten_at_the_limit() {
        let mut refused = RefusedCalls::default();
        let now = Instant::now();
        assert!((0..=REFUSED_CALLS_MAX).all(|call| !refused.take_or_insert(call, None, None, now)));
        assert!(refused.take_or_insert(1_usize, None, None, now + HANDSHAKE_DELAY));
        assert!(!refused.take_or_insert(0_usize, None, None, now + HANDSHAKE_DELAY));
    }
}
