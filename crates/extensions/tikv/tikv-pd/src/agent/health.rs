//! Findings about regions, stores and placement, from this store's own knowledge.
//!
//! Trouble that starts, elections, splits and moves bring with them is reported only once it lasts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    ops::ControlFlow,
    time::Duration,
};

use quorate_duties::{
    HealthFinding, HealthReport,
    Severity::{Critical, Note, Warning},
    codes::{members::NO_REDUNDANCY, process, regions::REGION_NO_MAJORITY},
};
use quorate_tikv_placement::{
    GC_WORKER, STEP_PROBATION, SettingName, StoreProfile, StoreStage, ZoneRule, duration_text,
};
use quorate_tikv_proto::LOGICAL_BITS;
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, ReplicaId, StoreId};

use super::{Core, PdAgent, State};
use crate::codes;

/// The time for which a store must be silent before it is reported, with its regions.
const DOWN_GRACE: Duration = Duration::from_secs(5);
/// The same for placement's leader.
const LEADERLESS_GRACE: Duration = Duration::from_secs(10);
/// The time that the scheduler has to add replicas after the stores or the settings have changed.
const REPAIR_GRACE: Duration = Duration::from_mins(1);
/// The time for which a plan or a garbage collection pass may make no progress.
pub(super) const STALL_GRACE: Duration = Duration::from_mins(5);
/// The time for which a store's leaders may be evicted, which is ample for a restart.
const EVICTION_GRACE: Duration = Duration::from_mins(10);
/// A service is reported when it keeps the safe point back by this many life times.
const HELD_LIFE_TIMES: u32 = 2;
/// Timestamps that are further ahead of the clock are reported.
const AHEAD_MS_MIN: u64 = 60_000;
/// The fewest replicas, or zones, whose majority survives the loss of one.
const REDUNDANT_MIN: usize = 3;
/// The most regions or stores that one finding names.
const NAMED_MAX: usize = 8;
/// The most regions with differing checksums that are remembered.
const DIVERGED_KEPT_MAX: usize = 64;

/// Since when the things have been as they are.
#[derive(Default)]
pub(super) struct HealthWatch {
    led_at: Duration,
    pub(super) settings_since: Duration,
    /// The collectable point, and when it last moved or had nothing to wait for.
    collected: (u64, Duration),
    /// The two replicas that differed. The entry is removed when either is replaced.
    diverged: BTreeMap<RegionId, [ReplicaId; 2]>,
    /// When this store first saw each present eviction.
    evicted: BTreeMap<StoreId, Duration>,
}

impl HealthWatch {
    pub(super) fn new(now: Duration) -> Self {
        Self { led_at: now, settings_since: now, collected: (0, now), ..Self::default() }
    }
}

impl State {
    pub(super) fn tick_watch(&mut self, now: Duration) {
        if self.leader_of(PLACEMENT_REGION).is_some() {
            self.watch.led_at = now;
        }
        let evicted = self.settings.marks.keys().copied().filter(|store| self.is_evicted(*store));
        let since = |store: StoreId| self.watch.evicted.get(&store).copied().unwrap_or(now);
        let evicted = evicted.map(|store| (store, since(store))).collect();
        self.watch.evicted = evicted;
        let Self { watch, table, catalog, .. } = self;
        if catalog.gc.collectable >= catalog.gc.announced
            || catalog.gc.collectable != watch.collected.0
        {
            watch.collected = (catalog.gc.collectable, now);
        }
        watch.diverged.retain(|region, replicas| {
            let entry = table.get(*region);
            entry.is_some_and(|it| replicas.iter().all(|replica| !it.descriptor.excludes(*replica)))
        });
    }

