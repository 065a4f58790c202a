//! The writes of a member with several groups, in the shapes that the library gives them.
//!
//! One write carries the work of several groups, whose indexes overlap. It ends with the value of
//! each group that it touches.

use std::{collections::BTreeMap, ops::Range};

use quorate::{COMMAND_BYTES_MAX, LogChange};

use crate::Random;

/// Pairs of these collide as 8 or 32 bits, as floating-point numbers, or as prefixes of names.
pub(super) const GROUPS: [u64; 7] = [0, 1, 10, 256, 1 << 32, u64::MAX - 1, u64::MAX];
/// Logs begin just after these indexes, to cross the bounds of a digit, of a byte and of 32 bits.
/// A restored cluster's begin at a time in microseconds.
const ORIGINS: [u64; 6] = [1, 1, 250, (1 << 32) - 6, 1_800_000_000_000_000, 1 << 62];
/// The entries of a follower that catches up, and of the compaction that follows.
const MANY_ENTRIES: u64 = 5_000;
/// More than a member with the most groups has.
const MANY_VALUES: u64 = 1_100;
/// More than the library adds to a command, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The longest description of a write, in changes.
const CHANGES_SHOWN: usize = 12;

/// A source of valid writes.
pub(super) struct Traffic {
    random: Random,
    /// The indexes of each group's entries.
    held: BTreeMap<u64, Range<u64>>,
    /// The index near which most groups are.
    origin: u64,
}

type Write = fn(&mut Traffic) -> Vec<LogChange>;

impl Traffic {
    /// The writes that meet a storage's limits, in their order. Each size is soon deleted again.
    pub(super) const LARGE_WRITES: [Write; 6] = [
        |it| it.each_group(|it, group| it.restart(group, 1)),
        |it| it.appended(MANY_ENTRIES, 0),
        |it| it.compacted(),
        |it| (0..MANY_VALUES).map(|group| it.set(group, 0)).collect(),
        |it| it.appended(1, COMMAND_BYTES_MAX + ENTRY_OVERHEAD_BYTES),
        |it| it.each_group(Self::remove),
    ];

    pub(super) fn new(mut random: Random) -> Self {
        let origin = pick(&mut random, &ORIGINS);
        Self { random, held: BTreeMap::new(), origin }
    }

    /// The groups that have entries, with their indexes.
    pub(super) fn logs(&self) -> Vec<(u64, Range<u64>)> {
        self.held.clone().into_iter().filter(|(_, held)| !held.is_empty()).collect()
    }

    /// The next ordinary write.
    pub(super) fn write(&mut self) -> Vec<LogChange> {
        let mut changes = Vec::new();
        let mut touched = Vec::new();
        for _ in 0..self.random.within(1, 4) {
            let group = pick(&mut self.random, &GROUPS);
            changes.extend(self.event(group));
            touched.push(group);
        }
        touched.sort_unstable();
        touched.dedup();
        changes.extend(touched.into_iter().map(|group| self.state(group)));
        changes
    }

    fn event(&mut self, group: u64) -> Vec<LogChange> {
        let Some(held) = self.held.get(&group).cloned() else {
            let origin = self.origin + self.random.below(5);
            return self.restart(group, origin);
        };
        let count = self.random.within(1, 6);
        let bytes = self.size();
        let inside = self.random.within(held.start, held.end);
        match self.random.below(100) {
            // A vote changes only the value.
            0..15 => Vec::new(),
            15..55 => vec![self.append(group, count, bytes)],
            // A new leader replaces the tail.
            55..70 => {
                let cut = self.keep(group, held.start..inside);
                cut.into_iter().chain([self.append(group, count, bytes)]).collect()
            }
            // A compaction.
            70..85 => self.keep(group, inside..held.end).into_iter().collect(),
            // A snapshot replaces the log.
            85..94 => {
                let first = pick(&mut self.random, &ORIGINS).max(inside);
                self.restart(group, first)
            }
            _ => self.remove(group),
        }
    }

    /// Deletes the entries at one end, or all.
    fn keep(&mut self, group: u64, kept: Range<u64>) -> Option<LogChange> {
        let held = self.held.insert(group, kept.clone())?;
        let indexes = match (kept.is_empty(), kept.start == held.start) {
            (true, _) => held,
            (false, true) => kept.end..held.end,
            (false, false) => held.start..kept.start,
        };
        (!indexes.is_empty()).then_some(LogChange::Delete { group, indexes })
    }

