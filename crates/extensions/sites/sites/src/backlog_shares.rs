//! The sharing of a site's backlog between its tenants.
//!
//! A quota bounds a tenant's keys, but every version of them waits in the backlog while the link is
//! down. The first half of the backlog is open to all. From there on, a prefix with a quota may
//! write only while it has less than an equal part of the other half, so no tenant can stop the
//! others. The member that takes a request decides this before it proposes the request.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{ChangeBatch, LinkState, SiteView, record::BACKLOG, site, space::decode};

/// A backlog at its limit is tallied in about this many parts.
const TALLY_PARTS: u64 = 64;

/// One member's tally of the backlog by tenant. It reads each batch once.
#[derive(Debug, Default)]
pub struct BacklogShares {
    /// The tenants' prefixes, in order.
    tenants: Vec<Bytes>,
    parts: VecDeque<Part>,
}

/// Consecutive batches. They count until the last of them is delivered.
#[derive(Debug, Default)]
struct Part {
    last_seq: u64,
    bytes: u64,
    /// By the tenant's position.
    by_tenant: BTreeMap<usize, u64>,
}

impl BacklogShares {
    /// Whether the backlog is so full that tenants are held to their parts.
    pub fn is_scarce(link: &LinkState) -> bool {
        link.backlog_bytes > link.backlog_bytes_max / 2
    }

    /// The first tenant of `keys` that has used up its part of a [scarce](Self::is_scarce) backlog.
    /// `tenants` are the disjoint prefixes that have quotas, in order.
    pub fn exhausted<'a>(
        &mut self,
        view: &dyn SiteView,
        tenants: Vec<Bytes>,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Option<Bytes> {
        let link = site::link(view).filter(|link| Self::is_scarce(link) && !tenants.is_empty())?;
        if tenants != self.tenants {
            *self = Self { tenants, parts: VecDeque::new() };
        }
        self.catch_up(view, &link);
        let bytes_max = link.backlog_bytes_max / 2 / self.tenants.len() as u64;
        let is_exhausted = |tenant: &usize| {
            self.parts.iter().filter_map(|part| part.by_tenant.get(tenant)).sum::<u64>() > bytes_max
        };
        let mut named = keys.into_iter().filter_map(|key| position(&self.tenants, key));
        self.tenants.get(named.find(is_exhausted)?).cloned()
    }

    fn catch_up(&mut self, view: &dyn SiteView, link: &LinkState) {
        self.parts.retain(|part| part.last_seq > link.acked.seq);
        let tallied = self.parts.back().map_or(link.acked.seq, |part| part.last_seq);
        view.rows(&site::batch_key(tallied + 1), false, &mut |row, value| {
            if !row.starts_with(&[BACKLOG]) {
                return false;
            }
            let batch: ChangeBatch = decode(view, row, value);
            let has_room = |part: &Part| part.bytes < link.backlog_bytes_max / TALLY_PARTS;
            let open = self.parts.back().is_some_and(has_room).then(|| self.parts.pop_back());
            let mut part = open.flatten().unwrap_or_default();
            part.last_seq = batch.mark.seq;
            part.bytes += batch.bytes();
            for write in &batch.writes {
                if let Some(tenant) = position(&self.tenants, &write.key) {
                    *part.by_tenant.entry(tenant).or_default() += write.bytes() as u64;
                }
            }
            self.parts.push_back(part);
            true
        });
    }
}

fn position(tenants: &[Bytes], key: &Bytes) -> Option<usize> {
    let at = tenants.partition_point(|prefix| prefix <= key).checked_sub(1)?;
    key.starts_with(tenants.get(at)?).then_some(at)
}
