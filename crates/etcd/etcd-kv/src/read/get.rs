//! The usual get: one key with its value. It needs none of the state of a
//! [range](crate::read::range) that is read in slices, and no list.

use prost::Message;
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use crate::{
    ReadError, Reader, check,
    mvcc::read_view,
    push_pair,
    wire::{push_integer, push_length},
};

/// The response to a range over one key. It is encoded as the same [`pb::RangeResponse`] is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetResponse {
    /// It holds only `revision`.
    #[prost(message, optional, tag = "1")]
    pub header: Option<pb::ResponseHeader>,
    /// The pair, if the key exists.
    #[prost(message, optional, tag = "2")]
    pub kv: Option<KeyValue>,
    /// 1 if the key exists.
    #[prost(int64, tag = "4")]
    pub count: i64,
}

impl GetResponse {
    /// Appends the fields after the header, without the clones of key and value that `prost` makes.
    pub fn push_after_header(&self, out: &mut Vec<u8>) {
        if let Some(kv) = &self.kv {
            push_length(2, kv.encoded_len(), out);
            push_pair(kv, out);
        }
        push_integer(4, self.count, out);
    }
}

impl From<GetResponse> for pb::RangeResponse {
    fn from(GetResponse { header, kv, count }: GetResponse) -> Self {
        Self { header, kvs: kv.into_iter().collect(), more: false, count }
    }
}

/// Whether a range asks for one key with its value, without a filter or an order.
pub fn is_get(request: &pb::RangeRequest) -> bool {
    request.range_end.is_empty()
        && matches!(
            request,
            pb::RangeRequest {
                sort_order: 0,
                sort_target: 0,
                keys_only: false,
                count_only: false,
                min_mod_revision: 0,
                max_mod_revision: 0,
                min_create_revision: 0,
                max_create_revision: 0,
                ..
            }
        )
}

impl Reader {
    /// Answers a range at once. `None` unless it [is a get](is_get), and if the key has so many
    /// later versions that it needs a [long range](Reader::long_range).
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn get(&self, request: &pb::RangeRequest) -> Result<Option<GetResponse>, ReadError> {
        if !is_get(request) {
            return Ok(None);
        }
        check::range(request)?;
        let view = self.read_view();
        let found =
            view.get(&request.key, || request.key.clone(), view.resolve(request.revision)?)?;
        let header = Some(read_view::header(view.revision));
        Ok(found.ok().map(|kv| GetResponse { header, count: kv.is_some().into(), kv }))
    }
}
