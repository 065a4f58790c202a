//! Many groups in one member.

use quorate::{Error, MemberRole};

use super::{cluster::*, *};

async fn open_all(member: &Node) -> Vec<Node> {
    let mut groups = Vec::new();
    for id in 1..=4 {
        groups.push(open(member, id).await);
    }
    groups
}

#[tokio::test]
async fn groups_have_their_own_states_and_follow_the_clusters_members() {
    let cluster = Cluster::new(28041, 2);
    let members = cluster.start_all();
    let first = open_all(&members[0]).await;
    let second = open_all(&members[1]).await;
    for group in &first {
        add(group, 0..3 * group.group()).await;
    }
    for id in [0, 1] {
        let again = open_as(&members[0], id, Journal::default()).await.unwrap_err().to_string();
        assert!(again.contains("opened here before"), "{again}");
    }
    has(&members[1], 0).await;
    cut(&first[2..]).await;
    cut(&second[2..]).await;
    second[0].add_voter(3, cluster.address(3)).await.unwrap();
    let third = open_all(&cluster.start(3)).await;
    for group in &third {
        voters(group, &[1, 2, 3]).await;
    }
    third[0].remove_member(1).await.unwrap();
    for group in &third {
        voters(group, &[2, 3]).await;
    }
    members[0].ended().await;
    drop((members, first, second, third));
    let _second = open_all(&cluster.start(2)).await;
    let third = open_all(&cluster.start(3)).await;
    for group in &third {
        has(group, 3 * group.group()).await;
    }
}

#[tokio::test]
async fn a_removed_member_stays_until_its_groups_have_other_voters() {
    let cluster = Cluster::new(28042, 1);
    let open = async |member: &Node| open(member, 5).await;
    let first = cluster.start(1);
    add(&open(&first).await, 0..3).await;
    first.add_voter(2, cluster.address(2)).await.unwrap();
    let second = cluster.start(2);
    voters(&second, &[1, 2]).await;
    second.try_transfer_leader(2).await.unwrap();
    let removal = begin_own_removal(&first).await;
    // The leader makes two more steps, between which it could have removed the member.
    second.add_learner(3, cluster.address(3)).await.unwrap();
    let third = cluster.start(3);
    has(&third, 0).await;
    second.promote(3).await.unwrap();
    let oldest = second.members().remove(0);
    assert_eq!((oldest.id, oldest.role), (1, MemberRole::Leaving));
    assert!(!removal.is_finished());
    let groups = [open(&second).await, open(&third).await];
    removal.await.unwrap().unwrap();
    first.ended().await;
    voters(&groups[0], &[2, 3]).await;
    voters(&second, &[2, 3]).await;
    has(&groups[1], 3).await;
}

#[tokio::test]
async fn cancelled_open_group_can_be_repeated() {
    let cluster = Cluster::new(28221, 1);
    add(&open(&cluster.start(1), 7).await, 0..2).await;
    let member = cluster.start(1);
    let polled = pin!(open(&member, 7)).poll(&mut Context::from_waker(Waker::noop()));
    let group = if let Poll::Ready(group) = polled { group } else { open(&member, 7).await };
    has(&group, 2).await;
    assert!(open_as(&member, 7, Numbers::default()).await.is_err());
}

#[tokio::test]
async fn removal_waits_until_a_group_has_a_running_majority_without_the_member() {
    let cluster = Cluster::new(28222, 3);
    let members = cluster.start_all();
    let groups = [open(&members[0], 7).await, open(&members[1], 7).await];
    add(&groups[0], 0..1).await;
    members[2].try_transfer_leader(3).await.unwrap();
    let removal = begin_own_removal(&members[1]).await;
    // The leader makes more steps, between which it could have removed the member.
    members[2].add_learner(4, cluster.address(4)).await.unwrap();
    let fourth = cluster.start(4);
    has(&fourth, 0).await;
    members[2].promote(4).await.unwrap();
    assert_eq!(members[2].members()[1].role, MemberRole::Leaving);
    add(&groups[0], 1..2).await;
    assert!(!removal.is_finished());
    let third = open(&members[2], 7).await;
    removal.await.unwrap().unwrap();
    assert!(end_of(&members[1]).await.contains("was removed"));
    has(&third, 2).await;
}

#[tokio::test]
async fn unopened_group_keeps_its_leader() {
    let cluster = Cluster::new(28223, 2);
    let members = cluster.start_all();
    let groups = [open(&members[0], 7).await, open(&members[1], 7).await];
    add(&groups[0], 0..1).await;
    drop((members, groups));
    let members = cluster.start_all();
    let changes = || metric(&members[0], "quorate_leader_changes_total");
    until(async || changes() >= 2).await;
    // A leader that handed over at every tick would never last for five.
    let mut last = (changes(), Instant::now());
    until(async || {
        if changes() != last.0 {
            last = (changes(), Instant::now());
        }
        last.1.elapsed() > Duration::from_secs(1)
    })
    .await;
    has(&open(&members[1], 7).await, 1).await;
}

#[tokio::test]
async fn group_moves_between_members_and_is_removed() {
    let cluster = Cluster::new(28224, 3);
    let mut members = cluster.start_all();
    for member in &members {
        has(member, 0).await;
    }
    let has_snapshot = |id: u64| cluster.dir(id).join(format!("snapshots/{id:016x}-7")).exists();
    members[2].create_group(7, &[1]).await.unwrap();
    assert!(open_as(&members[1], 7, Journal::default()).await.is_err());
    let first = open(&members[0], 7).await;
    add(&first, 0..9).await;
    first.take_snapshot().await.unwrap();
    assert!(matches!(first.remove_member(1).await, Err(Error::Invalid(_))));
    assert!(matches!(first.discard_group(7).await, Err(Error::Invalid(_))));

    first.set_group_members(7, &[2]).await.unwrap();
    let second = open(&members[1], 7).await;
    voters(&second, &[2]).await;
    add(&second, 9..10).await;
    first.set_group_members(7, &[1, 2]).await.unwrap();
    has(&members[1], 0).await;
    voters(&second, &[1, 2]).await;
    has(&first, 10).await;

    first.set_group_members(7, &[2, 3]).await.unwrap();
    let third = open(&members[2], 7).await;
    first.discard_group(7).await.unwrap();
    assert!(!has_snapshot(1));
    assert_eq!(first.read(|_| ()).await, Err(Error::GroupRemoved));
    first.set_group_members(7, &[1, 2, 3]).await.unwrap();
    has(&open(&members[0], 7).await, 10).await;
    has(&third, 10).await;
    third.take_snapshot().await.unwrap();

    // Member 3 misses the removal.
    members[0].try_transfer_leader(1).await.unwrap();
    cut(&members).await;
    drop((members.pop(), third));
    second.remove_group(7).await.unwrap();
    assert_eq!(second.propose(&0).await, Err(Error::GroupRemoved));
    assert_eq!(second.take_snapshot().await, Err(Error::GroupRemoved));
    assert!(!has_snapshot(2) && has_snapshot(3));
    let third = cluster.start(3);
    until(async || !has_snapshot(3)).await;
    assert_eq!(third.groups(), [(0, [1, 2, 3].into())].into());
    drop(third);
    let again = open_as(&cluster.start(3), 7, Journal::default()).await.unwrap_err();
    assert!(again.to_string().contains("removed"), "{again}");
}
