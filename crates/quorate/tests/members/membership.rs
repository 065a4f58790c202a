//! Members come and go while the cluster runs.

use quorate::{Error, MemberRole};

use super::{cluster::*, *};

#[tokio::test]
async fn every_initial_member_is_exchanged_for_a_later_member() {
    let cluster = Cluster::new(28001, 2);
    let initial_members = cluster.start_all();
    add(&initial_members[0], 0..10).await;
    initial_members[1].add_learner(3, cluster.address(3)).await.unwrap();
    let third = cluster.start(3);
    has(&third, 10).await;
    assert_eq!(third.members().last().unwrap().role, MemberRole::Learner);
    assert_eq!(third.try_transfer_leader(3).await, Err(Error::Invalid("only a voter can lead")));
    third.promote(3).await.unwrap();
    third.add_voter(4, cluster.address(4)).await.unwrap();
    assert_eq!(third.members().last().unwrap().role, MemberRole::Joining);
    cut(&initial_members).await;
    cut(std::slice::from_ref(&third)).await;
    let fourth = cluster.start(4);
    voters(&fourth, &[1, 2, 3, 4]).await;
    // The leader is removed, and then the other initial member removes itself.
    fourth.try_transfer_leader(1).await.unwrap();
    fourth.remove_member(1).await.unwrap();
    initial_members[1].remove_member(2).await.unwrap();
    for initial_member in &initial_members {
        initial_member.ended().await;
        assert!(initial_member.stop().unwrap_err().to_string().contains("was removed"));
    }
    voters(&third, &[3, 4]).await;
    add(&fourth, 10..12).await;
    // No address in their configuration is a member's any more.
    drop((third, fourth));
    let later = [cluster.start(3), cluster.start(4)];
    has(&later[0], 12).await;
    assert_eq!(later[1].id(), 4);
}

#[tokio::test]
async fn changes_that_make_no_sense_are_refused() {
    let cluster = Cluster::new(28002, 1);
    let member = cluster.start(1);
    let is_invalid = |outcome| matches!(outcome, Err(Error::Invalid(_)));
    assert!(is_invalid(member.remove_member(1).await));
    assert!(is_invalid(member.replace_member(1, cluster.address(1)).await));
    assert!(is_invalid(member.add_voter(2, "nowhere").await));
    assert!(is_invalid(member.add_voter(2, format!("{}:1", "h".repeat(299))).await));
    assert!(is_invalid(member.add_voter(0, cluster.address(2)).await));
    assert!(is_invalid(member.add_voter(2, cluster.address(1)).await));
    assert_eq!(member.add_voter(1, cluster.address(2)).await, Err(Error::AlreadyAMember(1)));
    assert_eq!(member.promote(2).await, Err(Error::NotAMember(2)));
    assert!(refusal(cluster.config(2)).contains("Call `Member::add_voter`"));
    assert!(!cluster.dir(2).exists());
    // A voter that never starts costs no majority, and its addition may be repeated.
    for _ in 0..2 {
        member.add_voter(2, cluster.address(2)).await.unwrap();
    }
    add(&member, 0..1).await;
    assert!(refusal(cluster.config(2).cluster_name("another")).contains("no cluster of this name"));
    member.remove_member(2).await.unwrap();
    voters(&member, &[1]).await;
}

#[tokio::test]
async fn member_that_removes_itself_waits_while_its_vote_is_needed() {
    let cluster = Cluster::new(28975, 3);
    let hasty = started(cluster.config(2).request_timeout(Duration::from_secs(1)));
    let [first, third] = [1, 3].map(|id| cluster.start(id));
    add(&third, 0..1).await;
    drop(third);
    // The call is safe to repeat, and may time out before the removal is recorded.
    until(async || {
        assert!(hasty.remove_member(2).await.is_err());
        first.members().iter().any(|it| it.role == MemberRole::Leaving)
    })
    .await;
    let third = cluster.start(3);
    voters(&third, &[1, 3]).await;
}

#[tokio::test]
async fn a_lost_directory_is_refused_until_its_member_is_replaced() {
    let cluster = Cluster::new(28003, 3);
    let mut members = cluster.start_all();
    add(&members[2], 0..10).await;
    drop(members.pop());
    std::fs::remove_dir_all(cluster.dir(3)).unwrap();
    let why = refusal(cluster.config(3));
    assert!(why.contains("Member::replace_member") && !why.contains("ctl"), "{why}");
    members[0].replace_member(3, cluster.address(3)).await.unwrap();
    cut(&members).await;
    members.push(cluster.start(3));
    has(&members[2], 10).await;
    voters(&members[2], &[1, 2, 3]).await;
    // The new member is part of the majority, also after a restart.
    drop(members);
    let members = [cluster.start(2), cluster.start(3)];
    members[0].try_transfer_leader(3).await.unwrap();
    assert_eq!((members[0].leader(), members[1].id()), (Some(3), 3));
    has(&members[1], 10).await;
}

#[tokio::test]
async fn a_member_that_was_away_finds_a_leader_that_it_never_knew() {
    let cluster = Cluster::new(28004, 3);
    let mut members = cluster.start_all();
    add(&members[0], 0..1).await;
    drop(members.remove(0));
    members[0].add_voter(4, cluster.address(4)).await.unwrap();
    members.push(cluster.start(4));
    voters(&members[2], &[1, 2, 3, 4]).await;
    members[0].try_transfer_leader(4).await.unwrap();
    add(&members[0], 1..2).await;
    let first = cluster.start(1);
    has(&first, 2).await;
    // It moves, and the others' configuration still has its old address.
    members[0].move_member(1, cluster.address(9)).await.unwrap();
    drop(first);
    let moved = started(Config::join(cluster.dir(1), 1, cluster.address(9), [cluster.address(2)]));
    has(&moved, 2).await;
    add(&moved, 2..3).await;
    assert_eq!(members[0].members()[0].address, cluster.address(9));
}

#[tokio::test]
async fn new_addresses_reach_members_that_were_replaced_or_added() {
    let [old, new] = [28593, 28594].map(|port| Cluster::new(port, 3));
    let mut members = old.start_all();
    for id in 1..=3 {
        members.remove(0);
        std::fs::remove_dir_all(old.dir(id)).unwrap();
        members[0].replace_member(id, old.address(id)).await.unwrap();
        members.push(block_on(old.config(id).open(Start::Resume, Numbers::default())).unwrap());
        voters(&members[2], &[1, 2, 3]).await;
    }
    members[0].add_voter(4, old.address(4)).await.unwrap();
    members.push(old.start(4));
    voters(&members[3], &[1, 2, 3, 4]).await;
    add(&members[3], 0..1).await;
    let stored = || std::fs::read(old.dir(4).join("library")).unwrap();
    until(async || String::from_utf8_lossy(&stored()).contains(&old.address(4))).await;
    members.clear();
    for id in 1..=4 {
        std::fs::rename(old.dir(id), new.dir(id)).unwrap();
        members.push(new.start(id));
    }
    for member in &members {
        has(member, 1).await;
        let is_new = |it: &quorate::MemberDetails| it.address == new.address(it.id);
        until(async || member.members().iter().all(is_new)).await;
    }
}
