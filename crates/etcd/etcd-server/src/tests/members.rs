//! Members come and go, and the others know it.

use std::task::{Context, Waker};

use bytes::Bytes;
use quorate_etcd_api::backend::{Backend, MembersChange, MembersError, ServerError};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_host::RecoveredIdentity;
use quorate_node::{Admission, DirectoryId};
use quorate_raft::{Membership, NodeId};

use crate::SYSTEM_GROUP;
use crate::members::{ReplacementStatus, fate};
use crate::testing::Cluster;

mod quorum;
mod stores;

fn urls(name: &str) -> Vec<String> {
    vec![format!("http://{name}:2380")]
}

/// Has a member change the members. Nothing but a refusal may keep it from that.
fn change(cluster: &mut Cluster, asked: usize, change: MembersChange) -> Result<u64, MembersError> {
    let handle = cluster.handle(asked);
    match cluster.wait(async move { handle.change_members(change).await }) {
        Ok(id) => Ok(id),
        Err(ServerError::Members(refusal)) => Err(refusal),
        Err(other) => panic!("{other:?}"),
    }
}

fn add(
    cluster: &mut Cluster,
    asked: usize,
    name: &str,
    is_learner: bool,
) -> Result<u64, MembersError> {
    change(
        cluster,
        asked,
        MembersChange::Add { peer_urls: urls(name), is_learner, is_witness: false },
    )
}

fn membership(cluster: &Cluster, number: usize) -> Membership {
    cluster.members[number].handle.0.replica.members()
}

fn id(cluster: &Cluster, number: usize) -> u64 {
    cluster.members[number].handle.membership().me.0
}

fn put(cluster: &mut Cluster, asked: usize, key: u8) {
    let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
    cluster.propose(asked, &Command::Put(request)).unwrap();
}

#[test]
fn a_new_member_gets_its_vote_and_the_leader_may_leave() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    put(&mut cluster, follower, 1);
    let added = add(&mut cluster, follower, "m3", false).unwrap();
    assert!(membership(&cluster, leader).learners.contains(&NodeId(added)));
    let new = cluster.join(follower);
    assert_eq!(id(&cluster, new), added);
    cluster.run_until(|cluster| membership(cluster, new).voters.contains(&NodeId(added)));

    let leaves = id(&cluster, leader);
    assert_eq!(change(&mut cluster, follower, MembersChange::Remove(leaves)), Ok(leaves));
    // It hears of it, and its clients hear what became of theirs, before it ends.
    put(&mut cluster, leader, 2);
    cluster.run_until(|cluster| cluster.members[leader].tasks.removed().is_some());
    cluster.cut.insert(leader);
    put(&mut cluster, new, 3);
    cluster.run_until(|cluster| cluster.met(new).len() == 3);
    let listed = cluster.members[new].handle.members();
    let names: Vec<_> = listed.iter().map(|member| member.name.as_str()).collect();
    assert!(names.contains(&"m3") && !names.contains(&format!("m{leader}").as_str()), "{names:?}");
    assert_eq!(
        change(&mut cluster, new, MembersChange::Remove(leaves)),
        Err(MembersError::NotFound)
    );
}

/// A former member that no peer knows as one is never told, and runs for ever.
#[test]
fn member_that_published_nothing_is_known_as_removed_without_its_tombstone() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let old = cluster.leader();
    let follower = (old + 1) % 3;
    let silent = add(&mut cluster, old, "m3", true).unwrap();
    let handle = cluster.handle(old);
    let mut removal = Box::pin(handle.change_members(MembersChange::Remove(silent)));
    let mut cx = Context::from_waker(Waker::noop());
    // The leader commits the removal, and never gets to propose the tombstone.
    while cluster.members[old].raft.view(SYSTEM_GROUP).unwrap().membership.contains(NodeId(silent))
    {
        assert!(removal.as_mut().poll(&mut cx).is_pending());
        cluster.step();
    }
    cluster.hung.insert(old);
    cluster.step();
    cluster.cut.insert(old);

    cluster.run_until(|cluster| {
        let infos = cluster.handle(follower).reader().member_infos().unwrap();
        infos.iter().any(|info| info.id == silent && info.is_gone)
    });
}

