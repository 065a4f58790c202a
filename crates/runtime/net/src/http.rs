//! Frames as HTTP/1.1 messages with JSON bodies, for humans who inspect the traffic.
//!
//! ```text
//! POST /Hello           {"version":7,"cluster_id":...}         200 {"verdict":"Accepted",...}
//! POST /AppendEntries   {"Message":{"Raft":{"group":0,...}}}   204
//! POST /Ping            {"Ping":123}                           200 {"Pong":123}
//! ```
//!
//! Connections, lanes, handshake and ordering are those of the binary stream, and requests are
//! pipelined. The path is only informational; the body holds the whole message. Only a member that
//! itself sends HTTP accepts it, and never from a browser, so that a web page cannot pose as a
//! member. There is no checksum besides TCP's, and no compression.

use bytes::Bytes;
use quorate_node::PeerMessage;
use quorate_raft::Message;
use serde::Serialize;

use crate::{frame::FrameError, wire::Body};

/// The longest head that is read, in bytes.
const HEAD_BYTES_MAX: usize = 4096;
/// The maximum number of header fields, more than any client sends.
const FIELDS_MAX: usize = 32;
/// The maximum number of values in a body. Decoded lists take more memory than their text.
const COMMAS_MAX: usize = 5 << 20;
/// Header fields that only browsers send.
const OF_BROWSERS: [&str; 2] = ["origin", "sec-fetch-mode"];

/// The side that sends an HTTP message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The dialling side, which sends requests.
    Asks,
    /// The accepting side, which sends responses.
    Answers,
}

/// Whether these are the first bytes of an HTTP message. As a binary header they would announce a
/// frame over the limit.
pub(crate) fn begins(received: &[u8]) -> bool {
    [&b"POST"[..], b"GET ", b"HEAD", b"HTTP"].iter().any(|start| received.starts_with(start))
}

/// The lengths of the first message's head and body; `None` if the head is incomplete.
pub(crate) fn lengths(received: &[u8]) -> Result<Option<(usize, u64)>, FrameError> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let parsed = if received.starts_with(b"HTTP") {
        httparse::Response::new(&mut fields).parse(received)
    } else {
        httparse::Request::new(&mut fields).parse(received)
    };
    match parsed.map_err(|_| FrameError::Http)? {
        httparse::Status::Complete(head) => {
            let names = |name: &str| fields.iter().any(|it| it.name.eq_ignore_ascii_case(name));
            let is_json = || {
                fields.iter().any(|it| {
                    it.name.eq_ignore_ascii_case("content-type")
                        && it.value.starts_with(b"application/json")
                })
            };
            if OF_BROWSERS.into_iter().any(names) || (received.starts_with(b"POST") && !is_json()) {
                return Err(FrameError::Http);
            }
            let mut length =
                fields.iter().filter(|it| it.name.eq_ignore_ascii_case("content-length"));
            let length = length.next().map_or(Some(0), |field| {
                std::str::from_utf8(field.value).ok()?.trim().parse().ok()
            });
            Ok(Some((head, length.ok_or(FrameError::Http)?)))
        }
        httparse::Status::Partial if received.len() > HEAD_BYTES_MAX => Err(FrameError::Http),
        httparse::Status::Partial => Ok(None),
    }
}

/// A request with a JSON body.
pub(crate) fn request(name: &str, value: &impl Serialize) -> Vec<u8> {
    message(&format!("POST /{name} HTTP/1.1\r\nHost: peer"), value)
}

/// A response with a JSON body: 200 or 403.
pub(crate) fn answer(is_good: bool, value: &impl Serialize) -> Vec<u8> {
    message(if is_good { "HTTP/1.1 200 OK" } else { "HTTP/1.1 403 Forbidden" }, value)
}

fn message(opening: &str, value: &impl Serialize) -> Vec<u8> {
    // Serialising our own types to JSON cannot fail.
    let json = serde_json::to_vec(value).unwrap_or_default();
    let length = json.len();
    let head =
        format!("{opening}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
    [head.as_bytes(), &json].concat()
}

/// The response to a request that needs no reply.
pub(crate) const TAKEN: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";

/// The interim response that says that a request is still arriving.
pub(crate) const RECEIPT: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The name of a body, as in the Raft paper where it has one.
pub(crate) fn name(body: &Body) -> &'static str {
    match body {
        Body::Ping(_) => "Ping",
        Body::Pong(_) => "Pong",
        Body::Store(_) => "Store",
        Body::Message(PeerMessage::Raft { message, .. }) => match message {
            Message::RequestVote { .. } => "RequestVote",
            Message::RequestVoteReply { .. } => "RequestVoteReply",
            Message::AppendEntries { .. } => "AppendEntries",
            Message::AppendEntriesReply { .. } => "AppendEntriesReply",
            Message::Heartbeat { .. } => "Heartbeat",
            Message::HeartbeatReply { .. } => "HeartbeatReply",
            Message::InstallSnapshot { .. } => "InstallSnapshot",
            Message::ReadIndex { .. } => "ReadIndex",
            Message::ReadIndexReply { .. } => "ReadIndexReply",
            Message::TimeoutNow { .. } => "TimeoutNow",
        },
        Body::Message(PeerMessage::Alive) => "Alive",
        Body::Message(PeerMessage::SnapshotChunk { .. }) => "SnapshotChunk",
        Body::Message(PeerMessage::SnapshotAsk { .. }) => "SnapshotAsk",
        Body::Message(PeerMessage::SnapshotHas { .. }) => "SnapshotHas",
        Body::Message(PeerMessage::SnapshotAck { .. }) => "SnapshotAck",
        Body::Message(PeerMessage::Forward { .. }) => "Forward",
        Body::Message(PeerMessage::ForwardAck { .. }) => "ForwardAck",
        Body::Message(PeerMessage::ForwardRefused { .. }) => "ForwardRefused",
        Body::Message(PeerMessage::ServiceRequest { .. }) => "ServiceRequest",
        Body::Message(PeerMessage::ServiceReply { .. }) => "ServiceReply",
    }
}

/// Decodes a JSON body; `None` if it is invalid.
pub(crate) fn body(json: &[u8]) -> Option<Body> {
    if json.split(|byte| *byte == b',').nth(COMMAS_MAX).is_some() {
        return None;
    }
    let mut body = serde_json::from_slice(json).ok()?;
    if let Body::Message(PeerMessage::Raft {
        message: Message::AppendEntries { entries, .. },
        ..
    }) = &mut body
    {
        for entry in entries {
            // The declared size may be wrong.
            entry.meta.bytes = u32::try_from(entry.payload.len()).ok()?;
        }
    }
    Some(body)
}

/// Whether a frame's content is JSON. No binary body starts with `{`.
pub(crate) fn is_json(frame: &Bytes) -> bool {
    frame.first() == Some(&b'{')
}
