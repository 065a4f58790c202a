//! The effect of each fault on a run, and its end.

use super::clock::Clock;
use super::fault::{InjectedFault, Pattern, Target};
use super::network::{Matrix, matrix};
use super::plan::{LEASES_END, MEMBERS_MAX, NetworkConditions, SECOND};
use super::run::Run;
use super::tape::Act;
use super::words;
use crate::core::world::{Part, Violation};

/// The duration of a sync on a hung disk: longer than any run.
const HUNG_NS: u64 = 1_000_000 * SECOND;
/// The rate of an accurate clock.
const EVEN_PPM: u64 = 1_000_000;

/// The end of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ending {
    Restart(usize),
    Mend(u32),
    FairWeather,
    Arrives(usize),
    QuickNode(usize),
    QuickLink(usize, usize),
    QuickDisk(usize),
    OwnUp(usize),
    Room(usize),
    /// A machine whose disk hangs is switched off and on.
    PowerCycle(usize, usize),
    ClockRuns(usize),
    Intact,
    Repair(usize),
    /// Toggles the links of a pattern between cut and healed until `until`; `cut` is the next
    /// state.
    Flap {
        number: u32,
        matrix: [u8; MEMBERS_MAX],
        period_ns: u64,
        until: u64,
        cut: bool,
    },
}

