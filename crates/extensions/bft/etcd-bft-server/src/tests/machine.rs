//! Blocks of honest and of lying members.

use quorate_bft::REQUEST_BYTES_MAX;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{Command, MemberInfo, RequestError, auth::AuthChange};
use quorate_etcd_proto::{authpb, etcdserverpb as pb};
use quorate_random::SplitMix64;

use super::{apply, empty_machine, put, request};
use crate::{
    fuzz::bft_member,
    request::{ANNOUNCEMENT_BYTES_MAX, Announcement, PASSWORD_HASH_BYTES_MAX, Request},
};

fn grant(id: i64, ttl: i64) -> Request {
    request(&Command::LeaseGrant(pb::LeaseGrantRequest { ttl, id }))
}

fn announce(quota_bytes: u64, url: &str) -> Request {
    Request::Announce(Announcement { client_urls: vec![url.into()], quota_bytes })
}

#[test]
fn a_lease_lasts_its_whole_ttl_from_the_block_after_its_renewal() {
    let mut machine = empty_machine();
    let mut lives = |time_ms, requests: &[Request]| {
        apply(&mut machine, 1, time_ms, requests);
        machine.keys == 1
    };
    // The time of the granting block is stale.
    assert!(lives(0, &[grant(7, 2), put("k", "v", 7)]));
    assert!(lives(0, &[]), "an epoch's first block repeats the stale time");
    assert!(lives(900, &[]) && lives(1_900, &[]) && lives(2_899, &[]));
    assert!(lives(2_900, &[Request::Renew(vec![7])]), "a renewal in the last block counts");
    assert!(lives(3_000, &[]));
    assert!(lives(1_000_000, &[]), "an outage counts as one second");
    assert!(lives(1_000_999, &[]) && !lives(1_001_000, &[]));
    assert_eq!(machine.leases().0, 0);
}

#[test]
fn commands_that_no_client_can_send_are_counted_and_skipped() {
    let mut machine = empty_machine();
    let password = vec![0; PASSWORD_HASH_BYTES_MAX + 1].into();
    let user = authpb::User { password, ..Default::default() };
    let hostile = [
        request(&AuthChange::UserChangePassword(user).into()),
        request(&AuthChange::TokenKey(vec![0; PASSWORD_HASH_BYTES_MAX + 1].into()).into()),
        put("k", vec![0; REQUEST_BYTES_MAX], 0),
        request(&Command::RaiseLevel(4)),
        request(&Command::MemberInfo(MemberInfo::default())),
        request(&Command::LeaseCheckpoint(pb::LeaseCheckpointRequest::default())),
        Request::Command(vec![200, 1, 2].into()),
        announce(1, &"u".repeat(ANNOUNCEMENT_BYTES_MAX)),
        announce(1, "\u{1b}[2J"),
    ];
    assert_eq!(apply(&mut machine, 3, 0, &hostile).skipped, [((3, "request"), 9)].into());
    assert_eq!(machine.checkpoint(1).unwrap(), empty_machine().checkpoint(1).unwrap());
}

#[test]
fn one_member_can_neither_lift_nor_lower_the_quota() {
    for liars_quota in [0, u64::MAX] {
        let mut machine = empty_machine();
        for (member, quota) in [(1, liars_quota), (2, 5_000), (3, 5_000), (4, 5_000)] {
            apply(&mut machine, member, 0, &[announce(quota, "u")]);
        }
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        let disarm = request(&Command::Alarm(pb::AlarmRequest { action, member_id: 1, alarm: 1 }));
        let is_full = [(); 4].map(|()| {
            let output = apply(&mut machine, 1, 0, &[disarm.clone(), put("k", vec![0; 3_000], 0)]);
            matches!(output.answers[1].1, Err(ServerError::Request(RequestError::NoSpace)))
        });
        assert_eq!(is_full, [false, false, true, true]);
    }
}

#[test]
fn mutated_requests_neither_stop_nor_split_members() {
    let key = || "k".into();
    let range = pb::RangeRequest { key: key(), range_end: "z".into(), ..Default::default() };
    let kept =
        pb::PutRequest { key: key(), ignore_value: true, prev_kv: true, ..Default::default() };
    let success =
        [pb::request_op::Request::RequestRange(range), pb::request_op::Request::RequestPut(kept)];
    let success = success.map(|it| pb::RequestOp { request: Some(it) }).into();
    let user =
        authpb::User { name: "root".into(), roles: vec!["root".into()], ..Default::default() };
    let honest = [
        grant(7, 2),
        put("k", vec![1; 70], 7),
        put("l", "v", 0),
        request(&Command::Txn(pb::TxnRequest { success, ..Default::default() })),
        Request::Renew(vec![7, 8]),
        request(&Command::DeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() })),
        request(&Command::Compaction(pb::CompactionRequest { revision: 4, physical: true })),
        request(&Command::Alarm(pb::AlarmRequest { action: 1, member_id: 1, alarm: 2 })),
        request(&AuthChange::UserAdd(user).into()),
        request(&AuthChange::Enable(true).into()),
        announce(100, "u"),
    ];
    let mut random = SplitMix64::new(1);
    for round in 0..quorate_test_support::cases(50, 150) {
        let mut input = Vec::new();
        for request in &honest {
            let mut bytes = request.encode(1).to_vec();
            let [chance, at, value, ..] = random.draw().to_le_bytes();
            if chance < 100 {
                let at = usize::from(at) % bytes.len();
                bytes[at] = value;
            }
            input.push(bytes.len().try_into().unwrap());
            input.extend(bytes);
        }
        bft_member(&input).unwrap_or_else(|error| panic!("round {round}: {error:#}"));
    }
    bft_member(&[0x12, 7, 6, 0x12, 1, b'k', 0x1a, 1, b'v', 0x18, 1]).unwrap();
}

#[test]
fn a_blocks_purge_goes_in_slices_of_bytes_and_ends_before_a_checkpoint() {
    let compaction = pb::CompactionRequest { revision: 25, physical: false };
    let [mut sliced, mut pressed] = [(); 2].map(|()| {
        let mut machine = empty_machine();
        apply(&mut machine, 1, 0, &vec![put("k", vec![7; 1 << 20], 0); 24]);
        apply(&mut machine, 1, 0, &[request(&Command::Compaction(compaction))]);
        assert!(machine.owes_purge() && machine.is_purging);
        assert!((7 << 20..10 << 20).contains(&machine.layers.bytes()));
        machine
    });
    sliced.purge_slice().unwrap();
    assert!(!sliced.owes_purge() && !sliced.is_purging && sliced.layers.bytes() < 2 << 20);
    assert_eq!(sliced.checkpoint(2).unwrap(), pressed.checkpoint(2).unwrap());
}
