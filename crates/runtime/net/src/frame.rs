//! Framing: splits a byte stream into checksummed frames.
//!
//! ```text
//! length of the body, u32 LE | CRC32C of the length, u32 LE | CRC32C of the body, u32 LE | body
//! ```
//!
//! The length has its own checksum, so a flipped bit in it is an immediate error instead of a long
//! wait for bytes that never come. A frame over the limit is refused. An announced length reserves
//! no memory: a buffer grows to at most twice the bytes received. Bodies are slices of the receive
//! buffer, and a retained payload pins its buffer, so buffers are small ([`RECEIVE_BYTES`]) unless
//! one frame is larger.
//!
//! [`wire`](crate::wire) defines the content of bodies.

use bytes::{Bytes, BytesMut};

use crate::http;

/// Bytes in front of each body.
pub const HEADER_BYTES: usize = 12;

/// Size of a receive buffer, unless one frame needs more.
pub const RECEIVE_BYTES: usize = 64 * 1024;

/// Size of a receive buffer while frames are as small as those of a handshake.
const RECEIVE_BYTES_MIN: usize = 1024;

/// A buffer with less room than this is replaced rather than read into.
const ROOM_BYTES_MIN: usize = 4 * 1024;

/// A framing error. The rest of the stream is lost, and the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The announced length is over the limit.
    #[error("a frame of {length_bytes} bytes is over the limit of {frame_bytes_max}")]
    TooLarge {
        /// The length in the header, in bytes.
        length_bytes: u64,
        /// The limit for this connection, in bytes.
        frame_bytes_max: usize,
    },
    /// The length fails its checksum.
    #[error("a frame's length is damaged")]
    Length,
    /// The data starts like an HTTP message, but is not an acceptable one.
    #[error("an HTTP message that is not understood")]
    Http,
    /// The body fails its checksum.
    #[error("frame checksum is {found:08x} and not {expected:08x}")]
    Checksum {
        /// The checksum in the header.
        expected: u32,
        /// CRC32C of the body as received.
        found: u32,
    },
}

/// The header of the frame with this body, given in pieces.
///
/// `None` when the body is over `frame_bytes_max` or its length does not fit in four bytes.
pub fn header<'a>(
    body: impl Iterator<Item = &'a [u8]> + Clone,
    frame_bytes_max: usize,
) -> Option<[u8; HEADER_BYTES]> {
    let length: usize = body.clone().map(<[u8]>::len).sum();
    let length = u32::try_from(length).ok().filter(|_| length <= frame_bytes_max)?;
    let checksum = body.fold(0, crc32c::crc32c_append);
    let fields = [length, length_checksum(length), checksum];
    let mut header = [0; HEADER_BYTES];
    for (place, field) in header.as_chunks_mut::<4>().0.iter_mut().zip(fields) {
        place.copy_from_slice(&field.to_le_bytes());
    }
    Some(header)
}

/// Cuts received bytes into frames.
///
/// Read into [`Receiver::room`], report the count with [`Receiver::received`], take frames with
/// [`Receiver::next_frame`] until it returns `None`, and read again.
#[derive(Debug)]
pub struct Receiver {
    /// Always initialised; the first `filled` bytes are received and not yet taken.
    /// `filled <= buffer.len()`.
    buffer: BytesMut,
    filled: usize,
    frame_bytes_max: usize,
    /// HTTP messages are accepted as well.
    takes_http: bool,
    /// The stream consists of HTTP messages.
    is_http: bool,
}

