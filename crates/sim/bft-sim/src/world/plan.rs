//! The seed and the sizes of one run, as a case for the shrinker.

use quorate_bft as bft;
use quorate_random::SplitMix64;
use quorate_sim_kit::{Arguments, Case, Dimension, Failure, Quota};

use super::{HEAL_MS, SERVER_HEAL_MS, ServerBug};

/// The settings of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunPlan {
    /// The seed of all choices.
    pub seed: u64,
    /// The injected bug of all engines.
    pub mutant: Option<bft::Mutant>,
    /// The injected bug of the server world.
    pub server_bug: Option<ServerBug>,
    pub(super) has_server: bool,
    pub(super) heal_ms: u64,
    pub(super) crashes: Quota,
    /// Phases with loss, delay or a partition.
    pub(super) network_faults: Quota,
    /// Kinds of [`Lie`](super::Lie), then of [`ServerLie`](super::ServerLie), in the order
    /// of their declaration.
    pub(super) lies: Quota,
    /// Membership changes.
    pub(super) changes: Quota,
    /// Submissions of requests before the network heals.
    pub(super) submissions: Quota,
}

impl RunPlan {
    /// The full-size plan of `seed` in the engine world.
    pub fn new(seed: u64, mutant: Option<bft::Mutant>) -> Self {
        Self {
            seed,
            mutant,
            server_bug: None,
            has_server: false,
            heal_ms: HEAL_MS,
            crashes: Quota::UNLIMITED,
            network_faults: Quota::UNLIMITED,
            lies: Quota::UNLIMITED,
            changes: Quota(1),
            submissions: Quota::UNLIMITED,
        }
    }

    /// The full-size plan of `seed` in the server world.
    pub fn with_server(seed: u64, server_bug: Option<ServerBug>) -> Self {
        Self { server_bug, has_server: true, heal_ms: SERVER_HEAL_MS, ..Self::new(seed, None) }
    }

    /// The full-size plan of seed 0 in the world that `--world` names.
    pub fn of_world(arguments: &Arguments) -> Result<Self, String> {
        match arguments.text("world") {
            None | Some("engine") => Ok(Self::new(0, None)),
            Some("server") => Ok(Self::with_server(0, None)),
            Some(other) => Err(format!("--world {other}: not engine or server")),
        }
    }

    /// The same plan with another seed.
    #[must_use]
    pub fn seeded(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Lowers a member's limits in half of the seeds, each member's in its own way.
    pub(super) fn draw_limits(&self, config: &mut bft::Config) {
        if SplitMix64::mixed(self.seed).one_in(2) {
            return;
        }
        let rng = &mut SplitMix64::mixed(self.seed ^ config.id.rotate_right(8));
        config.batches_ahead = rng.one_of([1, config.batches_ahead, 32]);
        config.batch_requests_max = rng.one_of([1, 3, config.batch_requests_max]);
        config.chunk_blocks = rng.one_of([2, 5, config.chunk_blocks]);
        config.fetches_max = rng.one_of([4, config.fetches_max]);
    }

    /// The plan that the options of `trace` or `shrink` describe.
    pub fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["world", "seed", "mutant"]))?;
        let mut plan = Self::of_world(&arguments)?.seeded(arguments.number_or("seed", 0)?);
        if plan.has_server {
            plan.server_bug = arguments.choice("mutant", &ServerBug::all())?;
        } else {
            plan.mutant = arguments.choice("mutant", &bft::Mutant::ALL)?;
        }
        plan.resized(&arguments)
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
        let world = if self.has_server { " --world server" } else { "" };
        let mutant = self.mutant.map(|mutant| format!(" --mutant {mutant:?}"));
        let mutant = mutant.or(self.server_bug.map(|bug| format!(" --mutant {bug:?}")));
        format!("quorate-bft-sim trace{world} --seed {}{}", self.seed, mutant.unwrap_or_default())
    }
}
