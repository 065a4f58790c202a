//! A member whose directory, or a part of it, went back in time.

use std::{fs, path::Path};

use quorate::Config;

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

/// Runs all members until each has applied `numbers`, and has stored the others' starts.
async fn run_all(cluster: &Cluster, numbers: std::ops::Range<u64>) -> Vec<Node> {
    let members = cluster.start_all();
    add(&members[0], numbers.clone()).await;
    for (id, member) in (1..).zip(&members) {
        has(member, numbers.end).await;
        // Its own list has as many starts as each peer's.
        until(async || {
            let file = fs::read(cluster.dir(id).join("generation")).unwrap();
            let (words, _) = file[33..].as_chunks();
            let words: Vec<_> = words.iter().map(|it| u64::from_le_bytes(*it)).collect();
            let peers = &words[usize::try_from(2 + 3 * words[0]).unwrap()..];
            let (peers, _) = peers.as_chunks::<4>();
            peers.iter().filter(|it| it[1] == words[0]).count() == members.len() - 1
        })
        .await;
    }
    members
}

/// Three stopped members, of which the first two are put back. Only the third has 2 and 3.
async fn with_two_old_snapshots(port: u16) -> Cluster {
    let cluster = Cluster::new(port, 3);
    let aside = |id| cluster.root.path().join(format!("copy-{id}"));
    run_all(&cluster, 0..2).await;
    for id in [1, 2] {
        copy(&cluster.dir(id), &aside(id));
    }
    run_all(&cluster, 2..4).await;
    for id in [1, 2] {
        swap(&cluster.dir(id), &aside(id));
    }
    cluster
}

fn has_evidence(cluster: &Cluster, id: u64) -> bool {
    let file = fs::read(cluster.dir(id).join("generation")).unwrap();
    String::from_utf8_lossy(&file).contains("has seen it")
}

#[tokio::test]
async fn old_copy_elects_no_leader_and_ends_once_a_majority_is_back() {
    let cluster = Cluster::new(28561, 3);
    let dir = cluster.dir(2);
    let aside = cluster.root.path().join("copy");
    run_all(&cluster, 0..2).await;
    copy(&dir, &aside);
    run_all(&cluster, 2..4).await;
    swap(&dir, &aside);
    // Starts that no peer sees do not make up for the one that the copy lacks.
    for _ in 0..3 {
        drop(cluster.start(2));
    }
    let [first, old] = [1, 2].map(|id| cluster.start(id));
    until(async || has_evidence(&cluster, 2)).await;
    assert_eq!(metric(&old, "quorate_old_copy"), 1);
    assert_eq!(metric(&first, "quorate_leader_changes_total"), 0);
    let _third = cluster.start(3);
    let why = end_of(&old).await;
    assert!(why.contains("member 1 has seen it") && why.contains("replace_member"), "{why}");
    swap(&dir, &aside);
    has(&cluster.start(2), 4).await;
}

#[tokio::test]
async fn snapshots_of_different_times_serve_the_newest_data_once_all_voters_run() {
    let cluster = with_two_old_snapshots(28577).await;
    let [third, first] = [3, 1].map(|id| cluster.start(id));
    until(async || has_evidence(&cluster, 1)).await;
    let second = cluster.start(2);
    for member in [&first, &second, &third] {
        has(member, 4).await;
    }
    until(async || !has_evidence(&cluster, 1)).await;
}

#[tokio::test]
async fn late_member_ends_no_majority() {
    let cluster = with_two_old_snapshots(28578).await;
    let mut majority = [1, 2].map(|id| cluster.start(id));
    add(&majority[0], 2..3).await;
    has(&majority[1], 3).await;
    for restarts in [false, true] {
        if restarts {
            drop(majority);
            majority = [1, 2].map(|id| cluster.start(id));
        }
        let late = cluster.start(3);
        let all = [&majority[0], &majority[1], &late];
        until(async || all.iter().all(|it| metric(it, "quorate_members_left_behind") == 1)).await;
        let next = 3 + u64::from(restarts);
        add(&majority[1], next..next + 1).await;
        has(&majority[0], next + 1).await;
        assert_eq!(all.map(|it| metric(it, "quorate_old_copy")), [0; 3]);
        assert_eq!(metric(&late, "quorate_leader_changes_total"), 0);
    }
}

#[tokio::test]
async fn started_copy_ends_and_its_member_goes_on() {
    let cluster = Cluster::new(28600, 2);
    let members = run_all(&cluster, 0..1).await;
    let aside = cluster.root.path().join("copy");
    copy(&cluster.dir(2), &aside);
    let elsewhere = [(1, cluster.address(1)), (2, cluster.address(3))];
    let why = end_of(&started(Config::founder(aside, 2, elsewhere))).await;
    assert!(why.contains("is a copy of its directory"), "{why}");
    has(&members[1], 1).await;
    assert!(!has_evidence(&cluster, 2));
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
    let cluster = Cluster::new(28563, 3);
    let mut members = cluster.start_all();
    let path = cluster.dir(2).join("generation");
    add(&members[0], 0..1).await;
    let mut seen = vec![fs::read(&path).unwrap()];
    // The first changes may store the peers' starts. The later ones are steps, of which the first
    // is announced before the second.
    until(async || {
        add(&members[0], 0..1).await;
        seen.push(fs::read(&path).unwrap());
        seen.dedup();
        seen.len() > 4
    })
    .await;
    members.remove(1);
    fs::write(&path, &seen[0]).unwrap();
    let old = cluster.start(2);
    assert!(end_of(&old).await.contains("is an old copy"));
    drop((old, members));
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
