//! The HTTP routes, with the requests that pd-ctl, tiup and tidb-operator make.

use std::{sync::Arc, time::Duration};

use http::Request;
use http_body_util::Empty;
use quorate_calls::store_rules;
use quorate_rpc::{RequestBody, Status};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::RegionRoute;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, boundary},
    service::{get, http, started},
};
use crate::{
    LoadRates, PdAccessCheck,
    service::{http::serve, routes::ROUTES},
};

fn status(cluster: &mut Cluster, method: &str, path: &str) -> u16 {
    http(cluster, method, path, &Value::Null).0
}

#[track_caller]
fn post(cluster: &mut Cluster, path: &str, body: &Value) {
    let (status, answer) = http(cluster, "POST", path, body);
    assert_eq!(status, 200, "{answer}");
}

fn store_ids(cluster: &mut Cluster, path: &str) -> Value {
    let listed = get(cluster, path);
    listed["stores"].as_array().unwrap().iter().map(|it| it["store"]["id"].clone()).collect()
}

#[test]
fn every_route_is_documented_and_refuses_unknown_parameters() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../docs/pd-http.md");
    let page = std::fs::read_to_string(page).unwrap();
    let cluster = &mut started(1);
    for (spec, path) in ROUTES.iter().flat_map(|it| it.paths.iter().map(move |path| (it, path))) {
        let asked = format!("{}?surprise=1", path.replace('*', "1"));
        let (status, why) = http(cluster, spec.method, &asked, &Value::Null);
        assert!(status == 400 && why.to_string().contains("surprise"), "{asked}: {why}");
        let shown =
            format!("{} {}?{}", spec.method, path.replace("**", "*"), spec.parameters.join("&"));
        let shown = format!("`{}`", shown.trim_end_matches('?'));
        assert!(path.starts_with("v1/quorate/") || page.contains(&shown), "{shown}");
    }
    for path in ["v1/stores?state=3", "v1/regions/key?limit=1&limit=2", "v1/operators?kind=x"] {
        assert_eq!(status(cluster, "GET", path), 400, "{path}");
    }
    for path in [
        "v1/operators",
        "v1/schedulers",
        "v1/stores/limit",
        "v1/admin/reset-ts",
        "v2/keyspaces",
        "v1/config",
    ] {
        let (status, why) = http(cluster, "POST", path, &json!({ "added": 1, "name": "add-peer" }));
        assert!(status == 400 && why.to_string().contains("added"), "{path}: {why}");
    }
    assert_eq!(status(cluster, "DELETE", "v1/members/name/m1"), 501);
}

#[test]
fn every_change_checks_its_permission_after_its_body() {
    let cluster = &mut started(2);
    let denied = PdAccessCheck(Arc::new(|_| Err(Status::permission_denied("revoked"))));
    for spec in ROUTES.iter().filter(|spec| spec.method != "GET") {
        let strict = [store_rules!(Root Always), store_rules!(Maintenance Always)];
        assert!(strict.contains(&spec.rules), "{}", spec.name);
        let uri = format!("/pd/api/{}", spec.paths[0].replace('*', "1"));
        let request = Request::builder().method(spec.method).uri(&uri).extension(denied.clone());
        let request = request.body(RequestBody::new(Empty::new())).unwrap();
        assert_eq!(cluster.run(serve(&cluster.core(2), request)).status(), 403, "{uri}");
    }
}

#[test]
fn config_with_a_bad_item_changes_nothing() {
    let cluster = &mut started(3);
    let before = get(cluster, "v1/config");
    for bad in [
        json!({ "max-replicas": 5, "region-schedule-limit": 2048 }),
        json!({ "max-replicas": 9, "region-schedule-limit": 8 }),
        json!({ "max-replicas": 5, "location-labels": "dc" }),
        json!({ "schedule.max-replicas": 5 }),
        json!({ "max-store-down-time": "30" }),
    ] {
        assert_eq!(http(cluster, "POST", "v1/config", &bad).0, 400, "{bad}");
    }
    post(cluster, "v1/config/replicate", &before["replication"]);
    assert_eq!(get(cluster, "v1/config"), before);
    post(
        cluster,
        "v1/config",
        &json!({ "replication.max-replicas": 5, "halt-scheduling": "true" }),
    );
    post(cluster, "v1/config/schedule", &json!({ "max-store-down-time": "1h0m5s" }));
    assert_eq!(cluster.core(2).store_down_time(), Duration::from_secs(3605));
    assert_eq!(get(cluster, "v1/cluster"), json!({ "id": 77, "max_peer_count": 5 }));
    assert_eq!(get(cluster, "v1/regions/check/miss-peer")["count"], 2);
    assert_eq!(get(cluster, "v1/schedulers?status=paused"), get(cluster, "v1/schedulers"));
}

