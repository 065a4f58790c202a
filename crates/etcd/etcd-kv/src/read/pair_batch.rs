//! Reads the values of a slice of a range together, so that the engine can merge and overlap the
//! reads.

use prost::Message;
use quorate_etcd_proto::mvccpb::KeyValue;

use crate::{
    Budget, Error,
    mvcc::read_view::{ReadView, stored_pair},
    schema::{KeyMeta, REV, Rev, RevKey},
};

/// The pairs of a list that are still to be read, with their positions in it.
#[derive(Default)]
pub(crate) struct PairBatch(Vec<(Rev, RevKey, usize)>);

impl PairBatch {
    /// Appends a placeholder for the pair of `meta` to `kvs`. Returns the pair's encoded size.
    pub(crate) fn push(
        &mut self,
        read_view: &ReadView<'_>,
        meta: KeyMeta,
        kvs: &mut Vec<KeyValue>,
        budget: &mut Budget,
    ) -> Result<usize, Error> {
        let (bytes, kv) = if meta.pair_bytes == 0 {
            // The budget needs the size now, and this entry does not record it.
            let kv = read_view.load(meta)?;
            (kv.encoded_len(), kv)
        } else {
            self.0.push((meta.rev, meta.rev_key(), kvs.len()));
            (meta.pair_bytes, KeyValue::default())
        };
        kvs.push(kv);
        budget.spend_lookup(bytes);
        Ok(bytes)
    }

    /// Replaces the placeholders in `kvs`.
    pub(crate) fn read(self, read_view: &ReadView<'_>, kvs: &mut [KeyValue]) -> Result<(), Error> {
        let Self(mut wanted) = self;
        let mut fill = |(_, key, position): &(Rev, RevKey, usize), value| {
            *kvs.get_mut(*position).expect("a placeholder was pushed") = stored_pair(key, value)?;
            Ok(())
        };
        if wanted.len() < 2 {
            return wanted.iter().try_for_each(|one| fill(one, read_view.view.get(REV, &one.1)?));
        }
        // Their keys are in the same order, and slower to compare.
        wanted.sort_unstable_by_key(|(rev, ..)| *rev);
        let keys: Vec<&[u8]> = wanted.iter().map(|(_, key, _)| &**key).collect();
        let values = read_view.view.get_sorted(REV, &keys)?;
        wanted.iter().zip(values).try_for_each(|(one, value)| fill(one, value))
    }
}
