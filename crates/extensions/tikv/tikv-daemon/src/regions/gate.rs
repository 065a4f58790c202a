//! Access control for PD's and TiKV's services, over gRPC and HTTP.
//!
//! TiKV's API has no users. While etcd's authentication is on, it is therefore served only to
//! clients that had to present a certificate, unless the operator has opened it to all. The store
//! opens after the process has caught up, so the check never sees a state older than its start. A
//! process that is cut off from etcd's majority can't know that authentication is still off, and
//! refuses clients too.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use crate::TikvSettings;
use http::{Method, Request, Response, StatusCode, header::ORIGIN};
use quorate_etcd_api::TikvSide;
use quorate_etcd_server::ServerConfig;
use quorate_rpc::{
    CallFuture, ClientConnection, ClientInfo, HttpFuture, ReplyBody, RequestBody, Service,
    ServiceSpec, Status,
    activity::{RefusalKind, RequestFacts},
    grpc::GrpcCall,
    metrics::MetricsPage,
};
use quorate_tasks::Runtime;
use quorate_tikv_pd::{PdAccessCheck, PdAgent};
use quorate_tikv_store::StoreHandle;
use tokio::sync::watch;

use super::{
    cluster::{AuthState, StoreCluster},
    metrics,
};

const REFUSAL: &str = "authentication is on, and TiKV's API has no users: it needs a required \
                       client certificate (--client-cert-auth), or --tikv-without-auth";
const UNCONFIRMED: &str = "this store can't reach a majority of etcd's members, which might have \
                           turned authentication on: it serves only clients with a required \
                           certificate, or all with --tikv-without-auth";

/// The services behind the gate, once the store runs.
#[derive(Debug)]
pub struct Backends {
    /// The store.
    pub store: StoreHandle,
    /// Placement's agent.
    pub agent: Arc<PdAgent>,
    /// PD's service.
    pub pd: Arc<dyn Service>,
    /// TiKV's service.
    pub tikv: Arc<dyn Service>,
    /// TiKV's API without gRPC.
    pub regions: Arc<quorate_tikv_api::TikvStore>,
}

/// Decides which clients are served.
#[derive(Debug)]
pub(super) struct Gate {
    runtime: Runtime,
    cluster: Arc<dyn StoreCluster>,
    settings: TikvSettings,
    /// The time that a request waits for the store to open.
    wait_max: Duration,
    backends: OnceLock<Backends>,
    /// Why the store is not expected to open soon. Its receivers are also woken when it opens.
    obstacle: watch::Sender<Option<String>>,
}

impl Gate {
    pub(super) fn new(
        runtime: &Runtime,
        cluster: Arc<dyn StoreCluster>,
        config: &ServerConfig,
    ) -> Self {
        Self {
            runtime: runtime.clone(),
            cluster,
            settings: crate::settings(config).clone(),
            wait_max: config.cluster_ready_wait,
            backends: OnceLock::new(),
            obstacle: watch::Sender::new(None),
        }
    }

    /// PD's and TiKV's services.
    pub(super) fn services(self: &Arc<Self>) -> Vec<Arc<dyn Service>> {
        let gated = |spec, pick| Arc::new(Gated { gate: Arc::clone(self), spec, pick }) as _;
        vec![
            gated(quorate_tikv_pd::pd_service_spec(), (|backends| &backends.pd) as Pick),
            gated(quorate_tikv_api::tikv_service_spec(), |backends| &backends.tikv),
        ]
    }

    /// Refuses requests immediately, with this reason, until the store opens.
    pub(super) fn obstruct(&self, reason: String) {
        self.obstacle.send_replace(Some(reason));
    }

    /// Lets requests through.
    pub(super) fn open(&self, backends: Backends) {
        self.backends.get_or_init(|| backends);
        self.obstacle.send_replace(None);
    }

    /// The services, once the store runs.
    pub(super) fn opened(&self) -> Option<&Backends> {
        self.backends.get()
    }

