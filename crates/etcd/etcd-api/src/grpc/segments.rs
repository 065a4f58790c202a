//! Encodes etcd's replies into [`Segments`] without copying large values.
//!
//! A one-megabyte value sent to a thousand watches is one buffer that a thousand responses share.
//! Small fields are copied together, since a segment of their own costs more than a copy. The bytes
//! are exactly those of `prost`.

use std::any::Any;

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, skip_field},
};
use quorate_etcd_kv::{
    GetResponse, push_header, push_pair_head,
    watch::{EventPart, WatchMessage},
};
use quorate_etcd_proto::{
    etcdserverpb::{
        PutResponse, RangeResponse, RangeStreamResponse, SnapshotResponse, TxnResponse,
    },
    mvccpb::{Event, KeyValue},
};
use quorate_rpc::{
    admission::SHARED_BYTES_MIN,
    grpc::{PREFIX_BYTES, Segments, put_prefix},
};

use crate::admission::long_work::Pairs;

/// The approximate size of a range response without its pairs.
const RANGE_FRAME_BYTES: usize = 64;
/// The approximate size of an encoded pair without its key and value.
const PAIR_FRAME_BYTES: usize = 32;
/// Among this many pairs, sharing a value takes no allocation to speak of.
const LIST_PAIRS_MIN: usize = 4;
/// There it is cheaper than a copy from this size on.
const LISTED_BYTES_MIN: usize = 2 << 10;

impl Pairs for Segments {
    fn take(&mut self, kvs: &mut Vec<KeyValue>) {
        self.push_pairs(kvs);
        kvs.clear();
    }
}

/// The answer to a get, with its prefix. A large value is shared, as in any range.
pub(super) fn framed_get(answer: GetResponse) -> Segments {
    if answer.kv.as_ref().is_some_and(|kv| kv.value.len() >= SHARED_BYTES_MIN) {
        return framed(&RangeResponse::from(answer));
    }
    framed_by(answer.encoded_len(), |out| {
        answer.header.inspect(|header| push_header(header, out));
        answer.push_after_header(out);
    })
}

/// The answer to a put, with its prefix.
pub(super) fn framed_put(mut answer: PutResponse) -> Segments {
    framed_by(answer.encoded_len(), |out| {
        answer.header.take().inspect(|header| push_header(header, out));
        answer.encode_raw(out);
    })
}

/// The answer to a transaction, with its prefix.
pub(super) fn framed_txn(mut answer: TxnResponse) -> Segments {
    framed_by(answer.encoded_len(), |out| {
        answer.header.take().inspect(|header| push_header(header, out));
        answer.encode_raw(out);
    })
}

/// Any message, with its prefix.
pub(super) fn framed<M: Message + 'static>(message: &M) -> Segments {
    let mut framed = Segments::default();
    framed.push_framed(message);
    framed
}

/// A message of `length` bytes that `push` encodes, with its prefix.
fn framed_by(length: usize, push: impl FnOnce(&mut Vec<u8>)) -> Segments {
    let mut framed = Segments::default();
    framed.reserve(PREFIX_BYTES + length);
    framed.push_prefix(length);
    framed.push_with(push);
    framed
}

/// Appends etcd's messages.
pub(super) trait PushEtcd {
    /// Appends a message with its prefix.
    fn push_framed<M: Message + 'static>(&mut self, message: &M);

    /// Appends pairs as a range response encodes them.
    fn push_pairs(&mut self, kvs: &[KeyValue]);

    /// Turns the pairs that `push_pairs` gathered into a whole response with its prefix. `end` is
    /// the response without the pairs.
    fn into_range(self, end: &RangeResponse) -> Self;

    /// Puts prefix and header before what `push_pairs` gathered. Pairs of `more_bytes` follow.
    fn begin_range(&mut self, end: &RangeResponse, more_bytes: usize);

    /// Appends the fields that follow the last pair.
    fn end_range(&mut self, end: &RangeResponse);
}

