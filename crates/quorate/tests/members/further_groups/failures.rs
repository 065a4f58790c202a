//! Each group fails, is backed up and is recovered alone.

use quorate::{FatalKind, RestoreOptions};

use super::*;

#[tokio::test]
async fn panic_ends_one_replica_which_is_opened_again() {
    let cluster = Cluster::new(28511, 2);
    let members = cluster.start_with(Cluster::config).await;
    for group in [7, 8] {
        members[0].create_group(group, &[1, 2]).await.unwrap();
    }
    let failing = replica(&members[0], 7).await;
    let other = replica(&members[1], 7).await;
    add(&failing, 0..2).await;
    failing.take_snapshot().await.unwrap();
    add(&failing, 2..3).await;
    failing.try_transfer_leader(1).await.unwrap();
    cluster.set_fault(1, 7, true);
    assert_eq!(failing.propose(&3).await, Err(Error::GroupFailed));
    failing.ended().await;
    assert_eq!(failing.read(|_| ()).await, Err(Error::GroupFailed));
    let failure = members[0].group_status(7).unwrap().failure.unwrap();
    assert_eq!((failure.kind(), failure.group()), (FatalKind::Panic, Some(7)));
    assert_eq!(metric(&members[0], "quorate_groups_failed"), "1");

    // It hands over and still votes, and the member's other groups go on.
    until(async || other.leader() == Some(2)).await;
    add(&other, 4..5).await;
    add(&replica(&members[0], 8).await, 0..1).await;
    let written = members[0].backup_each(cluster.path("each")).await.unwrap();
    assert!(written.iter().map(|(id, it)| (*id, it.is_ok())).eq([
        (0, true),
        (7, false),
        (8, true)
    ]));

    cluster.set_fault(1, 7, false);
    members[0].reopen_group(7).unwrap();
    let again = replica(&members[0], 7).await;
    assert_eq!(again.propose(&5).await, Ok(6));
    has(&again, 6).await;
    assert_eq!(failing.read(|_| ()).await, Err(Error::GroupFailed));
}

#[tokio::test]
async fn replica_that_fails_to_take_a_snapshot_from_its_leader_is_opened_again() {
    let cluster = Cluster::new(28512, 2);
    let members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[2]).await.unwrap();
    let left = replica(&members[1], 7).await;
    members[0].set_group_members(7, &[1]).await.unwrap();
    members[1].group_moved(7).await.unwrap();
    becomes(&members[1], 7, ReplicaState::Closed).await;
    let first = replica(&members[0], 7).await;
    add(&first, 0..12).await;
    first.take_snapshot().await.unwrap();
    // The group stands still until the new member's state machine is open, and set to fail.
    drop((left, first, members));
    cluster.set_fault(1, 7, true);
    let [first, second] = [start(cluster.config(1)).await, start(cluster.config(2)).await];
    first.set_group_members(7, &[2]).await.unwrap();
    second.read(|_| ()).await.unwrap();
    replica(&second, 7).await;
    becomes(&first, 7, ReplicaState::Failed).await;
    cluster.set_fault(2, 7, true);
    cluster.set_fault(1, 7, false);
    first.reopen_group(7).unwrap();
    becomes(&second, 7, ReplicaState::Failed).await;
    let why = second.group_status(7).unwrap().failure.unwrap().to_string();
    assert!(why.contains("the database is busy"), "{why}");
    cluster.set_fault(2, 7, false);
    second.reopen_group(7).unwrap();
    second.group_moved(7).await.unwrap();
    has(&replica(&second, 7).await, 12).await;
}

#[tokio::test]
async fn group_without_a_majority_blocks_nothing_and_is_restored_alone() {
    let cluster = Cluster::new(28513, 3);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1, 3]).await.unwrap();
    members[0].create_group(8, &[1]).await.unwrap();
    let survivor = replica(&members[0], 7).await;
    add(&survivor, 0..3).await;
    members[0].try_transfer_leader(1).await.unwrap();
    drop(members.pop());
    members[0].remove_member(3).await.unwrap();
    let voter = MemberRole::Voter;
    let leaving = MemberRole::Leaving;
    members[0].demote(2).await.unwrap();
    roles(&members[0], &[(1, voter), (2, MemberRole::Learner), (3, leaving)]).await;
    // The lost member has no vote, so one member is a majority.
    drop((members, survivor));
    let first = start(cluster.config(1).request_timeout(Duration::from_millis(500))).await;
    until(async || {
        let written = first.backup_each(cluster.path("each")).await.unwrap();
        written.iter().map(|(id, it)| (*id, it.is_ok())).eq([(0, true), (7, false), (8, true)])
    })
    .await;

    drop(first);
    let members = [start(cluster.config(1)).await, start(cluster.config(2)).await];
    let survivor = replica(&members[0], 7).await;
    let file = cluster.path("stale");
    until(async || survivor.read(|it| it.0.all.len()).local().await == Ok(3)).await;
    let index = survivor.backup_stale(&file).await.unwrap();
    for (id, backup) in [(7, &file), (8, &file), (9, &cluster.path("each/group-0"))] {
        assert!(members[0].recover(id, Recovery::Create, backup).await.is_err());
    }
    members[0].recover(9, Recovery::Create, &file).await.unwrap();
    members[0].set_group_members(9, &[1, 2]).await.unwrap();
    let restored = replica(&members[1], 9).await;
    has(&restored, 3).await;
    assert!(restored.applied() > index);
    members[0].remove_group(7).await.unwrap();
    roles(&members[0], &[(1, voter), (2, MemberRole::Learner)]).await;
}

