//! A leader's guarantees: `max_ts`, locks in memory, lock waits, and refusals.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use futures_util::future::{join, join3};
use quorate_rpc::admission::{Claimant, MemoryBudget, Principal};
use quorate_tikv_proto::kvrpcpb::{
    Context, Mutation, Op, PessimisticLockRequest, PessimisticRollbackRequest,
    PessimisticRollbackResponse, PrewriteResponse, RawGetRequest, RawPutRequest, RawPutResponse,
    RawScanRequest, RawScanResponse, ScanRequest, ScanResponse,
};
use quorate_tikv_region::PLACEMENT_REGION;
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{Injection, KvRequest, KvResponse};

use super::{
    client::{Client, key, unwrapped},
    cluster::{Cluster, STORES, Settings, run},
    transaction::{Ending, Protocol},
};
use crate::{
    ScanExecutor, TikvConfig, TikvStore,
    budget::{ClientBudget, SharedLimits},
    peers::context_of,
};

/// Runs `test` with "a" on the first store and "m" on the second, both with the value "old".
pub(super) fn on_two_regions<T>(
    settings: Settings,
    test: impl AsyncFnOnce(&Rc<Cluster>, &Client) -> T,
) -> T {
    run(settings, async |cluster| {
        let client = Client::new(&cluster);
        assert!(client.split(&key("m")).await);
        for (name, store) in [("a", STORES[0]), ("m", STORES[1])] {
            client.lead(&key(name), store).await;
            client.put(name, "old").await;
        }
        test(&cluster, &client).await
    })
}

/// The event between a read and the prewrite of an older transaction.
#[derive(Clone, Copy, Debug)]
enum Change {
    Nothing,
    Transfer,
    TransferAndBack,
    Crash,
    Split,
    Merge,
    /// The leader forgets its idle leadership.
    Idleness,
}

fn commits_above_the_read(change: Change, bugs: Injection) -> bool {
    on_two_regions(Settings { bugs, ..Settings::default() }, async |cluster, client| {
        let a = key("a");
        let n = key("n");
        let writer = client.writing(Protocol::OnePhase, &["n"], "new").await;
        if matches!(change, Change::TransferAndBack) {
            client.lead(&n, STORES[2]).await;
        }
        let read_ts = client.timestamp().await;
        assert_eq!(client.get(&n, read_ts).await, Some(Bytes::new()));
        match change {
            Change::Nothing => {}
            Change::Transfer => client.lead(&n, STORES[2]).await,
            Change::TransferAndBack => client.lead(&n, STORES[1]).await,
            Change::Crash => {
                cluster.crash(STORES[1], None);
                cluster.announce_gone(STORES[1]);
                client.look_up(&n).await;
            }
            Change::Split => assert!(client.split(&key("o")).await),
            Change::Merge => {
                let source = client.look_up(&n).await.0.id;
                assert!(client.order(&a, RegionOrder::Absorb(source)).await);
            }
            Change::Idleness => cluster.wait(61_000).await,
        }
        writer.must_commit().await > read_ts
    })
}

const CHANGES_OF_LEADER: [Change; 5] =
    [Change::Transfer, Change::TransferAndBack, Change::Crash, Change::Split, Change::Merge];

#[test]
fn commit_is_above_an_earlier_read_of_the_same_leader() {
    assert!(commits_above_the_read(Change::Nothing, Injection::default()));
    assert!(commits_above_the_read(Change::Idleness, Injection::default()));
}

#[test]
fn max_ts_is_fresh_after_an_election_a_split_and_a_merge() {
    for change in CHANGES_OF_LEADER {
        assert!(commits_above_the_read(change, Injection::default()), "{change:?}");
    }
}

#[test]
fn first_prewrite_of_a_leadership_in_use_takes_no_timestamp() {
    on_two_regions(Settings::default(), async |_, client| {
        let n = key("n");
        client.lead(&n, STORES[2]).await;
        assert_eq!(client.get(&n, client.timestamp().await).await, Some(Bytes::new()));
        let writer = client.writing(Protocol::OnePhase, &["n"], "new").await;
        let later = client.timestamp().await;
        assert!(writer.must_commit().await <= later);
    });
}

/// Whether a get and a reverse scan both notice a one-phase commit that is in the log's queue.
fn reads_wait_for_the_prewrite(bugs: Injection) -> bool {
    on_two_regions(Settings { bugs, ..Settings::default() }, async |cluster, client| {
        let a = key("a");
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let version = client.timestamp().await;
        cluster.faults.borrow_mut().stalled.extend(STORES);
        let scan = |context| ScanRequest {
            context,
            start_key: key("b"),
            end_key: a.clone(),
            reverse: true,
            limit: 1,
            version,
            ..Default::default()
        };
        let read = async {
            cluster.wait(10).await;
            join(client.get_once(&a, version), client.send::<_, ScanResponse>(&a, scan)).await
        };
        let resume = async {
            cluster.wait(50).await;
            cluster.faults.take();
        };
        let (commit_ts, (get, scan), ()) = join3(writer.must_commit(), read, resume).await;
        assert!(commit_ts <= version);
        let values = [get.unwrap().value, scan.unwrap().pairs[0].value.clone()];
        assert_eq!(values[0], values[1]);
        values[0] == "new"
    })
}

