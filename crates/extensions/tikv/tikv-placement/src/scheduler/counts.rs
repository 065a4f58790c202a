//! Evening out the stores' counts of replicas and of leaders.
//!
//! A move from a store to one with at least two fewer lowers the sum of the squares of the counts,
//! so these rules come to rest.

use quorate_tikv_region::{ReplicaId, StoreId};

use super::round::{Round, swapped};
use crate::{Operator, PlanCause, RegionEntry};

/// Counts that differ by less than this fraction are even.
const TOLERANCE_DIVISOR: u64 = 20;
/// For the sake of counts, a store takes load only up to this percentage of the mean.
const ROOM_PERCENT: u64 = 105;

impl Round<'_> {
    pub(super) fn even_out(&mut self, regions: &[&RegionEntry]) {
        let mut receivers = self.receivers(|share| share.voters);
        for entry in regions {
            if self.may_balance(entry) && self.balance_voters(entry, &receivers) {
                receivers = self.receivers(|share| share.voters);
            }
        }
        for entry in regions {
            if self.may_balance(entry) {
                self.balance_leaders(entry);
            }
        }
    }

    fn may_balance(&self, entry: &RegionEntry) -> bool {
        self.may_move(PlanCause::Count)
            && entry.descriptor.has_range()
            && self.is_free(entry, PlanCause::Count)
    }

    /// Whether `store` can lead the region without coming near the load at which it is relieved.
    fn has_room(&self, store: StoreId, entry: &RegionEntry) -> bool {
        let Some(average) = self.cluster.load.get(entry.descriptor.id) else { return true };
        let after = self.share(store).load.saturating_add(average.rates().load());
        let is_quiet = after.max(self.highest_load) < self.config.hot_load / 2;
        let is_known = average.doubt(entry).is_none() && self.is_measured(store);
        is_quiet || (is_known && after <= self.percent_of_mean(ROOM_PERCENT))
    }

    fn balance_voters(&mut self, entry: &RegionEntry, receivers: &[StoreId]) -> bool {
        let voters = entry.descriptor.voter_stores();
        let leader = entry.leader().map(ReplicaId::store);
        let count = |store: StoreId| self.share(store).voters;
        let moves = voters.iter().filter_map(|&from| {
            let mut fewer =
                receivers.iter().copied().take_while(|to| is_uneven(count(from), count(*to)));
            let to = fewer.find(|to| self.keeps_apart(entry, &voters, from, *to))?;
            let heir = self.heir(entry, &swapped(&voters, from, to)).unwrap_or(to);
            (Some(heir) == leader || self.has_room(heir, entry)).then_some((from, to))
        });
        let best =
            moves.max_by_key(|(from, to)| (count(*from) - count(*to), Some(*from) != leader));
        let Some((from, to)) = best.filter(|_| self.is_at_rest(entry)) else { return false };
        let reason =
            format!("store {from} has {} replicas, and store {to} has {}", count(from), count(to));
        let steps = self.relocation(entry, swapped(&voters, from, to));
        self.propose(entry, PlanCause::Count, reason, steps, None)
    }

    fn balance_leaders(&mut self, entry: &RegionEntry) {
        let count = |store: StoreId| self.share(store).leaders;
        let Some(from) = entry.leader().map(ReplicaId::store) else { return };
        let voters = entry.descriptor.voter_stores().into_iter();
        let able =
            |store: &StoreId| self.has_room(*store, entry) && self.is_fit_to_lead(entry, *store);
        let to = voters.filter(able).min_by_key(|it| count(*it));
        if let Some(to) =
            to.filter(|to| is_uneven(count(from), count(*to)) && self.is_at_rest(entry))
        {
            let reason = format!(
                "store {from} has {} leaders, and store {to} has {}",
                count(from),
                count(to)
            );
            let steps = vec![Operator::Lead(entry.descriptor.id, to)];
            self.propose(entry, PlanCause::Count, reason, steps, None);
        }
    }
}

fn is_uneven(more: u64, fewer: u64) -> bool {
    more >= fewer + 2 + fewer / TOLERANCE_DIVISOR
}