/// It lost its votes and entries, but not its identity.
#[test]
fn a_damaged_member_is_replaced_and_its_process_goes_on() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let victim = (leader + 1) % 3;
    put(&mut cluster, leader, 1);
    cluster.pass_ms(1_000);
    let old = NodeId(id(&cluster, victim));
    let peer_info = cluster.members[victim].handle.peer_info();
    let directory = peer_info.directory;
    assert_eq!(cluster.members[leader].handle.admits(old, peer_info), Admission::Admitted);
    cluster.cut.insert(victim);
    let guessed = DirectoryId(directory.0 + 1);
    cluster.members[leader].handle.replace(old, guessed);
    cluster.pass_ms(3_000);
    assert!(membership(&cluster, leader).contains(old), "whoever asks did not know its directory");

    let identity = cluster.members[victim].handle.membership().clone();
    let remains = RecoveredIdentity { identity, directory };
    let own = urls(&format!("m{victim}"));
    let new = loop {
        let others = (0..3).filter(|number| *number != victim);
        let told: Vec<_> = others.map(|number| cluster.members[number].handle.roster()).collect();
        match fate(&remains, &own, &told).unwrap().0 {
            ReplacementStatus::Replaced(new) => break new,
            // Also when it is asked for again and again.
            ReplacementStatus::Replaceable => {
                cluster.members[leader].handle.replace(old, directory);
            }
            ReplacementStatus::Stuck(why) => panic!("{why}"),
        }
        cluster.pass_ms(300);
        assert!(cluster.now_ms() < 30_000, "it is not replaced");
    };
    let me = new.me;
    assert!(!new.members.contains_key(&old) && new.members.len() == 2, "{new:?}");
    cluster.cut.clear();
    cluster.go_on_as(victim, new);
    cluster.run_until(|cluster| membership(cluster, victim).voters.contains(&me));
    let voters = membership(&cluster, leader).voters;
    assert!(!voters.contains(&old) && voters.len() == 3, "{voters:?}");
    let range = RangeRequest { key: vec![1].into(), ..RangeRequest::default() };
    let found = cluster.members[victim].handle.0.state.reader.load().range(&range).unwrap();
    assert_eq!(found.count, 1);
}

#[test]
fn unstarted_member_blocks_no_promotion() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    // Ids are drawn: some are lower than that of the one that starts.
    for number in 0..4 {
        add(&mut cluster, 0, &format!("never{number}"), false).unwrap();
    }
    let added = add(&mut cluster, 0, "m1", false).unwrap();
    let new = cluster.join_as(0, "m1");
    assert_eq!(id(&cluster, new), added);
    cluster.run_until(|cluster| membership(cluster, new).voters.contains(&NodeId(added)));
}

#[test]
fn what_would_do_harm_or_makes_no_sense_is_refused() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let one = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let mut refusal = |asked: MembersChange| change(&mut cluster, one, asked).unwrap_err();
    let add = |url: &str, is_learner| MembersChange::Add {
        peer_urls: vec![url.into()],
        is_learner,
        is_witness: false,
    };
    assert_eq!(refusal(add("http://m1:2380", false)), MembersError::UrlExists);
    assert_eq!(refusal(add("m9:2380", false)), MembersError::BadUrls);
    for url in ["http://m\n9:2380", "http://m9\u{1b}[2J:2380", "unix://a\u{85}"] {
        assert_eq!(refusal(add(url, false)), MembersError::BadUrls, "{url:?}");
    }
    assert_eq!(
        refusal(add(&format!("http://{}:1", "m".repeat(300)), false)),
        MembersError::BadUrls
    );
    let peer_urls = (1..=17).map(|port| format!("http://m9:{port}")).collect();
    assert_eq!(
        refusal(MembersChange::Add { peer_urls, is_learner: false, is_witness: false }),
        MembersError::BadUrls
    );
    assert_eq!(refusal(MembersChange::Remove(7)), MembersError::NotFound);
    assert_eq!(refusal(MembersChange::Promote(7)), MembersError::NotFound);
    let one_id = id(&cluster, one);
    let other_id = id(&cluster, other);
    let mut refusal = |asked: MembersChange| change(&mut cluster, one, asked).unwrap_err();
    assert_eq!(refusal(MembersChange::Promote(one_id)), MembersError::NotLearner);
    let update = MembersChange::Update { id: one_id, peer_urls: urls("m2") };
    let taken = if one == 2 { one_id } else { other_id };
    if taken != one_id {
        assert_eq!(refusal(update), MembersError::UrlExists);
    }
    let learner = change(&mut cluster, one, add("http://m8:2380", true)).unwrap();
    let mut refusal = |asked: MembersChange| change(&mut cluster, one, asked).unwrap_err();
    assert_eq!(refusal(add("http://m9:2380", true)), MembersError::TooManyLearners);
    assert_eq!(refusal(MembersChange::Promote(learner)), MembersError::LearnerNotReady);

    // Of three voters one is silent: without another one no majority is left.
    cluster.cut.insert(other);
    cluster.pass_ms(3_000);
    let leader = cluster.leader();
    let rest =
        if leader == one { (0..3).find(|it| *it != one && *it != other).unwrap() } else { one };
    let rest_id = id(&cluster, rest);
    let refusal = change(&mut cluster, leader, MembersChange::Remove(rest_id));
    assert_eq!(refusal, Err(MembersError::NotEnoughStarted));
    assert_eq!(change(&mut cluster, leader, MembersChange::Remove(other_id)), Ok(other_id));
}

