//! PD's calls and routes, as a client sees them on a store that does not lead.

use std::fmt::Write;

use futures_util::{StreamExt, stream};
use http::Request;
use http_body_util::Full;
use quorate_rpc::{Code, ReplyBody, RequestBody};
use quorate_tikv_proto::{keyspacepb, pdpb};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId};
use serde_json::{Value, json};

use super::cluster::{CLUSTER_ID, Cluster, boundary};
use crate::service::{bounds::ClientView, cluster as calls, http::serve, keyspaces, regions, tso};

/// Three stores, led by store 1. The tests ask store 2.
pub(super) fn started(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(3, seed);
    cluster.lead(PLACEMENT_REGION, 1);
    cluster.pass(1);
    cluster
}

pub(super) fn http(cluster: &mut Cluster, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = RequestBody::new(Full::new(bytes::Bytes::from(body.to_string())));
    let request = Request::builder().method(method).uri(format!("/pd/api/{path}")).body(body);
    let response = cluster.run(serve(&cluster.core(2), request.unwrap()));
    let ReplyBody::Plain(text) = response.body() else { panic!("no body") };
    (response.status().as_u16(), serde_json::from_slice(text).unwrap())
}

#[track_caller]
pub(super) fn get(cluster: &mut Cluster, path: &str) -> Value {
    let (status, value) = http(cluster, "GET", path, &Value::Null);
    assert_eq!(status, 200, "{value}");
    value
}

#[track_caller]
fn operate(cluster: &mut Cluster, operator: &Value) {
    let answer = http(cluster, "POST", "v1/operators", operator);
    assert_eq!(answer, (200, json!("The operator is done.")));
}

fn hex(key: &str) -> String {
    boundary(key).iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02X}").unwrap();
        text
    })
}

#[test]
fn members_have_a_leader_or_an_error() {
    let mut cluster = started(1);
    let core = cluster.core(2);
    let members = || calls::get_members(&core, pdpb::GetMembersRequest::default());
    let reply = cluster.run(members()).unwrap();
    assert_eq!(reply.header, Some(pdpb::ResponseHeader { cluster_id: CLUSTER_ID, error: None }));
    assert_eq!((reply.members.len(), reply.leader.as_ref()), (3, reply.members.first()));
    assert_eq!(reply.leader.unwrap().client_urls, ["http://127.0.0.1:2379"]);
    cluster.lead(RegionId(2), 3);
    cluster.pass(1);
    cluster.kill(1);
    cluster.kill(3);
    let reply = cluster.run(members()).unwrap();
    assert!(reply.leader.is_none() && reply.header.unwrap().error.is_some());
    let refusal = cluster
        .run(regions::get_region(&core, &ClientView::default(), pdpb::GetRegionRequest::default()))
        .unwrap_err();
    assert!(refusal.code() == Code::Unavailable && refusal.message().starts_with("not leader"));
}

#[test]
fn members_name_no_leader_that_died_just_before_the_call() {
    let mut cluster = started(1);
    let core = cluster.core(2);
    let mut members = std::pin::pin!(calls::get_members(&core, pdpb::GetMembersRequest::default()));
    assert!(super::cluster::poll(members.as_mut()).is_none());
    cluster.kill(1);
    let reply = cluster.run(members).unwrap();
    assert!(reply.leader.is_some() && reply.leader.as_ref() != reply.members.first());
}

#[test]
fn stores_have_tikvs_version_and_a_foreign_cluster_is_refused() {
    let mut cluster = started(2);
    let core = cluster.core(2);
    let mut ask = |cluster_id, store_id| {
        let header = Some(pdpb::RequestHeader { cluster_id, sender_id: 0 });
        cluster.run(calls::get_store(&core, pdpb::GetStoreRequest { header, store_id }))
    };
    let store = ask(CLUSTER_ID, 3).unwrap().store.unwrap();
    assert_eq!((&*store.address, &*store.version), ("127.0.0.3:2379", "8.5.0"));
    assert_eq!(store.labels[0].value, "0.1.0");
    let error = ask(0, 1 << 32 | 1).unwrap().header.unwrap().error.unwrap();
    assert_eq!(error.message, "invalid store ID 4294967297, not found");
    assert_eq!(ask(5, 3).unwrap_err().code(), Code::FailedPrecondition);
}

