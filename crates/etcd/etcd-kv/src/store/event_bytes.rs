//! The memory of the keys and values in events.
//!
//! A command that is decoded in place consists of slices of its log entry, and that may be a slice
//! of a peer's whole message. Watches keep thousands of events and count only their own bytes, so
//! an event keeps such a slice only if it is large.

use bytes::{Bytes, BytesMut};

/// Keys and values up to this size are packed together.
const PACKED_BYTES_MAX: usize = 1 << 10;
/// The size of a chunk of packed keys and values. It is small, since a stalled watch may keep one
/// event of each chunk, and is charged only for that.
const CHUNK_BYTES: usize = 4 << 10;
/// A value of this size is not copied, if it is most of its command. It may keep a message of 1 MiB
/// alive, so the events keep at most 16 times what they count.
const SHARED_BYTES_MIN: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct EventBytes {
    /// The unused rest of the current chunk.
    chunk: BytesMut,
    /// The size of the current command, if it was decoded in place.
    pub(crate) shared_command_bytes: Option<usize>,
}

impl EventBytes {
    /// The same bytes of the current command, in memory that an event may keep.
    pub(crate) fn keep(&mut self, bytes: Bytes) -> Bytes {
        let Some(command_bytes) = self.shared_command_bytes else { return bytes };
        if bytes.len() >= SHARED_BYTES_MIN && bytes.len() >= command_bytes / 2 {
            return bytes;
        }
        if bytes.is_empty() || bytes.len() > PACKED_BYTES_MAX {
            return Bytes::copy_from_slice(&bytes);
        }
        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(&bytes);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_proto::etcdserverpb::{
        Compare, PutRequest, RequestOp, TxnRequest,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    };

    use super::*;
    use crate::{AccountRecords, Command, Committed, EntrySource, Store};

    /// Otherwise each kept event could pin a chunk that is full of bytes that nothing counts.
    #[test]
    fn write_that_does_not_happen_takes_no_room_in_a_chunk() {
        let put =
            |lease| PutRequest { key: "k".into(), value: "v".into(), lease, ..<_>::default() };
        let failed_swap = TxnRequest {
            compare: vec![Compare {
                target: CompareTarget::Mod.into(),
                key: "k".into(),
                target_union: Some(TargetUnion::ModRevision(99)),
                ..<_>::default()
            }],
            success: vec![RequestOp { request: Some(Request::RequestPut(put(0))) }],
            failure: Vec::new(),
        };
        let written = Command::Put(put(0));
        let refused = Command::Put(put(7));
        let commands =
            [&written, &Command::Txn(failed_swap), &refused, &written].map(Command::encode);
        let run: Vec<_> = (1..)
            .zip(&commands)
            .map(|(index, it)| Committed { index, term: 1, command: Some(it), reply_bytes_max: 0 })
            .collect();
        let sources =
            commands.each_ref().map(|it| EntrySource { buffer: Some(it), is_foreign: true });
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let account = |_, _: &_| Ok(AccountRecords::default());
        let output = store.apply_accounted(&run, &sources, Durability::Relaxed, account).unwrap();
        let key = |nth: usize| output.revisions[nth].events[0].kv.as_ref().unwrap().key.as_ptr();
        assert_eq!(key(1).addr() - key(0).addr(), "kv".len());
    }

    #[test]
    fn only_a_large_part_of_a_command_keeps_its_entry_alive() {
        let entry = Bytes::from(vec![7; 100_000]);
        let mut events = EventBytes { shared_command_bytes: Some(entry.len()), ..<_>::default() };
        for (length, is_shared) in [(0, false), (9, false), (20_000, false), (70_000, true)] {
            let kept = events.keep(entry.slice(..length));
            assert_eq!((kept.len(), entry.is_unique()), (length, !is_shared));
        }
    }
}
