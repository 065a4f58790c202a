//! The plan of a run, drawn from the seed up front so that the shrinker can remove parts of it.

use std::{
    fmt,
    ops::{Range, RangeInclusive},
};

use quorate_vfs::CrashStyle;

use crate::Random;

/// A millisecond, in nanoseconds.
pub(crate) const MS: u64 = 1_000_000;
/// A second, in nanoseconds.
pub(crate) const SECOND: u64 = 1_000 * MS;
/// Faults begin within this time. A member takes snapshots every five seconds.
const FAULTS_NS: u64 = 12 * SECOND;
/// The longest duration of a fault.
const FAULT_NS_MAX: u64 = 6 * SECOND;

/// The seeds to run, and the size of each run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seeds: Range<u64>,
    /// The range of cluster sizes.
    pub(crate) members: RangeInclusive<usize>,
    /// The number of commands and reads in a run.
    pub(crate) operations: u64,
    /// The maximum number of faults in a run.
    pub(crate) faults: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self { seeds: 0..100, members: 1..=5, operations: 100, faults: 8 }
    }
}

/// A kind of fault. Members are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A machine loses power, and its unsynced writes may be lost.
    Crash(usize, CrashStyle),
    /// All machines lose power at once.
    PowerCut(CrashStyle),
    /// A process is paused.
    Pause(usize),
    /// Every sync of a member's disk is slow.
    SlowDisk(usize),
    /// A member is partitioned from all others.
    Isolate(usize),
    /// A partition between the members whose bit is set and the rest.
    Split(u64),
    /// Messages from the first member to the second are dropped.
    OneWay(usize, usize),
    /// A member is replaced after losing its disk, or else removed and added again.
    Change { member: usize, loses_disk: bool },
    /// The further group of this number changes.
    Group(u64, GroupChange),
}

/// A change of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    /// It moves to the members whose bit is set. One that it leaves may discard its replica.
    Move {
        to: u64,
        discards: bool,
    },
    /// The replica at this place among its members is rebuilt.
    Rebuild(usize),
    Remove,
}

/// A fault with its start and duration, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) at: u64,
    pub(crate) lasts: u64,
    pub(crate) kind: Kind,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.lasts / SECOND;
        let millis = self.lasts / MS % 1_000;
        match self.kind {
            Kind::Crash(member, style) => {
                write!(f, "member {} loses power ({style:?})", member + 1)
            }
            Kind::PowerCut(style) => write!(f, "every member loses power ({style:?})"),
            Kind::Pause(member) => write!(f, "member {} is paused", member + 1),
            Kind::SlowDisk(member) => write!(f, "the disk of member {} is slow", member + 1),
            Kind::Isolate(member) => write!(f, "member {} is isolated", member + 1),
            Kind::Split(side) => write!(f, "the network is partitioned (one side: {side:#b})"),
            Kind::OneWay(from, to) => {
                write!(f, "messages from member {} to member {} are dropped", from + 1, to + 1)
            }
            Kind::Change { member, .. } => {
                return write!(f, "the replacement of member {} begins", member + 1);
            }
            Kind::Group(group, GroupChange::Move { .. }) => {
                return write!(f, "group {group} is to move");
            }
            Kind::Group(group, GroupChange::Rebuild(_)) => {
                return write!(f, "a replica of group {group} is to be rebuilt");
            }
            Kind::Group(group, GroupChange::Remove) => {
                return write!(f, "group {group} is to be removed");
            }
        }?;
        write!(f, ", for {seconds}.{millis:03} s")
    }
}

/// The network's behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Network {
    /// The share of messages that are lost, in percent.
    pub(crate) lost: u64,
    /// The share of messages that are duplicated, in percent.
    pub(crate) twice: u64,
    /// The largest extra delay of a message, in nanoseconds.
    pub(crate) delay: u64,
    /// Whether messages may be reordered.
    pub(crate) overtakes: bool,
}

impl Network {
    /// A fast network without faults.
    pub(crate) const CALM: Self = Self { lost: 0, twice: 0, delay: MS, overtakes: false };
}

