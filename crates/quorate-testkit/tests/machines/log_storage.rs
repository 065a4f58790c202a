//! The conformance suite passes correct log storages, and says what each faulty one does wrong.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use quorate::{BoxError, LogChange, LogStorage, MemoryLog};
use quorate_testkit::{LogStorageTest, Random, check_log_storage, crash_point, judge_log_storage};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Bug {
    #[default]
    None,
    /// No bug: an insert into the open transaction may fail too.
    NoneWithPointAtEachEntry,
    CommitsEachChange,
    CommitsEvery1000Entries,
    SwallowsCommitError,
    /// A write is synced only by the next one.
    SyncsLate,
    SyncsOnlyEntries,
    /// The changes of a write are sorted by their kind.
    DeletesLast,
    DeleteIgnoresGroup,
    DeleteIncludesEnd,
    DeletesAtMost1000,
    KeyLacksGroup,
    GroupHas32Bits,
    GroupHas53Bits,
    IndexHas32Bits,
    SortsIndexesAsText,
    CutsEntriesAt1MiB,
    CutsEntriesAt16MiB,
    RefusesEntriesOver4MiB,
    TrimsZeroes,
    CutsValuesAt64KiB,
    KeepsFirstValue,
    NeverDeletesValues,
    DeletesValuesByPrefix,
    ListsAtMost1000Values,
    IgnoresByteLimit,
    StopsBeforeByteLimit,
    ReadsPastByteLimit,
    ReadIncludesEnd,
    ReadsIntoNextGroup,
}

#[derive(Clone, Default)]
struct Tables {
    rows: BTreeMap<(u64, u64), Arc<Vec<u8>>>,
    values: BTreeMap<String, Vec<u8>>,
}

/// A log in a database, with one bug.
#[derive(Default)]
struct Database {
    bug: Bug,
    cache: Tables,
    disk: Tables,
}

impl Database {
    fn key(&self, group: u64, index: u64) -> (u64, u64) {
        let bits = |bug, mask: u64| if self.bug == bug { mask } else { u64::MAX };
        let group = group & bits(Bug::GroupHas32Bits, 0xffff_ffff);
        let group =
            if self.bug == Bug::GroupHas53Bits && group > 1 << 53 { group | 1 } else { group };
        (group, index & bits(Bug::IndexHas32Bits, 0xffff_ffff))
    }

    fn commit(&mut self) -> Result<(), BoxError> {
        crash_point()?;
        self.disk = self.cache.clone();
        Ok(())
    }

    fn insert(&mut self, group: u64, index: u64, mut entry: Vec<u8>) -> Result<(), BoxError> {
        let is = |bug| self.bug == bug;
        if is(Bug::CutsEntriesAt1MiB) || is(Bug::CutsEntriesAt16MiB) {
            entry.truncate(if is(Bug::CutsEntriesAt1MiB) { 1 << 20 } else { 16 << 20 });
        } else if is(Bug::RefusesEntriesOver4MiB) && entry.len() > 4 << 20 {
            return Err("the packet is too large".into());
        } else if is(Bug::TrimsZeroes) {
            while entry.pop_if(|byte| *byte == 0).is_some() {}
        } else if is(Bug::KeyLacksGroup) {
            self.cache.rows.retain(|key, _| key.1 != index);
        } else if is(Bug::NoneWithPointAtEachEntry) && entry.len() < 1 << 20 {
            crash_point()?;
        } else if is(Bug::CommitsEvery1000Entries) && self.cache.rows.len() % 1000 == 999 {
            self.commit()?;
        }
        self.cache.rows.insert(self.key(group, index), entry.into());
        Ok(())
    }

    fn delete(&mut self, group: u64, Range { start, mut end }: Range<u64>) {
        end += u64::from(self.bug == Bug::DeleteIncludesEnd);
        if self.bug == Bug::DeletesAtMost1000 {
            end = end.min(start + 1000);
        }
        let keys = self.key(group, start)..self.key(group, end);
        let any_group = self.bug == Bug::DeleteIgnoresGroup;
        self.cache
            .rows
            .retain(|key, _| !keys.contains(&if any_group { (group, key.1) } else { *key }));
    }

    fn set(&mut self, name: String, value: Option<Vec<u8>>) {
        let bug = self.bug;
        let values = &mut self.cache.values;
        match value {
            Some(_) if bug == Bug::KeepsFirstValue && values.contains_key(&name) => {}
            Some(mut value) => {
                value.truncate(if bug == Bug::CutsValuesAt64KiB { 0xffff } else { usize::MAX });
                values.insert(name, value);
            }
            None if bug == Bug::NeverDeletesValues => {}
            None if bug == Bug::DeletesValuesByPrefix => {
                values.retain(|it, _| !it.starts_with(&name));
            }
            None => drop(values.remove(&name)),
        }
    }
}