#[tokio::test]
async fn forced_cluster_answers_from_no_group_that_it_lacks() {
    let cluster = Cluster::new(28514, 2);
    let all = [6, 7, 8, 9];
    let members = cluster.start_with(Cluster::config).await;
    for (group, on) in all.into_iter().zip([1, 1, 0, 0]) {
        members[on].create_group(group, &[members[on].id()]).await.unwrap();
        add(&replica(&members[on], group).await, 0..2).await;
    }
    members[0].set_group_members(8, &[2]).await.unwrap();
    members[0].group_moved(8).await.unwrap();
    add(&replica(&members[1], 8).await, 2..3).await;
    members[1].backup_each(cluster.path("each")).await.unwrap();
    drop(members);

    let forced = cluster.config(1).open(Start::Force, sound()).await.unwrap();
    has(&replica(&forced, 9).await, 2).await;
    for group in [6, 7, 8] {
        assert_eq!(forced.replica::<Faulty>(group).await.unwrap_err(), Error::GroupLost);
        assert_eq!(forced.create_group(group, &[1]).await, Err(Error::GroupLost));
    }
    forced.recover(7, Recovery::Create, cluster.path("each/group-7")).await.unwrap();
    for group in [6, 8] {
        forced.give_up_group(group).await.unwrap();
    }
    for (group, count) in [(6, 0), (7, 2), (9, 2)] {
        has(&replica(&forced, group).await, count).await;
    }
    assert!(replica(&forced, 6).await.applied() > 1 << 50);
    // A member that leaves gets entries until it knows that, so it may have the last one too.
    let kept = replica(&forced, 8).await.read(|it| it.0.all.clone()).await.unwrap();
    assert!(kept == [0, 1] || kept == [0, 1, 2], "{kept:?}");
}

#[tokio::test]
async fn restored_cluster_opens_its_groups_and_a_lone_first_group_names_the_way() {
    let old = Cluster::new(28515, 2);
    let new = Cluster::new(28516, 1);
    let members = old.start_with(Cluster::config).await;
    members[0].create_group(7, &[2]).await.unwrap();
    add(&replica(&members[1], 7).await, 0..2).await;
    for member in &members {
        member.backup_each(old.path("each")).await.unwrap();
    }
    let why =
        members[0].recover(8, Recovery::Create, old.path("each")).await.unwrap_err().to_string();
    assert!(why.contains("name one group's file"), "{why}");
    let restore = |name| {
        new.config(1).open(Start::Restore(old.path(name), RestoreOptions::default()), sound())
    };
    let why = restore("each/group-0").await.unwrap_err().to_string();
    assert!(why.contains("allow_missing_groups"), "{why}");
    has(&replica(&restore("each").await.unwrap(), 7).await, 2).await;
}

#[tokio::test]
async fn forced_member_keeps_a_lost_group_set_aside_and_takes_its_id_again() {
    let cluster = Cluster::new(28517, 2);
    let members = cluster.start_with(Cluster::config).await;
    for group in [7, 8] {
        members[0].create_group(group, &[1]).await.unwrap();
        add(&replica(&members[0], group).await, 0..2).await;
    }
    members[0].set_group_members(7, &[2]).await.unwrap();
    members[0].discard_group(7).await.unwrap();
    members[0].remove_group(8).await.unwrap();
    drop(members);

    let config = cluster.config(1).keep_set_aside(Duration::ZERO);
    let forced = config.open(Start::Force, sound()).await.unwrap();
    until(async || !cluster.path("1/set-aside/group-8").exists()).await;
    forced.create_group(8, &[1]).await.unwrap();
    has(&replica(&forced, 8).await, 0).await;
    forced.recover(7, Recovery::Create, cluster.path("1/set-aside/group-7")).await.unwrap();
    has(&replica(&forced, 7).await, 2).await;
}

#[tokio::test]
async fn damaged_state_fails_one_replica_of_a_member_that_cannot_be_replaced() {
    let cluster = Cluster::new(28518, 1);
    let member = start(cluster.config(1)).await;
    for group in [7, 8] {
        member.create_group(group, &[1]).await.unwrap();
        let group = replica(&member, group).await;
        add(&group, 0..3).await;
        group.take_snapshot().await.unwrap();
    }
    drop(member);
    let path = cluster.path("1/snapshots/0000000000000001-7");
    let intact = std::fs::read(&path).unwrap();
    let state = <MessagePack as quorate::Codec<Numbers>>::encode(&Numbers { all: vec![0, 1, 2] });
    let state = state.unwrap();
    let mut damaged = intact.clone();
    damaged[intact.windows(state.len()).position(|it| it == state).unwrap()] ^= 1;
    std::fs::write(&path, damaged).unwrap();

    let member = start(cluster.config(1)).await;
    has(&replica(&member, 8).await, 3).await;
    becomes(&member, 7, ReplicaState::Failed).await;
    // The opening is tried again by itself, and has no failure meanwhile.
    let kind = || member.group_status(7)?.failure.map(|it| it.kind());
    until(async || kind() == Some(FatalKind::Damaged)).await;
    std::fs::write(&path, intact).unwrap();
    member.reopen_group(7).unwrap();
    becomes(&member, 7, ReplicaState::Open).await;
    has(&replica(&member, 7).await, 3).await;
}
