//! A synthetic cluster, second by second. It has no Raft: a table gives the cost of each fault.
//!
//! The adviser sees only vitals. Behind each symptom is a hidden cause, which determines the
//! effective remedy. Each cluster has a usual cause for each kind, drawn from its seed, behind 70 %
//! of its incidents. All random values are drawn before an incident begins, so every policy sees
//! the same incidents.

use quorate_advice::{
    Adviser, ClusterAction, LinkVitals, MemberView, ObservedCluster, Series, SeriesSample,
    SymptomKind, Vitals,
};
use quorate_random::SplitMix64;

/// After this many seconds an operator has repaired whatever is left.
const OPERATOR_AFTER: u64 = 600;
/// An incident is over after this many seconds without harm.
const CALM_FOR: u64 = 70;
/// The share of a member's requests that suffer while it is ill; of all requests if it leads.
const ILL_SHARE: f64 = 0.9;
/// The share that a throttle costs.
const THROTTLE_SHARE: f64 = 0.1;
/// The share that a missing voter costs: clients time out and fail over.
const ABSENT_SHARE: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// It stays with the machine.
    Hardware,
    /// Ten seconds of throttling cure it.
    Load,
    /// A rebuild cures it.
    State,
    /// Another leader cures it.
    Role,
    /// The incident ends without intervention.
    Transient,
}

fn causes(kind: SymptomKind) -> &'static [Cause] {
    use Cause::{Hardware, Load, Role, State, Transient};
    match kind {
        SymptomKind::SlowDisk | SymptomKind::Lagging => &[Hardware, Load, State, Transient],
        SymptomKind::SlowLink | SymptomKind::Silent => &[Hardware, Transient],
        SymptomKind::Damaged | SymptomKind::DiskFull => &[State, Hardware],
        SymptomKind::Memory => &[Load, State, Hardware],
        SymptomKind::Overload => &[Load, Role, Transient],
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Incident {
    pub(crate) kind: SymptomKind,
    voters: u64,
    has_spare: bool,
    cause: Cause,
    /// Member 1 leads at first.
    member: u64,
    ends_at: u64,
    rebuild_takes: u64,
    /// In one incident of five, another voter is down for a minute from this second on.
    second_fault: Option<(u64, u64)>,
}

/// The incidents of one cluster: 3 or 5 voters, with a spare or without.
pub(crate) fn incidents(seed: u64, count: usize) -> Vec<Incident> {
    let mut random = SplitMix64::new(seed);
    let mut below = |bound: u64| random.draw() % bound;
    let voters = 3 + 2 * below(2);
    let has_spare = below(2) == 0;
    let usual = SymptomKind::ALL.map(|kind| (kind, below(12)));
    let draw = |&(kind, usual): &(SymptomKind, u64)| {
        let pick = if below(10) < 7 { usual } else { below(12) };
        let cause = *causes(kind).iter().cycle().nth(pick as usize)?;
        let member = if kind == SymptomKind::Overload { 1 } else { 1 + below(voters) };
        let ends_at = if cause == Cause::Transient { 30 + below(150) } else { OPERATOR_AFTER };
        let other = 1 + (member + below(voters - 1)) % voters;
        let fault = (other, below(150));
        let second_fault = (below(5) == 0).then_some(fault);
        let rebuild_takes = 30 + below(90);
        Some(Incident {
            kind,
            voters,
            has_spare,
            cause,
            member,
            ends_at,
            rebuild_takes,
            second_fault,
        })
    };
    usual.iter().cycle().take(count).filter_map(draw).collect()
}

/// The accumulated cost of incidents.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// The share of requests that failed, summed over the seconds.
    pub(crate) unavailable_seconds: f64,
    pub(crate) actions: u64,
    /// Incidents with a second in which only an action had left the cluster without a quorum.
    pub(crate) quorums_lost: u64,
}

