//! Reads the usual put, and Kubernetes' compare-and-swap, without the general decoder.
//!
//! Every member decodes a command twice: before it enters the log, and to apply it. The general
//! decoder takes a counted reference to the entry for each field and each level. This reader knows
//! only the form that [`Command::encode`](super::Command::encode) gives these two without flags and
//! without a caller, and leaves all other bytes to that decoder.

use bytes::Bytes;
use prost::encoding::WireType::{LengthDelimited, Varint};
use quorate_etcd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
};

use crate::wire::{field, key, only_field, varint};

/// Of a put and of a range.
const KEY: u8 = key(1, LengthDelimited);
const VALUE: u8 = key(2, LengthDelimited);
const LEASE: u8 = key(3, Varint);

const COMPARE: u8 = key(1, LengthDelimited);
const SUCCESS: u8 = key(2, LengthDelimited);
const FAILURE: u8 = key(3, LengthDelimited);
const RANGE_OPERATION: u8 = key(1, LengthDelimited);
const PUT_OPERATION: u8 = key(2, LengthDelimited);

/// The start of a comparison for equality, which is the default, with a modification's revision.
const TARGET_IS_MOD: [u8; 2] = [key(2, Varint), CompareTarget::Mod as u8];
const COMPARED_KEY: u8 = key(3, LengthDelimited);
const MOD_REVISION: u8 = key(6, Varint);

/// The fields of such a put.
pub(super) struct PlainPut<'a> {
    key: &'a [u8],
    value: &'a [u8],
    lease: i64,
}

impl<'a> PlainPut<'a> {
    /// `None` unless `put` is such a put.
    #[inline]
    pub(super) fn of(mut put: &'a [u8]) -> Option<Self> {
        let key = field(&mut put, KEY)?;
        let value = field(&mut put, VALUE)?;
        let mut lease = 0;
        if let [LEASE, rest @ ..] = put {
            put = rest;
            lease = varint(&mut put)?.cast_signed();
        }
        put.is_empty().then_some(Self { key, value, lease })
    }

    /// The request, as slices of the `buffer` that it was read from.
    #[inline]
    pub(super) fn share(&self, buffer: &Bytes) -> PutRequest {
        let key = buffer.slice_ref(self.key);
        let value = buffer.slice_ref(self.value);
        PutRequest { key, value, lease: self.lease, ..PutRequest::default() }
    }
}

/// A transaction that puts a key if one has a revision, and else may get one.
pub(super) struct PlainSwap<'a> {
    compared: &'a [u8],
    mod_revision: i64,
    put: PlainPut<'a>,
    otherwise_gets: Option<&'a [u8]>,
}

impl<'a> PlainSwap<'a> {
    /// `None` unless `txn` is such a transaction.
    #[inline]
    pub(super) fn of(mut txn: &'a [u8]) -> Option<Self> {
        let mut compare = field(&mut txn, COMPARE)?.strip_prefix(&TARGET_IS_MOD)?;
        let compared = field(&mut compare, COMPARED_KEY)?;
        compare = compare.strip_prefix(&[MOD_REVISION])?;
        let mod_revision = varint(&mut compare).filter(|_| compare.is_empty())?.cast_signed();
        let put = PlainPut::of(only_field(field(&mut txn, SUCCESS)?, PUT_OPERATION)?)?;
        let otherwise_gets = if txn.is_empty() {
            None
        } else {
            Some(only_field(only_field(only_field(txn, FAILURE)?, RANGE_OPERATION)?, KEY)?)
        };
        Some(Self { compared, mod_revision, put, otherwise_gets })
    }

    /// Fills the empty `txn` with slices of the `buffer` that it was read from.
    pub(super) fn share(&self, buffer: &Bytes, txn: &mut TxnRequest) {
        txn.compare.push(Compare {
            target: CompareTarget::Mod.into(),
            key: buffer.slice_ref(self.compared),
            target_union: Some(TargetUnion::ModRevision(self.mod_revision)),
            ..Compare::default()
        });
        txn.success.push(RequestOp { request: Some(Request::RequestPut(self.put.share(buffer))) });
        if let Some(key) = self.otherwise_gets {
            let get = RangeRequest { key: buffer.slice_ref(key), ..RangeRequest::default() };
            txn.failure.push(RequestOp { request: Some(Request::RequestRange(get)) });
        }
    }
}
