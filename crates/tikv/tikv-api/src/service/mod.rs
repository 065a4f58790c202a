//! The gRPC service `tikvpb.Tikv`, and the status route `/config`.

mod batch;
mod inline;
mod sampled;

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceLimits,
    ServiceSpec, Status,
    grpc::{CallReply, GrpcCall, MethodSpec, PREFIX_BYTES, Segments, put_prefix},
};
use quorate_tikv_proto::kvrpcpb::{
    GetHealthFeedbackResponse, GetLockWaitInfoResponse, HealthFeedback, SplitRegionRequest,
    SplitRegionResponse, StoreSafeTsResponse,
};
use quorate_tikv_txn::{KvMethod, memcomparable};

use crate::{TikvStore, UnknownOutcome, budget::ClientBudget, errors::described};

/// The largest request. Well above the largest entry, so that an oversized write gets TiKV's error,
/// and a batch of several large ones does not end its stream.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// The most keys, pairs or mutations in a request, or in a batch of them. Each takes about 100
/// bytes once decoded, however few it took on the wire.
const REQUEST_FIELDS_MAX: usize = 1 << 20;

/// The handling of a `tikvpb.Tikv` method.
#[derive(Clone, Copy, Debug)]
enum Handler {
    Kv(KvMethod),
    BatchCommands,
    SplitRegion,
    SafeTs,
    LockWaitInfo,
    HealthFeedback,
    Refused,
}

static METHODS: LazyLock<Vec<(String, Handler)>> = LazyLock::new(|| {
    let handler = |name| match name {
        "BatchCommands" => Handler::BatchCommands,
        "SplitRegion" => Handler::SplitRegion,
        "GetStoreSafeTS" => Handler::SafeTs,
        "GetLockWaitInfo" => Handler::LockWaitInfo,
        "GetHealthFeedback" => Handler::HealthFeedback,
        _ => KvMethod::from_name(name).map_or(Handler::Refused, Handler::Kv),
    };
    let names = quorate_tikv_proto::methods::TIKV.iter();
    names.map(|name| (format!("/tikvpb.Tikv/{name}"), handler(name))).collect()
});

/// TiKV's service for the client port. It does not authenticate.
pub fn tikv_service(store: Arc<TikvStore>) -> Arc<dyn Service> {
    Arc::new(TikvService { store, feedbacks: AtomicU64::new(0) })
}

#[derive(Debug)]
struct TikvService {
    store: Arc<TikvStore>,
    feedbacks: AtomicU64,
}

/// The methods of [`tikv_service`], for a server that listens before its store is open.
pub fn tikv_service_spec() -> ServiceSpec {
    let spec = |(path, handler): &'static (String, Handler)| {
        if matches!(handler, Handler::BatchCommands) {
            MethodSpec::bidi_stream(path).blocking()
        } else {
            MethodSpec::unary(path)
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
            Handler::Kv(method) => {
                return Box::pin(async move {
                    inline::drive(&self.store.handle, std::pin::pin!(self.unary(method, call)))
                        .await
                });
            }
            Handler::SplitRegion => {
                return Box::pin(async move {
                    Ok(CallReply::message(&self.split(call.message().await?).await))
                });
            }
            Handler::BatchCommands => {
                Ok(CallReply::source(batch::BatchStream::new(self, &mut call)))
            }
            Handler::SafeTs => {
                return Box::pin(async move {
                    let safe_ts = self.store.agent.stale_read_timestamp().await;
                    let safe_ts =
                        safe_ts.map_err(|error| Status::unavailable(error.to_string()))?;
                    Ok(CallReply::message(&StoreSafeTsResponse { safe_ts }))
                });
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
            Handler::Refused => Err(Status::unimplemented(not_served(call.method().name()))),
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
    async fn unary(&self, method: KvMethod, mut call: GrpcCall) -> Result<CallReply, Status> {
        let request = call.message_bytes().await?;
        if request.len() > REQUEST_FIELDS_MAX {
            count_fields(request.clone(), 0)?;
        }
        let (request_bytes, request) = (request.len(), method.decode(request));
        let request = request.map_err(|error| Status::internal(format!("grpc: {error}")))?;
        let budget = ClientBudget::of_call(&call.connection().account);
        let response = self.execute(request, request_bytes, call.connection(), &budget).await;
        let response = response.map_err(|UnknownOutcome| {
            Status::unavailable(
                "the outcome is unknown: the write may have taken effect, or may yet",
            )
        })?;
        let length = response.encoded_len();
        let mut encoded = Vec::with_capacity(PREFIX_BYTES + length);
        put_prefix(&mut encoded, length);
        response.encode(&mut encoded);
        let mut framed = Segments::default();
        framed.push_shared(&encoded.into());
        Ok(CallReply::framed(framed))
    }

    async fn split(&self, request: SplitRegionRequest) -> SplitRegionResponse {
        let failed =
            |error| SplitRegionResponse { region_error: Some(error), ..Default::default() };
        let route = match self.store.route(request.context.as_ref()) {
            Ok(route) => route,
            Err(error) => return failed(error),
        };
        if let Err(error) = self.store.view(route).await {
            return failed(crate::errors::region_error(&error, route.region).into());
        }
        let single = [request.split_key].into_iter().filter(|key| !key.is_empty());
        let mut keys: Vec<Bytes> = request.split_keys.into_iter().chain(single).collect();
        keys.sort_unstable();
        keys.dedup();
        // Transactional clients decode every boundary, so a raw key must be one as it stands.
        if request.is_raw_kv && keys.iter().any(|key| memcomparable::decode(key).is_none()) {
            return failed(
                described("a raw split key must be a memcomparable string".into()).into(),
            );
        } else if !request.is_raw_kv {
            keys = keys.iter().map(|key| memcomparable::encode(key).into()).collect();
        }
        match self.store.agent.split(route.region, keys).await {
            Ok(regions) => {
                let regions: Vec<_> = regions.iter().map(quorate_tikv_pd::region_meta).collect();
                let (left, right) = (regions.first().cloned(), regions.last().cloned());
                SplitRegionResponse { left, right, regions, ..Default::default() }
            }
            Err(error) => failed(described(error.to_string()).into()),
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

fn not_served(method: &str) -> String {
    format!("Quorate does not serve tikvpb.Tikv/{method}")
}
