//! Replica reads and stale reads at a follower.

use futures_util::future::join3;
use quorate_tikv_proto::{
    kvrpcpb::{Context, GetRequest, GetResponse},
    metapb,
};
use quorate_tikv_region::StoreId;
use quorate_tikv_txn::Injection;

use super::{
    client::{Client, key, unwrapped},
    cluster::{STORES, Settings},
    leader::on_two_regions,
    transaction::{Ending, Protocol},
};
use crate::peers::context_of;

const LEADER: StoreId = STORES[0];
const FOLLOWER: StoreId = STORES[2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Replica,
    Stale,
}

const MODES: [Mode; 2] = [Mode::Replica, Mode::Stale];

/// Reads "a" at `store`, in the follower's name.
async fn read(client: &Client, store: StoreId, mode: Mode, version: u64) -> GetResponse {
    let context = Some(Context {
        replica_read: mode == Mode::Replica,
        stale_read: mode == Mode::Stale,
        peer: Some(metapb::Peer { store_id: FOLLOWER.0.into(), ..Default::default() }),
        ..context_of(&client.locate(&key("a")).await.0)
    });
    let get = GetRequest { context, key: key("a"), version, ..Default::default() };
    unwrapped(&client.execute(store, get.into()).await.unwrap())
}

#[test]
fn follower_sees_each_commit_without_waiting_for_a_heartbeat() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for (nth, mode) in MODES.repeat(8).into_iter().enumerate() {
            let version = client.put("a", &nth.to_string()).await;
            let began_ms = cluster.now_ms();
            assert_eq!(read(client, FOLLOWER, mode, version).await.value, nth.to_string());
            assert!(cluster.now_ms() - began_ms < 25, "{mode:?}");
        }
    });
}

fn commits_above_the_read(mode: Mode, bugs: Injection) -> bool {
    on_two_regions(Settings { bugs, ..Settings::default() }, async |_, client| {
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let version = client.timestamp().await;
        assert_eq!(read(client, FOLLOWER, mode, version).await.value, "old");
        writer.must_commit().await > version
    })
}

#[test]
fn commit_is_above_an_earlier_read_of_a_follower() {
    assert_eq!(MODES.map(|mode| commits_above_the_read(mode, Injection::default())), [true; 2]);
}

#[cfg(feature = "mutants")]
#[test]
fn follower_reads_that_leave_max_ts_are_detected() {
    use quorate_tikv_txn::TxnBug::{FollowerReadLeavesMaxTs, ResolvedTsLeavesMaxTs};
    assert!(!commits_above_the_read(Mode::Replica, Injection::of(FollowerReadLeavesMaxTs)));
    assert!(!commits_above_the_read(Mode::Stale, Injection::of(ResolvedTsLeavesMaxTs)));
}

#[test]
fn follower_waits_for_a_prewrite_in_the_memory_of_its_leader() {
    for mode in MODES {
        on_two_regions(Settings::default(), async |cluster, client| {
            let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
            let version = client.timestamp().await;
            cluster.faults.borrow_mut().stalled.extend(STORES);
            let reading = async {
                cluster.wait(20).await;
                read(client, FOLLOWER, mode, version).await
            };
            let resuming = async {
                cluster.wait(100).await;
                cluster.faults.take();
            };
            let (commit_ts, response, ()) = join3(writer.must_commit(), reading, resuming).await;
            assert!(commit_ts <= version);
            assert_eq!(response.value, "new", "{mode:?}");
        });
    }
}

#[test]
fn isolated_follower_serves_only_what_it_has_resolved() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let before = client.timestamp().await;
        assert_eq!(read(client, FOLLOWER, Mode::Stale, before).await.value, "old");
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        cluster.faults.borrow_mut().cuts.extend(STORES.map(|other| (other, FOLLOWER)));
        let after = writer.must_commit().await;
        assert_eq!(read(client, FOLLOWER, Mode::Stale, before).await.value, "old");
        for mode in MODES {
            let refusal = read(client, FOLLOWER, mode, after).await.region_error;
            assert!(refusal.unwrap().not_leader.is_some(), "{mode:?}");
        }
    });
}

#[test]
fn stale_read_reports_a_lock_until_it_is_committed() {
    on_two_regions(Settings::default(), async |_, client| {
        let writer = client.writing(Protocol::TwoPhase, &["a"], "new").await;
        writer.prewrite(&[key("a")]).await.unwrap();
        let version = client.timestamp().await;
        assert!(read(client, FOLLOWER, Mode::Stale, version).await.error.unwrap().locked.is_some());
        assert!(matches!(writer.commit_primary().await, Ending::Committed(_)));
        assert_eq!(read(client, FOLLOWER, Mode::Stale, version).await.value, "old");
    });
}

#[test]
fn resolved_timestamp_does_not_outlive_the_safe_point() {
    on_two_regions(
        Settings { gc_life_time_ms: 500, ..Settings::default() },
        async |cluster, client| {
            let version = client.timestamp().await;
            assert_eq!(read(client, FOLLOWER, Mode::Stale, version).await.value, "old");
            let commit_ts = client.put("a", "new").await;
            while cluster.tikv(LEADER).unwrap().agent.gc_safe_point() <= commit_ts {
                cluster.wait(100).await;
            }
            cluster.wait(1_000).await;
            let response = read(client, FOLLOWER, Mode::Stale, version).await;
            assert!(response.error.unwrap().abort.contains("too old"));
        },
    );
}

#[test]
fn before_level_5_the_leader_serves_a_read_that_names_a_follower() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for store in STORES {
            cluster.tikv(store).unwrap().handle.set_feature_level(4);
        }
        let version = client.timestamp().await;
        let refusal = read(client, FOLLOWER, Mode::Replica, version).await.region_error.unwrap();
        assert_eq!(refusal.not_leader.unwrap().leader.unwrap().store_id, 1);
        assert_eq!(read(client, LEADER, Mode::Replica, version).await.value, "old");
    });
}
