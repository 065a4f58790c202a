//! Rules for zones on every path, replicated settings, stepping clocks, and findings.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use quorate_duties::HealthReport;
use quorate_tikv_placement::{Operator, PlanCause, PlanChange, PlanState, ZoneRule};
use quorate_tikv_proto::LOGICAL_BITS;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::{RegionRoute, StoreEvent, StoreObserver};
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, boundary},
    service::{get, http},
};
use crate::{PdConfig, PdError, SettingName};

const LEFT: RegionId = RegionId(2);
const DAY_MS: i64 = 86_400_000;

/// The codes of a store's findings, and their texts.
pub(super) fn examine(cluster: &Cluster, id: u32) -> (Vec<String>, String) {
    let mut report = HealthReport::default();
    cluster.running[&id].agent.examine(&mut report);
    report.findings.into_iter().map(|it| (it.code, it.what)).unzip()
}

fn set(cluster: &mut Cluster, name: &str, value: u64) -> (u16, Value) {
    http(cluster, "POST", "v1/quorate/settings", &json!({ "name": name, "value": value }))
}

fn voters(cluster: &Cluster) -> Vec<u32> {
    cluster.table(1).unwrap()[0].region.voter_stores().iter().map(|store| store.0).collect()
}

/// Lets time pass, with every leader reporting that its regions have no locks.
fn collect(cluster: &mut Cluster, seconds: u64) -> u64 {
    for _ in 0..seconds {
        cluster.timestamp(1);
        for agent in cluster.running.values().map(|it| &it.agent) {
            for region in agent.led_regions() {
                agent.report_resolved(&region.descriptor, agent.announced_safe_point());
            }
        }
        cluster.pass(1);
    }
    cluster.running[&1].agent.announced_safe_point()
}

#[test]
fn neither_scatter_nor_an_older_plan_enters_a_forbidden_zone() {
    let mut cluster = Cluster::with(1, 1, |config| {
        let zone = if config.store.id.0 == 1 { "eu" } else { "us" };
        (config.schedules, config.store.labels) = (false, vec![("zone".into(), zone.into())]);
    });
    cluster.start(2);
    cluster.pass(2);
    let core = cluster.core(1);
    let draft =
        core.draft(LEFT, PlanCause::Count, vec![Operator::Place(LEFT, [StoreId(2)].into())]);
    let start = boundary("g");
    let end = boundary("k");
    let zones = vec!["eu".to_owned()];
    let rule = ZoneRule { start, end, permitted: zones.clone(), zones, leader: "eu".into() };
    cluster.run(core.rules(Some(vec![rule]))).unwrap();
    let id = cluster.run(core.change_plan(PlanChange::Add(Box::new(draft)))).unwrap().id;
    for _ in 0..3 {
        core.scatter(LEFT).unwrap();
        cluster.until("the end", |it| {
            assert_eq!(it.running[&2].store.replicas().count(), 0);
            core.operator_of(LEFT).is_none() && core.has_ended(id)
        });
    }
    let plan = cluster.run(core.plans()).unwrap().remove(0);
    assert!(plan.state != PlanState::Done && voters(&cluster) == [1], "{plan:?}");
}

/// One replica, with store 1 in the zone `us` and the others in `eu`.
fn zoned(config: &mut PdConfig) {
    let zone = if config.store.id.0 == 1 { "us" } else { "eu" };
    (config.replicas, config.store.labels) = (1, vec![("zone".into(), zone.into())]);
}

#[test]
fn raw_keys_that_no_allowed_boundary_keeps_apart_are_reported() {
    let mut cluster = Cluster::with(1, 1, zoned);
    cluster.start(2);
    cluster.pass(2);
    assert_eq!(set(&mut cluster, "tikv-raw-splits", 0).0, 200);
    let rule = |zone: &str| {
        let [start, end] = ["/", "0"].map(|last| boundary(&format!("customers/{zone}{last}")));
        let zones = vec![zone.to_owned()];
        ZoneRule { start, end, permitted: zones.clone(), zones, leader: zone.into() }
    };
    cluster.run(cluster.core(1).rules(Some(vec![rule("eu"), rule("us")]))).unwrap();
    cluster.pass(120);
    assert!(cluster.table(1).unwrap().iter().all(|it| it.region.start != "customers/eu/"));
    assert!(examine(&cluster, 1).0.contains(&"zone-rule-broken".into()));
}

