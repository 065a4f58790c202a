//! Members on old copies of their logs, stopped members, revoked keys, and clusters with one
//! genesis.

use bytes::Bytes;
use quorate_bft::{Effect, Event, Member, Refusal, protocol::Message, verify_anchor};
use quorate_bft_sim::stand_in::{CLUSTER, StandInKey, WITH_NONCE, members};

use crate::cluster::Cluster;

/// Restarts member 3 on these records.
fn put_back(cluster: &mut Cluster, records: Vec<Bytes>, entropy: u32) {
    cluster.members.entry(3).and_modify(|member| member.records = records);
    cluster.entropy = entropy;
    cluster.start(3, None);
}

fn own_requests(cluster: &Cluster) -> Vec<Bytes> {
    let commits = cluster.members.get(&3).into_iter().flat_map(|member| &member.commits);
    let own = commits.flat_map(|commit| &commit.batches).filter(|batch| batch.own);
    own.flat_map(|batch| batch.requests.clone()).collect()
}

#[test]
fn old_copy_takes_no_batch_of_a_lost_start_for_its_own_and_recovers() {
    // Its incarnation may be below or above the lost one.
    for (entropy, own) in [(10, vec!["later"]), (90, vec!["first", "later"])] {
        let mut cluster = Cluster::new();
        let copy = cluster.members[&3].records.clone();
        put_back(&mut cluster, copy.clone(), 50);
        cluster.submit(3, "lost");
        put_back(&mut cluster, copy, entropy);
        cluster.submit(3, "first");
        cluster.wait(1000);
        assert!(cluster.status(3).lost_records > 0);
        cluster.submit(3, "later");
        assert_eq!(own_requests(&cluster), own);
        assert_eq!(cluster.executed(1), [vec!["lost"], own].concat());
    }
}

#[test]
fn lost_votes_are_noticed_and_a_whole_log_is_not_suspected() {
    let mut cluster = Cluster::checkpointing(4);
    cluster.cut.insert(4);
    for entropy in [70, 0, 30] {
        cluster.submit(3, "a");
        cluster.wait(2000);
        assert_eq!(cluster.status(3).lost_records, 0);
        cluster.entropy = entropy;
        cluster.start(3, cluster.members[&3].anchor.clone());
    }
    let copy = cluster.members[&3].records.clone();
    cluster.submit(2, "b");
    put_back(&mut cluster, copy, 0);
    cluster.wait(1000);
    assert!(cluster.status(3).lost_records > 0);
}

#[test]
fn stopped_member_gives_a_block_that_it_did_not_know_to_be_committed() {
    let mut cluster = Cluster::new();
    cluster.submit(2, "acknowledged");
    assert_eq!(cluster.executed(2), ["acknowledged"]);
    cluster.start(3, None);
    assert!(cluster.executed(3).is_empty());
    let mut effects = Vec::new();
    assert!(cluster.members[&3].engine.clone().commit_certified(&mut effects) > 0);
    let has_it = |effect: &Effect| matches!(effect, Effect::Commit(it) if it.batches.iter().any(|it| it.requests == ["acknowledged"]));
    assert!(effects.iter().any(has_it));
}

#[test]
fn revoked_leader_is_replaced_and_its_requests_do_not_execute() {
    let mut cluster = Cluster::new();
    for member in cluster.members.values_mut().skip(1) {
        member.engine.set_revoked([1].into());
    }
    cluster.submit(1, "revoked");
    cluster.submit(3, "a");
    cluster.wait(10_000);
    assert_eq!((cluster.executed(4), cluster.status(4).leader), (vec!["a".into()], 2));
    // It gains nothing by connecting under another member's id.
    let proposal = cluster.sent.iter().find(|(from, ..)| *from == 1).unwrap().2.clone();
    assert_eq!(cluster.deliver(3, 4, proposal), Some(Refusal::Revoked));
}

/// A cluster in epoch 1, whose members have this description. Its genesis is always the same.
fn in_second_epoch(info: &'static str, first_request: &'static str) -> Cluster {
    let mut cluster = Cluster::checkpointing(4);
    cluster.submit(2, first_request);
    let next: Vec<_> =
        members(1..=4).into_iter().map(|it| Member { info: info.into(), ..it }).collect();
    for id in 1..=3 {
        cluster.step(id, Event::Approve(next.clone()));
    }
    cluster.wait(1000);
    assert!((1..=4).all(|id| cluster.status(id).epoch == 1));
    cluster
}

#[test]
fn nonce_keeps_out_what_an_earlier_cluster_with_the_same_genesis_has_signed() {
    for (info, refusal) in [("plain", None), (WITH_NONCE, Some(Refusal::BadSignature))] {
        let mut earlier = in_second_epoch(info, "earlier");
        earlier.cut.insert(4);
        earlier.wait(20_000);
        earlier.submit(3, "replayed");
        let mut cluster = in_second_epoch(info, "acknowledged");
        let last = |of, is_wanted: fn(&Message) -> bool| {
            earlier.messages(of).filter(is_wanted).last().unwrap().encode(CLUSTER)
        };
        let batch = last(3, |it| matches!(it, Message::Batch { .. }));
        let anchor = last(1, |it| matches!(it, Message::Anchor { .. }));
        let status = last(1, |it| matches!(it, Message::Status { .. }));
        for message in [batch, anchor, status] {
            assert_eq!(cluster.deliver(4, 2, message), refusal, "{info}");
        }

        let [theirs, ours] = [&earlier, &cluster].map(|it| it.members[&1].anchor.clone().unwrap());
        verify_anchor(&cluster.genesis, &StandInKey(0), &theirs).unwrap();
        let engine = &cluster.members[&2].engine;
        assert_eq!([theirs, ours].map(|it| engine.is_continued_by(&it)), [false, true]);
    }
}

#[test]
fn batch_that_waits_for_an_epoch_with_a_nonce_executes_and_a_restart_keeps_the_nonce() {
    let mut cluster = in_second_epoch(WITH_NONCE, "first");
    cluster.cut.insert(4);
    cluster.submit(4, "waited");
    let next: Vec<_> =
        members(1..=5).into_iter().map(|it| Member { info: WITH_NONCE.into(), ..it }).collect();
    cluster.cut.clear();
    // The fourth member has the blocks, but its batch reaches no peer before the epoch ends.
    for id in 1..=3 {
        cluster.step(id, Event::Approve(next.clone()));
    }
    cluster.wait(5000);
    assert_eq!(cluster.status(4).epoch, 2);
    assert_eq!(cluster.executed(1), ["first", "waited"]);
    cluster.start(2, cluster.members[&2].anchor.clone());
    cluster.submit(2, "restarted");
    cluster.wait(5000);
    assert_eq!(cluster.executed(1), ["first", "waited", "restarted"]);
}
