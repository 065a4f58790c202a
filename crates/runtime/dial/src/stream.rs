//! An open connection, with or without TLS.

use std::{
    fmt,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use quorate_tls::{certificate_algorithm, key_exchange};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::client::TlsStream;

use crate::{
    FirstReply,
    greeting::{Reporter, tls_error},
};

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// An open connection to a [`Target`](crate::Target).
pub struct Stream {
    socket: Box<dyn Socket>,
    /// Set until the server's first reply, if a [`Greeting`](crate::Greeting) may observe it.
    reporter: Option<Reporter>,
    key_exchange: &'static str,
    certificate_algorithm: &'static str,
}

impl Stream {
    pub(crate) fn plain(socket: Box<dyn Socket>) -> Self {
        Self { socket, reporter: None, key_exchange: "none", certificate_algorithm: "none" }
    }

    pub(crate) fn secure(socket: TlsStream<Box<dyn Socket>>) -> Self {
        let (_, state) = socket.get_ref();
        Self {
            key_exchange: key_exchange(state),
            certificate_algorithm: certificate_algorithm(state),
            socket: Box::new(socket),
            reporter: None,
        }
    }

    pub(crate) fn reporting_to(self, reporter: Reporter) -> Self {
        Self { reporter: Some(reporter), ..self }
    }

    /// The name of the TLS key exchange, or `none`.
    pub fn key_exchange(&self) -> &'static str {
        self.key_exchange
    }

    /// The algorithm of the server's certificate, or `none`.
    pub fn certificate_algorithm(&self) -> &'static str {
        self.certificate_algorithm
    }

    /// A write that fails before the server's first reply may hide the alert that gives the reason.
    fn read_alert<T>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if matches!(written, Poll::Ready(Err(_))) && self.reporter.is_some() {
            // A broken socket becomes readable, and then the write fails again.
            let _ = ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [0])));
        }
        written
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("key_exchange", &self.key_exchange).finish_non_exhaustive()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer));
        if let Some(reporter) = self.reporter.take() {
            let reply = match &read {
                Ok(()) => buffer.filled().get(before).copied().map(FirstReply::Byte),
                Err(error) => tls_error(error).map(FirstReply::Rejected),
            };
            reporter.report(reply.unwrap_or(FirstReply::Closed));
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.read_alert(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.read_alert(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let written = Pin::new(&mut self.socket).poll_flush(cx);
        self.read_alert(cx, written)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
