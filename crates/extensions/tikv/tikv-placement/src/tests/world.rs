//! The scheduler, the stored plans and their progress, on the model of regions.

use std::{collections::BTreeMap, time::Duration};

use quorate_tikv_region::StoreId;

use super::{
    regions::{Regions, key, stores},
    state::Region,
};
use crate::{
    ClusterFacts, LoadTable, Operator, OperatorStep, PlacementCommand, PlacementQuery,
    PlacementReply, PlanAction, PlanChange, PlanDraft, RegionPlan, RegionTable, Scheduler,
    SchedulerChange, SchedulerConfig, SchedulerSettings, StepWatch, StoreCondition, StoreLocation,
    StoreProfile, ZoneRule, operator::is_placed, query,
};

pub(super) struct World {
    pub(super) regions: Regions,
    pub(super) table: RegionTable,
    pub(super) load: LoadTable,
    pub(super) stores: BTreeMap<StoreId, StoreProfile>,
    pub(super) state: Region,
    pub(super) open: Vec<RegionPlan>,
    /// Every plan that has ended, in order.
    pub(super) ended: Vec<RegionPlan>,
    pub(super) now: Duration,
    pub(super) scheduler: Scheduler,
    settings: SchedulerSettings,
    rules: Vec<ZoneRule>,
    /// By plan and position.
    watches: BTreeMap<(u64, (crate::PlanState, usize, usize)), StepWatch>,
}

impl World {
    /// `count` regions with a range on `initial_stores` stores. Nothing merges unless `config`
    /// enables it.
    pub(super) fn new(initial_stores: u32, count: u16, config: Option<SchedulerConfig>) -> Self {
        let config = config.unwrap_or(SchedulerConfig { merge_size: (0, 0), ..Default::default() });
        let boundaries: Vec<_> = (1..count).map(|at| key(100 * at)).collect();
        let mut world = Self {
            regions: Regions::new(initial_stores, &boundaries),
            table: RegionTable::default(),
            load: LoadTable::default(),
            stores: BTreeMap::new(),
            state: Region::new(),
            open: Vec::new(),
            ended: Vec::new(),
            now: Duration::ZERO,
            scheduler: Scheduler::new(config),
            settings: SchedulerSettings::default(),
            rules: Vec::new(),
            watches: BTreeMap::new(),
        };
        (1..=initial_stores).for_each(|store| world.set(store, true));
        world.regions.report(&mut world.table, world.now);
        world
    }

    pub(super) fn set(&mut self, store: u32, is_up: bool) {
        let condition = StoreCondition { is_up, since: self.now };
        self.stores.entry(StoreId(store)).or_insert(StoreProfile::new(condition)).condition =
            condition;
    }

    pub(super) fn store(&mut self, store: u32) -> &mut StoreProfile {
        self.stores.get_mut(&StoreId(store)).unwrap()
    }

    pub(super) fn label(&mut self, store: u32, zone: u32, rack: u32) {
        let labels = [("zone".into(), zone.to_string()), ("rack".into(), rack.to_string())];
        self.store(store).location = StoreLocation::of(&labels);
    }

    pub(super) fn configure(&mut self, change: SchedulerChange) {
        self.settings = self.state.catalog(&PlacementCommand::SetScheduler(change)).scheduler;
    }

    /// Lets the seed choose how many plans run at a time.
    pub(super) fn draw_limits(&mut self, seed: u64) {
        let moves = fastrand::Rng::with_seed(!seed).choice([1, 2, self.settings.moves, 32]);
        self.configure(SchedulerChange { moves, ..SchedulerChange::default() });
    }

    pub(super) fn set_rules(&mut self, rules: Vec<ZoneRule>) {
        self.rules = self.state.catalog(&PlacementCommand::SetRules(rules)).rules;
    }

    /// Carries an operator out behind the scheduler's back.
    pub(super) fn operate(&mut self, operator: &Operator, is_requested: bool) {
        while let step = operator.step(&self.table)
            && step != OperatorStep::Done
        {
            self.regions.carry_out(step, is_requested);
            self.regions.report(&mut self.table, self.now);
        }
    }

    /// Stores changes, and reads the plans again.
    pub(super) fn change(&mut self, changes: Vec<PlanChange>) -> PlacementReply {
        let reply =
            self.state.run(&PlacementCommand::ChangePlans { changes, now_s: self.now.as_secs() });
        let Ok(PlacementReply::Plans(plans)) = query(&PlacementQuery::Plans, &self.state.0) else {
            panic!("no plans")
        };
        let (open, ended): (Vec<_>, Vec<_>) =
            plans.into_iter().rev().partition(|it| it.state.is_open());
        for plan in ended.into_iter().filter(|plan| self.open.iter().any(|it| it.id == plan.id)) {
            self.scheduler.ended(&plan, self.now);
            self.ended.push(plan);
        }
        self.open = open;
        reply
    }

    /// One round of the scheduler, whose plans are stored.
    pub(super) fn plan(&mut self) -> Vec<PlanDraft> {
        let Self { table, load, stores, open: plans, rules, settings, now, .. } = self;
        let cluster =
            ClusterFacts { table, load, stores, plans, rules, settings: *settings, now: *now };
        let drafts = self.scheduler.plan(&cluster);
        if !drafts.is_empty() {
            self.change(
                drafts.iter().map(|draft| PlanChange::Add(Box::new(draft.clone()))).collect(),
            );
        }
        drafts
    }

    /// Takes one action for each open plan. Orders are lost unless `obeys`.
    pub(super) fn progress(&mut self, obeys: bool) {
        for plan in self.open.clone() {
            let Self { table, load, stores, open: plans, rules, settings, now, .. } = self;
            let cluster =
                ClusterFacts { table, load, stores, plans, rules, settings: *settings, now: *now };
            let new = || StepWatch { since: *now, ..StepWatch::default() };
            let watch = self.watches.entry((plan.id, plan.position())).or_insert_with(new);
            match plan.next(&cluster, watch, now.as_secs()) {
                PlanAction::Order(order) if obeys => {
                    watch.acknowledged = Some(order.clone());
                    self.regions.carry_out(order, false);
                    self.regions.report(&mut self.table, self.now);
                }
                PlanAction::Change(change) => drop(self.change(vec![change])),
                PlanAction::Order(_) | PlanAction::Wait => {}
            }
        }
    }

    /// Lets this many minutes pass, and carries out plans until there are none. Returns their
    /// count.
    pub(super) fn run_plans_after(&mut self, minutes: u64) -> usize {
        self.now += Duration::from_mins(minutes);
        let before = self.ended.len();
        for _ in 0..3_000 {
            self.now += Duration::from_millis(500);
            self.plan();
            if self.open.is_empty() {
                return self.ended.len() - before;
            }
            (0..4).for_each(|_| self.progress(true));
        }
        panic!("the scheduler does not come to rest: {:?}", self.open)
    }

    pub(super) fn all_are_on(&self, ids: &[u32]) -> bool {
        let wanted = stores(ids.iter().copied());
        self.regions.all.values().all(|it| is_placed(&it.descriptor, &wanted))
    }
}
