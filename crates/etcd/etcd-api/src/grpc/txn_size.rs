//! Counts a transaction's operations on the wire, before it is decoded: two bytes there become some
//! two hundred in memory.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_etcd_kv::check::TXN_DEPTH_MAX;
use quorate_etcd_proto::etcdserverpb::RequestOp;
use tonic::Status;

use crate::{errors::EtcdError, front::Front};

/// The limit on comparisons and operations in a transaction, including nested ones, unless
/// `--max-txn-ops` allows a single transaction more.
const OPERATIONS_MAX: usize = 65_536;
/// Decoded, they take at most this fraction of the memory of all connections. Their responses and
/// events take several times as much.
const DECODED_PART: usize = 8;

/// The fields of `TxnRequest`: comparisons, then the two lists of operations.
const COMPARE: u32 = 1;
const FAILURE: u32 = 3;
/// The field of `RequestOp` that is a transaction.
const REQUEST_TXN: u32 = 4;

/// The reason for not decoding a transaction.
enum Refusal {
    TooLarge,
    Malformed,
}

/// The memory that the lists of this encoded transaction take once decoded.
pub(super) fn decoded_bytes(front: &Front, txn: &[u8]) -> Result<usize, Status> {
    let fitting = front.settings.limits.client_bytes_max / DECODED_PART / size_of::<RequestOp>();
    let most = OPERATIONS_MAX.min(fitting).max(front.settings.max_txn_ops.saturating_mul(3));
    let mut left = most;
    match count(txn, front.settings.limits.txn_depth_max.min(TXN_DEPTH_MAX), &mut left) {
        Ok(()) => Ok((most - left) * size_of::<RequestOp>()),
        Err(Refusal::TooLarge) => {
            front.metrics.hit("txn_size");
            Err(EtcdError::TooManyOps.into())
        }
        Err(Refusal::Malformed) => Err(Status::internal(
            "grpc: error unmarshalling request: a field of TxnRequest is malformed or cut off",
        )),
    }
}

fn count(mut txn: &[u8], depth_left: usize, left: &mut usize) -> Result<(), Refusal> {
    let depth_left = depth_left.checked_sub(1).ok_or(Refusal::TooLarge)?;
    while !txn.is_empty() {
        let (list @ COMPARE..=FAILURE, mut element) = field(&mut txn).ok_or(Refusal::Malformed)?
        else {
            continue;
        };
        *left = left.checked_sub(1).ok_or(Refusal::TooLarge)?;
        while list != COMPARE && !element.is_empty() {
            if let (REQUEST_TXN, nested) = field(&mut element).ok_or(Refusal::Malformed)? {
                count(nested, depth_left, left)?;
            }
        }
    }
    Ok(())
}

/// Takes the next field: its number, and its content if it has a length.
fn field<'m>(message: &mut &'m [u8]) -> Option<(u32, &'m [u8])> {
    let (number, kind) = decode_key(message).ok()?;
    if kind != WireType::LengthDelimited {
        skip_field(kind, number, message, DecodeContext::default()).ok()?;
        return Some((number, &[]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((number, message.split_off(..length)?))
}
