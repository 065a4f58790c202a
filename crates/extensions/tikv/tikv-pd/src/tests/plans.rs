//! Stored plans on real stores: crashes at every step, cancelling, draining and load.

use std::{collections::BTreeSet, time::Duration};

use quorate_test_support::cases;
use quorate_tikv_placement::{
    LoadRates, Operator, PlanCause, PlanChange, PlanState, RegionPlan, SchedulerChange,
    SchedulerMode,
};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::RegionRoute;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, boundary, poll},
    service::{get, http},
};

const LEFT: RegionId = RegionId(2);
const RIGHT: RegionId = RegionId(3);

fn stores(ids: [u32; 3]) -> BTreeSet<StoreId> {
    ids.map(StoreId).into()
}

/// Each region's stores, and whether all its replicas are voters.
type Layout = Vec<(BTreeSet<StoreId>, bool)>;

fn layout(cluster: &Cluster, at: u32) -> Option<Layout> {
    let shape = |it: crate::agent::Route| (it.region.voter_stores(), it.region.has_only_voters());
    Some(cluster.table(at)?.into_iter().map(shape).collect())
}

/// Placement is led by store 1, and the left region, which has data, by store 2. Store 4 has no
/// replica, unless the right region is `apart`.
fn four_stores(seed: u64, apart: bool) -> Cluster {
    let mut cluster = Cluster::new(3, seed);
    cluster.start(4);
    cluster.until("a table", |it| it.table(4).is_some() && it.core(1).stores().len() == 4);
    cluster.lead(PLACEMENT_REGION, 1);
    if apart {
        cluster.run(cluster.core(1).operate(Operator::Place(RIGHT, stores([2, 3, 4])))).unwrap();
    }
    cluster.lead(LEFT, 2);
    for key in ["a", "k"] {
        let route = RegionRoute { region: LEFT, version: 1, term: None };
        cluster.running[&2].store.handle().write(route, &boundary(key), drop);
    }
    cluster
}

#[track_caller]
fn ended(cluster: &mut Cluster, at: u32, id: u64) -> RegionPlan {
    let deadline = cluster.now() + Duration::from_mins(1);
    loop {
        let plans = cluster.run(cluster.core(at).plans()).unwrap_or_default();
        let plan = plans.into_iter().find(|plan| plan.id == id);
        assert!(cluster.now() < deadline, "{plan:?} does not end");
        if let Some(plan) = plan.filter(|plan| !plan.state.is_open()) {
            return plan;
        }
        (0..40).for_each(|_| cluster.step());
    }
}

/// An event that interrupts a plan.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Blow {
    /// The store is killed, and stays down until the plan has ended or for 8 s.
    Kill(u32),
    Restart(u32),
    /// The plan is cancelled, and placement's leader is killed when that is stored.
    Cancel,
}

