//! Schedules the clients' turns, and polls the clients that were woken.

use super::{
    member::Member,
    plan::{MS, Plan},
    session::Session,
    watcher::Watcher,
    workloads::{Keys, Large, Leases, Lists, Who, Workload, landlord::Landlord, warden::Warden},
    world::{Event, World},
};
use crate::{
    core::world::{Judge, Violation, hold},
    rng::Rng,
};

/// The interval between a slow reader's turns.
const SLOW_READER_POLL_NS: u64 = 500 * MS;

impl World {
    /// Polls the clients that were woken at a member.
    pub(super) fn wake_clients(&mut self, member: usize) -> Result<(), Violation> {
        for number in 0..self.sessions.len() {
            let Some(session) = self.sessions.get_mut(number) else { continue };
            if session.member == member && session.call.is_some() && session.alarm.take() {
                session.poll(self.now, &mut self.history);
                if let Some(call) = &mut session.call {
                    call.advanced_at = self.now;
                }
                self.plan_turn(number);
            }
        }
        let excused = self.excused.contains(&member);
        for watcher in &mut self.watchers {
            if watcher.member == member && watcher.is_open() && watcher.alarm.take() {
                let polled = watcher.poll(self.now, &mut self.history.watches);
                watcher.forgive(polled, excused, &mut self.history.watches)?;
            }
        }
        for slow_reader in &mut self.slow_readers {
            if slow_reader.member == member && slow_reader.asks() && slow_reader.alarm.take() {
                slow_reader.poll(self.now, excused)?;
            }
        }
        Ok(())
    }

    /// Schedules a client's next turn, unless an earlier one is scheduled.
    pub(super) fn plan_turn(&mut self, number: usize) {
        let now = self.now;
        let Some(session) = self.sessions.get_mut(number) else { return };
        let at = session.due(now).max(now + 1);
        if session.planned.is_none_or(|planned| planned > at) {
            session.planned = Some(at);
            self.put(at, Event::Session(number));
        }
    }

    /// A client's turn: sends a request, or checks whether the one in flight has timed out.
    pub(super) fn turn(&mut self, number: usize) -> Result<(), Violation> {
        let now = self.now;
        let closing = self.closing;
        let Some(session) = self.sessions.get_mut(number) else { return Ok(()) };
        let is_meant = session.planned.take_if(|planned| *planned <= now).is_some();
        if !is_meant || (session.call.is_none() && closing) {
            return Ok(());
        }
        if session.call.is_none() && session.next_at > now {
            self.plan_turn(number);
            return Ok(());
        }
        let member = session.member;
        let Some(one) = self.members.get(member) else { return Ok(()) };
        let running = one.served().filter(|_| !self.handshakes.is_wiped(member));
        let reachable = running.is_some() && one.paused_until <= now;
        session.look_patient(now, one, &self.plan)?;
        match (running, &session.call) {
            (Some(running), None) if reachable => {
                one.tell_time(now);
                session.begin(&running.front, now);
                session.poll(now, &mut self.history);
            }
            // A request to a paused process is read when the process resumes.
            (Some(_), None) if self.rng.chance(500_000) => session.next_at = one.paused_until,
            (_, None) => session.move_on(now),
            (_, Some(call)) if reachable || call.give_up_at <= now => {
                one.tell_time(now);
                session.poll(now, &mut self.history);
            }
            (_, Some(_)) => {}
        }
        self.plan_turn(number);
        self.after_event(member)
    }

    /// A watcher's turn: opens its stream, or requests a progress notification.
    pub(super) fn turn_of_watcher(&mut self, number: usize) -> Result<(), Violation> {
        let now = self.now;
        let Some(watcher) = self.watchers.get(number) else { return Ok(()) };
        let member = watcher.member;
        let Some(one) = self.members.get(member) else { return Ok(()) };
        if watcher.next_at <= now && one.paused_until <= now {
            self.arm_interleaving(member);
            self.poll_watcher(number, member)?;
            self.end_interleaving(number, member)?;
        }
        let next_at = self.watchers.get(number).map_or(0, |watcher| watcher.next_at);
        self.put(next_at.max(now + 100 * MS), Event::Watcher(number));
        self.after_event(member)
    }

