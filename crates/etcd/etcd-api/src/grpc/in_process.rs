//! gRPC calls without a connection, for the simulator.
//!
//! A call takes the same path as one from a socket: it waits until the member serves, its caller is
//! checked against the policy of its method, and its messages are read when they come. It needs no
//! runtime.

use std::{convert::Infallible, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use quorate_rpc::{ReplyBody, RequestBody, grpc::PREFIX_BYTES};
use tokio_stream::{Stream, StreamExt};
pub use tonic::{Code, Status};

use super::call::serve;
use crate::front::Front;

/// Calls the method at `path` as a new client, whose verified certificate has `common_name`.
///
/// # Errors
/// The status with which the call is refused.
pub async fn call<M: Message>(
    front: &Front,
    path: &str,
    common_name: Option<&str>,
    requests: impl Stream<Item = M> + Send + Unpin + 'static,
) -> Result<Replies, Status> {
    call_on(Arc::new(front.for_client()), path, common_name, requests).await
}

/// The same on a `connection` from [`Front::for_client`], which may have had other calls.
///
/// # Errors
/// Those of [`call`].
pub async fn call_on<M: Message>(
    connection: Arc<Front>,
    path: &str,
    common_name: Option<&str>,
    requests: impl Stream<Item = M> + Send + Unpin + 'static,
) -> Result<Replies, Status> {
    let frames = requests.map(|message| Ok::<_, Infallible>(Frame::data(framed(&message))));
    let request = Request::post(path).body(RequestBody::new(StreamBody::new(frames)));
    let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let response = serve(connection, request, common_name.map(Arc::from)).await;
    check_status(response.headers())?;
    Ok(Replies { body: response.into_body(), received: BytesMut::new() })
}

/// The response messages of a call.
pub struct Replies {
    body: ReplyBody,
    received: BytesMut,
}

impl std::fmt::Debug for Replies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replies").finish_non_exhaustive()
    }
}

impl Replies {
    /// The next message; `None` after the last one of a call that succeeded.
    ///
    /// # Errors
    /// The status with which the call ends; a message that does not decode as `M`.
    pub async fn message<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.take_complete() {
                let decoded = M::decode(message).map(Some);
                return decoded.map_err(|error| Status::internal(error.to_string()));
            }
            let Some(Ok(frame)) = self.body.frame().await else { return Ok(None) };
            if let Some(data) = frame.data_ref() {
                self.received.extend_from_slice(data);
            }
            frame.trailers_ref().map_or(Ok(()), check_status)?;
        }
    }

    fn take_complete(&mut self) -> Option<Bytes> {
        let length = self.received.get(1..PREFIX_BYTES)?.get_u32() as usize;
        let end = Some(PREFIX_BYTES + length).filter(|end| *end <= self.received.len())?;
        Some(self.received.split_to(end).freeze().slice(PREFIX_BYTES..))
    }
}

fn framed(message: &impl Message) -> Bytes {
    let encoded = message.encode_to_vec();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + encoded.len());
    frame.put_u8(0);
    // A server refuses a message of that length.
    frame.put_u32(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
    frame.extend_from_slice(&encoded);
    frame.freeze()
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}
