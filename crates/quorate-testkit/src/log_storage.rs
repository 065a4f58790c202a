//! The conformance suite of a [`LogStorage`]: random writes, reads and crashes against a model.

use std::{collections::BTreeMap, fmt, ops::Range};

use quorate::{BoxError, LogChange, LogStorage, MemoryLog};

use crate::{Random, crash_point::crash_at};

/// The number of writes for each seed.
const WRITES: usize = 40;
/// Each group, with the index around which its log begins. They cross the bounds of a byte, of 32
/// bits and of a sign.
const GROUPS: [(u64, u64); 4] = [(0, 1), (1, 250), (256, (1 << 32) - 6), (u64::MAX, 1 << 62)];
const ALL_INDEXES: Range<u64> = 0..i64::MAX.unsigned_abs();

/// A [`LogStorage`] under test.
pub trait LogStorageTest {
    /// The storage to be tested.
    type Storage: LogStorage;

    /// Creates an empty storage, with a [`crash_point`](crate::crash_point) before each commit or
    /// write that it makes.
    fn storage(&self) -> Self::Storage;

    /// The storage as the next start finds it. A missing sync is found only if this drops what was
    /// not synced.
    fn after_crash(&self, crashed: Self::Storage, random: &mut Random) -> Self::Storage;
}

/// A run in which a storage broke the contract of [`LogStorage`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogStorageFailure {
    /// The seed that determines the run.
    pub seed: u64,
    /// The observed and the expected behaviour.
    pub evidence: String,
    /// The writes and crashes that led to it.
    pub steps: Vec<String>,
}

impl fmt::Display for LogStorageFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}\n\n{}", self.seed, self.evidence, self.steps.join("\n"))
    }
}

impl std::error::Error for LogStorageFailure {}

/// Checks a storage with one run for each seed, for use in a `#[test]`. Every write is crashed at
/// each of its [`crash_point`](crate::crash_point)s, and some right after they have returned.
///
/// # Panics
/// If the storage breaks its contract. The message is the [`LogStorageFailure`].
#[track_caller]
#[allow(clippy::panic, reason = "this is how a test fails")]
pub fn check_log_storage<T: LogStorageTest>(seeds: Range<u64>, test: &T) {
    if let Err(failure) = judge_log_storage(seeds, test) {
        panic!("{failure}");
    }
}

/// Like [`check_log_storage`], but returns the failure instead of panicking.
///
/// # Errors
/// The first run in which the storage breaks its contract.
pub fn judge_log_storage<T: LogStorageTest>(
    seeds: Range<u64>,
    test: &T,
) -> Result<(), LogStorageFailure> {
    for seed in seeds {
        let (random, model) = (Random::fork(seed, 0), MemoryLog::default());
        let mut run = Run { random, model, held: BTreeMap::new(), steps: Vec::new() };
        if let Err(error) = run.check(test) {
            return Err(LogStorageFailure { seed, evidence: error.to_string(), steps: run.steps });
        }
    }
    Ok(())
}

struct Run {
    random: Random,
    model: MemoryLog,
    /// The indexes of each group's entries.
    held: BTreeMap<u64, Range<u64>>,
    steps: Vec<String>,
}

/// All entries of each group and all values, under a description of their place.
type Content = BTreeMap<String, Vec<Vec<u8>>>;

fn content(storage: &mut impl LogStorage) -> Result<Content, BoxError> {
    let mut all = Content::new();
    for (group, _) in GROUPS {
        all.insert(format!("group {group}"), storage.read(group, ALL_INDEXES, usize::MAX)?);
    }
    for (name, value) in storage.values()? {
        all.entry(format!("the value {name:?}")).or_default().push(value);
    }
    Ok(all)
}

fn sizes(items: &[Vec<u8>]) -> Vec<usize> {
    items.iter().map(Vec::len).collect()
}

