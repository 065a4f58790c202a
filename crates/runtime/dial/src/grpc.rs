//! A minimal gRPC client directly on HTTP/2.
//!
//! A load generator shares its machine with the servers that it measures, so a call passes no
//! middleware and no task but the connection's. A broken connection is not dialled again.

use std::{
    io::{self, Read},
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::{GzDecoder, ZlibDecoder};
use h2::{Ping, PingPong, RecvStream, SendStream, client::SendRequest};
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header, request, uri::PathAndQuery,
};
use prost::Message;
use tokio::{
    io::DuplexStream,
    time::{sleep, timeout},
};
pub use tonic::Code;

use crate::{BoxFuture, Stream, Target};

/// The bytes before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The size of a compressed response after decompression.
const INFLATED_BYTES_MAX: usize = 2 << 30;
/// A stream keeps the buffer of a response up to this size, for its next one.
const KEPT_BUFFER_BYTES_MAX: usize = 16 << 10;
/// The size of the headers, and of the trailers, of a server that is not trusted.
const UNTRUSTED_HEADER_BYTES_MAX: u32 = 16 << 10;
/// The pause between pings of such a server, and the time that it has to answer one. HTTP/2 keeps
/// abandoned calls until it can write them, so a silent connection must end.
const UNTRUSTED_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The reason why a call fails.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection or the stream broke.
    #[error("{0}")]
    Broken(h2::Error),
    /// The server ended the call early, without an error status.
    #[error("the call has ended without {0}")]
    Incomplete(&'static str),
    /// The server replied with an error status.
    #[error("status {}: {message}", i32::from(*code))]
    Status {
        /// The status code.
        code: Code,
        /// The server's message.
        message: String,
    },
    /// The response exceeds this many bytes.
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
    /// A message or a header cannot be encoded or decoded.
    #[error("a message is invalid: {0}")]
    Invalid(String),
}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> Self {
        Self::Broken(error)
    }
}

