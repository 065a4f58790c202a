//! Outgoing frames, encoded once and written in batches.
//!
//! Small fields and small payloads are copied into one scratch buffer; larger payloads are
//! referenced without copying. A writer's whole batch goes out in one vectored write, so a hundred
//! messages cost about as many system calls as one.

use std::{
    io::{self, IoSlice, Write},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    compression::Compressor,
    dictionary::Learner,
    frame::{self, HEADER_BYTES},
    http::Side,
    stream::PeerStream,
};

/// Payloads from this size on are not copied. Below it, a copy is cheaper than one more piece in
/// the vectored write.
const SHARED_BYTES_MIN: usize = 1024;

/// The buffer size kept for the next batch, in bytes.
const SCRATCH_BYTES_KEPT: usize = 64 << 10;

/// The most pieces that one system call takes (`IOV_MAX` on Linux).
const PIECES_MAX: usize = 1024;

/// A batch of frames under construction.
///
/// [`Outgoing::begin`], then the body's fields, then [`Outgoing::finish`]; after some frames,
/// [`Outgoing::write_to`].
#[derive(Debug)]
pub struct Outgoing {
    frame_bytes_max: usize,
    /// Headers, fields and small payloads of all frames.
    scratch: Vec<u8>,
    /// The stream in order, except the scratch bytes from `open` on.
    pieces: Vec<Piece>,
    open: usize,
    /// The start of the current frame.
    frame: Mark,
    /// `None` if compression is disabled.
    compressor: Option<Compressor>,
    /// Compression is suspended.
    pub(crate) skips_compression: bool,
    /// The HTTP side, if frames are HTTP messages.
    http: Option<Side>,
}

#[derive(Debug)]
enum Piece {
    Scratch(Range<usize>),
    Shared(Bytes),
}

#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    scratch: usize,
    pieces: usize,
    open: usize,
}

