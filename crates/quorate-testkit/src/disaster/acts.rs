//! What happens in a disaster, and what the operator does about it.

use std::{collections::BTreeSet, sync::atomic::Ordering::SeqCst};

use quorate::{Recovery, ReplicaState};

use super::{BRIEFLY, Backup, Disaster, FILE, PATIENTLY};
use crate::{
    Test,
    draft::{MS, SECOND},
    evidence::state_difference,
    failure::{Breach, Promise},
    world::Event,
};

impl<T: Test> Disaster<'_, '_, T> {
    pub(super) fn all(&self) -> BTreeSet<usize> {
        (0..self.world.members.len()).collect()
    }

    pub(super) fn back_up_anywhere(&mut self) -> Result<Option<Backup>, Breach> {
        let at = self.one_of(&self.holders());
        self.back_up(at, false)
    }

    /// Leaves replicas of many ages: some members miss a move, and some moves are overtaken.
    fn wander(&mut self) -> Result<(), Breach> {
        for _ in 0..self.random.below(4) {
            let absent = self.one_of(&self.all());
            if self.all().len() > 2 && self.random.percent(50) {
                self.crash(absent);
            }
            let to = self.some_of(&self.running());
            let time = if self.random.percent(75) { BRIEFLY } else { self.random.below(SECOND) };
            self.shift(&to, time)?;
            self.write()?;
            self.start(absent)?;
        }
        self.write().map(drop)
    }

    /// Ends as many members as group 0 can spare. The operator then tries to move the group.
    fn strike(&mut self) -> Result<(), Breach> {
        for _ in 0..(self.all().len() - 1) / 2 {
            let victim = self.one_of(&self.holders());
            self.crash(victim);
        }
        for member in self.running() {
            if self.random.percent(50) {
                self.crash(member);
                self.start(member)?;
            }
        }
        for _ in 0..self.random.below(3) {
            let to = self.some_of(&self.running());
            let time = self.random.below(SECOND);
            self.shift(&to, time)?;
        }
        for member in self.running() {
            self.insist("reach group 0", |this| this.catch_up(member))?;
        }
        Ok(())
    }

    /// One member is left, and is forced. If it has lost the group, a backup is restored.
    pub(super) fn force(&mut self) -> Result<(), Breach> {
        let older = self.insist("take a backup", Self::back_up_anywhere)?;
        self.wander()?;
        let newer = self.insist("take a backup", Self::back_up_anywhere)?;
        self.write()?;
        self.strike()?;
        let at = self.one_of(&self.running());
        self.running().into_iter().for_each(|member| self.crash(member));
        self.tell(format!("operator, member {} is forced", at + 1));
        self.world.members.get_mut(at).into_iter().for_each(|member| member.forces = true);
        self.start(at)?;
        self.world.members.get_mut(at).into_iter().for_each(|member| member.forces = false);
        self.insist("reach group 0", |this| this.catch_up(at))?;
        if !self.is_lost(at) {
            return self.expect(at, self.owed_by(at)).map(drop);
        }
        for (backup, time) in [(&older, self.random.below(300 * MS)), (&newer, PATIENTLY)] {
            self.bring(backup, at)?;
            if self.restore(at, Recovery::Create, FILE.into(), time)?.is_some() {
                let own = self.applied.get(&at).copied().unwrap_or(0);
                return self.expect(at, backup.holds.max(own)).map(drop);
            }
            self.pass(SECOND)?;
        }
        self.roll_back(at, &newer)
    }

    fn is_lost(&self, at: usize) -> bool {
        let running = self.world.members.get(at).and_then(|member| member.running.as_ref());
        let status = running.and_then(|running| running.member.group_status(self.group));
        status.is_some_and(|status| status.replica == ReplicaState::Lost)
    }

    /// The first attempt may end in a power cut.
    fn roll_back(&mut self, at: usize, backup: &Backup) -> Result<(), Breach> {
        let mut time = self.random.below(2 * SECOND);
        self.bring(backup, at)?;
        self.insist("roll the group back", |this| {
            let time = std::mem::replace(&mut time, PATIENTLY);
            let done = this.restore(at, Recovery::RollBack, FILE.into(), time)?;
            this.crash(at);
            this.start(at).map(|()| done)
        })?;
        self.expect(at, backup.holds).map(drop)
    }

    /// The group is restored under its id. Then its old members return, and it moves to all.
    pub(super) fn recover(&mut self) -> Result<(), Breach> {
        let old = self.insist("take a backup", Self::back_up_anywhere)?;
        self.wander()?;
        self.strike()?;
        self.pass(500 * MS)?;
        let source = self.one_of(&self.holders());
        let at = self.one_of(&self.running());
        let backup = self.back_up(source, true)?.unwrap_or(old);
        self.bring(&backup, at)?;
        if self.restore(at, Recovery::LostMajority, FILE.into(), PATIENTLY)?.is_some() {
            let applied = self.running().into_iter().filter_map(|it| self.applied.get(&it));
            self.expect(at, applied.copied().fold(backup.holds, u64::max))?;
        } else {
            self.roll_back(at, &backup)?;
        }
        self.insist("write", Self::write)?;
        let all = self.all();
        self.return_with_backlog(&(&all - &self.running()))?;
        self.insist("move the group", |this| this.shift(&all, BRIEFLY))?;
        let right = self.expect(at, self.acknowledged)?;
        for member in all {
            let found = self.expect(member, self.acknowledged)?;
            if found != right {
                let place = format!("member {} differs after the recovery", member + 1);
                let evidence =
                    state_difference(&place, ("its state", &found), ("restored", &right));
                return Err(Breach::new(Promise::Durable, evidence));
            }
        }
        Ok(())
    }

