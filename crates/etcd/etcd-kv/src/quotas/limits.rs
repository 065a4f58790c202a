//! The rule by which a quota refuses a command. Apply and the check before a proposal share it.
//!
//! From [`FEATURE_LEVEL_NET_QUOTAS`](crate::FEATURE_LEVEL_NET_QUOTAS) on, a command is judged by
//! its net change. The quota limits the live keys, so a deletion makes room at once, and
//! [`quota_bytes_with_history`] limits them together with their old versions. Below that level,
//! both share the quota, and a command's deletions do not count.

use std::ops::ControlFlow;

use quorate_engine::View;
use quorate_etcd_proto::inspect::Quota;

use super::version_bytes;
use crate::{
    Budget, Error, KeyRange,
    mvcc::index::{IndexRange, Scan},
    schema,
};

/// The most that a prefix with a quota of `bytes_max` can count, in live keys and old versions
/// together. The index of keys and the tombstones come on top, in the cluster's own quota.
pub const fn quota_bytes_with_history(bytes_max: u64) -> u64 {
    bytes_max.saturating_mul(2)
}

/// A number of versions, and the bytes that they count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// A prefix's limits, its usage, and the versions that one command would add to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim<'a> {
    pub(super) quota: &'a Quota,
    /// Whether the feature level judges the net change.
    pub(super) is_net: bool,
    pub(super) live: Amount,
    pub(super) history_bytes: u64,
    pub(super) added: Amount,
}

impl Amount {
    pub(super) fn add_version(&mut self, bytes: u64) {
        self.keys += 1;
        self.bytes += bytes;
    }
}

impl Claim<'_> {
    /// Whether the command is within the limits, if it replaces or deletes the `freed` versions.
    #[inline]
    pub(super) fn fits(&self, freed: Amount) -> bool {
        let Self { quota, live, added, .. } = *self;
        // A prefix above a limit may still make changes that do not take it further.
        let is_within = |used: u64, added: u64, freed: u64, most: u64| {
            most == 0 || added <= freed || used + (added - freed) <= most
        };
        let all_bytes_max =
            if self.is_net { quota_bytes_with_history(quota.bytes_max) } else { quota.bytes_max };
        is_within(live.keys, added.keys, freed.keys, quota.keys_max)
            && is_within(live.bytes, added.bytes, freed.bytes, quota.bytes_max)
            && is_within(live.bytes + self.history_bytes, added.bytes, 0, all_bytes_max)
    }

    /// The same, if it frees the prefix's live keys in the disjoint ranges `written`. It reads the
    /// index only until it has found enough of them.
    pub(super) fn fits_after(
        &self,
        view: &dyn View,
        written: &[IndexRange],
    ) -> Result<bool, Error> {
        if !self.fits(self.live) {
            return Ok(false);
        }
        let (key, range_end) = KeyRange::of_prefix(&self.quota.prefix);
        let prefix = IndexRange::new(KeyRange::new(&key, &range_end));
        let mut freed = Amount::default();
        for range in written {
            if self.fits(freed) {
                break;
            }
            let mut scan = Scan::direct(range.within(&prefix), i64::MAX);
            scan.advance(view, None, &mut Budget::unlimited(), &mut |found, _| {
                let key_bytes = schema::user_key(found.prefix)?.len();
                freed.add_version(version_bytes(view, key_bytes, &found.meta()?)?);
                let is_enough = self.fits(freed);
                Ok(if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        Ok(self.fits(freed))
    }
}
