//! The gRPC service `tikvpb.Tikv`, and the status route `/config`.

mod audit;
mod batch;
mod changes;
pub(crate) mod confined;
mod inline;
mod locate;
pub(crate) mod permissions;
mod refusals;
mod sampled;
mod split;

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use quorate_calls::{Rules, store_rules};
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceLimits,
    ServiceSpec, Status,
    grpc::{CallReply, GrpcCall, MethodSpec, PREFIX_BYTES, Segments, put_prefix},
};
use quorate_tikv_pd::StoreAccess;
use quorate_tikv_proto::changes::{LOCATE_PATH, MARK_PATH, READ_PATH};
use quorate_tikv_proto::fields::MessageFields;
use quorate_tikv_proto::kvrpcpb::{
    GetHealthFeedbackResponse, GetLockWaitInfoResponse, HealthFeedback, StoreSafeTsResponse,
};
use quorate_tikv_region::StoreId;
use quorate_tikv_txn::{KvMethod, KvRequest, KvResponse};

use crate::{
    TikvStore, UnknownOutcome,
    budget::{ClientBudget, SharedLimits},
    rust_scans::{RustClient, RustScan},
};

/// The largest request. Well above the largest entry, so that an oversized write gets TiKV's error,
/// and a batch of several large ones does not end its stream.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// The most keys, pairs or mutations in a request, or in a batch of them. Each takes about 100
/// bytes once decoded, however few it took on the wire.
const REQUEST_FIELDS_MAX: usize = 1 << 20;

const UNKNOWN_OUTCOME: &str = "the outcome is unknown: the write may have taken effect, or may yet";

/// The handling of a `tikvpb.Tikv` method.
#[derive(Clone, Copy, Debug)]
enum Handler {
    Kv(KvMethod),
    BatchCommands,
    SplitRegion,
    SafeTs,
    LockWaitInfo,
    HealthFeedback,
    TxnStatus,
    MarkJournal,
    LocateChanges,
    ReadChanges,
    Refused,
}

impl Handler {
    /// The store's gate enforces them. It does not look into a request, so the service checks keys,
    /// rates and the deletions of ranges.
    fn rules(self) -> Rules {
        match self {
            Self::Kv(method) => permissions::rules(method),
            Self::BatchCommands | Self::SplitRegion => store_rules!(StoreByRequest Never),
            Self::MarkJournal | Self::LocateChanges | Self::ReadChanges => {
                store_rules!(StoreBackup Never)
            }
            Self::LockWaitInfo => store_rules!(StoreMaintenance Never),
            Self::SafeTs | Self::HealthFeedback | Self::TxnStatus | Self::Refused => {
                store_rules!(StoreClient Never)
            }
        }
    }
}

/// The rules of the service's only HTTP route, `/config`.
pub const CONFIG_RULES: Rules = store_rules!(StoreClient Never);

static METHODS: LazyLock<Vec<(String, Handler)>> = LazyLock::new(|| {
    let handler = |name| match name {
        "BatchCommands" => Handler::BatchCommands,
        "SplitRegion" => Handler::SplitRegion,
        "GetStoreSafeTS" => Handler::SafeTs,
        "GetLockWaitInfo" => Handler::LockWaitInfo,
        "GetHealthFeedback" => Handler::HealthFeedback,
        "BroadcastTxnStatus" => Handler::TxnStatus,
        _ => KvMethod::from_name(name).map_or(Handler::Refused, Handler::Kv),
    };
    let names = quorate_tikv_proto::methods::TIKV.iter();
    let own = [
        (MARK_PATH.into(), Handler::MarkJournal),
        (LOCATE_PATH.into(), Handler::LocateChanges),
        (READ_PATH.into(), Handler::ReadChanges),
    ];
    names.map(|name| (format!("/tikvpb.Tikv/{name}"), handler(name))).chain(own).collect()
});

/// TiKV's service for the client port. It holds each request to the rights that `access` gives.
pub fn tikv_service(store: Arc<TikvStore>, access: Arc<dyn StoreAccess>) -> Arc<dyn Service> {
    Arc::new(TikvService::new(store, access))
}

/// The same for a client in this process, which reaches no other store by itself: a unary request
/// for another store goes there over the stores' own connections. No request for keys is held to
/// any rights.
pub fn relaying_tikv_service(
    store: Arc<TikvStore>,
    access: Arc<dyn StoreAccess>,
) -> Arc<dyn Service> {
    Arc::new(TikvService { relays: true, ..TikvService::new(store, access) })
}