    /// They are notes, since the operator may have chosen the same, and the state does not tell.
    fn overridden_settings(&self) -> Vec<HealthFinding> {
        let overridden = |name: SettingName| {
            let (what, remedy) = match name {
                SettingName::RawSplits if self.settings.values.get(&name) == Some(&0) => (
                    "is 0, so raw keys with the same first eight bytes stay in one region, however \
                     large. A store sets this when raw and transactional clients share a \
                     connection to PD.",
                    "Give raw clients a connection of their own, then run `quorate ctl settings \
                     set tikv-raw-splits 1`. Behind a pooling proxy, leave it at 0.",
                ),
                SettingName::GcLifeTime if self.catalog.gc.is_managed => (
                    "has no effect, since a client has taken over the safe point.",
                    "Keep that client's garbage collection running, and set the life time there. \
                     If it was a mistake, run `quorate ctl region safe-point resume`.",
                ),
                SettingName::RawSplits
                | SettingName::GcLifeTime
                | SettingName::Replicas
                | SettingName::SplitSize
                | SettingName::StoreDownTime
                | SettingName::MoveRate
                | SettingName::SnapshotRate => return None,
            };
            let what = format!("The setting {} {what}", name.flag());
            Some(codes::SETTING_OVERRIDDEN.finding(Note, what).with_remedy(remedy))
        };
        SettingName::ALL.into_iter().filter_map(overridden).collect()
    }

    pub(super) fn note_divergence(&mut self, region: RegionId, stores: [StoreId; 2]) {
        if let Some(entry) = self.table.get(region)
            && let [Some(one), Some(other)] = stores.map(|it| entry.descriptor.replica_on(it))
            && self.watch.diverged.len() < DIVERGED_KEPT_MAX
        {
            self.watch.diverged.insert(region, [one, other]);
        }
    }
}

/// A count, with the first few by name.
#[derive(Default)]
struct Examples(usize, Vec<String>);

impl Examples {
    fn add(&mut self, name: impl Display) {
        self.0 += 1;
        if self.1.len() < NAMED_MAX {
            self.1.push(name.to_string());
        }
    }

    /// Such as `2, 3 and 7 more`; `None` if there are none.
    fn text(&self) -> Option<String> {
        let named = self.1.join(", ");
        let more = self.0 - self.1.len();
        (self.0 > 0).then(|| if more > 0 { format!("{named} and {more} more") } else { named })
    }
}

fn listed(names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut examples = Examples::default();
    for name in names {
        examples.add(name);
    }
    examples.text()
}

/// Whether the loss of one zone leaves no majority of the voters, of which each is in `zones`.
fn needs_one_zone(zones: &[&str]) -> bool {
    zones.iter().any(|zone| 2 * zones.iter().filter(|it| *it == zone).count() >= zones.len())
}

fn seconds(time: Duration) -> String {
    duration_text(time.as_secs().saturating_mul(1_000))
}

/// The finding of a setting that keeps fewer replicas than the stores could, and than survive a
/// loss.
fn too_few_replicas(
    replicas: usize,
    stores: &BTreeMap<StoreId, StoreProfile>,
) -> Option<HealthFinding> {
    (replicas < stores.len().min(REDUNDANT_MIN)).then(|| {
        let harm = if replicas == 1 { "destroys" } else { "stops" };
        let what =
            format!("tikv-replicas is {replicas}, so the loss of one store {harm} its regions.");
        let remedy = "Run `quorate ctl settings set tikv-replicas 3`.";
        NO_REDUNDANCY.finding(Warning, what).with_remedy(remedy)
    })
}

/// The finding of regions that the loss of one store stops, while there are too few stores for more
/// replicas. A witness has no store.
fn too_few_stores_for(regions: &str, stores: usize) -> HealthFinding {
    let stores = if stores == 1 { "is only one store" } else { "are only two stores" };
    let what = format!("There {stores}, so the loss of one stops these regions: {regions}.");
    let remedy = "Add a member with --tikv, or a store with --tikv-join. A witness has no store.";
    NO_REDUNDANCY.finding(Warning, what).with_remedy(remedy)
}

