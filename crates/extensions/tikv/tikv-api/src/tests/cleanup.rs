//! Garbage collection, the expiry of raw keys, and `UnsafeDestroyRange`.

use std::sync::Arc;

use quorate_tikv_proto::kvrpcpb::{
    MvccGetByKeyRequest, MvccGetByKeyResponse, MvccInfo, RawCasRequest, RawCasResponse,
    RawGetKeyTtlRequest, RawGetKeyTtlResponse, RawGetRequest, RawGetResponse, RawPutRequest,
    RawPutResponse, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use quorate_tikv_store::{LinkEvent, RegionOrder};

use super::{
    client::{Client, key},
    cluster::{STORES, Settings},
    leader::on_two_regions,
    transaction::{Ending, Protocol},
};
use crate::{TikvStore, UnknownOutcome, peers::context_of};

pub(super) fn short_life() -> Settings {
    Settings { gc_life_time_ms: 500, ..Settings::default() }
}

pub(super) fn safe_point(client: &Client) -> u64 {
    client.cluster.tikv(STORES[2]).unwrap().agent.gc_safe_point()
}

/// Waits until the versions that exist now are collected.
pub(super) async fn collect(client: &Client) {
    let now = client.timestamp().await;
    while safe_point(client) <= now {
        client.cluster.wait(100).await;
    }
    client.cluster.wait(1_000).await;
}

pub(super) async fn stored(client: &Client, name: &str) -> MvccInfo {
    let request = |context| MvccGetByKeyRequest { context, key: key(name) };
    client.send::<_, MvccGetByKeyResponse>(&key(name), request).await.unwrap().info.unwrap()
}

pub(super) async fn assert_only_version(client: &Client, name: &str, value: &str) {
    let MvccInfo { lock, writes, .. } = stored(client, name).await;
    assert_eq!(lock, None, "{name}");
    assert_eq!(
        writes.iter().map(|it| &it.short_value).collect::<Vec<_>>(),
        [&key(value)],
        "{name}"
    );
}

#[test]
fn old_versions_go_without_further_writes() {
    on_two_regions(short_life(), async |_, client| {
        let late = client.writing(Protocol::TwoPhase, &["b"], "late").await;
        client.put("a", "new").await;
        client.put("m", "").await;
        collect(client).await;
        assert_only_version(client, "a", "new").await;
        assert_eq!(stored(client, "m").await, MvccInfo::default());
        let read = client.get_once(&key("a"), late.start_ts).await.unwrap();
        assert!(read.error.unwrap().abort.contains("too old"));
        assert_eq!(late.decide().await.0, Ending::Failed);
    });
}

#[test]
fn collection_resolves_the_locks_of_dead_clients() {
    // The protocol, whether the secondary is prewritten, whether the primary commits, the value
    // left.
    for (protocol, is_complete, commits, value) in [
        (Protocol::TwoPhase, true, true, "new"),
        (Protocol::TwoPhase, true, false, "old"),
        (Protocol::Async, true, false, "new"),
        (Protocol::Async, false, false, "old"),
    ] {
        on_two_regions(short_life(), async |_, client| {
            let dead = client.writing(protocol, &["a", "m"], "new").await;
            dead.prewrite(&[key("a")]).await.unwrap();
            if is_complete {
                dead.prewrite(&[key("m")]).await.unwrap();
            }
            if commits {
                assert!(matches!(dead.commit_primary().await, Ending::Committed(_)));
            }
            client.begin(protocol).await.lock(&key("b")).await.unwrap();
            collect(client).await;
            assert_only_version(client, "a", value).await;
            assert_only_version(client, "m", value).await;
            assert_eq!(stored(client, "b").await, MvccInfo::default());
        });
    }
}

#[test]
fn collection_rolls_back_an_async_commit_that_fell_back() {
    on_two_regions(short_life(), async |_, client| {
        let mut dead = client.writing(Protocol::Async, &["a", "m"], "new").await;
        dead.prewrite(&[key("a")]).await.unwrap();
        dead.max_commit_ts = 1;
        assert_eq!(dead.prewrite(&[key("m")]).await.unwrap().min_commit_ts, 0);
        collect(client).await;
        assert_only_version(client, "a", "old").await;
        assert_only_version(client, "m", "old").await;
    });
}

#[test]
fn deposed_leader_does_not_report_its_region_as_resolved() {
    on_two_regions(short_life(), async |cluster, client| {
        let [deposed, second, third, fourth] = STORES;
        let m = key("m");
        // Placement's leader receives messages from all stores, and has no replica of the region of
        // "m".
        while let Some(leader) = cluster.tikv(deposed).unwrap().agent.leader().or(Some(deposed))
            && leader != fourth
        {
            let placement = &crate::bootstrap_regions(&STORES[..3].iter().copied().collect())[0];
            cluster.order(leader, placement, RegionOrder::Place([fourth].into())).await;
            cluster.wait(300).await;
        }
        for name in ["a", "r\0\0\0", "s", "x\0\0\0", "y"] {
            client.lead(&key(name), third).await;
        }
        client.lead(&[0xFF; 9][..].into(), third).await;
        client.lead(&m, deposed).await;
        collect(client).await;
        cluster.wait(2_000).await;

        for other in [second, third] {
            cluster.faults.borrow_mut().cuts.extend([(deposed, other), (other, deposed)]);
            cluster.link(other, deposed, LinkEvent::Gone);
        }
        // A request would wake it, and make it step down.
        client.avoided.set(Some(deposed));
        client.lead(&m, second).await;
        // Its successor resolves no lock, so the safe point has to stay below the transaction.
        cluster.faults.borrow_mut().unticked.insert(second);
        let dead = client.writing(Protocol::TwoPhase, &["a", "m"], "new").await;
        assert!(matches!(dead.decide().await.0, Ending::Committed(_)));
        client.put("a", "newer").await;
        cluster.wait(4_000).await;
        assert!(safe_point(client) <= dead.start_ts);
        assert_eq!(client.get(&m, client.timestamp().await).await.unwrap(), "new");
    });
}

#[test]
fn repeated_commit_whose_record_is_collected_has_an_unknown_outcome() {
    on_two_regions(short_life(), async |cluster, client| {
        let slow = client.writing(Protocol::TwoPhase, &["a"], "new").await;
        let commit_ts = slow.must_commit().await;
        client.put("a", "newer").await;
        collect(client).await;
        let (region, leader) = client.look_up(&key("a")).await;
        let request = slow.commit_request(&key("a"), commit_ts, Some(context_of(&region))).into();
        let execute = async |tikv: Arc<TikvStore>| tikv.execute(request, None).await;
        assert_eq!(cluster.call(leader, execute).await, Some(Err(UnknownOutcome)));
    });
}

#[test]
fn expired_raw_key_goes_without_further_writes() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for (name, ttl) in [("a", 100), ("b", 1)] {
            let value = key("value");
            let key = key(name);
            let put = |context| RawPutRequest {
                context,
                key: key.clone(),
                value: value.clone(),
                ttl,
                ..Default::default()
            };
            assert_eq!(client.send(&key, put).await, Some(RawPutResponse::default()));
            cluster.wait(700).await;
        }
        cluster.wait(2_500).await;
        // A row that was only hidden would be back.
        for store in STORES {
            cluster.set_skew(store, -60_000);
        }
        for (name, is_gone) in [("a", false), ("b", true)] {
            let get = |context| RawGetRequest { context, key: key(name), ..Default::default() };
            let response: RawGetResponse = client.send(&key(name), get).await.unwrap();
            assert_eq!(response.not_found, is_gone, "{name}");
        }
    });
}

