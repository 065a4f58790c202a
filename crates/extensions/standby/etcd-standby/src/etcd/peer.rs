//! Requests to the peer port of one member of etcd.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
    header::HOST,
    http::request::Builder,
};
use hyper_util::rt::TokioIo;
use quorate_dial::Target;
use quorate_tls::Tls;
use tokio::{task::JoinSet, time::timeout};

/// The header that names a cluster, in hexadecimal.
pub(super) const CLUSTER_ID: &str = "x-etcd-cluster-id";
/// The time that a member gets to accept a connection, or to answer a simple request.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest answer of a member, other than a stream.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A connection, which is closed when it is dropped.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) url: String,
    host: String,
    sender: SendRequest<Full<Bytes>>,
    _connection: JoinSet<hyper::Result<()>>,
}

impl Peer {
    /// Connects to the first of a member's URLs that accepts.
    pub(super) async fn connect(urls: &[String], tls: Option<&Arc<Tls>>) -> Result<Self> {
        let mut failure = anyhow!("it has no peer URL");
        for url in urls {
            let connected = timeout(ANSWER_TIMEOUT, Self::connect_to(url, tls)).await;
            match connected.context("timed out").flatten() {
                Ok(peer) => return Ok(peer),
                Err(error) => failure = error.context(format!("connect to {url}")),
            }
        }
        Err(failure)
    }

    async fn connect_to(url: &str, tls: Option<&Arc<Tls>>) -> Result<Self> {
        let target = Target::parse(url, tls)?.http1_only();
        let (sender, connection) = http1::handshake(TokioIo::new(target.connect().await?)).await?;
        let host = target.origin().authority().map_or_default(ToString::to_string);
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        Ok(Self { url: url.to_owned(), host, sender, _connection: tasks })
    }

    /// Sends a request, and returns the head of any answer.
    pub(super) async fn send(
        &mut self,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let request = request.header(HOST, &self.host).body(Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }

    /// Sends a request, and returns the head of a successful answer.
    pub(super) async fn begin(
        &mut self,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let response = self.send(request, body).await?;
        let status = response.status();
        if !status.is_success() {
            let text = collect(response).await?.into_body();
            bail!("{status}: {}", String::from_utf8_lossy(&text).trim());
        }
        Ok(response)
    }

    /// Sends a request, and returns the whole of a successful answer.
    pub(super) async fn ask(
        &mut self,
        request: Builder,
        body: Bytes,
        patience: Duration,
    ) -> Result<Response<Bytes>> {
        let answer = timeout(patience, async { collect(self.begin(request, body).await?).await });
        answer.await.context("timed out").flatten().with_context(|| format!("ask {}", self.url))
    }
}

async fn collect(response: Response<Incoming>) -> Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(|it| anyhow!(it))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// The bytes of a body, read in pieces of a wanted size.
pub(super) struct BodyReader<B> {
    body: B,
    rest: Bytes,
    /// The longest silence.
    patience: Duration,
}

/// The largest Raft message. etcd's are below 2 MiB unless `--max-request-bytes` is raised.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;

impl<B> BodyReader<B>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    pub(super) fn new(body: B, patience: Duration) -> Self {
        Self { body, rest: Bytes::new(), patience }
    }

    /// The next bytes that have arrived; `None` at the end.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>> {
        while self.rest.is_empty() {
            let frame = timeout(self.patience, self.body.frame()).await.context("timed out")?;
            let Some(frame) = frame else { return Ok(None) };
            self.rest = frame?.into_data().unwrap_or_default();
        }
        Ok(Some(std::mem::take(&mut self.rest)))
    }

    /// The next message, which follows its length in 8 bytes, big-endian.
    pub(super) async fn message(&mut self) -> Result<quorate_etcd_learner::Message> {
        let length = u64::from_be_bytes(self.exactly(8).await?[..].try_into()?);
        let length = usize::try_from(length).ok().filter(|it| *it <= MESSAGE_BYTES_MAX);
        let length =
            length.with_context(|| format!("a message exceeds {MESSAGE_BYTES_MAX} bytes"))?;
        Ok(prost::Message::decode(self.exactly(length).await?)?)
    }

    /// Copies, so that a held entry does not keep the connection's buffer.
    async fn exactly(&mut self, length: usize) -> Result<Bytes> {
        let mut bytes = Vec::new();
        while bytes.len() < length {
            let mut chunk = self.chunk().await?.context("it ends within a message")?;
            self.rest = chunk.split_off(chunk.len().min(length - bytes.len()));
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_message_is_refused_before_it_is_read() {
        let length = (MESSAGE_BYTES_MAX as u64 + 1).to_be_bytes();
        let mut reader = BodyReader::new(Full::new(Bytes::from(length.to_vec())), ANSWER_TIMEOUT);
        assert!(reader.message().await.unwrap_err().to_string().contains("exceeds"));
    }
}
