//! A plan as a case for the shrinker, and the options that replay it.

use quorate_sim_kit::{Arguments, Case, Dimension, Failure, Quota};

use crate::{
    Breach, STORE_BUGS, StorePlan,
    plan::{MS, SCENARIOS},
};

impl StorePlan {
    /// The plan that the options of `trace` or `shrink` describe.
    pub fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["seed", "scenario", "mutant"]))?;
        let seed = arguments.number_or("seed", 0)?;
        let scenario = arguments.choice("scenario", &SCENARIOS.map(|(scenario, _)| scenario))?;
        let mut plan = scenario.map_or_else(|| Self::new(seed), |it| Self::of(it, seed));
        plan.config.bug = arguments.choice("mutant", &STORE_BUGS.map(|(bug, _)| bug))?;
        plan.resized(&arguments)
    }
}

impl Case for StorePlan {
    const DIMENSIONS: &'static [Dimension<Self>] = &[
        Dimension {
            option: "fault-ms",
            min: 0,
            get: |plan| plan.faults_end / MS,
            set: |plan, size| plan.faults_end = size * MS,
        },
        Dimension {
            option: "lasting-ms",
            min: 0,
            get: |plan| plan.lasting_ns / MS,
            set: |plan, size| plan.lasting_ns = size * MS,
        },
        Dimension {
            option: "faults",
            min: 0,
            get: |plan| plan.fault_quota.0,
            set: |plan, size| plan.fault_quota = Quota(size),
        },
        // 0 turns off lost and repeated packets, and late packets, jobs and rounds.
        Dimension {
            option: "noise",
            min: 0,
            get: |plan| (plan.loss_odds + plan.repeat_odds + plan.delay_odds).min(1),
            set: |plan, size| {
                if size == 0 {
                    (plan.loss_odds, plan.repeat_odds, plan.delay_odds) = (0, 0, 0);
                }
            },
        },
        Dimension {
            option: "orders",
            min: 0,
            get: |plan| plan.order_quota.0,
            set: |plan, size| plan.order_quota = Quota(size),
        },
        Dimension {
            option: "clients",
            min: 0,
            get: |plan| plan.clients as u64,
            set: |plan, size| plan.clients = usize::try_from(size).unwrap_or(plan.clients),
        },
        Dimension {
            option: "regions",
            min: 1,
            get: |plan| plan.first_regions as u64,
            set: |plan, size| plan.first_regions = usize::try_from(size).unwrap_or(1),
        },
        // The first regions are always on stores 1 to 3.
        Dimension {
            option: "stores",
            min: 3,
            get: |plan| plan.stores.into(),
            set: |plan, size| plan.stores = u32::try_from(size).unwrap_or(plan.stores),
        },
    ];

    fn failure(&self) -> Option<Failure> {
        let Breach { check, detail } = crate::run(self).breach?;
        Some(Failure { check: format!("{check:?}"), detail })
    }

    fn command(&self) -> String {
        let Self { seed, scenario, config, .. } = self;
        let mutant = config.bug.map_or_default(|bug| format!(" --mutant {bug:?}"));
        format!("quorate-store-sim trace --seed {seed} --scenario {scenario:?}{mutant}")
    }
}
