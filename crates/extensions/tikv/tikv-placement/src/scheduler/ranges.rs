//! Splitting large regions, and merging small neighbours that are idle.

use bytes::Bytes;

use super::{DiskState, round::Round};
use crate::{Operator, PlanCause, RegionEntry};

/// Neighbours merge only with at most this fraction of the load of a hot store.
const COLD_DIVISOR: u64 = 20;

/// The step that cuts the region at `key`, if that lies inside.
pub(super) fn split_at(entry: &RegionEntry, key: &Bytes) -> Option<Vec<Operator>> {
    let is_inside = *key != entry.descriptor.start && entry.descriptor.contains(key);
    is_inside.then(|| vec![Operator::Split([key.clone()].into())])
}

impl Round<'_> {
    /// As [`split_at`], for a key that a store has reported.
    pub(super) fn split_near(&self, entry: &RegionEntry, key: &[u8]) -> Option<Vec<Operator>> {
        split_at(entry, &(self.config.boundary_for)(key).into())
    }

    pub(super) fn split_large(&mut self, entry: &RegionEntry) {
        if self.may_split()
            && self.is_free(entry, PlanCause::Size)
            && let Some(steps) =
                entry.measured.split_key.as_ref().and_then(|it| self.split_near(entry, it))
        {
            let (bytes, keys) = entry.measured.size.unwrap_or_default();
            let reason = format!("it has {bytes} bytes in {keys} keys");
            let effect = format!("two regions of about {} bytes", bytes / 2);
            self.propose(entry, PlanCause::Size, reason, steps, Some(effect));
        }
    }

    /// The right neighbour absorbs the region, and so keeps its id and its end.
    pub(super) fn merge_cold(&mut self, left: &RegionEntry) {
        if self.may_move(PlanCause::Cold)
            && let Some((right, bytes)) = self.cold_neighbour(left)
        {
            let target = right.descriptor.id;
            let reason = format!("it and region {target} are small and idle");
            let steps = vec![Operator::merge(&left.descriptor, target)];
            let effect = format!("one region of {bytes} bytes");
            self.propose(left, PlanCause::Cold, reason, steps, Some(effect));
        }
    }

    /// The region that may absorb `left`, and their size together.
    fn cold_neighbour(&self, left: &RegionEntry) -> Option<(&RegionEntry, u64)> {
        let config = self.config;
        let now = self.cluster.now;
        let boundary = &left.descriptor.end;
        let right = self.cluster.table.find(boundary).filter(|_| !boundary.is_empty())?;
        let (left_bytes, left_keys) = left.measured.size?;
        let (bytes, keys) = right.measured.size?;
        let bytes = left_bytes.saturating_add(bytes);
        let is_small =
            bytes <= config.merge_size.0 && left_keys.saturating_add(keys) <= config.merge_size.1;
        let is_requested = !left.descriptor.id.0.is_multiple_of(2);
        let delay = if is_requested { config.requested_merge_delay } else { config.merge_delay };
        let is_due = now.saturating_sub(left.range_since) >= delay
            && now.saturating_sub(right.range_since) >= config.merge_delay;
        let load =
            self.load_of(left.descriptor.id).saturating_add(self.load_of(right.descriptor.id));
        // The left region moves to the right one's stores first.
        let has_room = || {
            let new = &right.descriptor.voter_stores() - &left.descriptor.voter_stores();
            new.into_iter().all(|store| self.disk(store) == DiskState::Ok)
        };
        let may_merge = is_small
            && is_due
            && load <= config.hot_load / COLD_DIVISOR
            && !(config.is_fixed)(boundary)
            && self.rules(left) == self.rules(right)
            && has_room()
            && [left, right]
                .iter()
                .all(|it| self.is_free(it, PlanCause::Cold) && self.is_at_rest(it));
        may_merge.then_some((right, bytes))
    }
}
