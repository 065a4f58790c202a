//! The seed and the sizes of one run, as a case for the shrinker.

use quorate_bft as bft;
use quorate_sim_kit::{Arguments, Case, Dimension, Failure, Quota};

use super::HEAL_MS;

/// The settings of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunPlan {
    /// The seed of all choices.
    pub seed: u64,
    /// The injected bug of all engines.
    pub mutant: Option<bft::Mutant>,
    pub(super) heal_ms: u64,
    pub(super) crashes: Quota,
    /// Phases with loss, delay or a partition.
    pub(super) network_faults: Quota,
    /// Kinds of [`Lie`](super::Lie), in the order of their declaration.
    pub(super) lies: Quota,
    /// Membership changes.
    pub(super) changes: Quota,
    /// Submissions of requests before the network heals.
    pub(super) submissions: Quota,
}

impl RunPlan {
    /// The full-size plan of `seed`.
    pub fn new(seed: u64, mutant: Option<bft::Mutant>) -> Self {
        Self {
            seed,
            mutant,
            heal_ms: HEAL_MS,
            crashes: Quota::UNLIMITED,
            network_faults: Quota::UNLIMITED,
            lies: Quota::UNLIMITED,
            changes: Quota(1),
            submissions: Quota::UNLIMITED,
        }
    }

    /// The plan that the options of `trace` or `shrink` describe.
    pub fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["seed", "mutant"]))?;
        let mutant = arguments.choice("mutant", &bft::Mutant::ALL)?;
        Self::new(arguments.number_or("seed", 0)?, mutant).resized(&arguments)
    }
}

impl Case for RunPlan {
    const DIMENSIONS: &'static [Dimension<Self>] = &[
        Dimension {
            option: "fault-ms",
            min: 0,
            get: |plan| plan.heal_ms,
            set: |plan, size| plan.heal_ms = size,
        },
        Dimension {
            option: "crashes",
            min: 0,
            get: |plan| plan.crashes.0,
            set: |plan, size| plan.crashes = Quota(size),
        },
        Dimension {
            option: "network-faults",
            min: 0,
            get: |plan| plan.network_faults.0,
            set: |plan, size| plan.network_faults = Quota(size),
        },
        Dimension {
            option: "lies",
            min: 0,
            get: |plan| plan.lies.0,
            set: |plan, size| plan.lies = Quota(size),
        },
        Dimension {
            option: "changes",
            min: 0,
            get: |plan| plan.changes.0,
            set: |plan, size| plan.changes = Quota(size),
        },
        Dimension {
            option: "submissions",
            min: 0,
            get: |plan| plan.submissions.0,
            set: |plan, size| plan.submissions = Quota(size),
        },
    ];

    fn failure(&self) -> Option<Failure> {
        super::run(*self, &mut |_, _, _| {}).violation.as_deref().map(Failure::from_message)
    }

    fn command(&self) -> String {
        let mutant = self.mutant.map(|mutant| format!(" --mutant {mutant:?}")).unwrap_or_default();
        format!("quorate-bft-sim trace --seed {}{mutant}", self.seed)
    }
}
