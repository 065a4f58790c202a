//! The way to PD's and TiKV's services: their [`Access`], and the wait for the store to open.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use http::HeaderMap;
use quorate_assembly::Ports;
use quorate_calls::Permission;
use quorate_etcd_api::{CallUser, TikvSide, Users};
use quorate_etcd_server::ServerConfig;
use quorate_rpc::{ClientInfo, Service, Status, metrics::MetricsPage};
use quorate_tasks::Runtime;
use quorate_tikv_pd::PdAgent;
use quorate_tikv_store::StoreHandle;
use tokio::sync::watch;

use super::{access::Access, cluster::StoreCluster, metrics, total_loss::LossRecovery};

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

/// Stands before the services of one store.
#[derive(Debug)]
pub(super) struct Gate {
    runtime: Runtime,
    pub(super) access: Arc<Access>,
    /// They identify the holders of tokens. A joined store has none.
    users: OnceLock<Weak<dyn Users>>,
    /// Only a member has it.
    pub(super) loss: OnceLock<Arc<LossRecovery>>,
    /// The time that a request waits for the store to open.
    wait_max: Duration,
    backends: OnceLock<Backends>,
    /// Why the store is not expected to open soon. Its receivers are also woken when it opens.
    obstacle: watch::Sender<Option<String>>,
}

impl Gate {
    pub(super) fn new(
        ports: &Ports,
        cluster: Arc<dyn StoreCluster>,
        config: &ServerConfig,
    ) -> Self {
        Self {
            runtime: ports.runtime.clone(),
            access: Arc::new(Access::new(ports, cluster, config)),
            users: OnceLock::new(),
            loss: OnceLock::new(),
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

    /// The recovery of a member whose store is missing, until a store runs.
    pub(super) fn loss_in_charge(&self) -> Option<&LossRecovery> {
        self.loss.get().map(Arc::as_ref).filter(|it| self.opened().is_none() && it.is_in_charge())
    }

    /// Placement's agent, once the store runs.
    pub(super) fn agent(&self) -> Option<&PdAgent> {
        self.backends.get().map(|backends| &*backends.agent)
    }

    /// The user of a change of the cluster; `None` if no user can or need be checked.
    pub(super) async fn identify(
        &self,
        client: &ClientInfo,
        headers: &HeaderMap,
    ) -> Result<Option<Box<dyn CallUser>>, Status> {
        let is_needed = self.access.needs_user(client);
        match self.users.get().and_then(Weak::upgrade).filter(|_| is_needed) {
            Some(users) => Ok(Some(users.identify(client, headers).await?)),
            None => Ok(None),
        }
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
}

impl TikvSide for Gate {
    fn admits(&self, client: &ClientInfo) -> bool {
        self.access.check(client, Permission::StoreLookup).is_ok()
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
