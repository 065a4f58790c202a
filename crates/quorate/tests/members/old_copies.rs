//! A member whose directory, or a part of it, went back in time.

use std::{fs, path::Path};

use super::cluster::*;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn swap(one: &Path, other: &Path) {
    let spare = one.with_extension("spare");
    for (from, to) in [(one, &*spare), (other, one), (&spare, other)] {
        fs::rename(from, to).unwrap();
    }
}

#[tokio::test]
async fn old_copy_elects_no_leader_after_all_members_restart() {
    let cluster = Cluster::new(28561, 2);
    let dir = cluster.dir(2);
    let aside = cluster.root.path().join("copy");
    add(&cluster.start_all()[0], 0..2).await;
    copy(&dir, &aside);
    add(&cluster.start_all()[0], 2..4).await;
    swap(&dir, &aside);
    // Starts that no peer sees do not make up for the one that the copy lacks.
    for _ in 0..3 {
        drop(cluster.start(2));
    }
    let members = cluster.start_all();
    let why = end_of(&members[1]).await;
    assert!(why.contains("member 1 has seen it") && why.contains("replace_member"), "{why}");
    assert_eq!(metric(&members[0], "quorate_leader_changes_total"), 0);
    drop(members);
    assert!(refusal(cluster.config(2)).contains("is an old copy"));
    swap(&dir, &aside);
    has(&cluster.start_all()[1], 4).await;
}

#[tokio::test]
async fn leader_of_a_further_group_notices_a_shortened_log() {
    let cluster = Cluster::new(28562, 1);
    let config = |id| cluster.config(id).snapshot_count(1_000);
    let dir = cluster.dir(2);
    let aside = cluster.root.path().join("copy");
    let first = started(config(1));
    let group = open(&first, 7).await;
    first.add_learner(2, cluster.address(2)).await.unwrap();
    for numbers in [0..1, 1..4] {
        let second = started(config(2));
        has(&second, 0).await;
        let replica = open(&second, 7).await;
        for number in numbers.clone() {
            add(&group, number..number + 1).await;
            has(&replica, number + 1).await;
        }
        drop((replica, second));
        if numbers.start == 0 {
            copy(&dir, &aside);
        }
    }
    // No peer can tell from the generation, as with a copy from moments before a crash.
    fs::copy(dir.join("generation"), aside.join("generation")).unwrap();
    swap(&dir, &aside);
    let why = end_of(&started(config(2))).await;
    assert!(why.contains("the log of group 7 lacks entries"), "{why}");
    first.replace_member(2, cluster.address(2)).await.unwrap();
    fs::remove_dir_all(&dir).unwrap();
    has(&open(&started(config(2)), 7).await, 4).await;
}

#[tokio::test]
async fn copy_of_a_running_member_is_noticed() {
    let cluster = Cluster::new(28563, 2);
    let mut members = cluster.start_all();
    let path = cluster.dir(2).join("generation");
    add(&members[0], 0..1).await;
    let mut seen = vec![fs::read(&path).unwrap()];
    // Each change while the log is written is a step. The first is announced before the second.
    until(async || {
        add(&members[0], 0..1).await;
        seen.push(fs::read(&path).unwrap());
        seen.dedup();
        seen.len() > 3
    })
    .await;
    members.pop();
    fs::write(&path, &seen[0]).unwrap();
    assert!(end_of(&cluster.start(2)).await.contains("is an old copy"));
    drop(members);
    add(&forced(cluster.config(2)), 0..1).await;
}

#[tokio::test]
async fn copy_from_before_a_member_joined_ends_when_that_member_calls() {
    let cluster = Cluster::new(28569, 1);
    let dir = cluster.dir(1);
    let aside = cluster.root.path().join("copy");
    add(&cluster.start(1), 0..1).await;
    copy(&dir, &aside);
    let first = cluster.start(1);
    first.add_learner(2, cluster.address(2)).await.unwrap();
    let second = cluster.start(2);
    has(&second, 1).await;
    // The file grows from 85 bytes when the first member's start is stored.
    until(async || fs::metadata(cluster.dir(2).join("generation")).unwrap().len() > 85).await;
    drop(first);
    swap(&dir, &aside);
    assert!(end_of(&cluster.start(1)).await.contains("has seen it in a later state"));
}

#[tokio::test]
async fn old_copy_is_not_taken_for_a_second_cluster_by_a_caller_without_evidence() {
    let cluster = Cluster::new(28570, 1);
    let dir = cluster.dir(1);
    let aside = cluster.root.path().join("copy");
    add(&cluster.start(1), 0..1).await;
    copy(&dir, &aside);
    let first = cluster.start(1);
    first.add_learner(2, cluster.address(2)).await.unwrap();
    has(&cluster.start(2), 1).await;
    drop(first);
    // The caller knows no generation, as if it had never met the first member.
    fs::remove_file(cluster.dir(2).join("generation")).unwrap();
    swap(&dir, &aside);
    let _second = cluster.start(2);
    let why = end_of(&cluster.start(1)).await;
    assert!(why.contains("has seen it in a later state"), "{why}");
    assert!(refusal(cluster.config(1)).contains("is an old copy"));
}
