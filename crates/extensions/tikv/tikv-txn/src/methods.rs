//! The methods of `tikvpb.Tikv` that this crate evaluates, with their requests and responses.

use std::fmt::Display;

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::{
    errorpb,
    kvrpcpb::{self, Context, KeyError, KvPair},
    tikvpb::{
        batch_commands_request::request::Cmd as BatchRequest,
        batch_commands_response::response::Cmd as BatchResponse,
    },
};

use crate::failure::abort;

/// Puts a `KeyError` where a response has room for it.
macro_rules! set_error {
    (single, $response:ident, $error:ident) => {
        $response.error = Some(Box::new($error))
    };
    (list, $response:ident, $error:ident) => {
        $response.errors = vec![$error]
    };
    (text, $response:ident, $error:ident) => {
        $response.error = $error.abort
    };
    // Older clients look only at the pairs.
    (pairs, $response:ident, $error:ident) => {{
        $response.error = Some(Box::new($error));
        $response.pairs = vec![KvPair { error: $response.error.clone(), ..KvPair::default() }];
    }};
    // Raw clients take a pair with an error for data.
    (region, $response:ident, $error:ident) => {
        $response.region_error = Some(Box::new(final_error($error.abort)))
    };
    // client-go ignores the response's own field, and would take the call for a success. After
    // `CheckSecondaryLocks`, it would then roll back a transaction that has committed.
    ((region $own:ident), $response:ident, $error:ident) => {{
        $response.region_error = Some(Box::new(final_error($error.abort.clone())));
        set_error!($own, $response, $error);
    }};
}

/// A refusal as a region error. `RaftEntryTooLarge` is the one kind that all clients hand to the
/// program at once.
pub fn final_error(message: String) -> errorpb::Error {
    let raft_entry_too_large = Some(errorpb::RaftEntryTooLarge::default());
    errorpb::Error { message, raft_entry_too_large, ..errorpb::Error::default() }
}

/// A row: the number in stored commands, the variant, the gRPC method, request, response, and
/// where the response takes an error.
macro_rules! methods {
    (batched: [$($batched:ident)*] $($number:literal $variant:ident $name:literal $request:ident $response:ident $slot:tt;)*) => {
        /// A method that this crate evaluates.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum KvMethod {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
        }

        /// A request of any [`KvMethod`].
        #[derive(Clone, Debug, PartialEq)]
        pub enum KvRequest {
            $(#[doc = concat!("Of `", $name, "`.")] $variant(kvrpcpb::$request),)*
        }

        /// A response of any [`KvMethod`].
        #[derive(Clone, Debug, PartialEq)]
        pub enum KvResponse {
            $(#[doc = concat!("Of `", $name, "`.")] $variant(kvrpcpb::$response),)*
        }

        impl KvMethod {
            /// All methods.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name in `tikvpb.Tikv`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The method of this name in `tikvpb.Tikv`.
            pub fn from_name(name: &str) -> Option<Self> {
                match name { $($name => Some(Self::$variant),)* _ => None }
            }

            /// Decodes a request of this method. Keys and values share `message`'s buffer.
            pub fn decode(self, message: Bytes) -> Result<KvRequest, prost::DecodeError> {
                match self { $(Self::$variant => Message::decode(message).map(KvRequest::$variant),)* }
            }

            /// This method's response with a region error.
            pub fn region_error(self, error: errorpb::Error) -> KvResponse {
                let region_error = Some(Box::new(error));
                match self {
                    $(Self::$variant => KvResponse::$variant(kvrpcpb::$response { region_error, ..Default::default() }),)*
                }
            }

            pub(crate) fn key_error(self, error: KeyError) -> KvResponse {
                let mut any = self.success();
                match &mut any { $(KvResponse::$variant(response) => set_error!($slot, response, error),)* }
                any
            }

            /// This method's response without any field.
            pub(crate) fn success(self) -> KvResponse {
                match self { $(Self::$variant => KvResponse::$variant(kvrpcpb::$response::default()),)* }
            }

            pub(crate) fn number(self) -> u32 {
                match self { $(Self::$variant => $number,)* }
            }

            pub(crate) fn from_number(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)* _ => None }
            }
        }

        impl KvRequest {
            /// Its method.
            pub fn method(&self) -> KvMethod {
                match self { $(Self::$variant(_) => KvMethod::$variant,)* }
            }

            /// The region, peer and epoch that the client means.
            pub fn context(&self) -> Option<&Context> {
                match self { $(Self::$variant(request) => request.context.as_ref(),)* }
            }

            /// A request of `BatchCommands`; it comes back if this crate does not evaluate it.
            pub fn from_batch(request: BatchRequest) -> Result<Self, Box<BatchRequest>> {
                match request {
                    $(BatchRequest::$batched(request) => Ok(Self::$batched(request)),)*
                    other => Err(Box::new(other)),
                }
            }

            pub(crate) fn take_context(&mut self) -> Option<Context> {
                match self { $(Self::$variant(request) => request.context.take(),)* }
            }

            pub(crate) fn encoded_len(&self) -> usize {
                match self { $(Self::$variant(request) => request.encoded_len(),)* }
            }

            pub(crate) fn encode(&self, buffer: &mut Vec<u8>) {
                match self { $(Self::$variant(request) => request.encode_raw(buffer),)* }
            }
        }

        impl KvResponse {
            /// Its region error.
            pub fn region_error(&self) -> Option<&errorpb::Error> {
                match self { $(Self::$variant(response) => response.region_error.as_deref(),)* }
            }

            /// Its region error, for changing it.
            pub fn region_error_mut(&mut self) -> Option<&mut errorpb::Error> {
                match self { $(Self::$variant(response) => response.region_error.as_deref_mut(),)* }
            }

            /// The length of the encoded message.
            pub fn encoded_len(&self) -> usize {
                match self { $(Self::$variant(response) => response.encoded_len(),)* }
            }

            /// Appends the encoded message, as a unary call returns it.
            pub fn encode(&self, buffer: &mut impl bytes::BufMut) {
                match self { $(Self::$variant(response) => response.encode_raw(buffer),)* }
            }

            /// As a response of `BatchCommands`; `None` for a method that is only unary.
            pub fn into_batch(self) -> Option<BatchResponse> {
                match self {
                    $(Self::$batched(response) => Some(BatchResponse::$batched(response)),)*
                    _ => None,
                }
            }
        }

        $(
            impl From<kvrpcpb::$request> for KvRequest {
                fn from(request: kvrpcpb::$request) -> Self {
                    Self::$variant(request)
                }
            }

            impl From<kvrpcpb::$response> for KvResponse {
                fn from(response: kvrpcpb::$response) -> Self {
                    Self::$variant(response)
                }
            }
        )*
    };
}

