//! New replicas in the place of old ones: rebuilds, and restores under a group's own id.

use std::{collections::BTreeMap, fs};

use quorate::RestoreOptions;

use super::{
    survivors::{Stored, lead, shift},
    *,
};

#[track_caller]
pub(super) fn refuses<T: std::fmt::Debug>(outcome: Result<T, impl ToString>, why: &str) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains(why), "{error}");
}

async fn rebuild(member: &Node, group: u64) {
    member.rebuild_group(group).await.unwrap();
    member.group_moved(group).await.unwrap();
}

#[tokio::test]
async fn replica_whose_snapshot_is_damaged_or_lost_is_rebuilt_and_leads() {
    let cluster = Cluster::new(28541, 2);
    let mut members = cluster.start_with(Cluster::config).await;
    for group in [7, 8] {
        members[0].create_group(group, &[1, 2]).await.unwrap();
        let shard = replica(&members[1], group).await;
        add(&shard, 0..9).await;
        shard.take_snapshot().await.unwrap();
        add(&shard, 9..18).await;
        shard.take_snapshot().await.unwrap();
    }
    members[0].create_group(9, &[2]).await.unwrap();
    assert_eq!(members[0].rebuild_group(9).await, Err(Error::NotHere));
    refuses(members[1].rebuild_group(9).await, "no other voter");
    members.pop();
    fs::write(cluster.path("2/snapshots/0000000000000002-7"), "damaged").unwrap();
    fs::remove_file(cluster.path("2/snapshots/0000000000000002-8")).unwrap();
    let second = start(cluster.config(2).replace_if_damaged(false)).await;
    for group in [7, 8] {
        becomes(&second, group, ReplicaState::Failed).await;
        rebuild(&second, group).await;
    }
    drop(second);
    let second = start(cluster.config(2)).await;
    has(&second, 0).await;
    for group in [7, 8] {
        let shard = replica(&second, group).await;
        lead(&shard, 2).await;
        has(&shard, 18).await;
        until(async || members[0].group_status(group).unwrap().missing.is_empty()).await;
    }
    drop((second, members));
    let forced = cluster.config(2).open(Start::Force, sound()).await.unwrap();
    has(&replica(&forced, 7).await, 18).await;
}

#[tokio::test]
async fn state_on_disk_is_deleted_for_its_successor_and_no_sooner() {
    let cluster = Cluster::new(28542, 2);
    let disks = Arc::new(Mutex::new(BTreeMap::new()));
    let config = |cluster: &Cluster, id| {
        let opens = Arc::clone(&disks);
        let deletes = Arc::clone(&disks);
        let open =
            move |_| Ok(opens.lock().unwrap().entry(id).or_insert_with(Stored::on_disk).clone());
        cluster
            .plain(id)
            .groups(open)
            .on_group_deleted(move |_| drop(deletes.lock().unwrap().remove(&id)))
    };
    let members = cluster.start_with(config).await;
    members[0].create_group(7, &[1, 2]).await.unwrap();
    let old = members[1].replica::<Stored>(7).await.unwrap();
    old.propose(&5).await.unwrap();
    rebuild(&members[1], 7).await;
    assert_eq!(old.read(|_| ()).await, Err(Error::NotHere));
    members[1].replica::<Stored>(7).await.unwrap().propose(&6).await.unwrap();
    shift(&members[0], 7, &[1]).await;
    members[1].discard_group(7).await.unwrap();
    let right = disks.lock().unwrap()[&2].all();
    assert_eq!((right.len(), cluster.incarnations_set_aside(2, 7)), (2, vec![0, 1]));
    shift(&members[1], 7, &[2]).await;
    drop((old, members));
    let members = cluster.start_with(|it, id| config(it, id).keep_set_aside(Duration::ZERO)).await;
    has(&members[1], 0).await;
    until(async || fs::read_dir(cluster.path("2/set-aside")).unwrap().count() == 0).await;
    assert_eq!(members[1].replica::<Stored>(7).await.unwrap().read(Stored::all).await, Ok(right));
    assert!(disks.lock().unwrap().contains_key(&2));

    drop(members);
    let members = cluster.start_with(config).await;
    has(&members[1], 0).await;
    let shard = async || members[1].replica::<Stored>(7).await.unwrap();
    shard().await.backup(cluster.path("two")).await.unwrap();
    shard().await.propose(&7).await.unwrap();
    shard().await.take_snapshot().await.unwrap();
    for (file, count) in [("two", 2), ("2/set-aside/group-7", 3)] {
        members[1].recover(7, Recovery::RollBack, cluster.path(file)).await.unwrap();
        assert_eq!(shard().await.read(|it| it.all().len()).await, Ok(count));
    }
}

