//! Stored plans: PD's leader makes them and carries them out, and any store can add or change one.
//!
//! The leader works from a copy of the open plans, which it reads again in each new term and after
//! each change. Everything else that it keeps of a plan only paces its orders.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_duties::UnsafeStep;
use quorate_raft::Term;
use quorate_tikv_placement::{
    ClusterFacts, DiskState, Operator, OperatorStep, PlacementCommand, PlacementQuery,
    PlacementReply, PlanAction, PlanCause, PlanChange, PlanDraft, PlanState, RegionPlan, StepWatch,
    StoreStage,
};
use quorate_tikv_region::{RegionId, StoreId};

use super::{
    Core, PASS_INTERVAL, State,
    calls::unreadable,
    health::STALL_GRACE,
    operators::{Origin, RETRY_DELAY},
    task, unexpected_reply,
};
use crate::PdError;

/// The time that a store waits for its own table to show the result of a plan that is done.
const REPORT_WAIT: Duration = Duration::from_secs(2);

/// The leader's part in the plans.
#[derive(Default)]
pub(super) struct OpenPlans {
    pub(super) open: Vec<RegionPlan>,
    watches: BTreeMap<u64, Watch>,
    /// The term and the count of changes as of which `open` was read.
    pub(super) read_at: Option<(Term, u64)>,
    /// Counts the changes that this store has proposed.
    pub(super) changes: u64,
    is_busy: bool,
    /// The number of plans that ended while this store was the leader.
    ended: BTreeMap<PlanState, u64>,
}

struct Watch {
    position: (PlanState, usize, usize),
    step: StepWatch,
    first_seen: Duration,
    /// When the next order may go out; `None` while one is in flight.
    next_order: Option<Duration>,
}

/// The decisions of one pass.
#[derive(Default)]
struct Decisions {
    changes: Vec<PlanChange>,
    orders: Vec<(RegionPlan, OperatorStep)>,
    retired: Option<StoreId>,
}

impl State {
    /// The running plans whose step has long been blocked, while this store leads.
    pub(super) fn stuck_plans(&self, now: Duration) -> impl Iterator<Item = String> {
        let open = self.plans.open.iter().filter(|_| self.leading_term().is_some());
        open.filter_map(move |plan| {
            let step = &self.plans.watches.get(&plan.id)?.step;
            let obstacle = step.obstacle.as_ref().filter(|_| now >= step.since + STALL_GRACE)?;
            Some(format!("{} for region {} ({obstacle})", plan.id, plan.draft.region))
        })
    }
}

impl Core {
    /// Starts a pass over the plans, unless the last one is still waiting for the log.
    pub(super) fn schedule(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let Some(term) = state.leading_term().filter(|_| !state.plans.is_busy) else { return };
        state.plans.is_busy = true;
        drop(state);
        let core = Arc::clone(self);
        task::spawn(async move {
            if let Err(error) = core.pass(term).await {
                tracing::debug!(%error, "a pass over the plans failed; the next pass tries again");
            }
            core.state.lock().plans.is_busy = false;
        });
    }

    async fn pass(self: &Arc<Self>, term: Term) -> Result<(), PdError> {
        self.read_plans(term).await?;
        let Decisions { changes, orders, retired } = self.decide(&mut self.state.lock());
        for (plan, order) in orders {
            let core = Arc::clone(self);
            task::spawn(async move { core.give_order(&plan, order).await });
        }
        if !changes.is_empty() {
            let command = PlacementCommand::ChangePlans { changes, now_s: self.unix_seconds() };
            self.write_here(&command, Some(term)).await?;
            self.read_plans(term).await?;
        }
        if let Some(store) = retired {
            let stage = StoreStage::Retired;
            let replicas = self.replicas();
            let command = PlacementCommand::SetStoreStage { store, stage, replicas };
            if let PlacementReply::Catalog(_) = self.write_here(&command, Some(term)).await? {
                tracing::info!(%store, "a store is drained and retired");
            }
        }
        Ok(())
    }

    /// Brings the copy of the open plans up to date, if it may not be.
    async fn read_plans(&self, term: Term) -> Result<(), PdError> {
        let (read_at, wanted) = {
            let plans = &self.state.lock().plans;
            (plans.read_at, (term, plans.changes))
        };
        if read_at == Some(wanted) {
            return Ok(());
        }
        let view = self.confirm().await?;
        let stored = quorate_tikv_placement::query(&PlacementQuery::Plans, &*view.view);
        let (open, ended): (Vec<_>, Vec<_>) =
            plans_of(stored.map_err(unreadable)?)?.into_iter().partition(|it| it.state.is_open());
        let now = self.now();
        let State { plans, scheduler, .. } = &mut *self.state.lock();
        if read_at.is_none_or(|(read_in, _)| read_in != term) {
            plans.watches.clear();
        }
        for plan in ended.iter().filter(|plan| plans.watches.contains_key(&plan.id)) {
            scheduler.ended(plan, now);
            *plans.ended.entry(plan.state).or_default() += 1;
            log_end(plan);
        }
        let mut earlier = std::mem::take(&mut plans.watches);
        for plan in &open {
            let position = plan.position();
            let step = StepWatch { since: now, ..StepWatch::default() };
            let watch = match earlier.remove(&plan.id) {
                Some(watch) if watch.position == position => watch,
                // An order in flight has to end before the next position's first one goes out.
                Some(watch) => {
                    Watch { position, step, next_order: watch.next_order.and(Some(now)), ..watch }
                }
                None => Watch { position, step, first_seen: now, next_order: Some(now) },
            };
            plans.watches.insert(plan.id, watch);
        }
        (plans.open, plans.read_at) = (open, Some(wanted));
        Ok(())
    }