impl PdAgent {
    /// Adds the findings about regions, stores, placement and clocks. It needs no quorum.
    pub fn examine(&self, report: &mut HealthReport) {
        let core = &self.core;
        let now = self.core.now();
        let sharing = core.tenants_that_share();
        let state = core.state.lock();
        let mut stores = core.known_profiles(&state);
        stores.retain(|_, it| it.stage != StoreStage::Retired);
        let age = |it: &StoreProfile| now.saturating_sub(it.condition.since);
        let is_down = |it: &StoreProfile| !it.condition.is_up && age(it) >= DOWN_GRACE;
        let down = stores.iter().filter(|(_, it)| is_down(it)).map(|(store, profile)| {
            let name = state.catalog.stores.get(store).map(|it| format!(" ({})", it.info.name));
            format!("{store}{} for {}", name.unwrap_or_default(), seconds(age(profile)))
        });
        let down = listed(down).map(|it| format!("These stores have not answered: {it}."));
        let has_hole = down.is_some() && !state.table.is_complete();
        report.check("stores", down.map(|what| codes::STORE_DOWN.finding(Warning, what)));
        report.check("addresses of stores", core.shared_addresses(&state));
        let leaderless = now.saturating_sub(state.watch.led_at);
        let leaderless = (leaderless >= LEADERLESS_GRACE).then(|| {
            let what =
                format!("This store has known no leader of placement for {}.", seconds(leaderless));
            codes::PLACEMENT_NO_LEADER.finding(Critical, what)
        });
        report.check("placement's leader", leaderless);
        report.check("copies of regions", core.bad_copies(&state, &stores));
        report.check("plans and drains", core.stuck_moves(&state, &stores));
        report.check("garbage collection", core.held_garbage(&state));
        report.check("settings that clients change", state.overridden_settings());
        let splits_raw_keys = state.settings.values.get(&SettingName::RawSplits) != Some(&0);
        let shared = listed(sharing).filter(|_| splits_raw_keys).map(|users| {
            let what = format!(
                "Raw and transactional clients of these users share a connection to PD: {users}."
            );
            codes::CONNECTION_SHARED.finding(Warning, what)
        });
        report.check("connections to PD", shared);
        report.check("clocks of stores", core.clock_skews(&state));
        let is_settled = stores.values().all(|it| age(it) >= REPAIR_GRACE)
            && now >= state.watch.settings_since + REPAIR_GRACE;
        let wanted = core.replicas_in(&state).min(stores.len());
        // A region that one loss stops has no time of grace.
        let wanted = if is_settled { wanted } else { wanted.min(REDUNDANT_MIN) };
        report
            .check("number of stores", core.too_few_stores(&state, &stores).filter(|_| is_settled));
        // A cluster that starts has two stores for a moment. One that is drained still counts
        // while regions have replicas on it.
        let serving = stores.values().filter(|it| it.stage == StoreStage::Serving).count();
        let is_pair =
            serving == 2 && stores.values().all(|it| it.condition.is_up && age(it) >= DOWN_GRACE);
        let fragile = too_few_replicas(core.replicas_in(&state), &stores);
        let rules = state.rules_in_force();
        let raw_rules = state.raw_rules();
        drop(state);
        let fragile = fragile.or_else(|| is_pair.then(|| self.fragile_regions(serving))?);
        report.check("redundancy of regions", fragile);
        let has_zones = stores.values().any(|it| !it.location.zone().is_empty());
        if is_settled && (has_zones || !rules.is_empty()) {
            report.check("zones of regions", self.misplaced_regions(&stores, &rules, &raw_rules));
        }
        let answering = stores.iter().filter(|(_, it)| !is_down(it)).map(|(store, _)| *store);
        let mut findings = self.weak_regions(&answering.collect(), wanted);
        if has_hole {
            let what = "No store that answers has a replica of some regions.";
            findings.push(REGION_NO_MAJORITY.finding(Critical, what));
        }
        report.check("majorities of regions", findings);
    }

    /// The finding of a cluster of several `members` of which only one has a store. etcd's keys
    /// have copies there, so an operator expects them of the regions too.
    pub fn lone_store_among(&self, members: usize) -> Option<HealthFinding> {
        let state = self.core.state.lock();
        let stores = self.core.known_profiles(&state);
        let is_lone = stores.values().filter(|it| it.stage != StoreStage::Retired).count() == 1
            && members > 1
            && self.core.replicas_in(&state) > 1
            && self.core.now() >= state.peers.started_at + LEADERLESS_GRACE;
        drop(state);
        is_lone.then(|| self.fragile_regions(1))?
    }