impl Receiver {
    /// A receiver that refuses bodies over `frame_bytes_max` bytes.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            filled: 0,
            frame_bytes_max,
            takes_http: false,
            is_http: false,
        }
    }

    /// Sets whether HTTP messages are accepted as well.
    #[must_use]
    pub fn taking_http(self, takes_http: bool) -> Self {
        Self { takes_http, ..self }
    }

    /// Sets another limit, from the next frame on.
    pub fn limit(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// The buffer space for the next read; never empty.
    pub fn room(&mut self) -> &mut [u8] {
        if self.buffer.len() == self.filled {
            self.grow(self.filled + self.room_bytes_min());
        }
        self.buffer.get_mut(self.filled..).unwrap_or_default()
    }

    /// Records that `count` bytes were read into that space.
    pub fn received(&mut self, count: usize) {
        self.filled = self.filled.saturating_add(count).min(self.buffer.len());
    }

    /// The body of the next complete frame; `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`FrameError`]: this stream can't be trusted any further.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let received = self.buffer.get(..self.filled).unwrap_or_default();
        self.is_http |= self.takes_http && http::begins(received);
        if self.is_http {
            return self.next_http();
        }
        let Some((length, expected)) = self.header()? else {
            self.ensure(self.room_bytes_min());
            return Ok(None);
        };
        let whole = HEADER_BYTES + length;
        if self.filled < whole {
            // Grow in proportion to the bytes actually received.
            let more = whole - self.filled;
            self.ensure(more.min(self.filled.max(self.room_bytes_min())));
            return Ok(None);
        }
        let frame = self.buffer.split_to(whole).freeze();
        self.filled -= whole;
        let body = frame.slice(HEADER_BYTES..);
        let found = crc32c::crc32c(&body);
        if found == expected {
            Ok(Some(body))
        } else {
            Err(FrameError::Checksum { expected, found })
        }
    }

    /// Whether no part of a frame is waiting for the rest.
    pub(crate) fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// Whether the stream consists of HTTP messages.
    pub(crate) fn is_http(&self) -> bool {
        self.is_http
    }

    /// The body of the next complete HTTP request or non-empty response.
    fn next_http(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            let received = self.buffer.get(..self.filled).unwrap_or_default();
            let is_answer = received.starts_with(b"HTTP");
            let Some((head, length_bytes)) = http::lengths(received)? else {
                self.ensure(self.room_bytes_min());
                return Ok(None);
            };
            // JSON is longer than the binary encoding.
            let frame_bytes_max = self.frame_bytes_max.saturating_mul(2).saturating_add(1024);
            let length = usize::try_from(length_bytes).ok().filter(|it| *it <= frame_bytes_max);
            let length = length.ok_or(FrameError::TooLarge { length_bytes, frame_bytes_max })?;
            if self.filled < head + length {
                let more = head + length - self.filled;
                self.ensure(more.min(self.filled.max(self.room_bytes_min())));
                return Ok(None);
            }
            let message = self.buffer.split_to(head + length).freeze();
            self.filled -= head + length;
            if length > 0 || !is_answer {
                return Ok(Some(message.slice(head..)));
            }
        }
    }

    fn header(&self) -> Result<Option<(usize, u32)>, FrameError> {
        let received = self.buffer.get(..self.filled).unwrap_or_default();
        let Some(length) = field(received, 0) else { return Ok(None) };
        let Some(check) = field(received, 4) else { return Ok(None) };
        if check != length_checksum(length) {
            return Err(FrameError::Length);
        }
        let length_bytes = u64::from(length);
        let frame_bytes_max = self.frame_bytes_max;
        let length = usize::try_from(length).ok().filter(|length| *length <= frame_bytes_max);
        let length = length.ok_or(FrameError::TooLarge { length_bytes, frame_bytes_max })?;
        Ok(field(received, 8).map(|checksum| (length, checksum)))
    }

    /// Makes sure that `room_bytes` more bytes fit.
    fn ensure(&mut self, room_bytes: usize) {
        if self.buffer.len() - self.filled < room_bytes {
            self.grow(self.filled + room_bytes);
        }
    }

    /// The buffer size when no large frame is pending.
    fn usual_bytes(&self) -> usize {
        self.frame_bytes_max.clamp(RECEIVE_BYTES_MIN, RECEIVE_BYTES)
    }

    fn room_bytes_min(&self) -> usize {
        ROOM_BYTES_MIN.min(self.usual_bytes())
    }

    /// Switches to a new buffer. The old one lives as long as the bodies sliced from it.
    fn grow(&mut self, bytes_min: usize) {
        let bytes = bytes_min.max(self.usual_bytes());
        let mut fresh = BytesMut::with_capacity(bytes);
        fresh.extend_from_slice(self.buffer.get(..self.filled).unwrap_or_default());
        fresh.resize(bytes, 0);
        self.buffer = fresh;
    }
}

/// The checksum of a length. It is non-zero for length 0, so a stream of zeroes is not a valid
/// stream of frames.
fn length_checksum(length: u32) -> u32 {
    let step = |sum: u32| CRC32C_OF_BYTES.get(sum as usize & 0xff).unwrap_or(&0) ^ (sum >> 8);
    !step(step(step(step(!length))))
}

/// The table of the bytewise algorithm. For four bytes it takes
/// a fifth of the instructions that the library needs to set up.
#[expect(clippy::indexing_slicing, reason = "it is evaluated by the compiler")]
static CRC32C_OF_BYTES: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0_u32;
    while byte < 256 {
        let mut sum = byte;
        let mut bit = 0;
        while bit < 8 {
            sum = (sum >> 1) ^ (0x82f6_3b78 * (sum & 1));
            bit += 1;
        }
        table[byte as usize] = sum;
        byte += 1;
    }
    table
};

