//! The faults and operator actions that a plan can contain.

use super::plan::{MILLISECOND, NetworkConditions, SECOND};
use crate::core::world::Part;
use crate::rng::Rng;

/// A family of faults, which a seed enables or leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Processes die between steps.
    Crash,
    /// Processes die in the middle of a step.
    CrashInside,
    /// Processes are paused, and then resume unaware of it.
    Pause,
    /// All of a node's messages are slow.
    SlowNode,
    /// Clocks jump and drift.
    Clock,
    /// Links are cut.
    Partition,
    /// Links are cut in one direction.
    OneWay,
    /// Links come and go.
    Flapping,
    /// Loss, duplication and delay.
    NetworkConditions,
    /// Messages of one kind are lost.
    TargetedLoss,
    /// Disks are slow, or hang.
    SlowDisk,
    /// A sync fails.
    SyncFailure,
    /// A disk is full or corrupt, for a time.
    DiskFault,
    /// Leadership is handed over.
    Transfer,
    /// A transport reports losses.
    Unreachable,
    /// The state is saved and the log compacted.
    Compaction,
    /// Processes are killed; the operating system still completes their writes.
    Kill,
    /// Drives acknowledge syncs of data that is only in their cache.
    LyingDisk,
    /// Bits flip and writes go to the wrong place.
    Damage,
    /// A disk is wiped.
    Wipe,
    /// A disk is full.
    FullDisk,
    /// A disk does not answer until the power is cut.
    HungDisk,
    /// Clocks stop.
    ClockStall,
    /// Frames arrive damaged.
    Corruption,
}

impl Class {
    /// The classes that destroy a disk permanently. A run has at most two such faults.
    pub(crate) const RUIN: [Self; 3] = [Self::LyingDisk, Self::Damage, Self::Wipe];

    /// The classes drawn from a separate random stream, so that they do not change a seed's other
    /// faults.
    pub(crate) const LATER: [Self; 5] =
        [Self::Kill, Self::FullDisk, Self::HungDisk, Self::ClockStall, Self::Corruption];

    /// The classes drawn from the plan's main random stream.
    pub(crate) const ALL: [Self; 16] = [
        Self::Crash,
        Self::CrashInside,
        Self::Pause,
        Self::SlowNode,
        Self::Clock,
        Self::Partition,
        Self::OneWay,
        Self::Flapping,
        Self::NetworkConditions,
        Self::TargetedLoss,
        Self::SlowDisk,
        Self::SyncFailure,
        Self::DiskFault,
        Self::Transfer,
        Self::Unreachable,
        Self::Compaction,
    ];
}

/// The member that a fault hits: the current leader, or else this seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The seat that is hit if the leader is not targeted, or there is none.
    pub(crate) seat: usize,
    /// Whether the leader is targeted.
    pub(crate) leader: bool,
}

/// The set of links that a partition cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// One member from all others.
    Isolate(Target),
    /// The members in the set from those outside it.
    Split(u8),
    /// Two halves that are connected only through one member.
    Bridge(usize),
    /// Each member reaches only its neighbours in a ring.
    Ring,
    /// Each member reaches only its neighbours in a row.
    Chain,
    /// One link, both ways.
    Link(usize, usize),
    /// One link, one way.
    OneWay(usize, usize),
    /// One member's outgoing messages are lost.
    Mute(Target),
    /// One member's incoming messages are lost.
    Deaf(Target),
}

/// One fault. Durations are in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedFault {
    /// A member loses power and restarts; `kept` pending writes survive.
    Crash { target: Target, kept: usize, down_ns: u64 },
    /// Like `Crash`, after `units` effects of the member's next step.
    CrashInside { target: Target, units: u32, down_ns: u64 },
    /// All members lose power at once.
    CrashAll { kept: usize, down_ns: u64 },
    /// All members except the leader are killed, and lose no writes.
    RestartOthers { down_ns: u64 },
    /// The process is paused.
    Pause { target: Target, for_ns: u64 },
    /// Messages to and from it take longer.
    SlowNode { target: Target, lag_ns: u64, for_ns: u64 },
    /// Messages on one directed link take longer.
    SlowLink { from: usize, to: usize, lag_ns: u64, for_ns: u64 },
    /// The clock jumps forward.
    ClockJump { target: Target, by_ns: u64 },
    /// The clock runs at this rate, in millionths.
    ClockRate { target: Target, ppm: u64 },
    /// Links are cut.
    Cut { pattern: Pattern, for_ns: u64 },
    /// Links are cut, and heal, in turn.
    Flap { pattern: Pattern, period_ns: u64, for_ns: u64 },
    /// The network conditions change.
    NetworkConditions { conditions: NetworkConditions, for_ns: u64 },
    /// Messages of one kind are lost.
    TargetedLoss { kind: usize, ppm: u32, for_ns: u64 },
    /// Syncs take longer.
    SlowDisk { target: Target, sync_ns: u64, for_ns: u64 },
    /// A sync fails. The process gets the error, and restarts later.
    SyncFailure { target: Target, kept: usize, down_ns: u64 },
    /// Full, corrupt or reported slow, until repaired.
    DiskFault { target: Target, which: u64, for_ns: u64 },
    /// The process is killed, and loses no writes.
    Kill { target: Target, down_ns: u64 },
    /// Syncs reach only the drive's cache.
    LyingDisk { target: Target, for_ns: u64 },
    /// A part of the disk is damaged; it may be read at once.
    Damage { target: Target, part: Part, read: bool },
    /// The disk is wiped.
    Wipe { target: Target },
    /// The next write fails with a full disk; space is freed later.
    FullDisk { target: Target, for_ns: u64 },
    /// Syncs hang until the machine is power-cycled.
    HungDisk { target: Target, kept: usize, for_ns: u64 },
    /// The clock stops.
    ClockStall { target: Target, for_ns: u64 },
    /// This share of the frames arrives damaged.
    Corruption { ppm: u32, for_ns: u64 },
    /// The leader is asked to hand over to this seat.
    Transfer { to: usize },
    /// The leader is asked for a membership change, which `draw` selects.
    Change { draw: u64 },
    /// A member is notified that messages to a peer are being lost.
    Unreachable { target: Target, peer: usize },
    /// A member is notified, perhaps wrongly, that a peer's process has ended.
    Gone { target: Target, peer: usize },
    /// A member saves its state and compacts its log, retaining `kept` entries.
    Compact { target: Target, kept: u64 },
}