/// Strikes after each change of the plan's position or of a region. Returns the states in
/// which the plan has ended.
fn strike_at_every_step(
    steps: fn(&Cluster) -> Vec<Operator>,
    new: &[[u32; 3]],
) -> BTreeSet<PlanState> {
    let new: Layout = new.iter().map(|it| (stores(*it), true)).collect();
    let mut states = BTreeSet::new();
    let blows = [
        Blow::Kill(1),
        Blow::Kill(2),
        Blow::Kill(4),
        Blow::Restart(1),
        Blow::Restart(4),
        Blow::Cancel,
    ];
    for (blow, seed) in blows.into_iter().zip(0..).skip(cases(4, 0)) {
        for moment in 0.. {
            let mut cluster = four_stores(100 * seed + moment, new.len() == 1);
            let old = layout(&cluster, 1).unwrap();
            let core = cluster.core(1);
            let add = PlanChange::Add(Box::new(core.draft(LEFT, PlanCause::Load, steps(&cluster))));
            let id = cluster.run(core.change_plan(add)).unwrap().id;
            let sight =
                |it: &Cluster| (core.position_of(id), layout(it, 2), core.leader_store(LEFT));
            cluster.until("the plan", |_| core.position_of(id).is_some());
            for _ in 0..moment {
                let before = sight(&cluster);
                cluster.until("a step", |it| before.0.is_none() || sight(it) != before);
            }
            if core.position_of(id).is_none() {
                assert!(moment >= 2, "the plan had no steps to interrupt");
                break;
            }
            let victim = match blow {
                Blow::Kill(store) | Blow::Restart(store) => store,
                Blow::Cancel => {
                    drop(cluster.run(core.change_plan(PlanChange::Cancel(id))));
                    1
                }
            };
            drop(core);
            cluster.kill(victim);
            if blow == Blow::Kill(victim) {
                let back_at = cluster.now() + Duration::from_secs(8);
                cluster.until("an end", |it| {
                    it.now() >= back_at || it.running.keys().any(|at| it.core(*at).has_ended(id))
                });
            }
            cluster.start(victim);
            let plan = ended(&mut cluster, 3, id);
            let case = format!("{blow:?} at {moment}: {plan:?}");
            let is_whole = |it: &Cluster, wanted: &Layout| {
                let held: usize = it.running.values().map(|it| it.store.replicas().count()).sum();
                (1..=4).all(|at| layout(it, at).as_ref() == Some(wanted))
                    && held == 3 * wanted.len() + 3
            };
            cluster.until(&case, |it| match plan.state {
                PlanState::Done => is_whole(it, &new),
                PlanState::RolledBack => is_whole(it, &old),
                // The rollback needed the dead store.
                PlanState::Failed => plan.note.contains("stays on") && is_whole(it, &new),
                state @ (PlanState::Proposed
                | PlanState::Running
                | PlanState::RollingBack
                | PlanState::Cancelled) => panic!("{state:?}"),
            });
            assert!(cluster.has_key("a") && cluster.has_key("k"), "{case}");
            states.insert(plan.state);
        }
    }
    states
}

#[test]
fn crash_at_every_step_of_a_move_leaves_the_old_or_the_new_placement() {
    let steps = |_: &Cluster| {
        vec![Operator::Place(LEFT, stores([2, 3, 4])), Operator::Lead(LEFT, StoreId(4))]
    };
    let states = strike_at_every_step(steps, &[[2, 3, 4], [1, 2, 3]]);
    assert!(states.is_superset(&[PlanState::Done, PlanState::RolledBack].into()));
}

#[test]
fn crash_at_every_step_of_a_drain_leaves_the_old_or_the_new_placement() {
    let steps = |_: &Cluster| {
        vec![Operator::Lead(LEFT, StoreId(3)), Operator::Place(LEFT, stores([1, 3, 4]))]
    };
    let states = strike_at_every_step(steps, &[[1, 3, 4], [1, 2, 3]]);
    assert!(states.is_superset(&[PlanState::Done, PlanState::RolledBack].into()));
}

#[test]
fn crash_at_every_step_of_a_merge_leaves_the_old_or_the_new_placement() {
    let steps = |it: &Cluster| vec![Operator::merge(&it.table(1).unwrap()[0].region, RIGHT)];
    let states = strike_at_every_step(steps, &[[2, 3, 4]]);
    assert!(states.is_superset(&[PlanState::Done, PlanState::RolledBack].into()));
}

#[test]
fn crash_at_every_step_of_a_split_or_a_transfer_leaves_the_old_or_the_new_placement() {
    let split = |_: &Cluster| vec![Operator::Split([boundary("f")].into())];
    assert!(strike_at_every_step(split, &[[1, 2, 3]; 3]).contains(&PlanState::Done));
    let transfer = |_: &Cluster| vec![Operator::Lead(LEFT, StoreId(1))];
    assert!(strike_at_every_step(transfer, &[[1, 2, 3]; 2]).contains(&PlanState::Done));
}