    /// The regions whose voters are too few to survive the loss of one.
    fn fragile_regions(&self, stores: usize) -> Option<HealthFinding> {
        let mut fragile = Examples::default();
        let mut judge = |region: &RegionDescriptor| {
            if region.members.voters.len() < REDUNDANT_MIN {
                fragile.add(region.id);
            }
            ControlFlow::Continue(())
        };
        _ = self.region_overview(PLACEMENT_REGION).map(|found| judge(&found.region));
        self.walk_regions(&[], |found| judge(&found.region));
        fragile.text().map(|regions| too_few_stores_for(&regions, stores))
    }

    /// The regions outside their rule's zones, and those without a rule that need one zone.
    fn misplaced_regions(
        &self,
        stores: &BTreeMap<StoreId, StoreProfile>,
        rules: &[ZoneRule],
        raw_rules: &[ZoneRule],
    ) -> Vec<HealthFinding> {
        let all: BTreeSet<_> = stores.values().map(|it| it.location.zone()).collect();
        let [mut forbidden, mut bunched] = <[Examples; 2]>::default();
        let mut judge = |region: &RegionDescriptor| {
            let voters = region.voter_stores().into_iter().filter_map(|it| stores.get(&it));
            let zones: Vec<_> = voters.map(|it| it.location.zone()).collect();
            let can_spread = zones.len().min(all.len()) >= REDUNDANT_MIN;
            let rules = ZoneRule::covering(rules, region);
            // A learner has the data too.
            let is_broken = |rule: &ZoneRule| {
                let mut holders = region.replicas().filter_map(|it| stores.get(&it.store()));
                holders.any(|it| !rule.permits(it.location.zone()))
            };
            if rules.iter().chain(ZoneRule::covering(raw_rules, region)).any(is_broken) {
                forbidden.add(region.id);
            } else if rules.is_empty() && can_spread && needs_one_zone(&zones) {
                bunched.add(region.id);
            }
            ControlFlow::Continue(())
        };
        _ = self.region_overview(PLACEMENT_REGION).map(|found| judge(&found.region));
        self.walk_regions(&[], |found| judge(&found.region));
        let forbidden = forbidden.text().map(|regions| {
            let what = format!("These regions have a replica in a forbidden zone: {regions}.");
            codes::ZONE_RULE_BROKEN.finding(Warning, what)
        });
        let bunched = bunched.text().map(|regions| {
            let what = format!("These regions need one zone for their majority: {regions}.");
            NO_REDUNDANCY.finding(Warning, what).with_remedy(
                "See whether `quorate ctl region plan` is spreading them. If not, check `quorate \
                 ctl region scheduler`, and the free space in the other zones. Four replicas need four zones.",
            )
        });
        forbidden.into_iter().chain(bunched).collect()
    }

    /// Walks the table in chunks. A region should have `wanted` voters.
    fn weak_regions(&self, answering: &BTreeSet<StoreId>, wanted: usize) -> Vec<HealthFinding> {
        let [mut lost, mut at_risk, mut short] = <[Examples; 3]>::default();
        let mut judge = |region: &RegionDescriptor| {
            let sets = [&region.members.voters, &region.members.voters_outgoing];
            let counts = sets.map(|set| {
                let stores = set.iter().map(|voter| ReplicaId::from(*voter).store());
                (stores.filter(|store| answering.contains(store)).count(), set.len())
            });
            let weakened = || counts.iter().filter(|(up, all)| up < all);
            if weakened().any(|(up, all)| 2 * up <= *all) {
                lost.add(region.id);
            } else if weakened().any(|(up, all)| 2 * up <= all + 2) {
                at_risk.add(region.id);
            } else if region.members.voters.len() < wanted {
                short.add(region.id);
            }
            ControlFlow::Continue(())
        };
        _ = self.region_overview(PLACEMENT_REGION).map(|found| judge(&found.region));
        self.walk_regions(&[], |found| judge(&found.region));
        let fewer = format!("have fewer than {wanted} replicas");
        let kinds = [
            (lost, REGION_NO_MAJORITY, Critical, "have no majority"),
            (at_risk, codes::REGION_AT_RISK, Critical, "lose their majority with one more store"),
            (short, codes::REGION_SHORT_OF_REPLICAS, Warning, &fewer),
        ];
        let findings = kinds.into_iter().filter_map(|(regions, code, severity, trouble)| {
            Some(code.finding(severity, format!("These regions {trouble}: {}.", regions.text()?)))
        });
        findings.collect()
    }
}