#[tokio::test]
async fn recovery_takes_only_the_newest_copy_of_a_group_without_a_leader() {
    let cluster = Cluster::new(28543, 3);
    let mut members = cluster.start_with(Cluster::config).await;
    let first = members[0].clone();
    let recover =
        async |file: &str| first.recover(7, Recovery::LostMajority, cluster.path(file)).await;
    for (group, file) in [(7, "unmoved"), (8, "other")] {
        first.create_group(group, &[2]).await.unwrap();
        replica(&members[1], group).await.backup(cluster.path(file)).await.unwrap();
    }
    let shard = replica(&members[1], 7).await;
    refuses(recover("unmoved").await, "member 2 leads it");
    shift(&first, 7, &[2, 3]).await;
    shard.backup_stale(cluster.path("old")).await.unwrap();
    add(&shard, 0..3).await;
    members.pop();
    until(async || shard.leader().is_none()).await;
    let refused = tokio::join!(recover("unmoved"), recover("other"), recover("old"));
    refuses(refused.0, "last move");
    refuses(refused.1, "another group");
    refuses(refused.2, "member 2 has group 7");
    shard.backup_stale(cluster.path("stale")).await.unwrap();
    refuses(
        first.recover(7, Recovery::RollBack, cluster.path("other")).await,
        "group 8, which exists",
    );
    recover("stale").await.unwrap();
    add(&replica(&first, 7).await, 3..4).await;

    let third = start(cluster.config(3)).await;
    shift(&third, 7, &[3]).await;
    has(&replica(&third, 7).await, 4).await;
    add(&replica(&third, 7).await, 4..5).await;
    drop(third);
    refuses(recover("stale").await, "last restore");
    first.recover(7, Recovery::RollBack, cluster.path("stale")).await.unwrap();
    has(&replica(&first, 7).await, 3).await;

    // A member that returns saves what it has only in its log.
    let _third = start(cluster.config(3)).await;
    shift(&first, 7, &[1, 3]).await;
    first.recover(7, Recovery::RollBack, cluster.path("3/set-aside/group-7")).await.unwrap();
    has(&replica(&first, 7).await, 5).await;
}

#[tokio::test]
async fn lost_group_is_restored_beside_an_older_replica_alone() {
    let cluster = Cluster::new(28544, 2);
    let members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1]).await.unwrap();
    replica(&members[0], 7).await.backup(cluster.path("old")).await.unwrap();
    add(&replica(&members[0], 7).await, 0..2).await;
    shift(&members[0], 7, &[2]).await;
    add(&replica(&members[1], 7).await, 2..3).await;
    replica(&members[1], 7).await.backup(cluster.path("new")).await.unwrap();
    drop(members);
    let forced = cluster.config(1).open(Start::Force, sound()).await.unwrap();
    refuses(forced.recover(7, Recovery::Create, cluster.path("old")).await, "give_up_group");
    forced.recover(7, Recovery::Create, cluster.path("new")).await.unwrap();
    has(&replica(&forced, 7).await, 3).await;
    // A file that has only this name is not written over.
    fs::remove_file(cluster.path("1/set-aside/group-7")).unwrap();
    fs::copy(cluster.path("old"), cluster.path("1/set-aside/group-7")).unwrap();
    forced.recover(7, Recovery::RollBack, cluster.path("1/set-aside/group-7")).await.unwrap();
    let shard = replica(&forced, 7).await;
    has(&shard, 0).await;
    cluster.set_fault(1, 7, true);
    assert_eq!(shard.propose(&0).await, Err(Error::GroupFailed));
    refuses(
        forced.recover(7, Recovery::LostMajority, cluster.path("new")).await,
        "another cluster",
    );
    cluster.set_fault(1, 7, false);
    forced.recover(7, Recovery::RollBack, cluster.path("new")).await.unwrap();
    let [kept, old] =
        ["1/set-aside/group-7.1", "old"].map(|it| fs::read(cluster.path(it)).unwrap());
    assert_eq!(kept, old);
}

#[tokio::test]
async fn restore_refuses_files_that_do_not_belong_together() {
    let cluster = Cluster::new(28545, 1);
    let member = start(cluster.config(1)).await;
    for group in [7, 8] {
        member.create_group(group, &[1]).await.unwrap();
        add(&replica(&member, group).await, 0..2).await;
    }
    member.backup_each(cluster.path("old")).await.unwrap();
    member.recover(8, Recovery::RollBack, cluster.path("old/group-8")).await.unwrap();
    replica(&member, 8).await;
    member.backup_all(cluster.path("new")).await.unwrap();
    drop(member);
    let forced = cluster.config(1).open(Start::Force, sound()).await.unwrap();
    replica(&forced, 7).await.backup(cluster.path("forced")).await.unwrap();
    drop(forced);
    fs::remove_dir_all(cluster.path("1")).unwrap();
    let restore =
        |options| cluster.config(1).open(Start::Restore(cluster.path("new"), options), sound());
    for (file, name, why) in [
        ("old/group-7", "new/group-8", "not of group 8"),
        ("old/group-8", "new/group-8", "last restore"),
        ("old/group-7", "new/group-7", "different backups"),
        ("forced", "new/group-7", "different clusters"),
    ] {
        fs::copy(cluster.path(file), cluster.path(name)).unwrap();
        refuses(restore(RestoreOptions::default().allow_missing_groups()).await, why);
    }
    let restored = restore(RestoreOptions::default().allow_mixed_files()).await.unwrap();
    has(&replica(&restored, 8).await, 2).await;
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/stamped-backup");
    restored.recover(9, Recovery::Create, fixture).await.unwrap();
    has(&replica(&restored, 9).await, 2).await;
}