    fn decide(&self, state: &mut State) -> Decisions {
        let now = self.now();
        let now_s = self.unix_seconds();
        let mut decisions = Decisions::default();
        let Some(stores) = self.profiles(state) else { return decisions };
        self.configure_scheduler(state);
        let rules = &state.rules_in_force();
        let State { table, load, plans, scheduler, catalog, .. } = state;
        let settings = catalog.scheduler;
        let cluster =
            ClusterFacts { table, load, stores: &stores, plans: &plans.open, rules, settings, now };
        let mut arranged = BTreeSet::new();
        for plan in &plans.open {
            let Some(watch) = plans.watches.get_mut(&plan.id) else { continue };
            let held_until = watch.first_seen + self.config.manual_delay;
            let is_taken =
                |id: &RegionId| table.get(*id).is_some_and(|it| it.manual_until > held_until);
            watch.step.is_taken = plan.draft.regions().iter().any(is_taken);
            match plan.next(&cluster, &watch.step, now_s) {
                PlanAction::Order(order) if watch.next_order.is_some_and(|at| at <= now) => {
                    watch.next_order = None;
                    decisions.orders.push((plan.clone(), order));
                }
                PlanAction::Order(_) | PlanAction::Wait => {}
                PlanAction::Change(change) => {
                    let is_step_done = matches!(change, PlanChange::Advance { to: None, .. });
                    if is_step_done
                        && (plan.draft.cause, plan.state)
                            == (PlanCause::Request, PlanState::Running)
                    {
                        arranged.extend(plan.draft.regions());
                    }
                    decisions.changes.push(change);
                }
            }
        }
        if self.config.schedules {
            let drafts = scheduler.plan(&cluster).into_iter();
            decisions.changes.extend(drafts.map(|draft| PlanChange::Add(Box::new(draft))));
        }
        // A store that has only just started may not know the latest moves.
        let is_informed = now >= state.peers.started_at + self.config.steady_delay;
        let is_empty = |store: &StoreId| {
            state.table.replicas_on(*store) == 0
                && !state.plans.open.iter().any(|plan| plan.draft.may_use(*store))
        };
        let draining = stores.iter().filter(|(_, store)| store.stage == StoreStage::Draining);
        let empty = draining.map(|(store, _)| *store).find(is_empty);
        decisions.retired = empty.filter(|_| is_informed && state.table.is_complete());
        if !arranged.is_empty() {
            self.announce_manual(state, &arranged, true);
        }
        decisions
    }

    async fn give_order(self: &Arc<Self>, plan: &RegionPlan, order: OperatorStep) {
        let result = self.order_step(order.clone(), Origin::Scheduler).await;
        let mut state = self.state.lock();
        let Some(watch) = state.plans.watches.get_mut(&plan.id) else { return };
        watch.next_order = Some(self.now());
        if watch.position != plan.position() {
            return;
        }
        watch.next_order = Some(self.now() + RETRY_DELAY);
        match result {
            Ok(()) => watch.step.acknowledged = Some(order),
            Err(error) => {
                watch.step.refusals += u32::from(matches!(error, PdError::Invalid(_)));
                watch.step.obstacle = Some(error.to_string());
            }
        }
    }

    /// The open plans by state while this store leads, and the plans that it has seen end.
    pub(crate) fn plan_counts(&self) -> BTreeMap<PlanState, u64> {
        let state = self.state.lock();
        let mut counts = state.plans.ended.clone();
        for plan in state.plans.open.iter().filter(|_| state.leading_term().is_some()) {
            *counts.entry(plan.state).or_default() += 1;
        }
        counts
    }

    /// The open and the recently ended plans, newest first.
    pub(crate) async fn plans(self: &Arc<Self>) -> Result<Vec<RegionPlan>, PdError> {
        plans_of(self.read(PlacementQuery::Plans).await?)
    }

    pub(crate) async fn change_plan(
        self: &Arc<Self>,
        change: PlanChange,
    ) -> Result<RegionPlan, PdError> {
        let changes = vec![change];
        let now_s = self.unix_seconds();
        let reply = self.write(PlacementCommand::ChangePlans { changes, now_s }).await?;
        plans_of(reply)?.pop().ok_or_else(unexpected_reply)
    }

