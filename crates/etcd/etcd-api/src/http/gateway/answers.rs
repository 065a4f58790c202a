//! From the response of a gRPC call to JSON.
//!
//! The call is polled for more only when the client has read the previous output. So, as over gRPC,
//! a large response keeps its memory permit, and a client that stops reading loses it.

use bytes::{Buf, BytesMut};
use futures_util::{Stream, stream};
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use quorate_etcd_proto::schema::MessageType;
use quorate_rpc::{
    ReplyBody,
    admission::{Charge, Permit},
};
use serde_json::json;
use tonic::{Code, Status};

use crate::json::{JsonDialect, Printer};

/// A longer unary response is sent in pieces.
const PIECE_BYTES: usize = 64 << 10;

/// A line of a stream is printed in slices of this size, with other clients served in between.
const SLICE_BYTES: usize = 256 << 10;

/// The answers of a call.
pub(super) struct Answers {
    message: &'static MessageType,
    is_stream: bool,
    /// `None` once the body has ended.
    body: Option<ReplyBody>,
    /// The call's error, until it is reported.
    failure: Option<Status>,
    unprinted: BytesMut,
    /// The printer of the current message.
    printer: Option<Printer>,
    /// Its permit among the concurrent calls of the gateway.
    _place: Permit,
    /// The memory charge for the unprinted bytes, and for the text that was sent last.
    charge: Charge,
}

impl Answers {
    pub(super) fn new(
        message: &'static MessageType,
        is_stream: bool,
        response: Response<ReplyBody>,
        place: Permit,
        charge: Charge,
    ) -> Self {
        let failure = failure(response.headers());
        let body = Some(response.into_body());
        Self {
            message,
            is_stream,
            body,
            failure,
            unprinted: BytesMut::new(),
            printer: None,
            _place: place,
            charge,
        }
    }

    /// Whether the response is complete.
    pub(super) fn has_ended(&self) -> bool {
        self.body.is_none()
    }

    /// For a stream, the next whole line: clients parse each HTTP chunk by itself. For a unary
    /// call, the next piece.
    pub(super) async fn next(&mut self) -> Option<Result<String, Status>> {
        let mut text = String::new();
        let mut slice_end = SLICE_BYTES;
        self.charge.set(0);
        while !self.has_ended() {
            match self.print(&mut text) {
                Ok(true) => {
                    let unread = self.body.as_ref().map_or(0, ReplyBody::made_bytes);
                    self.charge.set(text.len() + self.unprinted.len() + unread);
                    return Some(Ok(text));
                }
                Ok(false) if text.len() >= slice_end => {
                    slice_end = text.len() + SLICE_BYTES;
                    self.charge.set(text.len());
                    tokio::task::yield_now().await;
                }
                Ok(false) => self.read().await,
                Err(status) => (self.body, self.failure) = (None, Some(status)),
            }
        }
        self.failure.take().map(Err).or_else(|| (!text.is_empty()).then_some(Ok(text)))
    }

    /// All that is left, with an error as its last line.
    pub(super) fn into_text(self) -> impl Stream<Item = String> + Send {
        stream::unfold(self, |mut answers| async move {
            let text = answers.next().await?.unwrap_or_else(|status| error_line(&status));
            Some((text, answers))
        })
    }

    async fn read(&mut self) {
        let Some(body) = &mut self.body else { return };
        let Some(Ok(frame)) = body.frame().await else {
            self.body = None;
            return;
        };
        match frame.data_ref() {
            Some(piece) => self.unprinted.extend_from_slice(piece),
            None => self.failure = frame.trailers_ref().and_then(failure),
        }
    }

    /// Prints the available part of one message. Returns whether `text` is ready to send.
    fn print(&mut self, text: &mut String) -> Result<bool, Status> {
        if self.printer.is_none() {
            self.printer = self.begin_message(text);
        }
        let Some(printer) = &mut self.printer else { return Ok(false) };
        let taken = printer.feed(&self.unprinted, text);
        self.unprinted.advance(taken.map_err(|error| Status::internal(error.to_string()))?);
        if self.unprinted.is_empty() {
            // An idle watch keeps no buffer of the size of its largest value.
            self.unprinted = BytesMut::new();
        }
        if !printer.is_done() {
            return Ok(!self.is_stream && text.len() >= PIECE_BYTES);
        }
        self.printer = None;
        if self.is_stream {
            text.push_str("}\n");
        }
        Ok(self.is_stream)
    }

    /// `None`: its prefix is not there yet.
    fn begin_message(&mut self, text: &mut String) -> Option<Printer> {
        let prefix @ [_compressed, length @ ..] = *self.unprinted.first_chunk::<5>()?;
        self.unprinted.advance(prefix.len());
        if self.is_stream {
            text.push_str(r#"{"result":"#);
        }
        Some(Printer::begin(
            self.message,
            u32::from_be_bytes(length) as usize,
            JsonDialect::Declared,
            text,
        ))
    }
}

fn failure(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

/// An error in the format of a unary call.
pub(super) fn error_json(status: &Status) -> String {
    json!({"code": status.code() as i32, "message": status.message()}).to_string()
}

/// An error in the format of a stream.
pub(super) fn error_line(status: &Status) -> String {
    format!("{{\"error\":{}}}\n", error_json(status))
}
