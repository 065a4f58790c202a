//! The sharing of a parent's quota with its sites.
//!
//! Sites' puts stop short of the quota, so that a site cannot stop the parent's own clients. The
//! stream is in order, so the site's deletions then wait behind its puts. The site therefore
//! reports the net effect of its backlog, and the parent accepts a backlog that does not grow its
//! data. The member that a site calls decides this before it proposes the request.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    BacklogEffect, ChangeBatch, KeyWrite, SiteRecord, SiteSpan, SiteView, SyncRequest, parent,
    record::BACKLOG, site, space::decode,
};

/// One part in this many of a parent's quota is closed to its sites' puts.
pub const QUOTA_RESERVE_PART: u64 = 10;

/// A cluster's size, as one member sees it.
#[derive(Clone, Copy, Debug)]
pub struct QuotaUse {
    /// The bytes that count against the quota.
    pub used_bytes: u64,
    /// The quota.
    pub quota_bytes: u64,
    /// The alarm NOSPACE is raised.
    pub is_full: bool,
}

impl QuotaUse {
    /// The bytes that are left below the reserve.
    fn open_bytes(self) -> u64 {
        (self.quota_bytes - self.quota_bytes / QUOTA_RESERVE_PART).saturating_sub(self.used_bytes)
    }

    /// At a parent: whether there is room for writes that a site forwards.
    pub fn admits_forwarded(self, writes: &[KeyWrite]) -> bool {
        bytes_at_parent(writes) <= if self.is_full { 0 } else { self.open_bytes() }
    }
}

/// The room that `writes` may take at a parent, where a shared prefix's feed has a second copy.
pub fn bytes_at_parent<'a>(writes: impl IntoIterator<Item = &'a KeyWrite>) -> u64 {
    2 * put_bytes(writes)
}

/// The size of the puts among `writes`.
pub fn put_bytes<'a>(writes: impl IntoIterator<Item = &'a KeyWrite>) -> u64 {
    writes.into_iter().filter(|it| !it.is_delete).map(|it| it.bytes() as u64).sum()
}

/// At a site: the net effect of its backlog. `None` if that deletes nothing.
pub fn backlog_effect(view: &dyn SiteView) -> Option<BacklogEffect> {
    let mut sizes = BTreeMap::new();
    let mut since_deletion = BTreeMap::new();
    let mut through = None;
    let first = site::batch_key(site::link(view)?.acked.seq + 1);
    view.rows(&first, false, &mut |row, value| {
        if !row.starts_with(&[BACKLOG]) {
            return false;
        }
        let batch: ChangeBatch = decode(view, row, value);
        for write in &batch.writes {
            let bytes = if write.is_delete { 0 } else { write.bytes() as u64 };
            since_deletion.insert(write.key.to_vec(), bytes);
        }
        if batch.writes.iter().any(|write| write.is_delete) {
            sizes.extend(std::mem::take(&mut since_deletion));
            through = Some(batch.mark.seq);
        }
        true
    });
    let put_bytes = sizes.values().sum();
    let mut key_bytes = 0;
    let keys = sizes.into_keys().take_while(|key| {
        key_bytes += key.len();
        key_bytes <= view.limits().batch_bytes
    });
    Some(BacklogEffect { through: through?, put_bytes, keys: keys.map(Into::into).collect() })
}

/// At a parent: takes the batches out of `request` for which there is no room. Returns whether
/// there were any.
pub fn admit_batches(view: &dyn SiteView, request: &mut SyncRequest, quota: QuotaUse) -> bool {
    let QuotaUse { used_bytes, quota_bytes, is_full } = quota;
    let site = parent::site(view, &request.site);
    let effect = request.effect.take();
    let site = site.unwrap_or_default();
    let open_bytes = quota.open_bytes();
    let mut room = if is_full { 0 } else { open_bytes };
    let fits = |batch: &&ChangeBatch| {
        let is_free = batch.is_deletion() || batch.mark.seq <= site.delivered.seq;
        room.checked_sub(if is_free { 0 } else { batch.bytes() }).map(|left| room = left).is_some()
    };
    let mut admitted = request.batches.iter().take_while(fits).count();
    // An alarm far below the quota is an operator's, or the disk's.
    let may_borrow = admitted < request.batches.len()
        && view.has_recovery_rules()
        && !(is_full && open_bytes > 0)
        && used_bytes < quota_bytes.saturating_add(site.backlog_bytes_max.saturating_mul(2));
    let effect = effect.filter(|effect| may_borrow && shrinks(view, &site, effect));
    request.may_exceed_quota = effect.is_some();
    if let Some(BacklogEffect { through, .. }) = effect {
        let covered = request.batches.iter().take_while(|batch| batch.mark.seq <= through);
        admitted = admitted.max(covered.count());
    }
    let held_back = request.batches.split_off(admitted);
    for batch in &held_back {
        request.backlog_writes = request.backlog_writes.saturating_add(batch.writes.len() as u64);
        request.backlog_bytes = request.backlog_bytes.saturating_add(batch.bytes());
    }
    !held_back.is_empty()
}

/// Whether the parent's copies of the site's keys that the backlog replaces are at least as large
/// as the data that replaces them.
fn shrinks(view: &dyn SiteView, site: &SiteRecord, effect: &BacklogEffect) -> bool {
    let keys: BTreeSet<_> = effect.keys.iter().collect();
    let owned = keys.into_iter().filter(|key| site.granted.iter().any(|it| key.starts_with(it)));
    let mut freed_bytes = 0;
    effect.put_bytes == 0
        || owned.flat_map(|key| view.pairs(&SiteSpan::key(key), 0).0).any(|pair| {
            freed_bytes += pair.bytes() as u64;
            freed_bytes >= effect.put_bytes
        })
}
