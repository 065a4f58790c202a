//! PD's HTTP routes. An error's body is a JSON string, as in PD.

use std::{collections::BTreeMap, pin::pin, str::FromStr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{Either, select};
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{CONTENT_TYPE, ORIGIN},
    request::Parts,
};
use http_body_util::{BodyExt, Limited};
use quorate_rpc::{ReplyBody, RequestBody};
use quorate_tikv_placement::{PlanChange, StoreStage};
use quorate_tikv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use quorate_tikv_region::{RegionId, StoreId};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    admin, balance, cluster, json as shapes, keyspaces, locality, meta::TIKV_VERSION, operators,
};
use crate::{
    PdError,
    agent::{Core, Lookup, StoreView},
};

/// The size of a request's body.
const PD_BODY_BYTES_MAX: usize = 1 << 20;
/// The timeout for receiving a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The default number of regions in the load report.
const LISTED_REGIONS: usize = 100;

/// A status other than 200, with its reason.
struct Failure(StatusCode, String);

impl From<PdError> for Failure {
    fn from(error: PdError) -> Self {
        let status = match error {
            PdError::Invalid(_) => StatusCode::BAD_REQUEST,
            PdError::Unavailable(_) | PdError::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, error.to_string())
    }
}

fn bad_request(why: String) -> Failure {
    Failure(StatusCode::BAD_REQUEST, why)
}

fn not_found(why: String) -> Failure {
    Failure(StatusCode::NOT_FOUND, why)
}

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
    let (method, path) = (head.method.as_str(), head.uri.path());
    if method != "GET" && head.headers.contains_key(ORIGIN) {
        let why = "a web page may not change the cluster through PD's routes";
        return Err(Failure(StatusCode::FORBIDDEN, why.into()));
    }
    if let Some(rest) = path.strip_prefix("/pd/api/v1/quorate/") {
        return Ok(own_route(core, head, rest, body).await?.to_string());
    }
    let steps: Vec<&str> = path.strip_prefix("/pd/api/").unwrap_or(path).splitn(4, '/').collect();
    let reply = match (method, steps.as_slice()) {
        ("GET", ["v1", "regions"]) => return regions(core, b"", b"", usize::MAX).await,
        ("GET", ["v1", "regions", "key"]) => {
            let key = |name| key(head, parameter(head, name).unwrap_or_default());
            let limit = number_parameter::<i64>(head, "limit")?.unwrap_or(16);
            let limit = limit.try_into().ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
            return regions(core, &key("key")?, &key("end_key")?, limit).await;
        }
        ("GET", ["v1", "region", "id", id]) => {
            region(core, Lookup::Id(RegionId(parse(id)?))).await?
        }
        ("GET", ["v1", "region", "key", text]) => {
            region(core, Lookup::Key(&key(head, text)?)).await?
        }
        ("GET", ["v1", "stores"]) => {
            let describe = |store| shapes::store(store, core.store_down_time());
            let stores = present_stores(core);
            json!({ "count": stores.len(), "stores": stores.iter().map(describe).collect::<Value>() })
        }
        ("GET", ["v1", "store", id]) => {
            let store = cluster::store(core, StoreId(parse(id)?)).await?;
            let store = store.ok_or_else(|| not_found(format!("store {id} not found")))?;
            shapes::store(&store, core.store_down_time())
        }
        ("GET", ["v1", "members"]) => {
            let (members, leader) = cluster::members(core).await?;
            let leader = leader.as_ref().map(shapes::member);
            json!({
                "header": { "cluster_id": core.config.cluster_id },
                "members": members.iter().map(shapes::member).collect::<Value>(),
                "leader": leader,
                "etcd_leader": leader,
            })
        }
        ("GET", ["v1", "leader"]) => {
            let leader = cluster::members(core).await?.1;
            shapes::member(&leader.ok_or_else(|| PdError::Unavailable("no leader".into()))?)
        }
        ("GET", ["v1", "version"]) => json!({ "version": format!("v{TIKV_VERSION}") }),
        ("GET", ["v1", "health"]) => present_stores(core).iter().map(health).collect(),
        ("GET", ["v1", "min-resolved-ts"]) => {
            min_resolved_ts(core, parameter(head, "scope")).await?
        }
        ("GET", ["v1", "gc", "safepoint"]) => admin::safe_points(core, &core.safe_points().await?),
        ("DELETE", ["v1", "gc", "safepoint", service]) => {
            admin::release(core, &shapes::from_escaped(service)?).await?;
            json!("Delete service GC safepoint successfully.")
        }
        ("POST", ["v1", "admin", "reset-ts"]) => {
            admin::reset_ts(core, read_json(core, body).await?).await?
        }
        ("POST", ["v1", "operators"]) => {
            operators::carry_out(core, read_json(core, body).await?).await?;
            json!("The operator is done.")
        }
        ("GET", ["v2", "keyspaces"]) => list_keyspaces(core, head).await?,
        ("POST", ["v2", "keyspaces"]) => {
            let NewKeyspace { name, config } = read_json(core, body).await?;
            shapes::keyspace(&keyspaces::create(core, name, config.unwrap_or_default()).await?)
        }
        ("GET", ["v2", "keyspaces", name]) => {
            shapes::keyspace(&existing(keyspaces::load(core, (*name).into()).await?)?)
        }
        ("GET", ["v2", "keyspaces", "id", id]) => {
            shapes::keyspace(&existing(keyspaces::list(core, parse(id)?, 1).await?.pop())?)
        }
        ("PUT", ["v2", "keyspaces", name, "state"]) => {
            let NewState { state } = read_json(core, body).await?;
            let unknown = || bad_request(format!("{state:?} is not a keyspace state"));
            let state = KeyspaceState::from_str_name(&state.to_uppercase()).ok_or_else(unknown)?;
            let id = existing(keyspaces::load(core, (*name).into()).await?)?.id;
            shapes::keyspace(&existing(keyspaces::set_state(core, id, state).await?)?)
        }
        _ => return Err(not_found(format!("Quorate does not serve {method} {path}"))),
    };
    Ok(reply.to_string())
}

