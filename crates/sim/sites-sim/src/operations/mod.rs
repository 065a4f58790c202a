//! An operator's acts on a parent and two sites: long absences, restores on either side, quotas and
//! changed grants. Some clusters stay below feature level 8, or reach it during the run.
//!
//! | When | Check |
//! |---|---|
//! | after each step | no acknowledged put is lost, except to a restore or an order |
//! | after each step | no site serves a key that it has deleted, unless an operator chose that |
//! | after each step | no site serves a key for which it has set a newer value aside |
//! | at an exchange | the parent applies no put twice, and none over a newer write |
//! | at an exchange | no cache takes its site beyond its quota |
//! | at a forwarded write | the tenant stays within its quota |
//! | at a recovery | no put replaces a later one of the same site |
//! | after the links heal | each prefix serves, or does after the commands that the findings name |
//! | after mere absences | each prefix serves without a command, and nothing is stranded |

mod operator;
mod world;

use quorate_sim_kit::{Arguments, Case, Dimension, Failure};
use quorate_sites::SiteBug;

use self::world::World;

const STEPS: u64 = 400;
/// The injected bugs that this simulation detects.
pub(crate) const BUGS: [SiteBug; 6] = [
    SiteBug::ForgetsLapsedGrant,
    SiteBug::ResumesOverParent,
    SiteBug::OpensOverStranded,
    SiteBug::ForwardsPastQuota,
    SiteBug::CacheFillsSite,
    SiteBug::ForgetsDeletions,
];

/// The seed and the length of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    seed: u64,
    bug: Option<SiteBug>,
    steps: u64,
}

impl Plan {
    pub(crate) fn new(seed: u64, bug: Option<SiteBug>) -> Self {
        Self { seed, bug, steps: STEPS }
    }

    pub(crate) fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["seed", "mutant"]))?;
        let bug = arguments.choice("mutant", &BUGS)?;
        if bug.is_some() && !quorate_probe::IS_ENABLED {
            return Err("--mutant needs a build with --features mutants".to_owned());
        }
        Self::new(arguments.number_or("seed", 0)?, bug).resized(&arguments)
    }
}

impl Case for Plan {
    const DIMENSIONS: &'static [Dimension<Self>] = &[Dimension {
        option: "steps",
        min: 1,
        get: |plan| plan.steps,
        set: |plan, size| plan.steps = size,
    }];

    fn failure(&self) -> Option<Failure> {
        run(*self).err()
    }

    fn command(&self) -> String {
        let mutant = self.bug.map_or_default(|bug| format!(" --mutant {bug:?}"));
        format!("quorate-sites-sim replay operations --seed {}{mutant}", self.seed)
    }
}

/// Returns the number of findings whose commands were run after the links had healed.
pub(crate) fn run(plan: Plan) -> Result<usize, Failure> {
    let mut world = World::new(plan.seed, plan.bug);
    for _ in 0..plan.steps {
        world.step()?;
        world.check_values()?;
    }
    let mut remedies = world.heal()?;
    if world.random.one_in(3) {
        world.restore_repeatedly()?;
        remedies += world.heal()?;
    }
    world.check_values()?;
    Ok(remedies)
}