    /// Placement's agent, once the store runs.
    pub(super) fn agent(&self) -> Option<&PdAgent> {
        self.backends.get().map(|backends| &*backends.agent)
    }

    /// Whether this client is served now. A member without a leader still answers look-ups in
    /// placement, as it answers etcd's serializable reads, so that an operator sees what is down.
    pub(super) fn check(&self, client: &ClientInfo, is_lookup: bool) -> Result<(), Status> {
        if self.always_admits(client) { Ok(()) } else { check_auth(&*self.cluster, is_lookup) }
    }

    /// Waits for the store to open, or returns why it has not.
    async fn backends(&self) -> Result<&Backends, String> {
        let mut changes = self.obstacle.subscribe();
        let settled = changes.wait_for(|it| it.is_some() || self.backends.get().is_some());
        let settled = self.runtime.timeout(self.wait_max, settled).await;
        let obstacle = settled.ok().and_then(|obstacle| obstacle.ok()?.clone());
        self.backends.get().ok_or_else(|| {
            let reason = obstacle.as_deref().unwrap_or("the store is starting");
            format!("TiKV's API is not served yet: {reason}")
        })
    }

    /// Whether this client is served regardless of etcd's authentication. This checks the
    /// connection's own certificate, since the member may also listen without TLS.
    fn always_admits(&self, client: &ClientInfo) -> bool {
        self.settings.ignores_auth
            || (self.settings.requires_certificates && client.certificate.is_some())
    }
}

fn check_auth(cluster: &dyn StoreCluster, is_lookup: bool) -> Result<(), Status> {
    match cluster.auth() {
        AuthState::Off => Ok(()),
        AuthState::OffWithoutLeader if is_lookup => Ok(()),
        AuthState::OffWithoutLeader | AuthState::Unknown => Err(Status::unavailable(UNCONFIRMED)),
        AuthState::On => Err(Status::permission_denied(REFUSAL)),
    }
}

/// Whether a gRPC method only reads placement's state, or asks it for timestamps.
fn is_lookup_call(path: &str) -> bool {
    let services = ["/pdpb.PD/", "/keyspacepb.Keyspace/", "/meta_storagepb.MetaStorage/"];
    let name = services.iter().find_map(|service| path.strip_prefix(service));
    let verbs = ["Get", "Is", "Load", "Scan", "BatchScan", "Query", "Tso"];
    name.is_some_and(|name| verbs.iter().any(|verb| name.starts_with(verb)))
}

/// The same for an HTTP request.
fn is_lookup_route(method: &Method, path: &str) -> bool {
    method == Method::GET && (path.starts_with("/pd/") || path == "/status")
}

impl TikvSide for Gate {
    fn admits(&self, client: &ClientInfo) -> bool {
        self.check(client, true).is_ok()
    }

    fn safe_point(&self) -> u64 {
        self.backends.get().map_or(0, |backends| backends.agent.gc_safe_point())
    }

    fn write_metrics(&self, page: &mut MetricsPage) {
        metrics::write(page, self.backends.get().map(|backends| &backends.store));
        if let Some(backends) = self.backends.get() {
            backends.agent.write_metrics(page);
        }
    }
}

impl Gate {
    /// The running store without access control, or why it does not run.
    pub(super) fn store(&self) -> Result<&Backends, String> {
        let obstacle =
            || self.obstacle.borrow().clone().unwrap_or("this member is starting".into());
        self.backends.get().ok_or_else(obstacle)
    }
}

type Pick = fn(&Backends) -> &Arc<dyn Service>;

/// One service behind the gate.
#[derive(Debug)]
struct Gated {
    gate: Arc<Gate>,
    spec: ServiceSpec,
    pick: Pick,
}