    /// Members start, and need some seconds to catch up with group 0. Until then their records say
    /// that the old incarnation runs. None of its replicas may answer.
    fn return_with_backlog(&mut self, returning: &BTreeSet<usize>) -> Result<(), Breach> {
        for &member in returning {
            self.world.put(self.world.now + 25 * MS, Event::Start(member));
        }
        // They replay their own logs first.
        let replay = self.random.below(10 * MS);
        self.pass(25 * MS + replay)?;
        let end = self.world.now + self.random.below(10 * SECOND);
        let members = self.world.members.iter_mut().enumerate();
        members.filter(|(at, _)| returning.contains(at)).for_each(|(_, it)| it.backlog_until = end);
        while self.world.now < end && !returning.is_empty() {
            let at = self.one_of(returning);
            let stale = self.read(at, SECOND)?.filter(|(index, _)| *index < self.acknowledged);
            if let Some((index, _)) = stale {
                let evidence = format!(
                    "member {} serves the incarnation that a recovery has ended, up to index {index}",
                    at + 1
                );
                return Err(Breach::new(Promise::Linearizable, evidence));
            }
            self.pass(200 * MS)?;
        }
        Ok(())
    }

    /// The group's leader fails, and it moves twice. Its only voter is removed before the second
    /// move has ended, and loses its disk as soon as it is no longer listed.
    pub(super) fn remove_during_move(&mut self) -> Result<(), Breach> {
        let leaving = self.one_of(&self.all());
        let others = &self.all() - &[leaving].into();
        self.insist("move the group", |this| this.shift(&others, BRIEFLY))?;
        self.pass(500 * MS)?;
        let leads = |at: &usize| self.replica(*at).is_some_and(|it| it.leader() == Some(it.id()));
        let failed = others.iter().copied().find(leads).unwrap_or(leaving);
        self.crash(failed);
        self.start(leaving)?;
        self.insist("move the group", |this| this.shift(&[leaving].into(), BRIEFLY))?;
        self.pass(300 * MS)?;
        self.insist("write", Self::write)?;
        let target = self.one_of(&(&others & &self.running()));
        let id = leaving as u64 + 1;
        self.set_busy(target, true);
        self.shift(&[target].into(), 0)?;
        self.world.operator.leaving = Some(leaving);
        let has_left = self.call((target, "remove_member", BRIEFLY), async move |it, _| {
            it.remove_member(id).await?;
            Ok(it.members().iter().all(|member| member.id != id))
        })?;
        if has_left == Some(true) {
            self.crash(leaving);
            self.world
                .members
                .get_mut(leaving)
                .into_iter()
                .for_each(crate::member::Member::lose_disk);
        }
        self.set_busy(target, false);
        self.insist("move the group", |this| this.shift(&[target].into(), BRIEFLY))?;
        self.expect(target, self.acknowledged).map(drop)
    }

    /// A member sleeps through a move. The group then returns to it, and to one that has discarded
    /// its replica, while the only current one is down. These two must not make a majority.
    pub(super) fn return_after_discard(&mut self) -> Result<(), Breach> {
        let first = self.one_of(&self.all());
        let three = [0, 1, 2].map(|place| (first + place) % self.all().len());
        let [asleep, discards, keeps] = three;
        self.insist("move the group", |this| this.shift(&three.into(), BRIEFLY))?;
        self.crash(asleep);
        self.insist("move the group", |this| this.shift(&[keeps].into(), BRIEFLY))?;
        self.insist("write", Self::write)?;
        self.insist("discard", |this| {
            let call = (discards, "discard_group", BRIEFLY);
            this.call(call, async |it, group| Ok(it.discard_group(group).await?))
        })?;
        self.shift(&three.into(), 0)?;
        self.crash(keeps);
        self.start(asleep)?;
        self.pass(2 * BRIEFLY)?;
        if self.replica(asleep).is_some_and(|it| it.leader() == Some(it.id())) {
            self.expect(asleep, self.acknowledged)?;
        }
        self.start(keeps)?;
        self.insist("move the group", |this| this.shift(&three.into(), BRIEFLY))?;
        three.into_iter().try_for_each(|at| self.expect(at, self.acknowledged).map(drop))
    }

    fn set_busy(&self, at: usize, is_busy: bool) {
        if let Some(running) = self.world.members.get(at).and_then(|it| it.running.as_ref()) {
            running.machines.is_busy.store(is_busy, SeqCst);
        }
    }
}
