//! The plan of one seed: the group, its network conditions, its clients, and every fault with its
//! time.
//!
//! Each seed leaves some classes of faults out (swarm testing: Groce and others, ISSTA 2012): a run
//! without crashes, say, reaches states that frequent crashes would prevent. The plan is data, so a
//! failing one can be shrunk part by part.

use quorate_raft::Config;

use super::fault::{Class, InjectedFault, Pattern, Planned, Target};
use super::script::Arm as _;
use crate::core::world::World;
use crate::rng::Rng;

/// One millisecond, in nanoseconds.
pub(crate) const MILLISECOND: u64 = 1_000_000;
/// One second, in nanoseconds.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The most members of a simulated group.
pub(crate) const MEMBERS_MAX: usize = 8;
/// A planted bug of the core that needs its own faults: the reply to an earlier request confirms a
/// later read.
const OF_LATE_ANSWERS: u16 = 21;

/// Bugs of the core that show only where the membership changes.
const BUGS_OF_CHANGES: [u16; 8] = [47, 48, 51, 52, 53, 54, 55, 62];
/// Those of them that show only where leaders hold leases.
const BUGS_OF_LEASES: [u16; 4] = [53, 54, 55, 62];

/// The bugs that show only where groups hibernate.
const BUGS_OF_QUIET: [u16; 3] = [57, 58, 59];

/// The draws of the membership changes that turn leases on and off, and change no member.
const LEASES_BEGIN: u64 = 0b11 << 8;
pub(crate) const LEASES_END: u64 = 0b01 << 8;

/// The network's behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NetworkConditions {
    /// The share of messages that are lost, in ppm.
    pub(crate) loss_ppm: u32,
    /// The share of messages that are duplicated, in ppm.
    pub(crate) duplicate_ppm: u32,
    /// The minimum delay.
    pub(crate) delay_ns: u64,
    /// The maximum additional delay; occasionally up to eight times as much.
    pub(crate) jitter_ns: u64,
    /// Messages of a link do not overtake each other.
    pub(crate) in_order: bool,
}

/// The values that the simulator's user fixes; everything else is drawn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The number of voters.
    pub voters: Option<usize>,
    /// The number of learners.
    pub learners: Option<usize>,
    /// Client operations per second.
    pub rate: Option<u64>,
    /// The duration of the safety phase, in simulated seconds.
    pub seconds: Option<u64>,
    /// Turns the atlas off: any member's disk may be destroyed, and a member that lost acknowledged
    /// data restarts.
    pub atlas_off: bool,
    /// Every knob gets a random value at every tick. In the full world only.
    pub absurd_adviser: bool,
    /// A bug to switch on, by its number in [`mutants`](crate::mutants); those of the core need the
    /// feature `mutants`.
    pub mutant: u16,
}

/// Everything a run needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The seed of the plan, which also decides the fate of every message.
    pub(crate) seed: u64,
    /// The number of voters.
    pub(crate) voters: usize,
    /// The number of learners.
    pub(crate) learners: usize,
    /// A bug that is switched on, by its number.
    pub(crate) mutant: u16,
    /// Whether the atlas allows every fault.
    pub(crate) atlas_off: bool,
    /// Every member's settings but the id.
    pub(crate) config: Config,
    /// The network conditions outside faults.
    pub(crate) conditions: NetworkConditions,
    /// The range of a sync's duration outside faults.
    pub(crate) sync_ns: (u64, u64),
    /// Mean time between client operations.
    pub(crate) client_gap_ns: u64,
    /// The share of operations that are reads, in ppm.
    pub(crate) read_ppm: u32,
    /// The most payloads of one proposal.
    pub(crate) batch_max: u64,
    /// A member compacts its log when it is longer than this.
    pub(crate) log_max: u64,
    /// Whether snapshots are announced.
    pub(crate) announce: bool,
    /// Whether a cut also drops the messages in flight.
    pub(crate) cuts_in_flight: bool,
    /// Whether membership changes also turn leases on and off. Clocks then drift only as far as
    /// leases tolerate.
    pub(crate) leases: bool,
    /// The duration of the safety phase.
    pub(crate) safety_ns: u64,
    /// The faults, ordered by time.
    pub(crate) faults: Vec<Planned>,
    /// The members that are healed at the end, as a bit set of seats. The others are cut off.
    pub(crate) healthy: u8,
    /// The way the others are cut off: 0 down, 1 both directions, 2 incoming messages, 3 outgoing
    /// messages.
    pub(crate) fate: u64,
}