#[test]
fn raw_keys_of_a_prefix_in_a_forbidden_zone_are_reported_and_moved() {
    let region_of = |cluster: &Cluster, key: &[u8]| {
        cluster.table(1).unwrap().into_iter().find(|it| it.region.contains(key)).unwrap().region
    };
    let place = |cluster: &mut Cluster, key: &[u8], store| {
        let operator = Operator::Place(region_of(cluster, key).id, [StoreId(store)].into());
        cluster.run(cluster.core(1).operate(operator))
    };
    // Only the raw keys of the prefix are on the wrong store, as an earlier release has left them.
    let ruled = |configure| {
        let mut cluster = Cluster::with(1, 1, configure);
        cluster.start(2);
        cluster.pass(2);
        let [start, end] = ["customers/eu/", "customers/eu0"].map(boundary);
        cluster.run(cluster.core(1).split(&[start.clone(), end.clone()])).unwrap();
        cluster.pass(2);
        place(&mut cluster, &start, 2).unwrap();
        let zones = vec!["eu".to_owned()];
        let rule = ZoneRule { start, end, permitted: zones.clone(), zones, leader: "eu".into() };
        cluster.run(cluster.core(1).rules(Some(vec![rule]))).unwrap();
        cluster.pass(65);
        cluster
    };
    let is_broken = |cluster: &Cluster| examine(cluster, 1).0.contains(&"zone-rule-broken".into());
    assert!(is_broken(&ruled(|config| {
        zoned(config);
        config.schedules = false;
    })));
    let mut cluster = ruled(zoned);
    let key = b"customers/eu/anna";
    cluster.until("the raw keys have moved", |it| {
        region_of(it, key).replicas().all(|replica| replica.store() == StoreId(2))
    });
    let region = region_of(&cluster, key);
    assert_eq!([&region.start, &region.end], ["customers/eu/", "customers/eu0"]);
    assert!(!is_broken(&cluster));
    let (groups, _) = cluster.running[&1].agent.copies_on(StoreId(2));
    assert_eq!(groups.iter().filter(|it| !it.forbidden.is_empty()).count(), 2);
    assert!(matches!(place(&mut cluster, key, 1), Err(PdError::Invalid(_))));
}

#[test]
fn damage_is_reported_and_the_last_whole_copy_stays() {
    let mut cluster = Cluster::new(3, 2);
    cluster.pass(2);
    for id in [2, 3] {
        cluster.running[&id].agent.observe(vec![StoreEvent::Damaged(LEFT, String::new())]);
    }
    cluster.until("the news", |it| examine(it, 1).1.contains("on store 2, region 2 on store 3"));
    assert_eq!(examine(&cluster, 1).0, ["replica-damaged"]);
    assert_eq!(cluster.running[&1].agent.region_census().degraded, 1);
    let away = Operator::Place(LEFT, [2, 3].map(StoreId).into());
    let refusal = cluster.run(cluster.core(1).operate(away)).unwrap_err().to_string();
    assert!(refusal.contains("no other intact replica"), "{refusal}");
    cluster.until("mended replicas", |it| examine(it, 1).0.is_empty());
    let index = quorate_raft::Index(9);
    let stores = [1, 2].map(StoreId);
    cluster.running[&1].agent.observe(vec![StoreEvent::Diverged { region: LEFT, index, stores }]);
    assert_eq!(examine(&cluster, 1).0, ["replicas-differ"]);
    cluster
        .run(cluster.core(1).operate_as(Operator::Place(LEFT, [1, 3].map(StoreId).into()), true))
        .unwrap();
    cluster.until("the replica's end", |it| examine(it, 1).0 == ["region-short-of-replicas"]);
}

/// Store 3 has joined, with flags that would drop replicas and old versions.
fn careless_third(config: &mut PdConfig) {
    config.gc_life_time = Duration::from_hours(24);
    if config.store.id.0 == 3 {
        (config.is_member, config.replicas) = (false, 1);
        config.gc_life_time = Duration::from_secs(1);
        config.given_flags = [SettingName::Replicas, SettingName::GcLifeTime].into();
    }
}