    fn poll_watcher(&mut self, number: usize, member: usize) -> Result<(), Violation> {
        let now = self.now;
        let Some(watcher) = self.watchers.get_mut(number) else { return Ok(()) };
        let Some(one) = self.members.get(member) else { return Ok(()) };
        match one.served().filter(|_| !self.handshakes.is_wiped(member)) {
            Some(running) if !running.handle.serves() => {}
            Some(running) if !watcher.is_open() => watcher.open(&running.front, now),
            Some(_) => watcher.ask_for_progress(now),
            None => watcher.disconnect(now, &mut self.history.watches),
        }
        let polled = watcher.poll(now, &mut self.history.watches);
        let excused = self.excused.contains(&member);
        watcher.forgive(polled, excused, &mut self.history.watches)
    }

    /// A slow reader's turn: requests the state, or its next chunk.
    pub(super) fn turn_of_slow_reader(&mut self, number: usize) -> Result<(), Violation> {
        let now = self.now;
        let Some(slow_reader) = self.slow_readers.get_mut(number) else { return Ok(()) };
        let member = slow_reader.member;
        let Some(one) = self.members.get(member) else { return Ok(()) };
        slow_reader.look(now, one);
        if slow_reader.next_at <= now && one.paused_until <= now {
            match one.served().filter(|_| !self.handshakes.is_wiped(member)) {
                Some(running) if !slow_reader.asks() => {
                    slow_reader.begin(&running.front, &running.handle);
                }
                Some(_) => {}
                None => slow_reader.disconnect(now),
            }
            slow_reader.poll(now, self.excused.contains(&member))?;
        }
        self.put(now + SLOW_READER_POLL_NS, Event::SlowReader(number));
        self.after_event(member)
    }

    /// Checks that a revision which a member has reported to a client is readable there at once.
    pub(super) fn look_where_told(&mut self, member: usize) -> Result<(), Violation> {
        let told = self.sessions.iter_mut().filter(|session| session.member == member);
        let told = told.filter_map(|session| session.told.take());
        let heard = self.watchers.iter_mut().filter(|watcher| watcher.member == member);
        let heard = heard.filter_map(|watcher| watcher.told.take());
        let Some(newest) = told.chain(heard).max() else { return Ok(()) };
        let Some(reader) = self.members.get(member).and_then(Member::reader) else { return Ok(()) };
        let shown = reader.revision();
        hold(shown >= newest, Judge::Visibility, || {
            format!("member {member} told of revision {newest} and shows {shown}")
        })
    }
}

/// The request clients of a plan.
pub(super) fn sessions(plan: &Plan) -> Vec<Session> {
    let load = plan.load;
    let keys = (0..load.clients).map(|_| Box::new(Keys(load)) as Box<dyn Workload>);
    let lists = (0..load.appenders).map(|_| Box::new(Lists::default()) as _);
    let leases = (0..load.lessees).map(|_| Box::new(Leases::new(load.renewals_max)) as _);
    let large = (0..load.askers_of_much).map(|_| Box::new(Large::default()) as _);
    let warden = load.has_warden.then(|| Box::new(Warden::default()) as _);
    let landlord = load.has_landlord.then(|| Box::new(Landlord::default()) as _);
    let session = |(client, workload)| {
        let who = Who::new(client, Rng::fork(plan.seed, 0x5e55 + client));
        Session::new(who, plan.everybody(), load.pause_ns, workload)
    };
    let workloads = keys.chain(lists).chain(leases).chain(large).chain(warden).chain(landlord);
    (0..).zip(workloads).map(session).collect()
}

/// The watchers of a plan.
pub(super) fn watchers(plan: &Plan) -> Vec<Watcher> {
    let watcher = |number| {
        let rng = Rng::fork(plan.seed, 0x3a7c4 + number as u64);
        Watcher::new(number, plan, rng)
    };
    (0..plan.load.watchers).map(watcher).collect()
}