#[test]
fn requested_move_goes_on_without_its_client() {
    let mut cluster = four_stores(1, false);
    let core = cluster.core(2);
    let mut request = Box::pin(core.operate(Operator::Place(LEFT, stores([1, 3, 4]))));
    cluster.until("the plan", |it| {
        assert_eq!(poll(request.as_mut()), None);
        it.core(1).position_of(1).is_some()
    });
    drop(request);
    let plan = ended(&mut cluster, 3, 1);
    assert_eq!((plan.state, plan.draft.cause), (PlanState::Done, PlanCause::Request));
    assert_eq!(layout(&cluster, 1).unwrap()[0], (stores([1, 3, 4]), true));
}

#[track_caller]
fn post(cluster: &mut Cluster, path: &str, body: &Value) -> Value {
    let (status, value) = http(cluster, "POST", &format!("v1/quorate/{path}"), body);
    assert_eq!(status, 200, "{value}");
    value
}

#[track_caller]
fn refused(cluster: &mut Cluster, path: &str, body: &Value, cause: &str) {
    let (status, why) = http(cluster, "POST", &format!("v1/{path}"), body);
    assert!(status == 400 && why.as_str().unwrap().contains(cause), "{cause}: {status} {why}");
}

fn scheduled(seed: u64) -> Cluster {
    let mut cluster = Cluster::with(3, seed, |config| config.steady_delay = Duration::from_secs(1));
    cluster.pass(2);
    cluster
}

#[test]
fn drain_can_be_taken_back_until_the_store_is_empty_and_retired() {
    let cluster = &mut scheduled(2);
    let none = &Value::Null;
    cluster.lead(PLACEMENT_REGION, 1);
    refused(cluster, "quorate/stores/1/drain", none, "too few stores: each region needs 3, and 2");
    refused(cluster, "quorate/stores/9/drain", none, "store 9 not found");
    post(cluster, "scheduler", &json!({ "mode": "paused" }));
    cluster.start(4);
    cluster.pass(1);
    assert_eq!(post(cluster, "stores/1/drain", none)["obstacle"], "the scheduler is paused");
    assert_eq!(get(cluster, "v1/store/1")["store"]["state_name"], "Offline");
    refused(cluster, "quorate/stores/2/drain", none, "too few stores");
    assert_eq!(post(cluster, "stores/1/undrain", none)["state"], "serving");
    post(cluster, "stores/1/drain", none);
    post(cluster, "scheduler", &json!({ "mode": "ask" }));
    cluster.until("retirement", |it| it.running[&3].agent.retired_stores() == [StoreId(1)].into());
    cluster.until("an empty store", |it| it.running[&1].store.replicas().count() == 0);
    let retired =
        json!({ "id": 1, "state": "retired", "replicas": 0, "leaders": 0, "obstacle": null });
    assert_eq!(post(cluster, "stores/1/drain", none), retired);
    refused(cluster, "quorate/stores/1/undrain", none, "can't be taken back");
    refused(
        cluster,
        "operators",
        &json!({ "name": "add-peer", "region_id": 2, "store_id": 1 }),
        "is retired",
    );
    cluster.kill(1);
    cluster.remove(1);
    cluster.pass(1);
    assert_eq!(get(cluster, "v1/quorate/stores/1/drain"), retired);
    assert_eq!(post(cluster, "stores/1/drain", none), retired);
}

#[test]
fn store_can_be_drained_as_soon_as_it_is_listed() {
    for seed in 0..4 {
        let cluster = &mut scheduled(seed);
        cluster.lead(PLACEMENT_REGION, 2);
        cluster.start(4);
        cluster.until("the new store is listed", |it| it.core(1).stores().len() == 4);
        assert_ne!(post(cluster, "stores/4/drain", &Value::Null)["state"], "serving");
    }
}

#[test]
fn request_that_would_lose_a_quorum_is_refused() {
    let cluster = &mut four_stores(3, false);
    let none = &Value::Null;
    (5..=7).for_each(|id| cluster.start(id));
    cluster.pass(1);
    cluster.run(cluster.core(2).operate(Operator::Place(RIGHT, stores([3, 4, 5])))).unwrap();
    cluster.kill(3);
    let remove =
        |region, store| json!({ "name": "remove-peer", "region_id": region, "store_id": store });
    refused(cluster, "operators", &remove(2, 1), "region 2 would lose its quorum");
    cluster.kill(4);
    refused(cluster, "operators", &remove(3, 3), "region 3 has no quorum");
    refused(cluster, "quorate/stores/5/drain", none, "region 3 has no quorum");
    cluster.remove(3);
    cluster.remove(4);
    refused(cluster, "quorate/stores/5/drain", none, "region 3 has no quorum");
}

