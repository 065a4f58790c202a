//! Those fields of TiKV's protocol that the loads use. Source: pingcap/kvproto, `pdpb`, `metapb`, `errorpb` and `kvrpcpb`.
//!
//! One type stands for several messages where their fields have the same numbers and meanings. `()` stands for a message of which
//! only the presence counts.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, Copy, Message)]
pub(super) struct RequestHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
}

#[derive(Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(message, tag = "2")]
    pub(super) error: Option<PdError>,
}

#[derive(Message)]
pub(super) struct PdError {
    /// 0 is no error.
    #[prost(int32, tag = "1")]
    pub(super) r#type: i32,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

#[derive(Message)]
pub(super) struct GetMembersResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, tag = "3")]
    pub(super) leader: Option<Member>,
}

#[derive(Message)]
pub(super) struct Member {
    #[prost(string, repeated, tag = "4")]
    pub(super) client_urls: Vec<String>,
}

#[derive(Message)]
pub(super) struct GetRegionRequest {
    #[prost(message, required, tag = "1")]
    pub(super) header: RequestHeader,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) region_key: Bytes,
}

#[derive(Message)]
pub(super) struct GetRegionResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    pub(super) region: Option<RegionMeta>,
    #[prost(message, tag = "3")]
    pub(super) leader: Option<Peer>,
}

#[derive(Message)]
pub(super) struct RegionMeta {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) start_key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) end_key: Bytes,
    #[prost(message, required, tag = "4")]
    pub(super) region_epoch: RegionEpoch,
}

#[derive(Clone, Copy, Message)]
pub(super) struct RegionEpoch {
    #[prost(uint64, tag = "1")]
    conf_ver: u64,
    #[prost(uint64, tag = "2")]
    version: u64,
}

#[derive(Clone, Copy, Message)]
pub(super) struct Peer {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) store_id: u64,
}

#[derive(Message)]
pub(super) struct GetStoreRequest {
    #[prost(message, required, tag = "1")]
    pub(super) header: RequestHeader,
    #[prost(uint64, tag = "2")]
    pub(super) store_id: u64,
}

#[derive(Message)]
pub(super) struct GetStoreResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    pub(super) store: Option<Store>,
}

#[derive(Message)]
pub(super) struct Store {
    #[prost(string, tag = "2")]
    pub(super) address: String,
}

#[derive(Message)]
pub(super) struct TsoRequest {
    #[prost(message, required, tag = "1")]
    pub(super) header: RequestHeader,
    #[prost(uint32, tag = "2")]
    pub(super) count: u32,
}

#[derive(Message)]
pub(super) struct TsoResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(uint32, tag = "2")]
    pub(super) count: u32,
    /// The last of those that were asked for.
    #[prost(message, required, tag = "3")]
    pub(super) timestamp: Timestamp,
}

#[derive(Message)]
pub(super) struct Timestamp {
    #[prost(uint64, tag = "1")]
    pub(super) physical: u64,
    #[prost(uint64, tag = "2")]
    pub(super) logical: u64,
}

/// Begins every request to a store.
#[derive(Clone, Copy, Message)]
pub(super) struct Context {
    #[prost(uint64, tag = "1")]
    pub(super) region_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) region_epoch: RegionEpoch,
    #[prost(message, required, tag = "3")]
    pub(super) peer: Peer,
    #[prost(int32, tag = "21")]
    pub(super) api_version: i32,
}

#[derive(Message)]
pub(super) struct RegionError {
    #[prost(string, tag = "1")]
    pub(super) message: String,
    #[prost(message, tag = "2")]
    pub(super) not_leader: Option<NotLeader>,
    #[prost(message, tag = "6")]
    pub(super) server_is_busy: Option<()>,
    #[prost(message, tag = "9")]
    pub(super) raft_entry_too_large: Option<()>,
    #[prost(message, tag = "15")]
    pub(super) disk_full: Option<()>,
}

#[derive(Message)]
pub(super) struct NotLeader {
    #[prost(message, tag = "2")]
    pub(super) leader: Option<Peer>,
}

#[derive(Clone, Message)]
pub(super) struct KeyError {
    #[prost(message, tag = "1")]
    pub(super) locked: Option<()>,
    #[prost(string, tag = "2")]
    pub(super) retryable: String,
    #[prost(string, tag = "3")]
    pub(super) abort: String,
    #[prost(message, tag = "4")]
    pub(super) conflict: Option<()>,
}

