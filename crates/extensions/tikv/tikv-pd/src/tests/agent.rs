//! Timestamps, routing, scheduling and safe points across stores.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use quorate_tikv_placement::Operator;
use quorate_tikv_proto::LOGICAL_BITS;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::{RegionRoute, StoreEvent};
use serde_json::Value;

use super::cluster::{Cluster, boundary, poll};
use super::service::get;
use crate::{PdError, PdListener, agent::Lookup};

fn leader(cluster: &Cluster, at: u32) -> u32 {
    cluster.core(at).leader().unwrap().0
}

fn commands_applied(cluster: &Cluster) -> u64 {
    cluster.running[&1].store.handle().stats().commands_applied
}

/// pd#8836 and pd#4884.
#[test]
fn timestamps_rise_when_an_earlier_leader_returns() {
    let mut cluster = Cluster::new(3, 1);
    cluster.running[&2].ports.skew_ms.store(3_600_000, Relaxed);
    cluster.running[&3].ports.skew_ms.store(-3_600_000, Relaxed);
    let mut last = 0;
    for next in [1, 2, 1, 3, 1, 2, 1] {
        cluster.lead(PLACEMENT_REGION, next);
        for asked in [next, 1, 2, 3] {
            let timestamp = cluster.timestamp(asked);
            assert!(timestamp > last);
            last = timestamp;
        }
    }
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.timestamp(3) > last);
}

#[test]
fn cut_off_leader_gives_no_timestamp() {
    let mut cluster = Cluster::new(3, 2);
    cluster.lead(PLACEMENT_REGION, 1);
    let before = cluster.timestamp(1);
    cluster.cut_off.insert(1);
    let old = cluster.core(1);
    let other = cluster.core(2);
    let (refused, granted) = cluster.run(join(old.timestamps(1), other.timestamps(1)));
    assert!(matches!(refused, Err(PdError::Unavailable(_))), "{refused:?}");
    let granted = granted.unwrap();
    cluster.cut_off.clear();
    assert!(granted > before && cluster.timestamp(1) > granted);
}

#[test]
fn timestamps_keep_real_time_order_under_loss_and_crashes() {
    for seed in 0..4 {
        let mut cluster = Cluster::new(3, seed);
        let mut random = fastrand::Rng::with_seed(seed);
        cluster.loss = 5;
        let mut granted = BTreeSet::new();
        for _ in 0..25 {
            let id = random.u32(1..=3);
            if random.u8(..4) == 0 {
                cluster.kill(id);
                cluster.start(id);
            }
            cluster.running[&id].ports.skew_ms.store(random.i64(-9_000..9_000), Relaxed);
            let floor = granted.last().copied();
            let cores = [1, 2, 3].map(|id| cluster.core(id));
            let answers = cluster.run(join_all(cores.iter().map(|core| core.timestamps(3))));
            for timestamp in answers.into_iter().flatten().flat_map(|last| last - 2..=last) {
                assert!(Some(timestamp) > floor && granted.insert(timestamp), "seed {seed}");
            }
        }
        assert!(granted.len() > 150, "seed {seed}: {}", granted.len());
    }
}

/// tikv#17602.
#[test]
fn split_with_a_transfer_never_shows_a_hole() {
    let mut cluster = Cluster::new(3, 3);
    cluster.until("tables", |it| (1..=3).all(|id| it.table(id).is_some()));
    cluster.loss = 5;
    for (round, to) in (1..=3).cycle().take(9).enumerate() {
        let core = cluster.core(2);
        let keys = ["a", "b"].map(|it| boundary(&format!("n{round}{it}")));
        let transfer = core.operate(Operator::Lead(RegionId(3), StoreId(to)));
        let mut both = pin!(join(core.split_region(RegionId(3), keys.to_vec()), transfer));
        cluster.until("a split", |cluster| {
            assert!((1..=3).all(|id| cluster.table(id).is_some()));
            poll(both.as_mut()).is_some_and(|(parts, _)| parts.unwrap().len() == 3)
        });
    }
    cluster.until("all regions", |it| (1..=3).all(|id| it.table(id).unwrap().len() == 20));
}