#[test]
fn request_that_lowers_redundancy_needs_force() {
    let mut cluster = Cluster::with(3, 7, |config| {
        let zone = ["a", "b", "c", "a"][config.store.id.0 as usize - 1];
        config.store.labels = vec![("zone".into(), zone.into())];
        config.schedules = false;
    });
    let cluster = &mut cluster;
    cluster.start(4);
    cluster.pass(3);
    let before = layout(cluster, 1);
    let to =
        |ids: &[u32]| json!({ "name": "transfer-region", "region_id": 3, "to_store_ids": ids });
    let remove = json!({ "name": "remove-peer", "region_id": 3, "store_id": 1 });
    let transfer =
        json!({ "name": "transfer-peer", "region_id": 3, "from_store_id": 3, "to_store_id": 4 });
    refused(cluster, "operators", &to(&[1]), "from 3 to 1 replicas");
    refused(cluster, "operators", &remove, "from 3 to 2 replicas");
    refused(cluster, "operators", &transfer, "from 3 to 2 zones");
    refused(cluster, "operators?force=true", &to(&[1, 2, 2]), "store 2 is named twice");
    assert_eq!(layout(cluster, 1), before);

    let degraded = |cluster: &Cluster| cluster.running[&1].agent.region_census().degraded;
    assert_eq!(degraded(cluster), 0);
    assert_eq!(http(cluster, "POST", "v1/operators?force=true", &to(&[1, 2])).0, 200);
    assert_eq!(degraded(cluster), 1);
    let merge = json!({ "name": "merge-region", "source_region_id": 2, "target_region_id": 3 });
    refused(cluster, "operators", &merge, "region 2 would go from 3 to 2 replicas");
    assert_eq!(http(cluster, "POST", "v1/operators?force=true", &merge).0, 200);
}

#[test]
fn rule_is_dropped_only_by_force() {
    let cluster = &mut four_stores(3, false);
    let [start_key, end_key] =
        ["a", "b"].map(|key| quorate_tikv_proto::hex::encode(&boundary(key)));
    let rules = json!([{
        "start_key": start_key, "end_key": end_key, "permitted": [], "zones": ["x"], "leader": "x",
    }]);
    post(cluster, "rules", &rules);
    refused(cluster, "quorate/rules", &json!([]), "would be dropped");
    assert_eq!(get(cluster, "v1/quorate/rules")["rules"], rules);
    assert_eq!(post(cluster, "rules?force=true", &json!([]))["rules"], json!([]));
}

#[test]
fn scatter_keeps_zones_apart_and_spares_a_full_store() {
    // Stores 1 to 3 are in three zones, as are 4 to 6. Store 4 is full.
    let mut cluster = Cluster::with(3, 7, |config| {
        let id = config.store.id.0;
        let zone = ["a", "b", "c", "c", "a", "b"][id as usize - 1];
        config.store.labels = vec![("zone".into(), zone.into())];
        (config.schedules, config.capacity_bytes) = (false, (id == 4).then_some(1));
    });
    (4..=6).for_each(|id| cluster.start(id));
    cluster.pass(3);
    let core = cluster.core(1);
    let mut used = BTreeSet::new();
    for _ in 0..5 {
        core.scatter(LEFT).unwrap();
        cluster.until("the end", |_| core.operator_of(LEFT).is_none());
        let voters = layout(&cluster, 1).unwrap().remove(0).0;
        for zone in [[1, 5], [2, 6], [3, 3]] {
            assert!(zone.iter().any(|id| voters.contains(&StoreId(*id))), "{voters:?}");
        }
        used.extend(voters);
    }
    assert!(used.iter().map(|store| store.0).eq([1, 2, 3, 5, 6]), "{used:?}");
}

