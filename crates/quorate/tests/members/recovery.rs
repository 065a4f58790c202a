//! Damaged files, backups, and a lost majority.

use std::{fs, time::SystemTime};

use quorate::RestoreOptions;

use super::{cluster::*, *};

pub(crate) fn damage_snapshot(dir: &Path) {
    let path = fs::read_dir(dir.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&path).unwrap();
    bytes[56] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_damaged_member_is_replaced_by_itself_once_a_day() {
    let cluster = Cluster::new(28011, 3);
    let mut members = cluster.start_all();
    add(&members[2], 0..10).await;
    cut(&members).await;
    drop(members.pop());
    damage_snapshot(&cluster.dir(3));
    let why = refusal(cluster.config(3).replace_if_damaged(false));
    assert!(why.contains("fails its checksum") && why.contains("replace_member"), "{why}");
    let third = cluster.start(3);
    has(&third, 10).await;
    voters(&third, &[1, 2, 3]).await;
    cut(std::slice::from_ref(&third)).await;
    drop(third);
    has(&cluster.start(3), 10).await;
    damage_snapshot(&cluster.dir(3));
    assert!(refusal(cluster.config(3)).contains("less than a day ago"));
}

#[tokio::test]
async fn a_backup_bootstraps_a_cluster_of_other_members_with_its_sessions() {
    let old = Cluster::new(28012, 1);
    let member = old.start(1);
    let backup = old.root.path().join("backup");
    member.add_learner(7, old.address(7)).await.unwrap();
    add(&member, 0..4).await;
    let request = member.open_session().await.unwrap();
    assert_eq!(member.propose(&4).session(request).await, Ok(5));
    assert!(member.backup(old.root.path().join("missing/backup")).await.is_err());
    member.backup(&backup).await.unwrap();
    add(&member, 100..101).await;
    drop(member);
    let options = RestoreOptions::default().began_at(SystemTime::now());
    let used = restored(old.config(1), &backup, options).unwrap_err().to_string();
    assert!(used.contains("`Start::Resume`") && used.contains("holds a member"), "{used}");

    let new = Cluster::new(28013, 2);
    let whole = fs::read(&backup).unwrap();
    let broken = old.root.path().join("broken");
    for place in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[place] ^= 0x10;
        for bytes in [&flipped[..], &whole[..place]] {
            fs::write(&broken, bytes).unwrap();
            assert!(restored(new.config(1), &broken, options).is_err(), "byte {place}");
        }
    }
    assert!(!new.dir(1).exists());
    let members = [1, 2].map(|id| restored(new.config(id), &backup, options).unwrap());
    assert_eq!(members[1].propose(&4).session(request).await, Ok(5));
    members[0].add_voter(3, new.address(3)).await.unwrap();
    let third = new.start(3);
    has(&third, 5).await;
    voters(&third, &[1, 2, 3]).await;
}

#[tokio::test]
async fn a_forced_cluster_keeps_all_groups_and_takes_new_members() {
    let cluster = Cluster::new(28014, 3);
    let members = cluster.start_all();
    let open = async |member: &Node| open_as(member, 5, Numbers::default()).await;
    let groups = [open(&members[0]).await.unwrap(), open(&members[2]).await.unwrap()];
    add(&members[2], 0..3).await;
    add(&groups[1], 0..2).await;
    drop((members, groups));
    let third = forced(cluster.config(3));
    add(&third, 3..4).await;
    voters(&third, &[3]).await;
    fs::remove_dir_all(cluster.dir(1)).unwrap();
    let why = refusal(cluster.config(1));
    assert!(why.contains("cannot bootstrap its cluster"), "{why}");
    third.add_voter(1, cluster.address(1)).await.unwrap();
    let first = cluster.start(1);
    voters(&first, &[1, 3]).await;
    let groups = [open(&first).await.unwrap(), open(&third).await.unwrap()];
    has(&first, 4).await;
    has(&groups[0], 2).await;
    // Leaving the setting in place does not remove the new member.
    drop((first, third, groups));
    let why = cluster.config(3).open(Start::Force, Numbers::default()).await.unwrap_err();
    assert!(why.to_string().contains("members were added since"), "{why}");
    let members = [cluster.start(1), cluster.start(3)];
    has(&members[0], 4).await;
    // The next disaster.
    drop(members);
    voters(&forced(cluster.config(3)), &[3]).await;
}

#[tokio::test]
async fn forced_clusters_give_out_no_index_twice() {
    let cluster = Cluster::new(28970, 3);
    let members = cluster.start_all();
    let groups = [open(&members[0], 5).await, open(&members[2], 5).await];
    add(&members[2], 0..3).await;
    add(&groups[1], 0..2).await;
    has(&members[0], 3).await;
    has(&groups[0], 2).await;
    let mut highest = [members[2].applied(), groups[1].applied(), 0];
    drop((members, groups));
    // A second survivor, and then the first again, whose last start was forced too.
    for id in [3, 1, 3] {
        let member = forced(cluster.config(id));
        // The old cluster may have had a group 6, of which this member has never heard.
        let all = [member.clone(), open(&member, 5).await, open(&member, 6).await];
        for ((group, count), highest) in all.iter().zip([3, 2, 0]).zip(&mut highest) {
            has(group, count).await;
            assert!(group.applied() > *highest + 100, "{} after {highest}", group.applied());
            *highest = group.applied();
        }
    }
}

