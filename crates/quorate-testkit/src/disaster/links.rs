//! Some links of one member break, in one direction or both, while all members run.

use std::collections::BTreeSet;

use quorate::Recovery;

use super::{BRIEFLY, Disaster, FILE, PATIENTLY};
use crate::{Test, draft::SECOND, failure::Breach};

impl<T: Test> Disaster<'_, '_, T> {
    pub(super) fn break_links(&mut self) -> Result<(), Breach> {
        self.restart_without_leader()?;
        self.release_without_leader()?;
        self.recover_in_partition()
    }

    fn break_link(&mut self, one: usize, other: usize) {
        let both = [(one, other), (other, one)];
        let spared = self.random.position(4);
        for (_, (from, to)) in both.into_iter().enumerate().filter(|(way, _)| *way != spared) {
            self.tell(format!("the link from member {} to member {} breaks", from + 1, to + 1));
            self.world.cuts.insert((from, to), u64::MAX);
        }
    }

    fn mend_links(&mut self) {
        self.tell("all links are mended".into());
        self.world.cuts.clear();
    }

    fn first_leader(&self) -> Option<usize> {
        self.world.members.iter().position(|it| it.running.as_ref().is_some_and(|it| it.leads))
    }

    /// A member restarts, and reaches all but the leader of group 0. Its group must serve.
    fn restart_without_leader(&mut self) -> Result<(), Breach> {
        let leader = self.insist("find the leader", |this| Ok(this.first_leader()))?;
        let others = &self.all() - &[leader].into();
        let restarted = self.one_of(&others);
        let pair = [restarted, self.one_of(&others)].into();
        self.insist("move the group", |this| this.shift(&pair, BRIEFLY))?;
        self.insist("write", Self::write)?;
        self.pass(SECOND)?;
        self.break_link(leader, restarted);
        self.crash(restarted);
        self.start(restarted)?;
        self.expect(restarted, self.acknowledged)?;
        self.mend_links();
        Ok(())
    }

    /// A member sees the hold of a recovery, and loses its link to the leader of group 0 before the
    /// call is cancelled. Its group must go on.
    fn release_without_leader(&mut self) -> Result<(), Breach> {
        let leader = self.insist("find the leader", |this| Ok(this.first_leader()))?;
        let holder = self.one_of(&(&self.all() - &[leader].into()));
        self.insist("move the group", |this| this.shift(&[holder].into(), BRIEFLY))?;
        let backup = self.insist("take a backup", |this| this.back_up(holder, false))?;
        self.insist("write", Self::write)?;
        self.insist("reach group 0", |this| this.catch_up(holder))?;
        self.bring(&backup, leader)?;
        // Its copy keeps the call from the switch.
        let end = self.world.now + 2 * BRIEFLY;
        self.world.members.get_mut(holder).into_iter().for_each(|member| member.busy_until = end);
        self.restore(leader, Recovery::RollBack, FILE.into(), BRIEFLY)?;
        self.break_link(leader, holder);
        self.expect(holder, self.acknowledged)?;
        self.mend_links();
        Ok(())
    }

    /// A member loses its links to the group's other voters, and the operator takes them for lost.
    /// Whatever the call says, every acknowledged command stays, and so do the group's members.
    fn recover_in_partition(&mut self) -> Result<(), Breach> {
        let leader = self.insist("find the leader", |this| Ok(this.first_leader()))?;
        // In a larger cluster, all three keep their links to the leader of group 0.
        let three: BTreeSet<_> = (1..=3).map(|place| (leader + place) % self.all().len()).collect();
        let first = self.one_of(&three);
        self.insist("move the group", |this| this.shift(&three, BRIEFLY))?;
        self.insist("write", Self::write)?;
        self.expect(first, self.acknowledged)?;
        for other in &three - &[first].into() {
            self.break_link(first, other);
        }
        let time = self.random.within(SECOND, 20 * SECOND);
        self.pass(time)?;
        for _ in 0..self.random.below(6) {
            self.write()?;
        }
        let backup = self.insist("take a backup", |this| this.back_up(first, true))?;
        self.restore(first, Recovery::LostMajority, FILE.into(), PATIENTLY)?;
        self.mend_links();
        three.iter().try_for_each(|at| self.expect(*at, self.acknowledged).map(drop))?;

        let at = self.one_of(&self.all());
        self.bring(&backup, at)?;
        self.insist("roll the group back", |this| {
            this.restore(at, Recovery::RollBack, FILE.into(), PATIENTLY)
        })?;
        self.insist("write", Self::write)?;
        three.iter().try_for_each(|at| self.expect(*at, self.acknowledged).map(drop))
    }
}