/// Without an error it is also a `Mutation` that puts.
#[derive(Clone, Message)]
pub(super) struct KvPair {
    #[prost(message, boxed, tag = "1")]
    pub(super) error: Option<Box<KeyError>>,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
}

/// Without a version it is also a `RawGetRequest`.
#[derive(Message)]
pub(super) struct GetRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(uint64, tag = "3")]
    pub(super) version: u64,
}

#[derive(Message)]
pub(super) struct GetResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(message, tag = "2")]
    pub(super) error: Option<KeyError>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
}

/// Of a raw get, of raw puts, and of either deletion of a range.
#[derive(Message)]
pub(super) struct RawResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(string, tag = "2")]
    pub(super) error: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
}

#[derive(Message)]
pub(super) struct RawPutRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
}

#[derive(Message)]
pub(super) struct RawBatchPutRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(message, repeated, tag = "2")]
    pub(super) pairs: Vec<KvPair>,
}

#[derive(Message)]
pub(super) struct RawCasRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) previous_value: Bytes,
}

#[derive(Message)]
pub(super) struct RawCasResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(string, tag = "2")]
    pub(super) error: String,
    #[prost(bool, tag = "3")]
    pub(super) succeed: bool,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) previous_value: Bytes,
}

#[derive(Message)]
pub(super) struct RawScanRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) start_key: Bytes,
    #[prost(uint32, tag = "3")]
    pub(super) limit: u32,
    #[prost(string, tag = "5")]
    pub(super) cf: String,
    #[prost(bytes = "bytes", tag = "7")]
    pub(super) end_key: Bytes,
}

#[derive(Message)]
pub(super) struct ScanRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) start_key: Bytes,
    #[prost(uint32, tag = "3")]
    pub(super) limit: u32,
    #[prost(uint64, tag = "4")]
    pub(super) version: u64,
    #[prost(bytes = "bytes", tag = "7")]
    pub(super) end_key: Bytes,
}

/// Of either scan.
#[derive(Message)]
pub(super) struct ScanResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(message, repeated, tag = "2")]
    pub(super) pairs: Vec<KvPair>,
    #[prost(message, tag = "3")]
    pub(super) error: Option<KeyError>,
}

/// Also a `RawDeleteRangeRequest`.
#[derive(Message)]
pub(super) struct DeleteRangeRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) start_key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) end_key: Bytes,
}

#[derive(Message)]
pub(super) struct PrewriteRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(message, repeated, tag = "2")]
    pub(super) mutations: Vec<KvPair>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) primary_lock: Bytes,
    #[prost(uint64, tag = "4")]
    pub(super) start_version: u64,
    /// In milliseconds.
    #[prost(uint64, tag = "5")]
    pub(super) lock_ttl: u64,
}

/// Without a commit version it is also a `BatchRollbackRequest`.
#[derive(Message)]
pub(super) struct CommitRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(uint64, tag = "2")]
    pub(super) start_version: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) keys: Vec<Bytes>,
    #[prost(uint64, tag = "4")]
    pub(super) commit_version: u64,
}

/// Of a prewrite, and of a commit or a rollback, which have one error at most.
#[derive(Message)]
pub(super) struct WriteResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(message, repeated, tag = "2")]
    pub(super) errors: Vec<KeyError>,
}

#[derive(Message)]
pub(super) struct ScanLockRequest {
    #[prost(message, required, tag = "1")]
    pub(super) context: Context,
    #[prost(uint64, tag = "2")]
    pub(super) max_version: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) start_key: Bytes,
    #[prost(uint32, tag = "4")]
    pub(super) limit: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) end_key: Bytes,
}

#[derive(Message)]
pub(super) struct ScanLockResponse {
    #[prost(message, tag = "1")]
    pub(super) region_error: Option<RegionError>,
    #[prost(message, tag = "2")]
    pub(super) error: Option<KeyError>,
    #[prost(message, repeated, tag = "3")]
    pub(super) locks: Vec<LockInfo>,
}

#[derive(Message)]
pub(super) struct LockInfo {
    #[prost(uint64, tag = "2")]
    pub(super) lock_version: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) key: Bytes,
}
