//! A removal deletes no acknowledged command, and no recovery takes a shorter copy unawares.

use std::fs;

use quorate::Hosted;

use super::{incarnations::refuses, survivors::Stored, *};

#[tokio::test]
async fn copy_of_a_member_that_lagged_is_refused() {
    let cluster = Cluster::new(28601, 3);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1, 2, 3]).await.unwrap();
    let shard = replica(&members[0], 7).await;
    add(&shard, 0..1).await;
    shard.backup(cluster.path("monday")).await.unwrap();
    add(&shard, 1..2).await;
    has(&replica(&members[2], 7).await, 2).await;
    members.pop();
    add(&shard, 2..5).await;
    has(&replica(&members[1], 7).await, 5).await;
    let second = members[1].clone();
    let other = tokio::spawn(async move { second.remove_group(7).await });
    members[0].remove_group(7).await.and(other.await.unwrap()).unwrap();

    let third = start(cluster.config(3)).await;
    third.remove_group(7).await.unwrap();
    fs::copy(cluster.path("3/set-aside/group-7"), cluster.path("renamed")).unwrap();
    // An older file that has kept the short name, as after a discard.
    fs::create_dir(cluster.path("set-aside")).unwrap();
    fs::copy(cluster.path("monday"), cluster.path("set-aside/group-7")).unwrap();
    for file in ["3/set-aside/group-7", "renamed", "set-aside/group-7"] {
        refuses(third.recover(8, Recovery::Create, cluster.path(file)).await, "take its file");
    }
    for (id, how, file, count) in [
        (8, Recovery::Create, "1/set-aside/group-7", 5),
        (9, Recovery::Create, "monday", 1),
        (10, Recovery::RollBack, "renamed", 2),
    ] {
        let member = third.clone();
        let file = cluster.path(file);
        tokio::spawn(async move { member.recover(id, how, file).await }).await.unwrap().unwrap();
        has(&replica(&third, id).await, count).await;
    }
    replica(&third, 8).await.backup(cluster.path("living")).await.unwrap();
    refuses(third.recover(11, Recovery::RollBack, cluster.path("living")).await, "no such group");
}

#[tokio::test]
async fn state_on_disk_that_no_copy_has_is_not_removed() {
    let cluster = Cluster::new(28602, 3);
    let mut members = cluster.start_with(Cluster::plain).await;
    let disks = [Stored::on_disk(), Stored::on_disk()];
    for (group, disk) in [7, 8].into_iter().zip(&disks) {
        members[2].create_group(group, &[3]).await.unwrap();
        let shard = members[2].open_group(group, Hosted::new(disk.clone())).await.unwrap();
        let shard = Replica::<Stored>::from(shard);
        shard.propose(&0).await.unwrap();
        shard.take_snapshot().await.unwrap();
    }
    members.pop();
    members[0].remove_group(8).await.unwrap();

    // Without a factory, it cannot read the state of a group that is not open.
    let third = start(cluster.plain(3).on_group_deleted(|_| ())).await;
    refuses(third.remove_group(7).await, "keep_set_aside");
    refuses(third.open_group(8, Hosted::new(disks[1].clone())).await.map(drop), "open group 8");
    assert!(cluster.path("3/snapshots/0000000000000003-8").exists());
    drop(third);
    let opens = move |group| Ok(disks[usize::from(group == 8)].clone());
    let third = start(cluster.plain(3).groups(opens)).await;
    for group in [7, 8] {
        third.remove_group(group).await.unwrap();
        let info = quorate::BackupInfo::read(cluster.path(&format!("3/set-aside/group-{group}")));
        assert!(info.unwrap().is_restorable);
    }
}
