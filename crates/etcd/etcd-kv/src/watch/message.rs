//! A watch response whose events may be encoded already.
//!
//! An event that many watchers get is encoded once. And a response with a million events can't be
//! measured, encoded or freed in one step of a serving thread, so the events of a large revision
//! are encoded slice by slice. The transport only chains the parts.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType, encoded_len_varint},
};
use quorate_etcd_proto::{
    EVENTS_FIELD,
    etcdserverpb::WatchResponse,
    mvccpb::{Event, KeyValue},
};

use crate::{schema, wire};

/// Events in a form that responses can share.
#[derive(Clone, Debug, PartialEq)]
pub enum EventPart {
    /// Whole fields of a response.
    Encoded(Bytes),
    /// An event whose values a transport should not copy.
    Large(Arc<Event>),
}

impl EventPart {
    pub(super) fn encode(events: &[Event]) -> Self {
        let mut encoded = Vec::with_capacity(events.iter().map(WatchMessage::event_bytes).sum());
        encoding::message::encode_repeated(EVENTS_FIELD.into(), events, &mut encoded);
        Self::Encoded(encoded.into())
    }

    /// Encodes one event, whose pairs have been measured.
    pub(super) fn encode_one(kind: i32, pairs: [Option<(&KeyValue, usize)>; 2]) -> Self {
        let field_bytes = |bytes: usize| 1 + encoded_len_varint(bytes as u64) + bytes;
        let kind_bytes = if kind == 0 { 0 } else { encoding::int32::encoded_len(1, &kind) };
        let pair_bytes = pairs.iter().flatten().map(|(_, bytes)| field_bytes(*bytes));
        let event_bytes = kind_bytes + pair_bytes.sum::<usize>();
        let mut encoded = Vec::with_capacity(field_bytes(event_bytes));
        wire::push_length(EVENTS_FIELD, event_bytes, &mut encoded);
        wire::push_integer(1, kind.into(), &mut encoded);
        for (number, pair) in (2..).zip(pairs) {
            if let Some((pair, bytes)) = pair {
                wire::push_length(number, bytes, &mut encoded);
                schema::push_pair(pair, &mut encoded);
            }
        }
        Self::Encoded(encoded.into())
    }

    /// The bytes that it adds to a response.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Encoded(encoded) => encoded.len(),
            Self::Large(event) => WatchMessage::event_bytes(event),
        }
    }
}

/// A [`WatchResponse`] on the wire: `response`, then `parts`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WatchMessage {
    /// All but the events in parts.
    pub response: WatchResponse,
    parts: Vec<EventPart>,
    part_events: usize,
    part_bytes: usize,
}

impl WatchMessage {
    /// The events that follow `response`.
    pub fn parts(&self) -> &[EventPart] {
        &self.parts
    }

    /// The number of events.
    pub fn events(&self) -> usize {
        self.response.events.len() + self.part_events
    }

    /// Appends its encoding, which is that of `prost`.
    pub fn push(&self, out: &mut Vec<u8>) {
        let WatchResponse { header, watch_id, .. } = self.response;
        if self.response == (WatchResponse { header, watch_id, ..WatchResponse::default() }) {
            header.inspect(|header| wire::push_header(header, out));
            wire::push_integer(2, watch_id, out);
        } else {
            self.response.encode_raw(out);
        }
        self.encode_parts(out);
    }

    fn encode_parts(&self, buffer: &mut impl BufMut) {
        for part in &self.parts {
            match part {
                EventPart::Encoded(encoded) => buffer.put_slice(encoded),
                EventPart::Large(event) => {
                    encoding::message::encode(EVENTS_FIELD.into(), &**event, buffer);
                }
            }
        }
    }

    /// The whole response. Decodes in one step.
    pub fn into_response(self) -> WatchResponse {
        let mut response = self.response;
        response.events.reserve_exact(self.part_events);
        for part in self.parts {
            match part {
                EventPart::Encoded(encoded) => {
                    let merged = response.merge(encoded);
                    debug_assert!(merged.is_ok(), "`EventPart::encode` has encoded it");
                }
                EventPart::Large(event) => response.events.push(Arc::unwrap_or_clone(event)),
            }
        }
        response
    }

    /// The bytes that an event adds to a response.
    pub(super) fn event_bytes(event: &Event) -> usize {
        encoding::message::encoded_len(EVENTS_FIELD.into(), event)
    }

    /// The bytes of the parts.
    pub(super) fn part_bytes(&self) -> usize {
        self.part_bytes
    }

    /// Adds a part with one event of `bytes`.
    pub(super) fn push_event(&mut self, part: EventPart, bytes: usize) {
        self.parts.push(part);
        self.part_events += 1;
        self.part_bytes += bytes;
    }

    /// Encodes `events` as one more part.
    pub(super) fn push_events(&mut self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        let part = EventPart::encode(events);
        self.part_events += events.len();
        self.part_bytes += part.bytes();
        self.parts.push(part);
    }

    /// Divides a message of single events into pieces below `bytes_max` (one event may be above),
    /// all but the last marked.
    pub(super) fn into_fragments(self, bytes_max: usize) -> Vec<Self> {
        let empty = Self::from(WatchResponse { fragment: true, ..self.response });
        let mut pieces = Vec::new();
        let mut piece = empty.clone();
        let base = empty.encoded_len();
        for part in self.parts {
            let bytes = part.bytes();
            if !piece.parts.is_empty() && base + piece.part_bytes + bytes >= bytes_max {
                pieces.push(std::mem::replace(&mut piece, empty.clone()));
            }
            piece.push_event(part, bytes);
        }
        piece.response.fragment = false;
        pieces.push(piece);
        pieces
    }
}

impl From<WatchResponse> for WatchMessage {
    fn from(response: WatchResponse) -> Self {
        Self { response, parts: Vec::new(), part_events: 0, part_bytes: 0 }
    }
}

impl Message for WatchMessage {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.response.encode_raw(buffer);
        self.encode_parts(buffer);
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.response.merge_field(field, wire_type, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.response.encoded_len() + self.part_bytes
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_event_is_encoded_as_prost_does() {
        let key = Bytes::from("key");
        let value = Bytes::from(vec![7; 200]);
        let full =
            KeyValue { key, create_revision: 1, mod_revision: 300, version: 2, value, lease: -1 };
        let pairs = [None, Some(KeyValue::default()), Some(full)];
        for (r#type, kv) in [0, 1].into_iter().flat_map(|it| pairs.iter().map(move |kv| (it, kv))) {
            for prev_kv in &pairs {
                let measured = [kv, prev_kv].map(|it| it.as_ref().map(|it| (it, it.encoded_len())));
                let event = Event { r#type, kv: kv.clone(), prev_kv: prev_kv.clone() };
                assert_eq!(EventPart::encode_one(r#type, measured), EventPart::encode(&[event]));
            }
        }
    }
}