    /// Stores a client's move or merge as a plan, and waits for its end. The plan continues if the
    /// client disconnects.
    pub(super) async fn request_plan(
        self: &Arc<Self>,
        operator: Operator,
        is_forced: bool,
    ) -> Result<(), PdError> {
        let draft = self.requested_draft(&self.state.lock(), &operator, is_forced);
        let draft = draft.map_err(PdError::Invalid)?;
        let mut plan = self.change_plan(PlanChange::Add(Box::new(draft))).await?;
        let id = plan.id;
        let unknown = |why: &dyn std::fmt::Display| {
            PdError::Unavailable(format!("the outcome of plan {id} is not known: {why}"))
        };
        while plan.state.is_open() {
            self.wait_for(PASS_INTERVAL, || None::<()>).await?;
            let stored =
                self.read(PlacementQuery::Plan(id)).await.map_err(|error| unknown(&error))?;
            plan = plans_of(stored)?.pop().ok_or_else(|| unknown(&"it is no longer on record"))?;
        }
        if plan.state != PlanState::Done {
            return Err(PdError::Invalid(format!(
                "plan {id} is {}: {}",
                plan.state.name(),
                plan.note
            )));
        }
        let is_shown =
            || (operator.step(&self.state.lock().table) == OperatorStep::Done).then_some(());
        self.wait_for(REPORT_WAIT, is_shown).await.map(drop)
    }

    /// The plan for a client's operator, or why it can't succeed.
    fn requested_draft(
        &self,
        state: &State,
        operator: &Operator,
        is_forced: bool,
    ) -> Result<PlanDraft, String> {
        let find =
            |id: &RegionId| state.table.get(*id).ok_or_else(|| format!("region {id} not found"));
        let (entry, goal) = match operator {
            Operator::Place(region, stores) => (find(region)?, stores.clone()),
            Operator::Merge { source, target, .. } => {
                (find(source)?, find(target)?.descriptor.voter_stores())
            }
            Operator::Split(_) | Operator::Lead(..) => return Err("it needs no plan".into()),
        };
        let region = entry.descriptor.id;
        let voters = entry.descriptor.voter_stores();
        let is_merge = matches!(operator, Operator::Merge { .. });
        for store in &goal {
            let is_new = !voters.contains(store);
            if (is_new || is_merge) && !state.peers.is_up(*store) {
                return Err(format!("store {store} is down"));
            }
            let added =
                self.with_copies(state, |it| it.check_move(region, &(&voters | &[*store].into())));
            if matches!(added, Err(UnsafeStep::Forbidden { .. })) {
                return Err(format!("a rule forbids region {region} the zone of store {store}"));
            }
            let stage = state.catalog.stage(*store);
            if is_new && stage != StoreStage::Serving {
                return Err(format!("store {store} is {}", stage.name()));
            }
            if is_new && self.disk_of(state, *store) == DiskState::Full {
                return Err(format!("store {store} is running out of disk space"));
            }
        }
        if !state.has_quorum(&voters) {
            return Err(format!("region {region} has no quorum: too many of its stores are down"));
        }
        if !state.has_quorum(&goal) {
            return Err(format!(
                "region {region} would lose its quorum: too many of those stores are down"
            ));
        }
        let first = operator.step(&state.table);
        self.with_copies(state, |it| it.check_order(&first)).map_err(|why| why.to_string())?;
        if let Some(loss) = self.redundancy_loss(state, region, &goal).filter(|_| !is_forced) {
            let (remedy, verb) = if is_merge {
                ("move the target to better stores first", "merge")
            } else {
                ("name all the stores that are to have a replica", "move")
            };
            return Err(format!(
                "{loss}, so nothing is changed: {remedy}, or use `quorate ctl region {verb} --force`"
            ));
        }
        let reason = "a client has asked for it".to_owned();
        let steps = vec![operator.clone()];
        let draft = PlanDraft::new(&state.table, entry, PlanCause::Request, reason, steps);
        let effect =
            if is_merge { "one region".into() } else { format!("{} replicas", goal.len()) };
        Ok(PlanDraft { effect, ..draft })
    }
}

fn plans_of(reply: PlacementReply) -> Result<Vec<RegionPlan>, PdError> {
    if let PlacementReply::Plans(plans) = reply { Ok(plans) } else { Err(unexpected_reply()) }
}

fn log_end(plan: &RegionPlan) {
    let id = plan.id;
    let kind = plan.draft.kind();
    let PlanDraft { region, reason, .. } = &plan.draft;
    if plan.state == PlanState::Done {
        tracing::info!(plan = id, %region, kind, reason, "a plan is done");
    } else {
        let state = plan.state.name();
        let note = &plan.note;
        tracing::warn!(plan = id, %region, kind, reason, state, note, "a plan was not completed");
    }
}
