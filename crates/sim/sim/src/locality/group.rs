//! One group whose voters are in several places, under requests from several places.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate_advice::locality::{
    Demand, Distances, Hop, LatencyModel, LeaderFacts, LeaderPlacer, LeaderPolicy,
    LeaderPreference, Voter,
};
use quorate_raft::{Config, Core, Index, Mono, Role, Term, Verdict};
use quorate_sim_kit::EventQueue;

use super::{REQUEST_BYTES, SYNC};
use crate::{
    Rng,
    core::world::{Input, Parcel, Violation, World, id_of, seat_of},
};

/// Requests begin when the first leader is in place.
const WARM_UP: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A refused request is sent again after so long.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// A message takes up to this fraction longer than its link's delay.
const JITTER: f64 = 0.05;
/// What a message takes within one place.
const LOCAL_DELAY: Duration = Duration::from_micros(100);
const KEPT_ENTRIES: u64 = 256;

/// What is run.
#[derive(Clone, Copy)]
pub struct GroupScene<'a> {
    /// The network.
    pub distances: &'a Distances,
    /// The place of each voter.
    pub voters: &'a [usize],
    /// The voter that leads when requests begin.
    pub first_leader: usize,
    /// The sources of requests at a time. They arrive as Poisson processes.
    pub demand: &'a dyn Fn(Duration) -> Vec<Demand>,
    /// For how long requests are made.
    pub lasts: Duration,
}

impl std::fmt::Debug for GroupScene<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupScene").field("voters", &self.voters).finish_non_exhaustive()
    }
}

/// What was seen.
#[derive(Clone, Debug, Default)]
pub struct GroupRecord {
    /// The source of each answered request, and its latency in seconds.
    pub latencies: Vec<(usize, f64)>,
    /// When leadership has moved, and to which voter.
    pub moves: Vec<(Duration, usize)>,
    /// How many requests were answered before the last of those.
    pub answered_before_last_move: usize,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    source: usize,
    place: usize,
    is_write: bool,
    began: Duration,
}

enum Event {
    Wake(usize),
    Synced(usize),
    Arrives(Parcel),
    /// The next second's requests are drawn, and the leader looks at its place.
    Look,
    Begins(Request),
    Reaches(Request),
}

struct Run<'a> {
    scene: GroupScene<'a>,
    world: World,
    rng: Rng,
    now: Duration,
    queue: EventQueue<Duration, Event>,
    events: u64,
    /// When the newest message between two voters arrives.
    busy_until: BTreeMap<(usize, usize), Duration>,
    wakes: BTreeMap<usize, Duration>,
    leader: Option<(usize, LeaderPlacer)>,
    /// The newest leader's.
    term: Term,
    writes: VecDeque<(Index, Request)>,
    reads: VecDeque<Request>,
    /// The requests since the last look.
    counted: Vec<Demand>,
    record: GroupRecord,
}

/// A number from 0 to below 1.
pub(super) fn fraction(rng: &mut Rng) -> f64 {
    f64::from(u32::try_from(rng.draw() >> 32).unwrap_or(0)) / 4_294_967_296.0
}

impl GroupScene<'_> {
    /// Runs it.
    ///
    /// # Errors
    /// An invariant of Raft does not hold.
    pub fn run(self, seed: u64) -> Result<GroupRecord, Violation> {
        let mut run = Run {
            scene: self,
            world: World::new(&Config::default(), self.voters.len(), 0),
            rng: Rng::new(seed),
            now: Duration::ZERO,
            queue: EventQueue::default(),
            events: 0,
            busy_until: BTreeMap::new(),
            wakes: BTreeMap::new(),
            leader: None,
            term: Term(0),
            writes: VecDeque::new(),
            reads: VecDeque::new(),
            counted: Vec::new(),
            record: GroupRecord::default(),
        };
        for seat in 0..self.voters.len() {
            let seed = run.rng.draw();
            run.world.start(seat, run.mono(), seed)?;
            run.after_step(seat);
        }
        run.put(LOOK_INTERVAL, Event::Look);
        while let Some((at, event)) = run.queue.pop()
            && at <= WARM_UP + self.lasts
        {
            run.now = at;
            run.take(event)?;
        }
        Ok(run.record)
    }
}

