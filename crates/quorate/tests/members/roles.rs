//! Demotion, witnesses and read leases.

use std::fs;

use quorate::{Error, MemberRole};

use super::{cluster::*, transports::Channels, *};

#[tokio::test]
async fn demoted_leader_no_longer_counts_and_can_be_promoted() {
    let cluster = Cluster::new(28211, 2);
    let mut members = cluster.start_all();
    add(&members[0], 0..1).await;
    let id = members[0].leader().unwrap();
    let leader = members.remove(usize::from(id == 2));
    let other = &members[0];
    other.demote(id).await.unwrap();
    assert!(matches!(other.demote(other.id()).await, Err(Error::Invalid(_))));
    add(&leader, 1..2).await;
    drop(leader);
    add(other, 2..3).await;
    let learner = cluster.start(id);
    has(&learner, 3).await;
    other.promote(id).await.unwrap();
    voters(&learner, &[1, 2]).await;
}

fn holds(path: &Path, bytes: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| holds(&entry.unwrap().path(), bytes)),
        Err(_) => fs::read(path).unwrap().windows(bytes.len()).any(|window| window == bytes),
    }
}

#[tokio::test]
async fn witness_makes_a_majority_without_the_data() {
    let cluster = Cluster::new(28212, 2);
    let secret = u64::from_be_bytes(*b"a secret");
    let mut members = cluster.start_all();
    let request = members[0].open_session().await.unwrap();
    members[0].propose(&secret).session(request).await.unwrap();
    add(&members[0], 0..10).await;
    members[0].add_witness(3, cluster.address(3)).await.unwrap();
    cut(&members).await;
    let why = cluster.config(3).launch(Journal::default()).unwrap_err().to_string();
    assert!(why.contains("is a witness"), "{why}");
    let witness = cluster.config(3).open_witness().await.unwrap();
    until(async || witness.members()[2].role == MemberRole::Witness).await;
    assert!(metric(&witness, "quorate_snapshots_installed_total") > 0);
    assert!(witness.backup(cluster.root.path().join("backup")).await.is_err());
    assert!(!members[0].compare_states().await.unwrap().has_diverged());
    members[0].try_transfer_leader(1).await.unwrap();
    drop(members.pop());
    assert_eq!(members[0].propose(&secret).await, Ok(12));
    drop((members, witness));
    let session = u64::from_str_radix(&request.to_string()[..16], 16).unwrap();
    for bytes in [secret.to_be_bytes(), session.to_le_bytes()] {
        assert!(holds(&cluster.dir(1), &bytes) && !holds(&cluster.dir(3), &bytes));
    }
    assert!(
        cluster.config(2).open_witness().await.unwrap_err().to_string().contains("not a witness")
    );
}

#[tokio::test]
async fn leader_with_a_lease_reads_without_its_peers() {
    let cluster = Cluster::new(28213, 2);
    let channels = Channels::default();
    let members =
        [1, 2].map(|id| started(cluster.config(id).transport(channels.clone()).read_leases(true)));
    // The lease begins some time after the election, and a stalled machine may outlast one.
    until(async || {
        let is_renewed = members[0].propose(&0).await.is_ok();
        let leader = &members[usize::from(members[0].leader() == Some(2))];
        let links = std::mem::take(&mut *channels.0.lock().unwrap());
        let read = tokio::time::timeout(Duration::from_millis(300), leader.read(|_| ())).await;
        *channels.0.lock().unwrap() = links;
        is_renewed && read == Ok(Ok(()))
    })
    .await;
}
