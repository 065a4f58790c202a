//! PD's schedulers, which are the rules of one scheduler here, and its operators, which are plans.

use std::sync::Arc;

use http::request::Parts;
use quorate_tikv_placement::{
    Operator, PlacementCommand, PlanCause, PlanChange, PlanState, RegionPlan, SchedulerMode,
    StoreStage,
};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    agent::{Core, StoreView},
    service::{
        json::from_escaped,
        request::{Failure, bad_request, chosen, not_found, parse},
    },
};

const EVICT: &str = "evict-leader-scheduler";
const BUILT_IN: [&str; 3] =
    ["balance-hot-region-scheduler", "balance-leader-scheduler", "balance-region-scheduler"];
/// PD's text, which tools match.
const NOT_FOUND: &str = "scheduler not found";

async fn evicted(core: &Arc<Core>) -> Result<Vec<StoreId>, Failure> {
    core.refresh().await?;
    Ok(core.stores().into_iter().filter(StoreView::is_evicted).map(|it| it.info.id).collect())
}

pub(crate) async fn list(core: &Arc<Core>, head: &Parts) -> Result<Value, Failure> {
    let status = chosen(head, "status", &["paused", "disabled"])?;
    let evict = evicted(core).await?.first().map(|_| EVICT);
    let is_paused = core.known_settings().mode == SchedulerMode::Paused;
    let are_listed = status.is_empty() || (status == ["paused"] && is_paused);
    Ok(BUILT_IN.into_iter().chain(evict).filter(|_| are_listed).collect())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewScheduler {
    name: Option<String>,
    store_id: Option<StoreId>,
    #[serde(default)]
    store_ids: Vec<StoreId>,
}

pub(crate) async fn add(core: &Arc<Core>, new: NewScheduler) -> Result<Value, Failure> {
    let stores: Vec<_> = new.store_ids.into_iter().chain(new.store_id).collect();
    match new.name.as_deref().unwrap_or(EVICT) {
        EVICT if stores.is_empty() => return Err(bad_request("store_id is missing".into())),
        EVICT => core.evict(stores, true).await?,
        name if BUILT_IN.contains(&name) && stores.is_empty() => {}
        name => return Err(bad_request(format!("only {EVICT} can be added, not {name:?}"))),
    }
    Ok(json!("The scheduler is created."))
}

pub(crate) async fn remove(core: &Arc<Core>, name: &str) -> Result<Value, Failure> {
    match name.strip_prefix(EVICT).and_then(|rest| rest.strip_prefix('-')) {
        Some(id) => end_eviction(core, Some(StoreId(parse(id)?))).await,
        None if name == EVICT => end_eviction(core, None).await,
        None if BUILT_IN.contains(&name) => {
            Err(bad_request(format!("{name} is built in: halt-scheduling pauses all of them")))
        }
        None => Err(not_found(NOT_FOUND.into())),
    }
}

/// Ends the eviction of one store, or of all.
pub(crate) async fn end_eviction(
    core: &Arc<Core>,
    store: Option<StoreId>,
) -> Result<Value, Failure> {
    let mut stores = evicted(core).await?;
    stores.retain(|it| store.is_none_or(|store| store == *it));
    if stores.is_empty() {
        return Err(not_found(NOT_FOUND.into()));
    }
    core.evict(stores, false).await?;
    Ok(json!("The scheduler is removed."))
}

pub(crate) async fn evicted_stores(core: &Arc<Core>) -> Result<Value, Failure> {
    let all_keys =
        |store: StoreId| (store.to_string(), json!([{ "start-key": "", "end-key": "" }]));
    let ranges: Value = evicted(core).await?.into_iter().map(all_keys).collect();
    Ok(json!({ "store-id-ranges": ranges }))
}

/// Hands placement to the store of this name, or without one to any other voter.
pub(crate) async fn move_leader(core: &Arc<Core>, name: &str) -> Result<Value, Failure> {
    let voters = core.descriptor(PLACEMENT_REGION).await?.voter_stores();
    let name = from_escaped(name)?;
    let leader = core.leader();
    let mut able = core.stores();
    able.retain(|it| {
        voters.contains(&it.info.id)
            && it.down_for.is_none()
            && it.stage == StoreStage::Serving
            && !it.is_evicted()
    });
    let is_meant = |it: &&StoreView| {
        if name.is_empty() { Some(it.info.id) != leader } else { name == it.info.name }
    };
    let Some(heir) = able.iter().find(is_meant) else {
        let names: Vec<_> = able.iter().map(|store| &store.info.name).collect();
        return Err(bad_request(format!("only these stores can lead placement now: {names:?}")));
    };
    core.operate(Operator::Lead(PLACEMENT_REGION, heir.info.id)).await?;
    Ok(json!("The leader is transferred."))
}

/// PD's JSON has an operator as one line of text.
fn line(plan: &RegionPlan) -> String {
    let id = plan.id;
    let state = plan.state.name();
    let draft = &plan.draft;
    let steps = draft.steps.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    let kind = draft.kind();
    let region = draft.region;
    let reason = &draft.reason;
    format!("{kind} {{{reason}}} (plan:{id}, region:{region}, state:{state}, steps:[{steps}])")
}

pub(crate) async fn operators(core: &Arc<Core>, head: &Parts) -> Result<Value, Failure> {
    let kinds = chosen(head, "kind", &["admin", "leader", "region", "merge", "waiting"])?;
    let is_wanted = |plan: &&RegionPlan| {
        let is_of = |kind: &&str| match *kind {
            "admin" => plan.draft.cause == PlanCause::Request,
            "leader" => plan.draft.steps.iter().any(|step| matches!(step, Operator::Lead(..))),
            "region" => plan.draft.kind() == "move",
            "merge" => plan.draft.kind() == "merge",
            _ => plan.state == PlanState::Proposed,
        };
        plan.state.is_open() && (kinds.is_empty() || kinds.iter().any(is_of))
    };
    Ok(core.plans().await?.iter().filter(is_wanted).map(line).collect())
}

/// The region's newest plan, which may have ended.
pub(crate) async fn operator(core: &Arc<Core>, region: RegionId) -> Result<Value, Failure> {
    let plan = core.plans().await?.into_iter().find(|it| it.draft.regions().contains(&region));
    let plan = plan.ok_or_else(|| not_found("operator not found".into()))?;
    let status = match plan.state {
        PlanState::Proposed | PlanState::Running | PlanState::RollingBack => "RUNNING",
        PlanState::Done => "SUCCESS",
        PlanState::RolledBack | PlanState::Cancelled | PlanState::Failed => "CANCEL",
    };
    Ok(format!("status: {status}, operator: {}", line(&plan)).into())
}

/// Cancels the open plan of a region, or without one all open plans.
pub(crate) async fn cancel_operators(core: &Arc<Core>, region: &str) -> Result<Value, Failure> {
    let region = (!region.is_empty()).then(|| parse(region).map(RegionId)).transpose()?;
    let mut plans = core.plans().await?;
    plans.retain(|it| {
        it.state.is_open() && region.is_none_or(|id| it.draft.regions().contains(&id))
    });
    if !plans.is_empty() {
        let changes = plans.iter().map(|plan| PlanChange::Cancel(plan.id)).collect();
        core.write(PlacementCommand::ChangePlans { changes, now_s: core.unix_seconds() }).await?;
    } else if region.is_some() {
        return Err(not_found("operator not found".into()));
    }
    Ok(json!("The operators are cancelled."))
}