impl PushEtcd for Segments {
    fn push_framed<M: Message + 'static>(&mut self, message: &M) {
        let length = message.encoded_len();
        let any: &dyn Any = message;
        if length < SHARED_BYTES_MIN {
            self.reserve(PREFIX_BYTES + length);
            self.push_prefix(length);
            return match any.downcast_ref::<WatchMessage>() {
                Some(watch) => self.push_with(|out| watch.push(out)),
                None => self.push_copied(message),
            };
        }
        self.push_prefix(length);
        if let Some(watch) = any.downcast_ref::<WatchMessage>() {
            push_watch(self, watch);
        } else if let Some(range) = any.downcast_ref::<RangeResponse>() {
            push_range(self, range);
        } else if let Some(RangeStreamResponse { range_response: Some(range) }) = any.downcast_ref()
        {
            self.push_nested(1, range.encoded_len());
            push_range(self, range);
        } else if let Some(piece) = any.downcast_ref::<SnapshotResponse>()
            && !piece.blob.is_empty()
        {
            push_snapshot(self, piece);
        } else {
            self.push_copied(message);
        }
    }

    fn push_pairs(&mut self, kvs: &[KeyValue]) {
        let is_list = kvs.len() >= LIST_PAIRS_MIN;
        let shared_bytes_min = if is_list { LISTED_BYTES_MIN } else { SHARED_BYTES_MIN };
        let is_shared = |kv: &KeyValue| kv.value.len() >= shared_bytes_min;
        let copied = |kv: &KeyValue| {
            PAIR_FRAME_BYTES + kv.key.len() + if is_shared(kv) { 0 } else { kv.value.len() }
        };
        let mut later_bytes = RANGE_FRAME_BYTES + kvs.iter().map(copied).sum::<usize>();
        for kv in kvs {
            later_bytes -= copied(kv);
            self.reserve_ahead(copied(kv), later_bytes);
            self.push_nested(2, kv.encoded_len());
            if is_shared(kv) {
                push_around_value(self, kv, Self::push_between);
            } else {
                // Without prost, which clones the key and the value to copy them.
                self.push_with(|out| quorate_etcd_kv::push_pair(kv, out));
            }
        }
    }

    fn into_range(mut self, end: &RangeResponse) -> Self {
        self.begin_range(end, 0);
        self.end_range(end);
        self
    }

    fn begin_range(&mut self, end: &RangeResponse, more_bytes: usize) {
        let head = RangeResponse { header: end.header, ..RangeResponse::default() };
        let mut front = [0; RANGE_FRAME_BYTES];
        let mut room = front.as_mut_slice();
        put_prefix(&mut room, end.encoded_len() + self.len() + more_bytes);
        // A header is four integers, which take 46 bytes at most.
        let _ = head.encode(&mut room);
        let len = RANGE_FRAME_BYTES - room.len();
        self.prepend(front.get(..len).unwrap_or_default());
    }

    fn end_range(&mut self, end: &RangeResponse) {
        self.push_copied(&RangeResponse { header: None, kvs: Vec::new(), ..*end });
    }
}

fn push_range(out: &mut Segments, range: &RangeResponse) {
    out.push_copied(&RangeResponse { header: range.header, ..RangeResponse::default() });
    out.push_pairs(&range.kvs);
    out.end_range(range);
}

fn push_snapshot(out: &mut Segments, piece: &SnapshotResponse) {
    let SnapshotResponse { header, remaining_bytes, ref blob, ref version } = *piece;
    out.push_copied(&SnapshotResponse { header, remaining_bytes, ..SnapshotResponse::default() });
    out.push_nested(3, blob.len());
    out.push_between(blob);
    out.push_copied(&SnapshotResponse { version: version.clone(), ..SnapshotResponse::default() });
}

fn push_watch(out: &mut Segments, watch: &WatchMessage) {
    let copied = |part: &EventPart| match part {
        EventPart::Encoded(encoded) if encoded.len() < SHARED_BYTES_MIN => encoded.len(),
        EventPart::Encoded(_) | EventPart::Large(_) => 0,
    };
    out.push_copied(&watch.response);
    let mut later_bytes: usize = watch.parts().iter().map(copied).sum();
    for part in watch.parts() {
        match part {
            EventPart::Encoded(encoded) if encoded.len() < SHARED_BYTES_MIN => {
                later_bytes -= encoded.len();
                out.reserve_ahead(encoded.len(), later_bytes);
                out.push_copied(&Fields(encoded));
            }
            EventPart::Encoded(encoded) => out.push_shared(encoded),
            EventPart::Large(event) => {
                out.push_nested(11, event.encoded_len());
                push_event(out, event);
            }
        }
    }
}

