//! Write coalescing: one write to the socket for all the responses of a turn.
//!
//! `h2` writes and flushes after every frame of more than 256 bytes, which is a system call and a
//! packet for each small response. So its output is copied here, and its flushes do nothing until
//! the connection's driver [releases](Coalescing::release) them.

use std::{
    io::{ErrorKind, IoSlice, Result as IoResult},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::admission::Charge;

/// The first size of the buffer, which is not charged.
const FIRST_BYTES: usize = 16 << 10;
/// The size limit of the buffer. A larger write goes to the socket without a copy. Most clients
/// take frames of 16 KiB, and copying one costs less than a system call and a wake-up for it.
const GATHERED_BYTES_MAX: usize = 128 << 10;

/// The driver's end.
#[derive(Debug, Default)]
pub(super) struct Coalescing {
    holds: AtomicBool,
    owes_flush: AtomicBool,
}

impl Coalescing {
    /// Flushes do nothing from now on.
    pub(super) fn hold(&self) {
        self.holds.store(true, Relaxed);
    }

    /// Enables flushes again. Returns whether one was held back: then `h2` must be polled again,
    /// and flushes as it does in every poll.
    pub(super) fn release(&self) -> bool {
        self.holds.store(false, Relaxed);
        self.owes_flush.swap(false, Relaxed)
    }
}

/// The end that `h2` writes to.
pub(super) struct Coalesced<T> {
    stream: T,
    /// Takes no memory while the connection is idle.
    unsent: BytesMut,
    /// The charge for the buffer, once it has outgrown its first size.
    charge: Charge,
    coalescing: Arc<Coalescing>,
}

impl<T: AsyncWrite + Unpin> Coalesced<T> {
    pub(super) fn new(stream: T, charge: Charge) -> (Self, Arc<Coalescing>) {
        let coalescing = Arc::<Coalescing>::default();
        (
            Self { stream, unsent: BytesMut::new(), charge, coalescing: Arc::clone(&coalescing) },
            coalescing,
        )
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<IoResult<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        self.unsent = BytesMut::new();
        self.charge.set(0);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Coalesced<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<IoResult<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<IoResult<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if self.unsent.len() + bytes > GATHERED_BYTES_MAX {
            ready!(self.poll_send(cx))?;
        }
        if bytes > GATHERED_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        }
        let needed = self.unsent.len() + bytes;
        if needed > self.unsent.capacity() {
            let size = if needed <= FIRST_BYTES { FIRST_BYTES } else { GATHERED_BYTES_MAX };
            let earlier = std::mem::replace(&mut self.unsent, BytesMut::with_capacity(size));
            self.unsent.extend_from_slice(&earlier);
            self.charge.set(size - FIRST_BYTES);
        }
        for slice in slices {
            self.unsent.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<IoResult<()>> {
        if self.coalescing.holds.load(Relaxed) && !self.unsent.is_empty() {
            self.coalescing.owes_flush.store(true, Relaxed);
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<IoResult<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Coalesced<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<IoResult<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::admission::{ClientId, MemoryBudget};

    #[tokio::test]
    async fn writes_are_gathered_in_order_up_to_the_limit_and_until_they_are_released() {
        let account = MemoryBudget::new(1 << 30).open(ClientId::default());
        let (mut socket, coalescing) = Coalesced::new(Vec::new(), account.charge(0));
        let (mut all, mut sent) = (Vec::new(), Vec::new());
        coalescing.hold();
        for (fill, bytes) in (0..).zip([9, GATHERED_BYTES_MAX - 9, 1, GATHERED_BYTES_MAX + 1, 5]) {
            all.extend(vec![fill; bytes]);
            socket.write_all(&vec![fill; bytes]).await.unwrap();
            socket.flush().await.unwrap();
            assert!(socket.unsent.capacity() <= FIRST_BYTES + socket.charge.bytes());
            sent.push(socket.stream.len());
        }
        assert_eq!(sent, [0, 0, GATHERED_BYTES_MAX, all.len() - 5, all.len() - 5]);
        assert!(coalescing.release());
        socket.flush().await.unwrap();
        assert_eq!((socket.stream, socket.unsent.capacity(), socket.charge.bytes()), (all, 0, 0));
        assert!(!coalescing.release());
    }
}