impl CallError {
    fn invalid(error: impl std::error::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// One HTTP/2 connection. Clones share it, and it closes when the last call and clone are dropped.
#[derive(Clone, Debug)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    origin: Uri,
    token: Option<HeaderValue>,
    /// The name of a header that every call has.
    flag: Option<&'static str>,
    response_bytes_max: usize,
}

impl Channel {
    /// Connects to `target`, and spawns the connection's task.
    ///
    /// # Errors
    /// As [`Target::connect`].
    pub fn connect(target: &Target) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            Self::handshake(target, h2::client::Builder::new().data_frame_budget(1 << 30), false)
                .await
        })
    }

    /// Connects to a server that may try to exhaust this process's memory, and bounds what HTTP/2
    /// buffers for it. [`Call::next_bytes`] lets the caller bound the responses.
    ///
    /// # Errors
    /// As [`Target::connect`].
    pub fn connect_untrusted(target: &Target) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            let mut builder = h2::client::Builder::new();
            builder.enable_push(false).max_header_list_size(UNTRUSTED_HEADER_BYTES_MAX);
            Self::handshake(target, builder.data_frame_budget(64 << 20), true).await
        })
    }

    /// Speaks to a server in this process, which has the other end of `pipe`.
    ///
    /// # Errors
    /// The server has closed the pipe.
    pub fn in_process(pipe: DuplexStream) -> BoxFuture<'static, io::Result<Self>> {
        Box::pin(async move {
            let stream = Stream::plain(Box::new(pipe));
            let origin = Uri::from_static("http://localhost");
            let mut builder = h2::client::Builder::new();
            Self::begin_on(stream, origin, builder.data_frame_budget(1 << 30), false).await
        })
    }

    async fn handshake(
        target: &Target,
        builder: &mut h2::client::Builder,
        is_pinged: bool,
    ) -> io::Result<Self> {
        Self::begin_on(target.connect().await?, target.origin(), builder, is_pinged).await
    }

    async fn begin_on(
        stream: Stream,
        origin: Uri,
        builder: &mut h2::client::Builder,
        is_pinged: bool,
    ) -> io::Result<Self> {
        let (sender, mut connection) = builder
            .initial_window_size(1 << 20)
            .initial_connection_window_size(16 << 20)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        let pings = if is_pinged { connection.ping_pong() } else { None };
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = until_silent(pings) => {}
            }
        });
        Ok(Self { sender, origin, token: None, flag: None, response_bytes_max: usize::MAX })
    }

    /// Sends etcd's authentication token, if given, with every call.
    #[must_use]
    pub fn with_token(self, token: Option<HeaderValue>) -> Self {
        Self { token, ..self }
    }

    /// Sends the header `name`, with the value `true`, with every call.
    #[must_use]
    pub fn with_flag(self, name: &'static str) -> Self {
        Self { flag: Some(name), ..self }
    }

    /// Refuses larger responses with [`CallError::TooLarge`].
    #[must_use]
    pub fn with_response_bytes_max(self, response_bytes_max: usize) -> Self {
        Self { response_bytes_max, ..self }
    }

    /// Makes a unary call. A response type with fewer fields is cheaper to decode, and `()` has
    /// none.
    pub async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, CallError> {
        decode(self.unary_framed(path, frame(request)?).await?)
    }

    /// Makes a unary call with a request from [`frame`], and returns the encoded response.
    pub fn unary_framed(
        &self,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            let mut call = self.begin(path, request, true).await?;
            let response = call.next_encoded().await?;
            call.drain().await?;
            Ok(response)
        })
    }

    /// Begins a call with one request.
    pub async fn request(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Call, CallError> {
        self.begin_boxed(path, frame(request)?, true).await
    }

    /// Begins a bidirectional stream with its first request.
    pub async fn stream(
        &self,
        path: &'static str,
        first: &impl Message,
    ) -> Result<Call, CallError> {
        self.begin_boxed(path, frame(first)?, false).await
    }

    /// Posts JSON to an HTTP route. Quorate serves those on the same connection as gRPC.
    pub fn post_json(
        &self,
        path: &'static str,
        json: Bytes,
    ) -> BoxFuture<'_, Result<Response<Vec<u8>>, CallError>> {
        Box::pin(async move {
            let head = self.head(path, "application/json").body(()).map_err(CallError::invalid)?;
            let (response, mut body) =
                self.sender.clone().ready().await?.send_request(head, false)?;
            body.send_data(json, true)?;
            let (head, mut parts) = response.await?.into_parts();
            let mut whole = Vec::new();
            while let Some(part) = parts.data().await.transpose()? {
                parts.flow_control().release_capacity(part.len())?;
                whole.extend_from_slice(&part);
                if whole.len() > self.response_bytes_max {
                    return Err(CallError::TooLarge(self.response_bytes_max));
                }
            }
            Ok(Response::from_parts(head, whole))
        })
    }

    fn begin_boxed(
        &self,
        path: &'static str,
        first: Bytes,
        is_last: bool,
    ) -> BoxFuture<'_, Result<Call, CallError>> {
        Box::pin(self.begin(path, first, is_last))
    }

    async fn begin(
        &self,
        path: &'static str,
        first: Bytes,
        is_last: bool,
    ) -> Result<Call, CallError> {
        if self.sender.current_max_send_streams() == 0 {
            return Err(CallError::Incomplete("a stream, since the server allows none"));
        }
        let head = self.head(path, "application/grpc");
        let head = head.header(header::TE, HeaderValue::from_static("trailers")).body(());
        let head = head.map_err(CallError::invalid)?;
        let (response, mut requests) =
            self.sender.clone().ready().await?.send_request(head, false)?;
        requests.send_data(first, is_last)?;
        let (head, responses) = response.await?.into_parts();
        check_status(&head.headers)?;
        check_http_status(head.status)?;
        let unread = BytesMut::new();
        let bytes_max = self.response_bytes_max;
        Ok(Call { requests, responses, unread, bytes_max })
    }

    fn head(&self, path: &'static str, content_type: &'static str) -> request::Builder {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let head =
            Request::post(uri).header(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        let head = self.flag.into_iter().fold(head, |head, name| head.header(name, "true"));
        match &self.token {
            Some(token) => head.header("token", token.clone()),
            None => head,
        }
    }
}

