//! Connections to servers that are there, and not only their sockets.
//!
//! The system takes connections for a process that is stopped, swapped out or stuck, and an HTTP/2 client may send before the
//! server has said a word. So a connection counts as made when the server's first bytes have come, its `SETTINGS`, as in
//! Go's gRPC library, which etcdctl uses (RFC 9113, section 3.4: a server must send them first).

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_tls::{Tls, certificate_algorithm, key_exchange};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
    sync::oneshot,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use tonic::codegen::{BoxFuture, Service, http::Uri};

use super::dial_error::policy_refusal;

/// The server's first byte, or why its policy refuses this client.
pub(crate) type FirstWord = Result<u8, String>;

/// Makes connections; tells of the first one when its server has spoken.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    tls: Option<Arc<Tls>>,
    /// A socket in the file system, which is dialled instead of the target.
    path: Option<String>,
    /// What the server's certificate must name, if not its host.
    server_name: Option<String>,
    spoke: Arc<Mutex<Option<oneshot::Sender<FirstWord>>>>,
}

impl Connector {
    /// A connector, under TLS or not, and the first byte that the server of its first connection sends; an error when that one has ended
    /// before.
    pub(crate) fn new(
        tls: Option<Arc<Tls>>,
        path: Option<&str>,
        server_name: Option<String>,
    ) -> (Self, oneshot::Receiver<FirstWord>) {
        let (sender, spoke) = oneshot::channel();
        let (path, sender) = (path.map(str::to_owned), Arc::new(Mutex::new(Some(sender))));
        (Self { tls, path, server_name, spoke: sender }, spoke)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<FirstByteStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let (first, tls) = (self.spoke.lock().take(), self.tls.clone());
        let (path, server_name) = (self.path.clone(), self.server_name.clone());
        Box::pin(async move {
            let (host, stream): (_, Box<dyn Stream>) = if let Some(path) = &path {
                (quorate_net::host_of(path), Box::new(UnixStream::connect(path).await?))
            } else {
                let host = target.host().unwrap_or_default().trim_matches(['[', ']']);
                let stream = TcpStream::connect((host, target.port_u16().unwrap_or(80))).await?;
                stream.set_nodelay(true)?;
                (host, Box::new(stream))
            };
            let mut algorithms = ["none"; 2];
            let stream: Box<dyn Stream> = match tls {
                None => stream,
                Some(tls) => {
                    let name = server_name.unwrap_or_else(|| host.to_owned());
                    let name = ServerName::try_from(name).map_err(io::Error::other)?;
                    let stream = TlsConnector::from(tls.client()).connect(name, stream).await?;
                    let (_, state) = stream.get_ref();
                    algorithms = [key_exchange(state), certificate_algorithm(state)];
                    Box::new(stream)
                }
            };
            Ok(TokioIo::new(FirstByteStream { stream, spoke: first, algorithms }))
        })
    }
}

/// A connection, plain or not.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection that tells when something has come.
pub(crate) struct FirstByteStream {
    stream: Box<dyn Stream>,
    spoke: Option<oneshot::Sender<FirstWord>>,
    /// Of the key exchange and of the server's certificate.
    pub(crate) algorithms: [&'static str; 2],
}

impl FirstByteStream {
    /// A write that fails before the server has spoken may hide the alert that says why.
    fn read_alert<T>(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if matches!(written, Poll::Ready(Err(_))) && self.spoke.is_some() {
            // A broken socket becomes readable, and then the write fails again.
            let _ = ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [0])));
        }
        written
    }
}

impl AsyncRead for FirstByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let first = match &polled {
            Poll::Ready(Err(error)) => policy_refusal(error).map(Err),
            Poll::Ready(Ok(())) | Poll::Pending => buffer.filled().get(before).copied().map(Ok),
        };
        if let Some(first) = first
            && let Some(spoke) = self.spoke.take()
        {
            // Who does not wait for it has given up.
            let _ = spoke.send(first);
        }
        polled
    }
}

impl AsyncWrite for FirstByteStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.read_alert(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let written = Pin::new(&mut self.stream).poll_flush(cx);
        self.read_alert(cx, written)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