/// A member that was down while the others were replaced or moved must still be able to reach them.
#[test]
fn unknown_peers_are_tracked_without_a_leader() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    cluster.pass_ms(300);
    let found = |cluster: &Cluster, number: usize, peer: u64| {
        cluster.members[number].handle.found_at(NodeId(peer), format!("elsewhere:{peer}"));
    };
    found(&cluster, leader, 77);
    cluster.pass_ms(300);
    assert_eq!(cluster.met(leader).len(), 3);
    let away = (leader + 1) % 3;
    cluster.cut.insert(away);
    cluster.pass_ms(5_000);
    let moved = id(&cluster, leader);
    (77..200).chain([moved]).for_each(|peer| found(&cluster, away, peer));
    cluster.pass_ms(300);
    let met = cluster.met(away);
    assert_eq!(met.len(), 3 + 16, "so many are remembered");
    assert_eq!(met.get(&NodeId(77)), Some(&"elsewhere:77".to_owned()));
}

/// Two members with data and one without: any of them may go.
#[test]
fn a_witness_keeps_a_cluster_of_two_going() {
    let mut cluster = Cluster::new(2, &ServerConfig::default());
    let first = cluster.leader();
    put(&mut cluster, first, 1);
    let added = MembersChange::Add { peer_urls: urls("w"), is_learner: false, is_witness: true };
    let witness = NodeId(change(&mut cluster, first, added).unwrap());
    let third = cluster.join_as(first, "w");
    assert!(witness.is_witness() && cluster.handle(third).is_witness());
    cluster.run_until(|cluster| membership(cluster, first).voters.contains(&witness));
    let through = cluster.handle(first);
    let direct = cluster.handle(third);
    cluster.wait(async move {
        let told = through.raft_of_witness(witness.0).await.unwrap();
        assert_eq!(told.incarnation, direct.raft().await.unwrap().incarnation);
        assert!(through.raft_of_witness(witness.0 ^ 1).await.is_err());
    });

    let mut key = 1;
    for gone in [1 - first, first, third, first, 1 - first, 0, 1] {
        // Each has what it needs to go on without one of the others.
        cluster.pass_ms(500);
        cluster.cut.insert(gone);
        let there = (0..2).find(|number| *number != gone).unwrap();
        for _ in 0..5 {
            key += 1;
            put(&mut cluster, there, key);
        }
        let applied = cluster.handle(there).reader().applied().index;
        cluster.cut.remove(&gone);
        cluster.run_until(|cluster| cluster.handle(gone).reader().applied().index >= applied);
    }
    let all = Bytes::from_static(&[0]);
    let range_end = Bytes::from_static(&[0]);
    let request = RangeRequest { key: all, range_end, ..RangeRequest::default() };
    let count = |number: usize| cluster.handle(number).reader().range(&request).unwrap().count;
    assert_eq!([0, 1, third].map(count), [i64::from(key), i64::from(key), 0]);
    let handle = cluster.handle(third);
    let refused = cluster.wait(async move {
        handle.propose(&Command::Put(PutRequest::default()), std::future::pending()).await
    });
    assert!(matches!(refused, Err(ServerError::Witness)), "{refused:?}");
}
