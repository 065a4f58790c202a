//! Following the rules that tie key ranges to zones.
//!
//! A region is split at the bounds of a rule, moves one voter at a time to the rule's zones, and is
//! then led from the rule's leader zone. Balancing moves its replicas and its leader only within a
//! zone. A repair may use any permitted zone, and the voter returns when its own has a store again.

use quorate_tikv_region::{ReplicaId, StoreId};

use super::{
    DiskState,
    ranges::split_at,
    round::{Round, swapped},
};
use crate::{Operator, PlanCause, RegionEntry, ZoneRule};

impl<'a> Round<'a> {
    pub(super) fn rules(&self, entry: &RegionEntry) -> &'a [ZoneRule] {
        ZoneRule::covering(self.cluster.rules, &entry.descriptor)
    }

    pub(super) fn zone(&self, store: StoreId) -> &'a str {
        self.cluster.stores.get(&store).map_or("", |it| it.location.zone())
    }

    /// Whether the region may get a replica on the store.
    pub(super) fn permits(&self, entry: &RegionEntry, store: StoreId) -> bool {
        self.rules(entry).iter().all(|rule| rule.permits(self.zone(store)))
    }

    /// Whether balancing may make the store lead the region.
    pub(super) fn may_lead(&self, entry: &RegionEntry, store: StoreId) -> bool {
        !self.is_evicted(store)
            && self.rules(entry).iter().all(|rule| rule.leader == self.zone(store))
    }

    /// Whether balancing may make `store` the leader. A full store would hand the region back.
    pub(super) fn is_fit_to_lead(&self, entry: &RegionEntry, store: StoreId) -> bool {
        self.may_lead(entry, store) && self.disk(store) != DiskState::Full
    }

    pub(super) fn follow_rule(&mut self, entry: &RegionEntry) {
        let Some(rule) = self.rules(entry).first() else { return };
        if !self.is_free(entry, PlanCause::Rule) {
            return;
        }
        let why = |what: String| format!("a rule {what}");
        if let Some(steps) = split_at(entry, &rule.start).or_else(|| split_at(entry, &rule.end)) {
            if self.may_split() {
                let effect = "the rule's range has regions of its own".to_owned();
                self.propose(
                    entry,
                    PlanCause::Rule,
                    why("covers a part of it".into()),
                    steps,
                    Some(effect),
                );
            }
            return;
        }
        if !self.may_move(PlanCause::Rule) || !entry.descriptor.has_only_voters() {
            return;
        }
        let voters = entry.descriptor.voter_stores();
        let leader = entry.leader().map(ReplicaId::store);
        if let Some((from, to)) = self.move_for(entry, rule) {
            let steps = self.relocation(entry, swapped(&voters, from, to));
            self.propose(
                entry,
                PlanCause::Rule,
                why(format!("has it in {}", rule.zones.join(", "))),
                steps,
                None,
            );
        } else if leader.is_some_and(|store| !self.may_lead(entry, store))
            && self.is_settled(entry)
            && let Some(to) =
                voters.into_iter().find(|it| self.may_lead(entry, *it) && self.is_steady(*it))
        {
            let steps = vec![Operator::Lead(entry.descriptor.id, to)];
            self.propose(
                entry,
                PlanCause::Rule,
                why(format!("has its leader in {}", rule.leader)),
                steps,
                None,
            );
        }
    }

    /// A voter that is in none of the rule's zones, and a better store for it. Only a constraint
    /// overrides where a client has just put the region.
    fn move_for(&self, entry: &RegionEntry, rule: &ZoneRule) -> Option<(StoreId, StoreId)> {
        let voters = entry.descriptor.voter_stores();
        let mut wanted: Vec<&str> = rule.zones.iter().map(String::as_str).collect();
        let is_astray = |store: &StoreId| {
            let at = wanted.iter().position(|zone| *zone == self.zone(*store));
            at.map(|at| wanted.swap_remove(at)).is_none()
        };
        let astray = voters.iter().copied().filter(is_astray);
        let from = astray.min_by_key(|store| self.permits(entry, *store))?;
        let is_forbidden = !self.permits(entry, from);
        if !is_forbidden && !self.is_settled(entry) {
            return None;
        }
        let is_wanted = |store: StoreId| wanted.contains(&self.zone(store));
        let takes = |store: &StoreId| {
            !voters.contains(store)
                && self.is_steady(*store)
                && self.disk(*store) == DiskState::Ok
                && (is_wanted(*store) || (is_forbidden && self.permits(entry, *store)))
        };
        let rank = |store: &StoreId| {
            (!is_wanted(*store), self.overlap(*store, &voters, from), self.share(*store).voters)
        };
        Some((from, self.cluster.stores.keys().copied().filter(takes).min_by_key(rank)?))
    }
}