#[test]
fn joined_leader_goes_by_the_settings_of_the_members() {
    for level in [4, 5] {
        let mut cluster = Cluster::at_level(level, 2, 3, careless_third);
        let before = cluster.timestamp(1);
        cluster.start(3);
        cluster.pass(5);
        cluster.lead(PLACEMENT_REGION, 3);
        assert!(collect(&mut cluster, 8) < before);
        assert_eq!(voters(&cluster), [1, 2, 3]);
        let settings = cluster.running[&3].agent.cluster_settings();
        let flags =
            settings.iter().filter_map(|it| Some(format!("{} {}", it.flag.as_ref()?, it.value)));
        assert_eq!(
            flags.collect::<Vec<_>>().join(", "),
            if level == 5 { "1 3, 1s 24h" } else { "" }
        );
        assert_eq!(set(&mut cluster, "tikv-replicas", 3).0, if level == 5 { 200 } else { 503 });
    }
}

#[test]
fn changed_settings_take_effect_and_outlast_flags() {
    let mut cluster = Cluster::with(3, 4, |_| {});
    cluster.lead(RegionId(3), 1);
    for at in 0..100 {
        let route = RegionRoute { region: RegionId(3), version: 1, term: None };
        cluster.running[&1].store.handle().write(route, &boundary(&format!("n{at:03}")), drop);
    }
    cluster.pass(2);
    for (name, value) in [("tikv-replicas", 0), ("tikv-replicas", 8), ("tikv-capacity", 1)] {
        assert_eq!(set(&mut cluster, name, value).0, 400);
    }
    assert_eq!(set(&mut cluster, "tikv-region-split-size", 64 << 10).0, 200);
    cluster.until("a split", |it| it.table(1).is_some_and(|table| table.len() > 2));
    assert_eq!(set(&mut cluster, "tikv-replicas", 2).0, 200);
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.start(id));
    cluster.until("two replicas", |it| it.table(1).is_some() && voters(it).len() == 2);
    assert_eq!(get(&mut cluster, "v1/quorate/settings")["settings"][0]["text"], "2");
}

#[test]
fn step_of_a_clock_moves_no_timestamp_and_is_reported() {
    for (count, restarts) in [(1, false), (3, false), (3, true)] {
        let mut cluster = Cluster::new(count, 5);
        cluster.pass(2);
        let before = cluster.timestamp(1);
        cluster.running[&1].ports.skew_ms.store(DAY_MS, Relaxed);
        if restarts {
            cluster.kill(1);
            cluster.start_skewed(1, DAY_MS);
        }
        cluster.pass(2);
        cluster.lead(PLACEMENT_REGION, 1);
        assert!((cluster.timestamp(1) - before) >> LOGICAL_BITS < 20_000);
        let (codes, text) = examine(&cluster, count);
        assert!(codes == ["clock-skew"] && text.contains("store 1 is 24h ahead"), "{text}");
    }
}

#[test]
fn start_with_a_wrong_clock_keeps_young_versions_and_claims() {
    let mut cluster = Cluster::with(1, 6, |config| config.gc_life_time = Duration::from_secs(10));
    collect(&mut cluster, 3);
    let young = cluster.timestamp(1);
    let held = cluster.timestamp(1);
    cluster.run(cluster.core(1).hold_safe_point("job".into(), held, 600)).unwrap();
    cluster.kill(1);
    cluster.start_skewed(1, DAY_MS);
    assert!(collect(&mut cluster, 7) < young);
    assert_eq!(cluster.running[&1].agent.ttl_purge_ms(), 0);
    assert_eq!(collect(&mut cluster, 20), held);
}

#[test]
fn timestamps_skip_to_those_of_a_backup() {
    let mut cluster = Cluster::new(3, 7);
    cluster.lead(PLACEMENT_REGION, 1);
    let floor = cluster.timestamp(2) + ((2 * DAY_MS.unsigned_abs()) << LOGICAL_BITS);
    for (tso, is_forced, status) in [(floor, false, 400), (u64::MAX, true, 400), (floor, true, 200)]
    {
        let body = json!({ "tso": tso.to_string(), "force-use-larger": is_forced });
        assert_eq!(http(&mut cluster, "POST", "v1/admin/reset-ts", &body).0, status);
        assert_eq!(cluster.timestamp(3) > floor, status == 200);
    }
    cluster.pass(8);
    assert!(cluster.timestamp(3) > floor + (6_000 << LOGICAL_BITS));
}

