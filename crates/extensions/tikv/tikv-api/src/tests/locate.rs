//! A key that no store locates as changed has no version between the two timestamps, then or later.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use quorate_test_support::cases;
use quorate_tikv_proto::changes::{ChangeScope, JournalCursor, LocateRequest, MarkRequest};
use quorate_tikv_region::StoreId;
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{KeySpan, memcomparable};

use super::{
    client::{Client, key},
    cluster::{Cluster, Faults, STORES, Settings, run},
    leader::on_two_regions,
    transaction::{Ending, Protocol},
};
use crate::TikvStore;

type Cursors = Vec<Option<JournalCursor>>;

async fn mark(cluster: &Cluster) -> Cursors {
    let mark = async |tikv: Arc<TikvStore>| tikv.mark_journal(MarkRequest::default()).await.ok();
    join_all(STORES.map(async |store| cluster.call(store, mark).await.flatten())).await
}

/// Those of `names` that some store locates; all of them if a store does not answer.
async fn located<'a>(
    cluster: &Cluster,
    cursors: &Cursors,
    (from_ts, to_ts): (u64, u64),
    names: &[&'a str],
) -> Vec<&'a str> {
    let ask = async |(store, cursor): (StoreId, &Option<JournalCursor>)| {
        let request = LocateRequest { cursor: *cursor, from_ts, to_ts };
        let locate = async move |tikv: Arc<TikvStore>| tikv.locate_changes(request).await.ok();
        let answer = cluster.call(store, locate).await.flatten();
        answer.map_or(vec![ChangeScope::default()], |answer| answer.scopes)
    };
    let scopes = join_all(STORES.into_iter().zip(cursors).map(ask)).await.concat();
    let is_located = |name: &&str| {
        let has = |it: &ChangeScope| {
            KeySpan::new(it.start.clone(), it.end.clone())
                .contains(&memcomparable::encode(&key(name)))
        };
        scopes.iter().any(has)
    };
    names.iter().copied().filter(is_located).collect()
}

async fn located_now(cluster: &Cluster, client: &Client, cursors: &Cursors) -> Vec<&'static str> {
    located(cluster, cursors, (u64::MAX, client.timestamp().await), &["a", "m"]).await
}

/// Runs `test` once all replicas have applied the first values, with cursors from after that.
fn when_marked(test: impl AsyncFnOnce(&Rc<Cluster>, &Client, Cursors)) {
    on_two_regions(Settings::default(), async |cluster, client| {
        cluster.wait(2_000).await;
        test(cluster, client, mark(cluster).await).await;
    });
}

#[test]
fn only_written_regions_are_located() {
    when_marked(async |cluster, client, cursors| {
        assert_eq!(located_now(cluster, client, &cursors).await, [""; 0]);
        client.writing(Protocol::TwoPhase, &["n"], "new").await.must_commit().await;
        assert_eq!(located_now(cluster, client, &cursors).await, ["m"]);
    });
}

#[test]
fn lock_from_before_the_cursor_is_located() {
    when_marked(async |cluster, client, _| {
        let writer = client.writing(Protocol::TwoPhase, &["a"], "new").await;
        writer.prewrite(&[key("a")]).await.unwrap();
        cluster.wait(2_000).await;
        assert_eq!(located_now(cluster, client, &mark(cluster).await).await, ["a"]);
    });
}

#[test]
fn prewrite_that_no_engine_has_seen_is_located() {
    when_marked(async |cluster, client, cursors| {
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let to_ts = client.timestamp().await;
        cluster.faults.borrow_mut().stalled.extend(STORES);
        let locate = async {
            cluster.wait(10).await;
            let names = located(cluster, &cursors, (u64::MAX, to_ts), &["a", "m"]).await;
            cluster.faults.take();
            names
        };
        let (commit_ts, names) = join(writer.must_commit(), locate).await;
        assert!(commit_ts <= to_ts);
        assert_eq!(names, ["a"]);
    });
}

#[test]
fn later_commit_in_a_region_that_was_left_out_is_above_the_timestamp() {
    when_marked(async |cluster, client, cursors| {
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let to_ts = client.timestamp().await;
        assert_eq!(located(cluster, &cursors, (u64::MAX, to_ts), &["a"]).await, [""; 0]);
        assert!(writer.must_commit().await > to_ts);
    });
}

#[test]
fn restarted_store_locates_all_keys() {
    when_marked(async |cluster, client, cursors| {
        cluster.crash(STORES[2], None);
        cluster.start(STORES[2]);
        cluster.wait(2_000).await;
        mark(cluster).await;
        assert_eq!(located_now(cluster, client, &cursors).await, ["a", "m"]);
    });
}