/// A stream whose response headers have arrived.
#[derive(Debug)]
pub struct Call {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    unread: BytesMut,
    bytes_max: usize,
}

impl Call {
    /// Queues another request.
    pub fn send(&mut self, request: &impl Message) -> Result<(), CallError> {
        Ok(self.requests.send_data(frame(request)?, false)?)
    }

    /// Waits for the next response. The end of the stream is an error.
    pub async fn next<A: Message + Default>(&mut self) -> Result<A, CallError> {
        decode(self.next_boxed().await?)
    }

    fn next_boxed(&mut self) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(self.next_encoded())
    }

    /// Waits for the size of the next response, without reading the response. A compressed one is
    /// refused, since its size is unknown.
    pub fn next_bytes(&mut self) -> BoxFuture<'_, Result<usize, CallError>> {
        Box::pin(async move {
            self.fill(PREFIX_BYTES).await?;
            let mut prefix = &*self.unread;
            match (prefix.get_u8(), prefix.get_u32() as usize) {
                (0, bytes) if bytes <= self.bytes_max => Ok(bytes),
                (0, _) => Err(CallError::TooLarge(self.bytes_max)),
                _ => Err(CallError::Invalid("it is compressed".to_owned())),
            }
        })
    }

    /// Waits for more bytes of the responses, with their prefixes, and returns them uncopied as
    /// HTTP/2 delivers them. Returns `None` once the call has ended successfully.
    pub fn next_part(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, CallError>> {
        Box::pin(async move {
            if !self.unread.is_empty() {
                return Ok(Some(self.unread.split().freeze()));
            }
            let Some(data) = self.responses.data().await.transpose()? else {
                return self.check_end().await.map(|()| None);
            };
            self.responses.flow_control().release_capacity(data.len())?;
            Ok(Some(data))
        })
    }

    /// Waits for the call's status, and drops any further responses.
    pub fn finish(&mut self) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(self.drain())
    }

    async fn drain(&mut self) -> Result<(), CallError> {
        while self.responses.data().await.transpose()?.is_some() {}
        self.check_end().await
    }

    async fn next_encoded(&mut self) -> Result<Bytes, CallError> {
        self.fill(PREFIX_BYTES).await?;
        let is_compressed = self.unread.get_u8() != 0;
        let bytes = self.unread.get_u32() as usize;
        if bytes > self.bytes_max {
            return Err(CallError::TooLarge(self.bytes_max));
        }
        self.fill(bytes).await?;
        let message = self.unread.split_to(bytes).freeze();
        if bytes > KEPT_BUFFER_BYTES_MAX {
            self.unread = BytesMut::from(&*self.unread);
        }
        if is_compressed {
            inflate(&message, self.bytes_max.min(INFLATED_BYTES_MAX))
        } else {
            Ok(message)
        }
    }

    async fn fill(&mut self, bytes: usize) -> Result<(), CallError> {
        self.unread.reserve(bytes.saturating_sub(self.unread.len()));
        while self.unread.len() < bytes {
            let Some(data) = self.responses.data().await.transpose()? else {
                self.check_end().await?;
                return Err(CallError::Incomplete("a response"));
            };
            self.responses.flow_control().release_capacity(data.len())?;
            self.unread.extend_from_slice(&data);
        }
        Ok(())
    }

    async fn check_end(&mut self) -> Result<(), CallError> {
        check_status(&self.responses.trailers().await?.ok_or(CallError::Incomplete("a status"))?)
    }
}

/// Returns when a ping has no answer in time; without `pings`, never.
async fn until_silent(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return std::future::pending().await };
    loop {
        sleep(UNTRUSTED_SILENCE_MAX).await;
        if timeout(UNTRUSTED_SILENCE_MAX, pings.ping(Ping::opaque())).await.is_err() {
            return;
        }
    }
}