impl LogStorage for Database {
    fn write(&mut self, mut changes: Vec<LogChange>) -> Result<(), BoxError> {
        let bug = self.bug;
        if bug == Bug::SyncsLate {
            self.disk = self.cache.clone();
        } else if bug == Bug::DeletesLast {
            changes.sort_by_key(|change| matches!(change, LogChange::Delete { .. }));
        }
        let appends = changes.iter().any(|change| matches!(change, LogChange::Append { .. }));
        for change in changes {
            match change {
                LogChange::Append { group, first, entries } => {
                    for (index, entry) in (first..).zip(entries) {
                        self.insert(group, index, entry)?;
                    }
                }
                LogChange::Delete { group, indexes } => self.delete(group, indexes),
                LogChange::Set { name, value } => self.set(name, value),
            }
            if bug == Bug::CommitsEachChange {
                self.commit()?;
            }
        }
        if bug == Bug::SyncsLate || (bug == Bug::SyncsOnlyEntries && !appends) {
            return Ok(());
        }
        self.commit().or_else(|it| if bug == Bug::SwallowsCommitError { Ok(()) } else { Err(it) })
    }

    fn read(&mut self, group: u64, at: Range<u64>, most: usize) -> Result<Vec<Vec<u8>>, BoxError> {
        let bug = self.bug;
        let first = self.key(group, at.start);
        let end = self.key(group, at.end + u64::from(bug == Bug::ReadIncludesEnd));
        let is_before_end = |key: &(u64, u64)| {
            if bug == Bug::ReadsIntoNextGroup { key.1 < end.1 } else { *key < end }
        };
        let rows = self.cache.rows.range(first..);
        let mut rows: Vec<_> = rows.take_while(|row| is_before_end(row.0)).collect();
        if bug == Bug::SortsIndexesAsText {
            rows.sort_by_key(|row| row.0.1.to_string());
        }
        let mut bytes = 0;
        let fits = |entry: &Vec<u8>| {
            let before = bytes;
            bytes += entry.len();
            if bug == Bug::StopsBeforeByteLimit {
                return bytes <= most;
            }
            before < most
                || bug == Bug::IgnoresByteLimit
                || (bug == Bug::ReadsPastByteLimit && before == most)
        };
        Ok(rows.into_iter().map(|row| Vec::clone(row.1)).take_while(fits).collect())
    }

    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
        let most = if self.bug == Bug::ListsAtMost1000Values { 1000 } else { usize::MAX };
        Ok(self.cache.values.clone().into_iter().take(most).collect())
    }
}

impl LogStorageTest for Bug {
    type Storage = Database;

    fn storage(&self) -> Database {
        Database { bug: *self, ..Database::default() }
    }

    fn after_crash(&self, crashed: Database, _: &mut Random) -> Database {
        Database { cache: crashed.disk.clone(), ..crashed }
    }
}

struct InMemory;

impl LogStorageTest for InMemory {
    type Storage = MemoryLog;

    fn storage(&self) -> MemoryLog {
        MemoryLog::default()
    }

    fn after_crash(&self, crashed: MemoryLog, _: &mut Random) -> MemoryLog {
        crashed
    }
}

#[test]
fn correct_log_storages_pass() {
    check_log_storage(0..5, &InMemory);
    check_log_storage(0..5, &Bug::None);
    check_log_storage(0..1, &Bug::NoneWithPointAtEachEntry);
}

#[test]
fn planted_bugs_of_log_storages_are_found() {
    let torn = "neither the old content nor the new";
    let extra = "is there, and should not be";
    let mut wrong = Vec::new();
    for (bug, evidence) in [
        (Bug::CommitsEachChange, torn),
        (Bug::CommitsEvery1000Entries, torn),
        (Bug::SwallowsCommitError, "returns `Ok` after its commit failed"),
        (Bug::SyncsLate, "not durable"),
        (Bug::SyncsOnlyEntries, "not durable"),
        (Bug::DeletesLast, "a write is wrong"),
        (Bug::DeleteIgnoresGroup, "is missing"),
        (Bug::DeleteIncludesEnd, "is missing"),
        (Bug::DeletesAtMost1000, extra),
        (Bug::KeyLacksGroup, "is missing"),
        (Bug::GroupHas32Bits, extra),
        (Bug::GroupHas53Bits, extra),
        (Bug::IndexHas32Bits, "is wrong"),
        (Bug::SortsIndexesAsText, "the order is wrong"),
        (Bug::CutsEntriesAt1MiB, "is cut to 1048576 of its"),
        (Bug::CutsEntriesAt16MiB, "is cut to 16777216 of its"),
        (Bug::RefusesEntriesOver4MiB, "a valid write fails: the packet is too large"),
        (Bug::TrimsZeroes, "is cut to"),
        (Bug::CutsValuesAt64KiB, "is cut to 65535 of its"),
        (Bug::KeepsFirstValue, "has other bytes than were last written"),
        (Bug::NeverDeletesValues, extra),
        (Bug::DeletesValuesByPrefix, "\" is missing"),
        (Bug::ListsAtMost1000Values, "\" is missing"),
        (Bug::IgnoresByteLimit, "a read is wrong"),
        (Bug::StopsBeforeByteLimit, "a read is wrong"),
        (Bug::ReadsPastByteLimit, "a read is wrong"),
        (Bug::ReadIncludesEnd, "a read is wrong"),
        (Bug::ReadsIntoNextGroup, extra),
    ] {
        let found = judge_log_storage(0..5, &bug).err().map(|failure| failure.evidence);
        if !found.as_ref().is_some_and(|found| found.contains(evidence)) {
            wrong.push((bug, found));
        }
    }
    assert_eq!(wrong, []);
}
