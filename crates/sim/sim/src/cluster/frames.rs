//! Messages on the wire. In some seeds each is encoded as a frame of the real transport and decoded
//! by the real receiver, and occasionally a bit flips in transit.

use bytes::Bytes;
use quorate_net::{
    frame::{HEADER_BYTES, Receiver},
    outgoing::Outgoing,
    wire::{self, Body},
};
use quorate_node::PeerMessage;

use super::{
    bugs::UNCHECKED_FRAMES,
    plan::MS,
    world::{Event, World},
};
use crate::core::world::{Judge, Violation};

/// The largest frame that members accept.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Lower than the members' real threshold, so that more frames are compressed.
const COMPRESSED_BYTES_MIN: usize = 64;

/// The frame of a message.
///
/// # Errors
/// It is too large for one.
fn frame(message: PeerMessage) -> Result<Vec<u8>, String> {
    let mut outgoing = Outgoing::new(FRAME_BYTES_MAX).compressing(COMPRESSED_BYTES_MIN);
    let body = Body::Message(message);
    wire::encode(&body, &mut outgoing).map_err(|bytes| format!("a frame of {bytes} bytes"))?;
    let mut frame = Vec::new();
    outgoing.write_to(&mut frame).map_err(|error| error.to_string())?;
    Ok(frame)
}

/// Decodes a frame as a receiver does.
///
/// # Errors
/// The receiver's error, after which the connection is closed.
fn read(frame: &[u8], is_checked: bool) -> Result<PeerMessage, String> {
    let body = if is_checked { body(frame)? } else { Bytes::copy_from_slice(unchecked(frame)) };
    match wire::decode(&body).map_err(|error| error.to_string())? {
        Body::Message(message) => Ok(message),
        other @ (Body::Ping(_) | Body::Pong(_) | Body::Store(_)) => {
            Err(format!("{other:?} instead of a message"))
        }
    }
}

/// The body as a receiver that skips the checksum sees it.
fn unchecked(frame: &[u8]) -> &[u8] {
    frame.get(HEADER_BYTES..).unwrap_or_default()
}

fn body(frame: &[u8]) -> Result<Bytes, String> {
    let mut receiver = Receiver::new(FRAME_BYTES_MAX);
    let mut rest = frame;
    while !rest.is_empty() {
        let room = receiver.room();
        let count = room.len().min(rest.len());
        let (now, later) = rest.split_at(count);
        room.get_mut(..count).unwrap_or_default().copy_from_slice(now);
        receiver.received(count);
        rest = later;
    }
    let body = receiver.next_frame().map_err(|error| error.to_string())?;
    body.ok_or_else(|| "the frame is not whole".to_owned())
}

/// Encodes and decodes a message. With `flip`, the bit at that position of the frame is flipped.
///
/// # Errors
/// An intact frame did not round-trip; or, with `flip`, the receiver rejected the damaged frame.
fn pass(message: &PeerMessage, flip: Option<u64>, is_checked: bool) -> Result<PeerMessage, String> {
    let mut frame = frame(message.clone())?;
    let Some(flip) = flip else {
        let arrived = read(&frame, is_checked)?;
        let is_same = arrived == *message;
        return is_same.then_some(arrived).ok_or_else(|| format!("{message:?} arrives otherwise"));
    };
    let bits = 8 * frame.len().max(1) as u64;
    let byte = flip % bits / 8;
    let bit = flip % 8;
    if let Some(byte) = usize::try_from(byte).ok().and_then(|place| frame.get_mut(place)) {
        *byte ^= 1 << bit;
    }
    read(&frame, is_checked)
}

impl World {
    /// Passes a message through a frame, if the plan says so. `None` if a bit flipped and the
    /// connection was closed.
    ///
    /// # Errors
    /// An intact frame was refused, or a damaged one accepted.
    pub(super) fn over_the_wire(
        &mut self,
        from: usize,
        to: usize,
        message: PeerMessage,
    ) -> Result<Option<PeerMessage>, Violation> {
        let Some(damaged_ppm) = self.plan.network.damaged_ppm else { return Ok(Some(message)) };
        let flips = self.healed_at.is_none() && self.rng.chance(damaged_ppm);
        let flip = flips.then(|| self.rng.draw());
        let is_checked = self.plan.mutant != UNCHECKED_FRAMES;
        match (pass(&message, flip, is_checked), flip) {
            (Ok(arrived), None) => Ok(Some(arrived)),
            (Err(what), None) => Err(Violation::new(Judge::Contract, what)),
            (Ok(_), Some(_)) => {
                let detail = format!("a damaged frame was taken for a good one: {message:?}");
                Err(Violation::new(Judge::Corruption, detail))
            }
            (Err(_), Some(_)) => {
                self.lose_connection(from, to);
                Ok(None)
            }
        }
    }

    /// Closes the connection between two members, and schedules its reopening.
    pub(super) fn lose_connection(&mut self, from: usize, to: usize) {
        self.forget_arrivals_between(from, to);
        for (at, peer) in [(from, to), (to, from)] {
            let down = self.now + self.rng.below(MS);
            self.put(down, Event::Connection { at, peer, up: false });
            let up = down + self.rng.within(MS, 100 * MS);
            self.put(up, Event::Connection { at, peer, up: true });
        }
    }
}
