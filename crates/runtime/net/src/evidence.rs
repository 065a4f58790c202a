//! The one frame that a caller may send after it was refused as unknown.
//!
//! A member that runs on an old copy of its directory does not know the members that joined later,
//! and only they can tell it what it is. The handshake has no room for that, so the evidence
//! follows the verdict. An earlier release has closed the connection by then, and sends none.

use std::{
    io::{self, Write},
    time::Duration,
};

use bytes::Bytes;
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use crate::{
    frame::Receiver,
    http,
    stream::PeerStream,
    wire::{self, Body},
};

type Give = Box<dyn Fn(NodeId) -> Option<Bytes> + Send + Sync>;
type Take = Box<dyn Fn(NodeId, &[u8], &str) + Send + Sync>;

/// The callbacks of [`Transport::exchange_evidence`](crate::Transport::exchange_evidence).
pub(crate) struct EvidenceHooks {
    pub(crate) give: Give,
    pub(crate) take: Take,
}

/// The caller's side.
pub(crate) fn send(mut stream: &PeerStream, body: Bytes, is_http: bool) -> io::Result<()> {
    if !is_http {
        return wire::write_plain(&mut stream, &body);
    }
    let request = Body::Message(PeerMessage::ServiceRequest { id: 0, body });
    stream.write_all(&http::request(http::name(&request), &request))
}

/// The callee's side; `None` if the caller has nothing to say. The handshake's limits still hold.
pub(crate) fn receive(
    stream: &PeerStream,
    receiver: &mut Receiver,
    patience: Duration,
) -> Option<Bytes> {
    let frame = wire::read_frame_within(stream, receiver, patience).ok()?;
    if !receiver.is_http() {
        return Some(frame);
    }
    let Body::Message(PeerMessage::ServiceRequest { body, .. }) = http::body(&frame)? else {
        return None;
    };
    Some(body)
}
