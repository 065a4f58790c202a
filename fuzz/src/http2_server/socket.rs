//! A socket in memory that takes only as many bytes as its client allows.

use std::{
    io::{IoSlice, Result},
    mem::take,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The server uses its traits, and the client its methods.
#[derive(Clone)]
pub(crate) struct Socket(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    unread: BytesMut,
    written: Vec<u8>,
    /// The part of `written` that reaches the client.
    flushed: usize,
    /// Whether written bytes wait for a flush, as under TLS.
    buffers: bool,
    room: usize,
    write_bytes_max: usize,
    traffic: usize,
    is_closed: bool,
    is_shut_down: bool,
    /// Each half wakes only a task that it has made wait, so no wake-up hides a missing one.
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket {
    pub(crate) fn new(write_bytes_max: usize, buffers: bool) -> Self {
        let state = State { write_bytes_max, buffers, room: usize::MAX, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn send(&self, bytes: &[u8]) {
        let mut state = self.state();
        state.unread.extend_from_slice(bytes);
        state.reader.take_if(|_| !bytes.is_empty()).into_iter().for_each(Waker::wake);
    }

    pub(crate) fn receive(&self) -> Vec<u8> {
        let mut state = self.state();
        let flushed = take(&mut state.flushed);
        let rest = state.written.split_off(flushed);
        std::mem::replace(&mut state.written, rest)
    }

    pub(crate) fn set_room(&self, bytes: usize) {
        let mut state = self.state();
        state.room = bytes;
        state.writer.take_if(|_| bytes > 0).into_iter().for_each(Waker::wake);
    }

    /// The bytes that the server has read and written.
    pub(crate) fn traffic(&self) -> usize {
        self.state().traffic
    }

    /// Whether the server has ended its output.
    pub(crate) fn is_shut_down(&self) -> bool {
        self.state().is_shut_down
    }

    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        [state.reader.take(), state.writer.take()].into_iter().flatten().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let mut state = self.state();
        if state.unread.is_empty() && !state.is_closed {
            state.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let len = state.unread.len().min(buf.remaining());
        buf.put_slice(&state.unread[..len]);
        state.unread.advance(len);
        state.traffic += len;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let mut state = self.state();
        if state.is_closed {
            return Poll::Ready(Ok(0));
        }
        if state.room == 0 {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut count = 0;
        for slice in slices {
            let len = slice.len().min(state.room.min(state.write_bytes_max) - count);
            // This memory is not the server's.
            allocation_counter::opt_out(|| state.written.extend_from_slice(&slice[..len]));
            count += len;
        }
        state.room -= count;
        state.traffic += count;
        if !state.buffers {
            state.flushed = state.written.len();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.state();
        state.flushed = state.written.len();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.state().is_shut_down = true;
        self.poll_flush(cx)
    }
}
