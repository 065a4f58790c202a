//! Deleting a range, however large, while everybody waits: one pass over the index, and nothing allocated for a key.

use std::ops::ControlFlow;

use prost::encoding::{decode_varint, encode_varint};
use quorate_engine::{Batch, View};

use crate::{
    Error,
    index::{self, IndexRange},
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, Rev},
};

/// How the field `key` of a `KeyValue` begins: number 1, with a length.
const KEY_FIELD: u8 = 0x0a;

/// Deletions of one revision, as they are written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Deletions {
    pub(crate) writes: Batch,
    count: usize,
}

impl Deletions {
    /// Those of all keys in `range` that are alive, in key order, as the changes from `first` on.
    pub(crate) fn of(view: &dyn View, range: &IndexRange, first: Rev) -> Result<Self, Error> {
        let (mut all, mut rev) = (Self::default(), first);
        let (mut pair, mut index_key, mut value) = (Vec::new(), Vec::new(), Vec::new());
        // A batch with one table finds it sooner, and this is done for every key.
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

    /// How many keys are deleted.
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