#[test]
fn read_waits_for_a_prewrite_in_flight() {
    assert!(reads_wait_for_the_prewrite(Injection::default()));
}

/// Whether a commit after a read and a prewrite far in the future is visible at once.
fn survives_absurd_timestamps(bugs: Injection) -> bool {
    on_two_regions(Settings { bugs, ..Settings::default() }, async |_, client| {
        let a = key("a");
        let absurd = client.timestamp().await + (3_600_000 << 18);
        let read = client.get_once(&a, absurd).await.unwrap();
        let mut writer = client.writing(Protocol::Async, &["b"], "new").await;
        writer.start_ts = absurd;
        let is_refused = writer.decide().await.0 == Ending::Failed
            && read.error.is_some_and(|error| error.abort.starts_with("InvalidMaxTsUpdate"));
        client.put("a", "new").await <= client.timestamp().await && is_refused
    })
}

#[test]
fn absurd_timestamp_is_refused_and_delays_no_commit() {
    assert!(survives_absurd_timestamps(Injection::default()));
}

#[test]
fn timestamp_after_a_clock_jump_is_accepted() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let before = client.timestamp().await;
        // A greater step would not be followed at once.
        for skew_ms in [750, 1_500, 2_250, 3_000] {
            for store in STORES {
                cluster.set_skew(store, skew_ms);
            }
            cluster.wait(200).await;
        }
        assert!(client.put("a", "new").await > before + (3_000 << 18));
    });
}

#[cfg(feature = "mutants")]
#[test]
fn injected_bugs_of_the_leader_are_detected() {
    use quorate_tikv_txn::TxnBug;
    assert!(!commits_above_the_read(Change::Nothing, Injection::of(TxnBug::ReadLeavesMaxTs)));
    for change in CHANGES_OF_LEADER {
        assert!(!commits_above_the_read(change, Injection::of(TxnBug::StaleMaxTs)), "{change:?}");
    }
    assert!(!reads_wait_for_the_prewrite(Injection::of(TxnBug::NoMemoryLock)));
    assert!(!survives_absurd_timestamps(Injection::of(TxnBug::TimestampLimitIgnored)));
}

#[test]
fn one_phase_commit_of_a_deposed_leader_has_an_unknown_outcome() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let writer = client.writing(Protocol::OnePhase, &["a"], "new").await;
        let (region, leader) = client.look_up(&key("a")).await;
        // Its entries arrive, and the answers do not.
        cluster.faults.borrow_mut().cuts.extend(STORES.map(|other| (other, leader)));
        let request = writer.prewrite_request(&[key("a")], Some(context_of(&region))).into();
        let execute = async |tikv: Arc<TikvStore>| tikv.execute(request, None).await;
        assert_eq!(cluster.call(leader, execute).await, Some(Err(crate::UnknownOutcome)));
        cluster.faults.take();
        assert_eq!(client.get(&key("a"), client.timestamp().await).await.unwrap(), "new");
    });
}

#[test]
fn lock_wait_ends_with_the_release_or_its_timeout() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        let mut holder = client.begin(Protocol::TwoPhase).await;
        assert_eq!(holder.lock(&a).await.unwrap(), "old");
        let mut waiter = client.begin(Protocol::TwoPhase).await;
        let began_ms = cluster.now_ms();
        assert!(waiter.lock_once(&a).await.unwrap().errors[0].locked.is_some());
        assert!((200..300).contains(&(cluster.now_ms() - began_ms)));

        let began_ms = cluster.now_ms();
        let release = async {
            cluster.wait(50).await;
            let waits = cluster.tikv(STORES[0]).unwrap().lock_waits();
            assert_eq!(
                waits.iter().map(|it| it.wait_for_txn).collect::<Vec<_>>(),
                [holder.start_ts]
            );
            let request = |context| PessimisticRollbackRequest {
                context,
                start_version: holder.start_ts,
                for_update_ts: u64::MAX,
                keys: vec![a.clone()],
            };
            client.send::<_, PessimisticRollbackResponse>(&a, request).await;
        };
        let (response, ()) = join(waiter.lock_once(&a), release).await;
        assert_eq!(response.unwrap().values, ["old"]);
        assert!(cluster.now_ms() - began_ms < 100);
    });
}

