//! From a body of JSON documents to the body of a gRPC call.
//!
//! A document is measured as it comes, whatever `Content-Length` says (CVE-2025-11374).

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use hyper::body::{Body, Frame};
use quorate_etcd_proto::schema::MessageType;
use quorate_rpc::admission::{Charge, Claimant, FairSemaphore, Permit};
use tokio::time::timeout;
use tonic::Status;

use crate::{front::Front, json, settings::Settings};

/// A stream of body chunks.
pub(super) type Pieces = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// The largest document: base64 and the names of fields make it larger than its message.
pub(super) fn document_bytes_max(settings: &Settings) -> usize {
    settings.message_bytes_max().saturating_mul(2)
}

/// Messages with their prefixes, as a call reads them.
pub(super) struct CallBody(pub(super) Pieces);

impl Body for CallBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.0.poll_next_unpin(cx).map_ok(Frame::data)
    }
}

/// The requests in a body.
pub(super) struct Requests {
    message: &'static MessageType,
    body: stream::Fuse<Pieces>,
    /// The unread part of the last piece.
    unread: Bytes,
    /// The memory charge for that piece.
    charge: Charge,
    bytes_max: usize,
    patience: Duration,
    rooms: FairSemaphore,
    client: Claimant,
}

impl Requests {
    pub(super) fn new(
        front: &Front,
        client: Claimant,
        message: &'static MessageType,
        body: Pieces,
    ) -> Self {
        Self {
            message,
            body: body.fuse(),
            unread: Bytes::new(),
            charge: front.connection.account.charge(0),
            bytes_max: document_bytes_max(&front.settings),
            patience: front.settings.limits.stall_max,
            rooms: front.connection.transport.partial_bytes().clone(),
            client,
        }
    }

    /// The first request, once the body has ended. An empty body is an empty request.
    pub(super) async fn single(mut self) -> Result<Pieces, Status> {
        let read = within(self.patience, async {
            let first = self.next().await?;
            let _room = self.room(first.as_ref().map_or(0, Bytes::len))?;
            self.discard_rest().await?;
            Ok(first.unwrap_or_else(|| framed(&[])))
        });
        Ok(Box::pin(stream::iter([Ok(read.await?)])))
    }

    /// All requests, once the first has arrived. A later malformed one ends the requests but not
    /// the responses, as in etcd.
    pub(super) async fn all(mut self) -> Result<Pieces, Status> {
        let first = self.next().await?;
        let later = stream::unfold(self, |mut requests| async move {
            let next = match requests.next().await {
                Ok(next) => Ok(next?),
                Err(_) => Err(requests.discard_rest().await.err()?),
            };
            Some((next, requests))
        });
        Ok(Box::pin(stream::iter(first.map(Ok)).chain(later.fuse())))
    }

    /// The next request with its prefix. Time runs from its first byte.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            self.unread.advance(self.unread.len() - self.unread.trim_ascii_start().len());
            if !self.unread.is_empty() {
                break;
            }
            if !self.read_piece().await? {
                return Ok(None);
            }
        }
        let document = within(self.patience, self.document()).await?;
        let encoded = json::parse(self.message, &document);
        Ok(Some(framed(&encoded.map_err(|error| Status::invalid_argument(error.to_string()))?)))
    }

    /// Reads up to the end of the document that has begun, or of the body.
    async fn document(&mut self) -> Result<Vec<u8>, Status> {
        let mut document = Vec::new();
        let mut nesting = Nesting::default();
        loop {
            let end = self.unread.iter().position(|byte| nesting.ends_with(*byte));
            let piece = self.unread.split_to(end.map_or(self.unread.len(), |last| last + 1));
            self.check_size(document.len() + piece.len())?;
            document.extend_from_slice(&piece);
            let _charge = self.charge.account().charge(document.len());
            let _room = end.is_none().then(|| self.room(document.len())).transpose()?;
            if end.is_some() || !self.read_piece().await? {
                return Ok(document);
            }
        }
    }

    /// HTTP/1.1 detects a closed connection, and accepts another request, only after the end of a
    /// body.
    async fn discard_rest(&mut self) -> Result<(), Status> {
        let mut discarded = 0;
        while self.read_piece().await? {
            discarded += self.unread.len();
            self.check_size(discarded)?;
        }
        Ok(())
    }

    /// Replaces what is unread by the next piece; false at the end of the body.
    async fn read_piece(&mut self) -> Result<bool, Status> {
        self.unread = Bytes::new();
        self.charge.set(0);
        let Some(piece) = self.body.next().await else { return Ok(false) };
        self.unread = piece?;
        self.charge.set(self.unread.len());
        Ok(true)
    }

    /// A permit for the bytes buffered until more of the body arrives. It never waits, since unread
    /// data would fill the connection's window.
    fn room(&self, bytes: usize) -> Result<Permit, Status> {
        let full = || Status::resource_exhausted("too many unfinished requests at a time");
        self.rooms.try_acquire_in_share(self.client, bytes as u64).ok_or_else(full)
    }

    fn check_size(&self, bytes: usize) -> Result<(), Status> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let text = format!(
            "received message larger than max (more than {} bytes of JSON)",
            self.bytes_max
        );
        Err(Status::resource_exhausted(text))
    }
}

async fn within<T>(
    patience: Duration,
    read: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late =
        |_| Status::deadline_exceeded(format!("the request did not arrive within {patience:?}"));
    timeout(patience, read).await.map_err(late)?
}

/// A message behind gRPC's prefix.
fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

/// Finds the end of an object without parsing it. Input that is not an object ends at once, for the
/// parser to refuse.
#[derive(Default)]
struct Nesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    fn ends_with(&mut self, byte: u8) -> bool {
        match (byte, self.is_in_string) {
            _ if self.is_escaped => self.is_escaped = false,
            (b'\\', true) => self.is_escaped = true,
            (b'"', _) => self.is_in_string = !self.is_in_string,
            (b'{', false) => self.depth += 1,
            (b'}', false) => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0
    }
}
