//! Relieving the stores with the most load.
//!
//! A store is relieved from when it has [`UPPER_PERCENT`] of the mean until it is down to
//! [`LOWER_PERCENT`]. The means, from the cheapest: transfer a leader, move a replica and then the
//! leader, split a region at the median of its requests. Each move leaves the receiver well below
//! where the giver was, so the sum of the squares of the loads falls and no move is undone.

use std::{cmp::Reverse, collections::BTreeSet};

use quorate_sorted::SharedSort;
use quorate_tikv_region::StoreId;

use super::round::{Round, swapped};
use crate::{Operator, PlanCause, RegionEntry};

/// In percent of the mean load.
const UPPER_PERCENT: u64 = 120;
const LOWER_PERCENT: u64 = 110;
/// The least that a move takes off the higher of its two stores' loads, unless the region has less.
/// Also how much uncertain load makes a store wait. It is above the noise of the averages.
const MARGIN_PERCENT: u64 = 5;
/// A region with so much is split before anything moves: it would fit no store's remaining room.
const SPLIT_FIRST_PERCENT: u64 = 50;
/// A region with less is not split.
const SPLIT_LEAST_PERCENT: u64 = 12;
/// Nor is one with less than this fraction of the load of a hot store.
const SPLIT_LEAST_DIVISOR: u64 = 4;
/// A move is tried before a split if it takes at least this fraction of the store's excess.
const WORTHWHILE_DIVISOR: u64 = 8;
/// The most stores that one round relieves.
const RELIEVED_STORES_MAX: usize = 32;
/// The number of least loaded stores that one round tries for a replica.
const RECEIVERS_TRIED_MAX: usize = 16;

/// A region whose leader could go to `to`, in the place of the voter on `replaced` if need be.
#[derive(Clone, Copy)]
struct Relief<'a> {
    entry: &'a RegionEntry,
    to: StoreId,
    replaced: Option<StoreId>,
    /// By how much the higher of the two stores' loads falls.
    gain: u64,
    /// Whether `to` stays under the lower limit.
    fits: bool,
}

impl<'a> Round<'a> {
    pub(super) fn percent_of_mean(&self, percent: u64) -> u64 {
        self.mean_load.saturating_mul(percent) / 100
    }

    /// Whether the store's load is known well enough to act on.
    pub(super) fn is_measured(&self, store: StoreId) -> bool {
        self.share(store).doubt <= self.percent_of_mean(MARGIN_PERCENT)
    }

    fn is_over(&self, store: StoreId, percent: u64) -> bool {
        let load = self.share(store).load;
        load >= self.config.hot_load && load > self.percent_of_mean(percent)
    }

    pub(super) fn relieve_stores(&mut self, relieved: &mut BTreeSet<StoreId>) {
        let stays = |store: &StoreId| {
            relieved.contains(store)
                && (self.is_over(*store, LOWER_PERCENT) || !self.is_measured(*store))
        };
        let stores = self.cluster.stores.keys().copied().filter(|store| self.is_serving(*store));
        let mut stores: Vec<_> =
            stores.filter(|it| self.is_over(*it, UPPER_PERCENT) || stays(it)).collect();
        *relieved = stores.iter().copied().collect();
        stores.sort_by_cached_key(|store| Reverse(self.share(*store).load));
        for store in stores.into_iter().take(RELIEVED_STORES_MAX) {
            let mut regions = self.active.remove(&store).unwrap_or_default();
            regions.shared_sort_by_key(|(load, _)| Reverse(*load));
            if self.is_over(store, LOWER_PERCENT) {
                while self.split_hottest(store, &regions, SPLIT_FIRST_PERCENT) {}
            }
            while self.is_over(store, LOWER_PERCENT) && self.relieve(store, &regions) {}
        }
    }

