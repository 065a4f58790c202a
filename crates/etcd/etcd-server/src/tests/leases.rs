//! The time of leases through changes of leadership.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_etcd_api::{Front, Settings, backend::Backend, handle::lease};
use quorate_etcd_kv::{
    Command,
    lessor::{REVOKE_BATCH_MAX, REVOKING_KEYS_MAX},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp,
    TxnRequest, request_op::Request,
};
use quorate_host::oneshot::Slot;
use quorate_node::PeerMessage;

use crate::SYSTEM_GROUP;
use crate::messages::{Answer, Call};
use crate::shared::CallGuard;
use crate::testing::Cluster;

const LEASE: i64 = 7;

fn cluster() -> Cluster {
    let lease_checkpoint_interval = Duration::from_secs(1);
    Cluster::new(3, &ServerConfig { lease_checkpoint_interval, ..ServerConfig::default() })
}

fn grant(cluster: &mut Cluster, member: usize, ttl: i64) {
    let command = Command::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl });
    cluster.propose(member, &command).unwrap();
}

/// The seconds that a lease has left, by the leader; `None`: it is gone.
fn seconds_left(cluster: &mut Cluster, member: usize) -> Option<i64> {
    let handle = cluster.handle(member);
    let lease = cluster.wait(handle.lease_time_to_live(LEASE)).unwrap();
    lease.map(|lease| lease.remaining_ttl)
}

#[test]
fn late_answer_to_an_earlier_process_is_dropped() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    grant(&mut cluster, follower, 100);
    let leader = cluster.handle(leader).membership().me;
    let shared = Arc::clone(&cluster.handle(follower).0);
    let mut late = Vec::new();
    let used = shared.calls.next_id();
    for id in used.saturating_sub(100)..used + 100 {
        late.push(PeerMessage::ServiceReply { id, body: Answer::TryAgain.encode() });
    }
    drop(shared);
    cluster.crash(follower);

    let handle = cluster.handle(follower);
    let slot = Slot::anywhere();
    let mut asked = CallGuard::new(&handle.0);
    handle.0.calls.ask(&handle.0, leader, &Call::TimeToLive { id: LEASE }, &slot, &mut asked);
    for reply in late {
        handle.take_peer_message(leader, reply);
    }
    assert_eq!(handle.0.calls.len(), 1);
}

/// A renewal that resets a checkpoint is acknowledged when the leader has applied it. The next
/// leader may have the reset in its log without knowing that it is committed, and must not use the
/// checkpoint until it knows.
#[test]
fn an_acknowledged_renewal_survives_a_change_of_leader() {
    // Which of the two others wins the election is chance.
    assert!([1, 2].map(renewal_survives).contains(&true));
}

/// Whether the member so many seats behind the leader, which is not told what is committed, leads
/// next.
fn renewal_survives(behind: usize) -> bool {
    let mut cluster = cluster();
    let old = cluster.leader();
    let next = (old + behind) % 3;
    grant(&mut cluster, old, 100);
    cluster.pass_ms(30_000);
    assert_eq!(seconds_left(&mut cluster, old), Some(69));
    let last =
        |cluster: &Cluster| cluster.members[next].raft.view(SYSTEM_GROUP).unwrap().last.index;
    let before = last(&cluster);
    let handle = cluster.handle(old);
    let renewed = cluster.wait_while(handle.leases_renew(vec![LEASE]), |cluster| {
        if last(cluster) > before {
            cluster.cut.insert(next);
        }
    });
    assert_eq!(renewed.unwrap(), [Some(100)]);
    cluster.cut = [old].into();
    if cluster.leader() != next {
        return false;
    }
    let left = seconds_left(&mut cluster, next).unwrap();
    assert!(left >= 95, "{left} s are left of 100, a few seconds after the renewal");
    true
}

