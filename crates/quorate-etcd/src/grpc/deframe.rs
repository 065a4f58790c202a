//! From the bytes of a request's body to its messages.
//!
//! A message is a flag byte, four bytes of length, and protobuf. The length is checked before a byte of the message is
//! kept, and nothing is reserved that has not come. A message that came in one piece is decoded where it lies; only one
//! that spans pieces is copied together.

use std::{
    fmt::Display,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use hyper::body::Body;
use prost::Message;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{encoding::Encoding, method::Method, txn_size};
use crate::{
    accounts::{Account, Charge, SMALL_BYTES},
    backend::Backend,
    errors::EtcdError,
    fair::Permit,
    front::Front,
};

/// Flag and length before each message.
pub(super) const PREFIX_BYTES: usize = 5;

/// Cuts bytes into messages.
///
/// Invariant: of `whole` and `partial` at most one holds something.
#[derive(Debug)]
struct Deframer {
    message_bytes_max: usize,
    encoding: Encoding,
    whole: Bytes,
    partial: BytesMut,
}

impl Deframer {
    fn new(message_bytes_max: usize, encoding: Encoding) -> Self {
        Self { message_bytes_max, encoding, whole: Bytes::new(), partial: BytesMut::new() }
    }

    fn push(&mut self, piece: Bytes) {
        if self.partial.is_empty() && self.whole.is_empty() {
            self.whole = piece;
            return;
        }
        if !self.whole.is_empty() {
            self.partial.extend_from_slice(&std::mem::take(&mut self.whole));
        }
        self.partial.extend_from_slice(&piece);
    }

    /// The next complete message.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let held: &[u8] = if self.partial.is_empty() { &self.whole } else { &self.partial };
        let Some(prefix) = held.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let (compressed, len) = read_prefix(*prefix, self.message_bytes_max)?;
        let end = PREFIX_BYTES + len;
        if held.len() < end {
            return Ok(None);
        }
        let mut message = if self.partial.is_empty() {
            self.whole.split_to(end)
        } else {
            self.partial.split_to(end).freeze()
        };
        if self.partial.len() < end {
            // Or a few bytes would keep the buffer of a large message.
            self.partial = BytesMut::from(&*self.partial);
        }
        message.advance(PREFIX_BYTES);
        if compressed {
            message = self.encoding.decompress(&message, self.message_bytes_max)?;
        }
        Ok(Some(message))
    }

    fn len(&self) -> usize {
        self.whole.len() + self.partial.len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Reads a prefix: whether the message is compressed, and its length. The texts are those of Go's server.
fn read_prefix(prefix: [u8; PREFIX_BYTES], max: usize) -> Result<(bool, usize), Status> {
    let [flag, length @ ..] = prefix;
    if flag > 1 {
        let text = format!("grpc: received unexpected payload format {flag}");
        return Err(Status::new(Code::Internal, text));
    }
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > max {
        let text = format!("grpc: received message larger than max ({length} vs. {max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok((flag == 1, length))
}

/// The messages of a request's body, as they come.
#[derive(Debug)]
pub(crate) struct Messages<S, B> {
    body: B,
    deframer: Deframer,
    ended: bool,
    front: Arc<Front<S>>,
    /// Of a message that has come in part.
    room: Option<Permit>,
    /// For what the deframer holds.
    charge: Option<Charge>,
}

impl<S, B> Messages<S, B> {
    /// Reads `body`, within the limits of `front`.
    pub(crate) fn new(body: B, front: Arc<Front<S>>, encoding: Encoding) -> Self {
        let deframer = Deframer::new(front.settings.message_bytes_max(), encoding);
        Self { body, deframer, ended: false, front, room: None, charge: None }
    }

    /// Whether there is room to keep what has come until the rest does. Nobody waits for it: all might, each with a part.
    fn keeps_part(&mut self) -> bool {
        self.room = None;
        let bytes = self.deframer.len();
        if bytes == 0 {
            (self.deframer.whole, self.charge) = (Bytes::new(), None);
        } else {
            self.room = self
                .front
                .admission
                .partial_bytes
                .try_acquire_in_share(self.front.client, bytes as u64);
        }
        bytes == 0 || self.room.is_some()
    }
}

impl<S, B> Messages<S, B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Display,
{
    /// The only message of a unary call, with a charge if it is large. What follows it is not read.
    pub(crate) async fn single<M: Message + Default>(
        mut self,
        method: Method,
    ) -> Result<(M, Option<Charge>), Status> {
        let first = std::future::poll_fn(|cx| self.poll_next(cx)).await;
        let first = first.unwrap_or_else(|| Err(Status::internal("grpc: the call has no message")));
        let front = &self.front;
        let decoded = first.and_then(|encoded| {
            let lists =
                if method == Method::Txn { txn_size::decoded_bytes(front, &encoded)? } else { 0 };
            // Its keys and values keep the buffer that they came in.
            let bytes = lists + encoded.len().max(self.charge.take().map_or(0, |it| it.bytes()));
            Ok((decode(encoded)?, charge_large(&front.account, bytes)))
        });
        if decoded.is_err()
            && let Some(metrics) = front.metrics.grpc.method(method)
        {
            metrics.unread.increment();
        }
        decoded
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            match self.deframer.next() {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Ok(None) if self.ended => return Poll::Ready(None),
                Ok(None) if self.keeps_part() => {}
                Ok(None) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err(EtcdError::TooManyRequests.into())));
                }
                Err(status) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err(status)));
                }
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(piece) = frame.into_data() {
                        self.deframer.push(piece);
                        self.charge = None;
                        self.charge = charge_large(&self.front.account, self.deframer.len());
                    }
                }
                Some(Err(error)) => {
                    self.ended = true;
                    let text = format!("the client's stream broke off: {error}");
                    return Poll::Ready(Some(Err(Status::new(Code::Cancelled, text))));
                }
                None => {
                    self.ended = true;
                    if !self.deframer.is_empty() {
                        self.deframer = Deframer::new(0, Encoding::Identity);
                        let text = "grpc: the call ends in the middle of a message";
                        return Poll::Ready(Some(Err(Status::new(Code::Internal, text))));
                    }
                }
            }
        }
    }
}