impl Gated {
    fn pass(&self, backends: &Backends, mut call: GrpcCall) -> CallFuture {
        if !self.gate.always_admits(&call.connection().info) {
            let cluster = Arc::clone(&self.gate.cluster);
            let is_lookup = is_lookup_call(call.method().path);
            let check = move || check_auth(&*cluster, is_lookup);
            if let Err(refusal) = check() {
                if refusal.code() == quorate_rpc::Code::PermissionDenied {
                    let method = call.method().log_name();
                    let request = RequestFacts { method, ..RequestFacts::default() };
                    call.connection().report_refusal(RefusalKind::Denied, request, REFUSAL);
                }
                return Box::pin(std::future::ready(Err(refusal)));
            }
            call.check_each_message(check);
        }
        Arc::clone((self.pick)(backends)).call(call)
    }
}

impl Service for Gated {
    fn spec(&self) -> ServiceSpec {
        self.spec.clone()
    }

    fn call(self: Arc<Self>, call: GrpcCall) -> CallFuture {
        if let Some(backends) = self.gate.backends.get() {
            return self.pass(backends, call);
        }
        Box::pin(async move {
            let backends = self.gate.backends().await.map_err(Status::unavailable)?;
            self.pass(backends, call).await
        })
    }

    fn http(
        self: Arc<Self>,
        connection: Arc<ClientConnection>,
        mut request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move {
            let gate = &self.gate;
            let backends = match gate.backends().await {
                Ok(backends) => backends,
                Err(reason) => return refusal(StatusCode::SERVICE_UNAVAILABLE, &reason),
            };
            // A browser presents its certificate on behalf of any web page.
            let is_page = request.headers().contains_key(ORIGIN);
            let client = if is_page { ClientInfo::default() } else { connection.info.clone() };
            let is_lookup = is_lookup_route(request.method(), request.uri().path());
            if let Err(status) = gate.check(&client, is_lookup) {
                let is_denied = status.code() == quorate_rpc::Code::PermissionDenied;
                let code =
                    if is_denied { StatusCode::FORBIDDEN } else { StatusCode::SERVICE_UNAVAILABLE };
                return refusal(code, status.message());
            }
            let gate = Arc::clone(gate);
            let check = move || gate.check(&client, is_lookup);
            request.extensions_mut().insert(PdAccessCheck(Arc::new(check)));
            Arc::clone((self.pick)(backends)).http(connection, request).await
        })
    }
}

fn refusal(status: StatusCode, reason: &str) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain(format!("{reason}\n").into()));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreTable;
    use quorate_tikv_region::StoreId;

    use super::*;

    #[derive(Debug)]
    struct CutOffMember;

    impl StoreCluster for CutOffMember {
        fn auth(&self) -> AuthState {
            AuthState::OffWithoutLeader
        }

        fn feature_level(&self) -> u8 {
            quorate_etcd_kv::COMMAND_VERSION
        }

        fn own(&self, _: StoreId) -> (u64, Vec<String>) {
            (1, Vec::new())
        }

        fn newer_table(&self, _: &StoreTable) -> anyhow::Result<Option<StoreTable>> {
            Ok(None)
        }
    }

    #[test]
    fn partitioned_member_refuses_placement_changes() {
        let is_served = |is_lookup| check_auth(&CutOffMember, is_lookup).is_ok();
        let methods = quorate_tikv_pd::pd_service_spec().methods;
        let refused = methods.iter().filter(|it| !is_served(is_lookup_call(it.path)));
        let refused: Vec<_> = refused.filter_map(|it| it.path.rsplit('/').next()).collect();
        let changes = "AllocID UpdateGCSafePoint UpdateServiceGCSafePoint SetExternalTimestamp \
                       SplitRegions ScatterRegion SplitAndScatterRegions UpdateKeyspaceState \
                       AdvanceTxnSafePoint AdvanceGCSafePoint SetGCBarrier DeleteGCBarrier \
                       SetGlobalGCBarrier DeleteGlobalGCBarrier";
        assert_eq!(refused.join(" "), changes);
        let methods = quorate_tikv_api::tikv_service_spec().methods;
        assert!(!methods.iter().any(|it| is_served(is_lookup_call(it.path))));
        let drain = "/pd/api/v1/quorate/stores/4/drain";
        assert!(is_served(is_lookup_route(&Method::GET, drain)));
        assert!(!is_served(is_lookup_route(&Method::POST, drain)));
    }
}
