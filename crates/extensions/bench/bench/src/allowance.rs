//! Limits the bytes that one run may write to a cluster that it has not started.
//!
//! A cluster that reaches its quota refuses all writes until an operator intervenes. Writes are
//! counted before they are sent, because the size that a member reports lags behind them.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use anyhow::{Result, ensure};
use quorate_etcd_proto::etcdserverpb::StatusResponse;

/// The share of its quota up to which a run may fill a cluster.
const QUOTA_PERCENT_MAX: i64 = 75;
/// etcd's default quota, for members that report none, as etcd before 3.6.
const ASSUMED_QUOTA_BYTES: i64 = 2 << 30;
/// The estimated bytes on disk for each byte of a request, including the index, half-empty pages
/// and the key's deletion.
const STORED_PER_BYTE: i64 = 3;

/// The bytes that are left. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowance(Arc<AtomicI64>);

impl Allowance {
    /// The room that the fullest of these members has left.
    pub(crate) fn of(members: &[StatusResponse]) -> Self {
        Self(Arc::new(members.iter().map(free_bytes).min().unwrap_or_default().into()))
    }

    pub(crate) fn spend(&self, request_bytes: usize) -> Result<()> {
        let bytes = i64::try_from(request_bytes)? * STORED_PER_BYTE;
        ensure!(
            self.0.fetch_sub(bytes, Relaxed) >= bytes,
            "more writes could fill the cluster beyond {QUOTA_PERCENT_MAX}% of its quota: compact its history, or write less with fewer --seconds, a rate or a smaller value"
        );
        Ok(())
    }
}

fn free_bytes(member: &StatusResponse) -> i64 {
    let quota_bytes = match member.db_size_quota {
        ..0 => i64::MAX,
        0 => ASSUMED_QUOTA_BYTES,
        bytes => bytes,
    };
    (quota_bytes / 100 * QUOTA_PERCENT_MAX).saturating_sub(member.db_size_in_use)
}