#[test]
fn all_keys_are_located_once_the_safe_point_has_passed() {
    let settings = Settings { gc_life_time_ms: 400, ..Settings::default() };
    on_two_regions(settings, async |cluster, client| {
        let from_ts = client.timestamp().await;
        while cluster.tikv(STORES[0]).unwrap().agent.announced_safe_point() <= from_ts {
            client.timestamp().await;
            cluster.wait(200).await;
        }
        let cursors = mark(cluster).await;
        let to_ts = client.timestamp().await;
        assert_eq!(located(cluster, &cursors, (from_ts, to_ts), &["a", "m"]).await, ["a", "m"]);
    });
}

#[test]
fn timestamp_of_the_future_is_refused_and_delays_no_commit() {
    when_marked(async |cluster, client, _| {
        let to_ts = client.timestamp().await + (3_600_000 << 18);
        let request = LocateRequest { to_ts, ..LocateRequest::default() };
        let locate = async move |tikv: Arc<TikvStore>| tikv.locate_changes(request).await.is_err();
        assert_eq!(cluster.call(STORES[0], locate).await, Some(true));
        assert!(client.put("a", "new").await < to_ts);
    });
}

const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
const RUN_MS: u64 = 15_000;

/// Writes now and then, by all protocols. Some transactions pause, and some die.
async fn write_rarely(cluster: &Rc<Cluster>) {
    let client = Client::new(cluster);
    let protocols = [Protocol::TwoPhase, Protocol::Async, Protocol::OnePhase, Protocol::Pipelined];
    while cluster.now_ms() < RUN_MS {
        let names = [cluster.pick(&NAMES), cluster.pick(&NAMES)];
        let names = if cluster.one_in(2) { &names[..1] } else { &names };
        let value = cluster.serial().to_string();
        let transaction = client.writing(cluster.pick(&protocols), names, &value).await;
        cluster.wait(cluster.below(1_500)).await;
        let life_ms = if cluster.one_in(6) { cluster.below(20) } else { 10_000 };
        let (ending, has_locks) =
            cluster.within(life_ms, transaction.decide()).await.unwrap_or((Ending::Unknown, false));
        if has_locks && !cluster.one_in(4) {
            transaction.finish(ending).await;
        }
    }
}

/// Moves leaders and replicas, and now and then stalls a store's log or cuts it off.
async fn disturb(cluster: &Rc<Cluster>) {
    let client = Client::new(cluster);
    while cluster.now_ms() < RUN_MS {
        let key = key(cluster.pick(&NAMES));
        let store = cluster.pick(&STORES);
        let others = STORES.into_iter().filter(|it| *it != store);
        let mut faults = Faults::default();
        match cluster.below(5) {
            0 => _ = client.order(&key, RegionOrder::Place(others.collect())).await,
            1 => _ = faults.stalled.insert(store),
            2 => faults.cuts.extend(others.map(|other| (other, store))),
            _ => _ = client.order(&key, RegionOrder::TransferLeader(store)).await,
        }
        cluster.faults.replace(faults);
        cluster.wait(cluster.below(1_200)).await;
    }
    cluster.faults.take();
}

async fn value_at(client: &Client, name: &str, timestamp: u64) -> Bytes {
    loop {
        if let Some(value) = client.get(&key(name), timestamp).await {
            return value;
        }
    }
}

/// Reads the located keys in rounds, as the archive does. Returns each round's timestamp, with the
/// values that the archive has by then, and the number of keys that it has left out.
async fn archive(cluster: &Rc<Cluster>) -> (Vec<(u64, [Bytes; 12])>, usize) {
    let client = Client::new(cluster);
    let mut older: Cursors = vec![None; STORES.len()];
    let mut values = <[Bytes; 12]>::default();
    let mut rounds = Vec::new();
    let mut left_out = 0;
    while cluster.now_ms() < RUN_MS {
        let marked = mark(cluster).await;
        cluster.wait(510).await;
        let to_ts = client.timestamp().await;
        let changed = located(cluster, &older, (u64::MAX, to_ts), &NAMES).await;
        for (name, value) in NAMES.iter().zip(&mut values).filter(|it| changed.contains(it.0)) {
            *value = value_at(&client, name, to_ts).await;
        }
        left_out += NAMES.len() - changed.len();
        rounds.push((to_ts, values.clone()));
        older = marked.into_iter().zip(older).map(|(new, old)| new.or(old)).collect();
    }
    (rounds, left_out)
}

#[test]
fn archive_that_reads_only_located_keys_misses_no_version() {
    let mut left_out = 0;
    for seed in cases(0..1, 0..40) {
        left_out += run(Settings { seed, ..Settings::default() }, async |cluster| {
            let client = Client::new(&cluster);
            for name in &NAMES[1..] {
                assert!(client.split(&key(name)).await);
            }
            let writers = join(write_rarely(&cluster), write_rarely(&cluster));
            let ((rounds, left_out), ..) =
                join3(archive(&cluster), writers, disturb(&cluster)).await;
            for (to_ts, values) in rounds {
                for (name, value) in NAMES.iter().zip(values) {
                    assert_eq!(value_at(&client, name, to_ts).await, value, "seed {seed}: {name}");
                }
            }
            left_out
        });
    }
    assert!(left_out > NAMES.len(), "{left_out}");
}
