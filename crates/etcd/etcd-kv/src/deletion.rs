//! Deletion of many keys. Later commands wait for it however many there are, so it makes one pass
//! over the index and allocates nothing per key. The pass goes in slices, which bound its memory.

use std::ops::ControlFlow;

use prost::encoding::{decode_varint, encode_varint};
use quorate_engine::{Batch, View};

use crate::{
    Budget, Error,
    index::{Pause, Scan},
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, Rev},
};

/// The protobuf tag of the `key` field of a `KeyValue`: number 1, length-delimited.
const KEY_FIELD: u8 = 0x0a;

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

/// Deletes the next live keys of `scan` until the writes have about `bytes`. `number` gives each
/// key its revision. Returns the writes, and whether the range has ended.
pub(crate) fn next_slice(
    view: &dyn View,
    scan: &mut Scan,
    mut bytes: usize,
    mut number: impl FnMut(&[u8]) -> Rev,
) -> Result<(Batch, bool), Error> {
    let (mut pair, mut index_key, mut value) = (Vec::new(), Vec::new(), Vec::new());
    // A batch with one table finds that table faster, and this runs for every key.
    let (mut writes, mut entries, mut attachments) = (Batch::new(), Batch::new(), Batch::new());
    let pause = scan.advance(view, &mut Budget::unlimited(), &mut |found, _| {
        let (key, lease) = (schema::user_key(found.prefix)?, found.meta()?.lease);
        let rev = number(&key);
        if lease != 0 {
            attachments.delete(LEASE_KEY, schema::attachment_key(lease, &key));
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
        KeyMeta::deletion(rev).encode_into(&mut value);
        entries.put(IDX, &index_key, &value);
        bytes = bytes.saturating_sub(rev_key.len() + pair.len() + index_key.len() + value.len());
        Ok(if bytes == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    writes.append(entries);
    writes.append(attachments);
    Ok((writes, pause == Pause::Ended))
}
