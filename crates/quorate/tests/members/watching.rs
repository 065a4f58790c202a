//! Subscriptions, status, metrics and the comparison of states.

use quorate::Error;

use super::{cluster::*, *};

#[tokio::test]
async fn any_member_tells_of_a_new_leader_and_of_a_peer_that_lags() {
    let cluster = Cluster::new(28051, 3);
    let mut members = cluster.start_all();
    let mut changes = members[1].subscribe();
    for leader in [3, 1] {
        members[leader % 3].try_transfer_leader(leader as u64).await.unwrap();
        while changes.next().await.unwrap().leader != Some(leader as u64) {}
    }
    assert_eq!(members[1].try_transfer_leader(9).await, Err(Error::NotAMember(9)));
    drop(members.pop());
    add(&members[1], 0..10).await;
    let status = members[1].status().await.unwrap();
    assert_eq!(status.peers.iter().map(|peer| peer.id).collect::<Vec<_>>(), [2, 3]);
    assert!(status.peers[0].entries < 10 && status.peers[1].entries >= 10, "{status:?}");
    assert_eq!(members[1].try_transfer_leader(3).await, Err(Error::Timeout));
    assert!(metric(&members[1], "quorate_log_syncs_total") >= 10);
    let text: String = members[1].metrics().iter().map(ToString::to_string).collect();
    assert!(text.contains("# TYPE quorate_term gauge\nquorate_term{group=\"0\"} "), "{text}");
    drop(members);
    assert_eq!(changes.next().await, None);
}

/// Adds a number that is not in the command.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Biased(u8, #[serde(skip)] u8);

impl Machine for Biased {
    type Command = ();
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<()>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, ()| self.0 += self.1))
    }
}

#[tokio::test]
async fn a_comparison_finds_the_member_whose_state_differs() {
    let cluster = Cluster::new(28052, 3);
    let start =
        |id, bias| cluster.config(id).snapshot_count(1_000).launch(Biased(0, bias)).unwrap();
    let members = [start(1, 1), start(2, 1)];
    let before = members[0].compare_states().await.unwrap();
    assert!(!before.has_diverged() && before.missing == [3], "{before:?}");
    let third = start(3, 2);
    third.propose(&()).await.unwrap();
    // It hashes for the first comparison too, when it replays that.
    let mut found = members[0].compare_states().await.unwrap();
    while !found.missing.is_empty() {
        found = members[0].compare_states().await.unwrap();
    }
    assert!(found.has_diverged() && found.hashes[&1] == found.hashes[&2], "{found:?}");
    assert_eq!(metric(&members[0], "quorate_state_mismatches_total"), 1);
}
