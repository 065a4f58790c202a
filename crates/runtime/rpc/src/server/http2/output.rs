//! The frames that wait for the socket. All frames of a turn leave in one write.
//!
//! Small payloads are copied behind their frames' heads. Large ones are not copied: the write
//! gathers them from where they are.

use std::{
    collections::VecDeque,
    io::{ErrorKind, IoSlice, Result as IoResult},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

use super::{
    buffer,
    frame::{
        CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, FrameHead, HEAD_BYTES,
        HEADERS,
    },
};
use crate::admission::Charge;

/// The number of slices in one write.
const SLICES_MAX: usize = 512;
/// A smaller payload is copied, since one more slice would cost the kernel as much.
const GATHERED_BYTES_MIN: usize = 1 << 10;

/// The unsent frames of one connection.
#[derive(Debug, Default)]
pub(super) struct Output {
    copied: Vec<u8>,
    /// The part of `copied` that is written.
    written: usize,
    shared: VecDeque<Shared>,
    shared_bytes: usize,
    /// The last frame and its place in `copied`, while it is a DATA frame that may grow.
    open: Option<(usize, FrameHead)>,
    /// The socket may buffer what it was given, as TLS does.
    owes_flush: bool,
}

/// A payload that is not copied.
#[derive(Debug)]
struct Shared {
    /// Its place in [`Output::copied`].
    at: usize,
    bytes: Bytes,
    /// Accounts for this payload or earlier ones, until they are written.
    _charge: Option<Charge>,
}

impl Output {
    /// The number of unsent bytes.
    pub(super) fn len(&self) -> usize {
        self.copied.len() - self.written + self.shared_bytes
    }

    /// Appends a frame whose payload has these parts.
    pub(super) fn frame(&mut self, kind: u8, flags: u8, stream: u32, parts: &[&[u8]]) {
        let len = parts.iter().map(|part| part.len()).sum();
        self.begin(FrameHead { len, kind, flags, stream });
        for part in parts {
            self.copied.extend_from_slice(part);
        }
    }

    /// Appends the header block that `encode` writes, in as many frames as it needs.
    pub(super) fn headers(&mut self, stream: u32, ends: bool, encode: impl FnOnce(&mut Vec<u8>)) {
        let flags = if ends { END_STREAM } else { 0 };
        let head = FrameHead { len: 0, kind: HEADERS, flags, stream };
        let at = self.begin(head);
        encode(&mut self.copied);
        let len = self.copied.len() - at - HEAD_BYTES;
        if len <= FRAME_BYTES_MAX {
            return self.rewrite(at, FrameHead { len, flags: flags | END_HEADERS, ..head });
        }
        self.rewrite(at, FrameHead { len: FRAME_BYTES_MAX, ..head });
        let rest = self.copied.split_off(at + HEAD_BYTES + FRAME_BYTES_MAX);
        let mut parts = rest.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(part) = parts.next() {
            let flags = if parts.peek().is_none() { END_HEADERS } else { 0 };
            self.frame(CONTINUATION, flags, stream, &[part]);
        }
    }

    /// Moves up to `len_max` bytes from `piece` into a DATA frame of at most `frame_bytes_max`, and
    /// returns their number. It fills up the last frame if it can: each frame costs the client.
    pub(super) fn data(
        &mut self,
        stream: u32,
        piece: &mut Bytes,
        len_max: usize,
        frame_bytes_max: usize,
    ) -> usize {
        let open = self.open.filter(|(_, it)| it.stream == stream && it.len < frame_bytes_max);
        let (at, mut head) = open.unwrap_or_else(|| {
            let head = FrameHead { len: 0, kind: DATA, flags: 0, stream };
            (self.begin(head), head)
        });
        let len = piece.len().min(len_max).min(frame_bytes_max - head.len);
        if len < GATHERED_BYTES_MIN {
            self.copied.extend_from_slice(piece.get(..len).unwrap_or_default());
            piece.advance(len);
        } else {
            let bytes = piece.split_to(len);
            self.shared.push_back(Shared { at: self.copied.len(), bytes, _charge: None });
            self.shared_bytes += len;
        }
        head.len += len;
        self.rewrite(at, head);
        self.open = Some((at, head));
        len
    }

    /// Keeps `charge` until the payloads that were not copied so far are written.
    pub(super) fn hold(&mut self, charge: Charge) {
        if let Some(&Shared { at, .. }) = self.shared.back() {
            self.shared.push_back(Shared { at, bytes: Bytes::new(), _charge: Some(charge) });
        }
    }

    /// Writes everything, and flushes the socket.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<IoResult<()>> {
        self.open = None;
        while self.len() > 0 {
            let socket = Pin::new(&mut *socket);
            let written = if self.shared.is_empty() {
                socket.poll_write(cx, self.copied.get(self.written..).unwrap_or_default())
            } else {
                socket.poll_write_vectored(cx, &self.slices())
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.advance(count),
            }
            self.owes_flush = true;
        }
        self.copied.clear();
        self.written = 0;
        if self.owes_flush {
            ready!(Pin::new(socket).poll_flush(cx))?;
            self.owes_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// A copy of the unsent bytes, which keeps no response's buffer alive.
    pub(super) fn to_vec(&self) -> Vec<u8> {
        self.parts().collect::<Vec<_>>().concat()
    }

    /// Ends a turn. Returns the memory that the output keeps, apart from the uncopied payloads.
    pub(super) fn end_turn(&mut self) -> usize {
        self.open = None;
        if self.written > self.copied.len() / 2 {
            self.copied.drain(..self.written);
            for shared in &mut self.shared {
                shared.at -= self.written;
            }
            self.written = 0;
        }
        buffer::give_back(&mut self.copied);
        if self.len() == 0 {
            (self.copied, self.shared) = Default::default();
        }
        self.copied.capacity()
    }

    /// Appends a frame's head, and returns its place.
    fn begin(&mut self, head: FrameHead) -> usize {
        self.open = None;
        buffer::borrow(&mut self.copied);
        self.copied.extend_from_slice(&head.bytes());
        self.copied.len() - HEAD_BYTES
    }

    fn rewrite(&mut self, at: usize, head: FrameHead) {
        if let Some(place) = self.copied.get_mut(at..at + HEAD_BYTES) {
            place.copy_from_slice(&head.bytes());
        }
    }

    /// The unsent bytes, in their order.
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = self.written;
        let places = self.shared.iter().map(|it| (it.at, &*it.bytes));
        places.chain([(self.copied.len(), &[][..])]).flat_map(move |(at, bytes)| {
            [self.copied.get(std::mem::replace(&mut from, at)..at).unwrap_or_default(), bytes]
        })
    }

    /// The first of them.
    fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(SLICES_MAX.min(2 * self.shared.len() + 1));
        slices.extend(self.parts().filter(|it| !it.is_empty()).take(SLICES_MAX).map(IoSlice::new));
        slices
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(shared) = self.shared.front_mut() {
            let copied = count.min(shared.at - self.written);
            self.written += copied;
            let taken = (count - copied).min(shared.bytes.len());
            shared.bytes.advance(taken);
            self.shared_bytes -= taken;
            count -= copied + taken;
            if self.written < shared.at || !shared.bytes.is_empty() {
                return;
            }
            self.shared.pop_front();
        }
        self.written += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_a_list_are_gathered_across_frames() {
        let mut output = Output::default();
        let value = Bytes::from(vec![7; 3000]);
        for mut piece in (0..80).flat_map(|_| [Bytes::from_static(&[1; 90]), value.clone()]) {
            while !piece.is_empty() {
                output.data(1, &mut piece, usize::MAX, FRAME_BYTES_MAX);
            }
        }
        assert!(output.copied.len() < output.len() / 16, "{} are copied", output.copied.len());
        assert_eq!(output.slices().iter().map(|it| it.len()).sum::<usize>(), output.len());
    }
}
