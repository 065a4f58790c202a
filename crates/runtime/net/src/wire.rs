//! The encoding of frame bodies.
//!
//! The first byte names the kind; then the fields follow in the order of their declaration, numbers
//! little endian, flags as 0 or 1, byte strings with a length of four bytes in front, lists with a
//! count of four bytes. Nothing is optional and nothing may be left over: two members speak only
//! when their [`PROTOCOL_VERSION`](crate::handshake::PROTOCOL_VERSION)s are equal, so the encoding
//! carries no version of its own. The kinds are defined in `wire/encode.rs`.
//!
//! Decoding is total: every input is a body or a [`DecodeError`], and no count or length makes it
//! allocate more than the frame's own size. Payloads come out as slices of the frame.

mod decode;
mod encode;

use std::{
    io::{self, Read, Write},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_node::PeerMessage;
#[cfg(feature = "http")]
use serde::{Deserialize, Serialize};

pub(crate) use decode::decode_next;
pub use decode::{DecodeError, decode};
pub(crate) use encode::MESSAGE_BYTES;
pub use encode::{encode, size_estimate};

use crate::{
    StorePacket,
    frame::{self, Receiver},
    handshake::HANDSHAKE_BYTES_MAX,
    stream::PeerStream,
};

/// A frame body after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub enum Body {
    /// A keep-alive, with the sender's own clock; answered by `Pong`. From the accepting end it is
    /// a [receipt](crate::ReceiptTimer), which is not answered.
    Ping(u64),
    /// The number of a `Ping`, sent back.
    Pong(u64),
    /// A message between nodes.
    Message(PeerMessage),
    /// A packet between stores.
    Store(StorePacket),
}

/// Writes one small frame at once.
pub(crate) fn write_plain(stream: &mut impl Write, body: &[u8]) -> io::Result<()> {
    write_limited(stream, body, HANDSHAKE_BYTES_MAX)
}

/// Writes one frame of at most `frame_bytes_max` bytes.
pub(crate) fn write_limited(
    stream: &mut impl Write,
    body: &[u8],
    frame_bytes_max: usize,
) -> io::Result<()> {
    let header =
        frame::header([body].into_iter(), frame_bytes_max).ok_or_else(|| too_large(body.len()))?;
    stream.write_all(&[&header, body].concat())
}

/// Reads the available bytes, at least one byte.
pub(crate) fn read_some(stream: &mut impl Read, receiver: &mut Receiver) -> io::Result<usize> {
    loop {
        match stream.read(receiver.room()) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                receiver.received(count);
                return Ok(count);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Reads until a frame is complete. Times out after `patience` in total, however slowly bytes
/// trickle in.
pub(crate) fn read_frame_within(
    mut stream: &PeerStream,
    receiver: &mut Receiver,
    patience: Duration,
) -> io::Result<Bytes> {
    let began = Instant::now();
    loop {
        if let Some(frame) = receiver.next_frame().map_err(io::Error::other)? {
            return Ok(frame);
        }
        let left = patience.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.socket().set_read_timeout(Some(left))?;
        read_some(&mut stream, receiver)?;
    }
}

/// The error for an outgoing frame that is over the limit.
pub(crate) fn too_large(bytes: usize) -> io::Error {
    io::Error::other(format!("a frame of {bytes} bytes is over the limit"))
}
