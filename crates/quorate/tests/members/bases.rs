//! Groups that begin anew in a forced or restored cluster.

use std::time::SystemTime;

use quorate::{Recovery, ReplicaState, RestoreOptions};

use super::{cluster::*, *};

/// Group 8 begins with other data at member 1. No snapshot is taken by itself.
fn config(cluster: &Cluster, id: u64) -> Config {
    let open = move |group| Ok(Numbers(if (id, group) == (1, 8) { vec![9] } else { Vec::new() }));
    cluster.config(id).snapshot_count(10_000).groups(open)
}

async fn group(member: &Node, id: u64) -> Node {
    member.replica(id).await.unwrap()
}

/// Creates group 7 on these members, and returns its indexes before and after three commands.
async fn use_new_group(members: &[Node]) -> [u64; 2] {
    let ids: Vec<_> = members.iter().map(|it| it.id()).collect();
    members[0].create_group(7, &ids).await.unwrap();
    let shard = group(&members[0], 7).await;
    let first = shard.applied();
    add(&shard, 0..3).await;
    for member in members {
        has(&group(member, 7).await, 3).await;
    }
    [first, shard.applied()]
}

#[tokio::test]
async fn group_that_is_created_anew_after_a_forced_start_repeats_no_index() {
    let cluster = Cluster::new(29400, 1);
    started(config(&cluster, 1)).read(|_| ()).await.unwrap();
    let first = forced(config(&cluster, 1));
    first.add_voter(2, cluster.address(2)).await.unwrap();
    let members = [first, started(config(&cluster, 2))];
    voters(&members[0], &[1, 2]).await;
    let [before, _] = use_new_group(&members).await;
    assert!(before > 1 << 50, "{before}");

    // The base outlasts a restart, and a later member replays the log from there.
    drop(members);
    let members = [1, 2].map(|id| started(config(&cluster, id)));
    members[0].add_voter(3, cluster.address(3)).await.unwrap();
    let third = started(config(&cluster, 3));
    third.set_group_members(7, &[1, 2, 3]).await.unwrap();
    let shard = group(&third, 7).await;
    has(&shard, 3).await;
    assert!(metric(&shard, "quorate_snapshot_index") <= before);

    // The next disaster.
    members[0].group_moved(7).await.unwrap();
    let highest = shard.applied();
    drop((members, third, shard));
    let first = forced(config(&cluster, 1));
    let shard = group(&first, 7).await;
    has(&shard, 3).await;
    assert!(shard.applied() > highest + 100);
}

#[tokio::test]
async fn group_that_an_older_backup_lacks_repeats_no_index() {
    let cluster = Cluster::new(29401, 3);
    let backup = cluster.root.path().join("backup");
    let members = [1, 2, 3].map(|id| started(config(&cluster, id)));
    members[0].backup(&backup).await.unwrap();
    let [_, mut highest] = use_new_group(&members).await;
    drop(members);
    let restore = || {
        let options = RestoreOptions::default().began_at(SystemTime::now());
        (1..=3).for_each(|id| std::fs::remove_dir_all(cluster.dir(id)).unwrap());
        [1, 2, 3].map(|id| restored(config(&cluster, id), &backup, options).unwrap())
    };
    let mut members = None;
    for _ in 0..2 {
        drop(members.take());
        let [first, last] = use_new_group(members.insert(restore())).await;
        assert!(first >= highest, "{first} after {highest}");
        highest = last;
    }

    // Such a group is rolled back like any other.
    let members = members.unwrap();
    let shard = group(&members[0], 7).await;
    shard.backup(&backup).await.unwrap();
    add(&shard, 3..4).await;
    members[0].recover(7, Recovery::RollBack, &backup).await.unwrap();
    members[1].group_moved(7).await.unwrap();
    has(&group(&members[1], 7).await, 3).await;

    // Its founders still compare their initial states.
    members[0].create_group(8, &[1, 2, 3]).await.unwrap();
    let is = |state| members[0].group_status(8).is_some_and(|it| it.replica == state);
    until(async || is(ReplicaState::Failed)).await;
    add(&group(&members[1], 8).await, 0..1).await;
    members[0].rebuild_group(8).await.unwrap();
    until(async || is(ReplicaState::Open)).await;
    has(&group(&members[0], 8).await, 1).await;
}