/// A fault and its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Planned {
    /// Nanoseconds from the start.
    pub(crate) at: u64,
    /// The fault.
    pub(crate) fault: InjectedFault,
}

/// The number of message kinds; the last is the snapshot itself.
pub(crate) const KINDS: usize = 11;

fn target(rng: &mut Rng, members: usize) -> Target {
    Target { seat: rng.position(members), leader: rng.chance(500_000) }
}

/// Draws a duration. Most are short, and some very long.
fn span(rng: &mut Rng) -> u64 {
    let longest = [100 * MILLISECOND, SECOND, 3 * SECOND, 10 * SECOND];
    let longest = rng.pick(&longest).copied().unwrap_or(SECOND);
    rng.within(MILLISECOND, longest)
}

fn pattern(rng: &mut Rng, members: usize) -> Pattern {
    let one = rng.position(members);
    let other = rng.position(members);
    match rng.below(7) {
        0 | 1 => Pattern::Isolate(target(rng, members)),
        2 => Pattern::Split(u8::try_from(rng.below(1 << members)).unwrap_or(0)),
        3 => Pattern::Bridge(one),
        4 => Pattern::Ring,
        5 => Pattern::Chain,
        _ => Pattern::Link(one, other),
    }
}

fn one_way(rng: &mut Rng, members: usize) -> Pattern {
    match rng.below(3) {
        0 => Pattern::Mute(target(rng, members)),
        1 => Pattern::Deaf(target(rng, members)),
        _ => Pattern::OneWay(rng.position(members), rng.position(members)),
    }
}

fn bad_weather(rng: &mut Rng) -> NetworkConditions {
    let slow = rng.chance(250_000);
    NetworkConditions {
        loss_ppm: u32::try_from(rng.below(400_000)).unwrap_or(0),
        duplicate_ppm: u32::try_from(rng.below(400_000)).unwrap_or(0),
        delay_ns: rng.within(0, if slow { 400 } else { 10 } * MILLISECOND),
        jitter_ns: rng.within(0, if slow { 1500 } else { 100 } * MILLISECOND),
        in_order: false,
    }
}

/// A fault of a class that hits processes.
fn process(class: Class, target: Target, rng: &mut Rng) -> InjectedFault {
    let kept = rng.position(4);
    let for_ns = span(rng);
    let all = rng.chance(100_000);
    let units = u32::try_from(rng.below(6)).unwrap_or(0);
    if class == Class::CrashInside {
        InjectedFault::CrashInside { target, units, down_ns: for_ns }
    } else if class == Class::SyncFailure {
        InjectedFault::SyncFailure { target, kept, down_ns: for_ns }
    } else if all {
        InjectedFault::CrashAll { kept, down_ns: for_ns }
    } else {
        InjectedFault::Crash { target, kept, down_ns: for_ns }
    }
}

fn slow(target: Target, members: usize, rng: &mut Rng) -> InjectedFault {
    let for_ns = span(rng);
    if rng.chance(500_000) {
        return InjectedFault::SlowNode { target, lag_ns: rng.below(500 * MILLISECOND), for_ns };
    }
    let lag_ns = rng.within(100 * MILLISECOND, 5 * SECOND);
    InjectedFault::SlowLink {
        from: rng.position(members),
        to: rng.position(members),
        lag_ns,
        for_ns,
    }
}

fn clock(target: Target, rng: &mut Rng) -> InjectedFault {
    if rng.chance(500_000) {
        InjectedFault::ClockJump { target, by_ns: span(rng) }
    } else {
        InjectedFault::ClockRate { target, ppm: rng.within(900_000, 1_100_000) }
    }
}

