//! The answers under `/pd/api/v1/quorate/`, which PD does not have. `docs/book/stores.md` lists
//! the routes.

use std::collections::BTreeMap;

use quorate_tikv_placement::{
    LoadRates, PlanChange, RegionPlan, SchedulerChange, SchedulerSettings, StoreStage,
};
use quorate_tikv_proto::hex;
use quorate_tikv_region::StoreId;
use serde_json::{Value, json};

use super::meta::store_meta;
use crate::{
    PdAgent, PdError,
    agent::{Core, DrainStatus, StoreView},
};

impl PdAgent {
    /// The load of each store, and of the `limit` busiest regions; 0: all. It needs no quorum.
    pub fn load(&self, limit: usize) -> Value {
        load(&self.core, limit)
    }

    /// The scheduler's settings, and the open and the recently ended plans, newest first.
    pub async fn plans(&self) -> Result<Value, PdError> {
        plans(&self.core).await
    }

    /// Starts a proposed plan, and returns it.
    pub async fn approve_plan(&self, id: u64) -> Result<Value, PdError> {
        self.core.change_plan(PlanChange::Approve(id)).await.map(|it| plan(&it))
    }

    /// Drops a proposed plan or turns a running one back, and returns it without waiting.
    pub async fn cancel_plan(&self, id: u64) -> Result<Value, PdError> {
        self.core.change_plan(PlanChange::Cancel(id)).await.map(|it| plan(&it))
    }

    /// The scheduler's settings.
    pub async fn scheduler(&self) -> Result<Value, PdError> {
        self.core.settings().await.map(settings)
    }

    /// Changes the scheduler's settings for the whole cluster, and returns them.
    pub async fn set_scheduler(&self, change: SchedulerChange) -> Result<Value, PdError> {
        self.core.set_settings(change).await.map(settings)
    }

    /// Whether a store is being drained, and what it still holds.
    pub async fn drain_status(&self, store: StoreId) -> Result<Value, PdError> {
        self.core.drain_status(store).await.map(|it| drain(store, &it))
    }

    /// Begins to move a store's replicas away, after which it is retired. It does not wait.
    pub async fn drain(&self, store: StoreId) -> Result<Value, PdError> {
        self.core.set_stage(store, StoreStage::Draining).await.map(|it| drain(store, &it))
    }

    /// Takes a drain back, unless the store is retired.
    pub async fn undrain(&self, store: StoreId) -> Result<Value, PdError> {
        self.core.set_stage(store, StoreStage::Serving).await.map(|it| drain(store, &it))
    }
}

/// The mean load of the stores that take leaders, and the highest as a multiple of it.
pub(super) fn balance(stores: &[StoreView], loads: &BTreeMap<StoreId, LoadRates>) -> (u64, f64) {
    let serves = |it: &&StoreView| {
        !it.is_removed
            && it.down_for.is_none()
            && it.stage == StoreStage::Serving
            && !it.is_evicted()
    };
    let load = |store: &StoreView| loads.get(&store.info.id).map_or(0, LoadRates::load);
    let loads: Vec<u64> = stores.iter().filter(serves).map(load).collect();
    let count = loads.len() as u64;
    let total = loads.iter().copied().fold(0, u64::saturating_add);
    let highest = loads.into_iter().max().unwrap_or(0);
    let percent = highest.saturating_mul(100 * count).checked_div(total).unwrap_or(100);
    let imbalance = f64::from(u32::try_from(percent).unwrap_or(u32::MAX)) / 100.0;
    (total.checked_div(count).unwrap_or(0), imbalance)
}

pub(super) fn load(core: &Core, limit: usize) -> Value {
    let stores = core.stores();
    let loads = core.store_loads();
    let (mean_load, imbalance) = balance(&stores, &loads);
    let stores = stores.iter().filter(|store| !store.is_removed).map(|store| {
        let labels: BTreeMap<_, _> = store.info.labels.iter().cloned().collect();
        let fields = json!({
            "id": store.info.id.0,
            "name": store.info.name,
            "address": store_meta(store).address,
            "is_up": store.down_for.is_none(),
            "down_seconds": store.down_for.map(|time| time.as_secs()),
            "state": store.stage.name(),
            "labels": labels,
            "regions": store.counts.voters,
            "leaders": store.counts.leaders,
            "used_bytes": store.engine_bytes,
            "free_bytes": store.free_bytes,
            "disk": store.disk.name(),
        });
        with_rates(fields, loads.get(&store.info.id).copied().unwrap_or_default())
    });
    let regions = core.active_regions(if limit == 0 { usize::MAX } else { limit });
    let regions = regions.into_iter().map(|(region, leader, rates)| {
        let start = hex::encode(&region.start);
        let end = hex::encode(&region.end);
        let fields =
            json!({ "id": region.id.0, "start_key": start, "end_key": end, "leader": leader });
        with_rates(fields, rates)
    });
    json!({
        "mean_load": mean_load,
        "imbalance": imbalance,
        "stores": stores.collect::<Value>(),
        "regions": regions.collect::<Value>(),
    })
}

fn with_rates(mut value: Value, rates: LoadRates) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut value, json!(rates)) {
        fields.insert("load".into(), rates.load().into());
        fields.extend(more);
    }
    value
}

pub(super) async fn plans(core: &std::sync::Arc<Core>) -> Result<Value, PdError> {
    let scheduler = settings(core.settings().await?);
    let plans = core.plans().await?;
    Ok(json!({ "scheduler": scheduler, "plans": plans.iter().map(plan).collect::<Value>() }))
}

pub(super) fn plan(plan: &RegionPlan) -> Value {
    let draft = &plan.draft;
    json!({
        "id": plan.id,
        "region": draft.region.0,
        "start_key": hex::encode(&draft.start),
        "kind": draft.kind(),
        "cause": draft.cause.name(),
        "state": plan.state.name(),
        "reason": draft.reason,
        "effect": draft.effect,
        "steps": draft.steps.iter().map(ToString::to_string).collect::<Value>(),
        "step": plan.step,
        "note": plan.note,
        "created": plan.created_s,
        "deadline": plan.deadline_s,
    })
}

pub(super) fn settings(settings: SchedulerSettings) -> Value {
    json!(settings)
}

pub(super) fn drain(store: StoreId, status: &DrainStatus) -> Value {
    json!({
        "id": store.0,
        "state": status.stage.name(),
        "replicas": status.replicas,
        "leaders": status.leaders,
        "obstacle": status.obstacle,
    })
}
