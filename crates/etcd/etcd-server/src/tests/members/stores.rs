//! A removal that counts on the other members' stores is made only while those are members.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

use quorate_etcd_api::handle::cluster::other_store_members;
use quorate_etcd_kv::{StoreAdoption, StoreChange, StoreCommand, StoreFounding};

use super::*;
use crate::testing::at_level;

/// Five members with stores 1 to 5 at this feature level: the leader, then the followers.
fn five_with_stores(level: u8) -> (Cluster, [usize; 5]) {
    let mut cluster = Cluster::new(5, &at_level(2));
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let order = [0, 1, 2, 3, 4].map(|it| (leader + it) % 5);
    cluster.wait(handle.raise_level(None, level.into())).unwrap();
    let members = order.map(|number| id(&cluster, number)).into();
    let bootstrap = StoreChange::Found(StoreFounding { cluster_id: 1, nonce: 1, members });
    for change in [bootstrap].into_iter().chain((1..=5).map(StoreChange::Created)) {
        change_stores(&mut cluster, leader, change);
    }
    cluster.pass_ms(1_000);
    (cluster, order)
}

fn change_stores(cluster: &mut Cluster, asked: usize, change: StoreChange) {
    cluster.propose(asked, &Command::Stores(StoreCommand { change: Some(change) })).unwrap();
}

fn relied_on(cluster: &Cluster, asked: usize, leaving: u64) -> Vec<u64> {
    let handle = cluster.handle(asked);
    other_store_members(&handle.reader(), &handle.members(), leaving).unwrap()
}

/// Checks now, and removes when it is polled.
fn removal(
    cluster: &Cluster,
    asked: usize,
    leaves: usize,
) -> impl Future<Output = Result<u64, ServerError>> + use<> {
    let handle = cluster.handle(asked);
    let leaving = id(cluster, leaves);
    let relies_on = relied_on(cluster, asked, leaving);
    async move {
        handle.change_members_relying_on(None, MembersChange::Remove(leaving), relies_on).await
    }
}

#[test]
fn only_one_of_two_overlapping_removals_is_made() {
    for (level, delay_ms) in [(4, 0), (5, 0), (5, 7)] {
        let (mut cluster, [leader, one, other, first, second]) = five_with_stores(level);
        // Below level 5 the leader knows only what its own clients rely on.
        let (one, other) = if level == 5 { (one, other) } else { (leader, leader) };
        let mut early = pin!(removal(&cluster, one, first));
        let mut late = pin!(removal(&cluster, other, second));
        let mut outcomes = [None, None];
        let began = cluster.now_ms();
        let mut cx = Context::from_waker(Waker::noop());
        while outcomes.iter().any(Option::is_none) {
            let count = if cluster.now_ms() < began + delay_ms { 1 } else { 2 };
            let calls = [early.as_mut(), late.as_mut()].into_iter().zip(&mut outcomes);
            for (call, outcome) in calls.take(count).filter(|(_, outcome)| outcome.is_none()) {
                if let Poll::Ready(ready) = call.poll(&mut cx) {
                    *outcome = Some(ready);
                }
            }
            cluster.step();
        }
        let refusals: Vec<_> = outcomes.into_iter().flatten().filter_map(Result::err).collect();
        assert!(
            matches!(refusals[..], [ServerError::Refused(_)]),
            "{level} {delay_ms}: {refusals:?}"
        );
        assert_eq!(membership(&cluster, leader).voters.len(), 4);
    }
}

#[test]
fn leader_refuses_a_removal_from_a_member_that_has_missed_the_earlier_one() {
    let (mut cluster, [leader, _, stale, first, second]) = five_with_stores(5);
    let early = removal(&cluster, leader, first);
    let late = removal(&cluster, stale, second);
    cluster.hung.insert(stale);
    cluster.wait(early).unwrap();
    assert_eq!(membership(&cluster, stale).voters.len(), 5);
    let wakes_at = cluster.now_ms() + 300;
    let outcome = cluster.wait_while(late, |cluster| {
        if cluster.now_ms() >= wakes_at {
            cluster.hung.clear();
        }
    });
    assert!(matches!(outcome, Err(ServerError::Refused(_))), "{outcome:?}");
    assert_eq!(membership(&cluster, leader).voters.len(), 4);
}

#[test]
fn removal_that_is_checked_after_another_is_made() {
    let (mut cluster, [leader, asked, _, first, second]) = five_with_stores(5);
    for leaves in [first, second] {
        let removal = removal(&cluster, asked, leaves);
        cluster.wait(removal).unwrap();
        cluster.pass_ms(100);
    }
    assert_eq!(membership(&cluster, leader).voters.len(), 3);
}

#[test]
fn removal_relies_on_no_successor_that_is_not_a_member_yet() {
    let (mut cluster, order) = five_with_stores(5);
    let ids = order.map(|number| id(&cluster, number));
    let handover = StoreAdoption { store: 4, member: 99, from: ids[3] };
    change_stores(&mut cluster, order[0], StoreChange::Adopt(handover));
    assert_eq!(relied_on(&cluster, order[0], ids[4]), ids[..3]);
    assert!(relied_on(&cluster, order[0], ids[3]).is_empty(), "it has no store to lose");
}