fn charge_large(account: &Arc<Account>, bytes: usize) -> Option<Charge> {
    (bytes > SMALL_BYTES).then(|| account.charge(bytes))
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| {
        Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    })
}

/// Decodes and counts the messages of a streamed call as they pass.
#[derive(Debug)]
pub(crate) struct Counted<S, B, M> {
    inner: Messages<S, B>,
    method: Method,
    kind: PhantomData<fn() -> M>,
}

impl<S, B, M> Counted<S, B, M> {
    /// Counts what `inner` gives as received by `method`.
    pub(crate) fn new(inner: Messages<S, B>, method: Method) -> Self {
        Self { inner, method, kind: PhantomData }
    }
}

impl<S, B, M> Stream for Counted<S, B, M>
where
    S: Backend,
    B: Body<Data = Bytes> + Unpin,
    B::Error: Display,
    M: Message + Default,
{
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(self.inner.poll_next(cx)).map(|message| message.and_then(decode));
        if matches!(item, Some(Ok(_)))
            && let Some(metrics) = self.inner.front.metrics.grpc.method(self.method)
        {
            metrics.received.increment();
        }
        Poll::Ready(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_behind_a_large_message_does_not_keep_its_buffer() {
        let mut deframer = Deframer::new(1 << 20, Encoding::Identity);
        deframer.push(Bytes::from_static(&[0, 0, 1, 0, 0]));
        deframer.push(vec![0; (1 << 16) + 1].into());
        assert!(deframer.next().unwrap().unwrap().is_unique());
    }

    fn framed(payloads: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for payload in payloads {
            bytes.push(0);
            bytes.extend(u32::try_from(payload.len()).unwrap().to_be_bytes());
            bytes.extend(*payload);
        }
        bytes
    }

    /// All messages of `bytes`, pushed in pieces of `piece` bytes.
    fn messages(bytes: &[u8], piece: usize) -> Vec<Bytes> {
        let mut deframer = Deframer::new(100, Encoding::Identity);
        let mut found = Vec::new();
        for piece in bytes.chunks(piece) {
            deframer.push(Bytes::copy_from_slice(piece));
            while let Some(message) = deframer.next().unwrap() {
                found.push(message);
            }
        }
        assert!(deframer.is_empty());
        found
    }

    #[test]
    fn pieces_of_any_size_give_the_same_messages() {
        let payloads: [&[u8]; 4] = [b"first", b"", b"the third one", b"4"];
        let bytes = framed(&payloads);
        for piece in 1..=bytes.len() {
            assert_eq!(messages(&bytes, piece), payloads, "in pieces of {piece}");
        }
    }

    #[test]
    fn a_message_in_one_piece_is_not_copied() {
        let piece = Bytes::from(framed(&[b"payload"]));
        let mut deframer = Deframer::new(100, Encoding::Identity);
        deframer.push(piece.clone());
        let message = deframer.next().unwrap().unwrap();
        assert_eq!(message.as_ptr(), piece.slice(PREFIX_BYTES..).as_ptr());
    }

    #[test]
    fn an_announced_length_reserves_nothing() {
        let mut deframer = Deframer::new(64 << 20, Encoding::Identity);
        deframer.push(Bytes::from_static(&[0, 3, 0, 0, 0]));
        assert!(deframer.next().unwrap().is_none());
        deframer.push(Bytes::from_static(&[7; 100]));
        assert!(deframer.next().unwrap().is_none());
        assert!(deframer.partial.capacity() < 1024, "{}", deframer.partial.capacity());
    }

    #[test]
    fn bad_prefixes_are_refused_before_anything_is_kept() {
        let refused = |prefix: [u8; 5]| {
            let mut deframer = Deframer::new(100, Encoding::Identity);
            deframer.push(Bytes::copy_from_slice(&prefix));
            let status = deframer.next().unwrap_err();
            (status.code(), status.message().to_owned())
        };
        let large = "grpc: received message larger than max (101 vs. 100)";
        assert_eq!(refused([0, 0, 0, 0, 101]), (Code::ResourceExhausted, large.into()));
        assert_eq!(refused([1, 0, 0, 0, 0]).0, Code::Internal);
        assert_eq!(refused([9, 0, 0, 0, 0]).0, Code::Internal);
    }
}