impl Core {
    /// A cluster that has only ever had one store is meant to have no replication.
    fn too_few_stores(
        &self,
        state: &State,
        stores: &BTreeMap<StoreId, StoreProfile>,
    ) -> Option<HealthFinding> {
        let count = stores.len();
        let wanted = self.replicas_in(state);
        let has_had_others = state.catalog.stores.keys().any(|it| *it != self.config.store.id);
        (count < wanted && (count > 1 || has_had_others)).then(|| {
            let what = format!(
                "Regions should have {wanted} replicas, but there are stores for only {count}."
            );
            codes::TOO_FEW_STORES.finding(Note, what)
        })
    }

    /// A store that is down may have left its address to its successor.
    fn shared_addresses(&self, state: &State) -> Vec<HealthFinding> {
        let mut by_url = BTreeMap::<String, Vec<StoreId>>::new();
        for store in self.store_views(state) {
            if let Some(url) = store.info.client_urls.first()
                && store.down_for.is_none()
                && !store.is_tombstone()
            {
                by_url.entry(url.clone()).or_default().push(store.info.id);
            }
        }
        let shared = by_url.into_iter().filter(|(_, stores)| stores.len() > 1);
        let findings = shared.filter_map(|(url, stores)| {
            let what = format!("Stores {} all advertise {url}.", listed(stores)?);
            Some(codes::STORES_SHARE_ADDRESS.finding(Critical, what))
        });
        findings.collect()
    }

    fn bad_copies(
        &self,
        state: &State,
        stores: &BTreeMap<StoreId, StoreProfile>,
    ) -> Vec<HealthFinding> {
        let mut damaged = Examples::default();
        let mut severity = Warning;
        for (store, region) in state.table.damaged().filter(|(it, _)| stores.contains_key(it)) {
            let entry = state.table.get(region);
            let Some(entry) = entry.filter(|it| it.descriptor.replica_on(store).is_some()) else {
                continue;
            };
            damaged.add(format_args!("region {region} on store {store}"));
            let is_whole = |it| !state.table.is_damaged(region, it) && state.peers.is_up(it);
            if !entry.descriptor.voter_stores().into_iter().any(is_whole) {
                severity = Critical;
            }
        }
        let damaged = damaged.text().map(|replicas| {
            let more = if severity == Critical {
                " Some have no intact replica that answers."
            } else {
                ""
            };
            let what = format!("These replicas are damaged: {replicas}.{more}");
            codes::REPLICA_DAMAGED.finding(severity, what)
        });
        let diverged = state.watch.diverged.iter().map(|(region, [one, other])| {
            format!("region {region} on stores {} and {}", one.store(), other.store())
        });
        let diverged = listed(diverged).map(|replicas| {
            let what = format!("Store {} saw checksums differ: {replicas}.", self.config.store.id);
            codes::REPLICAS_DIFFER.finding(Critical, what)
        });
        damaged.into_iter().chain(diverged).collect()
    }

    fn stuck_moves(
        &self,
        state: &State,
        stores: &BTreeMap<StoreId, StoreProfile>,
    ) -> Vec<HealthFinding> {
        let has_heard_all = self.now() >= state.peers.started_at + DOWN_GRACE;
        let draining = stores.iter().filter(|(_, it)| it.stage == StoreStage::Draining);
        let drains = draining.filter(|_| has_heard_all).filter_map(|(store, _)| {
            let what =
                format!("Store {store} is not drained: {}.", self.stuck_drain(state, *store)?);
            Some(codes::DRAIN_STUCK.finding(Warning, what))
        });
        let plans = listed(state.stuck_plans(self.now())).map(|plans| {
            codes::PLAN_STUCK.finding(Warning, format!("These plans make no progress: {plans}."))
        });
        let evicted = state.watch.evicted.iter().filter_map(|(store, since)| {
            (stores.contains_key(store) && self.now() >= *since + EVICTION_GRACE).then_some(store)
        });
        let evicted = listed(evicted).map(|ids| {
            let what = format!("The leaders of these stores are still evicted: {ids}.");
            codes::STORE_EVICTED.finding(Warning, what)
        });
        drains.chain(plans).chain(evicted).collect()
    }