/// Four bytes of a header as a number.
fn field(received: &[u8], at: usize) -> Option<u32> {
    let bytes = received.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 1 << 20;

    #[test]
    fn checksum_of_a_length_is_its_crc32c() {
        for length in (0..1_000).chain((0..1_000).map(|nth: u32| nth.wrapping_mul(0x9e37_79b1))) {
            assert_eq!(length_checksum(length), crc32c::crc32c(&length.to_le_bytes()));
        }
    }

    fn frame(body: &[u8]) -> Vec<u8> {
        let mut bytes = header([body].into_iter(), MAX).unwrap().to_vec();
        bytes.extend_from_slice(body);
        bytes
    }

    /// The first bytes of a frame with a body of this length.
    fn frame_of(length: usize) -> Vec<u8> {
        let body = vec![7; length];
        header([&body[..]].into_iter(), length).unwrap().into_iter().chain(body).collect()
    }

    fn receive(stream: &[u8], step: usize) -> Result<Vec<Bytes>, FrameError> {
        let mut receiver = Receiver::new(MAX);
        let mut frames = Vec::new();
        for piece in stream.chunks(step) {
            let mut rest = piece;
            while !rest.is_empty() {
                let room = receiver.room();
                let count = room.len().min(rest.len());
                room[..count].copy_from_slice(&rest[..count]);
                receiver.received(count);
                rest = &rest[count..];
                while let Some(body) = receiver.next_frame()? {
                    frames.push(body);
                }
            }
        }
        Ok(frames)
    }

    #[test]
    fn frames_come_back_however_the_stream_is_cut() {
        let bodies =
            [vec![], vec![7; 3], vec![1; RECEIVE_BYTES - 20], vec![2; 300_000], vec![9; 5]];
        let stream: Vec<u8> = bodies.iter().flat_map(|body| frame(body)).collect();
        for step in [1, 7, 8, 4096, 65_536, stream.len()] {
            assert_eq!(receive(&stream, step).unwrap(), bodies, "cut into pieces of {step}");
        }
    }

    #[test]
    fn a_header_of_pieces_is_the_header_of_the_whole() {
        let whole = header([&b"abcdef"[..]].into_iter(), MAX);
        assert_eq!(header([&b"ab"[..], b"", b"cdef"].into_iter(), MAX), whole);
        assert_eq!(header([&b"abcdef"[..]].into_iter(), 5), None);
    }

    #[test]
    fn every_flipped_bit_is_an_error_as_soon_as_its_part_is_there() {
        let good = frame(b"what was sent");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // A damaged length is seen in the header alone, without waiting for a body of that
            // length.
            let in_length = bit < 64;
            let there = if in_length { &bad[..8] } else { &bad[..] };
            match receive(there, there.len()) {
                Ok(_) => panic!("bit {bit} went unseen"),
                Err(FrameError::Length) => assert!(in_length, "bit {bit}"),
                Err(FrameError::Checksum { .. }) => assert!(!in_length, "bit {bit}"),
                Err(error) => panic!("bit {bit}: {error}"),
            }
        }
    }

    #[test]
    fn what_is_announced_reserves_nothing() {
        let mut receiver = Receiver::new(64 << 20);
        let whole = frame_of(64 << 20);
        let mut come = 0;
        while come < 1 << 20 {
            let room = receiver.room();
            let count = room.len().min(1000);
            room[..count].copy_from_slice(&whole[come..come + count]);
            receiver.received(count);
            come += count;
            assert_eq!(receiver.next_frame(), Ok(None));
            let reserved = receiver.buffer.len();
            assert!(reserved <= (2 * come).max(RECEIVE_BYTES), "{reserved} bytes for {come}");
        }
    }

    #[test]
    fn before_a_handshake_a_kilobyte_is_reserved() {
        let mut receiver = Receiver::new(64);
        assert_eq!(receiver.room().len(), RECEIVE_BYTES_MIN);
        receiver.limit(MAX);
        let room = receiver.room().len();
        receiver.received(room);
        assert_eq!(receiver.next_frame(), Err(FrameError::Length), "zeroes are no frames");
    }

    #[test]
    fn a_length_over_the_limit_is_refused_before_it_is_allocated() {
        let mut stream = frame(b"x");
        stream[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        stream[4..8].copy_from_slice(&length_checksum(u32::MAX).to_le_bytes());
        let expected =
            FrameError::TooLarge { length_bytes: u64::from(u32::MAX), frame_bytes_max: MAX };
        assert_eq!(receive(&stream, 8), Err(expected));
    }
}
