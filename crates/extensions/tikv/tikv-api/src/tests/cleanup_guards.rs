//! Garbage collection and range destruction while a region is unavailable, or news of it is late.

use futures_util::future::join;
use quorate_tikv_proto::kvrpcpb::{
    CommitResponse, MvccInfo, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use quorate_tikv_store::RegionOrder;

use super::{
    cleanup::{assert_only_version, collect, safe_point, short_life, stored},
    client::{Client, key, unwrapped},
    cluster::{STORES, Settings},
    leader::on_two_regions,
    transaction::{Ending, Protocol},
};

/// Makes the region of "m" depend on the last store, which no other region does.
async fn expose_second_region(client: &Client) {
    while !client.order(&key("m"), RegionOrder::Place([STORES[1], STORES[3]].into())).await {
        client.cluster.wait(100).await;
    }
}

#[test]
fn lock_stays_while_the_region_that_decides_it_has_no_quorum() {
    for (protocol, names) in [(Protocol::TwoPhase, ["m", "a"]), (Protocol::Async, ["a", "m"])] {
        on_two_regions(short_life(), async |cluster, client| {
            expose_second_region(client).await;
            let dead = client.writing(protocol, &names, "new").await;
            assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
            cluster.crash(STORES[3], None);
            cluster.announce_gone(STORES[3]);
            // The passes stop at the first point that the lost region does not report.
            let (region, leader) = client.look_up(&key("a")).await;
            let tikv = cluster.tikv(leader).unwrap();
            for _ in 0..3 {
                cluster.wait(400).await;
                tikv.resolve_locks(&region, dead.start_ts + 1).await;
                assert!(stored(client, "a").await.lock.is_some(), "{protocol:?}");
            }
            cluster.start(STORES[3]);
            collect(client).await;
            assert_only_version(client, "a", "new").await;
            assert_only_version(client, "m", "new").await;
        });
    }
}

#[test]
fn region_with_an_unresolved_lock_holds_the_safe_point() {
    on_two_regions(short_life(), async |cluster, client| {
        let (primary_region, leader) = client.look_up(&key("m")).await;
        let dead = client.writing(Protocol::TwoPhase, &["m", "a"], "new").await;
        assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
        client.put("m", "newer").await;
        // The primary's leader reports its regions, which have no lock, and answers no other store.
        cluster.faults.borrow_mut().unticked.insert(leader);
        let agent = &cluster.tikv(leader).unwrap().agent;
        for _ in 0..60 {
            for status in agent.led_regions() {
                agent.report_resolved(&status.descriptor, agent.announced_safe_point());
            }
            cluster.wait(100).await;
        }
        assert!(agent.led_regions().iter().any(|it| it.descriptor.id == primary_region.id));
        assert!((safe_point(client)..agent.announced_safe_point()).contains(&dead.start_ts));
        cluster.faults.borrow_mut().unticked.clear();
        collect(client).await;
        assert_only_version(client, "a", "new").await;
    });
}

#[test]
fn write_in_flight_holds_the_safe_point_whatever_was_reported_earlier() {
    on_two_regions(short_life(), async |cluster, client| {
        collect(client).await;
        let (region, leader) = client.look_up(&key("m")).await;
        let tikv = cluster.tikv(leader).unwrap();
        let passed = tikv.agent.announced_safe_point();
        let [ended, slow] = [(); 2].map(|()| tikv.cleanup.writes.transaction(region.id, || passed));
        drop(ended);
        for _ in 0..20 {
            for store in STORES.map(|store| cluster.tikv(store).unwrap()) {
                for status in tikv.agent.led_regions() {
                    store.agent.report_resolved(&status.descriptor, passed);
                }
            }
            cluster.wait(100).await;
        }
        assert_eq!(safe_point(client), passed);
        drop(slow);
        collect(client).await;
    });
}

#[test]
fn returning_leader_finds_the_locks_of_the_leader_in_between() {
    on_two_regions(short_life(), async |cluster, client| {
        collect(client).await;
        // Once the safe point stands, no pass is under way.
        for store in [STORES[2], STORES[1]] {
            cluster.faults.borrow_mut().unticked.insert(store);
            cluster.wait(1_000).await;
        }
        client.lead(&key("m"), STORES[2]).await;
        let dead = client.writing(Protocol::TwoPhase, &["a", "m"], "new").await;
        assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
        client.put("a", "newer").await;
        client.lead(&key("m"), STORES[1]).await;
        cluster.wait(300).await;
        cluster.faults.borrow_mut().unticked.clear();
        collect(client).await;
        assert_only_version(client, "m", "new").await;
    });
}

#[test]
fn collector_gives_an_async_commit_the_timestamp_that_its_client_got() {
    for (order, commits_secondary) in [(["a", "m"], false), (["m", "a"], false), (["a", "m"], true)]
    {
        on_two_regions(short_life(), async |_, client| {
            let dead = client.writing(Protocol::Async, &["a", "m"], "new").await;
            let mut commit_ts = 0;
            for name in order.map(key) {
                // The read makes this key's least commit timestamp the greater one.
                client.get(&name, client.timestamp().await).await.unwrap();
                commit_ts = dead.prewrite(&[name]).await.unwrap().min_commit_ts;
            }
            if commits_secondary {
                let commit = |context| dead.commit_request(&key("m"), commit_ts, context);
                assert_eq!(
                    client.send::<_, CommitResponse>(&key("m"), commit).await.unwrap().error,
                    None
                );
            }
            collect(client).await;
            for name in order {
                assert_eq!(stored(client, name).await.writes[0].commit_ts, commit_ts, "{name}");
            }
        });
    }
}

#[test]
fn collector_resolves_more_locks_than_one_scan_and_none_at_the_safe_point() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let names: Vec<_> = (100..400).map(|number| format!("b{number}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let dead = client.writing(Protocol::TwoPhase, &names, "new").await;
        assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
        let live = client.writing(Protocol::TwoPhase, &["c"], "new").await;
        live.prewrite(&[key("c")]).await.unwrap();
        let (region, leader) = client.look_up(&key("a")).await;
        cluster.tikv(leader).unwrap().resolve_locks(&region, live.start_ts).await;
        for name in ["b101", "b356", "b357", "b399"] {
            assert_only_version(client, name, "new").await;
        }
        assert!(matches!(live.commit_primary().await, Ending::Committed(_)));
    });
}

