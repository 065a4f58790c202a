//! A joined store's substitute for etcd's API: probes, metrics, its health, and the two etcd calls
//! that TiKV's clients make. It refuses every other etcd call by name.

use std::sync::Arc;

use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
};
use quorate_calls::Permission;
use quorate_duties::{HEALTH_CALL, HEALTH_CODES_CALL, ProcessHealth};
use quorate_etcd_api::{
    SAFE_POINT_KEY, TikvSide, examination::listed_members, handle::advice::health_response,
    metrics::Metrics,
};
use quorate_etcd_common::{methods::Method, pages::Page};
use quorate_etcd_proto::{
    etcdserverpb::{MemberListResponse, RangeRequest, RangeResponse, ResponseHeader},
    health::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus},
    inspect::AdviceRequest,
    mvccpb::KeyValue,
};
use quorate_host::wall_clock_ms;
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceLimits,
    ServiceSpec, Status,
    grpc::{CallReply, GrpcCall},
    metrics::MetricsPage,
    web::WebAccess,
};

use super::follower::Follower;
use crate::regions::{cluster::AUTH_STATE_AGE_MAX, gate::Gate, questions::ClusterView};

const NO_MEMBER: &str = "this is a store of regions and no etcd member";
const TEXT: &str = "text/plain; charset=utf-8";

/// The service with the empty HTTP prefix.
#[derive(Debug)]
pub(super) struct StoreFront {
    pub(super) gate: Arc<Gate>,
    pub(super) follower: Arc<Follower>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) access: WebAccess,
}

impl StoreFront {
    async fn answer(&self, mut call: GrpcCall) -> Result<CallReply, Status> {
        let path = call.method().path;
        let refusal = || Status::unimplemented(format!("{path} is not served: {NO_MEMBER}"));
        match Method::from_path(path) {
            Some(Method::HealthCheck) => {
                if !call.message::<HealthCheckRequest>().await?.service.is_empty() {
                    return Err(Status::not_found("unknown service"));
                }
                let is_open = self.gate.agent().is_some();
                let status =
                    if is_open { ServingStatus::Serving } else { ServingStatus::NotServing };
                Ok(CallReply::message(&HealthCheckResponse { status: status.into() }))
            }
            Some(Method::MemberList) => {
                let view = self.view_for(&call)?;
                let header = Some(header(&view));
                let members = view.members.clone();
                Ok(CallReply::message(&MemberListResponse { header, members }))
            }
            Some(Method::Range) => {
                let request: RangeRequest = call.message().await?;
                if request.key != SAFE_POINT_KEY || !request.range_end.is_empty() {
                    return Err(refusal());
                }
                let view = self.view_for(&call)?;
                let point = self.gate.safe_point();
                let key = request.key;
                let value = point.to_string().into();
                let kvs = Vec::from_iter((point > 0).then(|| KeyValue {
                    key,
                    value,
                    ..KeyValue::default()
                }));
                let header = Some(header(&view));
                let count = i64::from(point > 0);
                Ok(CallReply::message(&RangeResponse { header, kvs, count, more: false }))
            }
            Some(Method::AdviceRead) => {
                let request: AdviceRequest = call.message().await?;
                if request.member != 0
                    || ![HEALTH_CALL, HEALTH_CODES_CALL].contains(&&*request.call)
                {
                    return Err(refusal());
                }
                // A client that may not monitor the stores gets only what `/metrics` shows.
                let client = &call.connection().info;
                let is_admitted = self.gate.access.check(client, Permission::StoreMonitor).is_ok();
                let health = self.health();
                let is_whole = is_admitted && request.call == HEALTH_CALL;
                let health =
                    if is_whole { health } else { health.codes_only(&self.metrics.subsystems) };
                Ok(CallReply::message(&health_response(&health)?))
            }
            Some(_) | None => Err(refusal()),
        }
    }

    fn health(&self) -> ProcessHealth {
        let mut health = ProcessHealth::of(&self.metrics.subsystems);
        health.clock_ms = wall_clock_ms();
        if let Some(view) = self.follower.view() {
            health.members = listed_members(&view.members);
            let joined = view.table.stores.iter().filter(|row| row.member == 0);
            health.joined_stores = joined.map(|row| row.id).collect();
        }
        health
    }

    /// The view, for a client that may use TiKV's API.
    fn view_for(&self, call: &GrpcCall) -> Result<Arc<ClusterView>, Status> {
        self.gate.access.check(&call.connection().info, Permission::StoreLookup)?;
        let view = self.follower.view().filter(|_| self.gate.agent().is_some());
        view.ok_or_else(|| Status::unavailable("this store is starting"))
    }

    /// The reason why `/health` fails, if it does.
    fn problem(&self) -> Option<&'static str> {
        let Some(agent) = self.gate.agent() else { return Some("the store is not open") };
        if self.follower.age().is_none_or(|age| age >= AUTH_STATE_AGE_MAX) {
            return Some("no member confirms this store");
        }
        agent.leader().is_none().then_some("placement has no leader")
    }

    fn page(&self, path: &str) -> Response<ReplyBody> {
        let status =
            |is_good| if is_good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        // A store has no logins.
        match Page::from_path(path).filter(|it| it.rules().permission == Permission::Anybody) {
            Some(Page::Metrics) => {
                let mut page = MetricsPage::default();
                self.gate.write_metrics(&mut page);
                if let Some(age) = self.follower.age() {
                    let help = "Time since a member last confirmed this joined store.";
                    page.gauge("quorate_store_unconfirmed_seconds", help, age.as_secs_f64());
                }
                self.metrics.write_process(&mut page);
                reply(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page.into_text())
            }
            Some(Page::Health) => {
                let problem = self.problem();
                let kind = "application/json";
                let is_good = problem.is_none();
                let reason = problem.unwrap_or_default();
                reply(
                    status(is_good),
                    kind,
                    format!(r#"{{"health":"{is_good}","reason":"{reason}"}}"#),
                )
            }
            Some(Page::Ready) if self.gate.agent().is_none() => {
                reply(status(false), TEXT, "the store is not open\n".to_owned())
            }
            Some(Page::Ready | Page::Live) => reply(StatusCode::OK, TEXT, "ok\n".to_owned()),
            Some(_) | None => {
                reply(StatusCode::NOT_FOUND, TEXT, format!("404 page not found: {NO_MEMBER}\n"))
            }
        }
    }
}

impl Service for StoreFront {
    fn spec(&self) -> ServiceSpec {
        ServiceSpec {
            methods: Method::specs(),
            http_prefixes: vec![""],
            limits: ServiceLimits::default(),
        }
    }

    fn call(self: Arc<Self>, call: GrpcCall) -> CallFuture {
        Box::pin(async move { self.answer(call).await })
    }

    fn http(
        self: Arc<Self>,
        _: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move { self.page(request.uri().path()) })
    }

    fn web_access(&self) -> Option<&WebAccess> {
        Some(&self.access)
    }
}

fn header(view: &ClusterView) -> ResponseHeader {
    ResponseHeader { cluster_id: view.cluster_id, ..ResponseHeader::default() }
}

fn reply(status: StatusCode, content_type: &'static str, body: String) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
