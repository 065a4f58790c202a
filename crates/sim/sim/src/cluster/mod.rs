//! Worlds of whole servers: everything behind the sockets is the real code, over disks in memory,
//! with clients.
//!
//! A member is a `quorate-etcd-server` as it ships: its node, its write-ahead log, its state in
//! redb or in table files, its leases and watches, and etcd's request handlers. Only sockets,
//! threads and the clock are simulated. Clients read, write, compare, append to lists, hold leases
//! and watch. Members crash at any disk call, pause, are partitioned, run out of space and find
//! flipped bits. One seed determines all of it.
//!
//! A run has two phases. The safety phase checks the invariants after every step (`judge`). Then
//! all faults are healed, and the cluster must converge: every client is answered, every member has
//! applied everything, and all states are equal. The members' flight recordings are replayed and
//! must agree. Finally `quorate-check`, which shares none of our code, checks the clients'
//! histories. In a share of the seeds, a phase of lasting faults and a second convergence come
//! before those checks.
//!
//! | File | What |
//! |---|---|
//! | `plan` | the plan that a seed determines |
//! | `focus`, `boundaries`, `access` | seeds that concentrate on a coincidence, or on authentication |
//! | `world` | the event queue |
//! | `member`, `ports`, `processes` | one server, its ports, its starts and stops |
//! | `network`, `frames` | the simulated network |
//! | `adviser` | absurd values for every knob |
//! | `faults` | fault injection |
//! | `lasting` | the phase in which a minority stays ill |
//! | `clients`, `session`, `workloads`, `watcher`, `slow_reader`, `call` | clients |
//! | `shrink`, `cuts` | shrinking a failing run, and the result as text |
//! | `handshakes` | peer admission; members whose disk is lost |
//! | `operator` | membership changes |
//! | `operations` | optional features, restores and recoveries, on clusters of their own |
//! | `history`, `wire` | the clients' histories, for the checkers |
//! | `judge`, `patience`, `conservation` | invariants, responsiveness and leak checks |
//! | `usage` | the recount of the prefixes that have quotas |
//!
//! Not simulated: disks that lie about syncs. A majority of them loses data under any protocol.

mod access;
mod adviser;
mod boundaries;
pub(crate) mod bugs;
mod call;
mod chronicle;
mod clients;
mod conservation;
mod cuts;
mod faults;
mod focus;
mod frames;
mod groups;
mod handshakes;
mod history;
mod judge;
mod lasting;
mod member;
mod migration;
mod network;
mod operations;
mod operator;
mod patience;
mod plan;
mod ports;
mod processes;
mod session;
mod shrink;
mod slow_reader;
mod store_limits;
mod tally;
#[cfg(test)]
mod tests;
mod usage;
mod volume;
mod watcher;
mod wire;
mod workloads;
mod world;

pub use cuts::HEAD;
pub use shrink::{script_operations, shrink_lasting, shrink_seed, tell};

use chronicle::Chronicle;
use judge::Look;
use member::Member;
use plan::{MS, Plan, SECOND};
use quorate_check::lease::Bounds;
use quorate_etcd_api::Load;
use quorate_etcd_server::{LowerLimits, SYSTEM_GROUP, made_by_apply};
use quorate_flight::{Recording, replay};
use session::Session;
use world::World;

use crate::{
    chart::{Trace, Window},
    core::world::{Judge, Violation, hold},
    core::{Options, Outcome},
    verdict::judged,
};

/// The cluster must converge within this time after the faults are healed.
const LIVENESS_NS: u64 = 60 * SECOND;
/// The minimum time that a healed world keeps running.
const HEALED_LEAST_NS: u64 = 3 * SECOND;
/// The time it keeps running after the last request is applied, so that watches receive everything.
const REST_NS: u64 = 2 * SECOND;
/// The number of answers that each client must get in a healed world.
const ANSWERS_LEAST: u64 = 2;
/// The allowed delay of a lease's expiry. It is long because no lease expires without a leader.
const LATE_NS: u64 = 3_600 * SECOND;

/// Runs the world of a seed.
pub fn run_seed(seed: u64, options: &Options) -> Outcome {
    run(Plan::new(seed, options), Chronicle::default()).0
}

/// Runs the world of a seed and gives the members' flight recordings at its end, for
/// `quorate-sim replay`.
pub fn recordings(seed: u64, options: &Options) -> Vec<Vec<u8>> {
    let (_, world) = run(Plan::new(seed, options), Chronicle::default());
    let recording = |member: &Member| member.running.as_ref()?.raft.recording(SYSTEM_GROUP);
    world.members.iter().filter_map(recording).collect()
}

/// Runs the world of a seed and records a trace of the whole run, whatever the window.
pub fn chart_seed(seed: u64, options: &Options, _: Option<Window>) -> (Outcome, Trace) {
    chart(Plan::new(seed, options))
}

/// Runs only the operator's acts of a seed.
pub fn run_operations(seed: u64, options: &Options) -> Outcome {
    chart_operations(seed, options, None).0
}

