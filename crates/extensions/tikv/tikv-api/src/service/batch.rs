//! `BatchCommands`: many requests on one stream, answered in the order in which they finish.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, future::BoxFuture, stream::FuturesUnordered};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};
use quorate_rpc::{
    ClientConnection, Status,
    admission::Charge,
    grpc::{GrpcCall, ReplySource, RequestStream, Segments},
};
use quorate_tikv_proto::{
    fields::MessageFields,
    kvrpcpb::GetHealthFeedbackResponse,
    tikvpb::{
        BatchCommandsEmptyResponse, BatchCommandsResponse,
        batch_commands_request::{Request, request::Cmd as Command},
        batch_commands_response::{Response, response::Cmd as Answer},
    },
};
use quorate_tikv_txn::KvRequest;

use super::{REQUEST_FIELDS_MAX, TikvService, count_fields, refusals::refusal};
use crate::budget::ClientBudget;

/// A stream is not read while this many of its requests are unanswered.
const IN_FLIGHT_MAX: usize = 4096;
/// The most requests in one message. The Go client sends 128 by default.
const BATCH_REQUESTS_MAX: usize = 16_384;
/// A message of responses ends with the one that takes it over this size.
const BATCH_RESPONSE_BYTES: usize = 1 << 20;
/// The approximate memory of a request in flight, beyond its keys and values.
const REQUEST_OVERHEAD_BYTES: usize = 2048;

pub(super) struct BatchStream {
    service: Arc<TikvService>,
    connection: Arc<ClientConnection>,
    budget: Arc<ClientBudget>,
    /// `None` once the client has closed its side.
    requests: Option<RequestStream<EncodedBatch>>,
    running: FuturesUnordered<BoxFuture<'static, (u64, Option<Answer>)>>,
    fields: Option<MessageFields>,
    /// Answers that needed no store.
    ready: Vec<(u64, Option<Answer>)>,
}

/// A `BatchCommandsRequest` whose requests are not decoded yet. A decoded one takes hundreds of
/// bytes however small it is, so they are counted first.
#[derive(Debug, Default)]
struct EncodedBatch {
    /// One more than the limit at most, as are the ids.
    requests: Vec<Bytes>,
    request_ids: Vec<u64>,
}

impl EncodedBatch {
    /// Refuses a batch that would take too much memory once decoded. Returns its requests' bytes.
    fn check(&self) -> Result<usize, Status> {
        let count = self.requests.len();
        if count != self.request_ids.len() || count > BATCH_REQUESTS_MAX {
            return Err(Status::invalid_argument(format!(
                "a batch needs one id for each request, and at most {BATCH_REQUESTS_MAX} of them"
            )));
        }
        let bytes = self.requests.iter().map(Bytes::len).sum();
        if bytes > REQUEST_FIELDS_MAX {
            let mut fields = 0;
            for mut request in self.requests.iter().cloned() {
                // The command is the request's one field.
                if encoding::decode_key(&mut request).is_ok()
                    && encoding::decode_varint(&mut request).is_ok()
                {
                    fields = count_fields(request, fields)?;
                }
            }
        }
        Ok(bytes)
    }
}

