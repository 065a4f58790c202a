//! The net effect of increments, in memory, and its merge with a backup.

use std::{collections::BTreeMap, io::Write, iter::Peekable, mem::take, ops::Bound};

use bytes::Bytes;
use quorate_sorted::SharedSort;
use quorate_tikv_proto::{
    changes::{ChangeSection, ReplacedRange},
    keyspacepb::KeyspaceMeta,
};
use quorate_tikv_txn::memcomparable;

use super::increment::Item;
use crate::{
    BackupFileInfo, DataSpace, Error,
    error::Result,
    file::{FileReader, FileWriter},
    record::{BATCH_BYTES_MAX, Pair, RECORD_ITEMS_MAX, Record},
};

/// The memory of a key or a range beyond its bytes.
const ENTRY_OVERHEAD_BYTES: usize = 192;

/// A space and a region key.
type Key = (DataSpace, Bytes);
/// A value with its expiry; `None` for a deleted key.
type State = Option<(Bytes, u64)>;

#[derive(Default)]
pub(super) struct Overlay {
    keys: BTreeMap<Key, State>,
    /// The ranges in which the backup's keys are dropped, by their starts. An empty end is no bound.
    replaced: Vec<(Key, Bytes)>,
    keyspaces: BTreeMap<u32, KeyspaceMeta>,
    /// Those that were listed after the restore point. They count only if they are new.
    later_keyspaces: BTreeMap<u32, KeyspaceMeta>,
    /// An upper bound of its memory.
    pub(super) bytes: usize,
}

impl Overlay {
    /// Applies the versions up to `timestamp`, and the states if the increment `is_sealed` by then.
    pub(super) fn apply(&mut self, item: Item, timestamp: u64, is_sealed: bool) -> Result<()> {
        let ChangeSection { space, replaced, changes } = match item {
            Item::Section(section) => section,
            Item::Keyspace(keyspace) => {
                let known = if is_sealed { &mut self.keyspaces } else { &mut self.later_keyspaces };
                known.insert(keyspace.id, keyspace);
                return Ok(());
            }
        };
        let space = *DataSpace::ALL.get(space as usize).ok_or_else(|| invalid("space"))?;
        if let Some(range) = replaced.filter(|_| is_sealed) {
            self.replace(space, &range);
        }
        for change in changes {
            if if change.commit_ts == 0 { !is_sealed } else { change.commit_ts > timestamp } {
                continue;
            }
            // Copies, so that no frame stays in memory for one of its keys.
            let state = change.value.map(|it| (Bytes::copy_from_slice(&it), change.expiry_ms));
            self.bytes += state.as_ref().map_or(0, |(value, _)| value.len());
            match self.keys.insert((space, Bytes::copy_from_slice(&change.key)), state) {
                Some(old) => self.bytes -= old.map_or(0, |(value, _)| value.len()),
                None => self.bytes += change.key.len() + ENTRY_OVERHEAD_BYTES,
            }
        }
        Ok(())
    }

    fn replace(&mut self, space: DataSpace, ReplacedRange { start, end }: &ReplacedRange) {
        let start = (space, Bytes::copy_from_slice(start));
        let end = Bytes::copy_from_slice(end);
        let later = self.keys.range((Bound::Included(&start), Bound::Unbounded)).map(|it| it.0);
        let inside: Vec<_> =
            later.take_while(|key| ends_after(space, &end, key)).cloned().collect();
        for key in &inside {
            self.keys.remove(key);
        }
        self.bytes += start.1.len() + end.len() + ENTRY_OVERHEAD_BYTES;
        self.replaced.push((start, end));
    }