#[test]
fn lookup_waits_for_the_successor_of_a_dead_leader() {
    let mut cluster = Cluster::new(3, 4);
    cluster.lead(RegionId(2), 1);
    cluster.lead(PLACEMENT_REGION, 1);
    let before = cluster.timestamp(2);
    cluster.pass(5);
    cluster.kill(1);
    let core = cluster.core(2);
    let killed_at = cluster.now();
    let (routes, timestamp) = cluster.run(join(core.route(Lookup::Key(b"a")), core.timestamps(1)));
    assert_ne!(routes.unwrap()[0].leader.unwrap().store(), StoreId(1));
    assert!(timestamp.unwrap() > before);
    assert!(cluster.now() < killed_at + Duration::from_millis(500));
}

#[test]
fn store_without_replicas_learns_many_regions_and_then_traffic_rests() {
    let mut cluster = Cluster::new(1, 5);
    let keys: Vec<Bytes> = (0..1_100).map(|at| boundary(&format!("k{at:04}"))).collect();
    cluster.run(cluster.core(1).split(&keys)).unwrap();
    cluster.pass(2);
    cluster.loss = 30;
    for _ in 0..2 {
        cluster.start(2);
        let core = cluster.core(2);
        let all = || core.route(Lookup::Ranges(&[(b"", b"")], usize::MAX));
        let routes = (0..20).find_map(|_| cluster.run(all()).ok()).unwrap();
        assert_eq!(routes.len(), 1_102);
        cluster.loss = 0;
        cluster.pass(4);
        let before = cluster.traffic;
        cluster.pass(2);
        // Heartbeats and the store's bounded sweep. Reports of all regions are over 40 KB.
        assert!(cluster.traffic - before < 4_000, "{}", cluster.traffic - before);
        cluster.kill(2);
    }
}

#[test]
fn reports_arrive_and_then_rest_however_late_they_are_acknowledged() {
    for (seed, latency_ms) in (0..).zip([200, 700, 1_200]) {
        let mut cluster = Cluster::new(1, seed);
        let keys: Vec<Bytes> = (0..1_100).map(|at| boundary(&format!("k{at:04}"))).collect();
        cluster.run(cluster.core(1).split(&keys)).unwrap();
        cluster.latency = Duration::from_millis(latency_ms);
        let before = cluster.traffic;
        cluster.start(2);
        cluster.until("the first piece", |it| it.traffic - before > 2_000);
        assert!(cluster.traffic - before < 10_000, "it is small: {}", cluster.traffic - before);
        cluster.pass(60);
        assert_eq!(cluster.table(2).map(|it| it.len()), Some(1_102), "{latency_ms} ms");
        let before = cluster.traffic;
        cluster.pass(2);
        assert!(cluster.traffic - before < 4_000, "{latency_ms} ms: {}", cluster.traffic - before);
    }
}

#[test]
fn link_that_has_become_slower_still_carries_large_pieces() {
    let mut cluster = Cluster::new(1, 5);
    cluster.start(2);
    cluster.pass(2);
    cluster.latency = Duration::from_millis(100);
    let keys: Vec<Bytes> = (0..1_100).map(|at| boundary(&format!("k{at:04}"))).collect();
    cluster.run(cluster.core(1).split(&keys)).unwrap();
    // The smallest pieces would take 18 round trips.
    cluster.pass(2);
    assert_eq!(cluster.table(2).map(|it| it.len()), Some(1_102));
}

#[test]
fn scheduler_fills_new_stores_and_replaces_a_removed_one() {
    let mut cluster = Cluster::with(1, 6, |_| {});
    let is_on = |cluster: &Cluster, ids: [u32; 3]| {
        ids.iter().all(|id| cluster.running[id].store.replicas().count() == 3)
            && [1, 2, 3].into_iter().all(|region| {
                let found = poll(pin!(cluster.core(2).descriptor(RegionId(region))));
                found.and_then(Result::ok).is_some_and(|region| {
                    region.has_only_voters() && region.voter_stores() == ids.map(StoreId).into()
                })
            })
    };
    let before = cluster.timestamp(1);
    cluster.start(2);
    cluster.start(3);
    cluster.until("three voters", |cluster| is_on(cluster, [1, 2, 3]));
    cluster.pass(1);
    cluster.kill(1);
    cluster.remove(1);
    cluster.start(4);
    cluster.until("a replacement", |cluster| is_on(cluster, [2, 3, 4]));
    assert!(cluster.timestamp(4) > before);
    cluster.pass(1);
    let stores = cluster.core(4).stores();
    assert_eq!(
        stores.iter().map(|it| it.is_removed).collect::<Vec<_>>(),
        [true, false, false, false]
    );
}

