//! Gives each release the other's snapshot after every command. Members exchange few snapshots, so
//! their faults alone would show a lossy deploy only after many seeds.

use quorate::StateMachine;

use super::{Judge, compare};
use crate::{
    Test, deploy,
    failure::{Breach, Promise},
    snapshots,
};

impl<T: Test> Judge<'_, T> {
    /// Takes the deploy back before and after the newest command, unless the version is raised.
    pub(super) fn rehearse_rollback(&self, place: &str) -> Result<(), Breach> {
        let Some((entry, before)) = self.log.split_last() else { return Ok(()) };
        let may_run = |it: &T::Machine| entry.version <= it.declared_version();
        let Some(mut earlier) = self.test.earlier_machine().filter(may_run) else { return Ok(()) };
        if let Some(before) = before.last() {
            deploy::convert(&mut earlier, before.index, &before.snapshot)?;
        }
        earlier.enter_version(entry.version);
        let mut answers = Vec::new();
        earlier.try_apply_batch(&[(entry.index, &entry.command)], &mut answers).map_err(
            |error| {
                Breach::new(
                    Promise::Survives,
                    format!("The earlier release fails at {place}: {error}"),
                )
            },
        )?;
        let snapshot = self.comparable(snapshots::of(&earlier)?)?;
        for answer in &answers {
            let who = "the earlier release";
            compare(Promise::Deterministic, place, who, answer, Some(&snapshot), entry)?;
        }
        deploy::convert(&mut earlier, entry.index, &entry.snapshot)
    }
}
