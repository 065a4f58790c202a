//! How much one run may write to somebody's cluster.
//!
//! A cluster that reaches its quota refuses everybody's writes until an operator steps in. Writes are counted before they are sent,
//! because the size that a member reports lags behind them.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use anyhow::{Result, ensure};
use quorate_etcd_proto::etcdserverpb::StatusResponse;

/// How full a run may leave a cluster.
const QUOTA_PERCENT_MAX: i64 = 75;
/// For members that report no quota, as etcd before 3.6: its default.
const ASSUMED_QUOTA_BYTES: i64 = 2 << 30;
/// What a byte of a request is taken to need, with the index, half-empty pages and the key's deletion.
const STORED_PER_BYTE: i64 = 3;

/// The bytes that are left. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowance(Arc<AtomicI64>);

impl Allowance {
    /// What the fullest of these members has room for.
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
