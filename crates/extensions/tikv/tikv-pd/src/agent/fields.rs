//! Checks the fields of PD's and TiKV's requests. Clients must stay free to add fields, so one that
//! is not listed is skipped, but counted and logged once.

use std::{collections::BTreeSet, sync::Arc};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, skip_field},
};
use quorate_rpc::{Status, grpc::GrpcCall};
use quorate_tikv_proto::fields::MessageFields;

use super::PdAgent;

/// The most different fields that are logged.
const LOGGED_FIELDS_MAX: usize = 256;

/// The requests with unknown fields: their number, and the fields that were logged.
#[derive(Debug, Default)]
pub(crate) struct UnknownFields(Mutex<(u64, BTreeSet<(&'static str, u32)>)>);

impl UnknownFields {
    pub(crate) fn requests(&self) -> u64 {
        self.0.lock().0
    }

    fn check(&self, fields: MessageFields, encoded: &[u8]) -> Result<(), String> {
        let mut is_first = true;
        fields.check(encoded, &mut |within, number| {
            let (requests, logged) = &mut *self.0.lock();
            *requests += u64::from(std::mem::take(&mut is_first));
            if logged.len() < LOGGED_FIELDS_MAX && logged.insert((within, number)) {
                tracing::warn!(
                    within,
                    number,
                    "a client sends a field that this release does not know, and ignores"
                );
            }
        })
    }
}

impl PdAgent {
    /// Notes the unknown fields of an encoded request.
    ///
    /// # Errors
    /// The text that refuses one of its fields.
    pub fn check_fields(
        &self,
        fields: Option<MessageFields>,
        encoded: &[u8],
    ) -> Result<(), String> {
        fields.map_or(Ok(()), |fields| self.core.unknown_fields.check(fields, encoded))
    }

    /// The only request of `call`, after [`Self::check_fields`].
    pub async fn checked_request<M: Message + Default>(
        &self,
        call: &mut GrpcCall,
    ) -> Result<M, Status> {
        let fields = MessageFields::of(call.method().path);
        let check = |encoded: &[u8]| {
            self.check_fields(fields, encoded).map(|()| 0).map_err(Status::invalid_argument)
        };
        call.checked_message(check).await
    }

    /// The requests of `call`, each after [`Self::check_fields`].
    pub(crate) fn checked_requests<M: Message + Default>(
        self: Arc<Self>,
        call: &mut GrpcCall,
    ) -> impl Stream<Item = Result<M, Status>> + use<M> {
        let fields = MessageFields::of(call.method().path);
        call.messages().map(move |request| {
            let Encoded(encoded) = request?;
            self.check_fields(fields, &encoded).map_err(Status::invalid_argument)?;
            M::decode(encoded).map_err(|error| Status::internal(format!("grpc: {error}")))
        })
    }
}

/// A message of a stream, not decoded yet.
#[derive(Debug, Default)]
struct Encoded(Bytes);

impl Message for Encoded {
    fn merge(&mut self, mut buffer: impl Buf) -> Result<(), DecodeError> {
        self.0 = buffer.copy_to_bytes(buffer.remaining());
        Ok(())
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, tag, buffer, context)
    }

    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_counted_by_request_and_logged_up_to_a_limit() {
        let unknown = UnknownFields::default();
        let mut encoded = Vec::new();
        (100..1000).for_each(|number| prost::encoding::bool::encode(number, &true, &mut encoded));
        for request in [&encoded[..], b"\x10\x01", &encoded] {
            unknown.check(MessageFields::of("/pdpb.PD/Tso").unwrap(), request).unwrap();
        }
        assert_eq!(unknown.requests(), 2);
        assert_eq!(unknown.0.lock().1.len(), LOGGED_FIELDS_MAX);
    }

    #[test]
    fn served_methods_have_their_fields_listed() {
        for method in crate::pd_service_spec().methods {
            assert!(MessageFields::of(method.path).is_some(), "{}", method.path);
        }
    }
}
