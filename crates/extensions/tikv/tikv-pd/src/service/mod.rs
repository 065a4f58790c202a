//! PD's API on the client port. Every store serves all of it, leader or not.
//!
//! The server answers a method that is not listed here with `UNIMPLEMENTED` and its name, which
//! makes clients fall back to the older calls.

mod admin;
mod balance;
pub(crate) mod bounds;
pub(crate) mod cluster;
pub(crate) mod gc_state;
pub(crate) mod http;
mod in_flight;
mod json;
pub(crate) mod keyspaces;
mod locality;
mod meta;
mod metrics;
mod operators;
pub(crate) mod permissions;
mod recovery;
pub(crate) mod regions;
mod request;
pub(crate) mod routes;
mod tools;
pub(crate) mod tso;

use std::sync::Arc;

use ::http::{Request, Response, StatusCode};
use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate_calls::store_rules;
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, ReplyBody, RequestBody, Service, ServiceLimits,
    ServiceSpec, Status,
    grpc::{CallReply, GrpcCall, MethodSpec, unknown_method},
};
use quorate_tikv_proto::{
    methods::TSO,
    pdpb::{self, ErrorType, RequestHeader, ResponseHeader},
};

use self::in_flight::CallsInFlight;
pub use self::{
    meta::{peer_meta, region_meta},
    recovery::TotalRecovery,
    request::PdAccessCheck,
};
use crate::{ABOVE_SHARE, PdAgent, PdError, StoreAccess, agent::Core};

const QUERY_REGION: &str = "/pdpb.PD/QueryRegion";

/// `pdpb.PD`, `keyspacepb.Keyspace`, `meta_storagepb.MetaStorage` and the HTTP routes under `/pd/`.
pub fn pd_service(agent: Arc<PdAgent>, access: Arc<dyn StoreAccess>) -> Arc<dyn Service> {
    Arc::new(PdService { agent, access, views: Mutex::default(), calls: CallsInFlight::new() })
}

/// The methods of [`pd_service`], for a server that listens before its store is open.
pub fn pd_service_spec() -> ServiceSpec {
    let lookup = store_rules!(StoreLookup Never);
    let streams = [TSO, QUERY_REGION].map(|path| MethodSpec::bidi_stream(path, lookup).blocking());
    ServiceSpec {
        methods: UNARY.iter().copied().chain(streams).collect(),
        http_prefixes: vec!["/pd/", "/status"],
        limits: ServiceLimits::default(),
    }
}

impl PdAgent {
    /// Answers a request to PD's HTTP routes. It needs no connection, so a simulator can call it.
    pub async fn serve_http(&self, request: Request<RequestBody>) -> Response<ReplyBody> {
        http::serve(&self.core, request).await
    }
}

#[derive(Debug)]
struct PdService {
    agent: Arc<PdAgent>,
    access: Arc<dyn StoreAccess>,
    views: Mutex<bounds::ClientViews>,
    calls: CallsInFlight,
}

impl PdService {
    fn view(&self, call: &GrpcCall) -> Arc<bounds::ClientView> {
        self.views.lock().of(call.connection(), &self.access)
    }
}

/// Checks a request if its permission depends on it, and charges those that are not look-ups to the
/// user's rate. The gate enforces all other permissions.
macro_rules! permit {
    (StoreByRequest, $service:ident, $call:ident, $handler:path, $request:ident) => {
        let $request = request_of($handler, $request);
        let client = &$call.connection().info;
        permissions::check(&*$service.access, &$service.agent, client, &$request).await?;
    };
    (StoreClient, $service:ident, $call:ident, $handler:path, $request:ident) => {
        permissions::charge(&*$service.access, &$call.connection().info, 1)?;
    };
    ($other:ident, $service:ident, $call:ident, $handler:path, $request:ident) => {};
}

/// Gives a request the type that its handler takes.
fn request_of<'c, Q, A>(_: impl Fn(&'c Arc<Core>, Q) -> A, request: Q) -> Q {
    request
}

