//! A member's caches follow its load and its budget, as its metric shows them.

use std::time::Duration;

use quorate_assembly::Member;
use quorate_etcd_api::{Front, handle::kv};
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_rpc::metrics::MetricsPage;

use super::{
    disk, put,
    world::{World, config},
};

const KEYS: usize = 40;
const VALUE_BYTES: usize = 25_000;

fn held_bytes(member: &Member, part: &str) -> usize {
    let mut page = MetricsPage::default();
    member.process.metrics.registry.write(&mut page);
    let name = format!("quorate_memory_bytes{{part=\"{part}\"}} ");
    page.into_text().lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap()
}

/// Writes a megabyte between two rounds of the task `memory`, and waits for the second.
fn fill(world: &mut World, member: &Member, front: &Front) {
    put(world, front);
    world.until(|| held_bytes(member, "watches") > 0);
    world.until(|| held_bytes(member, "watches") == 0);
    for number in 0..KEYS {
        let key = number.to_string().into();
        let request = PutRequest { key, value: vec![7; VALUE_BYTES].into(), ..<_>::default() };
        world.run(kv::put(front, request)).unwrap();
    }
    world.until(|| held_bytes(member, "watches") > 0);
}

#[test]
fn memory_of_a_burst_leaves_the_caches() {
    let mut world = World::default();
    let (member, front) = world.start(&config("a"), &disk(4096)).unwrap();
    fill(&mut world, &member, &front);
    let held = |part| held_bytes(&member, part);
    assert!(held("watches") > KEYS * VALUE_BYTES && held("raft_log") > KEYS * VALUE_BYTES);
    let keys_bytes = held("key_cache");
    assert!(keys_bytes > KEYS * 100);
    world.until(|| held("watches") == 0 && held("memtables") < 1_000);
    let sleep = |world: &mut World, seconds| {
        world.run(member.process.ports.runtime.sleep(Duration::from_secs(seconds)));
    };
    // A lone member has no heartbeats, so only writes give its Raft loop a round.
    for _ in 0..4 {
        put(&mut world, &front);
        sleep(&mut world, 6);
    }
    assert!(held("raft_log") < VALUE_BYTES);
    assert_eq!(held("key_cache"), keys_bytes, "it is within its share of the data");
    let mut waits = 0..20;
    while held("key_cache") > 0 {
        assert!(waits.next().is_some(), "the cache stays in an idle member");
        sleep(&mut world, 50);
    }
}

#[test]
fn memory_of_a_burst_stays_within_the_budget() {
    let mut world = World::default();
    let mut config = config("a").within_memory(0, 1);
    config.cache_budget.key_cache = 0;
    let (member, front) = world.start(&config, &disk(4096)).unwrap();
    fill(&mut world, &member, &front);
    let budget = config.cache_budget;
    assert!(held_bytes(&member, "watches") <= budget.watches / 7, "the ring is an eighth");
    assert!((1..=budget.raft_log).contains(&held_bytes(&member, "raft_log")));
    assert_eq!(held_bytes(&member, "key_cache"), 0);
}
