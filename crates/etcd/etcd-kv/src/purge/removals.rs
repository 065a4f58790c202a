//! The versions that one step removes. Their sizes come from the index.

use quorate_engine::{Batch, Table, View};

use crate::{
    Budget, Error,
    mvcc::index,
    schema::{self, IDX, KeyMeta, REV},
};

/// The cost of writing the two tombstones of a version, in steps of a [`Budget`].
pub(super) const REMOVAL_STEPS: usize = 8;

#[derive(Default)]
pub(crate) struct Removals(Vec<Removal>);

struct Removal {
    index_key: Vec<u8>,
    meta: KeyMeta,
    /// The sizes of its rows in `idx` and `rev`, with their keys.
    row_bytes: [usize; 2],
}

impl Removals {
    /// Adds the version with this entry of the index. Its value is charged although it is not read
    /// here, because some engines read what they remove.
    pub(super) fn add(
        &mut self,
        view: &dyn View,
        index_key: &[u8],
        entry: &[u8],
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let (prefix, main) = schema::parse_index_key(index_key)?;
        let meta = index::decode(prefix, main, entry)?;
        let pair_bytes = match meta.pair_bytes {
            // A deletion's pair has one field, the key.
            _ if meta.tombstone => {
                let key_bytes = schema::user_key(prefix)?.len();
                1 + prost::length_delimiter_len(key_bytes) + key_bytes
            }
            0 => view.get(REV, &meta.rev_key())?.map_or(0, |pair| pair.len()),
            known => known,
        };
        budget.spend_steps(REMOVAL_STEPS);
        budget.spend_bytes(pair_bytes);
        let row_bytes = [index_key.len() + entry.len(), meta.rev_key().len() + pair_bytes];
        self.0.push(Removal { index_key: index_key.to_vec(), meta, row_bytes });
        Ok(())
    }

    /// Writes them to `batch`. Returns their number, and the bytes that each table loses.
    pub(crate) fn write(self, batch: &mut Batch) -> (usize, [(Table, u64); 2]) {
        let Self(mut all) = self;
        all.sort_unstable_by(|one, other| one.index_key.cmp(&other.index_key));
        // The walk finds a deletion twice: as a change, and as the version before the next put.
        all.dedup_by_key(|removal| removal.meta.rev);
        let mut index_bytes = 0;
        let mut history_bytes = 0;
        for Removal { index_key, row_bytes: [entry, pair], .. } in &all {
            batch.delete(IDX, index_key);
            index_bytes += *entry as u64;
            history_bytes += *pair as u64;
        }
        all.sort_unstable_by_key(|removal| removal.meta.rev);
        for removal in &all {
            batch.delete(REV, removal.meta.rev_key());
        }
        (all.len(), [(IDX, index_bytes), (REV, history_bytes)])
    }
}
