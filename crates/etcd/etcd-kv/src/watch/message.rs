//! A watch response whose events may be encoded already.
//!
//! A response with a million events can't be measured, encoded or freed in one step of a serving
//! thread. So the events of a large revision are encoded slice by slice, and the transport only
//! chains the pieces.

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};
use quorate_etcd_proto::{etcdserverpb::WatchResponse, mvccpb::Event};

/// The number of `WatchResponse.events`. It is the last field, so its bytes follow all others.
const EVENTS_FIELD: u32 = 11;

/// A [`WatchResponse`] on the wire: `response`, then `encoded`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WatchMessage {
    /// All but the encoded events.
    pub response: WatchResponse,
    /// Further events, as whole fields of a response.
    encoded: Vec<Bytes>,
    encoded_events: usize,
}

impl WatchMessage {
    /// The bytes that follow those of `response`.
    pub fn encoded(&self) -> &[Bytes] {
        &self.encoded
    }

    /// The number of events.
    pub fn events(&self) -> usize {
        self.response.events.len() + self.encoded_events
    }

    /// The whole response. Decodes in one step.
    pub fn into_response(self) -> WatchResponse {
        let mut response = self.response;
        for piece in self.encoded {
            let merged = response.merge(piece);
            debug_assert!(merged.is_ok(), "`push_events` has encoded it");
        }
        response
    }

    /// The bytes that an event adds to a response.
    pub(super) fn event_bytes(event: &Event) -> usize {
        encoding::message::encoded_len(EVENTS_FIELD, event)
    }

    /// Encodes `events` as one more piece.
    pub(super) fn push_events(&mut self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        let mut piece = Vec::with_capacity(events.iter().map(Self::event_bytes).sum());
        encoding::message::encode_repeated(EVENTS_FIELD, events, &mut piece);
        self.encoded.push(piece.into());
        self.encoded_events += events.len();
    }
}

impl From<WatchResponse> for WatchMessage {
    fn from(response: WatchResponse) -> Self {
        Self { response, encoded: Vec::new(), encoded_events: 0 }
    }
}

impl Message for WatchMessage {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.response.encode_raw(buffer);
        for piece in &self.encoded {
            buffer.put_slice(piece);
        }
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
        self.response.encoded_len() + self.encoded.iter().map(Bytes::len).sum::<usize>()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