/// Lists the unary methods once, for the spec and for the dispatch. A lookup also gets its
/// client's view.
macro_rules! unary_methods {
    ($($path:literal [$permission:ident $audit:ident] => $handler:path $(| $view:ident)?,)*) => {
        const UNARY: &[MethodSpec] =
            &[$(MethodSpec::unary($path, store_rules!($permission $audit))),*];

        async fn unary(service: &PdService, call: &mut GrpcCall) -> Result<CallReply, Status> {
            let agent = &service.agent;
            match call.method().path {
                $($path => {
                    let request = agent.checked_request(call).await?;
                    let _share = service.calls.admit(call.connection())?;
                    permit!($permission, service, call, $handler, request);
                    $(let $view = service.view(call);)?
                    Ok(CallReply::message(&$handler(&agent.core, $(&$view,)? request).await?))
                })*
                path => Err(unknown_method(path, |_| true)),
            }
        }
    };
}

// In brackets: permission, audit. Applications split their own regions.
unary_methods! {
    "/pdpb.PD/GetMembers" [StoreLookup Never] => cluster::get_members,
    "/pdpb.PD/GetClusterInfo" [StoreLookup Never] => cluster::get_cluster_info,
    "/pdpb.PD/IsBootstrapped" [StoreLookup Never] => cluster::is_bootstrapped,
    "/pdpb.PD/AllocID" [StoreClient Never] => cluster::alloc_id,
    "/pdpb.PD/GetStore" [StoreLookup Never] => cluster::get_store,
    "/pdpb.PD/GetAllStores" [StoreLookup Never] => cluster::get_all_stores,
    "/pdpb.PD/GetGCSafePoint" [StoreLookup Never] => cluster::get_gc_safe_point,
    "/pdpb.PD/UpdateGCSafePoint" [StoreByRequest Always] => cluster::update_gc_safe_point,
    "/pdpb.PD/UpdateServiceGCSafePoint" [StoreByRequest Changes]
        => cluster::update_service_gc_safe_point,
    "/pdpb.PD/GetMinTS" [StoreLookup Never] => tso::get_min_ts,
    "/pdpb.PD/GetExternalTimestamp" [StoreLookup Never] => tso::get_external_timestamp,
    "/pdpb.PD/SetExternalTimestamp" [StoreMaintenance Never] => tso::set_external_timestamp,
    "/pdpb.PD/GetRegion" [StoreLookup Never] => regions::get_region | view,
    "/pdpb.PD/GetPrevRegion" [StoreLookup Never] => regions::get_prev_region | view,
    "/pdpb.PD/GetRegionByID" [StoreLookup Never] => regions::get_region_by_id | view,
    "/pdpb.PD/ScanRegions" [StoreLookup Never] => regions::scan_regions | view,
    "/pdpb.PD/BatchScanRegions" [StoreLookup Never] => regions::batch_scan_regions | view,
    "/pdpb.PD/SplitRegions" [StoreByRequest Changes] => regions::split_regions,
    "/pdpb.PD/ScatterRegion" [StoreByRequest Changes] => regions::scatter_region,
    "/pdpb.PD/SplitAndScatterRegions" [StoreByRequest Changes]
        => regions::split_and_scatter_regions,
    "/pdpb.PD/GetOperator" [StoreLookup Never] => regions::get_operator,
    "/keyspacepb.Keyspace/LoadKeyspace" [StoreLookup Never] => keyspaces::load_keyspace,
    "/keyspacepb.Keyspace/GetAllKeyspaces" [StoreLookup Never] => keyspaces::get_all_keyspaces,
    "/keyspacepb.Keyspace/UpdateKeyspaceState" [Root Always] => keyspaces::update_keyspace_state,
    "/pdpb.PD/GetGCState" [StoreLookup Never] => gc_state::get,
    "/pdpb.PD/GetAllKeyspacesGCStates" [StoreLookup Never] => gc_state::get_all,
    "/pdpb.PD/AdvanceTxnSafePoint" [StoreMaintenance Always] => gc_state::advance_txn_safe_point,
    "/pdpb.PD/AdvanceGCSafePoint" [StoreMaintenance Always] => gc_state::advance_gc_safe_point,
    "/pdpb.PD/SetGCBarrier" [StoreByRequest Changes] => gc_state::set_barrier,
    "/pdpb.PD/DeleteGCBarrier" [StoreByRequest Always] => gc_state::delete_barrier,
    "/pdpb.PD/SetGlobalGCBarrier" [StoreByRequest Changes] => gc_state::set_global_barrier,
    "/pdpb.PD/DeleteGlobalGCBarrier" [StoreByRequest Always] => gc_state::delete_global_barrier,
    "/meta_storagepb.MetaStorage/Get" [StoreLookup Never] => cluster::find_microservice,
}

