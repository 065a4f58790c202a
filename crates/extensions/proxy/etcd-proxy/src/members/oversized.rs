//! Turns a watch response above the size limit into the cancellation of its watch.
//!
//! A gRPC decoder ends its stream at such a message, and with it the watches of other clients. So
//! this filter comes before the decoder. It keeps only the first bytes of the message, which name
//! the watch, and discards the rest as it arrives.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::{
    Message,
    encoding::{DecodeContext, decode_key},
};
use quorate_etcd_proto::etcdserverpb::WatchResponse;
use quorate_rpc::grpc::PREFIX_BYTES;

/// The beginning of the reason for which a watch with too large a response is canceled. It is part
/// of the protocol: see [`quorate_etcd_client::cause::is_oversized_watch`].
const OVERSIZED: &str = "a watch response exceeds the proxy's --max-recv-bytes";

/// The part of an oversized response that is kept. Its fields before the events are far shorter.
/// It is also the lowest limit, so that responses without events always pass.
pub(super) const HEAD_BYTES: usize = 1 << 10;
/// The number of `WatchResponse`'s field `watch_id`, which follows `header`.
const WATCH_ID_FIELD: u32 = 2;

/// The filter of one response body.
pub(crate) struct OversizeFilter {
    bytes_max: usize,
    /// The prefix of the current message while it is incomplete, and the head of an oversized one.
    held: BytesMut,
    /// The bytes of the current message that are still to come, once it is decided on.
    left: usize,
    is_discarding: bool,
}

impl OversizeFilter {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.max(HEAD_BYTES);
        Self { bytes_max, held: BytesMut::new(), left: 0, is_discarding: false }
    }

    /// Takes the next piece of the body, and returns the bytes for the decoder.
    pub(crate) fn filter(&mut self, mut piece: Bytes) -> Bytes {
        if self.passes_whole(&piece) {
            return piece;
        }
        let mut out = BytesMut::new();
        while !piece.is_empty() {
            if self.left > 0 {
                let part = piece.split_to(self.left.min(piece.len()));
                self.left -= part.len();
                if !self.is_discarding {
                    out.put(part);
                }
                continue;
            }
            let wanted = PREFIX_BYTES + length(&self.held).map_or(0, |_| HEAD_BYTES);
            self.held.put(piece.split_to((wanted - self.held.len()).min(piece.len())));
            match length(&self.held) {
                Some(bytes) if bytes <= self.bytes_max => {
                    (self.left, self.is_discarding) = (bytes, false);
                    out.put(self.held.split());
                }
                Some(bytes) if self.held.len() == PREFIX_BYTES + HEAD_BYTES => {
                    let held = self.held.split();
                    let replacement = self.cancellation(&held, bytes);
                    (self.left, self.is_discarding) = (bytes - HEAD_BYTES, replacement.is_some());
                    // The decoder refuses a message that cannot be attributed.
                    out.put(replacement.unwrap_or(held));
                }
                Some(_) | None => {}
            }
        }
        out.freeze()
    }

    /// Steps over `piece` if it needs no change, so that it is not copied.
    fn passes_whole(&mut self, piece: &[u8]) -> bool {
        if self.is_discarding || !self.held.is_empty() {
            return false;
        }
        let mut end = self.left;
        while let Some(rest) = piece.get(end..).filter(|rest| !rest.is_empty()) {
            match length(rest) {
                Some(bytes) if bytes <= self.bytes_max => end += PREFIX_BYTES + bytes,
                Some(_) | None => return false,
            }
        }
        self.left = end - piece.len();
        true
    }

    /// The message that replaces one of `bytes`, which begins with `held`. Members write fields in
    /// the order of their numbers.
    fn cancellation(&self, held: &[u8], bytes: usize) -> Option<BytesMut> {
        let mut head = held.get(PREFIX_BYTES..)?;
        let mut response = WatchResponse::default();
        loop {
            let (field, kind) = decode_key(&mut head).ok()?;
            if field > WATCH_ID_FIELD {
                break;
            }
            response.merge_field(field, kind, &mut head, DecodeContext::default()).ok()?;
        }
        response.header?;
        // etcd's Go client does not pass the reason on.
        tracing::warn!(bytes, "canceled a watch: {OVERSIZED}");
        response.canceled = true;
        response.cancel_reason = format!(
            "{OVERSIZED} ({bytes} vs. {}): raise it, or read the keys again and start a new watch",
            self.bytes_max
        );
        let mut message = BytesMut::new();
        message.put_u8(0);
        message.put_u32(response.encoded_len().try_into().ok()?);
        response.encode(&mut message).ok()?;
        Some(message)
    }
}

/// The length of the message that `framed` begins with; `None` if its prefix is incomplete.
fn length(framed: &[u8]) -> Option<usize> {
    framed.get(1..PREFIX_BYTES)?.get_u32().try_into().ok()
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::{
        etcdserverpb::ResponseHeader,
        mvccpb::{Event, KeyValue},
    };

    use super::*;

    fn response(watch_id: i64, bytes: usize) -> WatchResponse {
        let kv = Some(KeyValue { value: vec![0xff; bytes].into(), ..Default::default() });
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        let events = vec![Event { kv, ..Default::default() }];
        WatchResponse { header, watch_id, events, ..Default::default() }
    }

    fn framed(response: &WatchResponse) -> Vec<u8> {
        let bytes = u32::try_from(response.encoded_len()).unwrap().to_be_bytes();
        [&[0], &bytes[..], &response.encode_to_vec()].concat()
    }

    #[test]
    fn only_oversized_responses_are_replaced_however_the_body_is_cut() {
        let sent = [(1, 10), (0, 5000), (300, 2001), (2, 1900), (3, 0), (4, 3000)];
        let sent = sent.map(|(id, bytes)| response(id, bytes));
        let body: Vec<u8> = sent.iter().flat_map(framed).collect();
        for piece_bytes in (1..40).chain([1029, 2000, body.len()]) {
            let mut filter = OversizeFilter::new(2000);
            let mut out = BytesMut::new();
            for piece in body.chunks(piece_bytes) {
                out.put(filter.filter(Bytes::copy_from_slice(piece)));
                assert!(filter.held.len() < PREFIX_BYTES + HEAD_BYTES);
            }
            for sent in &sent {
                let message = out.split_to(PREFIX_BYTES + length(&out).unwrap());
                let got = WatchResponse::decode(&message[PREFIX_BYTES..]).unwrap();
                if sent.encoded_len() <= 2000 {
                    assert_eq!(got, *sent);
                } else {
                    assert_eq!((got.header, got.watch_id), (sent.header, sent.watch_id));
                    assert!(
                        got.canceled
                            && quorate_etcd_client::cause::is_oversized_watch(&got.cancel_reason)
                    );
                }
            }
            assert!(out.is_empty());
        }
    }

    #[test]
    fn response_that_does_not_begin_with_its_header_is_left_to_the_decoder() {
        let body = Bytes::from(framed(&WatchResponse { header: None, ..response(0, 5000) }));
        assert_eq!(OversizeFilter::new(2000).filter(body.clone()), body);
    }
}