/// The same, with a trace of the acts.
pub fn chart_operations(seed: u64, options: &Options, _: Option<Window>) -> (Outcome, Trace) {
    chart(Plan { operates: true, injects_faults: false, ..Plan::new(seed, options) })
}

/// Runs a seed with the phase of lasting faults, and without the operator's acts.
pub fn run_lasting(seed: u64, options: &Options) -> Outcome {
    run(lasting_plan(seed, options), Chronicle::default()).0
}

/// The same, with a trace of the whole run.
pub fn chart_lasting(seed: u64, options: &Options, _: Option<Window>) -> (Outcome, Trace) {
    chart(lasting_plan(seed, options))
}

fn lasting_plan(seed: u64, options: &Options) -> Plan {
    let mut plan = Plan { operates: false, ..Plan::new(seed, options) };
    plan.add_lasting_faults();
    plan
}

fn chart(plan: Plan) -> (Outcome, Trace) {
    let title = format!("full world, seed {}", plan.seed);
    let chronicle = Chronicle::writing(title, plan.everybody());
    let (outcome, world) = run(plan, chronicle);
    (outcome, world.chronicle.into_trace())
}

fn run(plan: Plan, chronicle: Chronicle) -> (Outcome, World) {
    let seed = plan.seed;
    let mut world = World::new(plan, chronicle);
    let failure = judged(|| play(&mut world)).err().map(|it| world.name_illnesses(it));
    if let Some(failure) = &failure {
        world.chronicle.broken(world.now, failure.to_string());
    }
    world.counts.commits = world.checker.committed();
    world.counts.elections = world.checker.leaders();
    world.counts.grants = world.history.reads();
    let outcome = Outcome {
        seed,
        events: world.events,
        simulated_ns: world.now,
        hash: world.hash.value(),
        counts: world.counts,
        tally: world.lasting.tally.clone(),
        failure,
    };
    (outcome, world)
}

fn play(world: &mut World) -> Result<(), Violation> {
    if world.plan.operates {
        world.operate()?;
    }
    if !world.plan.injects_faults {
        return Ok(());
    }
    world.copy_first_volume()?;
    while world.healed_at.is_none() {
        world.step()?;
    }
    let mut patience_ns = converge(world)?;
    if world.plan.has_lasting_faults() {
        world.endure_lasting_faults()?;
        patience_ns = converge(world)?;
    }
    world.stay_calm()?;
    world.closing = true;
    rest(world, patience_ns)?;
    world.dismiss_clients();
    let end = world.now + LIVENESS_NS;
    while let Some(held) = world.held() {
        if world.now > end {
            return Err(Violation::new(Judge::Conservation, held));
        }
        // Check after every step: heartbeats are always in flight somewhere, so checks at a fixed
        // interval could miss the idle moments between them.
        world.step()?;
    }
    world.conclude()?;
    world.members.iter().try_for_each(replay_flight)
}

/// Runs a world whose faults have just ended until it has converged. Returns the time that it was
/// allowed for that.
fn converge(world: &mut World) -> Result<u64, Violation> {
    let healed_at = world.now;
    let committed = world.checker.committed();
    world.count_answers();
    let patience_ns = world.patience_ns(committed);
    while world.now < healed_at + world.healed_least_ns() || world.unrest(committed).is_some() {
        if let (true, Some(unrest)) = (world.now > healed_at + patience_ns, world.unrest(committed))
        {
            let waited_s = patience_ns / SECOND;
            return Err(Violation::new(Judge::Liveness, format!("after {waited_s} s: {unrest}")));
        }
        step_for(world, 50 * MS)?;
    }
    Ok(patience_ns)
}

/// Runs without new requests until everything has expired and is applied, and then long enough for
/// watches to receive it. The last entry, usually a lease's expiry, may not be visible as soon as
/// it is applied.
fn rest(world: &mut World, patience_ns: u64) -> Result<(), Violation> {
    let begun = world.now;
    let mut busy_at = begun;
    while world.now < busy_at + REST_NS {
        step_for(world, 50 * MS)?;
        // A watch that has just been resumed needs time to catch up.
        let watched_at = world.watchers.iter().map(|watcher| watcher.active_at).max();
        busy_at = busy_at.max(watched_at.unwrap_or(0).min(begun + patience_ns));
        let Some(remainder) = world.remainder() else { continue };
        if world.now > begun + REST_NS + patience_ns {
            return Err(Violation::new(Judge::Liveness, remainder));
        }
        busy_at = world.now;
    }
    Ok(())
}

/// Checks that a member holds nothing for clients after the last one has left.
fn returned(member: &Member) -> Result<(), Violation> {
    let loads = member.running.as_ref().map_or_default(|running| running.front.loads());
    match loads.into_iter().find(|(_, load)| *load != Load::default()) {
        Some((limit, load)) => {
            let detail = format!("member {} keeps {load:?} of {limit}", member.number);
            Err(Violation::new(Judge::Contract, detail))
        }
        None => Ok(()),
    }
}