impl Service for PdService {
    fn spec(&self) -> ServiceSpec {
        pd_service_spec()
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            let core = &self.agent.core;
            if call.method().path == TSO {
                let view = self.view(&call);
                let requests = Arc::clone(&self.agent).checked_requests(&mut call);
                let service = Arc::clone(&self);
                let connection = Arc::clone(call.connection());
                let requests = requests.map(move |request| {
                    let request = request?;
                    view.note_timestamp(&service.agent.core);
                    permissions::charge_timestamps(&*service.access, &connection.info, request)
                });
                let core = Arc::clone(core);
                let answer = move |requests| tso::stream(core, requests);
                let connection = Arc::clone(call.connection());
                let responses = self.calls.clone().admit_stream(connection, requests, answer);
                return Ok(CallReply::stream(responses));
            }
            if call.method().path == QUERY_REGION {
                let view = self.view(&call);
                let requests = Arc::clone(&self.agent).checked_requests(&mut call);
                let core = Arc::clone(core);
                let answer = move |requests| regions::queries(core, view, requests);
                let connection = Arc::clone(call.connection());
                let responses = self.calls.clone().admit_stream(connection, requests, answer);
                return Ok(CallReply::stream(responses));
            }
            unary(&self, &mut call).await
        })
    }

    fn http(
        self: Arc<Self>,
        connection: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move {
            let Ok(_share) = self.calls.admit(&connection) else {
                let body = ReplyBody::Plain(format!("{ABOVE_SHARE}\n").into());
                let mut refusal = Response::new(body);
                *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                return refusal;
            };
            self.agent.serve_http(request).await
        })
    }

    fn is_blocking_http(&self, path: &str) -> bool {
        path == "/pd/api/v1/operators"
    }
}

impl From<PdError> for Status {
    /// The Go client looks for another member when it reads "not leader".
    fn from(error: PdError) -> Self {
        match error {
            PdError::Invalid(why) => Self::invalid_argument(why),
            PdError::Unavailable(_) | PdError::Stopped => {
                Self::unavailable(format!("not leader: {error}"))
            }
        }
    }
}

/// The header of a reply, after a check of the request's. A request may leave the cluster open.
fn checked(core: &Core, request: Option<&RequestHeader>) -> Result<Option<ResponseHeader>, Status> {
    let own = core.config.cluster_id;
    let asked = request.map_or(0, |header| header.cluster_id);
    if asked != 0 && asked != own {
        let why = format!("mismatch cluster id, need {own} but got {asked}");
        return Err(Status::failed_precondition(why));
    }
    Ok(Some(ResponseHeader { cluster_id: own, error: None }))
}

/// The header of a reply that reports an error.
fn failed(core: &Core, kind: ErrorType, message: String) -> ResponseHeader {
    let error = Some(pdpb::Error { r#type: kind.into(), message });
    ResponseHeader { cluster_id: core.config.cluster_id, error }
}

#[cfg(test)]
mod tests {
    use quorate_tikv_proto::methods;

    use super::*;

    #[test]
    fn served_methods_have_the_names_of_the_protocol() {
        for spec in pd_service_spec().methods {
            let names = match spec.service() {
                "pdpb.PD" => methods::PD,
                "keyspacepb.Keyspace" => methods::KEYSPACE,
                _ => methods::META_STORAGE,
            };
            assert!(names.contains(&spec.name()), "{}", spec.path);
        }
    }
}
