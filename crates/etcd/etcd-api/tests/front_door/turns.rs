//! Locks and elections on the server.

use std::time::Duration;

use quorate_etcd_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest},
    grpc::{kv_client::KvClient, lease_client::LeaseClient},
    grpc_election::election_client::ElectionClient,
    grpc_lock::lock_client::LockClient,
    v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest},
    v3lockpb::{LockRequest, UnlockRequest},
};
use quorate_test_support::Wait;
use tonic::{Code, transport::Channel};

use crate::server::{Home, assert_refused};

fn lock_with(lease: i64) -> LockRequest {
    LockRequest { name: "l".into(), lease }
}

/// The number of waiters in the queue `l`.
async fn places(kv: &mut KvClient<Channel>) -> i64 {
    let all = RangeRequest { key: "l/".into(), range_end: "l0".into(), ..RangeRequest::default() };
    kv.range(all).await.unwrap().into_inner().count
}

async fn until(kv: &mut KvClient<Channel>, count: i64) {
    let wait = Wait::begin();
    while places(kv).await != count {
        wait.pause_async("the queue has another length").await;
    }
}

#[tokio::test]
async fn a_lock_has_one_holder_at_a_time_each_with_a_greater_token() {
    let home = Home::open();
    let mut kv = KvClient::new(home.channel().await);
    let mut leases = LeaseClient::new(home.channel().await);
    for id in 1..=4 {
        leases.lease_grant(LeaseGrantRequest { ttl: 100, id }).await.unwrap();
    }
    let mut client = LockClient::new(home.channel().await);
    let first = client.lock(lock_with(1)).await.unwrap().into_inner();
    assert_eq!((&*first.key, first.create_revision), (&b"l/1"[..], first.header.unwrap().revision));
    let again = client.lock(lock_with(1)).await.unwrap().into_inner();
    assert_eq!(again.create_revision, first.create_revision, "it holds it already");
    // A holder that locks again and cancels must not lose its lock.
    for _ in 0..20 {
        let mut client = LockClient::new(home.channel().await);
        let repeated = tokio::time::timeout(Duration::from_micros(300), client.lock(lock_with(1)));
        drop(repeated.await);
    }
    assert_eq!(places(&mut kv).await, 1);
    let waits = |lease, mut client: LockClient<Channel>| {
        tokio::spawn(async move { client.lock(lock_with(lease)).await })
    };
    // One after the other, so that their order is known.
    let second = waits(2, client.clone());
    until(&mut kv, 2).await;
    let third = waits(3, LockClient::new(home.channel().await));
    until(&mut kv, 3).await;
    let fourth = waits(4, client.clone());
    until(&mut kv, 4).await;
    third.abort();
    until(&mut kv, 3).await;
    assert!(!second.is_finished() && !fourth.is_finished());
    client.unlock(UnlockRequest { key: first.key }).await.unwrap();
    let second = second.await.unwrap().unwrap().into_inner();
    assert!(second.create_revision > first.create_revision);
    assert!(!fourth.is_finished());
    leases.lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    assert!(fourth.await.unwrap().unwrap().into_inner().create_revision > second.create_revision);
    let missing = client.lock(lock_with(77)).await;
    assert_refused(missing, Code::NotFound, "etcdserver: requested lease not found");
    let other = LockRequest { name: "other".into(), lease: 0 };
    assert!(client.lock(other).await.unwrap().into_inner().key.starts_with(b"other/"));
}

#[tokio::test]
async fn waiter_keeps_its_place_when_its_member_stops() {
    let home = Home::open();
    let mut leases = LeaseClient::new(home.channel().await);
    for id in 1..=2 {
        leases.lease_grant(LeaseGrantRequest { ttl: 100, id }).await.unwrap();
    }
    let mut client = LockClient::new(home.channel().await);
    client.lock(lock_with(1)).await.unwrap();
    let waiter = tokio::spawn(async move { client.lock(lock_with(2)).await });
    until(&mut KvClient::new(home.channel().await), 2).await;

    let Home { server, running, .. } = home;
    tokio::task::spawn_blocking(|| running.stop()).await.unwrap();
    waiter.await.unwrap().unwrap_err();
    let home = Home::over(server, <_>::default());
    assert_eq!(places(&mut KvClient::new(home.channel().await)).await, 2);
}

#[tokio::test]
async fn whoever_is_elected_is_seen_until_it_resigns() {
    let home = Home::open();
    let mut client = ElectionClient::new(home.channel().await);
    let name = || LeaderRequest { name: "e".into() };
    assert_refused(client.leader(name()).await, Code::Unknown, "election: no leader");
    let campaign =
        |value: &'static str| CampaignRequest { name: "e".into(), lease: 0, value: value.into() };
    let mut seen = client.observe(name()).await.unwrap().into_inner();
    let one = client.campaign(campaign("one")).await.unwrap().into_inner().leader;
    let mut next = async || seen.message().await.unwrap().unwrap().kv.unwrap().value;
    assert_eq!(next().await, "one");
    let mut other = client.clone();
    let two = tokio::spawn(async move { other.campaign(campaign("two")).await });
    let proclaimed = ProclaimRequest { leader: one.clone(), value: "uno".into() };
    client.proclaim(proclaimed.clone()).await.unwrap();
    assert_eq!(next().await, "uno");
    assert_eq!(client.leader(name()).await.unwrap().into_inner().kv.unwrap().value, "uno");
    client.resign(ResignRequest { leader: one }).await.unwrap();
    two.await.unwrap().unwrap();
    assert_eq!(next().await, "two");
    assert_refused(client.proclaim(proclaimed).await, Code::Unknown, "election: not leader");
    // For a moment there is no leader.
    let two = client.leader(name()).await.unwrap().into_inner().kv.unwrap();
    let leader = LeaderKey { name: "e".into(), key: two.key, rev: two.create_revision, lease: 0 };
    client.resign(ResignRequest { leader: Some(leader) }).await.unwrap();
    client.campaign(campaign("three")).await.unwrap();
    assert_eq!(next().await, "three");
    let nameless = client.resign(ResignRequest { leader: None }).await;
    assert_refused(nameless, Code::Unknown, "\"leader\" field must be provided");
}