impl Member {
    /// Checks the limits on client proposals in flight (even if their clients have left), on
    /// forwarded proposals that wait at the leader, and on the bytes that one run of the state
    /// machine produces, which may exceed its limit by one command.
    ///
    /// # Errors
    /// A limit is exceeded.
    fn look_at_limits(&self, lower: Option<&LowerLimits>) -> Result<(), Violation> {
        let Some(running) = &self.running else { return Ok(()) };
        let (forwarded, bytes) = running.raft.forwarded(SYSTEM_GROUP);
        // A single forward is accepted at any size.
        if lower.is_some_and(|lower| forwarded > 1 && bytes > lower.inbox_bytes_max) {
            let number = self.number;
            let detail = format!("member {number} holds {forwarded} forwards of {bytes} bytes");
            return Err(Violation::new(Judge::Contract, detail));
        }
        let max = running.proposals_max;
        let waiting = running.handle.proposals_waiting() as u64;
        hold(waiting <= max, Judge::Contract, || {
            format!("member {} has {waiting} proposals in flight, not {max}", self.number)
        })?;
        let made = made_by_apply(&running.apply());
        let max = running.run_bytes_max;
        hold(made <= max, Judge::Contract, || {
            format!("a run of member {} made {made} bytes, not {max}", self.number)
        })
    }
}

/// Checks that a member's flight recording replays to what its core did.
fn replay_flight(member: &Member) -> Result<(), Violation> {
    let running = member.running.as_ref();
    let Some(file) = running.and_then(|running| running.raft.recording(SYSTEM_GROUP)) else {
        return Ok(());
    };
    let convict = |detail: String| {
        let detail = format!("the flight of member {}: {detail}", member.number);
        Violation::new(Judge::Determinism, detail)
    };
    let recording = Recording::read(&file).map_err(|error| convict(error.to_string()))?;
    let outcome = replay(&recording, |_| {});
    match outcome.violations.first() {
        Some(violation) => Err(convict(format!("{violation:?}"))),
        None => Ok(()),
    }
}

/// Runs the world for `lasts_ns`.
fn step_for(world: &mut World, lasts_ns: u64) -> Result<(), Violation> {
    let end = world.now + lasts_ns;
    while world.now < end {
        world.step()?;
    }
    Ok(())
}

impl World {
    /// Describes what has not yet converged in a healed world. Clients keep writing, so a member
    /// may always be an entry behind; but every member must apply what was committed at the
    /// healing.
    fn unrest(&self, committed: u64) -> Option<String> {
        // A full state accepts no writes until an operator clears the alarm.
        let mut states = self.members.iter().filter_map(Member::reader);
        let is_full = states.any(|state| state.is_out_of_space());
        let is_served = |session: &Session| is_full || session.answers >= ANSWERS_LEAST;
        let waits = self.sessions.iter().find(|session| !is_served(session));
        let waits = waits.map(|session| {
            let failure = session.failure.as_ref().map_or("nothing failed", |(_, text)| text);
            format!("client {} is not answered; the latest: {failure}", session.who.client)
        });
        waits
            .or_else(|| self.difference(committed))
            .or_else(|| self.operator.unfinished(self.plan.has_lasting_faults()))
            .or_else(|| self.unknown_directory())
            .or_else(|| self.silent_group())
            .or_else(|| self.aftereffect())
    }

    /// Describes what is outstanding after the last request: leases must expire, and every member
    /// must apply everything.
    fn remainder(&self) -> Option<String> {
        let lease = |member: &Member| Some(member.reader()?.leases().ok()?.first()?.0);
        let lease = self.members.iter().find_map(lease);
        let lease = lease.map(|lease| format!("lease {lease} has not ended"));
        self.difference(self.checker.committed()).or(lease).or_else(|| self.unknown_directory())
    }

    /// Describes a member that has not applied everything up to `committed`.
    fn difference(&self, committed: u64) -> Option<String> {
        let kept = self.members.iter().filter(|member| !self.is_out(member.number));
        kept.into_iter().find_map(|member| match member.reader() {
            None => Some(format!("member {} is down", member.number)),
            Some(reader) if reader.applied().index < committed => {
                let applied = reader.applied().index;
                Some(format!("member {} has applied {applied} of {committed}", member.number))
            }
            Some(_) => None,
        })
    }

    /// The final checks: all states are equal, and the clients' histories are valid.
    fn conclude(&mut self) -> Result<(), Violation> {
        for member in self.members.iter().filter(|member| !member.id.is_witness()) {
            let Some(reader) = member.reader() else { continue };
            self.checker.look_at_hash(member.number, &reader).map_err(Look::into_violation)?;
        }
        self.members.iter().try_for_each(returned)?;
        self.members.iter().try_for_each(usage::check_counted)?;
        self.access.check()?;
        let early = 11 * SECOND * self.plan.drift_ppm / 1_000_000 + 2 * MS;
        self.history.judge(self.checker.revisions(), Bounds { early, late: LATE_NS })
    }
}