#[test]
fn deleted_store_drains_at_the_move_rate_and_ends_as_a_tombstone() {
    let cluster = &mut Cluster::with(3, 4, |_| {});
    // A new leader of placement would begin to count afresh.
    cluster.lead(PLACEMENT_REGION, 1);
    post(cluster, "v1/stores/limit", &json!({ "rate": 4 }));
    assert_eq!(get(cluster, "v1/stores/limit?type=add-peer")["1"], json!({ "add-peer": 4 }));
    assert_eq!(status(cluster, "DELETE", "v1/store/3?force=true"), 400);
    assert_eq!(status(cluster, "POST", "v1/store/3/state?state=Tombstone"), 400);
    assert_eq!(status(cluster, "DELETE", "v1/store/9"), 404);
    cluster.start(4);
    cluster.pass(2);
    assert_eq!(status(cluster, "DELETE", "v1/store/3"), 200);
    cluster.pass(20);
    assert_eq!(cluster.running[&4].store.replicas().count(), 2);
    assert_eq!(get(cluster, "v1/regions/check/offline-peer"), get(cluster, "v1/regions/store/3"));
    assert_eq!(get(cluster, "v1/regions/store/3?type=all"), get(cluster, "v1/regions/store/3"));
    assert_eq!(status(cluster, "GET", "v1/regions/store/3?type=leader"), 400);
    assert_eq!(store_ids(cluster, "v1/stores?state=1"), json!([3]));
    assert_eq!(store_ids(cluster, "v1/stores?state=2"), json!([]));
    cluster.until("a tombstone", |it| !it.running[&2].agent.retired_stores().is_empty());
    cluster.kill(3);
    cluster.remove(3);
    assert_eq!(store_ids(cluster, "v1/stores/check?state=Tombstone"), json!([3]));
    assert_eq!(status(cluster, "DELETE", "v1/stores/remove-tombstone"), 200);
    assert_eq!(store_ids(cluster, "v1/stores?state=0&state=1&state=2"), json!([1, 2, 4]));
    assert_eq!(status(cluster, "POST", "v1/store/3/state?state=Up"), 410);
}

#[test]
fn eviction_is_bounded_needs_no_approval_and_outlasts_restarts() {
    let cluster = &mut Cluster::with(3, 5, |_| {});
    post(cluster, "v1/quorate/scheduler", &json!({ "mode": "ask" }));
    cluster.lead(PLACEMENT_REGION, 1);
    cluster.lead(RegionId(3), 1);
    let keys: Vec<_> = (0..80).map(|at| boundary(&format!("n{at}"))).collect();
    cluster.run(cluster.core(1).split(&keys)).unwrap();
    post(cluster, "v1/schedulers", &json!({ "name": "evict-leader-scheduler", "store_id": 1 }));
    let leaders = |it: &Cluster| it.running[&1].agent.led_regions().len();
    cluster.until("no leaders", |it| {
        let running =
            |id| it.core(id).plan_counts().remove(&quorate_tikv_placement::PlanState::Running);
        assert!((1..=3).all(|id| running(id) <= Some(64)));
        leaders(it) == 0
    });
    post(cluster, "v1/quorate/scheduler", &json!({ "mode": "auto" }));
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.start(id));
    cluster.pass(25);
    assert_eq!(get(cluster, "v1/quorate/stores/1/evict")["leaders"], 0);
    assert_eq!(status(cluster, "POST", "v1/leader/transfer/m1"), 400);
    assert_eq!(get(cluster, "v1/schedulers")[3], "evict-leader-scheduler");
    let listed = get(cluster, "v1/scheduler-config/evict-leader-scheduler/list");
    assert!(listed["store-id-ranges"].as_object().unwrap().keys().eq(["1"]));
    for expected in [200, 404] {
        assert_eq!(status(cluster, "DELETE", "v1/schedulers/evict-leader-scheduler-1"), expected);
    }
    cluster.until("leaders again", |it| leaders(it) > 0);
}

