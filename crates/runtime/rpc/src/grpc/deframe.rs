//! From the bytes of a request's body to its messages.
//!
//! A message is a flag byte, four bytes of length, and protobuf. The length is checked before any
//! of the message is buffered, and no memory is reserved for bytes that have not arrived. A message
//! that came in one piece is decoded in place; only one that spans pieces is copied together.

use std::{
    marker::PhantomData,
    mem::take,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use hyper::body::Body;
use prost::Message;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::encoding::Encoding;
use crate::{
    ClientConnection, RequestBody, ServiceLimits,
    admission::{Charge, Claimant, MemoryAccount, Permit, Principal, SMALL_BYTES},
    metrics::MethodMetrics,
    transport::SMALL_MESSAGE_BYTES_MAX,
};

/// Flag and length before each message.
pub const PREFIX_BYTES: usize = 5;

/// A piece of this size is not copied until its message is complete.
const KEPT_PIECE_BYTES_MIN: usize = 16 << 10;

/// Cuts bytes into messages.
///
/// Invariant: of `whole` and `partial` at most one holds something.
#[derive(Debug)]
struct Deframer {
    message_bytes_max: usize,
    encoding: Encoding,
    whole: Bytes,
    partial: BytesMut,
    /// Large pieces that follow, and do not complete the message. Copying them now would copy them
    /// again whenever `partial` grows.
    kept: Vec<Bytes>,
    kept_bytes: usize,
}

impl Deframer {
    fn new(message_bytes_max: usize, encoding: Encoding) -> Self {
        let whole = Bytes::new();
        let partial = BytesMut::new();
        Self { message_bytes_max, encoding, whole, partial, kept: Vec::new(), kept_bytes: 0 }
    }

    fn push(&mut self, piece: Bytes) {
        if self.partial.is_empty() && self.whole.is_empty() {
            self.whole = piece;
            return;
        }
        if piece.len() >= KEPT_PIECE_BYTES_MIN && self.missing_bytes() > piece.len() {
            self.kept_bytes += piece.len();
            return self.kept.push(piece);
        }
        self.partial.reserve(self.whole.len() + take(&mut self.kept_bytes) + piece.len());
        for piece in [take(&mut self.whole)].into_iter().chain(take(&mut self.kept)).chain([piece])
        {
            self.partial.extend_from_slice(&piece);
        }
    }

    /// The start of the next message.
    fn held(&self) -> &[u8] {
        if self.partial.is_empty() { &self.whole } else { &self.partial }
    }

    /// The bytes that the next message still needs; 0 if its length is not known.
    fn missing_bytes(&self) -> usize {
        let prefix = self.held().first_chunk();
        let prefix = prefix.and_then(|prefix| read_prefix(*prefix, self.message_bytes_max).ok());
        prefix.map_or(0, |(_, len)| (PREFIX_BYTES + len).saturating_sub(self.len()))
    }

    /// The next complete message.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let held = self.held();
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
            // Otherwise a few bytes would keep the buffer of a large message alive.
            self.partial = BytesMut::from(&*self.partial);
        }
        message.advance(PREFIX_BYTES);
        if compressed {
            message = self.encoding.decompress(&message, self.message_bytes_max)?;
        }
        Ok(Some(message))
    }

    fn len(&self) -> usize {
        self.whole.len() + self.partial.len() + self.kept_bytes
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Reads a prefix: whether the message is compressed, and its length. The texts are those of Go's
/// server.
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

/// Decides whether a complete message is passed on.
pub(super) struct MessageCheck(pub(super) Box<dyn Fn() -> Result<(), Status> + Send + Sync>);

impl std::fmt::Debug for MessageCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MessageCheck").finish_non_exhaustive()
    }
}

/// The messages of a request's body, as they come.
#[derive(Debug)]
pub(super) struct MessageReader {
    pub(super) method: Arc<MethodMetrics>,
    pub(super) connection: Arc<ClientConnection>,
    pub(super) check: Option<MessageCheck>,
    /// `None`: that of its connection.
    pub(super) principal: Option<Principal>,
    limits: ServiceLimits,
    body: RequestBody,
    deframer: Deframer,
    ended: bool,
    /// The permit for a message that has arrived in part.
    partial: Option<Permit>,
    /// The charge for the deframer's buffer.
    charge: Option<Charge>,
}

impl MessageReader {
    pub(super) fn new(
        body: RequestBody,
        method: Arc<MethodMetrics>,
        connection: Arc<ClientConnection>,
        limits: ServiceLimits,
        encoding: Encoding,
    ) -> Self {
        let deframer = Deframer::new(limits.message_bytes_max, encoding);
        Self {
            method,
            connection,
            check: None,
            principal: None,
            limits,
            body,
            deframer,
            ended: false,
            partial: None,
            charge: None,
        }
    }

    /// Moves the unread messages into a new reader.
    pub(super) fn take(&mut self) -> Self {
        let method = Arc::clone(&self.method);
        let connection = Arc::clone(&self.connection);
        let empty =
            Self::new(RequestBody::default(), method, connection, self.limits, Encoding::Identity);
        std::mem::replace(self, empty)
    }

