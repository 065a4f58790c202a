//! Lists of regions: by range, by store, by their trouble and by their load.

use std::collections::{BTreeMap, BTreeSet};

use http::request::Parts;
use quorate_tikv_placement::{LoadRates, StoreStage};
use quorate_tikv_region::{ReplicaId, StoreId};
use serde_json::{Value, json};

use crate::{
    agent::{Core, Lookup, Route, StoreView},
    service::{
        json as shapes,
        request::{
            Failure, chosen, key, not_found, number_parameter, parameter, parameters, parse,
        },
    },
};

/// PD calls a region of up to this size empty.
const EMPTY_BYTES: u64 = 1 << 20;

pub(crate) async fn all(core: &Core) -> Result<Vec<Route>, Failure> {
    Ok(core.regions(Lookup::Ranges(&[(b"", b"")], usize::MAX)).await?)
}

/// Written region by region, since a tree of values for all would be many times the text.
pub(crate) fn text(core: &Core, routes: &[Route]) -> String {
    let stores = core.stores();
    let mut text = format!("{{\"count\":{},\"regions\":[", routes.len());
    for (index, route) in routes.iter().enumerate() {
        text += if index == 0 { "" } else { "," };
        text += &shapes::region(route, &stores).to_string();
    }
    text + "]}"
}

pub(crate) async fn scan(core: &Core, head: &Parts) -> Result<String, Failure> {
    let key = |name| key(head, parameter(head, name).unwrap_or_default());
    let limit = number_parameter::<i64>(head, "limit")?.unwrap_or(16);
    let limit = limit.try_into().ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let start = key("key")?;
    let end = key("end_key")?;
    Ok(text(core, &core.regions(Lookup::Ranges(&[(&start, &end)], limit)).await?))
}

pub(crate) async fn on_store(core: &Core, head: &Parts, store: StoreId) -> Result<String, Failure> {
    chosen(head, "type", &["all"])?;
    let mut routes = all(core).await?;
    routes.retain(|route| route.region.replica_on(store).is_some());
    Ok(text(core, &routes))
}

pub(crate) async fn check(core: &Core, name: &str) -> Result<String, Failure> {
    let mut routes = all(core).await?;
    let stores = core.stores();
    let replicas = core.replicas();
    let those = |holds: fn(&StoreView) -> bool| -> BTreeSet<StoreId> {
        stores.iter().filter(|it| !it.is_removed && holds(it)).map(|it| it.info.id).collect()
    };
    let up = those(|it| it.down_for.is_none());
    let serving = those(|it| it.stage == StoreStage::Serving);
    let is_within = |route: &Route, stores: &BTreeSet<StoreId>| {
        route.region.replicas().map(ReplicaId::store).all(|store| stores.contains(&store))
    };
    match name {
        "miss-peer" => routes.retain(|it| it.region.members.voters.len() < replicas),
        "extra-peer" => routes.retain(|it| it.region.replicas().count() > replicas),
        "down-peer" => routes.retain(|it| !is_within(it, &up)),
        "offline-peer" => routes.retain(|it| !is_within(it, &serving)),
        "learner-peer" => routes.retain(|it| !it.region.members.learners.is_empty()),
        // Leaders don't report how far a voter lags.
        "pending-peer" => routes.retain(|it| !it.region.has_only_voters() || !is_within(it, &up)),
        "empty-region" => routes.retain(|it| it.size.is_some_and(|size| size.0 <= EMPTY_BYTES)),
        _ => return Err(not_found(format!("Quorate has no check of regions {name:?}"))),
    }
    Ok(text(core, &routes))
}

/// The regions that serve reads or writes, by store. A write counts for each voter too.
pub(crate) fn hot_regions(core: &Core, head: &Parts, kind: &str) -> Result<Value, Failure> {
    let flow: fn(&LoadRates) -> (u64, u64) = match kind {
        "read" => |it| (it.reads, it.read_bytes),
        "write" => |it| (it.writes, it.written_bytes),
        _ => return Err(not_found(format!("hot regions are read or write, not {kind:?}"))),
    };
    let wanted = parameters(head, "store_id").into_iter().map(|id| parse(id).map(StoreId));
    let wanted = wanted.collect::<Result<BTreeSet<_>, _>>()?;
    let active = core.active_regions(usize::MAX);
    let by_store = |has_followers: bool| {
        let mut stores = BTreeMap::<StoreId, (LoadRates, Vec<Value>)>::new();
        for (region, leader, rates) in active.iter().filter(|(.., rates)| flow(rates).0 > 0) {
            for store in region.voter_stores() {
                let is_leader = Some(store) == *leader;
                let (queries, bytes) = flow(rates);
                if (is_leader || has_followers) && (wanted.is_empty() || wanted.contains(&store)) {
                    let (sum, rows) = stores.entry(store).or_default();
                    *sum += *rates;
                    rows.push(json!({
                        "store_id": store,
                        "stores": region.voter_stores(),
                        "region_id": region.id,
                        "is_leader": is_leader,
                        "flow_query": queries,
                        "flow_bytes": bytes,
                    }));
                }
            }
        }
        let stores = stores.into_iter().map(|(store, (sum, rows))| {
            let fields = json!({
                "total_flow_query": flow(&sum).0,
                "total_flow_bytes": flow(&sum).1,
                "regions_count": rows.len(),
                "statistics": rows,
            });
            (store.to_string(), fields)
        });
        stores.collect::<Value>()
    };
    Ok(json!({ "as_leader": by_store(false), "as_peer": by_store(kind == "write") }))
}

pub(crate) fn hot_stores(core: &Core) -> Value {
    let loads = core.store_loads();
    let each = |rate: fn(&LoadRates) -> u64| {
        loads.iter().map(|(store, rates)| (store.to_string(), rate(rates))).collect::<Value>()
    };
    json!({
        "bytes-read-rate": each(|it| it.read_bytes),
        "bytes-write-rate": each(|it| it.written_bytes),
        "query-read-rate": each(|it| it.reads),
        "query-write-rate": each(|it| it.writes),
    })
}
