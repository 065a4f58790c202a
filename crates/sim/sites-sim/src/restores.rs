//! A parent is rolled back, and its operator gives random orders afterwards.
//!
//! Clients write, and orders move nested prefixes between the parent and a site. The parent is then
//! restored from a backup, started on an old copy, or wiped. After every later step, each value
//! that the site had must be at the site, at the parent, in the backlog or stranded.

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sim_kit::{Arguments, Case, Dimension, Failure, Quota};
use quorate_sites::{
    Absorption, KeyWrite, PrefixOrder, SiteBug, SiteChange, SiteEnrolment, SiteSpan, SiteView, site,
};

use crate::cluster::{Cluster, about, grant, revoke};

const PREFIXES: [&str; 3] = ["p/", "p/a/", "q/"];
const KEYS: [&str; 5] = ["p/1", "p/a/1", "p/a/2", "p/z", "q/1"];
const STEPS: u64 = 40;
/// The injected bugs that this simulation detects.
pub(crate) const BUGS: [SiteBug; 2] = [SiteBug::OverwritesKeptKeys, SiteBug::MissesRollback];

/// The seed and the sizes of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    seed: u64,
    bug: Option<SiteBug>,
    /// The steps before the parent is rolled back.
    steps_before: u64,
    steps_after: u64,
    writes: Quota,
}

impl Plan {
    pub(crate) fn new(seed: u64, bug: Option<SiteBug>) -> Self {
        Self { seed, bug, steps_before: STEPS, steps_after: 2 * STEPS, writes: Quota::UNLIMITED }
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
    const DIMENSIONS: &'static [Dimension<Self>] = &[
        Dimension {
            option: "steps-before",
            min: 1,
            get: |plan| plan.steps_before,
            set: |plan, size| plan.steps_before = size,
        },
        Dimension {
            option: "steps-after",
            min: 1,
            get: |plan| plan.steps_after,
            set: |plan, size| plan.steps_after = size,
        },
        Dimension {
            option: "writes",
            min: 0,
            get: |plan| plan.writes.0,
            set: |plan, size| plan.writes = Quota(size),
        },
    ];

    fn failure(&self) -> Option<Failure> {
        run(*self).err()
    }

    fn command(&self) -> String {
        let mutant = self.bug.map_or_default(|bug| format!(" --mutant {bug:?}"));
        format!("quorate-sites-sim replay restores --seed {}{mutant}", self.seed)
    }
}

struct World {
    random: SplitMix64,
    parent: Cluster,
    site: Cluster,
}

/// Returns the number of values of which the site had the only copy.
pub(crate) fn run(mut plan: Plan) -> Result<usize, Failure> {
    let mut parent = Cluster::with_limits_of(plan.seed);
    parent.bug = plan.bug;
    let site = Cluster::site_of(&mut parent, "a", 1);
    let mut world = World { random: SplitMix64::new(plan.seed), parent, site };
    let copied_at = world.random.below(plan.steps_before);
    let mut copy = Cluster::default();
    for step in 0..plan.steps_before {
        if step == copied_at {
            copy = world.parent.clone();
        }
        let key = world.random.one_of(KEYS);
        if plan.writes.take() {
            world.write(key, step);
        }
        world.step();
    }
    world.parent = match world.random.below(5) {
        0 => Cluster::with_limits_of(plan.seed),
        1 | 2 => copy.restored(),
        _ => copy,
    };
    let held = values(&world.site);
    let only_copies = held.iter().filter(|value| !world.parent.puts.contains(value)).count();
    for step in 0..plan.steps_after {
        world.step();
        let kept = world.kept();
        if let Some(lost) = held.iter().find(|value| !kept.contains(value)) {
            let detail = format!("{} in step {step}", lost.escape_ascii());
            return Err(Failure { check: "a value is lost".to_owned(), detail });
        }
    }
    Ok(only_copies)
}

fn values(cluster: &Cluster) -> Vec<Bytes> {
    let (pairs, _) = cluster.pairs(&SiteSpan::prefix(&Bytes::new()), usize::MAX);
    pairs.into_iter().map(|pair| pair.value).collect()
}

impl World {
    /// Writes a unique value at the key's owner.
    fn write(&mut self, key: &'static str, step: u64) {
        let write = KeyWrite::put(key, format!("value {step}"));
        let _ = self.parent.change(write.clone(), 1).or_else(|_| self.site.change(write, 1));
    }

    fn step(&mut self) {
        let prefix = self.random.one_of(PREFIXES);
        let order = match self.random.index(24) {
            0..=2 => grant(prefix, "a", 0),
            3 | 4 => SiteChange::Share(about(prefix, "a")),
            5 => SiteChange::Unshare(about(prefix, "a")),
            6 => revoke(prefix, false),
            7 if self.random.one_in(2) => revoke(prefix, true),
            7 => SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", "a") }),
            8..=10 => {
                let name = "a".to_owned();
                let nonce = self.random.draw();
                SiteChange::Add(SiteEnrolment { name, nonce, ..SiteEnrolment::default() })
            }
            _ => return self.exchange(),
        };
        self.parent.apply(1, order);
    }

    /// An exchange with small messages, whose reply may be lost.
    fn exchange(&mut self) {
        let bytes_max = self.random.index(2) * 1_000;
        let request = site::request(&self.site, 1, true, bytes_max).unwrap_or_default();
        let reply = self.parent.serve(&request, 1, bytes_max);
        if self.random.index(8) > 0 {
            self.site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
        }
    }

    fn kept(&self) -> Vec<Bytes> {
        let aside = self.parent.stranded("a").into_iter().chain(self.site.backlog());
        aside.map(|it| it.value).chain(values(&self.site)).chain(self.parent.puts.clone()).collect()
    }
}
