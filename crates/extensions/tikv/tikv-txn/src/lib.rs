//! TiKV's raw and transactional semantics over an engine's views.
//!
//! A write is a deterministic [`TxnCommand`] that every replica evaluates with [`apply`], so the
//! Raft log orders all writes and there are no latches. A read is a [`Query`] that the leader
//! answers with [`read`]. The crate knows no Raft, epochs, clocks or sockets. The stored form is in
//! `docs/formats/transactions.md`.
//!
//! # What a leader does
//!
//! Each region's leader keeps a [`ConcurrencyManager`] and a [`LockWaitQueue`]; the cluster has one
//! [`DeadlockDetector`]. Every `Err(response)` below is the client's answer.
//!
//! **Every request.** Make a [`KvRequest`] ([`KvMethod::decode`], [`KvRequest::from_batch`]), route
//! it by [`KvRequest::context`], and [`check`] it. [`KvMethod::region_error`] answers a request
//! that cannot be routed. Raw requests pass the manager and the safe point untouched, so a leader
//! may skip those steps when [`KvMethod::is_raw`].
//!
//! **A read**, in this order:
//! 1. [`ConcurrencyManager::admit_read`] raises `max_ts` and looks for prewrites in flight. On a
//!    lock, the leader may answer, or try again once those prewrites are applied.
//! 2. Confirm the leadership, by a lease or a read index, after the request has arrived.
//! 3. Take the view, together with the epoch and range that it belongs to, and check the epoch. A
//!    view from before step 1 can miss a commit.
//! 4. [`Query::check_safe_point`], with the safe point as it is after step 3.
//! 5. [`read`].
//!
//! **A write**, in this order:
//! 1. [`TxnCommand::check_safe_point`].
//! 2. [`ConcurrencyManager::admit_write`] stamps `max_ts` into an async-commit or one-phase
//!    prewrite, and returns a [`MemoryLockId`] for it.
//! 3. Propose [`TxnCommand::encode`] in the term in which step 2 ran. Never forward it, and never
//!    propose the same bytes in a later term: their `max_ts` is stale. Start at step 1 instead.
//! 4. Every replica checks the epoch, then calls [`TxnCommand::decode`] and [`apply`].
//! 5. Once new views show the result, or the entry can never be applied,
//!    [`ConcurrencyManager::release`] the id. A client's timeout is no reason to release it.
//! 6. In log order, [`LockWaitQueue::wake`] for [`TxnReply::released`], and [`LockWaitQueue::push`]
//!    for [`TxnReply::blocked`]. Any other order can lose a wake-up.
//! 7. If there is a [`TxnReply::next`], propose it (from step 3, under the same epoch) and answer
//!    with the last part's response. If the response was [withheld](TxnReply::withhold_if_large),
//!    set memory aside and start again at step 1. Otherwise answer with [`TxnReply::response`].
//!
//! **A lock wait.** Keep the command and its response. Ask [`DeadlockDetector::detect`]; on a cycle
//! answer [`LockWait::deadlock_response`]. A woken waiter starts again at step 1 with its first
//! deadline, unless it has a [`LockWait::woken_response`]; an expired or drained one gets the kept
//! response. Each way out of the queue ends with [`DeadlockDetector::remove`].
//!
//! **A new leader**, also of a region that a split made, starts with a new manager; after a merge
//! it calls [`ConcurrencyManager::invalidate`]. It then asks for a fresh timestamp and calls
//! [`ConcurrencyManager::sync`]. Until then it should hold back commands that
//! [need `max_ts`](TxnCommand::needs_max_ts), since the Rust client does not retry
//! `MaxTimestampNotSynced`. It serves no read before it has applied all entries of earlier terms.
//!
//! **Garbage.** Publish the safe point to the checks above, and let the writes that passed the old
//! one be applied. Then resolve all locks that started below it, in all regions, or collect only up
//! to the [`oldest_lock`] of all regions: a secondary lock needs its primary's record. Then propose
//! the result of [`find_garbage`]. A client's `KvGC` is checked against that last safe point.
//!
//! **`UnsafeDestroyRange`** names no region. The store applies it to each region that overlaps
//! [`TxnCommand::destroyed_span`].

mod bugs;
mod changes;
mod check;
mod cleanup;
mod command;
mod crc64;
mod failure;
mod highest;
mod latest;
mod leader;
pub mod memcomparable;
mod methods;
mod mvcc;
mod patience;
mod query;
mod raw;
mod replica;
mod resolution;
mod tables;
#[cfg(test)]
mod tests;

pub use bugs::{Injection, TxnBug};
pub use changes::{ChangeReader, ChangedKeys, is_change_row, visit_locks};
pub use check::{COMMAND_BYTES_MAX, CheckedRequest, KEY_BYTES_MAX, check};
pub use cleanup::garbage::{GarbageReport, find_garbage, oldest_lock};
pub use command::{CommandDecodeError, Growth, TxnCommand, TxnReply, apply, apply_with};
pub use highest::HighestUsed;
pub use latest::{FinalState, LockOutcomes, PairVisitor};
pub use leader::{
    concurrency::{ConcurrencyManager, MemoryLockId},
    deadlock::DeadlockDetector,
    lock_wait::{LockWait, LockWaitQueue},
};
pub use methods::{KvMethod, KvRequest, KvResponse, final_error};
pub use patience::{ArchiveHold, BACKUP_WAIT_MS_MAX, LOCK_HOLD_MS_MAX, Patience, round_end};
pub use query::{Query, QueryReply, ReadBudget, read, read_with};
pub use resolution::{Blockers, Fate, Inquiry, InquiryStep, SnapshotReader};
pub use tables::{
    KeySpan, PARTLY_VERSIONED, REPLICATED, TABLES, bootstrap_boundaries, boundary,
    keyspace_boundaries,
};
