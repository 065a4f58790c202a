//! How long a group is without a leader, and how often it loses one for nothing: the real core, in virtual time.
//!
//! Messages between two members arrive in order, as on one connection; what is lost is sent again by the system, and holds up what is behind
//! it. Members pause now and then, as processes do.

use std::time::Duration;

use quorate_advice::tune::ElectionTiming;
use quorate_raft::{Config, Index, Mono, Role, Tuning};
use quorate_sim_kit::EventQueue;

use crate::Rng;
use crate::core::world::{Input, Parcel, Violation, World, id_of, seat_of};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
/// How long the system waits before it sends a lost packet again, at least.
const RETRANSMISSION_NS: u64 = 200 * MS;
/// How long a dead member stays down.
const DOWN_NS: u64 = 5 * SECOND;
/// How often each member pauses, on average.
const PAUSE_EVERY_NS: u64 = 60 * SECOND;
/// How many pauses of a million are long, in a scene with long pauses.
const LONG_PAUSES_PPM: u32 = 20_000;
/// How often the advised timing is renewed.
const ADVICE_EVERY_NS: u64 = 5 * SECOND;

/// The way between any two members.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    /// How long a message takes, at least, in nanoseconds.
    pub delay_ns: u64,
    /// How much longer, on average, in nanoseconds.
    pub jitter_ns: u64,
    /// How many packets of a million are lost.
    pub lost_ppm: u32,
}

/// What is looked at.
#[derive(Clone, Debug)]
pub struct ElectionScene {
    /// How many members there are.
    pub members: usize,
    /// The settings of all of them.
    pub config: Config,
    /// Whether they follow the advice of the family `timing`, given the true mean round trip.
    pub is_advised: bool,
    /// One pause in 50 lasts up to this long, in nanoseconds; zero: none exceeds 150 ms.
    pub long_pause_ns: u64,
    /// The ways between them, one after the other, each for as long as `way_lasts_ns`.
    pub ways: Vec<Way>,
    /// How long each of them lasts, in nanoseconds.
    pub way_lasts_ns: u64,
    /// How long each of two synced writes takes on average, in nanoseconds.
    pub sync_ns: u64,
    /// The time between two deaths of the leader's process; zero: it never dies.
    pub death_every_ns: u64,
    /// Whether the others see that it died, and not only that it is silent.
    pub seen: bool,
    /// For how long it is looked at, in nanoseconds.
    pub lasts_ns: u64,
}

/// What was seen.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// From each death to the first member that missed the leader, in nanoseconds.
    pub detections_ns: Vec<u64>,
    /// From each death to the next committed entry, in nanoseconds.
    pub outages_ns: Vec<u64>,
    /// Changes of leadership while nobody had died.
    pub false_elections: u64,
}

#[derive(Debug)]
enum Event {
    Wake(usize),
    Synced(usize),
    Arrives,
    Death,
    Gone(usize, usize),
    Returns(usize),
    Pause(usize),
    Advice,
}

#[derive(Debug)]
struct Run<'a> {
    scene: &'a ElectionScene,
    world: World,
    rng: Rng,
    now: u64,
    queue: EventQueue<u64, Event>,
    /// What is on its way, by the number of its event.
    parcels: std::collections::HashMap<u64, Parcel>,
    /// When the newest message on each way arrives.
    busy_until: Vec<u64>,
    /// When each member is to wake.
    wakes: Vec<Option<u64>>,
    paused_until: Vec<u64>,
    /// When the leader died, how far everything was committed, and whether somebody has missed it.
    death: Option<(u64, Index, bool)>,
    led: Option<usize>,
    seen: Seen,
}

