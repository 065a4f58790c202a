//! `store recover` at a member whose store is missing. [`TotalLoss`] decides.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_assembly::Ports;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{StoreChange, StoreStart, StoreTable};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_rpc::Status;
use quorate_tasks::Moment;
use quorate_tikv_lifecycle::{StorePresence, TotalLoss, TotalLossPlan};
use quorate_tikv_pd::TotalRecovery;
use serde_json::Value;
use tokio::sync::oneshot;

use super::{forced, need};

/// Gives up stores for an operator.
pub(super) struct LossRecovery {
    handle: Handle,
    ports: Ports,
    config: ServerConfig,
    /// The member's store, while that is missing, and since when.
    missing: Mutex<Option<(u32, Moment)>>,
    /// An operator has given it up, and polls until the new one is open.
    has_acted: AtomicBool,
}

impl fmt::Debug for LossRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LossRecovery").field("missing", &self.missing).finish_non_exhaustive()
    }
}

impl LossRecovery {
    pub(super) fn new(handle: &Handle, ports: &Ports, config: &ServerConfig) -> Arc<Self> {
        Arc::new(Self {
            handle: handle.clone(),
            ports: ports.clone(),
            config: config.clone(),
            missing: Mutex::default(),
            has_acted: AtomicBool::new(false),
        })
    }

    /// Takes the outcome of each look at the directory: the member's store, if it is missing.
    pub(super) fn note(&self, missing: Option<u32>) {
        let mut known = self.missing.lock();
        if known.map(|(store, _)| store) != missing {
            *known = missing.map(|store| (store, self.ports.runtime.now()));
        }
    }

    /// Whether the directory has no files of a store.
    pub(super) fn is_missing(&self) -> bool {
        self.missing.lock().is_some()
    }

    /// Whether a recovery is for this member to answer, while its store is not open.
    pub(super) fn is_in_charge(&self) -> bool {
        self.is_missing() || self.has_acted.load(Relaxed)
    }

    /// Answers the route of `store recover`. `check` repeats the check of the operator's rights.
    pub(super) async fn recover(
        &self,
        request: &TotalRecovery,
        check: impl Fn() -> Result<(), Status>,
    ) -> Result<Value, Status> {
        let Some((own, since)) = *self.missing.lock() else {
            return Ok(TotalRecovery::waiting("the member is opening its store"));
        };
        let unavailable = |error: anyhow::Error| Status::unavailable(format!("{error:#}"));
        let table = self.current_table().await.map_err(unavailable)?;
        if table.store(own).is_none() {
            return Ok(TotalRecovery::waiting("the member is making a new store"));
        }
        let dialer = crate::dialer::of(&self.ports, self.config.peer_tls.clone());
        let found = need::presences(&self.handle, &*dialer, &table, own).await;
        let presence = |store| found.get(&store).copied().unwrap_or(StorePresence::Silent);
        // Without names there is only a plan, so that a change gives up no store unseen.
        let named = Some(&request.lost).filter(|lost| request.acts || !lost.is_empty());
        let loss = TotalLoss { table: &table, own, missed_for: self.ports.runtime.elapsed(since) };
        let TotalLossPlan { survivors, retires } = match loss.plan(presence, named) {
            Ok(plan) => plan,
            Err(why) if why.may_pass() => return Ok(TotalRecovery::waiting(&why.to_string())),
            Err(why) => return Err(Status::invalid_argument(why.to_string())),
        };
        if request.acts {
            check()?;
            self.has_acted.store(true, Relaxed);
            // Its own store comes last, since the member's start goes on once that is retired.
            let others = retires.iter().filter(|store| **store != own);
            for &store in others.chain(retires.get(&own)) {
                tracing::warn!(store, "an operator gives up this store");
                // In this order, an interruption leaves no retired store that could return.
                self.change(StoreChange::Started(StoreStart::written_off(store))).await;
                self.change(StoreChange::Lost(store)).await;
            }
            self.begin_anew(own).await.map_err(unavailable)?;
        }
        Ok(TotalRecovery::plan(own, &survivors, &retires))
    }

    /// Lets the member's start make new regions, once no other store is left.
    async fn begin_anew(&self, own: u32) -> anyhow::Result<()> {
        let table = self.current_table().await?;
        if self.is_missing() && table.store(own).is_some() && !table.has_data_beside(own) {
            forced::set_mark(&*self.ports.volumes, &self.config)?;
        }
        Ok(())
    }

    async fn current_table(&self) -> anyhow::Result<StoreTable> {
        self.handle.read_barrier().await.context(
            "etcd's members have no majority: if that is lost too, start one with \
             --force-new-cluster",
        )?;
        self.handle.reader().store_table()?.context("the cluster has no stores")
    }

    /// The outcome is read from the table.
    async fn change(&self, change: StoreChange) {
        let (done, outcome) = oneshot::channel();
        self.handle.change_stores(change, move || _ = done.send(()));
        _ = outcome.await;
    }
}