#[test]
fn tso_counts_are_exact_and_bounded() {
    let mut cluster = started(3);
    let counts = [[1, 131_072, 5, 131_070].as_slice(), &[2; 300]].concat();
    let request = |count: u32| Ok(pdpb::TsoRequest { count, ..Default::default() });
    for bad in [0, 131_073] {
        let requests = stream::iter(counts.clone().into_iter().chain([bad]).map(request));
        let mut replies: Vec<_> = cluster.run(tso::stream(cluster.core(2), requests).collect());
        assert_eq!(replies.pop().unwrap().unwrap_err().code(), Code::InvalidArgument);
        assert_eq!(replies.len(), counts.len());
        let mut last = (0, 0);
        for (reply, count) in replies.into_iter().map(Result::unwrap).zip(&counts) {
            let pdpb::Timestamp { physical, logical, .. } = reply.timestamp.unwrap();
            let first = logical - i64::from(*count) + 1;
            assert!(reply.count == *count && first >= 0 && (physical, first) > last);
            last = (physical, logical);
        }
    }
}

#[test]
fn scans_list_each_region_once_and_hide_the_placement_region() {
    let mut cluster = started(4);
    let core = cluster.core(2);
    let mut split = |split_keys| {
        let request = pdpb::SplitRegionsRequest { split_keys, ..Default::default() };
        cluster.run(regions::split_regions(&core, request))
    };
    let ids = split(["t", "c", "f"].map(boundary).into()).unwrap().regions_id;
    for bad in [vec!["".into()], vec![], vec![boundary("z"); 16_385]] {
        assert_eq!(split(bad).unwrap_err().code(), Code::InvalidArgument);
    }
    let mut scan = |ranges: &[(&'static str, &'static str)], limit| {
        let range = |&(start, end): &(&'static str, &'static str)| pdpb::KeyRange {
            start_key: start.into(),
            end_key: end.into(),
        };
        let ranges = ranges.iter().map(range).collect();
        let request = pdpb::BatchScanRegionsRequest { ranges, limit, ..Default::default() };
        let reply = cluster
            .run(regions::batch_scan_regions(&core, &ClientView::default(), request))
            .ok()?;
        assert!(reply.regions.iter().all(|region| region.leader.is_some()));
        Some(reply.regions.into_iter().map(|it| it.region.unwrap().id).collect::<Vec<_>>())
    };
    assert_eq!(scan(&[("d", "e"), ("e", "g"), ("u", "v"), ("w", "")], 0), Some(ids.clone()));
    assert_eq!(scan(&[("d", "g"), ("u", "")], 1).unwrap(), ids[..1]);
    assert_eq!(scan(&[("d", ""), ("u", "")], 0), None);
    let mut before = |key: &'static str| {
        let request = pdpb::GetRegionRequest { header: None, region_key: key.into() };
        cluster
            .run(regions::get_prev_region(&core, &ClientView::default(), request))
            .unwrap()
            .region
            .map(|it| it.id)
    };
    assert_eq!((before("g"), before("a")), (Some(ids[0]), None));
    for region_id in [1, 999] {
        let request = pdpb::GetRegionByIdRequest { header: None, region_id };
        assert_eq!(
            cluster
                .run(regions::get_region_by_id(&core, &ClientView::default(), request))
                .unwrap()
                .region,
            None
        );
    }
}