    fn restart(&mut self, group: u64, first: u64) -> Vec<LogChange> {
        let cut = self.keep(group, first..first);
        let count = self.random.within(1, 6);
        cut.into_iter().chain([self.append(group, count, 0)]).collect()
    }

    fn remove(&mut self, group: u64) -> Vec<LogChange> {
        let cut = self.keep(group, 0..0);
        self.held.remove(&group);
        cut.into_iter().collect()
    }

    fn append(&mut self, group: u64, count: u64, bytes: usize) -> LogChange {
        let held = self.held.entry(group).or_default();
        let first = held.end;
        held.end += count;
        let entry = |index| self.bytes(&[group, index], bytes);
        LogChange::Append { group, first, entries: (first..first + count).map(entry).collect() }
    }

    fn each_group(&mut self, event: fn(&mut Self, u64) -> Vec<LogChange>) -> Vec<LogChange> {
        let mut changes: Vec<_> = GROUPS.into_iter().flat_map(|it| event(self, it)).collect();
        changes.extend(GROUPS.map(|group| self.state(group)));
        changes
    }

    fn appended(&mut self, count: u64, bytes: usize) -> Vec<LogChange> {
        vec![self.append(0, count, bytes), self.state(0)]
    }

    fn compacted(&mut self) -> Vec<LogChange> {
        let end = self.held.get(&0).map_or(1, |held| held.end);
        self.keep(0, end - 1..end).into_iter().chain([self.state(0)]).collect()
    }

    /// Stores a group's value, or deletes that of a removed group.
    fn state(&mut self, group: u64) -> LogChange {
        if !self.held.contains_key(&group) {
            return LogChange::Set { name: value_name(group), value: None };
        }
        let bytes = self.size();
        self.set(group, bytes)
    }

    fn set(&mut self, group: u64, bytes: usize) -> LogChange {
        LogChange::Set { name: value_name(group), value: Some(self.bytes(&[group], bytes)) }
    }

    fn size(&mut self) -> usize {
        if self.random.percent(2) { 80_000 } else { self.random.position(80) }
    }

    /// The `head`, a number that differs at each write, and about `bytes` more. They are no text,
    /// and often end in zeroes.
    fn bytes(&mut self, head: &[u64], bytes: usize) -> Vec<u8> {
        let number = self.random.draw();
        let mut all: Vec<_> =
            head.iter().chain([&number]).flat_map(|it| it.to_le_bytes()).collect();
        all.extend_from_slice(&number.to_be_bytes().repeat(bytes / 8));
        all.resize(all.len() + bytes % 8, 0);
        all
    }
}

fn pick(random: &mut Random, list: &[u64]) -> u64 {
    list.get(random.position(list.len())).copied().unwrap_or_default()
}

fn value_name(group: u64) -> String {
    format!("group-{group}")
}

/// The group and the index for which an entry was made.
pub(super) fn place_of(entry: &[u8]) -> Option<(u64, u64)> {
    let (group, rest) = entry.split_first_chunk()?;
    let group = u64::from_le_bytes(*group);
    GROUPS.contains(&group).then_some((group, u64::from_le_bytes(*rest.first_chunk()?)))
}

/// One line about a write.
pub(super) fn describe(changes: &[LogChange]) -> String {
    let describe = |change: &LogChange| match change {
        LogChange::Append { group, first, entries } => {
            let count = entries.len();
            let bytes = entries.iter().map(Vec::len).sum::<usize>();
            format!("append {count} entries ({bytes} bytes) at {first} of group {group}")
        }
        LogChange::Delete { group, indexes } => format!("delete {indexes:?} of group {group}"),
        LogChange::Set { name, value: Some(_) } => format!("set {name:?}"),
        LogChange::Set { name, value: None } => format!("delete {name:?}"),
    };
    let more = changes.len().saturating_sub(CHANGES_SHOWN);
    let rest = (more > 0).then(|| format!("{more} more changes"));
    changes.iter().take(CHANGES_SHOWN).map(describe).chain(rest).collect::<Vec<_>>().join("; ")
}
