//! Some links of one member break, in one direction or both, while all members run.

use std::collections::BTreeSet;

use quorate::Recovery;

use super::{BRIEFLY, Disaster, FILE, PATIENTLY};
use crate::{Test, draft::SECOND, failure::Breach};

impl<T: Test> Disaster<'_, '_, T> {
    pub(super) fn break_links(&mut self) -> Result<(), Breach> {
        self.restart_without_leader()?;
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

    /// A member loses its links to the group's other voters, and the operator takes them for lost.
    /// Whatever the call says, every acknowledged command stays, and so do the group's members.
    fn recover_in_partition(&mut self) -> Result<(), Breach> {
        let first = self.one_of(&self.all());
        let three: BTreeSet<_> = (first..first + 3).map(|it| it % self.all().len()).collect();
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