#[derive(Debug)]
struct TikvService {
    store: Arc<TikvStore>,
    access: Arc<dyn StoreAccess>,
    limits: SharedLimits,
    feedbacks: AtomicU64,
    relays: bool,
}

/// The methods of [`tikv_service`], for a server that listens before its store is open.
pub fn tikv_service_spec() -> ServiceSpec {
    let spec = |(path, handler): &'static (String, Handler)| {
        if matches!(handler, Handler::BatchCommands) {
            MethodSpec::bidi_stream(path, handler.rules()).blocking()
        } else if matches!(handler, Handler::Kv(_)) {
            MethodSpec::unary(path, handler.rules()).timed_by_service()
        } else {
            MethodSpec::unary(path, handler.rules())
        }
    };
    ServiceSpec {
        methods: METHODS.iter().map(spec).collect(),
        http_prefixes: vec!["/config"],
        limits: ServiceLimits { message_bytes_max: REQUEST_BYTES_MAX, ..ServiceLimits::default() },
    }
}

impl Service for TikvService {
    fn spec(&self) -> ServiceSpec {
        tikv_service_spec()
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        // By path: a gate in front of this service may list the methods in another order.
        let path = call.method().path;
        let indexed = METHODS.get(call.method_index()).filter(|(known, _)| known == path);
        let known = indexed.or_else(|| METHODS.iter().find(|(known, _)| known == path));
        let reply = match known.map_or(Handler::Refused, |(_, handler)| *handler) {
            Handler::Kv(method) if self.relays => {
                return Box::pin(async move { self.relay(method, call).await });
            }
            Handler::Kv(method) => {
                return Box::pin(async move {
                    inline::drive(&self.store.handle, std::pin::pin!(self.unary(method, call)))
                        .await
                });
            }
            Handler::SplitRegion => {
                return Box::pin(async move {
                    let request = self.store.agent.checked_request(&mut call).await?;
                    Ok(CallReply::message(&self.split(&call.connection().info, request).await?))
                });
            }
            Handler::MarkJournal => {
                return Box::pin(async move {
                    Ok(CallReply::message(&self.store.mark_journal(call.message().await?).await?))
                });
            }
            Handler::LocateChanges => {
                return Box::pin(async move {
                    let request = call.message().await?;
                    Ok(CallReply::message(&self.store.locate_changes(request).await?))
                });
            }
            Handler::ReadChanges => {
                return Box::pin(async move {
                    Ok(CallReply::message(&self.store.read_changes(call.message().await?).await?))
                });
            }
            Handler::BatchCommands => {
                Ok(CallReply::source(batch::BatchStream::new(self, &mut call)))
            }
            // No region has a lock below this point, or can get one.
            Handler::SafeTs => {
                let safe_ts = self.store.agent.gc_safe_point();
                Ok(CallReply::message(&StoreSafeTsResponse { safe_ts }))
            }
            Handler::LockWaitInfo => {
                let entries = self.store.lock_waits();
                Ok(CallReply::message(&GetLockWaitInfoResponse { entries, ..Default::default() }))
            }
            Handler::HealthFeedback => {
                let health_feedback = Some(self.feedback());
                Ok(CallReply::message(&GetHealthFeedbackResponse {
                    region_error: None,
                    health_feedback,
                }))
            }
            // A hint for a cache that stores do not have.
            Handler::TxnStatus => Ok(CallReply::message(&())),
            Handler::Refused => refusals::refusal(call.method().name())
                .map(|response| framed(response.len(), |out| out.extend_from_slice(&response))),
        };
        Box::pin(std::future::ready(reply))
    }