/// The routes that only Quorate has.
async fn own_route(
    core: &Arc<Core>,
    head: &Parts,
    path: &str,
    body: RequestBody,
) -> Result<Value, Failure> {
    let steps: Vec<&str> = path.splitn(4, '/').collect();
    Ok(match (head.method.as_str(), steps.as_slice()) {
        ("GET", ["load"]) => {
            balance::load(core, number_parameter(head, "limit")?.unwrap_or(LISTED_REGIONS))
        }
        ("GET", ["plans"]) => balance::plans(core).await?,
        ("POST", ["plans", id, "approve"]) => {
            balance::plan(&core.change_plan(PlanChange::Approve(parse(id)?)).await?)
        }
        ("POST", ["plans", id, "cancel"]) => {
            balance::plan(&core.change_plan(PlanChange::Cancel(parse(id)?)).await?)
        }
        ("GET", ["origins"]) => locality::origins(core),
        (method @ ("GET" | "POST"), ["recovery"]) => {
            let lost = parameter(head, "lost").unwrap_or_default().split_terminator(',');
            let request = crate::agent::RecoveryRequest {
                lost: lost.map(|id| parse(id).map(StoreId)).collect::<Result<_, _>>()?,
                gives_up_damage: parameter(head, "damaged") == Some("true"),
                acts: method == "POST",
            };
            super::recovery::recover(core, &request).await?
        }
        ("GET", ["rules"]) => locality::rules(core, None).await?,
        ("POST", ["rules"]) => locality::rules(core, Some(read_json(core, body).await?)).await?,
        ("GET", ["settings"]) => admin::settings(core, None).await?,
        ("POST", ["settings"]) => admin::settings(core, Some(read_json(core, body).await?)).await?,
        ("POST", ["safe-points", "release"]) => {
            let admin::ServiceName { service_id } = read_json(core, body).await?;
            admin::release(core, service_id.as_bytes()).await?
        }
        ("GET", ["scheduler"]) => balance::settings(core.settings().await?),
        ("POST", ["scheduler"]) => {
            balance::settings(core.set_settings(read_json(core, body).await?).await?)
        }
        ("GET", ["stores", id, "drain"]) => {
            let store = StoreId(parse(id)?);
            balance::drain(store, &core.drain_status(store).await?)
        }
        ("POST", ["stores", id, verb @ ("drain" | "undrain")]) => {
            let store = StoreId(parse(id)?);
            let stage = if *verb == "drain" { StoreStage::Draining } else { StoreStage::Serving };
            balance::drain(store, &core.set_stage(store, stage).await?)
        }
        (method, _) => {
            return Err(not_found(format!("Quorate does not serve {method} {}", head.uri.path())));
        }
    })
}

#[derive(Deserialize)]
struct NewKeyspace {
    name: String,
    config: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct NewState {
    state: String,
}

/// Written region by region, since a tree of values for all would be many times the text.
async fn regions(core: &Core, start: &[u8], end: &[u8], limit: usize) -> Result<String, Failure> {
    let routes = core.regions(Lookup::Ranges(&[(start, end)], limit)).await?;
    let stores = core.stores();
    let mut text = format!("{{\"count\":{},\"regions\":[", routes.len());
    for (index, route) in routes.iter().enumerate() {
        text += if index == 0 { "" } else { "," };
        text += &shapes::region(route, &stores).to_string();
    }
    Ok(text + "]}")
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

async fn min_resolved_ts(core: &Arc<Core>, scope: Option<&str>) -> Result<Value, Failure> {
    let point = core.stale_read_timestamp().await?;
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
        "next_page_token": next.map(|keyspace| keyspace.id.to_string()).unwrap_or_default(),
    }))
}

fn existing(keyspace: Option<KeyspaceMeta>) -> Result<KeyspaceMeta, Failure> {
    keyspace.ok_or_else(|| not_found(keyspaces::NOT_FOUND.into()))
}

fn parameter<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn number_parameter<T: FromStr>(head: &Parts, name: &str) -> Result<Option<T>, Failure> {
    parameter(head, name).filter(|text| !text.is_empty()).map(parse).transpose()
}

fn parse<T: FromStr>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|_| bad_request(format!("{text:?} is not a number, or is out of range")))
}

fn key(head: &Parts, text: &str) -> Result<Bytes, Failure> {
    match parameter(head, "format") {
        Some("hex") => Ok(shapes::from_hex(text)?),
        None | Some("raw") => Ok(shapes::from_escaped(text)?),
        Some(other) => Err(bad_request(format!("the format is hex or raw, not {other:?}"))),
    }
}

async fn read_json<T: DeserializeOwned>(core: &Core, body: RequestBody) -> Result<T, Failure> {
    let whole = pin!(Limited::new(body, PD_BODY_BYTES_MAX).collect());
    let bytes = match select(whole, pin!(core.wait_for(BODY_TIMEOUT, || None::<()>))).await {
        Either::Left((Ok(body), _)) => body.to_bytes(),
        Either::Left((Err(error), _)) => {
            let why = format!("a body of up to {PD_BODY_BYTES_MAX} bytes can't be read: {error}");
            return Err(bad_request(why));
        }
        Either::Right(_) => {
            return Err(Failure(StatusCode::REQUEST_TIMEOUT, "the body has not arrived".into()));
        }
    };
    serde_json::from_slice(&bytes).map_err(|error| bad_request(format!("bad JSON body: {error}")))
}
