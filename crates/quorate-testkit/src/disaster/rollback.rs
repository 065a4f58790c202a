//! A group is rolled back and the rollback is undone, with calls that fail, are cut off and are
//! repeated.

use std::{ops::RangeInclusive, sync::atomic::Ordering::SeqCst, time::Duration};

use quorate::Recovery;

use super::{BRIEFLY, Disaster, FILE, PATIENTLY};
use crate::{
    Test,
    draft::{MS, SECOND},
    failure::{Breach, Promise},
    recorder::Bugs,
};

impl<T: Test> Disaster<'_, '_, T> {
    pub(super) fn roll_back_and_undo(&mut self) -> Result<(), Breach> {
        self.world.members.iter_mut().for_each(|it| it.keeps_set_aside = Duration::MAX);
        for member in self.all() {
            self.crash(member);
            self.start(member)?;
        }
        self.insist("write", Self::write)?;
        let backup = self.insist("take a backup", Self::back_up_anywhere)?;
        for _ in 0..=self.random.below(4) {
            self.insist("write", Self::write)?;
        }
        let newest = self.acknowledged;
        let keeper = self.applied.iter().find(|(_, index)| **index == newest).map_or(0, |it| *it.0);
        let at = self.one_of(&self.all());
        self.bring(&backup, at)?;
        if self.random.percent(50) {
            self.offer_bad_backup(at, keeper)?;
        }
        let has_failed = self.random.percent(50);
        if has_failed {
            self.fail_replicas()?;
        }
        self.restore_repeatedly(at, FILE, backup.holds..=backup.holds, !has_failed)?;
        self.insist("write", Self::write)?;
        // Calls that got no answer may have left commands behind the newest acknowledged one.
        let before_rollback = newest..=self.acknowledged - 1;
        let undo = format!("data/set-aside/group-{}", self.group);
        self.restore_repeatedly(keeper, &undo, before_rollback, true)
    }

    fn with_bugs(&self, at: usize, switch: impl FnOnce(&Bugs)) {
        if let Some(running) = self.world.members.get(at).and_then(|it| it.running.as_ref()) {
            switch(&running.machines.bugs);
        }
    }

    /// The state machine takes the backup, and then reports an error.
    fn offer_bad_backup(&mut self, at: usize, keeper: usize) -> Result<(), Breach> {
        self.with_bugs(at, |bugs| bugs.in_restore.store(true, SeqCst));
        let outcome = self.restore(at, Recovery::RollBack, FILE.into(), PATIENTLY)?;
        self.with_bugs(at, |bugs| bugs.in_restore.store(false, SeqCst));
        if outcome.is_some() {
            let evidence = "a rollback succeeds with a backup that the state machine does not take";
            return Err(Breach::new(Promise::Durable, evidence));
        }
        if self.random.percent(50) {
            self.crash(at);
            self.start(at)?;
        }
        self.pass(SECOND)?;
        let mut holders = self.holders();
        holders.retain(|member| !self.outside.contains(member));
        holders.insert(keeper);
        holders.into_iter().try_for_each(|at| self.expect(at, self.acknowledged).map(drop))
    }

    /// A command meets a bug in every replica. The program is mended, and they stay failed.
    fn fail_replicas(&mut self) -> Result<(), Breach> {
        self.tell("the state machines fail".into());
        for is_on in [true, false] {
            for at in self.all() {
                self.with_bugs(at, |bugs| bugs.in_apply.store(is_on, SeqCst));
            }
            if is_on {
                self.write()?;
            }
            self.pass(SECOND)?;
        }
        Ok(())
    }

    /// Rolls back to the file at `path`, whose last command is `within` these indexes. Some calls
    /// are cancelled or lose their power, and one that succeeds may be repeated too. `serves` says
    /// that the group did so before.
    fn restore_repeatedly(
        &mut self,
        at: usize,
        path: &str,
        within: RangeInclusive<u64>,
        serves: bool,
    ) -> Result<(), Breach> {
        for _ in 0..self.random.below(3) {
            self.slow_jobs();
            let time = self.random.below(2 * SECOND);
            self.restore(at, Recovery::RollBack, path.into(), time)?;
            if self.random.percent(50) {
                self.crash(at);
                self.start(at)?;
            }
            if serves && self.random.percent(50) {
                self.expect_either(&within)?;
            }
        }
        for _ in 0..=self.random.below(2) {
            self.slow_jobs();
            let time = 2 * PATIENTLY;
            let done = self.restore(at, Recovery::RollBack, path.into(), time)?;
            // No call but one that meets a late hold of an earlier attempt may fail.
            if done.is_none() && self.restore(at, Recovery::RollBack, path.into(), time)?.is_none()
            {
                return Err(Breach::new(Promise::Durable, format!("{path} cannot be restored")));
            }
            let found = self.read(at, BRIEFLY)?.map(|(index, _)| index);
            if !found.is_some_and(|index| within.contains(&index)) {
                let evidence = format!(
                    "after a rollback to {path}, the last command must be at \
                     an index in {within:?}, \
                     and a read finds {found:?}"
                );
                return Err(Breach::new(Promise::Durable, evidence));
            }
        }
        Ok(())
    }

    /// Keeps the jobs of a member waiting, as a large state does, perhaps past the request timeout.
    fn slow_jobs(&mut self) {
        let at = self.one_of(&self.all());
        let time = if self.random.percent(30) { 20 * SECOND } else { 300 * MS };
        let end = self.world.now + self.random.below(time);
        self.world.members.get_mut(at).into_iter().for_each(|member| member.busy_until = end);
    }

    /// After an interrupted call, the group must serve by itself: as it was, or as the file has it.
    fn expect_either(&mut self, restored: &RangeInclusive<u64>) -> Result<(), Breach> {
        let (index, _) = self.insist("read the group after an interrupted rollback", |this| {
            let at = this.one_of(&this.holders());
            this.read(at, BRIEFLY)
        })?;
        if index < self.acknowledged && !restored.contains(&index) {
            let evidence = format!("an interrupted rollback leaves the group at index {index}");
            return Err(Breach::new(Promise::Durable, evidence));
        }
        Ok(())
    }
}
