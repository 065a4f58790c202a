//! PD's HTTP routes. An error's body is a JSON string, as in PD.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode, header::CONTENT_TYPE, request::Parts,
};
use quorate_rpc::{ReplyBody, RequestBody};
use quorate_tikv_placement::{PlanChange, StoreStage};
use quorate_tikv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use quorate_tikv_region::{RegionId, StoreId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    admin, balance, cluster, json as shapes, keyspaces, locality,
    meta::TIKV_VERSION,
    operators, recovery,
    request::{
        Failure, bad_request, chosen, from_json, key, not_found, number_parameter, parameter,
        parse, read_body,
    },
    routes::{self, HttpRoute as R},
    tools::{config, listings, schedulers, stores},
};
use crate::{
    PdError,
    agent::{Core, Lookup, RecoveryRequest, StoreView},
};

/// The default number of regions in the load report.
const LISTED_REGIONS: usize = 100;

pub(crate) async fn serve(core: &Arc<Core>, request: Request<RequestBody>) -> Response<ReplyBody> {
    let (head, body) = request.into_parts();
    let (status, text) = match route(core, &head, body).await {
        Ok(text) => (StatusCode::OK, text),
        Err(Failure(status, why)) => (status, Value::from(why).to_string()),
    };
    let mut response = Response::new(ReplyBody::Plain((text + "\n").into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

async fn route(core: &Arc<Core>, head: &Parts, body: RequestBody) -> Result<String, Failure> {
    let is_change = head.method != Method::GET;
    let (route, argument) = routes::find(head)?;
    let body = &if is_change { read_body(core, head, body).await? } else { Bytes::new() };
    let store = || parse(argument).map(StoreId);
    let is_forced = || chosen(head, "force", &["true", "false"]).map(|it| it == ["true"]);
    let reply = match route {
        R::Ping => json!({}),
        R::Ready => {
            listings::all(core).await?;
            json!({ "region_loaded": true })
        }
        R::Version => json!({ "version": format!("v{TIKV_VERSION}") }),
        R::Health => present_stores(core).iter().map(health).collect(),
        R::Cluster => json!({ "id": core.config.cluster_id, "max_peer_count": core.replicas() }),
        // A store opens only once the cluster is bootstrapped.
        R::ClusterStatus => json!({ "is_initialized": true }),
        R::Members => {
            let (members, leader) = cluster::members(core).await?;
            let leader = leader.as_ref().map(shapes::member);
            json!({
                "header": { "cluster_id": core.config.cluster_id },
                "members": members.iter().map(shapes::member).collect::<Value>(),
                "leader": leader,
                "etcd_leader": leader,
            })
        }
        R::Leader => {
            let leader = cluster::members(core).await?.1;
            shapes::member(&leader.ok_or_else(|| PdError::Unavailable("no leader".into()))?)
        }
        R::MoveLeader => schedulers::move_leader(core, argument).await?,
        R::Config => config::show(core, argument).await?,
        R::SetConfig => config::change(core, from_json(body)?).await?,
        R::Limits => config::limits(core, head).await?,
        R::SetLimits => config::set_limits(core, from_json(body)?).await?,

        R::Stores => stores::by_state(core, head)?,
        R::CheckStores => stores::by_state_name(core, head)?,
        R::Store => shapes::store(&stores::find(core, store()?).await?, core.store_down_time()),
        R::DeleteStore => stores::set_stage(core, store()?, StoreStage::Draining).await?,
        R::SetStoreState => stores::set_stage(core, store()?, stores::stage(head)?).await?,
        R::SetLabels => stores::confirm_labels(core, store()?, from_json(body)?).await?,
        R::RemoveTombstones => {
            core.unlist_tombstones().await?;
            json!("The tombstones are no longer listed.")
        }
        R::Labels => stores::labels(core),
        R::LabelledStores => stores::by_label(core, head)?,

        R::Schedulers => schedulers::list(core, head).await?,
        R::AddScheduler => schedulers::add(core, from_json(body)?).await?,
        R::RemoveScheduler => schedulers::remove(core, argument).await?,
        R::EvictedStores => schedulers::evicted_stores(core).await?,
        R::EndEviction => schedulers::end_eviction(core, Some(store()?)).await?,
        R::Operators => schedulers::operators(core, head).await?,
        R::Operator => schedulers::operator(core, RegionId(parse(argument)?)).await?,
        R::AddOperator => {
            operators::carry_out(core, from_json(body)?, is_forced()?).await?;
            json!("The operator is done.")
        }
        R::CancelOperators => schedulers::cancel_operators(core, argument).await?,

        R::Regions => return Ok(listings::text(core, &listings::all(core).await?)),
        R::ScanRegions => return listings::scan(core, head).await,
        R::StoreRegions => return listings::on_store(core, head, store()?).await,
        R::CheckRegions => return listings::check(core, argument).await,
        R::RegionById => region(core, Lookup::Id(RegionId(parse(argument)?))).await?,
        R::RegionByKey => region(core, Lookup::Key(&key(head, argument)?)).await?,
        R::HotRegions => listings::hot_regions(core, head, argument)?,
        R::HotStores => listings::hot_stores(core),

        R::MinResolvedTs => min_resolved_ts(core, parameter(head, "scope"))?,
        R::SafePoints => admin::safe_points(core, &core.safe_points().await?),
        R::DeleteSafePoint => {
            admin::release(core, &shapes::from_escaped(argument)?).await?;
            json!("Delete service GC safepoint successfully.")
        }
        R::ResetTs => admin::reset_ts(core, from_json(body)?).await?,

        R::Keyspaces => list_keyspaces(core, head).await?,
        R::CreateKeyspace => {
            let NewKeyspace { name, config } = from_json(body)?;
            shapes::keyspace(&keyspaces::create(core, name, config.unwrap_or_default()).await?)
        }
        R::Keyspace => shapes::keyspace(&existing(keyspaces::load(core, argument.into()).await?)?),
        R::KeyspaceById => {
            shapes::keyspace(&existing(keyspaces::list(core, parse(argument)?, 1).await?.pop())?)
        }
        R::SetKeyspaceState => {
            let NewState { state } = from_json(body)?;
            let unknown = || bad_request(format!("{state:?} is not a keyspace state"));
            let state = KeyspaceState::from_str_name(&state.to_uppercase()).ok_or_else(unknown)?;
            let id = existing(keyspaces::load(core, argument.into()).await?)?.id;
            shapes::keyspace(&existing(keyspaces::set_state(core, id, state).await?)?)
        }

        R::Load => balance::load(core, number_parameter(head, "limit")?.unwrap_or(LISTED_REGIONS)),
        R::Plans => balance::plans(core).await?,
        R::ApprovePlan => {
            balance::plan(&core.change_plan(PlanChange::Approve(parse(argument)?)).await?)
        }
        R::CancelPlan => {
            balance::plan(&core.change_plan(PlanChange::Cancel(parse(argument)?)).await?)
        }
        R::Origins => locality::origins(core),
        R::PlanRecovery | R::Recover => {
            let request = RecoveryRequest {
                lost: recovery::lost_stores(head)?.into_iter().map(StoreId).collect(),
                gives_up_damage: chosen(head, "damaged", &["true", "false"])? == ["true"],
                acts: route == R::Recover,
                keyspace_names: recovery::keyspace_names(parameter(head, "keyspaces"))?,
                keeps_safe_point: chosen(head, "keep_safe_point", &["true", "false"])? == ["true"],
            };
            recovery::recover(core, &request).await?
        }
        R::Rules => locality::rules(core, None, false).await?,
        R::SetRules => locality::rules(core, Some(from_json(body)?), is_forced()?).await?,
        R::Settings => admin::settings(core, None).await?,
        R::SetSetting => admin::settings(core, Some(from_json(body)?)).await?,
        R::ReleaseSafePoint => {
            let admin::ServiceName { service_id } = from_json(body)?;
            admin::release(core, service_id.as_bytes()).await?
        }
        R::ResumeGc => admin::safe_points(core, &core.resume_collection().await?),
        R::Scheduler => balance::settings(core.settings().await?),
        R::SetScheduler => balance::settings(core.set_settings(from_json(body)?).await?),
        R::DrainStatus => balance::drain(store()?, &core.drain_status(store()?).await?),
        R::Drain | R::Undrain => {
            let stage = if route == R::Drain { StoreStage::Draining } else { StoreStage::Serving };
            balance::drain(store()?, &core.set_stage(store()?, stage).await?)
        }
        R::EvictionStatus | R::Evict | R::Unevict => {
            if is_change {
                core.evict(vec![store()?], route == R::Evict).await?;
            }
            json!(core.eviction_status(store()?).await?)
        }
    };
    Ok(reply.to_string())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewKeyspace {
    name: String,
    config: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewState {
    state: String,
}

async fn region(core: &Core, lookup: Lookup<'_>) -> Result<Value, Failure> {
    let route = core.route(lookup).await?.pop();
    Ok(shapes::region(&route.ok_or_else(|| not_found("region not found".into()))?, &core.stores()))
}

fn present_stores(core: &Core) -> Vec<StoreView> {
    core.stores().into_iter().filter(|store| !store.is_removed).collect()
}

fn health(store: &StoreView) -> Value {
    json!({
        "name": store.info.name,
        "member_id": store.info.member_id,
        "client_urls": store.info.client_urls,
        "health": store.down_for.is_none(),
    })
}

/// Regions resolve timestamps only for reads, so the safe point is the only one that is known to be
/// below the locks of them all.
fn min_resolved_ts(core: &Core, scope: Option<&str>) -> Result<Value, Failure> {
    let point = core.gc_safe_point();
    let stores: Option<Vec<u32>> = match scope {
        None | Some("") => None,
        Some("cluster") => Some(present_stores(core).iter().map(|it| it.info.id.0).collect()),
        Some(ids) => Some(ids.split(',').map(parse).collect::<Result<_, _>>()?),
    };
    let by_store = |ids: Vec<u32>| ids.iter().map(|id| (id.to_string(), point)).collect::<Value>();
    Ok(json!({
        "min_resolved_ts": point,
        "is_real_time": true,
        "stores_min_resolved_ts": stores.map(by_store),
    }))
}

async fn list_keyspaces(core: &Arc<Core>, head: &Parts) -> Result<Value, Failure> {
    let start = number_parameter(head, "page_token")?.unwrap_or(0);
    let limit: u32 = number_parameter(head, "limit")?.unwrap_or(0);
    // One more than the limit shows where the next page begins.
    let asked = if limit == 0 { 0 } else { limit.saturating_add(1) };
    let mut page = keyspaces::list(core, start, asked).await?;
    let next = if limit > 0 && page.len() > limit as usize { page.pop() } else { None };
    Ok(json!({
        "keyspaces": page.iter().map(shapes::keyspace).collect::<Value>(),
        "next_page_token": next.map_or_default(|keyspace| keyspace.id.to_string()),
    }))
}

fn existing(keyspace: Option<KeyspaceMeta>) -> Result<KeyspaceMeta, Failure> {
    keyspace.ok_or_else(|| not_found(keyspaces::NOT_FOUND.into()))
}