impl Plan {
    /// Draws the plan of a seed.
    pub(crate) fn of(seed: u64, options: &Options) -> Self {
        let rng = &mut Rng::fork(seed, 1);
        let voters = draw_voters(rng);
        let learners = usize::from(rng.chance(200_000));
        let voters = options.voters.unwrap_or(voters).clamp(1, MEMBERS_MAX - 1);
        let learners = options.learners.unwrap_or(learners).min(MEMBERS_MAX - voters);
        let tight = rng.chance(500_000);
        let rate = [1, 5, 10, 10, 20, 40].get(rng.position(6)).copied().unwrap_or(10);
        let seconds = options.seconds.unwrap_or_else(|| rng.within(40, 120));
        let safety_ns = seconds.saturating_mul(SECOND);
        let has_snapshots = rng.chance(600_000);
        let log_max = if has_snapshots { draw_log_max(rng) } else { 2_000 };
        let (learners, has_changes) = draw_churn(seed, voters, learners, options);
        let mut faults = draw_faults(rng, voters + learners, safety_ns);
        faults.extend(draw_later(&mut Rng::fork(seed, 4), voters + learners, safety_ns));
        if has_changes {
            faults.extend(draw_changes(&mut Rng::fork(seed, 8), safety_ns));
        }
        let leases = has_changes
            && (BUGS_OF_LEASES.contains(&options.mutant) || Rng::fork(seed, 9).chance(500_000));
        if leases {
            faults.extend(draw_usurpers(&mut Rng::fork(seed, 10), voters, safety_ns));
            faults.retain_mut(|planned| planned.fault.keep_clocks_even());
        }
        let adaptive = Rng::fork(seed, 11).chance(500_000);
        if adaptive {
            faults.extend(draw_alarms(&mut Rng::fork(seed, 12), voters + learners, safety_ns));
        }
        if options.mutant == OF_LATE_ANSWERS {
            faults = draw_handovers(&mut Rng::fork(seed, 7), voters + learners, safety_ns);
        }
        faults.sort_by_key(|planned| planned.at);
        let mut plan = Self {
            seed,
            voters,
            learners,
            mutant: options.mutant,
            atlas_off: options.atlas_off,
            config: draw_config(rng, tight, options.mutant),
            conditions: slow_down(draw_fair_weather(rng), &mut Rng::fork(seed, 6)),
            sync_ns: draw_sync(rng),
            client_gap_ns: SECOND / options.rate.unwrap_or(rate).max(1),
            read_ppm: if rng.chance(800_000) { 400_000 } else { 0 },
            batch_max: rng.within(1, 4),
            log_max,
            announce: rng.chance(500_000),
            cuts_in_flight: rng.chance(500_000),
            leases,
            safety_ns,
            faults,
            healthy: draw_quorum(rng, voters, draw_learners(seed, learners)),
            fate: rng.below(4),
        };
        plan.config.adaptive_timeout = adaptive;
        let lulls = &mut Rng::fork(seed, 13);
        if BUGS_OF_QUIET.contains(&options.mutant) || lulls.chance(300_000) {
            plan.config.quiesces = true;
            plan.client_gap_ns = lulls.within(100 * MILLISECOND, 8 * SECOND);
        }
        if has_changes {
            // With membership changes, any voter may be needed for a quorum.
            plan.healthy = (0..voters).fold(0, |set, seat| set | 1 << seat);
        }
        plan
    }