#[tokio::test]
async fn only_running_replica_stays_and_fills_another_without_its_snapshot() {
    let cluster = Cluster::new(28546, 2);
    let mut members = cluster.start_with(Cluster::config).await;
    cluster.set_fault(2, 7, true);
    members[0].create_group(7, &[1, 2]).await.unwrap();
    let shard = replica(&members[0], 7).await;
    lead(&shard, 1).await;
    for numbers in [0..9, 9..18] {
        add(&shard, numbers).await;
        shard.take_snapshot().await.unwrap();
    }
    drop((shard, members.remove(0)));
    let first = start(cluster.config(1).request_timeout(Duration::from_secs(2))).await;
    becomes(&first, 7, ReplicaState::Open).await;
    refuses(first.rebuild_group(7).await, "no other voter runs");
    fs::remove_file(cluster.path("1/snapshots/0000000000000001-7")).unwrap();
    members[0].rebuild_group(7).await.unwrap();
    until(async || cluster.path("2/set-aside/group-7").exists()).await;
    cluster.set_fault(2, 7, false);
    members[0].group_moved(7).await.unwrap();
    has(&replica(&members[0], 7).await, 18).await;
}

#[tokio::test]
async fn member_that_missed_a_removal_sets_all_its_commands_aside() {
    let cluster = Cluster::new(28547, 3);
    let config = |cluster: &Cluster, id| cluster.config(id).snapshot_count(1000);
    let mut members = cluster.start_with(config).await;
    fs::create_dir(cluster.path("3/set-aside")).unwrap();
    for group in [7, 8] {
        members[0].create_group(group, &[3]).await.unwrap();
        let shard = replica(&members[2], group).await;
        // As an interrupted restore leaves it in a member that is then forced.
        shard.backup(cluster.path(&format!("3/set-aside/group-{group}.last"))).await.unwrap();
        add(&shard, 0..5).await;
    }
    replica(&members[2], 8).await.take_snapshot().await.unwrap();
    members.pop();
    cluster.set_fault(3, 8, true);
    let draft = cluster.path("3/set-aside/group-7.last.0123.partial");
    fs::write(&draft, "unfinished").unwrap();
    for group in [7, 8] {
        members[0].remove_group(group).await.unwrap();
    }
    let third = start(config(&cluster, 3)).await;
    assert!(!draft.exists());
    for group in [7, 8] {
        third.remove_group(group).await.unwrap();
        let file = cluster.path(&format!("3/set-aside/group-{group}"));
        third.recover(group + 2, Recovery::Create, file).await.unwrap();
        has(&replica(&third, group + 2).await, 5).await;
    }
}

#[tokio::test]
async fn replica_that_slept_through_a_move_is_neither_saved_nor_forced() {
    let cluster = Cluster::new(28548, 5);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[3, 4, 5]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    add(&replica(&members[4], 7).await, 0..2).await;
    members.pop();
    shift(&members[0], 7, &[2, 3, 4, 5]).await;
    members.truncate(2);
    until(async || members[1].group_status(7).unwrap().leader.is_none()).await;
    let fifth = start(cluster.config(5)).await;
    has(&fifth, 0).await;
    refuses(replica(&fifth, 7).await.backup_stale(cluster.path("stale")).await, "outdated");
    drop((fifth, members));
    let forced = cluster.config(5).open(Start::Force, sound()).await.unwrap();
    assert_eq!(forced.replica::<Faulty>(7).await.unwrap_err(), Error::GroupLost);
}

#[tokio::test]
async fn directory_remembers_a_deleted_replica_until_its_group_is_removed() {
    let cluster = Cluster::new(28549, 2);
    let members = cluster.start_with(Cluster::config).await;
    let size_after_rebuild = async |group| {
        members[1].create_group(group, &[1, 2]).await.unwrap();
        rebuild(&members[1], group).await;
        fs::metadata(cluster.path("2/library")).unwrap().len()
    };
    let of_one = size_after_rebuild(7).await;
    shift(&members[1], 7, &[1]).await;
    members[1].discard_group(7).await.unwrap();
    let of_two = size_after_rebuild(8).await;
    members[1].remove_group(7).await.unwrap();
    assert!(of_one < of_two && size_after_rebuild(9).await == of_two);
}