impl Run<'_> {
    fn mono(&self) -> Mono {
        Mono(self.now.as_nanos().try_into().unwrap_or(u64::MAX))
    }

    fn put(&mut self, at: Duration, event: Event) {
        self.events += 1;
        self.queue.push(at, event);
    }

    fn place(&self, seat: usize) -> usize {
        self.scene.voters.get(seat).copied().unwrap_or(0)
    }

    fn leading(&self) -> Option<usize> {
        self.leader.as_ref().map(|(seat, _)| *seat)
    }

    fn one_way(&mut self, from: usize, to: usize) -> Duration {
        let Hop { round_trip, bytes_per_second } =
            self.scene.distances.hop(from, to).unwrap_or_default();
        let sending = bytes_per_second.map_or(0.0, |bandwidth| REQUEST_BYTES / bandwidth);
        let flight = (round_trip / 2).mul_f64(1.0 + JITTER * fraction(&mut self.rng));
        flight.max(LOCAL_DELAY) + Duration::from_secs_f64(sending)
    }

    fn take(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Wake(seat) if self.wakes.get(&seat) == Some(&self.now) => {
                self.wakes.remove(&seat);
                self.step(seat, Input::Wake)?;
            }
            Event::Wake(_) => {}
            Event::Synced(seat) => {
                let count = self.world.members.get(seat).map_or(0, |member| member.disk.syncing);
                self.world.sync(seat, count, self.mono())?;
                self.after_step(seat);
            }
            Event::Arrives(Parcel { from, to, body }) => {
                self.step(seat_of(to), Input::Arrival { from, body })?;
            }
            Event::Look => self.look()?,
            Event::Begins(request) => {
                let leader = self.place(self.leading().unwrap_or(0));
                let at = self.now + self.one_way(request.place, leader);
                self.put(at, Event::Reaches(request));
            }
            Event::Reaches(request) => self.serve(request)?,
        }
        Ok(())
    }

    fn step(&mut self, seat: usize, input: Input) -> Result<(), Violation> {
        self.world.step(seat, self.mono(), input)?;
        self.after_step(seat);
        Ok(())
    }

    fn serve(&mut self, request: Request) -> Result<(), Violation> {
        let now = self.mono();
        let leader = self.leading();
        let verdict = match leader {
            Some(seat) if request.is_write => self.world.propose(seat, 1, now)?,
            Some(seat) => self.world.read(seat, self.events, now)?,
            None => None,
        };
        match verdict {
            Some(Verdict::Proposed { range, .. }) => self.writes.push_back((range.last, request)),
            Some(Verdict::Ok) => self.reads.push_back(request),
            _ => self.put(self.now + RETRY_DELAY, Event::Reaches(request)),
        }
        self.events += 1;
        if let Some(seat) = leader {
            self.after_step(seat);
        }
        Ok(())
    }

    fn look(&mut self) -> Result<(), Violation> {
        self.put(self.now + LOOK_INTERVAL, Event::Look);
        let counted = std::mem::take(&mut self.counted);
        let heir = if self.now < WARM_UP {
            Some(self.scene.first_leader)
        } else {
            self.draw_requests();
            self.better_leader(&counted)
        };
        if let Some((leader, heir)) = self.leading().zip(heir).filter(|(one, other)| one != other) {
            self.step(leader, Input::Transfer(id_of(heir)))?;
        }
        for seat in 0..self.scene.voters.len() {
            if self.world.compact(seat, KEPT_ENTRIES, self.mono())?.is_some() {
                self.after_step(seat);
            }
        }
        Ok(())
    }

    fn draw_requests(&mut self) {
        for (source, demand) in
            (self.scene.demand)(self.now.saturating_sub(WARM_UP)).into_iter().enumerate()
        {
            let mut counted = Demand { place: demand.place, ..Demand::default() };
            let mut offset = 0.0;
            loop {
                offset -= (1.0 - fraction(&mut self.rng)).ln() / demand.requests();
                if offset.is_nan() || offset >= LOOK_INTERVAL.as_secs_f64() {
                    break;
                }
                let is_write = fraction(&mut self.rng) * demand.requests() < demand.writes;
                *if is_write { &mut counted.writes } else { &mut counted.reads } += 1.0;
                let began = self.now + Duration::from_secs_f64(offset);
                let request = Request { source, place: demand.place, is_write, began };
                self.put(began, Event::Begins(request));
            }
            self.counted.push(counted);
        }
    }

    /// The leader decides from one sample of each round trip, and from the requests it has counted.
    fn better_leader(&mut self, demand: &[Demand]) -> Option<usize> {
        let mut measured = self.scene.distances.clone();
        for (at, &one) in self.scene.voters.iter().enumerate() {
            for &other in self.scene.voters.iter().take(at).filter(|other| **other != one) {
                let round_trip = self.one_way(one, other) + self.one_way(other, one);
                measured.set(one, other, Hop { round_trip, bytes_per_second: None });
            }
        }
        let seat = |(seat, place): (usize, &usize)| Voter {
            id: id_of(seat).0,
            place: *place,
            preference: LeaderPreference::Allow,
            is_ready: true,
        };
        let seats: Vec<Voter> = self.scene.voters.iter().enumerate().map(seat).collect();
        let model = LatencyModel { distances: &measured, sync: SYNC, has_read_leases: false };
        let (leader, placer) = self.leader.as_mut()?;
        let facts = LeaderFacts { model, seats: &seats, leader: id_of(*leader).0, demand };
        let verdict = placer.look(&facts, self.now);
        let (heir, _) = verdict.better.filter(|_| verdict.is_due)?;
        seats.iter().position(|seat| seat.id == heir)
    }

    /// After a step: requests are answered, messages leave, and a write begins.
    fn after_step(&mut self, seat: usize) {
        self.note_leader(seat);
        let granted = self.world.take_granted_reads().min(self.reads.len());
        let committed = self.world.checker.commit_index();
        let written = self.writes.iter().take_while(|(index, _)| *index <= committed).count();
        let written = self.writes.drain(..written).map(|(_, request)| request);
        for request in written.chain(self.reads.drain(..granted)).collect::<Vec<_>>() {
            let back = self.one_way(self.place(seat), request.place);
            let latency = (self.now + back).saturating_sub(request.began);
            self.record.latencies.push((request.source, latency.as_secs_f64()));
        }
        for parcel in std::mem::take(&mut self.world.outbox) {
            let from = seat_of(parcel.from);
            let to = seat_of(parcel.to);
            let arrival = self.now + self.one_way(self.place(from), self.place(to));
            let busy_until = self.busy_until.entry((from, to)).or_default();
            *busy_until = arrival.max(*busy_until);
            let at = *busy_until;
            self.put(at, Event::Arrives(parcel));
        }
        if self.world.members.get_mut(seat).is_some_and(|member| member.disk.begin_sync()) {
            let takes = SYNC.mul_f64(0.5 + fraction(&mut self.rng));
            self.put(self.now + takes, Event::Synced(seat));
        }
        let core = self.world.members.get(seat).and_then(|member| member.core.as_ref());
        let due = core.and_then(Core::next_deadline);
        if let Some(due) = due.map(|due| Duration::from_nanos(due.0).max(self.now))
            && self.wakes.get(&seat).is_none_or(|planned| due < *planned)
        {
            self.wakes.insert(seat, due);
            self.put(due, Event::Wake(seat));
        }
    }

    fn note_leader(&mut self, seat: usize) {
        // A former leader may not have heard of its successor yet.
        let view =
            self.world.view(seat).filter(|it| it.role == Role::Leader && it.term >= self.term);
        let leads = view.is_some();
        self.term = view.map_or(self.term, |view| view.term);
        if leads == (self.leading() == Some(seat)) {
            return;
        }
        self.leader = leads.then(|| (seat, LeaderPlacer::new(LeaderPolicy::default(), self.now)));
        for read in std::mem::take(&mut self.reads) {
            self.put(self.now + RETRY_DELAY, Event::Reaches(read));
        }
        if leads && self.now >= WARM_UP {
            self.record.moves.push((self.now.saturating_sub(WARM_UP), seat));
            self.record.answered_before_last_move = self.record.latencies.len();
        }
    }
}