/// Fields that are encoded already.
#[derive(Debug)]
struct Fields<'a>(&'a [u8]);

impl Message for Fields<'_> {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(self.0);
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, field, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0 = &[];
    }
}

fn push_event(out: &mut Segments, event: &Event) {
    out.push_copied(&Event { kv: None, prev_kv: None, ..*event });
    for (tag, kv) in [(2, &event.kv), (3, &event.prev_kv)] {
        if let Some(kv) = kv {
            out.push_nested(tag, kv.encoded_len());
            push_pair(out, kv);
        }
    }
}

fn push_pair(out: &mut Segments, kv: &KeyValue) {
    if kv.value.len() < SHARED_BYTES_MIN {
        return out.push_copied(kv);
    }
    push_around_value(out, kv, Segments::push_shared);
}

/// Appends a pair, and its value by `share`.
fn push_around_value(out: &mut Segments, kv: &KeyValue, share: fn(&mut Segments, &Bytes)) {
    out.push_with(|out| push_pair_head(kv, out));
    share(out, &kv.value);
    if kv.lease != 0 {
        out.push_copied(&KeyValue { lease: kv.lease, ..KeyValue::default() });
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_kv::{Command, Committed, Store, WatchHub, watch::WatchLimits};
    use quorate_etcd_proto::etcdserverpb::{
        PutRequest, ResponseHeader, ResponseOp, WatchCreateRequest, WatchResponse,
        response_op::Response,
    };

    use super::*;

    const HEADER: Option<ResponseHeader> =
        Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 });

    fn pair(value: usize, lease: i64) -> KeyValue {
        KeyValue {
            key: Bytes::from_static(b"key"),
            create_revision: 300,
            mod_revision: 70_000,
            version: 2,
            value: Bytes::from(vec![7; value]),
            lease,
        }
    }

    fn pairs() -> Vec<KeyValue> {
        let large = [pair(SHARED_BYTES_MIN, 0), pair(1 << 20, 9), pair(LISTED_BYTES_MIN, 0)];
        let many = (0..300).map(|nth| pair(nth * 37 % 5000, 0));
        [pair(3, 0)].into_iter().chain(large).chain(many).chain([KeyValue::default()]).collect()
    }

    fn joined(mut segments: Segments) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(piece) = segments.pop() {
            bytes.extend_from_slice(&piece);
        }
        assert!(segments.is_empty());
        bytes
    }

    #[track_caller]
    fn check<M: Message + 'static>(message: &M) {
        let mut segments = Segments::default();
        segments.push_framed(message);
        let mut expected = Vec::new();
        put_prefix(&mut expected, message.encoded_len());
        message.encode(&mut expected).unwrap();
        assert_eq!(segments.len(), expected.len());
        assert!(joined(segments) == expected, "{} bytes", expected.len());
    }

    #[test]
    fn frequent_answers_have_the_bytes_of_any_other() {
        let widest = ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 1 << 63,
            revision: -1,
            raft_term: 300,
        };
        for header in [None, Some(ResponseHeader::default()), HEADER, Some(widest)] {
            let sizes = [0, 3, 200, SHARED_BYTES_MIN];
            let kvs = sizes.into_iter().flat_map(|size| [pair(size, 0), pair(size, 9)]);
            for kv in kvs.chain([KeyValue::default()]).map(Some).chain([None]) {
                let get = GetResponse { header, count: kv.is_some().into(), kv: kv.clone() };
                let range = RangeResponse::from(get.clone());
                assert_eq!(joined(framed_get(get)), joined(framed(&range)));
                let put = PutResponse { header, prev_kv: kv };
                assert_eq!(joined(framed_put(put.clone())), joined(framed(&put)));
                let responses = vec![ResponseOp { response: Some(Response::ResponsePut(put)) }];
                let txn = TxnResponse { header, succeeded: true, responses };
                assert_eq!(joined(framed_txn(txn.clone())), joined(framed(&txn)));
            }
        }
    }

    #[test]
    fn the_bytes_are_those_of_prost() {
        check(&PutResponse { header: HEADER, prev_kv: Some(pair(5_000, 1)) });
        for kvs in [Vec::new(), pairs()] {
            let range = RangeResponse { header: HEADER, kvs, more: true, count: 7 };
            check(&range);
            check(&RangeStreamResponse { range_response: Some(range) });
        }
        check(&RangeStreamResponse { range_response: None });
        for (blob_bytes, version_bytes) in [(32, 5), (32 << 10, 5), (32 << 10, 0), (0, 5_000)] {
            let blob = vec![7; blob_bytes].into();
            let version = "3".repeat(version_bytes);
            check(&SnapshotResponse { header: HEADER, remaining_bytes: 300, blob, version });
        }
    }

    #[test]
    fn encoded_and_large_events_mix_in_one_response() {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for (bytes, index) in [3, 900, 900, 9_000, 0, 0, 3_000, 700, 700].into_iter().zip(1..) {
            let put =
                PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..<_>::default() };
            let command = Command::Put(put).encode();
            let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
            store.apply(&[entry], Durability::Relaxed).unwrap();
        }
        let mut hub = WatchHub::new(store.revision(), WatchLimits::default());
        let mut stream = hub.open();
        let request = WatchCreateRequest {
            key: "k".into(),
            start_revision: 1,
            prev_kv: true,
            ..<_>::default()
        };
        stream.create(&mut hub, &request);
        stream.pull(&mut hub);
        let message = stream.poll_messages(&store.reader(), usize::MAX).unwrap().remove(1);
        let large = message.parts().iter().filter(|part| matches!(part, EventPart::Large(_)));
        assert_eq!((message.events(), large.count()), (9, 4));
        check(&message);
        assert!(message.encode_to_vec() == message.into_response().encode_to_vec());
    }

    #[test]
    fn small_watch_responses_are_those_of_prost() {
        let events = vec![Event { kv: Some(pair(3, 0)), ..Event::default() }];
        for (header, watch_id) in [(HEADER, 0), (HEADER, 300), (None, -1)] {
            let plain = WatchResponse { header, watch_id, ..WatchResponse::default() };
            check(&WatchMessage::from(WatchResponse { created: true, ..plain.clone() }));
            check(&WatchMessage::from(WatchResponse { events: events.clone(), ..plain.clone() }));
            check(&WatchMessage::from(plain));
        }
    }

    #[test]
    fn a_range_in_pieces_is_the_range() {
        let mut segments = Segments::default();
        for kv in pairs() {
            segments.push_pairs(&[kv]);
        }
        let end = RangeResponse { header: HEADER, more: true, count: 40, kvs: Vec::new() };
        let segments = segments.into_range(&end);
        let mut whole = Segments::default();
        whole.push_framed(&RangeResponse { kvs: pairs(), ..end });
        assert!(joined(segments) == joined(whole));
    }

    #[test]
    fn a_list_shares_its_values_and_one_buffer_for_the_rest() {
        let kvs = vec![pair(3000, 0); 100];
        let mut segments = Segments::default();
        segments.push_pairs(&kvs);
        let mut segments = segments.into_range(&RangeResponse::default());
        segments.pop().unwrap();
        let mut end = None;
        for kv in &kvs {
            let before = segments.pop().unwrap().as_ptr_range();
            assert!(end.replace(before.end).is_none_or(|end| end == before.start));
            assert_eq!(segments.pop().unwrap().as_ptr(), kv.value.as_ptr());
        }
        assert!(segments.is_empty());
    }

    #[test]
    fn large_values_are_not_copied() {
        let value = Bytes::from(vec![1; SHARED_BYTES_MIN]);
        let kv = KeyValue { value: value.clone(), ..pair(0, 0) };
        let mut segments = Segments::default();
        segments.push_pairs(&[kv]);
        segments.pop().unwrap();
        assert_eq!(segments.pop().unwrap().as_ptr(), value.as_ptr());
    }
}
