//! Injects the planned faults.

use quorate_vfs::CrashStyle;

use crate::{
    Test,
    draft::{Fault, Kind, MS},
    world::{Event, Happening, World},
};

impl<T: Test> World<'_, T> {
    pub(crate) fn begin_fault(&mut self, number: usize) {
        let Some(fault) = self.draft.faults.get(number).copied() else { return };
        let Fault { lasts, kind, .. } = fault;
        let until = self.now + lasts;
        self.story.tell(self.now, fault.to_string());
        match kind {
            Kind::Crash(member, style) => self.crash(member, style, until),
            Kind::PowerCut(style) => {
                (0..self.members.len()).for_each(|member| self.crash(member, style, until));
            }
            Kind::Pause(member) => {
                if let Some(member) = self.members.get_mut(member) {
                    member.paused_until = until;
                }
            }
            Kind::SlowDisk(member) => {
                if let Some(member) = self.members.get_mut(member) {
                    member.slow_until = until;
                }
            }
            Kind::Isolate(member) => self.cut(until, |from, to| (from == member) != (to == member)),
            Kind::Split(side) => self.cut(until, |from, to| side >> from & 1 != side >> to & 1),
            Kind::OneWay(from, to) => self.cut(until, |one, other| (one, other) == (from, to)),
            Kind::Change { member, loses_disk } => {
                self.plan(|it| it.change_member(member, loses_disk));
            }
            Kind::Group(group, change) => self.plan(|it| it.change_group(group, change)),
        }
    }

    /// Drops all messages on the links that `cuts` selects, until the time `until`.
    fn cut(&mut self, until: u64, cuts: impl Fn(usize, usize) -> bool) {
        let members = 0..self.members.len();
        for from in members.clone() {
            for to in members.clone().filter(|to| cuts(from, *to)) {
                let end = self.cuts.entry((from, to)).or_default();
                *end = until.max(*end);
            }
        }
    }

    /// Crashes a member until the time `until`. It loses some or all of its unsynced writes.
    pub(crate) fn crash(&mut self, number: usize, style: CrashStyle, until: u64) {
        self.put(until, Event::Start(number));
        let seed = self.random.draw();
        let Some(member) = self.members.get_mut(number) else { return };
        let Some(running) = &member.running else { return };
        // Crash the disk first, so that no destructor can still write to it.
        member.disk.crash(style, seed);
        let crashed = running.machines.take_survivors(|| self.test.machine());
        (member.running, member.paused_until) = (None, 0);
        let survive = |(group, it)| (group, self.test.after_crash(it, &mut self.random));
        member.survivors = crashed.into_iter().map(survive).collect();
        self.lose_operator(number);
        self.lose_clients(number);
        for peer in (0..self.members.len()).filter(|peer| *peer != number) {
            let boot = self.members.get(peer).map_or(0, |peer| peer.boots);
            let at = self.now + self.random.within(MS, 20 * MS);
            self.disconnections.insert((peer, number), at);
            self.put(at, Event::Member(peer, boot, Happening::Disconnected(number)));
        }
    }
}
