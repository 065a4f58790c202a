//! The calls of PD's newer Go client: region queries, discovery, GC states and barriers.

use futures_util::{StreamExt, stream};
use quorate_rpc::Code;
use quorate_tikv_proto::{meta_storagepb, pdpb};

use super::service::started;
use crate::service::{cluster as calls, gc_state, regions};

#[test]
fn region_queries_keep_their_order_and_are_bounded() {
    let mut cluster = started(1);
    let keys = vec!["z".into(), "a".into(), "y".into()];
    let requests = [
        pdpb::QueryRegionRequest { prev_keys: keys.clone(), keys, ..Default::default() },
        pdpb::QueryRegionRequest { ids: vec![1, 3, 99], ..Default::default() },
        pdpb::QueryRegionRequest { ids: vec![3; 16_385], ..Default::default() },
    ];
    let replies = regions::queries(
        cluster.core(2),
        std::sync::Arc::default(),
        stream::iter(requests.map(Ok)),
    );
    let replies: Vec<_> = cluster.run(replies.collect());
    let [Ok(by_key), Ok(by_id), Err(refusal)] = &replies[..] else { panic!("{replies:?}") };
    assert_eq!(by_key.key_id_map, [3, 2, 3]);
    assert_eq!(by_key.prev_key_id_map, [2, 0, 2]);
    assert!([2, 3].iter().all(|id| by_key.regions_by_id[id].leader.is_some()));
    assert!(by_id.regions_by_id.keys().eq(&[3]));
    assert_eq!(refusal.code(), Code::InvalidArgument);
}

#[test]
fn batches_of_ids_are_disjoint_and_bounded() {
    let mut cluster = started(2);
    let core = cluster.core(2);
    let mut take =
        |count| cluster.run(calls::alloc_id(&core, pdpb::AllocIdRequest { header: None, count }));
    let [one, ten, next] = [0, 10, 1].map(|count| take(count).unwrap());
    assert_eq!((one.count, ten.count, ten.id, next.id), (1, 10, one.id + 10, one.id + 11));
    assert_eq!(take(65_537).unwrap_err().code(), Code::InvalidArgument);
}

#[test]
fn meta_storage_answers_only_for_microservices() {
    let mut cluster = started(3);
    let core = cluster.core(2);
    for (key, end, is_served) in
        [("/ms/77/tso", "", true), ("/ms/", "/ms0", true), ("/ms/", "\0", false), ("/a", "", false)]
    {
        let request =
            meta_storagepb::GetRequest { header: None, key: key.into(), range_end: end.into() };
        assert_eq!(cluster.run(calls::find_microservice(&core, request)).is_ok(), is_served);
    }
}

#[test]
fn barriers_of_both_kinds_hold_the_safe_point() {
    let mut cluster = started(4);
    let core = &cluster.core(2);
    let now = cluster.timestamp(2);
    let set = |barrier_ts| {
        let barrier_id = "job".into();
        let ttl_seconds = i64::MAX;
        gc_state::set_barrier(
            core,
            pdpb::SetGcBarrierRequest { barrier_id, barrier_ts, ttl_seconds, ..Default::default() },
        )
    };
    let advance = |keyspace_scope| {
        let request =
            pdpb::AdvanceTxnSafePointRequest { header: None, keyspace_scope, target: now };
        gc_state::advance_txn_safe_point(core, request)
    };
    let collect = || {
        let request = pdpb::AdvanceGcSafePointRequest { target: now, ..Default::default() };
        gc_state::advance_gc_safe_point(core, request)
    };
    cluster.run(async {
        core.hold_safe_point("gc_worker".into(), now - 20, u64::MAX).await.unwrap();
        let scoped = set(now - 9).await.unwrap().new_barrier_info.unwrap();
        let request = pdpb::SetGlobalGcBarrierRequest {
            header: None,
            barrier_id: "job".into(),
            barrier_ts: now - 5,
            ttl_seconds: 60,
        };
        gc_state::set_global_barrier(core, request).await.unwrap();
        let all = gc_state::get_all(core, pdpb::GetAllKeyspacesGcStatesRequest::default());
        let all = all.await.unwrap();
        assert_eq!(all.gc_states[1].gc_barriers, std::slice::from_ref(&scoped));
        assert!(all.global_gc_barriers.iter().map(|it| it.barrier_ts).eq([now - 5]));

        let refusal = advance(Some(pdpb::KeyspaceScope::default())).await.unwrap_err();
        assert!(refusal.message().starts_with("keyspace 0 shares"));
        let held = advance(None).await.unwrap();
        assert!(held.new_txn_safe_point == now - 9 && held.blocker_description.contains("job"));
        assert_eq!(set(now - 10).await.unwrap_err().code(), Code::FailedPrecondition);
        assert_eq!(collect().await.unwrap_err().code(), Code::FailedPrecondition);

        let request =
            pdpb::DeleteGcBarrierRequest { barrier_id: "job".into(), ..Default::default() };
        let deleted = gc_state::delete_barrier(core, request).await.unwrap();
        assert_eq!(deleted.deleted_barrier_info, Some(scoped));
        assert_eq!(advance(None).await.unwrap().new_txn_safe_point, now - 5);
        let request = pdpb::DeleteGlobalGcBarrierRequest { header: None, barrier_id: "job".into() };
        gc_state::delete_global_barrier(core, request).await.unwrap();
        assert_eq!(advance(None).await.unwrap().old_txn_safe_point, now - 5);
        assert_eq!(collect().await.unwrap().new_gc_safe_point, now);
        let state = gc_state::get(core, pdpb::GetGcStateRequest::default()).await.unwrap();
        assert_eq!(state.gc_state.unwrap().txn_safe_point, now);
    });
}
