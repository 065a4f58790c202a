//! The method and the response type of each request to a store.

use prost::Message;
use quorate_tikv_proto::{changes, errorpb, kvrpcpb as pb};

/// A request that goes to one region.
pub trait StoreRequest: Message {
    /// The gRPC path of its method.
    const PATH: &'static str;
    /// The store's response.
    type Response: Message + Default;

    /// Removes the region error from a response.
    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>>;
}

impl StoreRequest for changes::ChangesRequest {
    const PATH: &'static str = changes::READ_PATH;
    type Response = changes::ChangesResponse;

    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
        response.region_error.take()
    }
}

macro_rules! requests {
    ($($method:literal: $request:ident => $response:ident,)*) => {$(
        impl StoreRequest for pb::$request {
            const PATH: &'static str = concat!("/tikvpb.Tikv/", $method);
            type Response = pb::$response;

            fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
                response.region_error.take()
            }
        }
    )*};
}

requests! {
    "KvBatchRollback": BatchRollbackRequest => BatchRollbackResponse,
    "KvCheckSecondaryLocks": CheckSecondaryLocksRequest => CheckSecondaryLocksResponse,
    "KvCheckTxnStatus": CheckTxnStatusRequest => CheckTxnStatusResponse,
    "KvCommit": CommitRequest => CommitResponse,
    "KvDeleteRange": DeleteRangeRequest => DeleteRangeResponse,
    "KvGet": GetRequest => GetResponse,
    "KvPrewrite": PrewriteRequest => PrewriteResponse,
    "KvResolveLock": ResolveLockRequest => ResolveLockResponse,
    "KvScan": ScanRequest => ScanResponse,
    "KvScanLock": ScanLockRequest => ScanLockResponse,
    "MvccGetByKey": MvccGetByKeyRequest => MvccGetByKeyResponse,
    "MvccGetByStartTs": MvccGetByStartTsRequest => MvccGetByStartTsResponse,
    "RawBatchPut": RawBatchPutRequest => RawBatchPutResponse,
    "RawCompareAndSwap": RawCasRequest => RawCasResponse,
    "RawDelete": RawDeleteRequest => RawDeleteResponse,
    "RawDeleteRange": RawDeleteRangeRequest => RawDeleteRangeResponse,
    "RawGet": RawGetRequest => RawGetResponse,
    "RawGetKeyTTL": RawGetKeyTtlRequest => RawGetKeyTtlResponse,
    "RawPut": RawPutRequest => RawPutResponse,
    "RawScan": RawScanRequest => RawScanResponse,
}
