//! Access control for PD's and TiKV's services, over gRPC and HTTP.
//!
//! TiKV's API has no users. While etcd's authentication is on, it is therefore served only to
//! clients that had to present a certificate, unless the operator has opened it to all. The store
//! opens after the process has caught up, so the check never sees a state older than its start. A
//! process that is cut off from etcd's majority can't know that authentication is still off, and
//! refuses clients too. An operator's change also needs etcd's role `root`.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use crate::TikvSettings;
use http::HeaderMap;
use quorate_etcd_api::{CallUser, TikvSide, Users};
use quorate_etcd_kv::auth::ROOT;
use quorate_etcd_server::ServerConfig;
use quorate_rpc::{ClientInfo, Service, Status, metrics::MetricsPage};
use quorate_tasks::Runtime;
use quorate_tikv_pd::PdAgent;
use quorate_tikv_store::StoreHandle;
use quorate_tls::Tls;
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
const NEEDS_ROOT: &str = "permission denied: this change needs the role root";
const NO_USERS: &str = "ask a member, or show the certificate of the user root";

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
    /// A joined store has none.
    users: OnceLock<Weak<dyn Users>>,
    tls: Option<Arc<Tls>>,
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
            users: OnceLock::new(),
            tls: config.client_tls.clone(),
            wait_max: config.cluster_ready_wait,
            backends: OnceLock::new(),
            obstacle: watch::Sender::new(None),
        }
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

    /// The user of a call that needs the role `root`; `None` if no user can or need be checked.
    pub(super) async fn identify(
        &self,
        client: &ClientInfo,
        headers: &HeaderMap,
    ) -> Result<Option<Box<dyn CallUser>>, Status> {
        let is_needed = self.cluster.auth() == AuthState::On && !self.is_operator(client);
        match self.users.get().and_then(Weak::upgrade).filter(|_| is_needed) {
            Some(users) => Ok(Some(users.identify(client, headers).await?)),
            None => Ok(None),
        }
    }

    /// Whether a client that is served may also change the cluster now.
    pub(super) fn check_root(
        &self,
        client: &ClientInfo,
        user: Option<&dyn CallUser>,
    ) -> Result<(), Status> {
        if self.is_operator(client) {
            Ok(())
        } else {
            check_role(self.cluster.auth(), client, user)
        }
    }

    /// Whether this client needs no role. A member's restore and the chart's drain show the
    /// process's own certificate, whose key only its operator has.
    fn is_operator(&self, client: &ClientInfo) -> bool {
        let own = self
            .tls
            .as_ref()
            .and_then(|tls| tls.client().client_auth_cert_resolver.resolve(&[], &[]));
        let both = own.as_ref().and_then(|own| own.cert.first()).zip(client.certificate.as_ref());
        self.settings.ignores_auth || both.is_some_and(|(own, shown)| own == shown)
    }

    /// Waits for the store to open, or returns why it has not.
    pub(super) async fn backends(&self) -> Result<&Backends, String> {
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
    pub(super) fn always_admits(&self, client: &ClientInfo) -> bool {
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

fn check_role(
    auth: AuthState,
    client: &ClientInfo,
    user: Option<&dyn CallUser>,
) -> Result<(), Status> {
    let denied = |why: &str| Status::permission_denied(format!("{NEEDS_ROOT} ({why})"));
    match (auth, user) {
        (AuthState::Off, _) => Ok(()),
        (_, Some(user)) => user.check_root().map_err(|error| denied(Status::from(error).message())),
        // While authentication is on, this user exists and has the role.
        (_, None) if client.common_name.as_deref() == Some(ROOT) => Ok(()),
        (AuthState::On, None) => Err(denied(NO_USERS)),
        (AuthState::OffWithoutLeader | AuthState::Unknown, None) => Err(Status::unavailable(
            "this store can't reach a majority of etcd's members, which might have turned \
             authentication on: show the certificate of the user root",
        )),
    }
}

impl TikvSide for Gate {
    fn admits(&self, client: &ClientInfo) -> bool {
        self.check(client, true).is_ok()
    }

    fn attach_users(&self, users: Weak<dyn Users>) {
        self.users.get_or_init(|| users);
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

#[cfg(test)]
mod tests {
    use quorate_calls::Permission::StoreLookup;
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
    fn store_without_users_takes_changes_only_from_the_certificate_of_root() {
        let may = |auth, name: Option<&str>| {
            let client = ClientInfo { common_name: name.map(Arc::from), ..ClientInfo::default() };
            check_role(auth, &client, None).is_ok()
        };
        assert!(may(AuthState::Off, None));
        for auth in [AuthState::On, AuthState::OffWithoutLeader, AuthState::Unknown] {
            assert!(may(auth, Some(ROOT)) && !may(auth, Some("app")) && !may(auth, None));
        }
    }

    #[test]
    fn partitioned_member_refuses_placement_changes() {
        let is_served = |is_lookup| check_auth(&CutOffMember, is_lookup).is_ok();
        let methods = quorate_tikv_pd::pd_service_spec().methods;
        let refused = methods.iter().filter(|it| !is_served(it.rules.permission == StoreLookup));
        let refused: Vec<_> = refused.filter_map(|it| it.path.rsplit('/').next()).collect();
        let changes = "AllocID UpdateGCSafePoint UpdateServiceGCSafePoint SetExternalTimestamp \
                       SplitRegions ScatterRegion SplitAndScatterRegions UpdateKeyspaceState \
                       AdvanceTxnSafePoint AdvanceGCSafePoint SetGCBarrier DeleteGCBarrier \
                       SetGlobalGCBarrier DeleteGlobalGCBarrier";
        assert_eq!(refused.join(" "), changes);
        let methods = quorate_tikv_api::tikv_service_spec().methods;
        assert!(!methods.iter().any(|it| is_served(it.rules.permission == StoreLookup)));
    }
}
