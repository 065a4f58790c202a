//! gRPC calls straight on HTTP/2.

use std::{fmt, io::Read, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::{GzDecoder, ZlibDecoder};
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{HeaderMap, HeaderValue, Request, Uri, header, uri::PathAndQuery};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinSet,
};

use crate::allowance::Allowance;

/// Before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The most that a compressed answer may make.
const INFLATED_BYTES_MAX: u64 = 2 << 30;
/// How long a cluster may owe an answer beyond the time that is measured.
pub(crate) const ANSWER_WAIT_MAX: Duration = Duration::from_mins(2);

/// Makes connections to clusters that run already.
pub trait Dial: Clone + Send + Sync + 'static {
    /// A new connection to `endpoint`, on which nothing has been said but TLS. Only etcd's API `has_users`.
    fn dial(&self, endpoint: &str, has_users: bool)
    -> impl Future<Output = Result<Dialled>> + Send;
}

/// A connection, plain or not.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// What [`Dial`] gives.
pub struct Dialled {
    /// The connection.
    pub socket: Box<dyn Socket>,
    /// Scheme and authority of every call.
    pub uri: Uri,
    /// What every call shows, if the cluster has users.
    pub token: Option<HeaderValue>,
}

impl fmt::Debug for Dialled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialled").field("uri", &self.uri).finish_non_exhaustive()
    }
}

/// One connection, for any number of clients.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    uri: Uri,
    token: Option<HeaderValue>,
    /// `None`: any amount may be written.
    allowance: Option<Allowance>,
}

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
        let uri = format!("http://{address}").parse()?;
        Self::over(Dialled { socket: Box::new(socket), uri, token: None }).await
    }

    /// As the user that `dial` knows.
    pub(crate) async fn dial(dial: &impl Dial, endpoint: &str) -> Result<Self> {
        Self::over(patiently(dial.dial(endpoint, true)).await?).await
    }

    pub(crate) async fn dial_nameless(dial: &impl Dial, endpoint: &str) -> Result<Self> {
        Self::over(patiently(dial.dial(endpoint, false)).await?).await
    }

    async fn over(Dialled { socket, uri, token }: Dialled) -> Result<Self> {
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(1 << 20)
            .initial_connection_window_size(16 << 20)
            .data_frame_budget(1 << 30)
            .handshake(socket)
            .await?;
        tokio::spawn(connection);
        Ok(Self { sender, uri, token, allowance: None })
    }

    pub(crate) fn within(self, allowance: &Allowance) -> Self {
        Self { allowance: Some(allowance.clone()), ..self }
    }

    /// A [unary](Self::unary) call that takes room in the cluster.
    pub(crate) async fn write<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        if let Some(allowance) = &self.allowance {
            allowance.spend(request.encoded_len())?;
        }
        self.unary(path, request).await
    }

    /// One request and its answer. An answer of a type with fewer fields is cheaper to read, and `()` has none.
    pub(crate) async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let mut call = self.begin(path, request, true).await?;
        let answer = call.next().await?;
        while call.answers.data().await.transpose()?.is_some() {}
        call.check_end().await?;
        Ok(answer)
    }

    /// Begins a call that takes further requests.
    pub(crate) async fn stream(&self, path: &'static str, first: &impl Message) -> Result<Call> {
        self.begin(path, first, false).await
    }

    async fn begin(&self, path: &'static str, first: &impl Message, is_last: bool) -> Result<Call> {
        let mut whole = self.uri.clone().into_parts();
        whole.path_and_query = Some(PathAndQuery::from_static(path));
        let mut head = Request::post(whole)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        if let Some(token) = &self.token {
            head.headers_mut().insert("token", token.clone());
        }
        let (response, mut requests) =
            self.sender.clone().ready().await?.send_request(head, false)?;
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
        let (is_compressed, bytes) = (self.unread.get_u8() != 0, self.unread.get_u32() as usize);
        self.fill(bytes).await?;
        let message = self.unread.split_to(bytes).freeze();
        Ok(A::decode(if is_compressed { inflate(&message, INFLATED_BYTES_MAX)? } else { message })?)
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

/// Gives up after [`ANSWER_WAIT_MAX`].
pub(crate) async fn patiently<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(ANSWER_WAIT_MAX, work)
        .await
        .with_context(|| format!("no answer within {ANSWER_WAIT_MAX:?}"))?
}

/// Waits for all tasks. The first error ends the others.
pub(crate) async fn all_succeed(mut tasks: JoinSet<Result<()>>) -> Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

pub(crate) fn frame(message: &impl Message) -> Result<Bytes> {
    let bytes = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + bytes);
    framed.put_u8(0);
    framed.put_u32(bytes.try_into()?);
    message.encode(&mut framed)?;
    Ok(framed.into())
}

/// Nobody has asked for it, but some versions of TiKV compress for every client once they are told to.
fn inflate(message: &[u8], bytes_max: u64) -> Result<Bytes> {
    let mut inflated = Vec::new();
    let read = match message {
        [0x1f, 0x8b, ..] => GzDecoder::new(message).take(bytes_max + 1).read_to_end(&mut inflated),
        _ => ZlibDecoder::new(message).take(bytes_max + 1).read_to_end(&mut inflated),
    };
    let bytes = read.context("an answer is compressed, and neither by gzip nor by deflate")?;
    ensure!(bytes as u64 <= bytes_max, "a compressed answer has more than {bytes_max} bytes");
    Ok(inflated.into())
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let status = text("grpc-status").unwrap_or("0");
    ensure!(
        status == "0",
        "status {status}: {}",
        text("grpc-message").unwrap_or_default().replace("%20", " ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_answer_is_inflated_up_to_a_limit() {
        let mut compressed = Vec::new();
        let mut encoder =
            flate2::read::ZlibEncoder::new(&[7; 100][..], flate2::Compression::fast());
        encoder.read_to_end(&mut compressed).unwrap();
        assert_eq!(inflate(&compressed, 100).unwrap(), [7; 100][..]);
        assert!(inflate(&compressed, 99).is_err() && inflate(b"snappy", 100).is_err());
    }

    #[tokio::test]
    async fn one_refused_client_ends_the_others() {
        let mut clients = JoinSet::new();
        clients.spawn(std::future::pending());
        clients.spawn(async { anyhow::bail!("refused") });
        assert_eq!(patiently(all_succeed(clients)).await.unwrap_err().to_string(), "refused");
    }
}
