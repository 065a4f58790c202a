//! The members that get the leadership of groups.

use super::{survivors::lead, *};

#[tokio::test]
async fn groups_go_to_a_preferred_member_whose_state_machines_do_not_hang() {
    let cluster = Cluster::new(28591, 3);
    let gate = Gate::default();
    let config = |cluster: &Cluster, id| {
        let gate = if id == 2 { gate.clone() } else { Gate::default() };
        let config = cluster.plain(id).groups(move |_| Ok(gate.machine()));
        config.spread_leaders(false).prefer_leaders([2, 3])
    };
    let members = cluster.start_with(config).await;
    members[0].create_group(9, &[2, 3]).await.unwrap();
    let hung = replica(&members[1], 9).await;
    lead(&hung, 2).await;
    let shut = gate.shut();
    let other = replica(&members[2], 9).await;
    add(&other, 0..1).await;
    // By the time that it hands over, it has told the others.
    until(async || other.leader() == Some(3)).await;
    // Member 1 leads each new group, since it is the only member at first.
    for group in 1..=4 {
        members[0].create_group(group, &[1]).await.unwrap();
        members[0].set_group_members(group, &[1, 2, 3]).await.unwrap();
    }
    let is_placed = |status: &quorate::GroupStatus| status.leader == Some(3);
    until(async || members[2].group_statuses().iter().all(is_placed)).await;
    until(async || members[0].leader().is_some_and(|leader| leader != 1)).await;
    drop(shut);
}
