//! Whether a client's move or rule leaves regions less able to survive failures.
//!
//! [`CopyFacts::check_move`] guards the majority and the last copy, and cannot be overridden. These
//! checks guard the margin, which an operator may give up by force.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tikv_region::{RegionDescriptor, StoreId};

use crate::{CopyFacts, StoreStage, ZoneRule, scheduler::LOCATION_LABELS};

impl CopyFacts<'_> {
    /// What `region` would lose on the stores `goal`. More than `replicas` of anything is a surplus.
    pub fn redundancy_loss(
        &self,
        region: &RegionDescriptor,
        goal: &BTreeSet<StoreId>,
        replicas: usize,
    ) -> Option<String> {
        let before = self.margins(region, &region.voter_stores(), replicas);
        let after = self.margins(region, goal, replicas);
        let ((what, had), (_, has)) =
            before.into_iter().zip(after).find(|((_, had), (_, has))| has < had)?;
        Some(format!("region {} would go from {had} to {has} {what}", region.id))
    }

    /// The counts that must not fall, each with its description.
    fn margins(
        &self,
        region: &RegionDescriptor,
        voters: &BTreeSet<StoreId>,
        replicas: usize,
    ) -> Vec<(String, usize)> {
        let intact = voters.iter().filter(|store| !self.table.is_damaged(region.id, **store));
        let sound: Vec<_> = intact
            .filter_map(|store| self.stores.get(store))
            .filter(|it| it.condition.is_up && it.stage == StoreStage::Serving)
            .collect();
        let mut margins = vec![
            ("replicas".to_owned(), voters.len().min(replicas)),
            (
                "intact replicas on stores that are up and stay".to_owned(),
                sound.len().min(replicas),
            ),
        ];
        for (depth, (label, _)) in LOCATION_LABELS.into_iter().enumerate() {
            let mut domains = BTreeMap::<_, usize>::new();
            for store in &sound {
                *domains.entry(store.location.domain(depth)).or_default() += 1;
            }
            let survivors = sound.len() - domains.values().max().unwrap_or(&0);
            margins.push((format!("{label}s"), domains.len().min(replicas)));
            let survivors = survivors.min(replicas.saturating_sub(1));
            margins.push((format!("replicas that survive the loss of a {label}"), survivors));
        }
        margins
    }

    /// What would be lost if the rules `new` replaced the `stored` ones.
    pub fn rules_loss(
        &self,
        stored: &[ZoneRule],
        new: &[ZoneRule],
        replicas: usize,
    ) -> Option<String> {
        let dropped = stored.iter().find_map(|old| {
            let name = old.start.escape_ascii();
            let Some(rule) = new.iter().find(|it| (&it.start, &it.end) == (&old.start, &old.end))
            else {
                return Some(format!("the rule from {name} would be dropped"));
            };
            let is_as_strict = old.permitted.is_empty()
                || (!rule.permitted.is_empty() && rule.permitted.iter().all(|it| old.permits(it)));
            let zones = old.permitted.join(", ");
            (!is_as_strict).then(|| format!("the rule from {name} would permit more than {zones}"))
        });
        let mut changed = new.iter().filter(|rule| !stored.contains(rule));
        dropped.or_else(|| changed.find_map(|rule| self.zone_loss(rule, replicas)))
    }

    /// A region that `rule` would gather into fewer zones.
    fn zone_loss(&self, rule: &ZoneRule, replicas: usize) -> Option<String> {
        // Voters beyond those that the rule places stay in any permitted zone.
        let unplaced = replicas.saturating_sub(rule.zones.len());
        let permitted = if rule.permitted.is_empty() { replicas } else { rule.permitted.len() };
        let has = (BTreeSet::from_iter(&rule.zones).len() + unplaced).min(permitted);
        self.table.overlapping(&rule.start, &rule.end).find_map(|entry| {
            let voters = entry.descriptor.voter_stores();
            let stores = voters.iter().filter_map(|store| self.stores.get(store));
            let zones: BTreeSet<_> = stores.map(|it| it.location.zone()).collect();
            let had = zones.len().min(replicas);
            let region = entry.descriptor.id;
            (has < had).then(|| format!("region {region} would go from {had} to {has} zones"))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{RegionTable, StoreCondition, StoreLocation, StoreProfile};

    /// The facts of a region on `voters`. Stores 1 to 9 are in the zones `abcabcabc`, and in two
    /// racks each. Store 6 is down, 8 drains, and the replica on 9 is damaged.
    fn judge<T>(voters: &[u32], ask: impl FnOnce(CopyFacts<'_>, &RegionDescriptor) -> T) -> T {
        let voters = voters.iter().copied().map(StoreId).collect();
        let region = RegionDescriptor::bootstrap(&voters, &[]).remove(1);
        let mut table = RegionTable::default();
        table.learn(&region, Duration::ZERO);
        table.set_damaged(StoreId(9), [region.id].into());
        let profile = |(id, zone): (u32, char)| {
            let labels = [("zone".into(), zone.into()), ("rack".into(), (id % 2).to_string())];
            let stage = if id == 8 { StoreStage::Draining } else { StoreStage::Serving };
            let plain = StoreProfile::new(StoreCondition { is_up: id != 6, since: Duration::ZERO });
            (StoreId(id), StoreProfile { location: StoreLocation::of(&labels), stage, ..plain })
        };
        let stores = (1..).zip("abcabcabc".chars()).map(profile).collect();
        ask(CopyFacts { table: &table, stores: &stores, rules: &[] }, &region)
    }

    #[test]
    fn move_keeps_replicas_and_failure_domains() {
        const SOUND: &str = "3 to 2 intact replicas on stores that are up and stay";
        for (from, to, replicas, loss) in [
            (&[1, 2, 3][..], &[2, 3, 4][..], 3, ""),
            (&[1, 2, 3], &[1, 2, 3, 4], 3, ""),
            (&[1, 2, 3, 4], &[1, 2, 3], 3, ""),
            (&[1, 2], &[3, 4], 3, ""),
            (&[1, 2, 3], &[1], 1, ""),
            (&[1, 2, 6], &[1, 2, 4], 3, ""),
            (&[1, 2, 3], &[1], 3, "3 to 1 replicas"),
            (&[1, 2, 6], &[1, 2], 3, "3 to 2 replicas"),
            (&[1, 2, 3, 6], &[1, 2, 6], 3, SOUND),
            (&[1, 2, 3, 8], &[1, 3, 8], 3, SOUND),
            (&[1, 2, 3, 9], &[1, 2, 9], 3, SOUND),
            (&[1, 2, 3], &[1, 2, 4], 3, "3 to 2 zones"),
            (&[1, 2, 4], &[1, 2, 7], 3, "3 to 2 racks"),
            (
                &[1, 2, 3, 4, 5],
                &[1, 2, 3, 4, 7],
                5,
                "3 to 2 replicas that survive the loss of a zone",
            ),
        ] {
            let goal = to.iter().copied().map(StoreId).collect();
            let found = judge(from, |facts, region| facts.redundancy_loss(region, &goal, replicas));
            let expected = (!loss.is_empty()).then(|| format!("region 2 would go from {loss}"));
            assert_eq!(found, expected, "{from:?} to {to:?}");
        }
    }

    #[test]
    fn rules_keep_their_ranges_constraints_and_zones() {
        let rule = |start: &'static str, permitted: &str, zones: &str| ZoneRule {
            start: start.into(),
            end: format!("{start}~").into(),
            permitted: permitted.chars().map(String::from).collect(),
            zones: zones.chars().map(String::from).collect(),
            leader: "a".into(),
        };
        let stored = [rule("k", "abcd", "abc")];
        let kept = || stored[0].clone();
        for (new, loss) in [
            (vec![kept(), rule("m", "", "abd")], ""),
            (vec![kept(), rule("m", "", "a")], ""),
            (vec![rule("k", "abd", "abd")], ""),
            (vec![], "the rule from k would be dropped"),
            (vec![rule("m", "abcd", "abc")], "the rule from k would be dropped"),
            (vec![rule("k", "", "abc")], "the rule from k would permit more than a, b, c, d"),
            (vec![rule("k", "abce", "abc")], "the rule from k would permit more than a, b, c, d"),
            (vec![kept(), rule("m", "", "aab")], "region 2 would go from 3 to 2 zones"),
            (vec![kept(), rule("m", "a", "a")], "region 2 would go from 3 to 1 zones"),
        ] {
            let found = judge(&[1, 2, 3], |facts, _| facts.rules_loss(&stored, &new, 3));
            assert_eq!(found.unwrap_or_default(), loss, "{new:?}");
        }
    }
}