#[test]
fn held_safe_point_is_reported_and_released() {
    let mut cluster = Cluster::with(3, 8, |config| config.gc_life_time = Duration::from_secs(1));
    let point = cluster.timestamp(1);
    cluster.run(cluster.core(1).hold_safe_point("old job".into(), point, 3_600)).unwrap();
    assert_eq!(examine(&cluster, 2).1, "");
    assert_eq!(collect(&mut cluster, 8), point);
    let (codes, text) = examine(&cluster, 2);
    assert!(codes == ["safe-point-held"] && text.contains("old job"), "{text}");
    let listed = get(&mut cluster, "v1/gc/safepoint");
    assert_eq!(listed["service_gc_safe_points"][0]["service_id"], "old job");
    for status in [200, 400] {
        assert_eq!(
            http(&mut cluster, "DELETE", "v1/gc/safepoint/old%20job", &Value::Null).0,
            status
        );
    }
    assert!(collect(&mut cluster, 3) > point);
    assert_eq!(examine(&cluster, 2).1, "");
}

#[test]
fn findings_follow_the_loss_of_stores_but_not_splits_and_moves() {
    let mut cluster = Cluster::with(1, 9, |_| {});
    cluster.start(2);
    cluster.start(3);
    cluster.until("lone copies", |it| examine(it, 1).0 == ["region-short-of-replicas"]);
    cluster.pass(15);
    cluster.run(cluster.core(1).split(&["a", "b", "c"].map(boundary))).unwrap();
    let end = cluster.now() + Duration::from_secs(15);
    cluster.until("rest", |it| {
        (1..=3).for_each(|id| assert_eq!(examine(it, id).1, ""));
        it.now() > end
    });
    cluster.kill(3);
    cluster.pass(6);
    assert_eq!(examine(&cluster, 1).0, ["store-down", "region-at-risk"]);
    cluster.kill(2);
    cluster.pass(15);
    assert_eq!(examine(&cluster, 1).0, ["store-down", "placement-no-leader", "region-no-majority"]);
    cluster.start(2);
    cluster.start(3);
    cluster.until("health", |it| examine(it, 1).0.is_empty());
}

#[test]
fn lack_of_stores_is_noted_unless_there_was_only_ever_one() {
    let mut cluster = Cluster::with(1, 11, |config| config.schedules = false);
    let is_noted = |cluster: &mut Cluster| {
        cluster.pass(65);
        examine(cluster, 1).0.contains(&"too-few-stores".to_owned())
    };
    assert!(!is_noted(&mut cluster));
    cluster.start(2);
    assert!(is_noted(&mut cluster));
    assert_eq!(set(&mut cluster, "tikv-replicas", 2).0, 200);
    assert!(!is_noted(&mut cluster));
    cluster.kill(2);
    cluster.remove(2);
    assert!(is_noted(&mut cluster));
}

#[test]
fn shared_address_missing_replicas_and_stuck_work_are_reported() {
    let mut cluster = Cluster::with(1, 10, |config| {
        (config.schedules, config.store.client_urls) = (false, vec!["http://balancer:1".into()]);
    });
    cluster.timestamp(1);
    (2..=4).for_each(|id| cluster.start(id));
    cluster.pass(2);
    let (codes, text) = examine(&cluster, 1);
    assert_eq!(codes, ["stores-share-address", "region-short-of-replicas"]);
    assert!(text.starts_with("Stores 1, 2, 3, 4 all advertise http://balancer:1."), "{text}");
    assert_eq!(http(&mut cluster, "POST", "v1/quorate/stores/1/drain", &Value::Null).0, 200);
    assert_eq!(set(&mut cluster, "tikv-replicas", 4).0, 200);
    cluster.pass_with_leap(370);
    let expected =
        ["stores-share-address", "drain-stuck", "gc-stalled", "region-short-of-replicas"];
    assert_eq!(examine(&cluster, 1).0, expected);
}

#[test]
fn eviction_is_reported_once_it_lasts() {
    let mut cluster = Cluster::with(3, 11, |_| {});
    cluster.lead(PLACEMENT_REGION, 1);
    for (verb, seconds, is_reported) in
        [("evict", 10, false), ("evict", 600, true), ("unevict", 2, false), ("evict", 2, false)]
    {
        let path = format!("v1/quorate/stores/3/{verb}");
        assert_eq!(http(&mut cluster, "POST", &path, &Value::Null).0, 200);
        cluster.pass_with_leap(seconds);
        let (codes, text) = examine(&cluster, 1);
        assert_eq!(codes.iter().any(|code| code == "store-evicted"), is_reported, "{text}");
    }
}

