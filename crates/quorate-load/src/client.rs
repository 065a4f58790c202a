//! gRPC calls straight on HTTP/2.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use prost::Message;
use tokio::net::TcpStream;

/// Before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// One connection, for any number of clients.
#[derive(Clone, Debug)]
pub(crate) struct Channel(SendRequest<Bytes>);

/// A call whose answers have begun.
#[derive(Debug)]
pub(crate) struct Call {
    requests: SendStream<Bytes>,
    answers: RecvStream,
    unread: BytesMut,
}

impl Channel {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(1 << 20)
            .initial_connection_window_size(16 << 20)
            .data_frame_budget(1 << 30)
            .handshake(socket)
            .await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// One request and its answer. An answer of a type with fewer fields is cheaper to read, and `()` has none.
    pub(crate) async fn unary<A: Message + Default>(
        &self,
        uri: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let mut call = self.begin(uri, request, true).await?;
        let answer = call.next().await?;
        while call.answers.data().await.transpose()?.is_some() {}
        call.check_end().await?;
        Ok(answer)
    }

    /// Begins a call that takes further requests.
    pub(crate) async fn stream(&self, uri: &'static str, first: &impl Message) -> Result<Call> {
        self.begin(uri, first, false).await
    }

    async fn begin(&self, uri: &'static str, first: &impl Message, is_last: bool) -> Result<Call> {
        let head = Request::post(Uri::from_static(uri))
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        let (response, mut requests) = self.0.clone().ready().await?.send_request(head, false)?;
        requests.send_data(frame(first)?, is_last)?;
        let (head, answers) = response.await?.into_parts();
        check_status(&head.headers)?;
        Ok(Call { requests, answers, unread: BytesMut::new() })
    }
}

impl Call {
    pub(crate) fn send(&mut self, request: &impl Message) -> Result<()> {
        Ok(self.requests.send_data(frame(request)?, false)?)
    }

    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<A> {
        self.fill(PREFIX_BYTES).await?;
        let (_, bytes) = (self.unread.get_u8(), self.unread.get_u32() as usize);
        self.fill(bytes).await?;
        Ok(A::decode(self.unread.split_to(bytes).freeze())?)
    }

    async fn fill(&mut self, bytes: usize) -> Result<()> {
        self.unread.reserve(bytes.saturating_sub(self.unread.len()));
        while self.unread.len() < bytes {
            let Some(data) = self.answers.data().await.transpose()? else {
                self.check_end().await?;
                anyhow::bail!("the call has ended without an answer");
            };
            self.answers.flow_control().release_capacity(data.len())?;
            self.unread.extend_from_slice(&data);
        }
        Ok(())
    }

    async fn check_end(&mut self) -> Result<()> {
        check_status(
            &self.answers.trailers().await?.context("the call has ended without a status")?,
        )
    }
}

fn frame(message: &impl Message) -> Result<Bytes> {
    let bytes = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + bytes);
    framed.put_u8(0);
    framed.put_u32(bytes.try_into()?);
    message.encode(&mut framed)?;
    Ok(framed.into())
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let status = text("grpc-status").unwrap_or("0");
    ensure!(status == "0", "status {status}: {}", text("grpc-message").unwrap_or_default());
    Ok(())
}
