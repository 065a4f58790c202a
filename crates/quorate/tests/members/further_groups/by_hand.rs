//! Members without a factory, whose program opens the groups.

use quorate::Hosted;

use super::*;

async fn open(member: &Node, group: u64) -> Node {
    member.open_group(group, Hosted::new(sound())).await.unwrap().into()
}

#[tokio::test]
async fn group_moves_before_it_is_opened_and_across_a_restart() {
    let cluster = Cluster::new(28521, 2);
    let mut members = cluster.start_with(Cluster::plain).await;
    for group in [7, 8] {
        members[1].create_group(group, &[2]).await.unwrap();
    }
    add(&open(&members[1], 7).await, 0..2).await;
    for group in [7, 8] {
        members[1].set_group_members(group, &[1]).await.unwrap();
    }
    drop(members.pop());
    let second = start(cluster.plain(2)).await;
    second.read(|_| ()).await.unwrap();
    for (group, count) in [(7, 2), (8, 0)] {
        assert_eq!(second.groups()[&group], [1, 2].into());
        let old = open(&second, group).await;
        let new = open(&members[0], group).await;
        roles(&new, &[(1, MemberRole::Voter)]).await;
        has(&new, count).await;
        assert_eq!(second.groups()[&group], [1].into());
        assert_eq!(second.group_status(group).unwrap().epoch, 0, "release 0.2.0 can return");

        // A leader feeds a member that has left for as long as that answers.
        let mut next = count;
        until(async || {
            next += 1;
            let (_, index) = new.propose(&next).with_index().await.unwrap();
            let fed = old.read(|_| ()).after(index).timeout(Duration::from_millis(200));
            fed.await == Err(Error::Timeout)
        })
        .await;
    }
}

#[tokio::test]
async fn failed_open_group_can_be_repeated() {
    let cluster = Cluster::new(28522, 1);
    let group = open(&start(cluster.plain(1)).await, 7).await;
    add(&group, 0..1).await;
    group.take_snapshot().await.unwrap();
    add(&group, 1..2).await;
    drop(group);
    let member = start(cluster.plain(1)).await;
    let busy = Hosted::new(Faulty(Numbers::default(), Box::new(|| true)));
    assert!(member.open_group(7, busy).await.unwrap_err().to_string().contains("is busy"));
    assert_eq!(member.group_status(7).unwrap().replica, ReplicaState::Failed);
    has(&open(&member, 7).await, 2).await;
}

#[tokio::test]
async fn forced_member_opens_no_replica_that_was_never_filled() {
    let cluster = Cluster::new(28523, 2);
    let mut members = cluster.start_with(Cluster::plain).await;
    for group in [7, 8] {
        members[1].create_group(group, &[2]).await.unwrap();
    }
    // Member 2 has not opened the groups, so it sends nothing.
    members[0].set_group_members(7, &[1, 2]).await.unwrap();
    drop(open(&members[0], 7).await);
    add(&members[0], 0..1).await;
    members.clear();
    let forced = cluster.plain(1).open(Start::Force, sound()).await.unwrap();
    for group in [7, 8] {
        let why = forced.open_group(group, Hosted::new(sound())).await.unwrap_err().to_string();
        assert!(why.contains("give_up_group"), "{why}");
    }
    forced.give_up_group(7).await.unwrap();
    has(&open(&forced, 7).await, 0).await;
}

#[tokio::test]
async fn index_of_a_proposal_does_not_go_back_with_a_new_state_machine() {
    let cluster = Cluster::new(28524, 1);
    let member = start(cluster.plain(1).snapshot_count(1_000)).await;
    let faults = Arc::clone(&cluster.faults);
    let machine = Faulty(Numbers::default(), Box::new(move || !faults.lock().unwrap().is_empty()));
    let group: Node = member.open_group(7, Hosted::new(machine)).await.unwrap().into();
    let mut proposal = std::pin::pin!(group.propose(&0).with_index());
    {
        let _not_applied = cluster.faults.lock().unwrap();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(proposal.as_mut().poll(&mut context).is_pending());
    }
    let (_, after) = group.propose(&1).with_index().await.unwrap();
    cluster.set_fault(1, 7, true);
    assert_eq!(group.propose(&2).await, Err(Error::GroupFailed));
    // It fails in its replay, before or after the call returns.
    drop(member.open_group(7, Hosted::new(Faulty(Numbers::default(), Box::new(|| true)))).await);
    assert!(proposal.await.unwrap().1 >= after - 1);
}