#[test]
fn proposals_wait_for_approval_and_outlive_their_leader() {
    let cluster = &mut scheduled(4);
    let none = &Value::Null;
    cluster.lead(PLACEMENT_REGION, 1);
    refused(cluster, "quorate/scheduler", &json!({ "mode": "off" }), "unknown variant `off`");
    refused(cluster, "quorate/scheduler", &json!({ "rate": 1 }), "unknown field `rate`");
    let change = SchedulerChange { mode: Some(SchedulerMode::Ask), ..SchedulerChange::default() };
    cluster.run(cluster.core(3).set_settings(change)).unwrap();
    cluster.start(4);
    cluster.pass(3);
    let before = get(cluster, "v1/quorate/plans");
    let plan = &before["plans"][0];
    assert_eq!(
        (&plan["state"], &plan["kind"], &plan["cause"]),
        (&json!("proposed"), &json!("move"), &json!("count"))
    );
    assert!(plan["reason"].as_str().unwrap().ends_with("has 2 replicas, and store 4 has 0"));
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(get(cluster, "v1/quorate/plans"), before);
    assert_eq!(cluster.running[&4].store.replicas().count(), 0);
    let id = plan["id"].as_u64().unwrap();
    assert_eq!(post(cluster, &format!("plans/{id}/approve"), none)["state"], "running");
    assert_eq!(ended(cluster, 2, id).state, PlanState::Done);
    assert_eq!(cluster.running[&4].store.replicas().count(), 1);
    refused(cluster, &format!("quorate/plans/{id}/cancel"), none, "has ended");
}

#[test]
fn store_over_its_capacity_sheds_its_replicas() {
    let mut cluster = Cluster::with(3, 5, |config| {
        config.capacity_bytes = (config.store.id == StoreId(3)).then_some(config.split_bytes / 2);
    });
    cluster.start(4);
    cluster.until("an empty store", |it| it.running[&3].store.replicas().count() == 0);
    assert_eq!(get(&mut cluster, "v1/quorate/load")["stores"][2]["disk"], "full");
}

/// Reads 1,000 keys of one region for 40 s: one each millisecond, which takes `latency`.
fn read_for_a_while(latency: Duration) -> Cluster {
    let mut cluster = scheduled(6);
    let mut random = fastrand::Rng::with_seed(6);
    let read = LoadRates { reads: 1, ..LoadRates::default() };
    let end = cluster.now() + Duration::from_secs(40);
    cluster.until("the end", |cluster| {
        let routes = cluster.table(1).unwrap();
        for began in (0..5).map(|at| cluster.now() + Duration::from_millis(at)) {
            let key = boundary(&format!("n{:03}", random.u16(..1_000)));
            let found = routes.iter().find(|route| route.region.contains(&key)).unwrap();
            let region = found.region.id;
            let version = found.region.epoch.version;
            if let Some(leader) = found.leader {
                let route = RegionRoute { region, version, term: None };
                let agent = &cluster.running[&leader.store().0].agent;
                agent.record_load(route, read, began..began + latency, || Some(key));
            }
        }
        cluster.now() >= end
    });
    cluster
}

#[test]
fn sequential_client_splits_no_small_region() {
    assert_eq!(read_for_a_while(Duration::from_millis(1)).table(1).unwrap().len(), 2);
}

#[test]
fn hot_region_is_split_and_its_load_spread() {
    let mut cluster = read_for_a_while(Duration::from_millis(4));
    let load = get(&mut cluster, "v1/quorate/load?limit=2");
    assert!(load["imbalance"].as_f64().unwrap() <= 1.2, "{load}");
    assert!((320..345).contains(&load["mean_load"].as_u64().unwrap()), "{load}");
    assert_eq!(load["regions"].as_array().unwrap().len(), 2);
    cluster.pass(55);
    assert_eq!(get(&mut cluster, "v1/quorate/load")["regions"], json!([]));
}