#[test]
fn scatter_spreads_leaders_and_shows_as_an_operator() {
    let mut cluster = started(5);
    let core = cluster.core(2);
    let split_keys = ["n", "o", "p"].map(boundary).into();
    let request = pdpb::SplitAndScatterRegionsRequest { split_keys, ..Default::default() };
    let reply = cluster.run(regions::split_and_scatter_regions(&core, request)).unwrap();
    assert_eq!(reply.scatter_finished_percentage, 100);
    let is_running = |id: &u64| core.operator_of(RegionId(*id)).is_some();
    assert!(reply.regions_id.iter().any(is_running));
    cluster.until("the end", |_| !reply.regions_id.iter().any(is_running));
    let table = cluster.table(2).unwrap();
    assert!(table[2..].iter().map(|it| it.leader.unwrap().store().0).eq([2, 3, 1]));
}

#[test]
fn client_safe_point_is_bounded_by_services_and_the_present() {
    let mut cluster = started(6);
    let core = cluster.core(2);
    let now = cluster.timestamp(2);
    let service_id = "backup".into();
    let safe_point = now - 5;
    let request =
        pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl: 60, safe_point };
    let reply = cluster.run(calls::update_service_gc_safe_point(&core, request)).unwrap();
    assert_eq!((reply.min_safe_point, reply.ttl), (now - 5, 60));
    let mut update = |safe_point| {
        let request = pdpb::UpdateGcSafePointRequest { header: None, safe_point };
        cluster.run(calls::update_gc_safe_point(&core, request))
    };
    assert_eq!(update(now).unwrap().new_safe_point, now - 5);
    assert_eq!(update(u64::MAX).unwrap_err().code(), Code::InvalidArgument);
}

#[test]
fn keyspace_is_made_over_http_and_loaded_over_grpc() {
    let mut cluster = started(7);
    let (status, made) = http(&mut cluster, "POST", "v2/keyspaces", &json!({ "name": "app" }));
    assert_eq!((status, &made["id"], &made["state"]), (200, &json!(1), &json!("ENABLED")));
    assert_eq!(get(&mut cluster, "v1/regions")["count"], 6);
    assert_eq!(get(&mut cluster, "v2/keyspaces/id/1"), made);
    assert_eq!(get(&mut cluster, "v2/keyspaces?limit=1")["next_page_token"], "1");
    let state = json!({ "state": "disabled" });
    assert_eq!(http(&mut cluster, "PUT", "v2/keyspaces/app/state", &state).1["state"], "DISABLED");
    let core = cluster.core(3);
    for (name, id) in [("DEFAULT", Some(0)), ("app", Some(1)), ("other", None)] {
        let request = keyspacepb::LoadKeyspaceRequest { header: None, name: name.into() };
        let reply = cluster.run(keyspaces::load_keyspace(&core, request)).unwrap();
        assert_eq!(reply.keyspace.map(|keyspace| keyspace.id), id);
        assert_eq!(reply.header.unwrap().error.is_some(), id.is_none());
    }
}

#[test]
fn operators_answer_when_they_are_done() {
    let cluster = &mut started(8);
    cluster.start(4);
    cluster.pass(1);
    operate(cluster, &json!({ "name": "split-region", "region_id": 3, "keys": [hex("p")] }));
    let left = get(cluster, "v1/region/key/n%00");
    assert_eq!((&left["start_key"], &left["end_key"]), (&json!(hex("m")), &json!(hex("p"))));
    let steps = [
        (json!({ "name": "add-peer", "store_id": 4 }), vec![1, 2, 3, 4]),
        (json!({ "name": "transfer-leader", "to_store_id": 4 }), vec![1, 2, 3, 4]),
        (json!({ "name": "remove-peer", "store_id": 4 }), vec![1, 2, 3]),
        (json!({ "name": "transfer-peer", "from_store_id": 1, "to_store_id": 4 }), vec![2, 3, 4]),
        (json!({ "name": "transfer-region", "to_store_ids": [4, 1, 2] }), vec![1, 2, 4]),
    ];
    for (mut operator, stores) in steps {
        operator["region_id"] = 3.into();
        operate(cluster, &operator);
        let region = get(cluster, "v1/region/id/3");
        let peers = region["peers"].as_array().unwrap().iter();
        let mut found: Vec<_> = peers.map(|peer| peer["store_id"].as_u64().unwrap()).collect();
        found.sort_unstable();
        assert_eq!(found, stores, "{operator}");
        assert!(operator["name"] != "transfer-leader" || region["leader"]["store_id"] == 4);
    }
    let source = &left["id"];
    operate(
        cluster,
        &json!({ "name": "merge-region", "source_region_id": source, "target_region_id": 3 }),
    );
    assert_eq!(get(cluster, "v1/region/key/6e?format=hex")["id"], 3);
    assert_eq!(get(cluster, "v1/stores")["stores"][3]["status"]["region_count"], 1);
    assert_eq!(get(cluster, "v1/leader")["name"], "m1");
    cluster.kill(4);
    assert_eq!(get(cluster, "v1/store/4")["store"]["state_name"], "Disconnected");
    assert_eq!(get(cluster, "v1/health")[3]["health"], false);
}

