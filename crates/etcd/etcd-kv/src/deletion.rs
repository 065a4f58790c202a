//! Range deletion. It blocks the apply thread however large the range is, so it makes one pass over
//! the index and allocates nothing per key.

use std::ops::ControlFlow;

use prost::encoding::{decode_varint, encode_varint};
use quorate_engine::{Batch, View};

use crate::{
    Error,
    index::{self, IndexRange},
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, Rev},
};

/// The protobuf tag of the `key` field of a `KeyValue`: number 1, length-delimited.
const KEY_FIELD: u8 = 0x0a;

/// Deletions of one revision, as they are written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deletions {
    pub(crate) writes: Batch,
    count: usize,
}

impl Deletions {
    /// Deletes all live keys in `range`, in key order, numbering the changes from `first`.
    pub(crate) fn of(view: &dyn View, range: &IndexRange, first: Rev) -> Result<Self, Error> {
        let (mut all, mut rev) = (Self::default(), first);
        let (mut pair, mut index_key, mut value) = (Vec::new(), Vec::new(), Vec::new());
        // A batch with one table finds that table faster, and this runs for every key.
        let (mut entries, mut attachments) = (Batch::new(), Batch::new());
        index::scan(view, range, i64::MAX, &mut |found| {
            let (key, lease) = (schema::user_key(found.prefix)?, found.meta()?.lease);
            if lease != 0 {
                attachments.delete(LEASE_KEY, schema::attachment_key(lease, &key));
            }
            pair.clear();
            pair.push(KEY_FIELD);
            encode_varint(key.len() as u64, &mut pair);
            pair.extend_from_slice(&key);
            all.writes.put(REV, schema::rev_key(rev, true), &pair);

            found.prefix.clone_into(&mut index_key);
            index_key = schema::index_key(std::mem::take(&mut index_key), rev.main);
            value.clear();
            KeyMeta::deletion(rev).encode_into(&mut value);
            entries.put(IDX, &index_key, &value);
            (all.count, rev.sub) = (all.count + 1, rev.sub.saturating_add(1));
            Ok(ControlFlow::Continue(()))
        })?;
        all.writes.append(entries);
        all.writes.append(attachments);
        Ok(all)
    }

    /// The number of deleted keys.
    pub fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.writes(REV).filter_map(|(_, pair)| {
            let mut key = pair?.strip_prefix(&[KEY_FIELD])?;
            decode_varint(&mut key).ok()?;
            Some(key)
        })
    }

    pub(crate) fn append(&mut self, later: Self) {
        self.writes.append(later.writes);
        self.count += later.count;
    }
}
