//! Starts, stops, crashes and restarts the members' processes.

use std::sync::Arc;

use quorate_raft::NodeId;
use quorate_vfs::CrashStyle;

use super::{
    plan::{MS, SECOND},
    world::{Event, TICK_NS, World},
};
use crate::core::world::{Judge, Violation};

impl World {
    /// Removes a process that has ended. Its clients notice at once, its peers a little later.
    pub(super) fn lose_process(&mut self, member: usize) {
        let now = self.now;
        for session in self.sessions.iter_mut().filter(|session| session.member == member) {
            session.disconnect(now, &mut self.history);
        }
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.member == member) {
            watcher.disconnect(now, &mut self.history.watches);
        }
        for slow_reader in
            self.slow_readers.iter_mut().filter(|slow_reader| slow_reader.member == member)
        {
            slow_reader.disconnect(now);
        }
        if let Some(one) = self.members.get_mut(member) {
            if let Some(running) = one.running.take() {
                self.lost.push(Arc::downgrade(running.handle.host()));
            }
            one.paused_until = 0;
        }
        self.operator.disconnect(member);
        self.access.disconnect(member);
        self.boundaries.disconnect(member);
        self.connections(member, false);
    }

    /// Records the id of the member with this number.
    pub(super) fn meet(&mut self, id: NodeId, number: usize) {
        self.numbers.insert(id, number);
    }

    /// Whether this member is out of the cluster: its disk is lost, it has not joined, or it has
    /// left.
    pub(super) fn is_out(&self, member: usize) -> bool {
        self.handshakes.is_wiped(member) || self.operator.is_out(member)
    }

    /// Schedules the events by which the other members see this one connect or disconnect.
    fn connections(&mut self, member: usize, up: bool) {
        let others = (0..self.members.len()).filter(|other| *other != member);
        for other in others.filter(|other| !self.operator.is_out(*other)).collect::<Vec<_>>() {
            let at = self.now + self.rng.within(MS, 20 * MS);
            self.put(at, Event::Connection { at: other, peer: member, up });
            if up {
                self.put(at, Event::Connection { at: member, peer: other, up });
            }
        }
    }

    /// Handles a process that ended with an error, which only an injected disk fault may cause.
    pub(super) fn stopped(
        &mut self,
        member: usize,
        error: &anyhow::Error,
    ) -> Result<(), Violation> {
        if self.ends_for_its_directory(member, error)? {
            return Ok(());
        }
        if !self.excused.contains(&member) {
            let detail = format!("member {member} stopped: {error:#}");
            return Err(Violation::new(Judge::Contract, detail));
        }
        self.chronicle.fault(self.now, Some(member), format!("stops: {error:#}"), None);
        self.note_damage(member, error);
        self.crash(member);
        Ok(())
    }

    /// Crashes a process, which may lose its unsynced writes, and schedules its restart.
    pub(super) fn crash(&mut self, member: usize) {
        let style = self.rng.pick(&CrashStyle::ALL).copied().unwrap_or(CrashStyle::LoseAll);
        self.crash_with(member, style);
    }

    /// The same, where `style` decides which of those writes are lost.
    pub(super) fn crash_with(&mut self, member: usize, style: CrashStyle) {
        self.counts.crashes += 1;
        let seed = self.rng.draw();
        self.chronicle.crash(self.now, member);
        if let Some(one) = self.members.get_mut(member) {
            // Crash the disk first, so that no destructor can still write to it.
            one.disk.crash(style, seed);
            one.power_was_lost = style != CrashStyle::KeepAll;
        }
        self.excused.remove(&member);
        self.lose_process(member);
        let most_ns = if self.healed_at.is_some() { 300 * MS } else { 5 * SECOND };
        let at = self.now + self.rng.within(20 * MS, most_ns);
        self.put(at, Event::Restart(member));
    }

    pub(super) fn restart(&mut self, member: usize) -> Result<(), Violation> {
        if self.operator.is_out(member) || !self.prepare_start(member) {
            return Ok(());
        }
        if self.rotten.remove(&member) && !self.handshakes.is_wiped(member) {
            self.try_a_flipped_bit(member)?;
        }
        self.start_process(member, None)
    }

    /// Starts a member's server. `known_damage` is the damage for which it could not be replaced.
    pub(super) fn start_process(
        &mut self,
        member: usize,
        known_damage: Option<String>,
    ) -> Result<(), Violation> {
        let now = self.now;
        let further = (self.group_config(), self.groups.ledger.clone());
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        match one.start(now, &further, known_damage) {
            Ok(()) => {
                let boot = one.boots;
                self.history.starts(member);
                let ticks_at = now + self.rng.below(TICK_NS);
                self.put(ticks_at, Event::Tick { member, boot });
                self.connections(member, true);
                self.chronicle.fault(now, Some(member), "starts".into(), None);
                self.note_start(member);
                self.check_member_list(member)?;
                self.after_event(member)
            }
            Err(error) if self.excused.contains(&member) => {
                self.chronicle.fault(now, Some(member), format!("can't start: {error:#}"), None);
                self.note_damage(member, &error);
                self.crash(member);
                Ok(())
            }
            Err(error) => {
                let detail = format!("member {member} can't start: {error:#}");
                Err(Violation::new(Judge::Recovery, detail))
            }
        }
    }
}
