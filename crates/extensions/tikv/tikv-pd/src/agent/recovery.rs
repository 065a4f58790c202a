//! Recovery from a lost majority, driven by whichever store an operator asks.
//!
//! It needs no leader of placement, and keeps no plan: each call surveys all surviving stores,
//! plans anew, and takes steps for a bounded time. No step is taken before every survivor has seen
//! the lost stores leave the store table, which ends all packets from and to them, and before the
//! table has written them off, which keeps them from returning.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_raft::Term;
use quorate_sorted::SharedSort;
use quorate_tikv_placement::{DataFloors, PlacementFloors, StoreStage, recovered_rows};
use quorate_tikv_region::{
    PLACEMENT_REGION, RecoveryFacts, RecoveryPlan, RecoveryStep, RegionEpoch, RegionId, StoreId,
    SurvivingReplica, plan_recovery,
};
use quorate_tikv_store::{RECOVERY_FEATURE_LEVEL, StoreHandle};
use serde::{Deserialize, Serialize};

use super::{
    Core, PdAgent,
    message::{Call, Outcome},
    unexpected_reply,
};
use crate::PdError;

/// A store counts as lost only after it has been silent for so long.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The timeout for a store's reply.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// For how long one call takes steps.
pub(super) const WORK_TIME: Duration = Duration::from_secs(10);

/// A request to one store, whether it leads anything or not.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RecoveryCall {
    Outlook,
    /// Its replicas behind this region.
    Survey(RegionId),
    /// A member's store has these stores taken out of the store table.
    Retire(BTreeSet<StoreId>),
    /// Only 0.2.0 sends floors with it.
    Step(Box<(RecoveryStep, Option<PlacementFloors>)>),
    /// The highest numbers in the first rows between these keys.
    Floors(Bytes, Bytes),
    /// The step with which the placement region begins again.
    PlacementStep(Box<(RecoveryStep, PlacementFloors, DataFloors)>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RecoveryAnswer {
    Outlook(Box<StoreOutlook>),
    Survey(Vec<SurvivingReplica>),
    Done,
    /// With the key at which the next page begins, if there is one.
    Floors(DataFloors, Option<Bytes>),
}

/// A store's view of the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoreOutlook {
    /// The stores in its copy of the store table, except drained ones: those that answer it, those
    /// that do not, and whether one of the latter has only just fallen silent.
    up: BTreeSet<StoreId>,
    down: BTreeSet<StoreId>,
    is_unsettled: bool,
    /// The stores that have a replica by its region table.
    holders: BTreeSet<StoreId>,
    /// The highest numbers in that table.
    epoch: RegionEpoch,
    term: Term,
    floors: PlacementFloors,
}

/// The stores that recoveries give up.
#[derive(Default)]
pub(super) struct LostStores {
    wanted: BTreeSet<StoreId>,
    written_off: BTreeSet<StoreId>,
}

/// An operator's request for a recovery.
#[derive(Debug, Default)]
pub(crate) struct RecoveryRequest {
    /// The lost stores. If there are none, all that do not answer are taken.
    pub(crate) lost: BTreeSet<StoreId>,
    pub(crate) gives_up_damage: bool,
    /// Whether steps are taken, or only planned.
    pub(crate) acts: bool,
    /// Names for the keyspaces whose records are lost, by id.
    pub(crate) keyspace_names: BTreeMap<u32, String>,
    /// The safe point stays at the newest surviving one, even if that may be outdated.
    pub(crate) keeps_safe_point: bool,
}

/// The state of a recovery before a call's steps.
#[derive(Debug)]
pub(crate) struct RecoveryOutcome {
    pub(crate) survivors: BTreeSet<StoreId>,
    /// The stores that are given up: those that do not answer, and retired ones that could return.
    pub(crate) retires: BTreeSet<StoreId>,
    pub(crate) plan: RecoveryPlan,
}

impl PdAgent {
    /// The stores that an operator has declared lost since the last call. The caller writes them
    /// off in the store table if it can. They are named again until that has happened.
    pub fn take_lost_stores(&self) -> BTreeSet<StoreId> {
        std::mem::take(&mut self.core.state.lock().lost_stores.wanted)
    }

    /// Names the stores that the store table has written off.
    pub fn set_written_off(&self, stores: BTreeSet<StoreId>) {
        self.core.state.lock().lost_stores.written_off = stores;
    }
}