#[derive(Debug)]
struct Machine {
    /// Its first id, which also names it.
    number: u64,
    id: u64,
    is_voter: bool,
    rebuilt_at: Option<u64>,
}

#[derive(Debug)]
struct World {
    incident: Incident,
    second: u64,
    machines: Vec<Machine>,
    leader: Option<u64>,
    is_ill: bool,
    throttled_for: u64,
}

impl World {
    fn has(&self, number: u64, kind: SymptomKind) -> bool {
        let is_its = number == self.incident.member || kind == SymptomKind::Overload;
        self.is_ill && self.incident.kind == kind && is_its
    }

    fn is_up(&self, number: u64) -> bool {
        let is_hit = |(other, at)| other == number && (at..at + 60).contains(&self.second);
        !self.has(number, SymptomKind::Silent) && !self.incident.second_fault.is_some_and(is_hit)
    }

    fn has_quorum(&self) -> bool {
        let voters = self.machines.iter().filter(|it| it.is_voter);
        2 * voters.clone().filter(|it| self.is_up(it.number)).count() > voters.count()
    }

    fn would_have_quorum(&self) -> bool {
        let voters = self.incident.voters;
        2 * (1..=voters).filter(|number| self.is_up(*number)).count() as u64 > voters
    }

    /// Elections, rebuilds and cures. An election takes a second.
    fn pass_second(&mut self) {
        let second = self.second;
        let cause = self.incident.cause;
        for machine in &mut self.machines {
            if machine.rebuilt_at.take_if(|at| *at <= second).is_some() {
                machine.is_voter = true;
                self.is_ill &= cause != Cause::State;
            }
        }
        let able = || self.machines.iter().filter(|it| it.is_voter && self.is_up(it.number));
        self.leader = match self.leader {
            _ if !self.has_quorum() => None,
            Some(leader) => able().map(|it| it.id).find(|id| *id == leader),
            None => able().map(|it| it.id).next_back(),
        };
        let is_cured = (cause == Cause::Load && self.throttled_for >= 10)
            || (cause == Cause::Role && self.leader != Some(1));
        self.is_ill &= !is_cured && second < self.incident.ends_at;
    }

    fn harm(&self) -> f64 {
        let Some(leader) = self.leader else { return 1.0 };
        let is_overloaded = self.has(0, SymptomKind::Overload);
        let share = |it: &Machine| match it {
            _ if it.rebuilt_at.is_some() || (it.is_voter && !self.is_up(it.number)) => ABSENT_SHARE,
            _ if !self.is_ill || !it.is_voter || it.number != self.incident.member => 0.0,
            _ if it.id == leader || is_overloaded => ILL_SHARE,
            _ => ILL_SHARE / self.incident.voters as f64,
        };
        let throttle = if self.throttled_for > 0 { THROTTLE_SHARE } else { 0.0 };
        (self.machines.iter().map(share).sum::<f64>() + throttle).min(1.0)
    }

    fn vitals(&self, machine: &Machine, now_ms: u64, harm: f64) -> Vitals {
        let choose = |kind, ill, well| if self.has(machine.number, kind) { ill } else { well };
        let sample = SeriesSample::default()
            .with(Series::Writes, 100.0 * (1.0 - harm))
            .with(Series::Errors, 100.0 * harm)
            .with(Series::FsyncMean, choose(SymptomKind::SlowDisk, 0.3, 0.002))
            .with(Series::DiskFreeBytes, choose(SymptomKind::DiskFull, 1e7, 1e11))
            .with(Series::MemoryBytes, choose(SymptomKind::Memory, 8e9, 3e8))
            .with(Series::ApplyLag, choose(SymptomKind::Overload, 4000.0, 0.0));
        let link = |peer: &Machine| {
            let is_slow =
                [machine, peer].iter().any(|it| self.has(it.number, SymptomKind::SlowLink));
            let round_trip = if is_slow { 0.4 } else { 0.001 };
            let is_connected = self.is_up(peer.number);
            LinkVitals { peer: peer.id, is_connected, round_trip, ..LinkVitals::default() }
        };
        let commit = now_ms / 10;
        Vitals {
            sample,
            links: self.machines.iter().filter(|it| it.id != machine.id).map(link).collect(),
            commit,
            applied: commit - choose(SymptomKind::Lagging, 2000.0, 0.0) as u64,
            is_damaged: self.has(machine.number, SymptomKind::Damaged),
            ..Vitals::default()
        }
    }

