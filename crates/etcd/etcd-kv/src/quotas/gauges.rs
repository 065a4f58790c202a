//! The usage of one prefix, as the store's writer shows it to other threads.

use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

use quorate_etcd_proto::inspect::{Quota, QuotaUsage};

use super::limits::Amount;

/// The newest usage of one prefix, which may be ahead of every [`Reader`](crate::Reader). The
/// figures are zero until it is counted.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    is_counted: AtomicBool,
    keys: AtomicU64,
    live_bytes: AtomicU64,
    history_bytes: AtomicU64,
    /// The revision of the prefix's last change. It is set before the figures are.
    changed_at: AtomicI64,
    refused: AtomicU64,
}

impl Gauges {
    /// Announces a change at `revision`.
    pub(super) fn begin_change(&self, revision: i64) {
        self.changed_at.store(revision, Relaxed);
    }

    /// Sets the live keys and the bytes of history; `None` while they are not known.
    pub(super) fn set(&self, usage: Option<(Amount, u64)>) {
        let (live, history_bytes) = usage.unwrap_or_default();
        self.keys.store(live.keys, Release);
        self.live_bytes.store(live.bytes, Release);
        self.history_bytes.store(history_bytes, Release);
        self.is_counted.store(usage.is_some(), Release);
    }

    pub(super) fn count_refusal(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// The live keys and the bytes of history.
    pub(super) fn get(&self) -> (Amount, u64) {
        let live = Amount { keys: self.keys.load(Acquire), bytes: self.live_bytes.load(Acquire) };
        (live, self.history_bytes.load(Acquire))
    }

    /// Whether no figure that was read before this call includes a change after `revision`.
    pub(super) fn is_unchanged_since(&self, revision: i64) -> bool {
        self.changed_at.load(Relaxed) <= revision
    }

    /// The figures for an operator.
    pub(crate) fn usage(&self, quota: &Quota) -> QuotaUsage {
        let is_counted = self.is_counted.load(Acquire);
        let (live, history_bytes) = self.get();
        QuotaUsage {
            quota: Some(quota.clone()),
            is_counted,
            keys: live.keys,
            live_bytes: live.bytes,
            history_bytes,
            refused: self.refused.load(Relaxed),
        }
    }
}
