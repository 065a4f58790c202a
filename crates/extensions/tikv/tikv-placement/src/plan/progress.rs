//! The placement leader's next action for a stored plan.
//!
//! A region's leader may be working on an order that the table does not show yet. So a step that
//! places replicas counts as done only once that leader has answered it: the answer proves that
//! every earlier order has been replaced.

use std::{collections::BTreeSet, time::Duration};

use quorate_duties::UnsafeStep;
use quorate_tikv_region::{RegionId, StoreId};

use super::{PlanCause, PlanChange, PlanState, RegionPlan};
use crate::{
    ClusterFacts, Operator, OperatorStep, SchedulerMode, StoreStage,
    operator::{is_placed, store_list},
};

/// A plan waits so long for a store that is down. A new leader waits as long beyond a deadline,
/// which another store's clock has set.
const PLAN_GRACE: Duration = Duration::from_secs(5);
/// A step fails when its region's leader has refused it this many times.
const REFUSALS_TO_FAIL: u32 = 3;

/// The leader's observations of a plan at its current position. It is not stored.
#[derive(Clone, Debug, Default)]
pub struct StepWatch {
    /// When this leader first saw the position.
    pub since: Duration,
    /// The last order that was answered with success.
    pub acknowledged: Option<OperatorStep>,
    /// The number of refused orders.
    pub refusals: u32,
    /// The error of the last failed order.
    pub obstacle: Option<String>,
    /// Whether a client's operator has taken one of the plan's regions since then.
    pub is_taken: bool,
}

/// The next thing to do for a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanAction {
    /// Nothing for now.
    Wait,
    /// Give this order, unless one is in flight.
    Order(OperatorStep),
    /// Store this change.
    Change(PlanChange),
}

impl RegionPlan {
    /// The next action at the Unix time `now_s`.
    pub fn next(&self, cluster: &ClusterFacts<'_>, watch: &StepWatch, now_s: u64) -> PlanAction {
        let watched = cluster.now.saturating_sub(watch.since);
        let is_overdue =
            watched >= self.timeout() || (now_s >= self.deadline_s && watched >= PLAN_GRACE);
        let action = match self.operator() {
            Some(operator) if self.state == PlanState::Running => {
                self.go_forward(operator, cluster, watch)
            }
            Some(operator) => self.go_back(operator, cluster, watch),
            None if self.state == PlanState::Proposed => self.await_approval(cluster),
            None => return PlanAction::Wait,
        };
        if !is_overdue || matches!(action, PlanAction::Change(_)) {
            return action;
        }
        let obstacle = watch.obstacle.as_deref().unwrap_or("no store has reported its result");
        match self.state {
            PlanState::Proposed => self.turn(PlanState::Cancelled, "it was not approved in time"),
            PlanState::Running => {
                self.turn(PlanState::RollingBack, format!("a step has timed out: {obstacle}"))
            }
            PlanState::RollingBack
            | PlanState::Done
            | PlanState::RolledBack
            | PlanState::Cancelled
            | PlanState::Failed => {
                self.end(PlanState::Failed, &format!("its rollback has timed out: {obstacle}"))
            }
        }
    }

    fn await_approval(&self, cluster: &ClusterFacts<'_>) -> PlanAction {
        let epoch = cluster.table.get(self.draft.region).map(|entry| entry.descriptor.epoch);
        if epoch > Some(self.draft.epoch) || self.is_region_gone(cluster) {
            self.turn(PlanState::Cancelled, "the region has changed")
        } else if cluster.settings.mode == SchedulerMode::Auto {
            PlanAction::Change(PlanChange::Approve(self.id))
        } else {
            PlanAction::Wait
        }
    }

    fn go_forward(
        &self,
        operator: &Operator,
        cluster: &ClusterFacts<'_>,
        watch: &StepWatch,
    ) -> PlanAction {
        let epoch = cluster.table.get(self.draft.region).map(|entry| entry.descriptor.epoch);
        if epoch.is_some_and(|epoch| epoch < self.draft.epoch) {
            return PlanAction::Wait;
        }
        let order = match (operator.step(cluster.table), operator) {
            (OperatorStep::Done, Operator::Place(region, stores)) => {
                let order = OperatorStep::Place(*region, stores.clone());
                if watch.acknowledged.as_ref() == Some(&order) {
                    return self.finish_step();
                }
                order
            }
            (OperatorStep::Done, _) => return self.finish_step(),
            (OperatorStep::Wait, _) => return PlanAction::Wait,
            (order, _) => order,
        };
        let Some(epoch) = epoch else { return self.without_region(cluster) };
        if watch.is_taken && self.draft.cause != PlanCause::Request && !self.draft.is_split() {
            return self.turn(PlanState::Cancelled, "a client's operator has replaced it");
        }
        let obstacle = if epoch.version != self.draft.epoch.version {
            Some("the region's range has changed".to_owned())
        } else if watch.refusals >= REFUSALS_TO_FAIL {
            watch.obstacle.clone()
        } else {
            obstacle_to(&order, cluster)
        };
        obstacle.map_or(PlanAction::Order(order), |why| self.turn(PlanState::RollingBack, why))
    }

