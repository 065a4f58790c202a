//! A prefix that is added to the keys of requests, and removed from those of responses.
//!
//! Messages are rewritten in their encoded form, by the protocol's tables. So unknown fields pass,
//! and a transaction never takes the memory of its decoded form.

use bytes::Bytes;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};
use quorate_calls::Namespace as Rule;
use quorate_etcd_common::{cause_tag::CauseTag, methods::Method};
use quorate_etcd_proto::schema::{FieldKind, MessageType, Rpc};
use tonic::Status;

/// The depth of messages within messages. Each nested transaction takes two levels.
const MESSAGE_DEPTH_MAX: usize = 200;

/// The prefix; empty for none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Bytes);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

impl Namespace {
    pub(crate) fn new(prefix: &str) -> Self {
        Self(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    /// The cluster's key for a client's.
    pub(crate) fn key(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    /// The cluster's end of a range for a client's.
    pub(crate) fn range_end(&self, end: &[u8]) -> Bytes {
        match (end, self.0.split_last()) {
            ([], _) => Bytes::new(),
            // The end of all keys is the end of the prefix. UTF-8 has no byte 0xff to carry from.
            ([0], Some((last, rest))) => [rest, &[last + 1]].concat().into(),
            _ => self.key(end),
        }
    }

    /// The client's key for the cluster's, if that is in the namespace.
    pub(crate) fn strip<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(&self.0[..])
    }

    /// Adds the prefix to the keys of an encoded request.
    pub(crate) fn request(&self, rpc: &Rpc, request: Bytes) -> Result<Bytes, Status> {
        self.apply(rpc, rpc.request, request, Direction::Request)
    }

    /// Removes the prefix from the keys of an encoded response, and leaves other keys out.
    pub(crate) fn response(&self, rpc: &Rpc, response: Bytes) -> Result<Bytes, Status> {
        self.apply(rpc, rpc.response, response, Direction::Response)
    }

    fn apply(
        &self,
        rpc: &Rpc,
        kind: &MessageType,
        message: Bytes,
        direction: Direction,
    ) -> Result<Bytes, Status> {
        if self.0.is_empty() {
            return Ok(message);
        }
        match Method::from_path(rpc.path).map(|method| method.rules().namespace) {
            Some(Rule::Prefixed) => {
                self.rewrite(kind, &message, direction, MESSAGE_DEPTH_MAX).map(Bytes::from)
            }
            Some(Rule::Passed) => Ok(message),
            Some(Rule::Refused | Rule::NotProxied) | None => {
                let prefix = format!("\"{}\"", self.0.escape_ascii());
                let refusal = Status::permission_denied(format!(
                    "a proxy with --namespace does not serve {}: connect to the member, which has \
                     its keys below {prefix}",
                    rpc.path
                ));
                Err(CauseTag::Namespace(prefix).attach(refusal))
            }
        }
    }

    fn rewrite(
        &self,
        kind: &MessageType,
        mut rest: &[u8],
        direction: Direction,
        depth_left: usize,
    ) -> Result<Vec<u8>, Status> {
        let too_deep =
            || Status::invalid_argument("etcdserver: too many operations in txn request");
        let depth_left = depth_left.checked_sub(1).ok_or_else(too_deep)?;
        let malformed = || Status::internal(format!("a field of {} is malformed", kind.name));
        let mut out = Vec::with_capacity(rest.len() + self.0.len());
        let mut key: &[u8] = &[];
        let mut name: &[u8] = &[];
        while !rest.is_empty() {
            let whole = rest;
            let (number, wire) = decode_key(&mut rest).map_err(|_| malformed())?;
            let field = kind.fields.iter().find(|field| field.number == number);
            let Some(field) = field.filter(|_| wire == WireType::LengthDelimited) else {
                skip_field(wire, number, &mut rest, DecodeContext::default())
                    .map_err(|_| malformed())?;
                out.extend(whole.get(..whole.len() - rest.len()).unwrap_or_default());
                continue;
            };
            let length = decode_varint(&mut rest).ok().and_then(|it| usize::try_from(it).ok());
            let value = length.and_then(|it| rest.split_off(..it)).ok_or_else(malformed)?;
            match (field.kind, field.name, direction) {
                (FieldKind::Message(inner), ..) => {
                    put(&mut out, number, &self.rewrite(inner, value, direction, depth_left)?);
                }
                (FieldKind::Bytes, "key" | "keys" | "name" | "prefix", Direction::Response) => {
                    if let Some(stripped) = self.strip(value) {
                        put(&mut out, number, stripped);
                    }
                }
                (FieldKind::Bytes, "key", Direction::Request) => key = value,
                (FieldKind::Bytes, "name" | "prefix", Direction::Request) => name = value,
                (FieldKind::Bytes, "range_end", Direction::Request) => {
                    put(&mut out, number, &self.range_end(value));
                }
                _ => put(&mut out, number, value),
            }
        }
        // An empty field is absent on the wire, and must not stay outside the namespace.
        for field in kind.fields.iter().filter(|_| direction == Direction::Request) {
            match (field.kind, field.name) {
                (FieldKind::Bytes, "key") if key.is_empty() => {
                    return Err(Status::invalid_argument("etcdserver: key is not provided"));
                }
                (FieldKind::Bytes, "key") => put(&mut out, field.number, &self.key(key)),
                (FieldKind::Bytes, "name" | "prefix") => {
                    put(&mut out, field.number, &self.key(name));
                }
                _ => {}
            }
        }
        Ok(out)
    }
}

fn put(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(value.len() as u64, out);
    out.extend(value);
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_etcd_proto::{
        etcdserverpb::{
            AuthRoleRevokePermissionRequest, Compare, LeaseTimeToLiveResponse, PutRequest,
            RangeRequest, RequestOp, TxnRequest, request_op::Request,
        },
        schema,
        v3lockpb::LockRequest,
    };

    use super::*;
    use crate::upstream::{RANGE, decode, encode};

    const TXN: &str = "/etcdserverpb.KV/Txn";

    fn sent<M: Message + Default>(path: &str, request: &M) -> Result<M, Status> {
        decode(Namespace::new("ns/").request(schema::rpc(path).unwrap(), encode(request))?)
    }

    fn range(key: &'static str, end: &'static str) -> RangeRequest {
        RangeRequest { key: key.into(), range_end: end.into(), limit: 7, ..Default::default() }
    }

    fn txn_of(request: Request) -> TxnRequest {
        TxnRequest { failure: vec![RequestOp { request: Some(request) }], ..Default::default() }
    }

    #[test]
    fn ranges_stay_inside_the_prefix() {
        assert_eq!(sent(RANGE, &range("a", "")).unwrap(), range("ns/a", ""));
        assert_eq!(sent(RANGE, &range("a", "b")).unwrap(), range("ns/a", "ns/b"));
        assert_eq!(sent(RANGE, &range("\0", "\0")).unwrap(), range("ns/\0", "ns0"));
        let refusal = sent(RANGE, &range("", "z")).unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: key is not provided");
    }

    #[test]
    fn nested_transactions_and_comparisons_get_the_prefix() {
        let txn = |key: &'static str| {
            let put = PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
            TxnRequest {
                compare: vec![Compare { key: key.into(), ..Default::default() }],
                ..txn_of(Request::RequestTxn(txn_of(Request::RequestPut(put))))
            }
        };
        assert_eq!(sent(TXN, &txn("k")).unwrap(), txn("ns/k"));
    }

    #[test]
    fn namespace_refuses_a_transaction_that_is_nested_too_deeply() {
        let nest = |txn, _| txn_of(Request::RequestTxn(txn));
        let deep = (0..MESSAGE_DEPTH_MAX / 2).fold(TxnRequest::default(), nest);
        assert!(sent(TXN, &deep).unwrap_err().message().contains("too many operations"));
    }

    #[test]
    fn empty_lock_name_gets_the_prefix_and_permissions_do_not() {
        assert_eq!(sent("/v3lockpb.Lock/Lock", &LockRequest::default()).unwrap().name, "ns/");
        let revoke = AuthRoleRevokePermissionRequest { key: "k".into(), ..Default::default() };
        assert_eq!(sent("/etcdserverpb.Auth/RoleRevokePermission", &revoke).unwrap(), revoke);
    }

    #[test]
    fn history_and_usage_stay_inside_the_prefix() {
        use quorate_etcd_proto::inspect::{HistoryRequest, UsageRequest};
        let all = HistoryRequest { key: "\0".into(), range_end: "\0".into(), ..<_>::default() };
        let history = sent("/quorate.Keys/History", &all).unwrap();
        assert_eq!((history.key, history.range_end), ("ns/\0".into(), "ns0".into()));
        assert_eq!(sent("/quorate.Keys/Usage", &UsageRequest::default()).unwrap().prefix, "ns/");
    }

    #[test]
    fn clients_are_not_listed_through_a_namespace() {
        let rpc = schema::rpc("/quorate.Clients/List").unwrap();
        let refusal = Namespace::new("ns/").request(rpc, Bytes::new()).unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
        let tag = Some(CauseTag::Namespace("\"ns/\"".into()));
        assert_eq!(CauseTag::from_metadata(&refusal), tag);
        // An earlier `ctl` reads only the text.
        assert_eq!(quorate_etcd_client::cause::tag(&Status::unknown(refusal.message())), tag);
        assert!(Namespace::default().request(rpc, Bytes::new()).is_ok());
    }

    #[test]
    fn lease_lists_only_the_keys_of_the_namespace() {
        let rpc = schema::rpc("/etcdserverpb.Lease/LeaseTimeToLive").unwrap();
        let lease = |keys| encode(&LeaseTimeToLiveResponse { keys, ttl: 5, ..Default::default() });
        let response = lease(vec!["ns/a".into(), "other".into()]);
        assert_eq!(Namespace::new("ns/").response(rpc, response).unwrap(), lease(vec!["a".into()]));
    }

    #[test]
    fn truncated_request_is_refused() {
        let cut = encode(&range("key", "")).slice(..3);
        let refusal = Namespace::new("ns/").request(schema::rpc(RANGE).unwrap(), cut).unwrap_err();
        assert_eq!(refusal.message(), "a field of etcdserverpb.RangeRequest is malformed");
    }
}
