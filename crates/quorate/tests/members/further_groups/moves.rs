//! The factory's replicas follow the records.

use super::*;

#[tokio::test]
async fn replicas_are_opened_and_closed_as_a_group_moves_there_and_back() {
    let cluster = Cluster::new(28501, 3);
    let members = cluster.start_with(Cluster::config).await;
    members[2].create_group(7, &[1]).await.unwrap();
    assert_eq!(members[1].replica::<Faulty>(7).await.unwrap_err(), Error::NotHere);
    assert!(matches!(members[1].replica::<Faulty>(8).await, Err(Error::Invalid(_))));
    let first = replica(&members[0], 7).await;
    add(&first, 0..3).await;
    let mut views = first.subscribe();
    members[0].set_group_members(7, &[2, 3]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    while views.next().await.is_some() {}
    assert_eq!(first.propose(&9).await, Err(Error::NotHere));
    becomes(&members[0], 7, ReplicaState::Closed).await;

    // The log is cut meanwhile, so the closed replica needs a snapshot.
    let second = replica(&members[1], 7).await;
    add(&second, 3..12).await;
    for member in &members[1..] {
        let group = replica(member, 7).await;
        has(&group, 12).await;
        group.take_snapshot().await.unwrap();
    }
    members[0].set_group_members(7, &[1]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    let again = replica(&members[0], 7).await;
    add(&again, 12..13).await;
    has(&again, 13).await;
    assert_eq!(first.read(|_| ()).await, Err(Error::NotHere), "its state is outdated");
    let status = members[0].group_status(7).unwrap();
    assert_eq!((status.members, status.leader, status.is_moving), ([1].into(), Some(1), false));
}

#[tokio::test]
async fn only_voter_is_not_discarded_and_its_move_ends_after_restarts() {
    let cluster = Cluster::new(28502, 2);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1]).await.unwrap();
    for to in [2, 1] {
        members[0].group_moved(7).await.unwrap();
        members[0].set_group_members(7, &[to]).await.unwrap();
    }
    members[1].group_moved(7).await.unwrap();
    add(&replica(&members[0], 7).await, 0..3).await;
    becomes(&members[1], 7, ReplicaState::Closed).await;
    // The group had these members once, and now cannot reach them.
    cluster.set_fault(2, 7, true);
    members[0].set_group_members(7, &[2]).await.unwrap();
    drop(members.remove(0));
    let first = start(cluster.config(1).request_timeout(Duration::from_millis(500))).await;
    until(async || first.read(|_| ()).await.is_ok()).await;
    assert!(first.discard_group(7).await.is_err());
    becomes(&first, 7, ReplicaState::Open).await;
    assert!(first.group_status(7).unwrap().is_moving);

    drop((first, members));
    cluster.set_fault(2, 7, false);
    let members = cluster.start_with(Cluster::config).await;
    members[0].discard_group(7).await.unwrap();
    has(&replica(&members[1], 7).await, 3).await;
    assert_eq!(members[0].group_status(7).unwrap().replica, ReplicaState::Absent);
    assert!(cluster.path("1/set-aside/group-7").exists());
}

#[tokio::test]
async fn removed_group_is_set_aside_before_it_is_deleted() {
    let cluster = Cluster::new(28503, 1);
    let deleted = Arc::new(Mutex::new(Vec::new()));
    let config = || {
        let deleted = Arc::clone(&deleted);
        cluster.config(1).on_group_deleted(move |group| deleted.lock().unwrap().push(group))
    };
    let member = start(config()).await;
    let aside = cluster.path("1/set-aside/group-7");
    member.create_group(7, &[1]).await.unwrap();
    let group = replica(&member, 7).await;
    add(&group, 0..3).await;
    let mut views = group.subscribe();
    member.remove_group(7).await.unwrap();
    while views.next().await.is_some() {}
    assert_eq!(group.propose(&9).await, Err(Error::GroupRemoved));
    member.recover(8, Recovery::Create, &aside).await.unwrap();
    add(&replica(&member, 8).await, 3..4).await;
    assert!(deleted.lock().unwrap().is_empty());

    drop((member, group));
    let member = start(config().keep_set_aside(Duration::ZERO)).await;
    until(async || !aside.exists()).await;
    assert_eq!(*deleted.lock().unwrap(), [7]);
    has(&replica(&member, 8).await, 4).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn groups_hold_no_descriptors() {
    let cluster = Cluster::new(28504, 1);
    let member = start(cluster.config(1)).await;
    for group in 1..=20 {
        member.create_group(group, &[1]).await.unwrap();
        let group = replica(&member, group).await;
        add(&group, 0..1).await;
        group.take_snapshot().await.unwrap();
    }
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let paths = open.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let own: Vec<_> = paths.filter(|path| path.starts_with(cluster.root.path())).collect();
    assert!(own.len() < 15, "{own:?}");
    assert_eq!(metric(&member, "quorate_groups_open"), "20");
}

#[tokio::test]
async fn removed_member_with_the_only_copy_can_end_the_move() {
    let cluster = Cluster::new(28505, 3);
    let members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[3]).await.unwrap();
    members[0].set_group_members(7, &[1]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    add(&replica(&members[0], 7).await, 0..3).await;
    drop(members);

    // The new replica knows only the first voter, which is alive and has left long ago.
    let second = start(cluster.config(2)).await;
    let _third = start(cluster.config(3)).await;
    second.read(|_| ()).await.unwrap();
    second.set_group_members(7, &[2]).await.unwrap();
    let new = replica(&second, 7).await;
    second.try_transfer_leader(2).await.unwrap();
    second.remove_member(1).await.unwrap();
    // That is longer than the leader waits for reports.
    assert!(new.read(|_| ()).timeout(Duration::from_secs(3)).await.is_err());
    assert_eq!(second.members()[0].role, MemberRole::Leaving);
    let _first = start(cluster.config(1)).await;
    second.group_moved(7).await.unwrap();
    has(&new, 3).await;
    roles(&second, &[(2, MemberRole::Voter), (3, MemberRole::Voter)]).await;
}

#[tokio::test]
async fn group_is_removed_although_its_last_snapshot_cannot_be_written() {
    let cluster = Cluster::new(28506, 1);
    let unsaved = |_| Ok(survivors::Stored::unsaved());
    let member = start(cluster.plain(1).snapshot_count(1_000).groups(unsaved)).await;
    member.create_group(7, &[1]).await.unwrap();
    member.replica::<survivors::Stored>(7).await.unwrap().propose(&0).await.unwrap();
    std::fs::remove_dir_all(cluster.path("1/snapshots")).unwrap();
    member.remove_group(7).await.unwrap();
    add(&member, 0..1).await;
}

#[tokio::test]
async fn discarded_group_returns_to_a_successor_in_the_same_directory() {
    let cluster = Cluster::new(28507, 3);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1]).await.unwrap();
    add(&replica(&members[0], 7).await, 0..2).await;
    members[0].set_group_members(7, &[2]).await.unwrap();
    members[0].discard_group(7).await.unwrap();
    members[0].take_snapshot().await.unwrap();
    members[1].try_transfer_leader(2).await.unwrap();
    drop(members.remove(0));
    let snapshot = cluster.path("1/snapshots/0000000000000001-0");
    let mut bytes = std::fs::read(&snapshot).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(snapshot, bytes).unwrap();

    let successor = start(cluster.config(1)).await;
    members[0].set_group_members(7, &[1, 2]).await.unwrap();
    successor.group_moved(7).await.unwrap();
    has(&replica(&successor, 7).await, 2).await;
}
