//! Bootstraps, lost disks, and clusters that begin from a backup.

use std::{fs, time::SystemTime};

use quorate::RestoreOptions;

use super::{cluster::*, *};

#[tokio::test]
async fn only_the_operators_word_bootstraps_a_cluster() {
    let cluster = Cluster::new(28401, 1);
    let open = |start| cluster.config(1).open(start, Numbers::default());
    for is_disk_lost in [false, true] {
        for start in [Start::Resume, Start::Force] {
            let why = open(start).await.unwrap_err().to_string();
            assert!(why.contains("once with `Start::Found`"), "{is_disk_lost}: {why}");
        }
        add(&open(Start::Found).await.unwrap(), 0..2).await;
        for start in [Start::Resume, Start::Found] {
            has(&open(start).await.unwrap(), 2).await;
        }
        fs::remove_dir_all(cluster.dir(1)).unwrap();
    }
    // A bootstrap that fails leaves no permission behind.
    let hasty = cluster.config(1).election_timeout(Duration::ZERO);
    assert!(hasty.open(Start::Found, Numbers::default()).await.is_err());
    assert!(open(Start::Resume).await.is_err());
    assert!(refusal(cluster.config(2)).contains("cannot join"));
}

#[tokio::test]
async fn implicit_initial_member_stops_when_its_old_cluster_calls() {
    let cluster = Cluster::new(28202, 1);
    let first = cluster.start(1);
    let mut others = Vec::new();
    add(&first, 0..2).await;
    for id in [2, 3] {
        first.add_voter(id, cluster.address(id)).await.unwrap();
        others.push(cluster.start(id));
    }
    for member in &others {
        voters(member, &[1, 2, 3]).await;
    }
    others[0].try_transfer_leader(2).await.unwrap();
    drop(first);
    for is_replaced in [false, true] {
        fs::remove_dir_all(cluster.dir(1)).unwrap();
        if is_replaced {
            others[0].replace_member(1, cluster.address(1)).await.unwrap();
        }
        let why = end_of(&cluster.start(1)).await;
        assert!(why.contains("bootstrapped a second cluster"), "{why}");
        assert_eq!(refusal(cluster.config(1)), why);
    }
    fs::remove_dir_all(cluster.dir(1)).unwrap();
    let config = Config::join(cluster.dir(1), 1, cluster.address(1), [cluster.address(2)]);
    has(&started(config.request_timeout(Duration::from_mins(1))), 2).await;
}

#[tokio::test]
async fn wiped_member_is_refused_by_one_that_never_met_it() {
    let cluster = Cluster::new(28203, 3);
    let first = cluster.start(1);
    add(&cluster.start(3), 0..1).await;
    let second = cluster.start(2);
    knows_directory(&cluster, 2, 3).await;
    drop((first, second));
    fs::remove_dir_all(cluster.dir(3)).unwrap();
    let third = cluster.start(3);
    let _second = cluster.start(2);
    assert!(end_of(&third).await.contains("another data directory"));
}

#[tokio::test]
async fn restore_has_all_groups_and_repeats_no_index() {
    let old = Cluster::new(28204, 1);
    let member = old.start(1);
    let path = |name| old.root.path().join(name);
    add(&member, 0..2).await;
    add(&open(&member, 7).await, 0..3).await;
    member.create_group(8, &[1]).await.unwrap();
    assert!(member.backup_all(path("all")).await.unwrap_err().to_string().contains("group 8"));
    member.remove_group(8).await.unwrap();
    assert!(member.backup_all(path("all")).await.unwrap().into_keys().eq([0, 7]));
    assert!(member.backup_all(path("all")).await.is_err());

    let new = Cluster::new(28205, 1);
    let usual = RestoreOptions::default();
    let restore = |name, options| restored(new.config(1), &path(name), options);
    assert!(
        restore("all/group-0", usual).unwrap_err().to_string().contains("lacks the groups [7]")
    );
    let lacking = usual.allow_missing_groups();
    restore("all/group-0", lacking).unwrap().backup_all(path("partial")).await.unwrap();
    fs::remove_dir_all(new.dir(1)).unwrap();
    let given_up = restore("partial", usual).unwrap().applied();
    fs::remove_dir_all(new.dir(1)).unwrap();

    let first = restore("all", usual).unwrap();
    first.add_voter(2, new.address(2)).await.unwrap();
    let second = new.start(2);
    for (group, count) in [(open(&first, 7).await, 3), (open(&second, 7).await, 3), (second, 2)] {
        has(&group, count).await;
        assert!(group.applied() > given_up + 100);
    }
}

#[tokio::test]
async fn second_restore_of_several_initial_members_repeats_no_index_or_cluster_id() {
    let source = Cluster::new(28251, 1);
    let cluster = Cluster::new(28252, 2);
    let backup = source.root.path().join("backup");
    let usual = RestoreOptions::default();
    source.start(1).backup(&backup).await.unwrap();
    let untimed = restored(cluster.config(1), &backup, usual).unwrap_err();
    assert!(untimed.to_string().contains("`RestoreOptions::began_at`"), "{untimed}");
    let mut earlier = (0, Vec::new());
    for _ in 0..2 {
        let options = usual.began_at(SystemTime::now());
        let members = [1, 2].map(|id| restored(cluster.config(id), &backup, options).unwrap());
        let identity = fs::read(cluster.dir(1).join("identity")).unwrap();
        assert!(members[0].applied() > earlier.0 && identity != earlier.1);
        add(&members[0], 0..3).await;
        earlier = (members[0].applied(), identity);
        drop(members);
        for id in [1, 2] {
            fs::remove_dir_all(cluster.dir(id)).unwrap();
        }
    }
}

#[tokio::test]
async fn backup_under_another_groups_name_is_refused() {
    let old = Cluster::new(28253, 1);
    let new = Cluster::new(28254, 1);
    let member = old.start(1);
    let path = |name| old.root.path().join(name);
    add(&open(&member, 7).await, 0..3).await;
    open(&member, 8).await;
    member.backup_all(path("all")).await.unwrap();
    fs::copy(path("all/group-7"), path("all/group-8")).unwrap();
    let config = new.config(1);
    let usual = RestoreOptions::default();
    let lacking = usual.allow_missing_groups();
    for (name, options) in [("all", usual), ("all", lacking), ("all/group-7", usual)] {
        let refused = restored(config.clone(), &path(name), options).unwrap_err();
        assert!(refused.to_string().contains("is a backup of group 7"), "{refused}");
    }
    has(&restored(config, &path("all/group-7"), lacking).unwrap(), 3).await;
}

#[tokio::test]
async fn member_of_an_earlier_restore_does_not_end_the_new_cluster() {
    let source = Cluster::new(28206, 1);
    let cluster = Cluster::new(28207, 3);
    let backup = source.root.path().join("backup");
    source.start(1).backup(&backup).await.unwrap();
    // With the same time, both restores have the same cluster id.
    let options = RestoreOptions::default().began_at(SystemTime::now());
    let restore = |id| restored(cluster.config(id), &backup, options).unwrap();
    let earlier = [1, 2, 3].map(restore);
    add(&earlier[2], 5..6).await;
    for id in [1, 2] {
        knows_directory(&cluster, 3, id).await;
    }
    drop(earlier);
    for id in [1, 2] {
        fs::remove_dir_all(cluster.dir(id)).unwrap();
    }
    let old = cluster.start(3);
    let members = [1, 2].map(restore);
    add(&members[0], 0..2).await;
    members[0].replace_member(3, cluster.address(3)).await.unwrap();
    assert!(end_of(&old).await.contains("was removed"));
    has(&members[1], 2).await;
}