/// Encodes a message with gRPC's length prefix.
pub fn frame(message: &impl Message) -> Result<Bytes, CallError> {
    let bytes = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + bytes);
    framed.put_u8(0);
    framed.put_u32(bytes.try_into().map_err(CallError::invalid)?);
    message.encode(&mut framed).map_err(CallError::invalid)?;
    Ok(framed.into())
}

/// Decodes a response of [`Channel::unary_framed`].
pub fn decode<A: Message + Default>(response: Bytes) -> Result<A, CallError> {
    A::decode(response).map_err(CallError::invalid)
}

/// This client never asks for compression, but some versions of TiKV compress for every client
/// once they are configured to.
fn inflate(message: &[u8], bytes_max: usize) -> Result<Bytes, CallError> {
    let mut inflated = Vec::new();
    let limit = bytes_max as u64 + 1;
    let read = match message {
        [0x1f, 0x8b, ..] => GzDecoder::new(message).take(limit).read_to_end(&mut inflated),
        _ => ZlibDecoder::new(message).take(limit).read_to_end(&mut inflated),
    };
    let unknown = |error| format!("its compression is neither gzip nor deflate: {error}");
    if read.map_err(|error| CallError::Invalid(unknown(error)))? > bytes_max {
        return Err(CallError::TooLarge(bytes_max));
    }
    Ok(inflated.into())
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let Some(code) = headers.get("grpc-status").filter(|code| *code != "0") else { return Ok(()) };
    let message = headers.get("grpc-message").map_or(&[][..], HeaderValue::as_bytes);
    let code = Code::from_bytes(code.as_bytes());
    let message = percent_decoded(message);
    Err(CallError::Status { code, message })
}

/// Maps the reply of a proxy or a plain HTTP server, by gRPC's "HTTP to gRPC Status Code Mapping".
fn check_http_status(status: StatusCode) -> Result<(), CallError> {
    let code = match status.as_u16() {
        200 => return Ok(()),
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Err(CallError::Status { code, message: format!("HTTP {status}") })
}

fn percent_decoded(mut text: &[u8]) -> String {
    let mut decoded = Vec::new();
    while let Some((&first, rest)) = text.split_first() {
        let escaped = rest.split_at_checked(2).filter(|_| first == b'%').and_then(|(hex, rest)| {
            Some((u8::from_str_radix(str::from_utf8(hex).ok()?, 16).ok()?, rest))
        });
        let (byte, rest) = escaped.unwrap_or((first, rest));
        decoded.push(byte);
        text = rest;
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connection_to_a_silent_untrusted_server_ends() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Target::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        let channel = Channel::connect_untrusted(&target).await.unwrap();
        tokio::time::pause();
        let call = timeout(3 * UNTRUSTED_SILENCE_MAX, channel.unary::<()>("/a.B/C", &())).await;
        assert!(matches!(call, Ok(Err(CallError::Broken(_)))), "{call:?}");
    }

    #[test]
    fn compressed_response_is_inflated_up_to_a_limit() {
        let mut compressed = Vec::new();
        let mut encoder =
            flate2::read::ZlibEncoder::new(&[7; 100][..], flate2::Compression::fast());
        encoder.read_to_end(&mut compressed).unwrap();
        assert_eq!(inflate(&compressed, 100).unwrap(), [7; 100][..]);
        assert!(matches!(inflate(&compressed, 99), Err(CallError::TooLarge(99))));
        assert!(matches!(inflate(b"snappy", 100), Err(CallError::Invalid(_))));
    }

    #[test]
    fn error_status_keeps_its_code_and_message() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-status", HeaderValue::from_static("12"));
        headers.insert("grpc-message", HeaderValue::from_static("no%20%22caf%C3%A9%22 at 5%"));
        let error = check_status(&headers).unwrap_err();
        assert!(matches!(error, CallError::Status { code: Code::Unimplemented, .. }));
        assert_eq!(error.to_string(), "status 12: no \"café\" at 5%");
    }
}