fn slow_disk(target: Target, rng: &mut Rng) -> InjectedFault {
    let hangs = rng.chance(500_000);
    let for_ns = span(rng);
    let sync_ns = if hangs { for_ns } else { rng.below(500 * MILLISECOND) };
    InjectedFault::SlowDisk { target, sync_ns, for_ns }
}

fn flapping(members: usize, rng: &mut Rng) -> InjectedFault {
    let both = rng.chance(500_000);
    let pattern = if both { pattern(rng, members) } else { one_way(rng, members) };
    let period_ns = rng.within(10 * MILLISECOND, SECOND);
    InjectedFault::Flap { pattern, period_ns, for_ns: 2 * span(rng) }
}

fn targeted(rng: &mut Rng) -> InjectedFault {
    let ppm = rng.pick(&[1_000_000, 800_000, 300_000]).copied().unwrap_or(0);
    InjectedFault::TargetedLoss { kind: rng.position(KINDS), ppm, for_ns: span(rng) }
}

impl InjectedFault {
    /// The target, if there is a single one, and the duration of a lasting fault. `None` for a
    /// fault that is just a call to the world.
    pub(crate) fn lasts(&self) -> Option<(Option<Target>, u64)> {
        match *self {
            Self::Pause { target, for_ns }
            | Self::SlowNode { target, for_ns, .. }
            | Self::SlowDisk { target, for_ns, .. }
            | Self::HungDisk { target, for_ns, .. }
            | Self::ClockStall { target, for_ns } => Some((Some(target), for_ns)),
            Self::ClockJump { target, .. } | Self::ClockRate { target, .. } => {
                Some((Some(target), 0))
            }
            Self::SlowLink { for_ns, .. }
            | Self::Cut { for_ns, .. }
            | Self::Flap { for_ns, .. }
            | Self::NetworkConditions { for_ns, .. }
            | Self::Corruption { for_ns, .. }
            | Self::TargetedLoss { for_ns, .. } => Some((None, for_ns)),
            Self::Crash { .. }
            | Self::CrashInside { .. }
            | Self::CrashAll { .. }
            | Self::RestartOthers { .. }
            | Self::SyncFailure { .. }
            | Self::DiskFault { .. }
            | Self::Kill { .. }
            | Self::LyingDisk { .. }
            | Self::Damage { .. }
            | Self::Wipe { .. }
            | Self::FullDisk { .. }
            | Self::Transfer { .. }
            | Self::Change { .. }
            | Self::Unreachable { .. }
            | Self::Gone { .. }
            | Self::Compact { .. } => None,
        }
    }

    /// Limits a clock fault to the drift that leases tolerate. Returns `false` if the fault must be
    /// dropped.
    pub(crate) fn keep_clocks_even(&mut self) -> bool {
        if let Self::ClockRate { ppm, .. } = self {
            *ppm = (*ppm).clamp(950_000, 1_050_000);
        }
        !matches!(self, Self::ClockJump { .. } | Self::ClockStall { .. })
    }

    /// Draws a fault of a class.
    pub(crate) fn draw(class: Class, members: usize, rng: &mut Rng) -> Self {
        let target = target(rng, members);
        match class {
            Class::Crash | Class::CrashInside | Class::SyncFailure => process(class, target, rng),
            Class::Pause => Self::Pause { target, for_ns: span(rng) },
            Class::SlowNode => slow(target, members, rng),
            Class::Clock => clock(target, rng),
            Class::Partition => Self::Cut { pattern: pattern(rng, members), for_ns: span(rng) },
            Class::OneWay => Self::Cut { pattern: one_way(rng, members), for_ns: span(rng) },
            Class::Flapping => flapping(members, rng),
            Class::NetworkConditions => {
                Self::NetworkConditions { conditions: bad_weather(rng), for_ns: span(rng) }
            }
            Class::TargetedLoss => targeted(rng),
            Class::SlowDisk => slow_disk(target, rng),
            Class::DiskFault => Self::DiskFault { target, which: rng.below(3), for_ns: span(rng) },
            Class::Transfer => Self::Transfer { to: target.seat },
            Class::Unreachable => Self::Unreachable { target, peer: rng.position(members) },
            Class::Compaction => Self::Compact { target, kept: rng.below(6) },
            Class::Kill => Self::Kill { target, down_ns: span(rng) },
            Class::LyingDisk => Self::LyingDisk { target, for_ns: 2 * span(rng) },
            Class::Damage => {
                let part = rng.pick(&Part::ALL).copied().unwrap_or(Part::Record);
                Self::Damage { target, part, read: rng.chance(300_000) }
            }
            Class::Wipe => Self::Wipe { target },
            Class::FullDisk => Self::FullDisk { target, for_ns: span(rng) },
            Class::HungDisk => Self::HungDisk { target, kept: rng.position(4), for_ns: span(rng) },
            Class::ClockStall => Self::ClockStall { target, for_ns: span(rng) },
            Class::Corruption => {
                let ppm = rng.pick(&[1_000, 20_000, 200_000]).copied().unwrap_or(0);
                Self::Corruption { ppm, for_ns: span(rng) }
            }
        }
    }
}