    /// Whether the rest of a large message would get connections closed.
    fn lacks_room(&self) -> bool {
        let missing_bytes = self.deframer.missing_bytes();
        self.deframer.len() + missing_bytes > SMALL_MESSAGE_BYTES_MAX
            && self.connection.account.lacks_room(missing_bytes)
    }

    /// Whether the budget allows keeping an incomplete message. Calls do not wait for the budget:
    /// they could all wait, each holding a part of it.
    fn keeps_part(&mut self) -> bool {
        self.partial = None;
        let bytes = self.deframer.len();
        if bytes == 0 {
            (self.deframer.whole, self.charge) = (Bytes::new(), None);
        } else {
            let principal = self.principal.unwrap_or_else(|| self.connection.principal());
            let claimant = Claimant { connection: self.connection.id, principal };
            let whole_bytes = bytes + self.deframer.missing_bytes();
            self.partial = self.connection.transport.admit_part(claimant, bytes, whole_bytes);
        }
        bytes == 0 || self.partial.is_some()
    }

    /// The only message of a unary call, with a charge if it is large. The rest is discarded.
    pub(super) async fn single<M>(
        &mut self,
        check: impl FnOnce(&[u8]) -> Result<usize, Status>,
        decode: fn(Bytes) -> Result<M, Status>,
    ) -> Result<(M, Option<Charge>), Status> {
        let first = std::future::poll_fn(|cx| self.poll_next(cx)).await;
        let buffer_bytes = self.close();
        let first = first.unwrap_or_else(|| Err(Status::internal("grpc: the call has no message")));
        let decoded = first.and_then(|encoded| {
            // Its `bytes` fields keep alive the buffer that they came in.
            let bytes = check(&encoded)? + encoded.len().max(buffer_bytes);
            Ok((decode(encoded)?, charge_large(&self.connection.account, bytes)))
        });
        if decoded.is_err() {
            self.method.counts.unread.increment();
        }
        decoded
    }

    /// The only message of a unary call, which can then be read again. The rest is discarded.
    pub(super) async fn peek(&mut self) -> Result<Bytes, Status> {
        let (message, _charge) = self.single(|_| Ok(0), Ok).await?;
        let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
        let framed = Bytes::from([&[0][..], &length, &message].concat());
        self.charge = charge_large(&self.connection.account, framed.len());
        self.deframer = Deframer::new(message.len(), Encoding::Identity);
        self.deframer.push(framed.clone());
        Ok(framed.slice(PREFIX_BYTES..))
    }

    /// Releases the body and all buffers. Returns the bytes that were charged for them.
    fn close(&mut self) -> usize {
        (self.body, self.partial, self.ended) = (RequestBody::default(), None, true);
        self.deframer = Deframer::new(0, Encoding::Identity);
        self.charge.take().map_or(0, |charge| charge.bytes())
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            match self.deframer.next() {
                Ok(Some(message)) => {
                    self.method.counts.received_bytes.add(message.len() as u64);
                    let checked = self.check.as_ref().map_or(Ok(()), |check| (check.0)());
                    if checked.is_err() {
                        self.close();
                    }
                    return Poll::Ready(Some(checked.map(|()| message)));
                }
                Ok(None) if self.ended => return Poll::Ready(None),
                Ok(None) if self.lacks_room() => {
                    self.close();
                    return Poll::Ready(Some(Err(self.connection.transport.lacks_memory())));
                }
                Ok(None) if self.keeps_part() => {}
                Ok(None) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err((self.limits.overloaded)())));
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
                        self.charge = charge_large(&self.connection.account, self.deframer.len());
                    }
                }
                Some(Err(error)) => {
                    self.ended = true;
                    let text = format!("the client's stream failed: {error}");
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

fn charge_large(account: &Arc<MemoryAccount>, bytes: usize) -> Option<Charge> {
    (bytes > SMALL_BYTES).then(|| account.charge(bytes))
}

pub(super) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| {
        Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    })
}

/// The decoded messages of a client that streams.
#[derive(Debug)]
pub struct RequestStream<M> {
    reader: MessageReader,
    kind: PhantomData<fn() -> M>,
}

impl<M> RequestStream<M> {
    pub(super) fn new(reader: MessageReader) -> Self {
        Self { reader, kind: PhantomData }
    }
}

impl<M: Message + Default> Stream for RequestStream<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(self.reader.poll_next(cx)).map(|message| message.and_then(decode));
        if matches!(item, Some(Ok(_))) {
            self.reader.method.counts.received.increment();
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

    #[test]
    fn large_pieces_are_copied_once() {
        let body: Bytes = (0..100_000_u32).map(|at| at.to_le_bytes()[1]).collect();
        let stream = Bytes::from([&[0][..], &100_000_u32.to_be_bytes(), &body].concat());
        for sizes in [[20_000, 20_000, 40_000], [3, 20_000, 20_000], [20_000, 20_000, 7]] {
            let mut deframer = Deframer::new(1 << 20, Encoding::Identity);
            let mut rest = stream.clone();
            for size in sizes {
                deframer.push(rest.split_to(size));
                assert_eq!(deframer.next().unwrap(), None);
                assert_eq!(deframer.len(), stream.len() - rest.len());
            }
            assert_eq!(deframer.partial.is_empty(), sizes[2] == 40_000);
            deframer.push(rest);
            assert!(deframer.next().unwrap().unwrap() == body && deframer.is_empty());
        }
    }
}