    fn go_back(
        &self,
        operator: &Operator,
        cluster: &ClusterFacts<'_>,
        watch: &StepWatch,
    ) -> PlanAction {
        let is_reached = |step: &Operator| step.step(cluster.table) == OperatorStep::Done;
        let is_final =
            |step: &&Operator| matches!(step, Operator::Split(_) | Operator::Merge { .. });
        if self.draft.steps.iter().filter(is_final).any(is_reached) {
            return self.end(PlanState::Done, "it was too late to take it back");
        }
        if cluster.table.get(self.draft.region).is_none() {
            return self.without_region(cluster);
        }
        let Operator::Place(region, origin) = operator else {
            // A leader that can't return is no reason to keep the plan open.
            let order = operator.step(cluster.table);
            let is_possible =
                obstacle_to(&order, cluster).is_none() && watch.refusals < REFUSALS_TO_FAIL;
            let is_due = is_possible && order != OperatorStep::Done;
            return if is_due { PlanAction::Order(order) } else { self.finish_step() };
        };
        // Only a merge's target can be missing here, and then it absorbs nothing.
        let Some(entry) = cluster.table.get(*region) else { return self.finish_step() };
        let voters = entry.descriptor.voter_stores();
        let lost = origin.difference(&voters).find_map(|store| loss_of(*store, cluster));
        let lost = lost.or_else(|| prohibition(*region, origin, cluster));
        let goal = if lost.is_some() { voters } else { origin.clone() };
        let is_there = is_placed(&entry.descriptor, &goal);
        let order = OperatorStep::Place(*region, goal.clone());
        match lost {
            _ if !is_there || watch.acknowledged.as_ref() != Some(&order) => {
                PlanAction::Order(order)
            }
            None => self.finish_step(),
            Some(why) => {
                let stores = store_list(&goal);
                self.end(
                    PlanState::Failed,
                    &format!("{why}, so the region stays on stores {stores}"),
                )
            }
        }
    }

    /// A region is also missing from a table that is still being filled.
    fn is_region_gone(&self, cluster: &ClusterFacts<'_>) -> bool {
        let is_later =
            |it: &crate::RegionEntry| it.descriptor.epoch.version > self.draft.epoch.version;
        self.draft.region != quorate_tikv_region::PLACEMENT_REGION
            && cluster.table.get(self.draft.region).is_none()
            && cluster.table.find(&self.draft.start).is_some_and(is_later)
    }

    fn without_region(&self, cluster: &ClusterFacts<'_>) -> PlanAction {
        if self.is_region_gone(cluster) {
            self.end(PlanState::Failed, "the region was merged into another")
        } else {
            PlanAction::Wait
        }
    }

    fn finish_step(&self) -> PlanAction {
        PlanAction::Change(PlanChange::Advance { id: self.id, from: self.position(), to: None })
    }

    fn turn(&self, state: PlanState, note: impl Into<String>) -> PlanAction {
        let to = Some((state, note.into()));
        PlanAction::Change(PlanChange::Advance { id: self.id, from: self.position(), to })
    }

    /// Keeps the reason for which the plan turned back.
    fn end(&self, state: PlanState, note: &str) -> PlanAction {
        let separator = if self.note.is_empty() { "" } else { "; " };
        self.turn(state, format!("{}{separator}{note}", self.note))
    }
}

fn obstacle_to(order: &OperatorStep, cluster: &ClusterFacts<'_>) -> Option<String> {
    match order {
        OperatorStep::Failed(why) => Some(why.clone()),
        OperatorStep::Lead(_, store) => loss_of(*store, cluster),
        OperatorStep::Place(region, stores) => new_stores(*region, stores, cluster)
            .into_iter()
            .find_map(|store| {
                let stage = cluster.stores.get(&store).map(|it| it.stage);
                let is_leaving = stage.is_some_and(|stage| stage != StoreStage::Serving);
                let leaving = is_leaving.then(|| format!("store {store} is being drained"));
                loss_of(store, cluster).or(leaving)
            })
            .or_else(|| prohibition(*region, stores, cluster)),
        OperatorStep::Done
        | OperatorStep::Wait
        | OperatorStep::Split(..)
        | OperatorStep::Absorb(..) => None,
    }
}

/// A rule may have come after the plan. Other unsafe steps may become safe, and are waited for.
fn prohibition(
    region: RegionId,
    goal: &BTreeSet<StoreId>,
    cluster: &ClusterFacts<'_>,
) -> Option<String> {
    let refusal = cluster.copies().check_move(region, goal).err();
    refusal.filter(|it| matches!(it, UnsafeStep::Forbidden { .. })).map(|it| it.to_string())
}

fn new_stores(
    region: RegionId,
    stores: &BTreeSet<StoreId>,
    cluster: &ClusterFacts<'_>,
) -> BTreeSet<StoreId> {
    let voters = cluster.table.get(region).map(|entry| entry.descriptor.voter_stores());
    stores - &voters.unwrap_or_default()
}

/// The reason why a plan can no longer rely on `store`, if any.
fn loss_of(store: StoreId, cluster: &ClusterFacts<'_>) -> Option<String> {
    let Some(profile) = cluster.stores.get(&store) else {
        return Some(format!("store {store} has left the cluster"));
    };
    if profile.stage == StoreStage::Retired {
        return Some(format!("store {store} is retired"));
    }
    cluster.has_been(store, false, PLAN_GRACE).then(|| format!("store {store} is down"))
}