    fn http(
        self: Arc<Self>,
        _: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        // Every API version is served. Clients' test suites read this to choose theirs.
        const CONFIG: &str = "{\"storage\":{\"api-version\":2,\"enable-ttl\":true}}\n";
        let (status, content_type, body) = match (request.uri().path(), request.method().as_str()) {
            ("/config", "GET") => (StatusCode::OK, "application/json", CONFIG),
            ("/config", _) => {
                (StatusCode::METHOD_NOT_ALLOWED, "text/plain", "/config is read-only\n")
            }
            _ => (StatusCode::NOT_FOUND, "text/plain", "404 page not found\n"),
        };
        let mut response = Response::new(ReplyBody::Plain(body.into()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        Box::pin(std::future::ready(response))
    }
}

impl TikvService {
    fn new(store: Arc<TikvStore>, access: Arc<dyn StoreAccess>) -> Self {
        let feedbacks = AtomicU64::new(0);
        Self { store, access, limits: SharedLimits::new(), feedbacks, relays: false }
    }

    /// Answers a request at the store that its context names.
    async fn relay(&self, method: KvMethod, mut call: GrpcCall) -> Result<CallReply, Status> {
        let encoded = call.message_bytes().await?;
        let request = method.decode(encoded.clone());
        let request = request.map_err(|error| Status::internal(format!("grpc: {error}")))?;
        let named = request.context().and_then(|it| u32::try_from(it.peer?.store_id).ok());
        let unknown = || Status::unavailable(UNKNOWN_OUTCOME);
        let Some(other) = named.map(StoreId).filter(|it| *it != self.store.handle.store()) else {
            let response = self.store.execute(request, None).await;
            return reply(&response.map_err(|UnknownOutcome| unknown())?, &call);
        };
        let response = self.store.relay(other, method, encoded).await.ok_or_else(unknown)?;
        Ok(framed(response.len(), |out| out.extend_from_slice(&response)))
    }

    async fn unary(&self, method: KvMethod, mut call: GrpcCall) -> Result<CallReply, Status> {
        let request = call.message_bytes().await?;
        if request.len() > REQUEST_FIELDS_MAX {
            count_fields(request.clone(), 0)?;
        }
        if let Err(why) =
            self.store.agent.check_fields(MessageFields::of(call.method().path), &request)
        {
            return reply(&method.refusal(why), &call);
        }
        let request_bytes = request.len();
        let request = method.decode(request);
        let request = request.map_err(|error| Status::internal(format!("grpc: {error}")))?;
        let budget = ClientBudget::of_call(&call.connection().account);
        let rust_scan = if let KvRequest::RawScan(scan) = &request {
            RustClient::of(&call.metadata).map(|client| (client, Box::new(scan.clone())))
        } else {
            None
        };
        let response = self.execute(request, request_bytes, call.connection(), &budget).await;
        let response = response.map_err(|UnknownOutcome| Status::unavailable(UNKNOWN_OUTCOME))?;
        match (rust_scan, response) {
            (Some((client, request)), KvResponse::RawScan(response)) => {
                let account = Some(&budget.account);
                let scan = RustScan { store: &self.store, request: &request, account };
                reply(&Box::pin(scan.amend(client, response)).await.into(), &call)
            }
            (_, response) => reply(&response, &call),
        }
    }

    /// Stores have no slowness score, so each reports the best one.
    fn feedback(&self) -> HealthFeedback {
        HealthFeedback {
            store_id: self.store.handle.store().0.into(),
            feedback_seq_no: self.feedbacks.fetch_add(1, Relaxed) + 1,
            slow_score: 1,
        }
    }
}

/// Adds the fields of a request to `count`, and refuses too many before they are decoded.
fn count_fields(mut request: Bytes, mut count: usize) -> Result<usize, Status> {
    use prost::encoding::{DecodeContext, decode_key, skip_field};
    // Decoding reports a malformed request.
    while let Ok((tag, wire_type)) = decode_key(&mut request)
        && skip_field(wire_type, tag, &mut request, DecodeContext::default()).is_ok()
    {
        count += 1;
        if count > REQUEST_FIELDS_MAX {
            let why = format!("a message has more than {REQUEST_FIELDS_MAX} keys");
            return Err(Status::resource_exhausted(why));
        }
    }
    Ok(count)
}

fn reply(response: &KvResponse, call: &GrpcCall) -> Result<CallReply, Status> {
    if let KvResponse::RawScan(scan) = response
        && let Some(error) = &scan.region_error
        && let Some(status) = RustClient::of(&call.metadata).and_then(|it| it.status_for(error))
    {
        return Err(status);
    }
    Ok(framed(response.encoded_len(), |out| response.encode(out)))
}

/// The reply whose message of `length` bytes `encode` appends.
fn framed(length: usize, encode: impl FnOnce(&mut Vec<u8>)) -> CallReply {
    let mut encoded = Vec::with_capacity(PREFIX_BYTES + length);
    put_prefix(&mut encoded, length);
    encode(&mut encoded);
    CallReply::framed(Segments::from(encoded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn served_methods_have_their_fields_listed() {
        for (path, handler) in METHODS.iter() {
            assert_eq!(
                MessageFields::of(path).is_none(),
                matches!(
                    handler,
                    Handler::Refused
                        | Handler::MarkJournal
                        | Handler::LocateChanges
                        | Handler::ReadChanges
                ),
                "{path}"
            );
        }
    }
}