#[test]
fn range_destruction_that_misses_a_region_reports_it() {
    on_two_regions(Settings::default(), async |cluster, client| {
        expose_second_region(client).await;
        cluster.crash(STORES[3], None);
        cluster.announce_gone(STORES[3]);
        cluster.wait(1_000).await;
        let tikv = cluster.tikv(STORES[0]).unwrap();
        let request =
            UnsafeDestroyRangeRequest { context: None, start_key: key("a"), end_key: key("n") };
        let response: UnsafeDestroyRangeResponse =
            unwrapped(&tikv.destroy_range(request.clone()).await);
        assert!(response.error.contains("unavailable"), "{response:?}");
        assert_eq!(stored(client, "a").await, MvccInfo::default());

        // The region elects its leader during the next attempts.
        cluster.start(STORES[3]);
        assert_eq!(tikv.destroy_range(request).await, UnsafeDestroyRangeResponse::default().into());
        assert_eq!(stored(client, "m").await, MvccInfo::default());
    });
}

/// Runs `work`. The region of "m" splits while the first call of another store waits at its leader.
async fn overtaken_by_a_split<T>(client: &Client, work: impl Future<Output = T>) -> T {
    client.cluster.faults.borrow_mut().unticked.insert(STORES[1]);
    let split = async {
        client.cluster.wait(200).await;
        assert!(client.split(&key("p")).await);
        client.cluster.wait(200).await;
        client.cluster.faults.borrow_mut().unticked.clear();
    };
    join(work, split).await.0
}

#[test]
fn collector_does_not_take_a_region_error_for_a_rollback() {
    for (protocol, names) in [(Protocol::TwoPhase, ["m", "a"]), (Protocol::Async, ["a", "m"])] {
        on_two_regions(Settings::default(), async |cluster, client| {
            let dead = client.writing(protocol, &names, "new").await;
            assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
            let (region, leader) = client.look_up(&key("a")).await;
            let tikv = cluster.tikv(leader).unwrap();
            overtaken_by_a_split(client, tikv.resolve_locks(&region, dead.start_ts + 1)).await;
            assert!(stored(client, "a").await.lock.is_some(), "{protocol:?}");
        });
    }
}

#[test]
fn range_destruction_returns_to_a_region_that_has_split() {
    on_two_regions(Settings::default(), async |cluster, client| {
        client.put("q", "old").await;
        let tikv = cluster.tikv(STORES[0]).unwrap();
        let request =
            UnsafeDestroyRangeRequest { context: None, start_key: key("a"), end_key: key("qq") };
        let response = overtaken_by_a_split(client, tikv.destroy_range(request)).await;
        assert_eq!(response, UnsafeDestroyRangeResponse::default().into());
        for name in ["a", "m", "q"] {
            assert_eq!(stored(client, name).await, MvccInfo::default(), "{name}");
        }
    });
}