fn compare(problem: &str, found: &Content, right: &Content) -> Result<(), BoxError> {
    let differs = |place: &&String| found.get(*place) != right.get(*place);
    let Some(place) = found.keys().chain(right.keys()).find(differs) else { return Ok(()) };
    let [found, right] = [found, right].map(|it| it.get(place).map_or(Vec::new(), |it| sizes(it)));
    Err(format!("{problem}: {place} differs, with the sizes {found:?} for {right:?}").into())
}

fn describe(change: &LogChange) -> String {
    match change {
        LogChange::Append { group, first, entries } => {
            format!("append {} entries at {first} of group {group}", entries.len())
        }
        LogChange::Delete { group, indexes } => format!("delete {indexes:?} of group {group}"),
        LogChange::Set { name, value: Some(_) } => format!("set {name:?}"),
        LogChange::Set { name, value: None } => format!("delete {name:?}"),
    }
}

impl Run {
    fn check<T: LogStorageTest>(&mut self, test: &T) -> Result<(), BoxError> {
        let (mut storage, mut before) = (test.storage(), content(&mut self.model)?);
        compare("a new storage is not empty", &content(&mut storage)?, &before)?;
        for _ in 0..WRITES {
            let changes: Vec<_> = (0..self.random.within(1, 5)).map(|_| self.change()).collect();
            self.steps.push(changes.iter().map(describe).collect::<Vec<_>>().join("; "));
            self.model.write(changes.clone())?;
            let after = content(&mut self.model)?;
            for point in 0.. {
                if let Some(outcome) = crash_at(point, || storage.write(changes.clone())) {
                    outcome?;
                    compare("a write is wrong", &content(&mut storage)?, &after)?;
                    break;
                }
                self.steps.push(format!("  crash at point {} of that write", point + 1));
                storage = test.after_crash(storage, &mut self.random);
                let found = content(&mut storage)?;
                if found == after {
                    break;
                }
                compare("a crash leaves neither the old content nor the new", &found, &before)?;
            }
            if self.random.percent(30) {
                self.steps.push("  crash after that write".into());
                storage = test.after_crash(storage, &mut self.random);
                compare("a write is not durable", &content(&mut storage)?, &after)?;
            }
            self.check_reads(&mut storage)?;
            before = after;
        }
        Ok(())
    }

    fn check_reads(&mut self, storage: &mut impl LogStorage) -> Result<(), BoxError> {
        for (&group, held) in self.held.iter().filter(|(_, held)| !held.is_empty()) {
            let first = self.random.within(held.start, held.end - 1);
            let indexes = first..self.random.within(first + 1, held.end);
            let bytes_max = 1 + self.random.position(200);
            let place = format!("read({group}, {indexes:?}, {bytes_max})");
            let found = (place.clone(), storage.read(group, indexes.clone(), bytes_max)?);
            let right = (place, self.model.read(group, indexes, bytes_max)?);
            compare("a read is wrong", &[found].into(), &[right].into())?;
        }
        Ok(())
    }

    /// Draws a change that is valid after those drawn so far.
    fn change(&mut self) -> LogChange {
        let random = &mut self.random;
        let bytes = |random: &mut Random| {
            let words = if random.percent(1) { 10_000 } else { 1 + random.position(10) };
            random.draw().to_le_bytes().repeat(words)
        };
        let (group, origin) = GROUPS.get(random.position(GROUPS.len())).copied().unwrap_or((0, 1));
        let held = self.held.entry(group).or_default();
        if random.percent(30) {
            let value = random.percent(80).then(|| bytes(random));
            return LogChange::Set { name: format!("group-{group}"), value };
        }
        if Range::is_empty(held) {
            let first = origin + random.below(5);
            *held = first..first;
        } else if random.percent(40) {
            let count = random.within(1, held.end - held.start);
            let indexes;
            (indexes, *held) = if random.percent(50) {
                (held.start..held.start + count, held.start + count..held.end)
            } else {
                (held.end - count..held.end, held.start..held.end - count)
            };
            return LogChange::Delete { group, indexes };
        }
        let (first, count) = (held.end, random.within(1, 6));
        held.end += count;
        LogChange::Append { group, first, entries: (0..count).map(|_| bytes(random)).collect() }
    }
}