/// A leader whose apply side stands still loses an election and wins another one. In between,
/// others have acknowledged renewals; the clock of the first leadership must not end the lease.
#[test]
fn a_leader_never_ends_a_lease_by_the_clock_of_an_earlier_leadership() {
    let mut cluster = cluster();
    let first = cluster.leader();
    grant(&mut cluster, first, 12);
    let over_at = cluster.now_ms() + 12_000;
    cluster.hung.insert(first);
    let mut renewed_at = 0;
    for _ in 0..20 {
        let leader = cluster.leader();
        if leader == first && renewed_at > 0 {
            break;
        }
        if leader != first {
            cluster.cut.clear();
            cluster.pass_ms(1_000);
            let handle = cluster.handle(leader);
            renewed_at = cluster.now_ms();
            assert_eq!(cluster.wait(handle.leases_renew(vec![LEASE])).unwrap(), [Some(12)]);
        }
        cluster.cut = [leader].into();
    }
    assert_eq!(cluster.leader(), first, "it never leads again");
    cluster.cut.clear();
    let wait_ms = (over_at + 1_000).saturating_sub(cluster.now_ms());
    cluster.pass_ms(wait_ms);
    assert!(cluster.now_ms() < renewed_at + 12_000, "its time is not over");
    for other in (0..3).filter(|other| *other != first) {
        let lease = cluster.handle(other).reader().lease(LEASE).unwrap();
        assert!(lease.is_some(), "the lease is gone at member {other}");
    }
    cluster.hung.clear();
    assert!(seconds_left(&mut cluster, first).is_some());
}

/// A leader that looked for the keys itself, which may be a million, sent no heartbeats meanwhile.
#[test]
fn lease_keys_are_read_by_the_asked_member() {
    let mut cluster = cluster();
    let leader = cluster.leader();
    grant(&mut cluster, leader, 100);
    let keys: Vec<Bytes> = (100..200).map(|number| format!("key{number}").into()).collect();
    for key in &keys {
        let put = PutRequest { key: key.clone(), lease: LEASE, ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(put)).unwrap();
    }
    for member in [leader, (leader + 1) % 3] {
        let handle = cluster.handle(member);
        assert_eq!(handle.lease_count(), 1);
        let front = Front::new(handle, Settings::default(), Arc::default());
        let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let lease = cluster.wait(lease::time_to_live(&front, request)).unwrap();
        assert_eq!((lease.granted_ttl, &lease.keys), (100, &keys));
    }
    assert!((1..50).contains(&cluster.leader_answer_bytes_max));
    cluster.propose(leader, &Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE })).unwrap();
    let handle = cluster.handle((leader + 1) % 3);
    assert_eq!(cluster.wait(handle.lease_time_to_live(LEASE)).unwrap(), None);
    assert_eq!(cluster.handle(leader).lease_count(), 0);
}

/// A client's write waits for every revocation that is ahead of it in the log.
#[test]
fn mass_expiry_is_proposed_a_few_leases_or_one_large_lease_at_a_time() {
    for (leases, keys, proposed_max) in [(100, 1, 2 * REVOKE_BATCH_MAX), (3, REVOKING_KEYS_MAX, 1)]
    {
        let mut cluster = Cluster::new(1, &ServerConfig::default());
        cluster.leader();
        let handle = cluster.handle(0);
        for id in 1..=leases {
            cluster.propose(0, &Command::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })).unwrap();
            let put = |nth| {
                let put =
                    PutRequest { key: format!("{id}/{nth}").into(), lease: id, ..<_>::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            };
            let txn = TxnRequest { success: (0..keys).map(put).collect(), ..<_>::default() };
            cluster.propose(0, &Command::Txn(txn)).unwrap();
        }
        cluster.skip(Duration::from_mins(1));
        let expired = || handle.0.metrics.leases_expired.get();
        cluster.run_until(|_| expired() > 0);
        let begun_ms = cluster.now_ms();
        while handle.lease_count() > 0 {
            let revoked = leases.unsigned_abs() - handle.lease_count() as u64;
            assert!(expired() - revoked <= proposed_max as u64, "{} of {leases}", expired());
            cluster.step();
        }
        assert!(cluster.now_ms() - begun_ms < 100, "the steps do not wait for ticks");
    }
}