    /// The plan's initial world, in which no member runs yet.
    pub(crate) fn world(&self) -> World {
        let mut world = World::new(&self.config, self.voters, self.learners);
        world.announce = self.announce;
        (world.atlas.spare, world.atlas.off) = (self.spare(), self.atlas_off);
        world.members.iter_mut().for_each(|member| member.bug = self.mutant);
        world
    }

    /// Shrinks the group to at most this many voters and learners, keeping a healthy majority.
    pub(crate) fn shrink_to(&mut self, voters: usize, learners: usize) {
        let voters = voters.clamp(1, self.voters);
        let learners = learners.min(self.learners);
        let seats = |from: usize, count: usize| {
            (from..from + count).fold(0_u8, |set, seat| set | 1 << seat)
        };
        let mut votes = self.healthy & seats(0, voters);
        for seat in 0..voters {
            if usize::try_from(votes.count_ones()).unwrap_or(0) <= voters / 2 {
                votes |= 1 << seat;
            }
        }
        let well = self.healthy >> self.voters != 0;
        self.healthy = votes | if well { seats(voters, learners) } else { 0 };
        (self.voters, self.learners) = (voters, learners);
    }

    /// The members whose disks may be destroyed: those not needed at the end.
    pub(crate) fn spare(&self) -> u8 {
        let all = (0..self.members()).fold(0_u8, |set, seat| set | 1 << seat);
        all & !self.healthy
    }

    /// Resets tight limits to the defaults.
    pub(crate) fn set_default_limits(&mut self) {
        let Config { adaptive_timeout, quiesces, .. } = self.config;
        self.config = Config { adaptive_timeout, quiesces, ..Config::default() };
        self.config.arm(self.mutant);
    }

    /// The number of members.
    pub(crate) fn members(&self) -> usize {
        self.voters + self.learners
    }
}

/// Draws the log's length limit, often so short that a slightly lagging member needs a snapshot.
fn draw_log_max(rng: &mut Rng) -> u64 {
    if rng.chance(600_000) { rng.within(3, 20) } else { rng.within(20, 400) }
}

fn draw_voters(rng: &mut Rng) -> usize {
    [3, 3, 3, 3, 5, 5, 1, 2, 4, 7].get(rng.position(10)).copied().unwrap_or(3)
}

/// The defaults, or limits so small that every one of them is met.
fn draw_config(rng: &mut Rng, tight: bool, mutant: u16) -> Config {
    let mut config = Config::default();
    if tight {
        config.append_bytes_max = 50 + rng.below(400);
        config.append_entries_max = [1, 1, 2, 8].get(rng.position(4)).copied().unwrap_or(1);
        config.inflight_appends_max = 1 + rng.position(4);
        config.inflight_bytes_max = 100 + rng.below(1000);
        config.uncommitted_bytes_max = 300 + rng.below(2000);
        config.uncommitted_entries_max = 10 + rng.below(40);
        config.reads_max = 1 + rng.position(20);
    }
    config.arm(mutant);
    config
}

fn draw_fair_weather(rng: &mut Rng) -> NetworkConditions {
    NetworkConditions {
        loss_ppm: if rng.chance(500_000) { 0 } else { 10_000 },
        duplicate_ppm: if rng.chance(500_000) { 0 } else { 10_000 },
        delay_ns: rng.within(100_000, 5 * MILLISECOND),
        jitter_ns: rng.within(0, 20 * MILLISECOND),
        in_order: rng.chance(300_000),
    }
}

/// In one of twelve seeds the members are far apart: a message takes up to a quarter of an election
/// timeout.
fn slow_down(conditions: NetworkConditions, rng: &mut Rng) -> NetworkConditions {
    if !rng.chance(83_000) {
        return conditions;
    }
    NetworkConditions { delay_ns: rng.within(60 * MILLISECOND, 250 * MILLISECOND), ..conditions }
}