impl Outgoing {
    /// An empty batch; bodies over `frame_bytes_max` bytes are refused.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self {
            frame_bytes_max,
            scratch: Vec::new(),
            pieces: Vec::new(),
            open: 0,
            frame: Mark::default(),
            compressor: None,
            skips_compression: false,
            http: None,
        }
    }

    /// Encodes frames as HTTP requests with JSON bodies.
    #[must_use]
    pub fn asking_over_http(self) -> Self {
        Self { http: Some(Side::Asks), compressor: None, ..self }
    }

    /// Encodes frames as HTTP responses with JSON bodies.
    #[must_use]
    pub fn answering_over_http(self) -> Self {
        Self { http: Some(Side::Answers), compressor: None, ..self }
    }

    /// The HTTP side, if frames are HTTP messages.
    pub(crate) fn http(&self) -> Option<Side> {
        self.http
    }

    /// Adds a whole HTTP message.
    ///
    /// # Errors
    /// Its size, when it is far over the limit of a frame.
    pub(crate) fn put_http(&mut self, message: Vec<u8>) -> Result<(), usize> {
        let bytes = message.len();
        if bytes / 2 > self.frame_bytes_max {
            return Err(bytes);
        }
        self.put_rest(message.into());
        Ok(())
    }

    /// Compresses bodies of at least `body_bytes_min` bytes where that saves space.
    #[must_use]
    pub fn compressing(self, body_bytes_min: usize) -> Self {
        Self { compressor: Some(Compressor::new(body_bytes_min)), ..self }
    }

    /// Uses the dictionaries of `learner`, if compression is on. A receiver must have read
    /// everything since [`Outgoing::begin_stream`] to decode the frames.
    pub(crate) fn learning(self, learner: Arc<Learner>) -> Self {
        Self { compressor: self.compressor.map(|it| it.learning(learner)), ..self }
    }

    /// Starts a stream to a new receiver.
    pub(crate) fn begin_stream(&mut self) {
        if let Some(compressor) = &mut self.compressor {
            compressor.begin_stream();
        }
    }

    /// The bytes saved by compression since the last call.
    pub(crate) fn take_saved_bytes(&mut self) -> usize {
        let compressor = self.compressor.as_mut();
        compressor.map_or(0, |compressor| std::mem::take(&mut compressor.saved_bytes))
    }

    /// Begins a frame.
    pub fn begin(&mut self) {
        let scratch = self.scratch.len();
        let pieces = self.pieces.len();
        self.frame = Mark { scratch, pieces, open: self.open };
        self.scratch.extend_from_slice(&[0; HEADER_BYTES]);
    }

    /// Adds one byte to the body.
    pub fn put_u8(&mut self, value: u8) {
        self.scratch.push(value);
    }

    /// Adds a number to the body, four bytes LE.
    pub fn put_u32(&mut self, value: u32) {
        self.scratch.extend_from_slice(&value.to_le_bytes());
    }

    /// Adds a number to the body, eight bytes LE.
    pub fn put_u64(&mut self, value: u64) {
        self.scratch.extend_from_slice(&value.to_le_bytes());
    }

    /// Adds bytes to the body, without their length; large ones are shared, not copied.
    pub fn put_bytes(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.scratch.extend_from_slice(bytes);
            return;
        }
        self.close_scratch();
        self.pieces.push(Piece::Shared(bytes.clone()));
    }

    /// Ends the frame.
    ///
    /// # Errors
    /// The size of the body, when it is over the limit; the frame is left out of the batch then.
    pub fn finish(&mut self) -> Result<(), usize> {
        let Some(header) = frame::header(self.body(), self.frame_bytes_max) else {
            let bytes = self.body().map(<[u8]>::len).sum();
            self.scratch.truncate(self.frame.scratch);
            self.pieces.truncate(self.frame.pieces);
            self.open = self.frame.open;
            return Err(bytes);
        };
        let header = self.compress().unwrap_or(header);
        let start = self.frame.scratch;
        if let Some(space) = self.scratch.get_mut(start..start + HEADER_BYTES) {
            space.copy_from_slice(&header);
        }
        Ok(())
    }

    /// Replaces the current body with its compressed form if that saves space, and returns the new
    /// header.
    fn compress(&mut self) -> Option<[u8; HEADER_BYTES]> {
        let mut compressor = self.compressor.take_if(|_| !self.skips_compression)?;
        let header = compressor.pack(self.body()).and_then(|packed| {
            let header = frame::header([packed].into_iter(), self.frame_bytes_max)?;
            self.scratch.truncate(self.frame.scratch + HEADER_BYTES);
            self.pieces.truncate(self.frame.pieces);
            self.open = self.frame.open;
            self.scratch.extend_from_slice(packed);
            Some(header)
        });
        compressor.let_go(header.is_some());
        self.compressor = Some(compressor);
        header
    }

    /// Size of all frames together.
    pub fn bytes(&self) -> usize {
        let closed: usize = self.slices().map(<[u8]>::len).sum();
        closed + (self.scratch.len() - self.open)
    }

    /// Writes all frames, and empties the batch.
    ///
    /// # Errors
    /// The stream's error. An unknown part of the batch was written, and the batch is empty.
    pub fn write_to(&mut self, stream: &mut impl Write) -> io::Result<()> {
        self.close_scratch();
        if self.pieces.is_empty() {
            return Ok(());
        }
        let mut slices: Vec<IoSlice<'_>> = self.slices().map(IoSlice::new).collect();
        let outcome = write_all_vectored(stream, &mut slices);
        self.clear();
        outcome
    }

    /// Adds already encoded frame bytes. Call it only between frames.
    pub(crate) fn put_rest(&mut self, rest: Bytes) {
        self.close_scratch();
        self.pieces.push(Piece::Shared(rest));
    }

    /// Writes as much as the socket accepts without blocking, and empties the batch. Returns the
    /// unwritten rest, ready for the socket.
    ///
    /// # Errors
    /// The socket's error: the connection is broken.
    pub(crate) fn write_now(&mut self, stream: &PeerStream) -> io::Result<Bytes> {
        self.close_scratch();
        let rest = match stream.seal(self.slices()) {
            Ok(Some(sealed)) => {
                let sent = send_now(stream, &[IoSlice::new(&sealed)]);
                sent.map(|sent| Bytes::from(sealed).slice(sent..))
            }
            Ok(None) if self.pieces.len() == 1 => {
                let only = IoSlice::new(self.slices().next().unwrap_or_default());
                send_now(stream, &[only]).map(|sent| self.behind(sent))
            }
            Ok(None) => {
                let slices = self.slices().take(PIECES_MAX).map(IoSlice::new);
                send_now(stream, &slices.collect::<Vec<_>>()).map(|sent| self.behind(sent))
            }
            Err(error) => Err(error),
        };
        self.clear();
        rest
    }

    /// All bytes but the first `skip`.
    fn behind(&self, mut skip: usize) -> Bytes {
        if skip >= self.slices().map(<[u8]>::len).sum() {
            return Bytes::new();
        }
        let mut rest = Vec::new();
        for slice in self.slices() {
            rest.extend_from_slice(slice.get(skip..).unwrap_or_default());
            skip = skip.saturating_sub(slice.len());
        }
        rest.into()
    }

    fn clear(&mut self) {
        self.scratch.clear();
        self.pieces.clear();
        // Release the memory of a large batch.
        self.scratch.shrink_to(SCRATCH_BYTES_KEPT);
        self.pieces.shrink_to(PIECES_MAX);
        self.open = 0;
    }

    /// The body of the current frame, in pieces.
    fn body(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let start = self.frame.scratch + HEADER_BYTES;
        let pieces = self.pieces.get(self.frame.pieces..).unwrap_or_default();
        let closed = pieces.iter().map(move |piece| match piece {
            Piece::Scratch(range) => {
                self.scratch.get(range.start.max(start)..range.end).unwrap_or_default()
            }
            Piece::Shared(bytes) => bytes,
        });
        closed.chain([self.scratch.get(self.open.max(start)..).unwrap_or_default()])
    }

    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces.iter().map(|piece| match piece {
            Piece::Scratch(range) => self.scratch.get(range.clone()).unwrap_or_default(),
            Piece::Shared(bytes) => bytes,
        })
    }

    fn close_scratch(&mut self) {
        let end = self.scratch.len();
        if self.open < end {
            self.pieces.push(Piece::Scratch(self.open..end));
            self.open = end;
        }
    }
}