impl Core {
    /// Plans, and takes steps if asked to. After `Unavailable` a later call may get further.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        request: &RecoveryRequest,
    ) -> Result<RecoveryOutcome, PdError> {
        let mut all = self.outlook()?;
        let survivors = all.up.clone();
        if survivors.len() > 1 && self.store()?.feature_level() < RECOVERY_FEATURE_LEVEL {
            return Err(PdError::Invalid(format!(
                "recovery needs feature level {RECOVERY_FEATURE_LEVEL}. When all surviving stores \
                 run this version, run `quorate ctl upgrade finalize {RECOVERY_FEATURE_LEVEL}`"
            )));
        }
        let mut clocks = Vec::new();
        for store in &survivors {
            let RecoveryAnswer::Outlook(other) = self.ask(*store, RecoveryCall::Outlook).await?
            else {
                return Err(unexpected_reply());
            };
            clocks.push(other.floors.unix_ms);
            all.add(*other);
        }
        // The median, since timestamps never come back from a clock that is far ahead.
        clocks.shared_sort();
        all.floors.unix_ms = clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        all.check(&survivors, &request.lost)?;
        let mut facts = RecoveryFacts {
            replicas: self.survey(&survivors).await?,
            stores: survivors,
            known_epoch: all.epoch,
            known_term: all.term,
            first_free_id: 0,
            gives_up_damage: request.gives_up_damage,
        };
        let plan = plan_recovery(&facts);
        let mut retires = all.down;
        // Below that level no retired store returns.
        if !plan.is_empty() && self.store()?.feature_level() >= RECOVERY_FEATURE_LEVEL {
            let absent = &all.holders - &facts.stores;
            retires.extend(&absent - &self.state.lock().lost_stores.written_off);
        }
        if request.acts && !plan.steps.is_empty() {
            self.cut_off(&facts.stores, &retires).await?;
            self.confirm_plan(&facts, &plan).await?;
            let boundaries = quorate_tikv_txn::bootstrap_boundaries();
            if plan.new_ids > 0 {
                let spare = u32::try_from(boundaries.len()).unwrap_or_default();
                facts.first_free_id = self.allocate_ids(plan.new_ids + spare).await?;
            }
            let ids = facts.replicas.iter().map(|replica| replica.descriptor.id.0);
            all.floors.last_region = ids.fold(all.floors.last_region, u64::max);
            let spare_id = facts.first_free_id + u64::from(plan.new_ids);
            let steps = cut_empty_regions(plan_recovery(&facts).steps, &boundaries, spare_id);
            self.take_steps(steps, &facts, &all.floors, request).await?;
        }
        Ok(RecoveryOutcome { survivors: facts.stores, retires, plan })
    }

    /// Succeeds once no survivor has a lost store in its table, and none can return.
    async fn cut_off(
        self: &Arc<Self>,
        survivors: &BTreeSet<StoreId>,
        lost: &BTreeSet<StoreId>,
    ) -> Result<(), PdError> {
        let Some(first) = lost.first() else { return Ok(()) };
        for store in survivors {
            self.ask(*store, RecoveryCall::Retire(lost.clone())).await?;
        }
        Err(PdError::Unavailable(format!(
            "store {first} is not retired yet. If no member's store runs, repeat the command at a \
             member. It needs a majority of etcd's members: if that is lost too, start one with \
             --force-new-cluster"
        )))
    }

    /// A survey is not of one moment, and could miss a replica that is made or moved meanwhile.
    pub(crate) async fn confirm_plan(
        self: &Arc<Self>,
        facts: &RecoveryFacts,
        plan: &RecoveryPlan,
    ) -> Result<(), PdError> {
        let again = RecoveryFacts { replicas: self.survey(&facts.stores).await?, ..facts.clone() };
        if plan_recovery(&again).ranges == plan.ranges {
            return Ok(());
        }
        Err(PdError::Unavailable("the surviving regions are still changing".into()))
    }

    async fn take_steps(
        self: &Arc<Self>,
        steps: Vec<(StoreId, RecoveryStep)>,
        facts: &RecoveryFacts,
        floors: &PlacementFloors,
        request: &RecoveryRequest,
    ) -> Result<(), PdError> {
        let deadline = self.now() + WORK_TIME;
        for (store, step) in steps {
            let begins = matches!(step, RecoveryStep::Refound { .. } | RecoveryStep::Create { .. });
            let call = if begins && step.region() == PLACEMENT_REGION {
                let data = DataFloors {
                    keyspace_names: request.keyspace_names.clone(),
                    keeps_safe_point: request.keeps_safe_point,
                    ..self.data_floors(facts).await?
                };
                RecoveryCall::PlacementStep(Box::new((step, floors.clone(), data)))
            } else {
                RecoveryCall::Step(Box::new((step, None)))
            };
            self.ask(store, call).await?;
            if self.now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    async fn survey(
        self: &Arc<Self>,
        stores: &BTreeSet<StoreId>,
    ) -> Result<Vec<SurvivingReplica>, PdError> {
        let mut replicas = Vec::new();
        for store in stores {
            let mut next = Some(RegionId(0));
            while let Some(after) = next {
                let answer = self.ask(*store, RecoveryCall::Survey(after)).await?;
                let RecoveryAnswer::Survey(page) = answer else { return Err(unexpected_reply()) };
                next = page.last().map(|last| last.descriptor.id).filter(|last| *last > after);
                replicas.extend(page);
            }
        }
        Ok(replicas)
    }

    pub(super) async fn ask(
        self: &Arc<Self>,
        store: StoreId,
        call: RecoveryCall,
    ) -> Result<RecoveryAnswer, PdError> {
        match self.call_store(store, Call::Recovery(call), ANSWER_WAIT).await {
            Ok(Outcome::Recovery(answer)) => Ok(answer),
            Ok(_) => Err(unexpected_reply()),
            Err(error) => Err(PdError::Unavailable(format!("store {store}: {error}"))),
        }
    }

    pub(super) async fn answer_recovery(
        &self,
        call: RecoveryCall,
    ) -> Result<RecoveryAnswer, PdError> {
        Ok(match call {
            RecoveryCall::Outlook => RecoveryAnswer::Outlook(self.outlook()?.into()),
            RecoveryCall::Survey(after) => RecoveryAnswer::Survey(
                self.request(|store: &StoreHandle, done| store.survey(after, done)).await?,
            ),
            RecoveryCall::Retire(mut lost) => {
                let mut state = self.state.lock();
                lost.retain(|store| !state.peers.is_up(*store));
                state.lost_stores.wanted = lost;
                RecoveryAnswer::Done
            }
            RecoveryCall::Step(step) => {
                let (step, floors) = *step;
                self.take_step(step, floors, DataFloors::default()).await?
            }
            RecoveryCall::Floors(start, end) => self.floors_page(start, end).await?,
            RecoveryCall::PlacementStep(step) => {
                let (step, floors, data) = *step;
                self.take_step(step, Some(floors), data).await?
            }
        })
    }

    async fn take_step(
        &self,
        step: RecoveryStep,
        floors: Option<PlacementFloors>,
        data: DataFloors,
    ) -> Result<RecoveryAnswer, PdError> {
        let ask = |store: &StoreHandle, done| {
            store.recover(step, move |view| recovered_rows(floors, &data, view), done);
        };
        self.request(ask).await.map(|()| RecoveryAnswer::Done)
    }

    fn outlook(&self) -> Result<StoreOutlook, PdError> {
        let state = self.state.lock();
        let now = self.now();
        let unread = || PdError::Unavailable("the store table has not been read yet".into());
        let mut stores = state.peers.conditions(now).ok_or_else(unread)?;
        stores.retain(|store, _| state.catalog.stage(*store) != StoreStage::Retired);
        let those = |is_up| stores.iter().filter(move |(_, it)| it.is_up == is_up);
        let mut outlook = StoreOutlook {
            up: those(true).map(|(store, _)| *store).collect(),
            down: those(false).map(|(store, _)| *store).collect(),
            is_unsettled: those(false).any(|(_, it)| now < it.since + LOST_AFTER),
            holders: state.table.stores().collect(),
            epoch: RegionEpoch { version: 1, conf_version: 1 },
            term: Term(1),
            floors: PlacementFloors {
                catalog: state.catalog.clone(),
                unix_ms: self.clock.unix_millis(),
                last_region: self.config.first_free_region_id,
                settings: state.settings.clone(),
            },
        };
        for entry in state.table.overlapping(b"", b"").chain(state.table.get(PLACEMENT_REGION)) {
            outlook.raise(entry.descriptor.epoch, Term(entry.term));
            outlook.floors.last_region = outlook.floors.last_region.max(entry.descriptor.id.0);
        }
        Ok(outlook)
    }
}

/// Gives ranges that begin empty the initial `boundaries`, on which clients' scans rely. Each
/// boundary has its id, counted from `first_id`.
fn cut_empty_regions(
    steps: Vec<(StoreId, RecoveryStep)>,
    boundaries: &[Vec<u8>],
    first_id: u64,
) -> Vec<(StoreId, RecoveryStep)> {
    let mut cut = Vec::new();
    for (store, mut step) in steps {
        if let RecoveryStep::Create { region, base } = &mut step {
            for (id, key) in (first_id..).zip(boundaries) {
                if region.contains(key) && region.start != *key {
                    let mut left = region.clone();
                    region.start = key.clone().into();
                    (left.id, left.end) = (RegionId(id), region.start.clone());
                    cut.push((store, RecoveryStep::Create { region: left, base: *base }));
                }
            }
        }
        cut.push((store, step));
    }
    cut
}

impl StoreOutlook {
    fn raise(&mut self, epoch: RegionEpoch, term: Term) {
        self.epoch.version = self.epoch.version.max(epoch.version);
        self.epoch.conf_version = self.epoch.conf_version.max(epoch.conf_version);
        self.term = self.term.max(term);
    }

    fn add(&mut self, other: Self) {
        self.raise(other.epoch, other.term);
        self.up.extend(other.up);
        self.down.extend(other.down);
        self.holders.extend(other.holders);
        self.is_unsettled |= other.is_unsettled;
        self.floors.raise(other.floors);
    }

    /// Checks, on the sum of all survivors' outlooks, that each store either survives or is lost.
    fn check(
        &self,
        survivors: &BTreeSet<StoreId>,
        lost: &BTreeSet<StoreId>,
    ) -> Result<(), PdError> {
        if let Some(store) = lost.intersection(&self.up).next() {
            return Err(PdError::Invalid(format!(
                "store {store} still answers, so it is not lost: leave it out, or stop it for good"
            )));
        }
        let mut disputed = self.up.difference(survivors).chain(self.down.intersection(survivors));
        if let Some(store) = disputed.next() {
            return Err(PdError::Unavailable(format!(
                "store {store} answers some stores and not others: repair the network, or stop it"
            )));
        }
        if self.is_unsettled {
            return Err(PdError::Unavailable("a store has only just stopped answering".into()));
        }
        match self.down.difference(lost).next().filter(|_| !lost.is_empty()) {
            Some(store) => Err(PdError::Invalid(format!(
                "store {store} does not answer either, and may have newer data: start it, or name \
                 it as lost too"
            ))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, Index};
    use quorate_tikv_region::RegionDescriptor;

    use super::*;

    #[test]
    fn empty_range_is_cut_at_the_initial_boundaries() {
        let store = StoreId(1);
        let base = EntryId { term: Term(1), index: Index(1) };
        let regions = RegionDescriptor::bootstrap(&[store].into(), &["g".into()]);
        let steps =
            regions.into_iter().map(|region| (store, RecoveryStep::Create { region, base }));
        let steps = cut_empty_regions(steps.collect(), &["g".into(), "m".into(), "t".into()], 70);
        let text = |(_, step): &(StoreId, RecoveryStep)| {
            let RecoveryStep::Create { region, .. } = step else { panic!("{step:?}") };
            format!("{} {}-{}", region.id, region.start.escape_ascii(), region.end.escape_ascii())
        };
        let texts: Vec<_> = steps.iter().map(text).collect();
        assert_eq!(texts, ["1 -", "2 -g", "71 g-m", "72 m-t", "3 t-"]);
    }

    fn stores(ids: &[u32]) -> BTreeSet<StoreId> {
        ids.iter().copied().map(StoreId).collect()
    }

    fn outlook(up: &[u32], down: &[u32], highest: u64) -> StoreOutlook {
        StoreOutlook {
            up: stores(up),
            down: stores(down),
            is_unsettled: false,
            holders: stores(down),
            epoch: RegionEpoch { version: highest, conf_version: highest },
            term: Term(highest),
            floors: PlacementFloors { last_region: highest, ..PlacementFloors::default() },
        }
    }

    #[test]
    fn any_survivors_doubt_stops_a_recovery() {
        let agreed = || outlook(&[1, 2], &[3, 4], 1);
        for (other, lost, expected) in [
            (agreed(), &[][..], "Ok"),
            (agreed(), &[3, 4], "Ok"),
            (agreed(), &[3], "store 4 does not answer either"),
            (agreed(), &[2, 3, 4], "store 2 still answers"),
            (outlook(&[1, 2, 3], &[4], 1), &[], "store 3 answers some"),
            (outlook(&[2], &[1, 3, 4], 1), &[], "store 1 answers some"),
            (StoreOutlook { is_unsettled: true, ..agreed() }, &[], "only just"),
        ] {
            let mut all = agreed();
            all.add(other);
            all.add(agreed());
            let verdict = format!("{:?}", all.check(&stores(&[1, 2]), &stores(lost)));
            assert!(verdict.contains(expected), "{verdict}, not {expected}");
        }
    }

    #[test]
    fn outlooks_add_up_to_the_highest_numbers() {
        let mut all = outlook(&[], &[3], 1);
        all.add(outlook(&[], &[4], 9));
        all.add(outlook(&[], &[], 2));
        let RegionEpoch { version, conf_version } = all.epoch;
        assert_eq!([version, conf_version, all.term.0, all.floors.last_region], [9; 4]);
        assert_eq!(all.holders, stores(&[3, 4]));
    }
}