/// The complete plan of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Draft {
    pub(crate) seed: u64,
    pub(crate) members: usize,
    /// The number of groups beside the first.
    pub(crate) groups: u64,
    pub(crate) clients: usize,
    /// The operations' numbers. An operation is derived from its number and the seed.
    pub(crate) operations: Vec<u64>,
    /// A client's mean pause between two operations, in nanoseconds.
    pub(crate) pause: u64,
    pub(crate) faults: Vec<Fault>,
    pub(crate) network: Network,
    pub(crate) snapshot_count: u64,
}

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { members, groups, clients, operations, faults, .. } = self;
        let network = if self.network == Network::CALM { "good" } else { "bad" };
        write!(f, "members: {members}, ")?;
        if *groups > 0 {
            write!(f, "further groups: {groups}, ")?;
        }
        write!(
            f,
            "clients: {clients}, operations: {}, faults: {}, network: {network}",
            operations.len(),
            faults.len()
        )
    }
}

impl Draft {
    /// Draws a run from `seed` within the limits of `plan`.
    pub(crate) fn new(plan: &Plan, seed: u64) -> Self {
        let random = &mut Random::fork(seed, 0);
        let least = *plan.members.start();
        let most = *plan.members.end();
        let members = least.max(1) + random.position(most.saturating_sub(least.max(1)) + 1);
        let clients = 1 + random.position(4);
        let count = random.below(plan.faults + 1);
        let mut faults: Vec<_> = (0..count).map(|_| fault(random, members)).collect();
        let changes = &mut Random::fork(seed, 3);
        for _ in 0..changes.below(3).min(plan.faults - count) {
            let kind =
                Kind::Change { member: changes.position(members), loses_disk: changes.percent(50) };
            faults.push(Fault { at: changes.below(FAULTS_NS), lasts: 0, kind });
        }
        faults.sort_by_key(|fault| fault.at);
        let worst = random.below(3);
        let network = Network {
            lost: worst * random.below(8),
            twice: worst * random.below(8),
            delay: MS + worst * random.below(40 * MS),
            overtakes: random.percent(50 * worst),
        };
        // In half of the runs the operations span all faults; in the others most finish earlier.
        let spread = FAULTS_NS * clients as u64 / plan.operations.max(1);
        let pause = if random.percent(50) { spread } else { spread / 4 };
        let snapshot_count = random.within(2, 30);
        let operations = (0..plan.operations).collect();
        let groups = 0;
        Self { seed, members, groups, clients, operations, pause, faults, network, snapshot_count }
    }

    /// Adds further groups, with up to three changes and two rebuilds for each.
    pub(crate) fn with_groups(mut self, groups: u64) -> Self {
        let random = &mut Random::fork(self.seed, 4);
        for group in 1..=groups {
            for _ in 0..random.below(4) {
                let change = if random.percent(15) {
                    GroupChange::Remove
                } else {
                    GroupChange::Move { to: random.draw(), discards: random.percent(40) }
                };
                let kind = Kind::Group(group, change);
                self.faults.push(Fault { at: random.below(FAULTS_NS), lasts: 0, kind });
            }
        }
        for group in 1..=groups {
            for _ in 0..random.below(3) {
                let kind = Kind::Group(group, GroupChange::Rebuild(random.position(self.members)));
                self.faults.push(Fault { at: random.below(FAULTS_NS), lasts: 0, kind });
            }
        }
        self.faults.sort_by_key(|fault| fault.at);
        Self { groups, ..self }
    }

    /// The time at which the last fault ends.
    pub(crate) fn calm_at(&self) -> u64 {
        self.faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or(0)
    }
}

fn fault(random: &mut Random, members: usize) -> Fault {
    let at = random.below(FAULTS_NS);
    let lasts = random.within(20 * MS, FAULT_NS_MAX);
    let style = CrashStyle::ALL.get(random.position(CrashStyle::ALL.len()));
    let style = style.copied().unwrap_or(CrashStyle::LoseAll);
    let member = random.position(members);
    let kind = match random.below(10) {
        0..4 => Kind::Crash(member, style),
        4 => Kind::PowerCut(style),
        5 => Kind::Pause(member),
        6 => Kind::SlowDisk(member),
        7 => Kind::Isolate(member),
        8 => Kind::Split(random.below(1 << members)),
        _ => Kind::OneWay(member, (member + 1) % members),
    };
    Fault { at, lasts, kind }
}
