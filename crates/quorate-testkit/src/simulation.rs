//! The runs of a test: their seeds and their size.

use std::{
    fmt,
    ops::{Range, RangeInclusive},
};

use crate::{
    Failure, Plan, Test, Workload, cut, draft::Draft, releases::Releases, workload::Encoded, world,
};

/// Runs a [`Workload`] in simulated clusters, one for each seed.
#[must_use = "nothing runs until `check` or `judge` is called"]
pub struct Simulation<W> {
    workload: Encoded<W>,
    plan: Plan,
    groups: u64,
}

impl<W> fmt::Debug for Simulation<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, groups, .. } = self;
        f.debug_struct("Simulation")
            .field("plan", plan)
            .field("groups", groups)
            .finish_non_exhaustive()
    }
}

impl<W: Workload> Simulation<W> {
    /// A hundred seeds, one to five members, one group, a hundred operations, up to eight faults.
    pub fn new(workload: W) -> Self {
        Self { workload: Encoded(workload), plan: Plan::default(), groups: 0 }
    }

    /// The seeds, one run each.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.plan.seeds = seeds;
        self
    }

    /// The range of cluster sizes.
    pub fn members(mut self, members: RangeInclusive<usize>) -> Self {
        self.plan.members = members;
        self
    }

    /// The number of groups beside group 0, each with a state machine of the workload. An operator
    /// creates, moves, rebuilds and removes them during the faults. Each run then ends with a
    /// disaster: members fail for good, and the operator forces, restores or removes.
    pub fn groups(mut self, groups: u64) -> Self {
        self.groups = groups;
        self
    }

    /// The number of commands and reads in a run, over all groups.
    pub fn operations(mut self, operations: u64) -> Self {
        self.plan.operations = operations;
        self
    }

    /// The maximum number of faults in a run.
    pub fn faults(mut self, faults: u64) -> Self {
        self.plan.faults = faults;
        self
    }

    /// Runs every seed, for use in a `#[test]`.
    ///
    /// # Panics
    /// If a promise is broken. The message is the [`Failure`].
    #[track_caller]
    #[allow(clippy::panic, reason = "this is how a test fails")]
    pub fn check(&self) {
        if let Err(failure) = self.judge() {
            panic!("{failure}");
        }
    }

    /// Like [`check`](Self::check), but returns the failure instead of panicking.
    ///
    /// # Errors
    /// The first run that breaks a promise.
    pub fn judge(&self) -> Result<(), Box<Failure>> {
        run_all(&self.plan, self.groups, &self.workload)
    }

    /// Like [`check`](Self::check), but the cluster begins with the `earlier` release of the state
    /// machine. During the faults, the members change to this workload's release one at a time,
    /// back, and forward again. Then every group's version is raised.
    ///
    /// A member's clients propose the commands of its release. This workload's reads and model
    /// judge both releases, so until the raise both must give the same answers and the same states.
    /// A state on disk changes its release through a snapshot, so a change of its schema is not
    /// tested.
    ///
    /// # Panics
    /// If a promise is broken. The message is the [`Failure`].
    #[track_caller]
    #[allow(clippy::panic, reason = "this is how a test fails")]
    pub fn check_deploy_from(&self, earlier: impl Workload) {
        if let Err(failure) = self.judge_deploy_from(earlier) {
            panic!("{failure}");
        }
    }

    /// Like [`check_deploy_from`](Self::check_deploy_from), but returns the failure.
    ///
    /// # Errors
    /// The first run that breaks a promise.
    pub fn judge_deploy_from(&self, earlier: impl Workload) -> Result<(), Box<Failure>> {
        let releases = Releases { earlier: Encoded(earlier), later: &self.workload };
        run_all(&self.plan, self.groups, &releases)
    }
}

/// Runs every seed of `plan`, and shrinks the first run that fails.
fn run_all<T: Test>(plan: &Plan, groups: u64, test: &T) -> Result<(), Box<Failure>> {
    for seed in plan.seeds.clone() {
        let draft = Draft::new(plan, seed).with_groups(groups);
        let (outcome, story) = world::run(test, &draft);
        if let Err(breach) = outcome {
            return Err(Box::new(cut::cut(test, draft, breach, story)));
        }
    }
    Ok(())
}