impl Message for EncodedBatch {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        encoding::bytes::encode_repeated(1, &self.requests, buffer);
        encoding::uint64::encode_packed(2, &self.request_ids, buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 if self.requests.len() <= BATCH_REQUESTS_MAX => {
                encoding::bytes::merge_repeated(wire_type, &mut self.requests, buffer, context)
            }
            2 if wire_type == WireType::LengthDelimited => {
                let mut packed = Bytes::new();
                encoding::bytes::merge(wire_type, &mut packed, buffer, context)?;
                while packed.has_remaining() && self.request_ids.len() <= BATCH_REQUESTS_MAX {
                    self.request_ids.push(encoding::decode_varint(&mut packed)?);
                }
                Ok(())
            }
            2 if self.request_ids.len() <= BATCH_REQUESTS_MAX => {
                encoding::uint64::merge_repeated(wire_type, &mut self.request_ids, buffer, context)
            }
            _ => encoding::skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        encoding::bytes::encoded_len_repeated(1, &self.requests)
            + encoding::uint64::encoded_len_packed(2, &self.request_ids)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl BatchStream {
    pub(super) fn new(service: Arc<TikvService>, call: &mut GrpcCall) -> Self {
        Self {
            service,
            connection: Arc::clone(call.connection()),
            budget: Arc::new(ClientBudget::of_stream(&call.connection().account)),
            requests: Some(call.messages()),
            running: FuturesUnordered::new(),
            fields: MessageFields::of("tikvpb.BatchCommandsRequest.Request"),
            ready: Vec::new(),
        }
    }

    fn take_in(&mut self, batch: EncodedBatch) -> Result<(), Status> {
        let count = batch.requests.len();
        let bytes = batch.check()?;
        self.connection.activity.count_calls(count as u64);
        // All requests share the message's buffer, so it is held until the last one ends.
        let charge: Arc<Charge> =
            Arc::new(self.connection.account.charge(bytes + count * REQUEST_OVERHEAD_BYTES));
        for (id, request) in batch.request_ids.into_iter().zip(batch.requests) {
            let checked = self.service.store.agent.check_fields(self.fields, &request);
            let request_bytes = request.len();
            let request = Request::decode(request);
            let request = request.map_err(|error| Status::internal(format!("grpc: {error}")))?;
            match request.cmd.map(KvRequest::from_batch) {
                Some(Ok(request)) => {
                    if let Err(why) = checked {
                        self.ready.push((id, request.method().refusal(why).into_batch()));
                        continue;
                    }
                    let service = Arc::clone(&self.service);
                    let charge = Arc::clone(&charge);
                    let connection = Arc::clone(&self.connection);
                    let budget = Arc::clone(&self.budget);
                    self.running.push(Box::pin(async move {
                        let response =
                            service.execute(request, request_bytes, &connection, &budget).await;
                        drop(charge);
                        // The Go client takes an empty response for a failed call.
                        (id, response.ok().and_then(quorate_tikv_txn::KvResponse::into_batch))
                    }));
                }
                Some(Err(other)) => self.ready.push((id, self.answer_other(&other))),
                None => self.ready.push((id, None)),
            }
        }
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the store evaluates the others")]
    fn answer_other(&self, command: &Command) -> Option<Answer> {
        match command {
            Command::Empty(empty) => {
                Some(Answer::Empty(BatchCommandsEmptyResponse { test_id: empty.test_id }))
            }
            Command::GetHealthFeedback(_) => {
                Some(Answer::GetHealthFeedback(GetHealthFeedbackResponse {
                    region_error: None,
                    health_feedback: Some(self.service.feedback()),
                }))
            }
            Command::BroadcastTxnStatus(_) => Some(Answer::BroadcastTxnStatus(Bytes::new())),
            Command::Coprocessor(_) => refusal("Coprocessor").ok().map(Answer::Coprocessor),
            Command::RawCoprocessor(_) => {
                refusal("RawCoprocessor").ok().map(Answer::RawCoprocessor)
            }
            Command::Import(_) => refusal("KvImport").ok().map(Answer::Import),
            Command::FlashbackToVersion(_) => {
                refusal("KvFlashbackToVersion").ok().map(Answer::FlashbackToVersion)
            }
            Command::PrepareFlashbackToVersion(_) => {
                refusal("KvPrepareFlashbackToVersion").ok().map(Answer::PrepareFlashbackToVersion)
            }
            _ => None,
        }
    }
}

impl ReplySource for BatchStream {
    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        let store = self.service.store.handle.clone();
        super::inline::with_inline_round(&store, || self.poll_responses(cx, out))
    }
}

impl BatchStream {
    fn poll_responses(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        while self.running.len() + self.ready.len() < IN_FLIGHT_MAX
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(batch) = Pin::new(requests).poll_next(cx)
        {
            match batch.map(|batch| self.take_in(batch?)) {
                Some(Ok(())) => {}
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => self.requests = None,
            }
        }
        let mut batch = BatchCommandsResponse::default();
        let mut bytes = 0;
        while bytes < BATCH_RESPONSE_BYTES {
            let finished =
                self.ready.pop().or_else(|| match Pin::new(&mut self.running).poll_next(cx) {
                    Poll::Ready(finished) => finished,
                    Poll::Pending => None,
                });
            let Some((id, cmd)) = finished else { break };
            if let Some(Answer::GetHealthFeedback(answer)) = &cmd {
                batch.health_feedback = answer.health_feedback;
            }
            let response = Response { cmd };
            bytes += response.encoded_len();
            batch.request_ids.push(id);
            batch.responses.push(response);
        }
        if !batch.responses.is_empty() {
            out.push_message(&batch);
            Poll::Ready(Some(Ok(())))
        } else if self.requests.is_none() && self.running.is_empty() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(requests: Vec<Bytes>, ids: usize) -> EncodedBatch {
        let sent = EncodedBatch { requests, request_ids: vec![1; ids] };
        EncodedBatch::decode(Bytes::from(sent.encode_to_vec())).unwrap()
    }

    #[test]
    fn batch_of_too_many_requests_or_ids_is_refused_undecoded() {
        let of = |requests, ids| received(vec![Bytes::new(); requests], ids);
        assert!(of(BATCH_REQUESTS_MAX, BATCH_REQUESTS_MAX).check().is_ok());
        assert!(of(2, 1).check().is_err());
        let batch = of(2 * BATCH_REQUESTS_MAX, 3 * BATCH_REQUESTS_MAX);
        assert!(batch.check().is_err());
        assert_eq!([batch.requests.len(), batch.request_ids.len()], [BATCH_REQUESTS_MAX + 1; 2]);
    }

    #[test]
    fn keys_of_a_batch_are_counted_together() {
        let mut prewrite = Vec::new();
        // Empty mutations: field 2 with a length of 0.
        encoding::bytes::encode(3, &[0x12, 0].repeat(REQUEST_FIELDS_MAX / 3), &mut prewrite);
        let prewrite = Bytes::from(prewrite);
        assert!(received(vec![prewrite.clone(); 3], 3).check().is_ok());
        assert!(received(vec![prewrite; 4], 4).check().is_err());
    }
}