methods! {
    batched: [
        Get Scan Prewrite Commit Cleanup BatchGet BatchRollback ScanLock ResolveLock Gc DeleteRange
        RawGet RawBatchGet RawPut RawBatchPut RawDelete RawBatchDelete RawScan RawDeleteRange
        RawBatchScan PessimisticLock PessimisticRollback CheckTxnStatus TxnHeartBeat
        CheckSecondaryLocks Flush BufferBatchGet
    ]
    1 Get "KvGet" GetRequest GetResponse single;
    2 Scan "KvScan" ScanRequest ScanResponse pairs;
    3 Prewrite "KvPrewrite" PrewriteRequest PrewriteResponse list;
    4 Commit "KvCommit" CommitRequest CommitResponse single;
    6 Cleanup "KvCleanup" CleanupRequest CleanupResponse single;
    7 BatchGet "KvBatchGet" BatchGetRequest BatchGetResponse pairs;
    8 BatchRollback "KvBatchRollback" BatchRollbackRequest BatchRollbackResponse single;
    9 ScanLock "KvScanLock" ScanLockRequest ScanLockResponse single;
    10 ResolveLock "KvResolveLock" ResolveLockRequest ResolveLockResponse single;
    11 Gc "KvGC" GcRequest GcResponse single;
    12 DeleteRange "KvDeleteRange" DeleteRangeRequest DeleteRangeResponse text;
    13 RawGet "RawGet" RawGetRequest RawGetResponse text;
    14 RawBatchGet "RawBatchGet" RawBatchGetRequest RawBatchGetResponse region;
    15 RawPut "RawPut" RawPutRequest RawPutResponse text;
    16 RawBatchPut "RawBatchPut" RawBatchPutRequest RawBatchPutResponse text;
    17 RawDelete "RawDelete" RawDeleteRequest RawDeleteResponse text;
    18 RawBatchDelete "RawBatchDelete" RawBatchDeleteRequest RawBatchDeleteResponse text;
    19 RawScan "RawScan" RawScanRequest RawScanResponse region;
    20 RawDeleteRange "RawDeleteRange" RawDeleteRangeRequest RawDeleteRangeResponse text;
    21 RawBatchScan "RawBatchScan" RawBatchScanRequest RawBatchScanResponse region;
    23 PessimisticLock "KvPessimisticLock" PessimisticLockRequest PessimisticLockResponse list;
    24 PessimisticRollback "KVPessimisticRollback" PessimisticRollbackRequest PessimisticRollbackResponse (region list);
    25 CheckTxnStatus "KvCheckTxnStatus" CheckTxnStatusRequest CheckTxnStatusResponse single;
    26 TxnHeartBeat "KvTxnHeartBeat" TxnHeartBeatRequest TxnHeartBeatResponse single;
    33 CheckSecondaryLocks "KvCheckSecondaryLocks" CheckSecondaryLocksRequest CheckSecondaryLocksResponse (region single);
    37 Flush "KvFlush" FlushRequest FlushResponse list;
    38 BufferBatchGet "KvBufferBatchGet" BufferBatchGetRequest BufferBatchGetResponse single;
    100 RawGetKeyTtl "RawGetKeyTTL" RawGetKeyTtlRequest RawGetKeyTtlResponse text;
    101 RawCas "RawCompareAndSwap" RawCasRequest RawCasResponse text;
    102 RawChecksum "RawChecksum" RawChecksumRequest RawChecksumResponse (region text);
    103 UnsafeDestroyRange "UnsafeDestroyRange" UnsafeDestroyRangeRequest UnsafeDestroyRangeResponse text;
    104 MvccGetByKey "MvccGetByKey" MvccGetByKeyRequest MvccGetByKeyResponse text;
    105 MvccGetByStartTs "MvccGetByStartTs" MvccGetByStartTsRequest MvccGetByStartTsResponse text;
}

impl KvMethod {
    /// Whether it belongs to the raw API.
    pub fn is_raw(self) -> bool {
        self.name().starts_with("Raw")
    }

    /// Whether it changes nothing.
    pub fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::Scan
                | Self::BatchGet
                | Self::BufferBatchGet
                | Self::ScanLock
                | Self::MvccGetByKey
                | Self::MvccGetByStartTs
                | Self::RawGet
                | Self::RawBatchGet
                | Self::RawScan
                | Self::RawBatchScan
                | Self::RawGetKeyTtl
                | Self::RawChecksum
        )
    }

    /// This method's response with an error that clients show and do not retry.
    pub fn refusal(self, reason: impl Display) -> KvResponse {
        self.key_error(abort(reason))
    }
}
