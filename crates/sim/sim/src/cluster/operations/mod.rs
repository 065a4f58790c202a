//! An operator's acts on clusters whose members run all their features, as the daemon assembles
//! them.
//!
//! The seed draws the flags, the internal limits and a sequence of acts. After each act, clients
//! write, and the same invariants are checked whatever the act was. The server may refuse a
//! command; one that it accepts must keep them.
//!
//! | File | What |
//! |---|---|
//! | `flags` | the settings of a member |
//! | `node`, `datacenter` | one process; all processes, their connections and the clock |
//! | `acts` | the choice of acts, and those that keep the cluster |
//! | `disasters` | restores, forced clusters and take-overs |
//! | `regions` | TiKV's clients, and the recovery of stores |
//! | `quotas` | changes of quotas, and the check of their usage |
//! | `invariants` | what no act may break |
//! | `faulty_target`, `offers` | a run with a faulty archive's target; the archive's invariant |

mod acts;
mod datacenter;
mod disasters;
mod faulty_target;
mod flags;
#[cfg(test)]
mod idle_tests;
mod invariants;
mod node;
mod offers;
mod quotas;
mod regions;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_etcd_api::Front;

use self::{
    acts::Act, datacenter::Datacenter, flags::Flags, invariants::Expected, node::Running,
    offers::Told,
};
use super::{
    bugs,
    plan::{MS, SECOND},
    world::World,
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The number of acts in a run.
const ACTS: usize = 6;
/// The share of the runs that have a faulty target in place of those acts, in a million.
const FAULTY_TARGET_SHARE: u32 = 125_000;
/// The share of the other runs in which quotas change after each act.
const QUOTAS_SHARE: u32 = 500_000;
/// The time in which a request must succeed, or a copy catch up.
const PATIENCE_NS: u64 = 90 * SECOND;
/// The pause between two attempts.
const RETRY_NS: u64 = 100 * MS;

/// The operator's clusters. Processes are named by their number in the datacenter.
struct Deployment {
    rng: Rng,
    datacenter: Datacenter,
    /// The flags of the main cluster.
    flags: Flags,
    /// Its members with data.
    members: Vec<usize>,
    witness: Option<usize>,
    /// It lists members that are lost for good, so it cannot spare another.
    is_degraded: bool,
    standby: Option<usize>,
    site: Option<usize>,
    /// Whether quotas change after each act.
    sets_quotas: bool,
    expected: Expected,
    told: Told,
    /// The errors from which a member's clock is set at a start.
    clock_errors_ms: &'static [i64],
    /// The acts so far, with the times at which they began.
    acts: Vec<(u64, Act)>,
}

impl World {
    /// Runs the operator's acts of this seed, on clusters and a clock of their own.
    pub(super) fn operate(&mut self) -> Result<(), Violation> {
        let mut deployment = Deployment::new(self.plan.seed, self.plan.mutant);
        let has_faulty_target = match self.plan.mutant {
            0 => Rng::fork(self.plan.seed, 0xa2c1).chance(FAULTY_TARGET_SHARE),
            mutant => bugs::OF_ARCHIVES.contains(&mutant),
        };
        deployment.sets_quotas = self.plan.mutant == 0
            && !has_faulty_target
            && Rng::fork(self.plan.seed, 0x9_07a6).chance(QUOTAS_SHARE);
        let outcome =
            if has_faulty_target { deployment.run_on_faulty_target() } else { deployment.run() };
        let Deployment { datacenter, acts, flags, .. } = deployment;
        self.events += datacenter.steps;
        self.hash = datacenter.hash;
        if !self.plan.injects_faults || outcome.is_err() {
            self.now = datacenter.now();
            for (at, act) in &acts {
                self.chronicle.fault(*at, None, format!("the operator: {act:?}"), None);
            }
        }
        outcome.map_err(|error| {
            let violation = error.downcast::<Violation>();
            let Violation { judge, detail } =
                violation.unwrap_or_else(|it| Violation::new(Judge::Contract, format!("{it:#}")));
            let acts: Vec<_> = acts.iter().map(|(_, act)| act).collect();
            Violation::new(judge, format!("{detail}; after {acts:?} with {flags:?}"))
        })
    }
}

impl Deployment {
    fn new(seed: u64, mutant: u16) -> Self {
        let mut rng = Rng::fork(seed, 0x09e7_a702);
        Self {
            datacenter: Datacenter::new(rng.draw()),
            flags: Flags::draw(&mut rng, mutant),
            rng,
            members: Vec::new(),
            witness: None,
            is_degraded: false,
            standby: None,
            site: None,
            sets_quotas: false,
            expected: Expected::default(),
            told: Told::default(),
            clock_errors_ms: &[],
            acts: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<()> {
        self.bootstrap()?;
        for _ in 0..ACTS {
            let act = self.draw_act()?;
            self.perform(act)?;
        }
        Ok(())
    }

    fn bootstrap(&mut self) -> Result<()> {
        self.members = self.datacenter.provide(&self.flags)?;
        self.members.iter().try_for_each(|member| self.datacenter.start(*member))?;
        self.expected.expect_level(self.flags.level);
        self.check()
    }

    /// A random member of the main cluster.
    fn any_member(&mut self) -> Result<usize> {
        self.rng.pick(&self.members).copied().context("the cluster has no member")
    }

    /// The process of a random member that clients can reach.
    fn any_process(&mut self) -> Result<&Running> {
        let reachable = self.members.iter().filter_map(|it| self.datacenter.process(*it).ok());
        self.rng.pick(&reachable.collect::<Vec<_>>()).copied().context("no member runs")
    }

    /// Calls a random member as root, until a call succeeds.
    #[allow(clippy::needless_pass_by_value, reason = "closures are passed by value")]
    fn call<T>(&mut self, what: &str, call: impl AsyncFn(&Arc<Front>) -> Result<T>) -> Result<T> {
        self.eventually(Judge::Liveness, what, |this| {
            let front = Arc::clone(&this.any_process()?.front);
            this.datacenter.wait(async {
                front.ready().await?;
                call(&front).await
            })?
        })
    }

    /// Repeats `attempt` until it succeeds. A violation ends the attempts at once.
    fn eventually<T>(
        &mut self,
        judge: Judge,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let deadline = self.datacenter.now() + PATIENCE_NS;
        loop {
            match attempt(self) {
                Err(error) if !error.is::<Violation>() => {
                    if self.datacenter.now() > deadline {
                        let detail = format!("failed to {what}: {error:#}");
                        return Err(Violation::new(judge, detail).into());
                    }
                    self.datacenter.pass(RETRY_NS)?;
                }
                outcome => return outcome,
            }
        }
    }
}