    fn held_garbage(&self, state: &State) -> Vec<HealthFinding> {
        let gc = &state.catalog.gc;
        let now = self.now();
        let mut findings = Vec::new();
        let waited = now.saturating_sub(state.watch.collected.1);
        if waited >= STALL_GRACE {
            let what = format!(
                "For {} some region has not resolved its locks below the safe point.",
                seconds(waited)
            );
            findings.push(codes::GC_STALLED.finding(Warning, what));
        }
        let Some(life_time) = self.gc_life_time(state) else {
            if state.leading_term().is_some() && now >= state.peers.started_at + REPAIR_GRACE {
                let what =
                    "A joined store leads placement, and the life time is not replicated yet.";
                let remedy = "Raise the cluster to feature level 5, or move the lead to a member's \
                              store with `quorate ctl region transfer-leader 1 STORE`.";
                findings.push(codes::GC_STALLED.finding(Warning, what).with_remedy(remedy));
            }
            return findings;
        };
        // The collector's own claim is its life time.
        let due_ms = state.pace.limit_ms(now);
        let now_s = self.proven_seconds();
        let claims =
            gc.services.iter().filter(|(name, it)| *name != GC_WORKER && it.expires_s > now_s);
        let held = claims.filter_map(|(name, claim)| {
            let behind = Duration::from_millis(due_ms.saturating_sub(claim.point >> LOGICAL_BITS));
            (behind > life_time.saturating_mul(HELD_LIFE_TIMES))
                .then(|| format!("\"{}\" by {}", name.escape_ascii(), seconds(behind)))
        });
        findings.extend(listed(held).map(|services| {
            let what = format!("These services keep the safe point back: {services}.");
            codes::SAFE_POINT_HELD.finding(Warning, what)
        }));
        findings
    }

    fn clock_skews(&self, state: &State) -> Vec<HealthFinding> {
        let me = self.config.store.id;
        let now = self.wall_clocks();
        let steady = self.steady.read();
        let own = steady.own_skew_ms(now).map(|skew_ms| (me, skew_ms));
        let skews = own.into_iter().chain(steady.other_skews_ms()).map(|(store, skew_ms)| {
            let by = seconds(Duration::from_millis(skew_ms.unsigned_abs().saturating_add(500)));
            format!("store {store} is {by} {}", if skew_ms > 0 { "ahead" } else { "behind" })
        });
        let skews = listed(skews).map(|skews| {
            let what = format!(
                "Wall clocks differ from the time that store {me} keeps: {skews}. A step is \
                 followed after {}, unless most stores disagree.",
                seconds(STEP_PROBATION)
            );
            process::CLOCK_SKEW.finding(Warning, what)
        });
        let oracle = state.timestamps.oracle.as_ref().filter(|_| state.leading_term().is_some());
        let ahead_ms = oracle.map(|it| it.last_ms().saturating_sub(steady.steady_ms(now)));
        let ahead = ahead_ms.filter(|it| *it >= AHEAD_MS_MIN).map(|ahead_ms| {
            let by = seconds(Duration::from_millis(ahead_ms));
            let remedy = "Check the clocks. If they are right, nothing is needed: timestamps never \
                          fall, and run an eighth slower until the clock has caught up.";
            let what = format!("Timestamps are {by} ahead of the clock.");
            process::CLOCK_SKEW.finding(Note, what).with_remedy(remedy)
        });
        skews.into_iter().chain(ahead).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_in_one_zone_are_needed() {
        let needs = |zones: &str| needs_one_zone(&zones.split(' ').collect::<Vec<_>>());
        assert_eq!(
            ["a a b", "a a b c", "a b c", "a a b b c"].map(needs),
            [true, true, false, false]
        );
    }
}
