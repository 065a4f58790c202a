//! Deletion of many keys. Later commands wait for it however many there are, so it makes one pass
//! over the index and reads no value. The pass goes in slices, which bound its memory.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use quorate_engine::{Batch, View};

use crate::{
    Budget, Error,
    mvcc::index::{IndexRange, Pause, Scan},
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, Rev},
};

/// The protobuf tag of the `key` field of a `KeyValue`: number 1, length-delimited.
const KEY_FIELD: u8 = 0x0a;
/// A scan for a lease's keys gives up after this many steps without finding one.
const GAP_STEPS_MAX: usize = 24;
/// Starting a scan costs about this many lookups.
const SCAN_LOOKUPS: usize = 4;

/// Keys that one revision deletes, in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deletions {
    /// Each behind its length.
    keys: Vec<u8>,
    count: usize,
    lacks_keys: bool,
}

impl Deletions {
    /// The number of deleted keys.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether some keys were only counted, since there was no room for them.
    pub(crate) fn lacks_keys(&self) -> bool {
        self.lacks_keys
    }

    /// The keys, unless they were only counted.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.keys[..];
        std::iter::from_fn(move || {
            let length = decode_varint(&mut rest).ok()?.try_into().ok()?;
            rest.split_off(..length)
        })
    }

    /// Counts `key`, and keeps it if it fits into the bytes of `room`.
    pub(crate) fn push(&mut self, key: &[u8], room: &mut usize) {
        self.count += 1;
        if let Some(left) = room.checked_sub(key.len()).filter(|_| !self.lacks_keys) {
            *room = left;
            encode_varint(key.len() as u64, &mut self.keys);
            self.keys.extend_from_slice(key);
        } else {
            (self.keys, self.lacks_keys) = (Vec::new(), true);
        }
    }

    pub(crate) fn append(&mut self, mut later: Self) {
        self.keys.append(&mut later.keys);
        self.count += later.count;
        self.lacks_keys |= later.lacks_keys;
    }
}

/// Deletes the next live keys of `scan` until the writes have about `bytes`. `number` sees each
/// key with its live version, and gives it its revision. Returns the writes, and whether the range
/// has ended.
pub(crate) fn next_slice(
    view: &dyn View,
    scan: &mut Scan,
    mut bytes: usize,
    author: &[u8],
    mut number: impl FnMut(&[u8], &KeyMeta) -> Result<Rev, Error>,
) -> Result<(Batch, bool), Error> {
    let mut pair = Vec::new();
    let mut index_key = Vec::new();
    let mut value = Vec::new();
    // A batch with one table finds that table faster, and this runs for every key.
    let mut writes = Batch::new();
    let mut entries = Batch::new();
    let mut attachments = Batch::new();
    let pause = scan.advance(view, None, &mut Budget::unlimited(), &mut |found, _| {
        let key = schema::user_key(found.prefix)?;
        let old = found.meta()?;
        let rev = number(&key, &old)?;
        if old.lease != 0 {
            attachments.delete(LEASE_KEY, schema::attachment_key(old.lease, &key));
        }
        pair.clear();
        pair.push(KEY_FIELD);
        encode_varint(key.len() as u64, &mut pair);
        pair.extend_from_slice(&key);
        let rev_key = schema::rev_key(rev, true);
        writes.put(REV, &rev_key, &pair);

        found.prefix.clone_into(&mut index_key);
        index_key = schema::index_key(std::mem::take(&mut index_key), rev.main);
        value.clear();
        KeyMeta::deletion(rev).encode_into(author, &mut value);
        entries.put(IDX, &index_key, &value);
        bytes = bytes.saturating_sub(rev_key.len() + pair.len() + index_key.len() + value.len());
        Ok(if bytes == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    writes.append(entries);
    writes.append(attachments);
    Ok((writes, pause == Pause::Ended))
}

/// The live version of each of `keys`, which ascend. Keys that lie close together in the index are
/// found by a scan, and the others by `look_up`.
pub(crate) fn live_versions(
    view: &dyn View,
    keys: &[Bytes],
    mut look_up: impl FnMut(&[u8]) -> Result<Option<KeyMeta>, Error>,
) -> Result<Vec<Option<KeyMeta>>, Error> {
    let mut versions = Vec::with_capacity(keys.len());
    let mut lookups = SCAN_LOOKUPS;
    while versions.len() < keys.len() {
        for key in keys.iter().skip(versions.len()).take(lookups) {
            versions.push(look_up(key)?);
        }
        let before = versions.len();
        scan_close_keys(view, keys, &mut versions)?;
        // Among scattered keys, scans become ever rarer.
        lookups = if versions.len() - before < SCAN_LOOKUPS { 2 * lookups } else { 1 };
    }
    Ok(versions)
}

/// Appends the versions of the next `keys`, up to the first wide gap between them.
fn scan_close_keys(
    view: &dyn View,
    keys: &[Bytes],
    versions: &mut Vec<Option<KeyMeta>>,
) -> Result<(), Error> {
    let Some((first, last)) = keys.get(versions.len()).zip(keys.last()) else { return Ok(()) };
    let high = Some(schema::behind(schema::index_prefix(last)));
    let mut scan = Scan::new(&IndexRange { low: schema::index_prefix(first), high }, i64::MAX);
    scan.advance(view, None, &mut Budget::new(GAP_STEPS_MAX), &mut |found, budget| {
        let live = schema::user_key(found.prefix)?;
        while let Some(key) = keys.get(versions.len()).filter(|key| key[..] <= live[..]) {
            versions.push((key[..] == live[..]).then(|| found.meta()).transpose()?);
            *budget = Budget::new(GAP_STEPS_MAX);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Engine, MemoryEngine, Staged};

    use super::*;
    use crate::mvcc::index;

    #[test]
    fn close_keys_of_a_lease_are_found_without_lookups() {
        let key = |number: u16| Bytes::copy_from_slice(&number.to_be_bytes());
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        // Some keys are missing, some are deleted, and some have many versions.
        for number in (0..3_000).filter(|number| number % 11 != 0) {
            for main in 1..=if number % 5 == 0 { 12 } else { 1 } {
                let deletion = KeyMeta::deletion(Rev { main, sub: number.into() });
                let meta = KeyMeta { tombstone: number % 7 == 0, ..deletion };
                let entry = schema::index_key(schema::index_prefix(&key(number)), main);
                view.put(IDX, entry, meta.encode());
            }
        }
        let live = |key: &[u8]| {
            index::newest(&view, key, i64::MAX).map(|meta| meta.filter(|meta| !meta.tombstone))
        };
        for (gap, lookups_max) in [(1, 10), (3, 10), (9, 334), (100, 30)] {
            let keys: Vec<_> = (0..3_000).step_by(gap).map(key).collect();
            let mut lookups = 0;
            let versions = live_versions(&view, &keys, |key| {
                lookups += 1;
                live(key)
            });
            let expected: Vec<_> = keys.iter().map(|key| live(key).unwrap()).collect();
            assert_eq!(versions.unwrap(), expected);
            assert!(lookups <= lookups_max, "{lookups} lookups at a gap of {gap}");
        }
    }
}
