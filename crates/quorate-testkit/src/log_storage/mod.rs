//! The conformance suite of a [`LogStorage`]: the writes of a member with several groups, reads
//! and crashes, against a model.
//!
//! `traffic` makes the writes, and `content` says how a storage differs from the model.

mod content;
mod traffic;

use std::{fmt, ops::Range};

use quorate::{BoxError, LogChange, LogStorage, MemoryLog};

use self::{
    content::{Content, difference},
    traffic::{Traffic, describe},
};
use crate::{Random, crash_point::crash_at};

/// The number of ordinary writes for each seed.
const WRITES: usize = 40;
/// Later crash points of a write are sampled, since each costs a write and a read of everything.
const CRASH_POINTS_ALL: u64 = 32;

/// A [`LogStorage`] under test.
pub trait LogStorageTest {
    /// The storage to be tested.
    type Storage: LogStorage;

    /// Creates an empty storage, with a [`crash_point`](crate::crash_point) before each commit or
    /// write that it makes. If that returns an error, the commit must fail.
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
/// its first 32 [`crash_point`](crate::crash_point)s and at a sample of the later ones, and some
/// right after they have returned. The first run ends with thousands of entries and values, and
/// with an entry as large as [`COMMAND_BYTES_MAX`](quorate::COMMAND_BYTES_MAX).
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
    for seed in seeds.clone() {
        let mut run = Run {
            test,
            random: Random::fork(seed, 0),
            traffic: Traffic::new(Random::fork(seed, 1)),
            model: MemoryLog::default(),
            expected: Content::default(),
            steps: Vec::new(),
        };
        if let Err(error) = run.check(seed == seeds.start) {
            return Err(LogStorageFailure { seed, evidence: error.to_string(), steps: run.steps });
        }
    }
    Ok(())
}

struct Run<'a, T> {
    test: &'a T,
    random: Random,
    traffic: Traffic,
    model: MemoryLog,
    /// The model's content.
    expected: Content,
    steps: Vec<String>,
}

impl<T: LogStorageTest> Run<'_, T> {
    fn check(&mut self, has_large_writes: bool) -> Result<(), BoxError> {
        let mut storage = self.test.storage();
        self.compare("a new storage is not empty", &mut storage)?;
        for _ in 0..WRITES {
            let changes = self.traffic.write();
            let crashes_after = self.random.percent(30);
            storage = self.check_write(storage, &changes, crashes_after)?;
        }
        for large in Traffic::LARGE_WRITES.into_iter().filter(|_| has_large_writes) {
            let changes = large(&mut self.traffic);
            storage = self.check_write(storage, &changes, true)?;
        }
        Ok(())
    }

    fn compare(&self, problem: &str, storage: &mut T::Storage) -> Result<(), BoxError> {
        let wrong = Content::of(storage)?.difference(&self.expected);
        wrong.map_or(Ok(()), |wrong| Err(format!("{problem}: {wrong}").into()))
    }

    fn check_write(
        &mut self,
        mut storage: T::Storage,
        changes: &[LogChange],
        crashes_after: bool,
    ) -> Result<T::Storage, BoxError> {
        self.steps.push(describe(changes));
        self.model.write(changes.to_vec())?;
        let before = std::mem::replace(&mut self.expected, Content::of(&mut self.model)?);
        let mut point = 0;
        loop {
            let mut claims_success = false;
            let write = || storage.write(changes.to_vec()).inspect(|()| claims_success = true);
            if let Some(outcome) = crash_at(point, write) {
                outcome.map_err(|error| format!("a valid write fails: {error}"))?;
                self.compare("a write is wrong", &mut storage)?;
                break;
            }
            self.steps.push(format!("  crash at point {} of that write", point + 1));
            storage = self.test.after_crash(storage, &mut self.random);
            let found = Content::of(&mut storage)?;
            let Some(from_new) = found.difference(&self.expected) else { break };
            if let Some(from_old) = found.difference(&before) {
                return Err(format!(
                    "a crash leaves neither the old content nor the new. Compared with the old, \
                     {from_old}; compared with the new, {from_new}"
                )
                .into());
            } else if claims_success {
                return Err(
                    format!("a write returns `Ok` after its commit failed: {from_new}").into()
                );
            }
            point += if point < CRASH_POINTS_ALL { 1 } else { self.random.within(1, point) };
        }
        self.check_reads(&mut storage)?;
        if crashes_after {
            self.steps.push("  crash after that write".into());
            storage = self.test.after_crash(storage, &mut self.random);
            self.compare("a write is not durable", &mut storage)?;
        }
        Ok(storage)
    }

    fn check_reads(&mut self, storage: &mut T::Storage) -> Result<(), BoxError> {
        for (group, held) in self.traffic.logs() {
            let first = self.random.within(held.start, held.end - 1);
            let indexes = first..self.random.within(first + 1, held.end);
            let first_bytes =
                self.model.read(group, indexes.clone(), 1)?.iter().map(Vec::len).sum();
            for bytes_max in [1 + self.random.position(300), first_bytes, usize::MAX] {
                let call = format!("read({group}, {indexes:?}, {bytes_max})");
                let found = storage.read(group, indexes.clone(), bytes_max);
                let found = found.map_err(|error| format!("{call} fails: {error}"))?;
                let right = self.model.read(group, indexes.clone(), bytes_max)?;
                if let Some(wrong) = difference(group, &found, &right) {
                    let found = found.len();
                    let right = right.len();
                    return Err(format!(
                        "a read is wrong: {call} returns {found} entries for {right}, and {wrong}"
                    )
                    .into());
                }
            }
        }
        Ok(())
    }
}