#[test]
fn scheduler_splits_large_regions_merges_empty_ones_and_spreads_leaders() {
    let mut cluster = Cluster::with(3, 7, |config| {
        config.split_bytes = 64 << 10;
        config.steady_delay = Duration::ZERO;
        config.manual_delay = Duration::from_secs(1);
        config.merge_delay = Duration::from_secs(3);
        config.requested_merge_delay = Duration::from_secs(3);
    });
    cluster.lead(RegionId(3), 1);
    for at in 0..300 {
        let route = RegionRoute { region: RegionId(3), version: 1, term: None };
        cluster.running[&1].store.handle().write(route, &boundary(&format!("n{at:03}")), drop);
    }
    let keys = ["a", "b", "c"].map(boundary);
    cluster.run(cluster.core(2).split(&keys)).unwrap();
    cluster.until("rest", |cluster| {
        let table = cluster.table(2).unwrap();
        let leaders = cluster.core(2).stores().into_iter().map(|store| store.counts.leaders);
        table.len() >= 5
            && table.iter().all(|it| it.size.is_some_and(|(bytes, _)| bytes <= 64 << 10))
            && table[0].region.end >= boundary("m")
            && leaders.clone().max().unwrap() <= leaders.min().unwrap() + 1
    });
    cluster.until("no merged region is led", |cluster| {
        let led = cluster.running.values().map(|it| it.agent.led_regions().len());
        cluster.table(2).is_some_and(|table| table.len() == led.sum::<usize>())
    });
}

#[test]
fn safe_point_is_collectable_only_when_every_region_is_resolved_and_then_rests() {
    let mut cluster = Cluster::with(3, 8, |config| {
        (config.schedules, config.gc_life_time) = (false, Duration::from_secs(5));
    });
    cluster.lead(PLACEMENT_REGION, 1);
    cluster.lead(RegionId(2), 2);
    cluster.lead(RegionId(3), 3);
    let resolve = |cluster: &Cluster, id: u32| {
        let agent = &cluster.running[&id].agent;
        for region in agent.led_regions() {
            agent.report_resolved(&region.descriptor, agent.announced_safe_point());
        }
        agent.gc_safe_point()
    };
    let timestamp = cluster.timestamp(1);
    cluster.pass(2);
    let announced = cluster.running[&2].agent.announced_safe_point();
    assert!(announced > 0 && announced < timestamp - (4_000 << LOGICAL_BITS));
    resolve(&cluster, 2);
    cluster.pass(2);
    cluster.lead(PLACEMENT_REGION, 3);
    cluster.pass(2);
    assert_eq!(cluster.running[&3].agent.gc_safe_point(), 0);
    let min_resolved = |cluster: &mut Cluster| {
        let reply = get(cluster, "v1/min-resolved-ts?scope=2");
        [&reply["min_resolved_ts"], &reply["stores_min_resolved_ts"]["2"]].map(Value::as_u64)
    };
    assert_eq!(min_resolved(&mut cluster), [Some(0); 2], "region 3 may still have old locks");
    resolve(&cluster, 3);
    cluster.until("collection", |it| {
        it.running.values().all(|store| store.agent.gc_safe_point() == announced)
    });
    assert_eq!(min_resolved(&mut cluster), [Some(announced); 2]);
    let end = cluster.now() + Duration::from_secs(15);
    cluster.until("rest", |it| resolve(it, 2).min(resolve(it, 3)) > timestamp && it.now() > end);
    let applied = commands_applied(&cluster);
    let point = resolve(&cluster, 2);
    cluster.pass(10);
    assert_eq!(commands_applied(&cluster), applied);
    assert!(cluster.timestamp(2) > point);
}