/// Looks at a scene.
///
/// # Errors
/// An invariant of Raft does not hold.
pub fn watch(scene: &ElectionScene, seed: u64) -> Result<Seen, Violation> {
    let mut run = Run {
        world: World::new(&scene.config, scene.members, 0),
        rng: Rng::new(seed),
        now: 0,
        queue: EventQueue::default(),
        parcels: std::collections::HashMap::new(),
        busy_until: vec![0; scene.members * scene.members],
        wakes: vec![None; scene.members],
        paused_until: vec![0; scene.members],
        death: None,
        led: None,
        seen: Seen::default(),
        scene,
    };
    for seat in 0..scene.members {
        run.put(0, Event::Returns(seat));
        run.put(PAUSE_EVERY_NS, Event::Pause(seat));
    }
    if scene.death_every_ns > 0 {
        run.put(scene.death_every_ns, Event::Death);
    }
    if scene.is_advised {
        run.put(ADVICE_EVERY_NS, Event::Advice);
    }
    while let Some((at, number, event)) = run.queue.pop_numbered() {
        if at > scene.lasts_ns {
            break;
        }
        run.now = at;
        run.take(number, event)?;
    }
    Ok(run.seen)
}

impl Run<'_> {
    fn put(&mut self, at: u64, event: Event) {
        self.queue.push(at, event);
    }

    fn take(&mut self, number: u64, event: Event) -> Result<(), Violation> {
        let now = Mono(self.now);
        let seat = match &event {
            Event::Wake(seat) | Event::Synced(seat) | Event::Gone(seat, _) => *seat,
            Event::Arrives => match self.parcels.get(&number) {
                Some(parcel) => seat_of(parcel.to),
                None => return Ok(()),
            },
            Event::Death => return self.die(),
            Event::Advice => {
                self.advise();
                return Ok(());
            }
            Event::Returns(seat) => {
                let seed = self.rng.draw();
                self.world.start(*seat, now, seed)?;
                self.after_step(*seat);
                return Ok(());
            }
            Event::Pause(seat) => {
                let long_ns = self.scene.long_pause_ns;
                let is_long = long_ns > 0 && self.rng.chance(LONG_PAUSES_PPM);
                let lasts_ns = self.rng.within(0, if is_long { long_ns } else { 150 * MS });
                if let Some(until) = self.paused_until.get_mut(*seat) {
                    *until = self.now + lasts_ns;
                }
                let at = self.now + self.rng.within(1, 2 * PAUSE_EVERY_NS);
                self.put(at, Event::Pause(*seat));
                return Ok(());
            }
        };
        let until = self.paused_until.get(seat).copied().unwrap_or(0);
        if until > self.now {
            // What comes meanwhile waits, in its order.
            self.put(until, event);
            if let Some(parcel) = self.parcels.remove(&number) {
                self.parcels.insert(self.queue.pushed(), parcel);
            }
            return Ok(());
        }
        match event {
            Event::Wake(_) => {
                let due = self.wakes.get_mut(seat).and_then(|wake| wake.take_if(|at| *at <= now.0));
                if due.is_none() {
                    return Ok(());
                }
                self.world.step(seat, now, Input::Wake)?;
            }
            Event::Synced(_) => {
                let count = self.world.members.get(seat).map_or(0, |member| member.disk.syncing);
                self.world.sync(seat, count, now)?;
            }
            Event::Gone(_, peer) => {
                self.world.step(seat, now, Input::Gone(id_of(peer)))?;
            }
            Event::Arrives => {
                if let Some(Parcel { from, body, .. }) = self.parcels.remove(&number) {
                    self.world.step(seat, now, Input::Arrival { from, body })?;
                }
            }
            Event::Death | Event::Advice | Event::Returns(_) | Event::Pause(_) => {}
        }
        self.after_step(seat);
        Ok(())
    }

    fn advise(&mut self) {
        self.put(self.now + ADVICE_EVERY_NS, Event::Advice);
        let Way { delay_ns, jitter_ns, .. } = self.way();
        let timing = ElectionTiming::for_round_trip(
            Duration::from_nanos(2 * (delay_ns + jitter_ns)),
            Duration::from_nanos(self.scene.config.heartbeat_interval_ns),
        );
        let mut tuning = Tuning::default();
        tuning.heartbeat_interval_ns = Some(quorate_host::nanoseconds(timing.heartbeat_interval));
        tuning.timeout_margin_percent = Some(timing.margin_percent);
        for seat in 0..self.scene.members {
            let core = self.world.members.get_mut(seat).and_then(|member| member.core.as_mut());
            if core.is_some_and(|core| core.tune(Mono(self.now), tuning)) {
                self.after_step(seat);
            }
        }
    }

    fn leader(&self) -> Option<usize> {
        let leads = |seat: &usize| self.world.view(*seat).is_some_and(|it| it.role == Role::Leader);
        let newest = |seat: &usize| self.world.view(*seat).map(|view| view.term);
        (0..self.scene.members).filter(leads).max_by_key(newest)
    }

    fn die(&mut self) -> Result<(), Violation> {
        self.put(self.now + self.scene.death_every_ns, Event::Death);
        let Some(leader) = self.leader().filter(|_| self.death.is_none()) else { return Ok(()) };
        self.world.kill(leader)?;
        self.death = Some((self.now, self.world.checker.commit_index(), false));
        self.put(self.now + DOWN_NS, Event::Returns(leader));
        let way = self.way();
        for seat in (0..self.scene.members).filter(|seat| *seat != leader && self.scene.seen) {
            // The end of the connection, and the refusal of the next one.
            let at = self.now + 3 * way.delay_ns + self.rng.within(0, 2 * MS);
            self.put(at, Event::Gone(seat, leader));
        }
        Ok(())
    }

    fn way(&self) -> Way {
        let nth = usize::try_from(self.now / self.scene.way_lasts_ns.max(1)).unwrap_or(0);
        let ways = &self.scene.ways;
        let none = Way { delay_ns: 0, jitter_ns: 0, lost_ppm: 0 };
        ways.get(nth % ways.len().max(1)).copied().unwrap_or(none)
    }

    /// A time that is `mean_ns` on average, and seldom much longer.
    fn about(&mut self, mean_ns: u64) -> u64 {
        (0..4).map(|_| self.rng.below(mean_ns / 2 + 1)).sum()
    }

    /// After a step: what was sent leaves, writes begin, and what has changed is noted.
    fn after_step(&mut self, seat: usize) {
        let Way { delay_ns, jitter_ns, lost_ppm } = self.way();
        for parcel in std::mem::take(&mut self.world.outbox) {
            let mut takes_ns = delay_ns + self.about(jitter_ns);
            while self.rng.chance(lost_ppm) {
                takes_ns += RETRANSMISSION_NS.max(2 * delay_ns);
            }
            let way = seat_of(parcel.from) * self.scene.members + seat_of(parcel.to);
            let Some(busy_until) = self.busy_until.get_mut(way) else { continue };
            *busy_until = (self.now + takes_ns).max(*busy_until);
            let at = *busy_until;
            self.put(at, Event::Arrives);
            self.parcels.insert(self.queue.pushed(), parcel);
        }
        if self.world.members.get_mut(seat).is_some_and(|member| member.disk.begin_sync()) {
            let takes_ns = self.scene.sync_ns / 2 + self.about(self.scene.sync_ns / 2);
            self.put(self.now + takes_ns, Event::Synced(seat));
        }
        let core = self.world.members.get(seat).and_then(|member| member.core.as_ref());
        let due = core.and_then(quorate_raft::Core::next_deadline).map(|due| due.0.max(self.now));
        if let Some(wake) = self.wakes.get_mut(seat)
            && let Some(due) = due.filter(|due| wake.is_none_or(|planned| *due < planned))
        {
            *wake = Some(due);
            self.put(due, Event::Wake(seat));
        }
        self.note();
    }

    fn note(&mut self) {
        let leader = self.leader();
        if let Some((died, committed, missed)) = &mut self.death {
            let mut views = (0..self.scene.members).filter_map(|seat| self.world.view(seat));
            if !*missed && views.any(|view| view.role != Role::Follower) {
                *missed = true;
                self.seen.detections_ns.push(self.now - *died);
            }
            if leader.is_some() && self.world.checker.commit_index() > *committed {
                self.seen.outages_ns.push(self.now - *died);
                self.death = None;
                self.led = leader;
            }
        } else if let Some(leader) = leader
            && self.led != Some(leader)
        {
            self.seen.false_elections += u64::from(self.led.is_some());
            self.led = Some(leader);
        }
    }
}
