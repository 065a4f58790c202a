//! Replays a run's log in batches of random sizes. A state on disk crashes at every
//! [`crash_point`](crate::crash_point) of every batch, and of a restore.

use quorate::{BoxError, StateMachine};

use super::{Judge, compare, same_snapshot};
use crate::{
    Test,
    crash_point::crash_at,
    failure::{Breach, Promise},
    snapshots,
};

/// The largest batch of a replay.
const BATCH: usize = 8;

fn failed(place: &str) -> impl FnOnce(BoxError) -> Breach {
    move |error| Breach::new(Promise::Survives, format!("An error at {place}: {error}"))
}

impl<T: Test> Judge<'_, T> {
    pub(super) fn replay(&mut self) -> Result<(), Breach> {
        let largest = self.plain.batch_commands_max().clamp(1, BATCH);
        if !self.is_on_disk() && largest == 1 {
            return Ok(());
        }
        let mut machine = self.test.machine();
        let mut done = 0;
        while let Some(first) = self.log.get(done) {
            // No batch spans a raise.
            let raised = self.log.partition_point(|entry| entry.version <= first.version);
            let end = raised.min(done + 1 + self.random.position(largest));
            (machine, done) = (self.replay_batch(machine, done, end)?, end);
        }
        if self.is_on_disk() { self.interrupt_restore() } else { Ok(()) }
    }

    /// Applies the log's entries `start..end` to a machine that has synced those before.
    fn replay_batch(
        &mut self,
        mut machine: T::Machine,
        start: usize,
        end: usize,
    ) -> Result<T::Machine, Breach> {
        let mut done = start;
        let mut point = if self.is_on_disk() { 0 } else { u64::MAX };
        while let Some(entries @ [.., last]) = self.log.get(done..end) {
            let batch: Vec<_> = entries.iter().map(|it| (it.index, &*it.command)).collect();
            let place = format!("a batch of {} up to index {}", batch.len(), last.index);
            let mut answers = Vec::new();
            machine.enter_version(last.version);
            if let Some(outcome) = crash_at(point, || machine.try_apply_batch(&batch, &mut answers))
            {
                outcome.map_err(failed(&place))?;
                if answers.len() != entries.len() {
                    return Err(failed(&place)(format!("it got {} answers", answers.len()).into()));
                }
                let who = "a machine that applies batches";
                let state = snapshots::of(&machine)?;
                for (entry, answer) in entries.iter().zip(&answers) {
                    let state = (entry.index == last.index).then_some(&*state);
                    compare(Promise::Deterministic, &place, who, answer, state, entry)?;
                }
                break;
            }
            point += 1;
            machine = self.test.after_crash(machine, &mut self.random);
            let who = format!("a machine crashed inside `apply` (point {point} of {place})");
            let index = self.reopened(&who, &machine)?;
            done = self.log.partition_point(|entry| entry.index <= index);
            if done < start {
                return Err(Breach::new(
                    Promise::Durable,
                    format!("{who}, and lost synced commands"),
                ));
            }
        }
        machine.sync_to_disk().map_err(failed("a sync"))?;
        Ok(machine)
    }

    /// A member repeats an interrupted restore at its next start.
    fn interrupt_restore(&mut self) -> Result<(), Breach> {
        let Some(last) = self.log.last() else { return Ok(()) };
        let restore = |it: &mut T::Machine| it.restore_from(last.index, &mut &*last.snapshot);
        for point in 0.. {
            let mut machine = self.test.machine();
            if crash_at(point, || restore(&mut machine)).is_some() {
                break;
            }
            machine = self.test.after_crash(machine, &mut self.random);
            let place =
                format!("a `restore` that is repeated after a crash at point {}", point + 1);
            restore(&mut machine).map_err(failed(&place))?;
            same_snapshot(&place, &last.snapshot, &snapshots::of(&machine)?)?;
        }
        Ok(())
    }
}