    /// Writes the backup `input` with these changes to `out`, as a backup at `timestamp`.
    pub(super) fn merge(
        self,
        mut input: FileReader<'_>,
        out: &mut dyn Write,
        timestamp: u64,
    ) -> Result<BackupFileInfo> {
        let Self { keys, mut replaced, keyspaces, later_keyspaces: mut all_keyspaces, .. } = self;
        replaced.shared_sort();
        let writer = FileWriter::begin(out, timestamp, input.info().contents.cluster_id)?;
        let mut output = Output { writer, space: DataSpace::Txn, pairs: Vec::new(), bytes: 0 };
        let mut keys = keys.into_iter().peekable();
        let mut replaced = replaced.iter().peekable();
        while let Some((record, _)) = input.next()? {
            match record {
                Record::Boundaries(_) => output.writer.push(&record)?,
                Record::Keyspace(keyspace) => _ = all_keyspaces.insert(keyspace.id, keyspace),
                Record::Pairs(space, pairs) => {
                    for pair in pairs {
                        let key = (space, region_key(space, &pair.key));
                        let mut is_changed = false;
                        while let Some((changed, state)) = keys.next_if(|(it, _)| *it <= key) {
                            is_changed = changed == key;
                            output.push_state(changed, state)?;
                        }
                        if !is_changed && !is_replaced(&mut replaced, &key) {
                            output.push(space, &pair)?;
                        }
                    }
                }
            }
        }
        keys.try_for_each(|(key, state)| output.push_state(key, state))?;
        output.flush()?;
        all_keyspaces.extend(keyspaces);
        for keyspace in all_keyspaces.into_values() {
            output.writer.push(&Record::Keyspace(keyspace))?;
        }
        output.writer.finish()
    }
}

/// Whether a range has `key`. Keys are asked for in ascending order.
fn is_replaced(ranges: &mut Peekable<std::slice::Iter<'_, (Key, Bytes)>>, key: &Key) -> bool {
    while ranges.next_if(|(start, end)| start <= key && !ends_after(start.0, end, key)).is_some() {}
    ranges.peek().is_some_and(|(start, _)| start <= key)
}

fn ends_after(space: DataSpace, end: &Bytes, key: &Key) -> bool {
    key.0 == space && (end.is_empty() || key.1 < *end)
}

fn is_encoded(space: DataSpace) -> bool {
    matches!(space, DataSpace::Txn | DataSpace::RawV2)
}

fn region_key(space: DataSpace, key: &Bytes) -> Bytes {
    if is_encoded(space) { memcomparable::encode(key).into() } else { key.clone() }
}

fn invalid(what: &str) -> Error {
    Error::Refused(format!("an increment of the regions has an invalid {what}"))
}

/// Gathers ascending pairs into records.
struct Output<'w> {
    writer: FileWriter<'w>,
    space: DataSpace,
    pairs: Vec<Pair>,
    bytes: u64,
}

impl Output<'_> {
    fn push_state(&mut self, (space, mut key): Key, state: State) -> Result<()> {
        let Some((value, expiry_ms)) = state else { return Ok(()) };
        if is_encoded(space) {
            key = memcomparable::decode(&key).ok_or_else(|| invalid("key"))?.into();
        }
        self.push(space, &Pair { key, value, expiry_ms })
    }

    fn push(&mut self, space: DataSpace, pair: &Pair) -> Result<()> {
        let bytes = (pair.key.len() + pair.value.len()) as u64;
        let is_full = self.bytes + bytes > BATCH_BYTES_MAX || self.pairs.len() == RECORD_ITEMS_MAX;
        if is_full || space != self.space {
            self.flush()?;
        }
        (self.space, self.bytes) = (space, self.bytes + bytes);
        // A copy, so that a record of sparse survivors does not hold all their frames.
        let key = Bytes::copy_from_slice(&pair.key);
        let value = Bytes::copy_from_slice(&pair.value);
        self.pairs.push(Pair { key, value, ..*pair });
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        let pairs = take(&mut self.pairs);
        if pairs.is_empty() { Ok(()) } else { self.writer.push(&Record::Pairs(self.space, pairs)) }
    }
}