#[test]
fn regions_count_as_resolved_only_for_the_point_that_they_reported() {
    let mut cluster = Cluster::new(1, 1);
    cluster.pass(2);
    let point = cluster.timestamp(1);
    cluster.run(cluster.core(1).announce(point)).unwrap();
    let mut report = |region: usize, point| {
        let agent = &cluster.running[&1].agent;
        agent.report_resolved(&agent.led_regions()[region].descriptor, point);
        cluster.pass(2);
        cluster.running[&1].agent.gc_safe_point()
    };
    let older = point - 1;
    assert_eq!([report(0, older), report(1, older)], [0, older]);
    assert_eq!([report(0, point), report(1, older), report(1, point)], [older, older, point]);
}

#[test]
fn collector_announces_only_a_past_point_that_every_claim_allows() {
    let mut cluster = Cluster::new(1, 1);
    let point = cluster.timestamp(1);
    let core = cluster.core(1);
    let agent = Arc::clone(&cluster.running[&1].agent);
    for (service, claim, ttl_s, asked, expected) in [
        ("backup", point, 60, point, "of gc_worker first"),
        ("gc_worker", point - 1, 60, point, "of gc_worker first"),
        ("backup", point - 2, 60, point - 1, "of backup first"),
        ("backup", 0, 0, point - 1, "Ok"),
        ("gc_worker", u64::MAX, 60, u64::MAX, "above the current timestamp"),
    ] {
        cluster.run(core.hold_safe_point(service.into(), claim, ttl_s)).unwrap();
        let outcome = format!("{:?}", cluster.run(agent.announce_for_collector(asked)));
        assert!(outcome.contains(expected), "{outcome}, not {expected}");
    }
    assert_eq!(cluster.run(core.safe_points()).unwrap().announced, point - 1);
}

#[test]
fn calls_are_bounded_and_end_with_the_agent() {
    let mut cluster = Cluster::new(3, 9);
    let follower = leader(&cluster, 1) % 3 + 1;
    let core = cluster.core(follower);
    let mut calls: Vec<_> = (0..=1 << 16).map(|_| Box::pin(core.timestamps(1))).collect();
    assert!(calls.iter_mut().all(|call| poll(call.as_mut()).is_none()));
    assert_eq!(core.pending_calls(), 1 << 16);
    cluster.kill(follower);
    assert!(calls.iter_mut().all(|call| poll(call.as_mut()) == Some(Err(PdError::Stopped))));
    assert_eq!(Arc::strong_count(&core), 1);
}

#[test]
fn listeners_get_only_the_messages_of_programs() {
    #[derive(Default)]
    struct Inbox(Mutex<Vec<StoreEvent>>);
    impl PdListener for Inbox {
        fn observe(&self, events: &[StoreEvent]) {
            let messages = events.iter().filter(|event| matches!(event, StoreEvent::Message(..)));
            self.0.lock().extend(messages.cloned());
        }
    }
    let mut cluster = Cluster::new(2, 10);
    let inbox = Arc::new(Inbox::default());
    cluster.running[&2].agent.listen(Arc::downgrade(&inbox) as _);
    cluster.running[&1].agent.send(StoreId(2), "hello".into());
    cluster.running[&1].store.handle().send(StoreId(2), "malformed".into());
    cluster.pass(1);
    assert_eq!(*inbox.0.lock(), [StoreEvent::Message(StoreId(1), "hello".into())]);
}

#[test]
fn restored_rules_are_in_the_first_answer() {
    for seed in 0..8 {
        let mut cluster = Cluster::with(3, seed, |config| {
            let rule = quorate_tikv_placement::ZoneRule {
                start: "a".into(),
                end: "b".into(),
                permitted: Vec::new(),
                zones: vec!["east".into()],
                leader: "east".into(),
            };
            config.restored = crate::SavedSettings::new(&[].into(), vec![rule]);
        });
        let core = cluster.core(1);
        let rules = cluster.run(async move { core.rules(None).await }).unwrap();
        assert_eq!(rules.len(), 1, "seed {seed}");
    }
}