impl Run<'_> {
    /// Starts and ends all faults that are due.
    pub(crate) fn inject_due(&mut self) -> Result<(), Violation> {
        while let Some(planned) =
            self.plan.faults.get(self.faults_done).filter(|planned| planned.at <= self.now)
        {
            self.faults_done += 1;
            self.record_fault(&planned.fault);
            self.inject(planned.fault)?;
        }
        while let Some(ending) = self.endings.pop_due(self.now) {
            self.end(ending)?;
        }
        self.arm_fault();
        Ok(())
    }

    fn record_fault(&mut self, fault: &InjectedFault) {
        let Some((target, for_ns)) = fault.lasts() else { return };
        let seat = target.map(|target| self.aim(target));
        let now = self.now;
        if let Some(recorder) = &mut self.watch.recorder {
            recorder.fault(seat, (now, now.saturating_add(for_ns)), words::fault(fault));
        }
    }

    fn end_in(&mut self, wait_ns: u64, ending: Ending) {
        self.numbers += 1;
        self.endings.push_numbered(self.now + wait_ns, self.numbers, ending);
    }

    fn inject(&mut self, fault: InjectedFault) -> Result<(), Violation> {
        match fault {
            InjectedFault::Crash { target, kept, down_ns } => {
                return self.crash(self.aim(target), kept, down_ns);
            }
            InjectedFault::CrashAll { kept, down_ns } => {
                let mut seats = 0..self.plan.members();
                return seats.try_for_each(|seat| self.crash(seat, kept, down_ns));
            }
            InjectedFault::RestartOthers { down_ns } => {
                let leader = self.leader();
                let mut others = (0..self.plan.members()).filter(|seat| Some(*seat) != leader);
                return others.try_for_each(|seat| {
                    self.end_in(down_ns, Ending::Restart(seat));
                    self.act(seat, Act::Kill)
                });
            }
            InjectedFault::CrashInside { target, units, down_ns } => {
                return self.act_for(target, down_ns, Ending::Restart, Act::Doom { units });
            }
            InjectedFault::SyncFailure { target, kept, down_ns } => {
                let seat = self.aim(target);
                self.act(seat, Act::SyncFailed)?;
                return self.crash(seat, kept, down_ns);
            }
            InjectedFault::DiskFault { target, which, for_ns } => {
                return self.act_for(target, for_ns, Ending::Repair, Act::DiskFault { which });
            }
            InjectedFault::ClockJump { target, by_ns } => {
                return self.bend(target, |clock, now| clock.jump(now, by_ns));
            }
            InjectedFault::ClockRate { target, ppm } => {
                return self.bend(target, |clock, now| clock.run_at(now, ppm));
            }
            InjectedFault::Kill { target, down_ns } => {
                return self.act_for(target, down_ns, Ending::Restart, Act::Kill);
            }
            InjectedFault::LyingDisk { target, for_ns } => {
                let target = self.spare(target, self.plan.atlas_off);
                return self.act_for(target, for_ns, Ending::OwnUp, Act::Lie);
            }
            InjectedFault::Damage { target, part, read } => return self.damage(target, part, read),
            InjectedFault::Wipe { target } => {
                let target = self.spare(target, self.plan.atlas_off);
                return self.act_for(target, SECOND, Ending::Restart, Act::Wipe);
            }
            InjectedFault::FullDisk { target, for_ns } => {
                return self.act_for(target, for_ns, Ending::Room, Act::Full);
            }
            InjectedFault::HungDisk { target, kept, for_ns } => {
                let seat = self.aim(target);
                self.slow_disk(seat, (HUNG_NS, HUNG_NS));
                self.put_off(MEMBERS_MAX + seat, self.now + HUNG_NS);
                self.end_in(for_ns, Ending::PowerCycle(seat, kept));
            }
            InjectedFault::ClockStall { target, for_ns } => {
                let seat = self.aim(target);
                self.end_in(for_ns, Ending::ClockRuns(seat));
                return self.bend(target, |clock, now| clock.run_at(now, 1));
            }
            InjectedFault::Corruption { ppm, for_ns } => {
                self.network.corrupt_ppm = ppm;
                self.end_in(for_ns, Ending::Intact);
            }
            InjectedFault::Transfer { to } => return self.on_leader(Act::Transfer { to }),
            InjectedFault::Change { draw } => return self.change_members(draw),
            InjectedFault::Unreachable { target, peer } => {
                let seat = self.aim(target);
                return if peer == seat {
                    Ok(())
                } else {
                    self.act(seat, Act::Unreachable { peer })
                };
            }
            InjectedFault::Gone { target, peer } => {
                return self.act(self.aim(target), Act::Gone { peer });
            }
            InjectedFault::Compact { target, kept } => {
                return self.act(self.aim(target), Act::Compact { kept });
            }
            InjectedFault::Pause { target, for_ns } => self.pause(self.aim(target), for_ns),
            InjectedFault::SlowNode { target, lag_ns, for_ns } => {
                let seat = self.aim(target);
                self.lag(seat, lag_ns);
                self.end_in(for_ns, Ending::QuickNode(seat));
            }
            InjectedFault::SlowLink { from, to, lag_ns, for_ns } => {
                self.network.slow_link(from, to, lag_ns);
                self.end_in(for_ns, Ending::QuickLink(from, to));
            }
            InjectedFault::Cut { pattern, for_ns } => {
                let (number, cuts) = self.cuts(pattern);
                self.network.cut(number, cuts);
                self.end_in(for_ns, Ending::Mend(number));
            }
            InjectedFault::Flap { pattern, period_ns, for_ns } => {
                let (number, matrix) = self.cuts(pattern);
                let until = self.now + for_ns;
                self.end_in(0, Ending::Flap { number, matrix, period_ns, until, cut: true });
            }
            InjectedFault::NetworkConditions { conditions, for_ns } => {
                self.network.conditions = conditions;
                self.end_in(for_ns, Ending::FairWeather);
            }
            InjectedFault::TargetedLoss { kind, ppm, for_ns } => {
                self.lose(kind, ppm);
                self.end_in(for_ns, Ending::Arrives(kind));
            }
            InjectedFault::SlowDisk { target, sync_ns, for_ns } => {
                let seat = self.aim(target);
                self.slow_disk(seat, (sync_ns / 2, sync_ns));
                self.end_in(for_ns, Ending::QuickDisk(seat));
            }
        }
        Ok(())
    }

    /// Makes a call at a target, and schedules its ending.
    fn act_for(
        &mut self,
        target: Target,
        for_ns: u64,
        ending: fn(usize) -> Ending,
        act: Act,
    ) -> Result<(), Violation> {
        let seat = self.aim(target);
        self.end_in(for_ns, ending(seat));
        self.act(seat, act)
    }

    /// Picks a target whose disk may be destroyed, if there is one. With `any`, every member
    /// qualifies.
    fn spare(&self, target: Target, any: bool) -> Target {
        let aimed = self.aim(target);
        let members = self.plan.members();
        let spare = |seat: &usize| any || self.plan.spare() >> seat & 1 == 1;
        let seat = (0..members).map(|step| (aimed + step) % members).find(spare);
        Target { seat: seat.unwrap_or(aimed), leader: false }
    }

    /// Damages a disk. The damage is found on reading: at once, or at the next start.
    fn damage(&mut self, target: Target, part: Part, read: bool) -> Result<(), Violation> {
        let seat = self.aim(self.spare(target, false));
        self.act(seat, Act::Damage { part })?;
        let damaged =
            self.world.members.get(seat).is_some_and(|member| member.disk.damage.is_some());
        if !(damaged && read) {
            return Ok(());
        }
        self.end_in(SECOND, Ending::Restart(seat));
        self.act(seat, Act::Kill)
    }

    /// Asks the leader for a membership that differs from the one in its log.
    fn change_members(&mut self, draw: u64) -> Result<(), Violation> {
        let Some(seat) = self.leader() else { return Ok(()) };
        let is_alone = (0..self.plan.members())
            .filter(|other| *other != seat)
            .all(|other| self.network.is_cut(seat, other));
        if draw == LEASES_END && is_alone {
            // This change is meant for the next leader.
            return Ok(());
        }
        let now = self.world.members.get(seat).map(|member| member.log.seats());
        let next = now.and_then(|now| now.drawn(draw, self.plan.members(), self.plan.leases));
        next.map_or(Ok(()), |to| self.act(seat, Act::Change { to }))
    }

    fn on_leader(&mut self, act: Act) -> Result<(), Violation> {
        self.leader().map_or(Ok(()), |seat| self.act(seat, act))
    }

    fn crash(&mut self, seat: usize, kept: usize, down_ns: u64) -> Result<(), Violation> {
        self.end_in(down_ns, Ending::Restart(seat));
        self.act(seat, Act::Crash { kept })
    }

    fn pause(&mut self, seat: usize, for_ns: u64) {
        let until = self.now + for_ns;
        if let Some(slot) = self.paused_until.get_mut(seat) {
            *slot = until.max(*slot);
        }
        self.put_off(seat, until);
        self.put_off(MEMBERS_MAX + seat, until);
    }

    fn bend(&mut self, target: Target, how: impl FnOnce(&mut Clock, u64)) -> Result<(), Violation> {
        let seat = self.aim(target);
        let now = self.now;
        if let Some(clock) = self.clocks.get_mut(seat) {
            how(clock, now);
        }
        self.arm(seat)
    }

    /// The links that a pattern cuts now, and a number for the cut.
    fn cuts(&mut self, pattern: Pattern) -> (u32, Matrix) {
        let cuts = matrix(pattern, self.plan.members(), |target| self.aim(target));
        (self.number(), cuts)
    }

    fn number(&mut self) -> u32 {
        self.numbers += 1;
        u32::try_from(self.numbers).unwrap_or(u32::MAX)
    }

    /// Postpones an alarm, if it is set, to `until` at the earliest.
    fn put_off(&mut self, alarm: usize, until: u64) {
        let due = self.alarm(alarm);
        if due != u64::MAX {
            self.set(alarm, due.max(until));
        }
    }

    pub(crate) fn lag(&mut self, seat: usize, lag_ns: u64) {
        if let Some(slot) = self.network.lag_ns.get_mut(seat) {
            *slot = lag_ns;
        }
    }

    pub(crate) fn lose(&mut self, kind: usize, ppm: u32) {
        if let Some(slot) = self.network.targeted.get_mut(kind) {
            *slot = ppm;
        }
    }

    pub(crate) fn slow_disk(&mut self, seat: usize, sync_ns: (u64, u64)) {
        if let Some(slot) = self.sync_ns.get_mut(seat) {
            *slot = sync_ns;
        }
    }

    fn end(&mut self, ending: Ending) -> Result<(), Violation> {
        match ending {
            Ending::Restart(seat) => self.restart(seat),
            Ending::Repair(seat) => self.act(seat, Act::Repaired),
            Ending::OwnUp(seat) => self.act(seat, Act::OwnUp),
            Ending::Room(seat) => {
                self.act(seat, Act::Room)?;
                self.start(seat)
            }
            Ending::PowerCycle(seat, kept) => {
                self.slow_disk(seat, self.plan.sync_ns);
                self.act(seat, Act::Crash { kept })?;
                self.start(seat)
            }
            Ending::ClockRuns(seat) => {
                self.bend(Target { seat, leader: false }, |clock, now| clock.run_at(now, EVEN_PPM))
            }
            Ending::Intact => {
                self.network.corrupt_ppm = 0;
                Ok(())
            }
            Ending::Mend(number) => {
                self.network.mend(number);
                Ok(())
            }
            Ending::FairWeather => {
                self.network.conditions = self.plan.conditions;
                Ok(())
            }
            Ending::Arrives(kind) => {
                self.lose(kind, 0);
                Ok(())
            }
            Ending::QuickNode(seat) => {
                self.lag(seat, 0);
                Ok(())
            }
            Ending::QuickLink(from, to) => {
                self.network.slow_link(from, to, 0);
                Ok(())
            }
            Ending::QuickDisk(seat) => {
                self.slow_disk(seat, self.plan.sync_ns);
                Ok(())
            }
            Ending::Flap { number, matrix, period_ns, until, cut } => {
                self.network.mend(number);
                if self.now < until {
                    if cut {
                        self.network.cut(number, matrix);
                    }
                    let next = Ending::Flap { number, matrix, period_ns, until, cut: !cut };
                    self.end_in(period_ns, next);
                }
                Ok(())
            }
        }
    }

    /// Starts a member that is down. If its crash inside a step is still pending, the start is
    /// postponed.
    fn restart(&mut self, seat: usize) -> Result<(), Violation> {
        if self.world.running(seat).is_some_and(|member| member.doom.is_some()) {
            self.end_in(SECOND, Ending::Restart(seat));
            return Ok(());
        }
        self.start(seat)
    }

    /// The conditions of a healthy network.
    pub(crate) fn calm(&self) -> NetworkConditions {
        NetworkConditions { loss_ppm: 0, duplicate_ppm: 0, ..self.plan.conditions }
    }
}