#[test]
fn client_that_takes_over_the_safe_point_is_reported() {
    let mut cluster = Cluster::new(1, 1);
    let now = cluster.timestamp(1);
    assert_eq!(examine(&cluster, 1).1, "");
    cluster.run(cluster.core(1).hold_safe_point("gc_worker".into(), now, u64::MAX)).unwrap();
    let (codes, text) = examine(&cluster, 1);
    assert!(codes == ["setting-overridden"] && text.contains("tikv-gc-life-time"), "{text}");
    let gc = cluster.run(cluster.core(1).resume_collection()).unwrap();
    assert!(!gc.is_managed && gc.services.is_empty());
    cluster.until("the finding's end", |it| examine(it, 1).1.is_empty());

    let mut earlier = Cluster::at_level(6, 1, 1, |_| {});
    let refusal = earlier.run(earlier.core(1).resume_collection()).unwrap_err();
    assert!(refusal.to_string().contains("feature level 7"));
}

#[test]
fn lone_store_is_reported_only_among_several_members() {
    let mut cluster = Cluster::new(1, 1);
    let agent = std::sync::Arc::clone(&cluster.running[&1].agent);
    assert!(agent.lone_store_among(3).is_none(), "the other stores may be starting");
    cluster.pass(10);
    assert!(agent.lone_store_among(1).is_none());
    assert!(agent.lone_store_among(3).unwrap().what.contains("only one store"));
}

#[test]
fn reading_the_safe_point_does_not_take_it_over() {
    let mut cluster = Cluster::new(1, 1);
    let read = cluster.run(cluster.core(1).announce(0)).unwrap();
    let released = cluster.run(cluster.core(1).hold_safe_point("gc_worker".into(), 0, 0)).unwrap();
    assert!(!read.is_managed && !released.is_managed);
}

#[test]
fn clients_leave_room_for_the_safe_points_of_backups() {
    let mut cluster = Cluster::new(1, 1);
    let now = cluster.timestamp(1);
    let mut hold = |service: &str, ttl_s| {
        cluster.run(cluster.core(1).hold_safe_point(service.to_owned().into(), now, ttl_s)).is_ok()
    };
    assert_eq!((0..970).filter(|run| hold(&format!("job-{run}"), 3_600)).count(), 960);
    assert!(hold("job-0", 7_200) && hold("absent", 0) && hold("quorate-backup-1", 600));
    assert!(hold("job-0", 0) && hold("job-1", 0) && hold("new", 600));
}

#[test]
fn two_stores_survive_no_loss() {
    let mut cluster = Cluster::new(2, 1);
    cluster.pass(10);
    let (codes, text) = examine(&cluster, 1);
    assert!(codes == ["no-redundancy"] && text.contains("only two stores"), "{text}");
    cluster.start(3);
    cluster.until("the finding's end", |it| !examine(it, 1).1.contains("only two stores"));
}

#[test]
fn replicas_that_survive_no_loss_are_reported() {
    let mut cluster = Cluster::with(3, 1, |config| config.replicas = 2);
    cluster.pass(2);
    let (codes, text) = examine(&cluster, 2);
    assert!(codes == ["no-redundancy"] && text.contains("tikv-replicas is 2"), "{text}");
    assert_eq!(set(&mut cluster, "tikv-replicas", 3).0, 200);
    cluster.until("the finding's end", |it| examine(it, 2).0.is_empty());
}

#[test]
fn majority_in_one_zone_and_replica_in_a_forbidden_one_are_reported() {
    let mut cluster = Cluster::with(3, 1, |config| {
        let zone = ["eu", "eu", "us", "asia"][config.store.id.0 as usize - 1];
        config.store.labels = vec![("zone".into(), zone.into())];
        config.schedules = false;
    });
    cluster.pass(65);
    assert_eq!(examine(&cluster, 1).1, "", "one of two zones must have the majority");
    cluster.start(4);
    let zones = vec!["eu".to_owned()];
    let [start, end] = ["g", "k"].map(boundary);
    let rule = ZoneRule { start, end, permitted: zones.clone(), zones, leader: "eu".into() };
    cluster.run(cluster.core(1).rules(Some(vec![rule]))).unwrap();
    cluster.pass(65);
    let (codes, text) = examine(&cluster, 1);
    assert_eq!(codes, ["zone-rule-broken", "no-redundancy"]);
    assert!(
        text.contains("forbidden zone: 2.") && text.contains("their majority: 1, 3."),
        "{text}"
    );
}