    /// Adds one plan for the store, if any helps.
    fn relieve(&mut self, from: StoreId, regions: &[(u64, &'a RegionEntry)]) -> bool {
        if !self.is_measured(from) || !self.may_move(PlanCause::Load) {
            return false;
        }
        let excess = self.share(from).load.saturating_sub(self.mean_load);
        let is_good = |it: &Relief<'_>| it.fits && it.gain >= excess / WORTHWHILE_DIVISOR;
        let reliefs = self.reliefs(from, regions);
        let rank = |it: &&Relief<'_>| (it.replaced.is_none(), it.gain);
        let mut best = reliefs.iter().filter(|it| is_good(it)).max_by_key(rank);
        if best.is_none() {
            if self.split_hottest(from, regions, SPLIT_LEAST_PERCENT) {
                return true;
            }
            best = reliefs.iter().max_by_key(|it| (it.gain, it.replaced.is_none()));
        }
        let Some(&Relief { entry, to, replaced, .. }) = best else { return false };
        let region = entry.descriptor.id;
        let voters = entry.descriptor.voter_stores();
        let place = replaced.map(|store| Operator::Place(region, swapped(&voters, store, to)));
        let steps = place.into_iter().chain([Operator::Lead(region, to)]).collect();
        self.propose(entry, PlanCause::Load, self.overload(from), steps, None)
    }

    /// Every way to hand one of the regions to a store that would then have less than `from` has.
    fn reliefs(&self, from: StoreId, regions: &[(u64, &'a RegionEntry)]) -> Vec<Relief<'a>> {
        let mut receivers = self.receivers(|share| share.load);
        receivers.retain(|store| self.is_measured(*store));
        receivers.truncate(RECEIVERS_TRIED_MAX);
        let own = self.share(from).load;
        let margin = self.percent_of_mean(MARGIN_PERCENT).max(1);
        let mut reliefs = Vec::new();
        for &(load, entry) in regions {
            if !self.is_free(entry, PlanCause::Load) || !self.is_settled(entry) {
                continue;
            }
            let relief = |to: StoreId, replaced| {
                let after = self.share(to).load.saturating_add(load);
                let gain = own.checked_sub(after)?;
                let fits = after <= self.percent_of_mean(LOWER_PERCENT);
                (gain >= margin && self.is_fit_to_lead(entry, to)).then_some(Relief {
                    entry,
                    to,
                    replaced,
                    gain: gain.min(load),
                    fits,
                })
            };
            let voters = entry.descriptor.voter_stores();
            let followers =
                voters.iter().filter(|it| self.is_steady(**it) && self.is_measured(**it));
            reliefs.extend(followers.filter_map(|to| relief(*to, None)));
            if self.is_at_rest(entry) {
                // A follower makes room if one can, so that the leader changes only once.
                let replaced = |to: StoreId| {
                    let able = voters
                        .iter()
                        .copied()
                        .filter(|it| self.keeps_apart(entry, &voters, *it, to));
                    able.max_by_key(|store| (*store != from, self.share(*store).voters))
                };
                reliefs.extend(receivers.iter().find_map(|to| relief(*to, Some(replaced(*to)?))));
            }
        }
        reliefs
    }

    /// Splits the hottest region that has a median and more than `percent` of the mean load.
    fn split_hottest(
        &mut self,
        store: StoreId,
        regions: &[(u64, &RegionEntry)],
        percent: u64,
    ) -> bool {
        let least = self.percent_of_mean(percent).max(self.config.hot_load / SPLIT_LEAST_DIVISOR);
        let mut hot = regions.iter().take_while(|(load, _)| *load > least);
        let found = hot.find_map(|&(load, entry)| {
            let median = self.cluster.load.get(entry.descriptor.id)?.median.as_ref()?;
            let steps =
                self.split_near(entry, median).filter(|_| self.is_free(entry, PlanCause::Load))?;
            Some((load, entry, steps))
        });
        let Some((load, entry, steps)) = found.filter(|_| self.may_split()) else { return false };
        let reason = format!("{}, {load} of it in this region", self.overload(store));
        let effect = "two regions that share its load and can be led apart".to_owned();
        self.propose(entry, PlanCause::Load, reason, steps, Some(effect))
    }

    fn overload(&self, store: StoreId) -> String {
        let load = self.share(store).load;
        let mean = self.mean_load;
        format!("store {store} has a load of {load} against a mean of {mean}")
    }
}