fn draw_sync(rng: &mut Rng) -> (u64, u64) {
    let least = rng.within(50_000, 2 * MILLISECOND);
    (least, least + rng.within(0, 20 * MILLISECOND))
}

/// Draws whether the membership changes: in a quarter of the seeds with at least three voters and
/// no learner, and for planted bugs that need it. Also returns the number of learners.
fn draw_churn(seed: u64, voters: usize, learners: usize, options: &Options) -> (usize, bool) {
    let is_hunted = BUGS_OF_CHANGES.contains(&options.mutant);
    let may = voters >= 3 && !options.atlas_off;
    let has_changes = may && (is_hunted || (learners == 0 && Rng::fork(seed, 7).chance(250_000)));
    (if has_changes { 0 } else { learners }, has_changes)
}

/// Changes of the membership, often one after the other.
fn draw_changes(rng: &mut Rng, until_ns: u64) -> Vec<Planned> {
    let mean_gap = rng.within(100 * MILLISECOND, 6 * SECOND);
    let mut faults = Vec::new();
    let mut at = 2 * SECOND;
    while at < until_ns {
        faults.push(Planned { at, fault: InjectedFault::Change { draw: rng.draw() } });
        at += rng.within(MILLISECOND, 2 * mean_gap);
    }
    faults
}

/// Draws leader changes while the old leader may still hold its lease: it is cut off while all
/// others restart, or right after it is asked to transfer leadership. A lagging member may be asked
/// to lead soon after.
fn draw_usurpers(rng: &mut Rng, voters: usize, until_ns: u64) -> Vec<Planned> {
    let mut faults = Vec::new();
    let mut at = 2 * SECOND;
    while at < until_ns {
        let (first, pause_ns) = if rng.chance(500_000) {
            (InjectedFault::RestartOthers { down_ns: rng.within(MILLISECOND, 20 * MILLISECOND) }, 0)
        } else {
            let to = rng.position(voters);
            (InjectedFault::Transfer { to }, rng.within(0, 30 * MILLISECOND))
        };
        let pattern = Pattern::Isolate(Target { seat: 0, leader: true });
        let for_ns = rng.within(300 * MILLISECOND, 2 * SECOND);
        let cut = Planned { at: at + pause_ns, fault: InjectedFault::Cut { pattern, for_ns } };
        faults.extend([Planned { at, fault: first }, cut]);
        if rng.chance(500_000) {
            faults.extend(draw_laggard(rng, voters, at));
        }
        at += rng.within(SECOND, 8 * SECOND);
    }
    faults
}

/// Isolates a member before the leader change `at` this time, so that it misses the start of
/// leases. The next leader ends them at once, and transfers leadership to that member.
fn draw_laggard(rng: &mut Rng, voters: usize, at: u64) -> impl Iterator<Item = Planned> {
    let seat = rng.position(voters);
    let pattern = Pattern::Isolate(Target { seat, leader: false });
    let for_ns = rng.within(100 * MILLISECOND, 2 * SECOND);
    let cut = Planned {
        at: at.saturating_sub(for_ns),
        fault: InjectedFault::Cut { pattern, for_ns: for_ns + rng.within(0, 150 * MILLISECOND) },
    };
    let later = move |ms: u64| at + ms * MILLISECOND;
    let begin = InjectedFault::Change { draw: LEASES_BEGIN };
    let begin = Planned { at: at.saturating_sub(for_ns / 2), fault: begin };
    let end = InjectedFault::Change { draw: LEASES_END };
    let ends = (0..80).map(move |nth| Planned { at: later(10 * nth), fault: end });
    let transfer = InjectedFault::Transfer { to: seat };
    let transfers = (20..75).map(move |nth| Planned { at: later(10 * nth + 5), fault: transfer });
    [cut, begin].into_iter().chain(ends).chain(transfers)
}