#[tokio::test]
async fn forced_start_neither_joins_nor_has_its_member_replaced() {
    let cluster = Cluster::new(28971, 3);
    let mut members = cluster.start_all();
    let refusal = async |id| {
        cluster.config(id).open(Start::Force, Numbers::default()).await.unwrap_err().to_string()
    };
    members[0].add_learner(4, cluster.address(4)).await.unwrap();
    assert!(refusal(4).await.contains("holds no member"));
    add(&members[2], 0..10).await;
    cut(&members).await;
    drop(members.pop());
    damage_snapshot(&cluster.dir(3));
    assert!(refusal(3).await.contains("damaged"));
}

#[tokio::test]
async fn a_start_removes_only_the_librarys_own_leftovers() {
    let cluster = Cluster::new(28015, 1);
    let member = cluster.start(1);
    add(&member, 0..1).await;
    let dir = cluster.dir(1).join("snapshots");
    member.backup(dir.join("backup-1")).await.unwrap();
    drop(member);
    let leftovers = ["5100000000000007-0", "0000000000000001-0.00000000000000ab.partial"];
    for name in leftovers {
        fs::write(dir.join(name), "").unwrap();
    }
    // Without `identity`, the files' owner is unknown.
    let identity = cluster.dir(1).join("identity");
    let aside = cluster.root.path().join("aside");
    fs::rename(&identity, &aside).unwrap();
    assert!(refusal(cluster.config(1)).contains("`identity` is lost"));
    assert!(leftovers.iter().all(|name| dir.join(name).exists()));
    fs::rename(&aside, &identity).unwrap();
    has(&cluster.start(1), 1).await;
    assert!(!leftovers.iter().any(|name| dir.join(name).exists()));
    assert!(dir.join("backup-1").exists());
}

#[tokio::test]
async fn damaged_member_keeps_the_only_copy_of_a_moving_group() {
    let cluster = Cluster::new(28208, 3);
    let mut members = cluster.start_all();
    for member in &members {
        has(member, 0).await;
    }
    members[2].create_group(7, &[3]).await.unwrap();
    let group = open(&members[2], 7).await;
    add(&group, 0..9).await;
    group.set_group_members(7, &[1, 2]).await.unwrap();
    members[0].try_transfer_leader(1).await.unwrap();
    cut(&members).await;
    drop((members.pop(), group));
    damage_snapshot(&cluster.dir(3));
    assert!(refusal(cluster.config(3)).contains("a group needs its files"));
    // The same flip mends the file.
    damage_snapshot(&cluster.dir(3));
    has(&open(&cluster.start(3), 7).await, 9).await;
}

#[tokio::test]
async fn damaged_member_keeps_a_group_that_later_members_have_not_opened() {
    let cluster = Cluster::new(28209, 1);
    let first = cluster.start(1);
    let mut others = Vec::new();
    add(&open(&first, 7).await, 0..1).await;
    for id in [2, 3] {
        first.add_voter(id, cluster.address(id)).await.unwrap();
        others.push(cluster.start(id));
    }
    for member in &others {
        voters(member, &[1, 2, 3]).await;
    }
    others[0].try_transfer_leader(2).await.unwrap();
    first.take_snapshot().await.unwrap();
    drop(first);
    damage_snapshot(&cluster.dir(1));
    assert!(refusal(cluster.config(1)).contains("a group needs its files"));

    // The same flip mends the file. Once the others hold the group, the member is replaced.
    damage_snapshot(&cluster.dir(1));
    let first = open(&cluster.start(1), 7).await;
    for group in [open(&others[0], 7).await, open(&others[1], 7).await] {
        voters(&group, &[1, 2, 3]).await;
    }
    drop(first);
    damage_snapshot(&cluster.dir(1));
    has(&open(&cluster.start(1), 7).await, 1).await;
}

#[tokio::test]
async fn initial_member_that_was_restored_from_another_file_ends() {
    let [old, new] =
        [(28595, 1), (28596, 3)].map(|(port, initial_members)| Cluster::new(port, initial_members));
    let member = old.start(1);
    for (number, day) in (0..).zip(["monday", "friday"]) {
        member.propose(&number).await.unwrap();
        member.backup(old.root.path().join(day)).await.unwrap();
    }
    let options = RestoreOptions::default().began_at(SystemTime::now());
    let members = [(1, "friday"), (2, "monday"), (3, "friday")]
        .map(|(id, day)| restored(new.config(id), &old.root.path().join(day), options).unwrap());
    let why = end_of(&members[1]).await;
    assert!(why.contains("[1, 3] were restored from another backup"), "{why}");
    has(&members[0], 2).await;
}