#[test]
fn web_page_changes_nothing() {
    let cluster = &mut started(10);
    for (method, status) in [("GET", 200), ("POST", 403)] {
        let body = RequestBody::new(Full::new(bytes::Bytes::from(r#"{"mode":"paused"}"#)));
        let request = Request::builder().method(method).uri("/pd/api/v1/quorate/scheduler");
        let request = request.header("origin", "http://page.test").body(body).unwrap();
        assert_eq!(cluster.run(serve(&cluster.core(2), request)).status(), status);
    }
    assert_eq!(get(cluster, "v1/quorate/scheduler")["mode"], "auto");
}

#[test]
fn bad_http_requests_name_their_cause() {
    let cluster = &mut started(9);
    cluster.start(4);
    cluster.kill(4);
    operate(cluster, &json!({ "name": "split-region", "keys": [hex("x\0\0\0")] }));
    let fixed = get(cluster, "v1/region/key/n")["id"].clone();
    let merge = |source: Value| json!({ "name": "merge-region", "source_region_id": source, "target_region_id": 3 });
    let cases = [
        (json!({ "name": "defragment" }), "unknown variant `defragment`"),
        (json!({ "name": "add-peer", "region_id": 2 }), "missing field `store_id`"),
        (json!({ "name": "add-peer", "region_id": 99, "store_id": 1 }), "region 99 not found"),
        (json!({ "name": "add-peer", "region_id": 2, "store_id": 1 }), "already has a peer"),
        (json!({ "name": "add-peer", "region_id": 2, "store_id": 9 }), "store 9 not found"),
        (json!({ "name": "add-peer", "region_id": 2, "store_id": 4 }), "store 4 is down"),
        (json!({ "name": "transfer-region", "region_id": 2, "to_store_ids": [] }), "one peer"),
        (json!({ "name": "transfer-leader", "region_id": 2, "to_store_id": 4 }), "has no voter"),
        (json!({ "name": "split-region", "keys": ["6"] }), "not hexadecimal"),
        (json!({ "name": "split-region", "keys": ["6100000000000000F801"] }), "its versions"),
        (json!({ "name": "split-region", "region_id": 2, "keys": [hex("z")] }), "outside region"),
        (json!({ "name": "a".repeat(1 << 20) }), "up to 1048576 bytes"),
        (merge(2.into()), "not adjacent"),
        (merge(fixed), "clients rely on"),
    ];
    for (operator, cause) in cases {
        let (status, why) = http(cluster, "POST", "v1/operators", &operator);
        assert!(status == 400 && why.as_str().unwrap().contains(cause), "{cause}: {status} {why}");
    }
    for (path, status) in [("v1/region/id/x", 400), ("v1/region/key/%4", 400), ("v1/plugin", 404)] {
        assert_eq!(http(cluster, "GET", path, &Value::Null).0, status);
    }
}