#[test]
fn user_without_a_place_to_wait_gets_the_lock_at_once_and_another_waits() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        let mut holder = client.begin(Protocol::TwoPhase).await;
        holder.lock(&a).await.unwrap();
        let limits = SharedLimits::new();
        let claimant = |user| Claimant { connection: 1, principal: Principal::user(user, false) };
        let _places = limits.lock_waits.take(Some(claimant("red")), 2_048).unwrap();
        let budget = ClientBudget::of_call(&MemoryBudget::new(1 << 20).open(1));
        for (user, waits) in [("red", false), ("blue", true)] {
            let (region, leader) = client.look_up(&a).await;
            let start_version = client.timestamp().await;
            let op = Op::PessimisticLock.into();
            let request = PessimisticLockRequest {
                context: Some(context_of(&region)),
                mutations: vec![Mutation { op, key: a.clone(), ..Default::default() }],
                primary_lock: a.clone(),
                start_version,
                for_update_ts: start_version,
                wait_timeout: 200,
                ..Default::default()
            };
            let budget = limits.admit(Some(claimant(user)), 0, &budget).unwrap().into_owned();
            let lock = async move |tikv: Arc<TikvStore>| {
                tikv.execute_within(request.into(), Some(&budget)).await
            };
            let began_ms = cluster.now_ms();
            let response = cluster.call(leader, lock).await.unwrap().unwrap();
            let KvResponse::PessimisticLock(response) = response else { panic!("{response:?}") };
            assert!(response.errors[0].locked.is_some());
            assert_eq!(cluster.now_ms() - began_ms >= 200, waits, "{user}");
        }
    });
}

#[test]
fn deadlock_across_two_stores_has_one_victim() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        let m = key("m");
        let mut first = client.begin(Protocol::TwoPhase).await;
        let mut second = client.begin(Protocol::TwoPhase).await;
        assert!(first.lock(&a).await.is_some() && second.lock(&m).await.is_some());
        let first_ts = first.start_ts;
        let close_cycle = async {
            cluster.wait(30).await;
            let response = second.lock_once(&a).await.unwrap();
            second.finish(Ending::Failed).await;
            response.errors[0].deadlock.clone().unwrap()
        };
        let (survivor, deadlock) = join(first.lock(&m), close_cycle).await;
        assert_eq!(survivor.unwrap(), "old");
        assert_eq!((deadlock.lock_ts, deadlock.deadlock_key), (first_ts, m));
    });
}

#[test]
fn request_for_the_placement_region_is_refused() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let (region, _) = client.look_up(&key("z")).await;
        let context = Some(Context { region_id: PLACEMENT_REGION.0, ..context_of(&region) });
        let leader = cluster.tikv(STORES[0]).unwrap().agent.leader().unwrap();
        let get = RawGetRequest { context: context.clone(), key: key("a"), ..Default::default() };
        let put = RawPutRequest { context, key: key("a"), ..Default::default() };
        for request in [KvRequest::from(get), put.into(), RawGetRequest::default().into()] {
            let response = client.execute(leader, request).await.unwrap();
            assert!(response.region_error().unwrap().region_not_found.is_some());
        }
    });
}

#[test]
fn oversized_prewrite_is_refused_and_changes_nothing() {
    on_two_regions(Settings::default(), async |_, client| {
        let keys = [key("a"), key("b")];
        let mut writer = client.begin(Protocol::OnePhase).await;
        for key in &keys {
            writer.put(key, vec![7; 6 << 20].into());
        }
        let (region, leader) = client.look_up(&keys[0]).await;
        let request = writer.prewrite_request(&keys, Some(context_of(&region)));
        let response: PrewriteResponse =
            unwrapped(&client.execute(leader, request.into()).await.unwrap());
        assert!(response.region_error.unwrap().raft_entry_too_large.is_some());
        assert_eq!(client.get(&keys[0], client.timestamp().await).await.unwrap(), "old");
    });
}

#[derive(Debug)]
struct FullScans;

impl ScanExecutor for FullScans {
    fn run(&self, _: Box<dyn FnOnce() + Send>) {}
}

#[test]
fn long_scan_is_whole_or_refused() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let a = key("a");
        for name in ["a", "b", "c"] {
            let key = key(name);
            let value = Bytes::from(vec![7; 400 << 10]);
            let put = |context| RawPutRequest {
                context,
                key: key.clone(),
                value: value.clone(),
                ..Default::default()
            };
            assert_eq!(client.send(&key, put).await, Some(RawPutResponse::default()));
        }
        let scan = |context| RawScanRequest { context, limit: 10, ..Default::default() };
        assert_eq!(client.send::<_, RawScanResponse>(&a, scan).await.unwrap().kvs.len(), 3);

        let (region, leader) = client.look_up(&a).await;
        let request = scan(Some(context_of(&region))).into();
        let busy = async |tikv: Arc<TikvStore>| {
            let config = TikvConfig { scans: Arc::new(FullScans), ..TikvConfig::default() };
            let busy = TikvStore::new(tikv.handle.clone(), Arc::clone(&tikv.agent), config);
            busy.execute(request, None).await.unwrap()
        };
        let response = cluster.call(leader, busy).await.unwrap();
        assert!(response.region_error().unwrap().server_is_busy.is_some());
    });
}