/// Sends without blocking, and returns the number of bytes that the socket accepted.
#[cfg(target_os = "linux")]
fn send_now(stream: &PeerStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    match stream.socket().send_vectored_with_flags(slices, flags) {
        Err(error) if is_for_later(&error) => Ok(0),
        sent => sent,
    }
}

/// Leaves all bytes to the writer thread. Windows has no flag that keeps one send from blocking,
/// and macOS honours `MSG_DONTWAIT` only for receiving.
#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the signature on Linux")]
fn send_now(_: &PeerStream, _: &[IoSlice<'_>]) -> io::Result<usize> {
    Ok(0)
}

/// Whether the error is transient.
#[cfg(target_os = "linux")]
fn is_for_later(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn write_all_vectored(stream: &mut impl Write, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    let mut rest = slices;
    while !rest.is_empty() {
        let now = rest.get(..rest.len().min(PIECES_MAX)).unwrap_or_default();
        match stream.write_vectored(now) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => IoSlice::advance_slices(&mut rest, count),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{compression, frame::Receiver};

    /// Takes a few bytes at a time, as a full socket does.
    struct Trickle(Vec<u8>);

    impl Write for Trickle {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(700);
            self.0.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn received(mut stream: &[u8]) -> Vec<Bytes> {
        let mut receiver = Receiver::new(1 << 20);
        let mut bodies = Vec::new();
        while !stream.is_empty() {
            let room = receiver.room();
            let count = room.len().min(stream.len());
            room[..count].copy_from_slice(&stream[..count]);
            receiver.received(count);
            stream = &stream[count..];
            while let Some(body) = receiver.next_frame().unwrap() {
                bodies.push(body);
            }
        }
        bodies
    }

    #[test]
    fn small_and_shared_pieces_arrive_in_their_order() {
        let mut outgoing = Outgoing::new(1 << 20);
        let large = Bytes::from(vec![5; 3000]);
        for number in 0..3_u8 {
            outgoing.begin();
            outgoing.put_u8(number);
            outgoing.put_bytes(&large);
            outgoing.put_bytes(&Bytes::from_static(b"small"));
            outgoing.put_bytes(&large);
            outgoing.finish().unwrap();
        }
        let mut stream = Trickle(Vec::new());
        let bytes = outgoing.bytes();
        outgoing.write_to(&mut stream).unwrap();
        assert_eq!(bytes, stream.0.len());
        let bodies = received(&stream.0);
        let expected: Vec<Vec<u8>> =
            (0..3_u8).map(|number| [&[number][..], &large, b"small", &large].concat()).collect();
        assert_eq!(bodies, expected);
        assert_eq!(outgoing.bytes(), 0);
    }

    #[test]
    fn compressed_and_plain_frames_arrive_in_their_order() {
        let mut outgoing = Outgoing::new(1 << 20).compressing(100);
        let large = Bytes::from(vec![5; 3000]);
        for number in 0..6_u8 {
            outgoing.begin();
            outgoing.put_u8(number);
            if number % 2 == 0 {
                outgoing.put_bytes(&large);
                outgoing.put_bytes(&Bytes::from_static(b"small"));
            }
            outgoing.finish().unwrap();
        }
        let mut stream = Vec::new();
        outgoing.write_to(&mut stream).unwrap();
        assert_eq!(outgoing.take_saved_bytes() + stream.len(), 3 * 3005 + 6 * (1 + HEADER_BYTES));
        let bodies = received(&stream).into_iter().enumerate().map(|(number, body)| {
            if number % 2 == 0 { compression::unpack(&body).unwrap() } else { body }
        });
        let expected = (0..6_u8).map(|number| match number % 2 {
            0 => [&[number][..], &large, b"small"].concat(),
            _ => vec![number],
        });
        assert!(bodies.eq(expected));
    }

    #[test]
    fn what_a_full_socket_does_not_take_is_given_back() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = PeerStream::dial(socket.into(), "", None, std::time::Duration::MAX).unwrap();
        let (mut far, _) = listener.accept().unwrap();
        let mut outgoing = Outgoing::new(1 << 20);
        let mut sent = 0;
        let mut rest = Bytes::new();
        while rest.is_empty() {
            outgoing.begin();
            outgoing.put_u8(1);
            outgoing.put_bytes(&Bytes::from(vec![7; 100_000]));
            outgoing.finish().unwrap();
            rest = outgoing.write_now(&stream).unwrap();
            sent += 1;
        }
        outgoing.put_rest(rest);
        let writer = std::thread::spawn(move || outgoing.write_to(&mut &stream).unwrap());
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut far, &mut bytes).unwrap();
        writer.join().unwrap();
        let bodies = received(&bytes);
        assert_eq!(bodies.len(), sent);
        assert!(bodies.iter().all(|body| body.len() == 100_001));
    }

    #[test]
    fn a_frame_over_the_limit_leaves_its_neighbours_whole() {
        let mut outgoing = Outgoing::new(2000);
        for size in [10, 1990, 2500, 30] {
            outgoing.begin();
            outgoing.put_bytes(&Bytes::from(vec![1; size]));
            assert_eq!(outgoing.finish(), if size > 2000 { Err(size) } else { Ok(()) });
        }
        let mut stream = Vec::new();
        outgoing.write_to(&mut stream).unwrap();
        let sizes: Vec<usize> = received(&stream).iter().map(Bytes::len).collect();
        assert_eq!(sizes, [10, 1990, 30]);
    }

    #[test]
    fn the_room_of_a_large_batch_is_given_back() {
        let mut outgoing = Outgoing::new(1 << 20);
        outgoing.scratch.resize(1 << 20, 0);
        outgoing.clear();
        assert!(outgoing.scratch.capacity() <= SCRATCH_BYTES_KEPT);
    }
}