#[test]
fn raw_keys_outlive_steps_of_all_clocks() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for (name, skew_ms) in [("a", -172_800_000), ("b", 172_800_000), ("c", 0)] {
            for store in STORES {
                cluster.set_skew(store, skew_ms);
            }
            let value = key("value");
            let key = key(name);
            let ttl = 3_600;
            let put = RawPutRequest { key: key.clone(), value, ttl, ..Default::default() };
            let put = |context| RawPutRequest { context, ..put.clone() };
            assert_eq!(client.send(&key, put).await, Some(RawPutResponse::default()));
            cluster.wait(4_000).await;
        }
        for name in ["a", "b", "c"] {
            let get = |context| RawGetRequest { context, key: key(name), ..Default::default() };
            let response: RawGetResponse = client.send(&key(name), get).await.unwrap();
            assert_eq!(response.value, "value", "{name}");
        }
    });
}

#[test]
fn swapped_key_counts_its_ttl_from_a_clock_that_has_stepped_ahead() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for store in STORES {
            cluster.set_skew(store, 172_800_000);
        }
        cluster.wait(15_000).await;
        let value = key("value");
        let key = key("a");
        let swap = |context| RawCasRequest {
            context,
            key: key.clone(),
            value: value.clone(),
            previous_not_exist: true,
            ttl: 3_600,
            ..Default::default()
        };
        let swapped: RawCasResponse = client.send(&key, swap).await.unwrap();
        let ask = |context| RawGetKeyTtlRequest { context, key: key.clone(), ..Default::default() };
        let left: RawGetKeyTtlResponse = client.send(&key, ask).await.unwrap();
        // Reads still go by the old time, and the step will take two days off.
        assert!(swapped.succeed && left.ttl > 172_800 + 3_500, "{left:?}");
    });
}

#[test]
fn destroyed_range_spans_regions_of_other_stores() {
    on_two_regions(Settings::default(), async |_, client| {
        for name in ["b", "n", "s", "t"] {
            client.put(name, "old").await;
        }
        client
            .writing(Protocol::TwoPhase, &["o"], "new")
            .await
            .prewrite(&[key("o")])
            .await
            .unwrap();
        let request =
            UnsafeDestroyRangeRequest { context: None, start_key: key("b"), end_key: key("t") };
        // That store has no replica at all.
        let response = client.execute(STORES[3], request.into()).await;
        assert_eq!(response, Some(UnsafeDestroyRangeResponse::default().into()));
        for name in ["b", "m", "n", "o", "s"] {
            assert_eq!(stored(client, name).await, MvccInfo::default(), "{name}");
        }
        assert_only_version(client, "a", "old").await;
        assert_only_version(client, "t", "old").await;
    });
}

#[test]
fn collection_resolves_flushed_and_shared_locks_across_a_split() {
    for (commits, value) in [(true, "new"), (false, "old")] {
        on_two_regions(short_life(), async |_, client| {
            client.put("s", "kept").await;
            let pipelined = client.writing(Protocol::Pipelined, &["a", "m"], "new").await;
            pipelined.flush_all().await.unwrap();
            assert!(!commits || matches!(pipelined.commit_primary().await, Ending::Committed(_)));
            for (primary, decides) in [("b", commits), ("c", true), ("d", false)] {
                let mut holder = client.begin(Protocol::TwoPhase).await;
                holder.lock(&key(primary)).await.unwrap();
                assert_eq!(holder.share(&key("s")).await.unwrap(), "kept");
                assert!(!decides || matches!(holder.decide().await.0, Ending::Committed(_)));
            }
            assert!(client.split(&key("n")).await);
            collect(client).await;
            for (name, value) in [("a", value), ("m", value), ("s", "kept")] {
                assert_only_version(client, name, value).await;
            }
        });
    }
}