#[test]
fn eviction_waits_for_its_feature_level() {
    let cluster = &mut Cluster::at_level(4, 3, 6, |_| {});
    assert_eq!(status(cluster, "POST", "v1/quorate/stores/1/evict"), 503);
    assert_eq!(get(cluster, "v1/config/replicate")["max-replicas"], 3);
}

#[test]
fn snapshots_keep_to_their_rate() {
    let cluster = &mut started(7);
    cluster.lead(RegionId(3), 1);
    for at in 0..4 << 10 {
        let route = RegionRoute { region: RegionId(3), version: 1, term: None };
        cluster.running[&1].store.handle().write(route, &boundary(&format!("n{at}")), drop);
    }
    for (store, rate, seconds) in [(4, 1 << 20, 3..6), (5, 0, 0..2)] {
        cluster.start(store);
        post(
            cluster,
            "v1/quorate/settings",
            &json!({ "name": "tikv-snapshot-rate", "value": rate }),
        );
        cluster.pass(2);
        let began = cluster.now().as_secs();
        post(
            cluster,
            "v1/operators",
            &json!({ "name": "add-peer", "region_id": 3, "store_id": store }),
        );
        assert!(seconds.contains(&(cluster.now().as_secs() - began)), "{:?}", cluster.now());
    }
}

#[test]
fn operators_are_the_open_plans() {
    let cluster = &mut Cluster::with(3, 8, |_| {});
    post(cluster, "v1/quorate/scheduler", &json!({ "mode": "ask" }));
    post(cluster, "v1/config", &json!({ "max-replicas": 2 }));
    cluster.pass(3);
    let count = |it: &mut Cluster, path| get(it, path).as_array().unwrap().len();
    assert_eq!(count(cluster, "v1/operators?kind=waiting"), 3);
    assert_eq!(count(cluster, "v1/operators?kind=admin"), 0);
    assert_eq!(status(cluster, "DELETE", "v1/operators/2"), 200);
    let ended = get(cluster, "v1/operators/2").to_string();
    assert!(ended.contains("status: CANCEL, operator: ") && ended.contains("state:cancelled"));
    assert_eq!(count(cluster, "v1/operators"), 2);
    assert_eq!(status(cluster, "DELETE", "v1/operators"), 200);
    assert_eq!(count(cluster, "v1/operators"), 0);
}

#[test]
fn hot_regions_labels_and_leaders_are_found_by_store() {
    let cluster = &mut Cluster::with(3, 9, |config| {
        config.store.labels = vec![("zone".into(), format!("Z{}", config.store.id))];
    });
    cluster.lead(RegionId(3), 1);
    for _ in 0..5 {
        let route = RegionRoute { region: RegionId(3), version: 1, term: None };
        let writes = LoadRates { writes: 50, ..LoadRates::default() };
        let now = cluster.now();
        cluster.running[&1].agent.record_load(route, writes, now..now, || None);
        cluster.pass(1);
    }
    let hot = get(cluster, "v1/hotspot/regions/write?store_id=2");
    assert_eq!(hot["as_peer"]["2"]["statistics"][0]["region_id"], 3);
    assert_eq!(hot["as_peer"]["2"]["statistics"][0]["stores"], json!([1, 2, 3]));
    assert_eq!(hot["as_leader"], json!({}));
    assert_eq!(get(cluster, "v1/hotspot/regions/read")["as_leader"], json!({}));
    assert_eq!(get(cluster, "v1/hotspot/stores")["query-write-rate"]["1"], 50);

    assert_eq!(get(cluster, "v1/labels")[2], json!({ "key": "zone", "value": "Z3" }));
    assert_eq!(store_ids(cluster, "v1/labels/stores?name=zone&value=z2"), json!([2]));
    post(cluster, "v1/store/1/label", &json!({ "zone": "Z1" }));
    assert_eq!(http(cluster, "POST", "v1/store/1/label", &json!({ "zone": "Z2" })).0, 400);

    for (path, leader) in [("v1/leader/transfer/m3", 3), ("v1/leader/resign", 1)] {
        post(cluster, path, &Value::Null);
        assert_eq!(cluster.core(2).leader(), Some(StoreId(leader)));
    }
    assert_eq!(get(cluster, "v1/regions/check/down-peer")["count"], 0);
    cluster.kill(3);
    assert_eq!(get(cluster, "v1/regions/check/down-peer")["count"], 2);
}
