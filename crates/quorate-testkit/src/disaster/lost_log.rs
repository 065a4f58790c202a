//! A member loses its data directory, and keeps the group's state on another disk.

use quorate::{Recovery, StateMachine, simulation};

use super::{BRIEFLY, Disaster, FILE, PATIENTLY};
use crate::{
    Test,
    draft::SECOND,
    failure::{Breach, Promise},
    member::address,
};

impl<T: Test> Disaster<'_, '_, T> {
    /// Its replacement has no log of that state, so no rollback may touch it.
    pub(super) fn lose_log(&mut self) -> Result<(), Breach> {
        // The only voter of another group cannot be replaced.
        let mut victims = self.all();
        for (group, members) in &self.world.operator.placement.groups {
            victims.retain(|it| *group == self.group || *members != [*it].into());
        }
        if victims.is_empty() {
            return Ok(());
        }
        let victim = self.one_of(&victims);
        let other = self.one_of(&(&self.all() - &[victim].into()));
        self.insist("move the group", |this| this.shift(&[victim, other].into(), BRIEFLY))?;
        self.insist("write", Self::write)?;
        let backup = self.insist("take a backup", |this| this.back_up(other, false))?;
        self.insist("write", Self::write)?;
        self.expect(victim, self.acknowledged)?;
        let kept = self.replace_without_log(victim, other)?;
        let time = self.random.below(2 * SECOND);
        self.pass(time)?;
        let at = if self.random.percent(50) { victim } else { self.one_of(&self.all()) };
        self.bring(&backup, at)?;
        if kept > 0 {
            self.restore(at, Recovery::RollBack, FILE.into(), PATIENTLY)?;
            self.pass(BRIEFLY)?;
            let running = self.world.members.get(victim).and_then(|it| it.running.as_ref());
            let Some(machines) = running.map(|it| &it.machines) else { return Ok(()) };
            if machines.index(self.group) != Some(kept) {
                let evidence = format!("a rollback destroys the state of member {}", victim + 1);
                return Err(Breach::new(Promise::Durable, evidence));
            }
            machines.delete(self.group);
            self.tell(format!("operator, the state of member {} is moved away", victim + 1));
        }
        self.insist("roll the group back", |this| {
            this.restore(at, Recovery::RollBack, FILE.into(), PATIENTLY)
        })?;
        [victim, other].into_iter().try_for_each(|at| self.expect(at, backup.holds).map(drop))
    }

    /// Replaces `victim` by a call at `other`. Returns the index of the state that it keeps.
    fn replace_without_log(&mut self, victim: usize, other: usize) -> Result<u64, Breach> {
        self.crash(victim);
        // A leader would send the log to the replacement.
        self.crash(other);
        self.start(other)?;
        self.world.operator.lost_log = Some(victim);
        let id = victim as u64 + 1;
        let roster = self.insist("replace the member", |this| {
            this.call((other, "replace_member", BRIEFLY), async move |it, _| {
                it.replace_member(id, address(id)).await?;
                Ok(simulation::roster(&it))
            })
        })?;
        let Some(member) = self.world.members.get_mut(victim) else { return Ok(0) };
        let mut states = std::mem::take(&mut member.survivors);
        states.retain(|(group, _)| *group == self.group);
        let kept = states.first().and_then(|(_, it)| it.applied_on_disk()).unwrap_or(0);
        member.lose_disk();
        member.survivors = states;
        member.rosters = vec![roster];
        self.start(victim)?;
        self.insist("promote the member", |this| {
            this.call((victim, "promote", BRIEFLY), async move |it, _| Ok(it.promote(id).await?))
        })?;
        Ok(kept)
    }
}