/// Draws how many learners are healed at the end: all, or none so that their disks may be destroyed
/// too.
fn draw_learners(seed: u64, learners: usize) -> usize {
    if Rng::fork(seed, 5).chance(300_000) { 0 } else { learners }
}

/// A random majority of the voters, and the first of the learners.
fn draw_quorum(rng: &mut Rng, voters: usize, learners: usize) -> u8 {
    let mut healthy = 0_u8;
    let enough = u32::try_from(voters / 2 + 1).unwrap_or(1);
    while healthy.count_ones() < enough {
        healthy |= 1 << rng.position(voters);
    }
    (voters..voters + learners).fold(healthy, |set, seat| set | 1 << seat)
}

/// Draws faults of [`Class::LATER`] in half of the seeds, with at most two destroyed disks.
fn draw_later(rng: &mut Rng, members: usize, until_ns: u64) -> Vec<Planned> {
    let mut faults = Vec::new();
    if rng.chance(500_000) {
        return faults;
    }
    let classes: Vec<Class> = Class::LATER.into_iter().filter(|_| rng.chance(400_000)).collect();
    let mean_gap = rng.within(300 * MILLISECOND, 8 * SECOND);
    let mut at = rng.within(MILLISECOND, 2 * mean_gap);
    while let Some(class) = rng.pick(&classes).copied().filter(|_| at < until_ns) {
        faults.push(Planned { at, fault: InjectedFault::draw(class, members, rng) });
        at += rng.within(MILLISECOND, 2 * mean_gap);
    }
    for _ in 0..rng.below(3) {
        let at = rng.below(until_ns);
        if let Some(class) = rng.pick(&Class::RUIN).copied() {
            faults.push(Planned { at, fault: InjectedFault::draw(class, members, rng) });
        }
    }
    faults
}

/// For a planted bug of replies that arrive after a leader change: transfers leadership, also from
/// a leader that is then paused.
fn draw_handovers(rng: &mut Rng, members: usize, until_ns: u64) -> Vec<Planned> {
    let mut at = 0;
    let next = || {
        at += rng.within(10 * MILLISECOND, SECOND);
        let class = rng.pick(&[Class::Transfer, Class::Pause, Class::SlowNode]).copied()?;
        (at < until_ns).then(|| Planned { at, fault: InjectedFault::draw(class, members, rng) })
    };
    std::iter::from_fn(next).collect()
}

/// Draws notifications that a peer's process has ended, most of which are false.
fn draw_alarms(rng: &mut Rng, members: usize, until_ns: u64) -> Vec<Planned> {
    let mut at = 0;
    let next = || {
        at += rng.within(10 * MILLISECOND, 5 * SECOND);
        let target = Target { seat: rng.position(members), leader: false };
        let fault = InjectedFault::Gone { target, peer: rng.position(members) };
        (at < until_ns).then_some(Planned { at, fault })
    };
    std::iter::from_fn(next).collect()
}

fn draw_faults(rng: &mut Rng, members: usize, until_ns: u64) -> Vec<Planned> {
    let classes: Vec<Class> = Class::ALL.into_iter().filter(|_| rng.chance(450_000)).collect();
    // In half of the seeds there is hardly time for an election between two faults.
    let dense = rng.chance(500_000);
    let (least, most) = if dense { (50, 500) } else { (300, 6_000) };
    let mean_gap = rng.within(least * MILLISECOND, most * MILLISECOND);
    let mut faults = Vec::new();
    let mut at = 0;
    while !classes.is_empty() {
        at += rng.within(MILLISECOND, 2 * mean_gap);
        if at >= until_ns {
            break;
        }
        if let Some(class) = rng.pick(&classes).copied() {
            faults.push(Planned { at, fault: InjectedFault::draw(class, members, rng) });
        }
    }
    faults
}