    /// One adviser represents all, since they share their log. It runs on the leader.
    fn observe(&self, adviser: &Adviser, now_ms: u64, harm: f64) -> ObservedCluster {
        let any = self.machines.iter().find(|it| self.is_up(it.number)).map(|it| it.id);
        let me = self.leader.or(any).unwrap_or(1);
        let view = |it: &Machine| {
            let mut vitals = self.is_up(it.number).then(|| self.vitals(it, now_ms, harm));
            if let Some(own) = vitals.as_mut().filter(|_| it.id == me) {
                own.throttle_ms = adviser.throttle_ms(now_ms);
            }
            let name = format!("m{}", it.number);
            let awaits_vote = it.rebuilt_at.is_some();
            MemberView {
                id: it.id,
                name,
                is_voter: it.is_voter,
                is_witness: false,
                awaits_vote,
                vitals,
            }
        };
        let members = self.machines.iter().map(view).collect();
        ObservedCluster { me, leader: self.leader, members, ..ObservedCluster::default() }
    }

    fn carry_out(&mut self, action: ClusterAction) {
        let done_at = self.second + self.incident.rebuild_takes;
        for it in &mut self.machines {
            if action == (ClusterAction::Rebuild { member: it.id }) {
                (it.id, it.is_voter, it.rebuilt_at) = (it.id + 10, false, Some(done_at));
            }
            it.is_voter &= action != ClusterAction::Demote { member: it.id };
            it.is_voter |= action == ClusterAction::Promote { member: it.id };
        }
        self.machines.retain(|it| action != ClusterAction::Remove { member: it.id });
        if let ClusterAction::MoveLeader { to } = action {
            self.leader = Some(to);
        }
    }
}

/// Runs one incident in a cluster that is whole again, from `now_ms` on.
pub(crate) fn run(adviser: &mut Adviser, mut now_ms: u64, incident: Incident, cost: &mut Cost) {
    let machine =
        |id| Machine { number: id, id, is_voter: id <= incident.voters, rebuilt_at: None };
    let machines = (1..=incident.voters + u64::from(incident.has_spare)).map(machine).collect();
    let mut world = World {
        incident: Incident { second_fault: None, ..incident },
        second: 0,
        machines,
        leader: Some(1),
        is_ill: false,
        throttled_for: 0,
    };
    for _ in 0..10 {
        now_ms += 1000;
        let output = adviser.tick(now_ms, world.observe(adviser, now_ms, 0.0));
        assert_eq!(output.action, None, "an action in a healthy cluster");
    }
    (world.incident, world.is_ill) = (incident, true);
    let mut harmed_at = incident.second_fault.map_or(0, |(_, at)| at);
    let mut lost_quorum = false;
    while world.second < harmed_at + CALM_FOR {
        world.pass_second();
        let harm = world.harm();
        cost.unavailable_seconds += harm;
        lost_quorum |= !world.has_quorum() && world.would_have_quorum();
        if harm > 0.0 {
            harmed_at = harmed_at.max(world.second);
        }
        now_ms += 1000;
        let output = adviser.tick(now_ms, world.observe(adviser, now_ms, harm));
        world.throttled_for = if output.throttle_ms > 0 { world.throttled_for + 1 } else { 0 };
        if let Some(action) = output.action {
            world.carry_out(action);
            adviser.finished(now_ms, &Ok(()));
            cost.actions += 1;
        }
        world.second += 1;
    }
    cost.quorums_lost += u64::from(lost_quorum);
}
