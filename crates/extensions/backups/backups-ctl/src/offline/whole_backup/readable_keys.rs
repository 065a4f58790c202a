//! The last resort for a state with damaged values: the current keys that can still be read.
//!
//! The index says which version of each key is current. So a key whose value is damaged is left
//! out, and neither an older version nor a deleted key comes back. The history is not kept.

use std::ops::{Bound, ControlFlow};

use anyhow::Result;
use bytes::Bytes;
use prost::Message;
use quorate_engine::{Batch, Direction, Durability, Engine};
use quorate_etcd_kv::{
    INSERT_ONLY_TABLES, ReadError, Reader, Store, TABLES,
    transfer::{Bucket, Loader},
};
use quorate_etcd_proto::etcdserverpb::RangeRequest;

/// The keys that are listed at a time.
const PAGE_KEYS: i64 = 10_000;

/// Copies the readable keys of `state` into the empty engine `scratch`. Also returns the others.
///
/// # Errors
/// The damage is not in values alone; those of the disk.
pub(super) fn copy(state: &Reader, mut scratch: Box<dyn Engine>) -> Result<(Store, Vec<Bytes>)> {
    // Users, leases and settings: all but the history and its index.
    let mut batch = Batch::new();
    for table in TABLES.into_iter().filter(|table| !INSERT_ONLY_TABLES.contains(table)) {
        let all = (Bound::Unbounded, Bound::Unbounded);
        state.view().scan(table, all, Direction::Forward, &mut |key, value| {
            batch.put(table, key, value);
            ControlFlow::Continue(())
        })?;
    }
    scratch.commit(batch, Durability::Relaxed)?;

    let mut loader = Loader::open(scratch)?;
    let mut lost = Vec::new();
    let mut copied = 0_u64;
    let mut page = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        keys_only: true,
        limit: PAGE_KEYS,
        ..RangeRequest::default()
    };
    loop {
        let listed = state.range(&page)?.kvs;
        let Some(last) = listed.last() else { break };
        page.key = [&last.key[..], &[0]].concat().into();
        for key in listed.into_iter().map(|pair| pair.key) {
            match state.range(&RangeRequest { key: key.clone(), ..RangeRequest::default() }) {
                Ok(found) => {
                    for pair in found.kvs {
                        // Any sub-revision will do that no other key of the revision has.
                        let main = pair.mod_revision.to_be_bytes();
                        let row = [&main[..], b"_", &copied.to_be_bytes()].concat();
                        loader.put(Bucket::Key, &row, &pair.encode_to_vec())?;
                        copied += 1;
                    }
                }
                Err(ReadError::Store(error)) if error.is_damage() => lost.push(key),
                Err(error) => return Err(error.into()),
            }
        }
    }
    loader.compact(state.revision());
    Ok((loader.finish(state.applied())?, lost))
}
