//! Members on old copies of their logs, stopped members, and revoked keys.

use bytes::Bytes;
use quorate_bft::{Effect, Refusal};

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
