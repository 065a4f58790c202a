//! The features of levels 5 and 7 on whole stores: their gate, full disks, deadlocks and plain
//! bounds.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join;
use quorate_duties::DiskRoom;
use quorate_tikv_pd::ROUNDED_PEER;
use quorate_tikv_proto::{
    kvrpcpb::{
        Context, FlushRequest, GetRequest, LockInfo, Mutation, Op, PessimisticLockRequest,
        PrewriteRequest, RawCasRequest, RawGetRequest, RawGetResponse, RawPutRequest,
        RawPutResponse,
    },
    metapb::Peer,
};
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{
    Fate, Inquiry, InquiryStep, KvRequest, KvResponse, Patience, SnapshotReader, memcomparable,
};

use super::{
    client::{Client, key},
    cluster::{STORES, Settings},
    leader::on_two_regions,
    transaction::Protocol,
};
use crate::peers::context_of;

/// Whether the answers contain `text`: to a flushed put, a flushed deletion, a shared lock, a
/// compare-and-delete and a put of the empty key.
async fn answered_with(client: &Client, text: &str) -> Vec<bool> {
    let (region, leader) = client.look_up(&key("a")).await;
    let start_ts = client.timestamp().await;
    let context = || Some(context_of(&region));
    let one = |op: Op, name| vec![Mutation { op: op.into(), key: key(name), ..Default::default() }];
    let flush = |op| FlushRequest {
        context: context(),
        mutations: one(op, "a"),
        primary_key: key("a"),
        start_ts,
        generation: 1,
        ..Default::default()
    };
    let share = PessimisticLockRequest {
        context: context(),
        mutations: one(Op::SharedPessimisticLock, "b"),
        start_version: start_ts,
        for_update_ts: start_ts,
        ..Default::default()
    };
    let delete =
        RawCasRequest { context: context(), key: key("a"), delete: true, ..Default::default() };
    let empty = RawPutRequest { context: context(), ..Default::default() };
    let mut found = Vec::new();
    for request in
        [flush(Op::Put).into(), flush(Op::Del).into(), share.into(), delete.into(), empty.into()]
    {
        found.push(format!("{:?}", client.execute(leader, request).await.unwrap()).contains(text));
    }
    found
}

#[test]
fn new_commands_wait_for_their_level_and_for_room() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let tikv = cluster.tikv(STORES[0]).unwrap();
        let room = Arc::new(DiskRoom::default());
        tikv.handle.set_feature_level(4);
        assert_eq!(answered_with(client, "needs feature level 5").await, [true; 5]);
        tikv.handle.set_feature_level(5);
        for store in STORES {
            cluster.tikv(store).unwrap().follow_disk(Arc::clone(&room));
        }
        room.observe(99, 100);
        cluster.wait(100).await;
        assert_eq!(answered_with(client, "is full").await, [true, false, false, false, true]);
        room.observe(0, 100);
        assert_eq!(answered_with(client, "is full").await, [true, true, true, false, true]);
    });
}

#[test]
fn backup_pushes_a_plain_lock_from_level_7_and_rolls_it_back_below() {
    on_two_regions(Settings::default(), async |cluster, client| {
        for (level, name, fate) in [(6, "a", Fate::Decided(0)), (7, "b", Fate::CommitsLater)] {
            let (region, leader) = client.look_up(&key(name)).await;
            cluster.tikv(leader).unwrap().handle.set_feature_level(level);
            let context = Some(context_of(&region));
            let lock_version = client.timestamp().await;
            let prewrite = PrewriteRequest {
                context: context.clone(),
                mutations: vec![Mutation { key: key(name), ..Default::default() }],
                primary_lock: key(name),
                start_version: lock_version,
                lock_ttl: u64::MAX,
                ..Default::default()
            };
            client.execute(leader, prewrite.into()).await.unwrap();
            let reader = SnapshotReader {
                timestamp: client.timestamp().await,
                patience: Patience::Attended,
            };
            cluster.wait(2 * quorate_tikv_txn::BACKUP_WAIT_MS_MAX).await;
            let lock = LockInfo { primary_lock: key(name), lock_version, ..Default::default() };
            let mut inquiry = Inquiry::new(reader, &lock, client.timestamp().await);
            for step in [InquiryStep::AskPrimary, InquiryStep::Found(fate)] {
                let request = inquiry.primary_request(context.clone()).into();
                let response = client.execute(leader, request).await.unwrap();
                let KvResponse::CheckTxnStatus(status) = response else { panic!("{response:?}") };
                assert_eq!(inquiry.on_primary(status), step);
            }
        }
    });
}

#[test]
fn deadlock_through_the_second_holder_of_a_shared_lock_is_found() {
    on_two_regions(Settings::default(), async |cluster, client| {
        let holding = async |primary| {
            let mut transaction = client.begin(Protocol::TwoPhase).await;
            transaction.lock(&key(primary)).await.unwrap();
            transaction
        };
        let mut first = holding("b").await;
        let mut second = holding("c").await;
        let mut writer = holding("d").await;
        for holder in [&mut first, &mut second] {
            holder.share(&key("m")).await.unwrap();
        }
        let closing = async {
            cluster.wait(50).await;
            second.lock_once(&key("d")).await.unwrap()
        };
        let (_, victim) = join(writer.lock_once(&key("m")), closing).await;
        assert_eq!(victim.errors[0].deadlock.as_ref().unwrap().deadlock_key, "m");
    });
}

#[test]
fn region_errors_show_each_kind_of_client_its_own_bounds() {
    on_two_regions(Settings::default(), async |_, client| {
        let (whole, leader) = client.look_up(&key("a")).await;
        assert!(client.split_at(&key("a"), key("chunks/0/17")).await);
        let bounds = async |store, request: KvRequest| {
            let response = client.execute(store, request).await.unwrap();
            let regions = response.region_error().unwrap().epoch_not_match.clone().unwrap();
            regions
                .current_regions
                .into_iter()
                .flat_map(|it| [it.start_key, it.end_key])
                .collect::<Vec<_>>()
        };
        let raw = |context| RawGetRequest { context: Some(context), ..Default::default() }.into();
        assert!(bounds(leader, raw(context_of(&whole))).await.contains(&key("chunks/0/17")));
        let get = GetRequest { context: Some(context_of(&whole)), ..Default::default() };
        assert!(
            bounds(leader, get.into()).await.contains(&memcomparable::encode(b"chunks/0").into())
        );
        let (left, leader) = client.look_up(&key("a")).await;
        let peer = Some(Peer { id: ROUNDED_PEER, store_id: leader.0.into(), ..Peer::default() });
        assert_eq!(
            bounds(leader, raw(Context { peer, ..context_of(&left) })).await,
            ["", "chunks/0/17"]
        );
    });
}

#[test]
fn empty_raw_key_moves_with_its_region() {
    on_two_regions(Settings::default(), async |_, client| {
        let empty = Bytes::new();
        let put = |context| RawPutRequest { context, value: key("v"), ..Default::default() };
        assert_eq!(client.send(&empty, put).await, Some(RawPutResponse::default()));
        assert!(
            client.order(&empty, RegionOrder::Place([0, 1, 3].map(|at| STORES[at]).into())).await
        );
        client.lead(&empty, STORES[3]).await;
        let get = |context| RawGetRequest { context, ..Default::default() };
        assert_eq!(client.send::<_, RawGetResponse>(&empty, get).await.unwrap().value, "v");
    });
}
