//! Names the keys that the next entries or watch events will look up, so that the engine can
//! overlap their reads from the disk. No result depends on it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_engine::View;
use quorate_etcd_proto::mvccpb::KeyValue;

use crate::{
    Committed, Predecessor,
    mvcc::{history, read_view::ReadView},
    schema::{self, IDX, REV},
};

/// The entries whose keys are named at once.
pub(crate) const PREFETCHED_ENTRIES: usize = 64;
/// A shorter command has too few keys to be worth parsing, if it is applied alone.
const LONE_COMMAND_BYTES: usize = 1 << 10;
/// The most keys that are named at once.
const PREFETCHED_KEYS_MAX: usize = 512;

/// Names the keys of `entries`. They are parsed only as far as the engine asks.
pub(crate) fn index_of(view: &dyn View, entries: &[Committed<'_>]) {
    if let [only] = entries
        && only.command.is_none_or(|command| command.len() < LONE_COMMAND_BYTES)
    {
        return;
    }
    let keys = entries.iter().filter_map(|entry| entry.command).flat_map(written_keys);
    let newest = |key| schema::index_key(schema::index_prefix(key), i64::MAX);
    // The first is read next in any case.
    view.prefetch(IDX, &mut keys.skip(1).take(PREFETCHED_KEYS_MAX).map(newest));
}

/// Names the index entries that tell which values these changes have replaced, unless the cache
/// does.
pub(crate) fn places_before(
    read_view: &ReadView<'_>,
    changes: &mut dyn Iterator<Item = &KeyValue>,
) {
    let unknown = changes.filter(|kv| !read_view.is_resident(&kv.key, kv.mod_revision - 1));
    let entry =
        |kv: &KeyValue| schema::index_key(schema::index_prefix(&kv.key), kv.mod_revision - 1);
    read_view.view.prefetch(IDX, &mut unknown.map(entry));
}

/// Names the values that these changes have replaced.
pub(crate) fn values_before(
    read_view: &ReadView<'_>,
    changes: &mut dyn Iterator<Item = (&KeyValue, Option<Predecessor>)>,
) {
    // The read that follows reports an error.
    let before = |(kv, place): (&KeyValue, Option<Predecessor>)| {
        let revision = Some(kv.mod_revision - 1).filter(|it| *it >= read_view.compact_revision)?;
        place.map(history::predecessor_row).or_else(|| read_view.row_of(&kv.key, revision).ok()?)
    };
    read_view.view.prefetch(REV, &mut changes.filter_map(before).map(|key| key.to_vec()));
}

/// The keys of an encoded put or deletion, or of those in a transaction's first branch.
fn written_keys(command: &[u8]) -> impl Iterator<Item = &[u8]> {
    let record = command.get(1..).unwrap_or_default();
    let operations = fields(record, &[6]).flat_map(|txn| fields(txn, &[2]));
    let writes = fields(record, &[4, 5]).chain(operations.flat_map(|it| fields(it, &[2, 3])));
    writes.filter_map(|write| fields(write, &[1]).next())
}

/// The length-delimited fields of a message with one of these numbers, up to the first malformed.
fn fields<'a>(mut input: &'a [u8], tags: &'static [u32]) -> impl Iterator<Item = &'a [u8]> {
    std::iter::from_fn(move || {
        while !input.is_empty() {
            let (tag, wire_type) = decode_key(&mut input).ok()?;
            if wire_type == WireType::LengthDelimited && tags.contains(&tag) {
                let length = decode_varint(&mut input).ok()?.try_into().ok()?;
                return input.split_off(..length);
            }
            skip_field(wire_type, tag, &mut input, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

    use super::*;
    use crate::Command;

    #[test]
    fn keys_are_found_without_decoding_the_command() {
        let put = pb::PutRequest { key: "p".into(), value: "v".into(), ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "d".into(), ..Default::default() };
        let both = [Request::RequestPut(put.clone()), Request::RequestDeleteRange(delete.clone())];
        let success = both.map(|it| pb::RequestOp { request: Some(it) }).to_vec();
        let txn = Command::Txn(pb::TxnRequest { success, ..Default::default() });
        for (command, keys) in
            [(Command::Put(put), "p"), (Command::DeleteRange(delete), "d"), (txn, "pd")]
        {
            let bytes = command.encode();
            assert_eq!(written_keys(&bytes).collect::<Vec<_>>().concat(), keys.as_bytes());
            assert!((0..bytes.len()).all(|cut| written_keys(&bytes[..cut]).count() == 0));
        }
    }
}
