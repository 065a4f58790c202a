//! The feature level rises when an operator asks and every member agrees, or in a new cluster.

use prost::Message as _;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    COMMAND_VERSION, Command, JoinedStore, StoreChange, StoreCommand, StoreFounding,
};
use quorate_etcd_member::ServerConfig;
use quorate_node::PeerInfo;

use crate::members;
use crate::members::MemberListing;
use crate::testing::{Cluster, at_level};

fn levels(cluster: &Cluster) -> [u8; 3] {
    [0, 1, 2].map(|number| cluster.handle(number).reader().feature_level().unwrap())
}

#[test]
fn the_level_rises_only_when_asked_and_stays() {
    let mut cluster = Cluster::unmet(3, &at_level(2));
    let follower = (cluster.leader() + 1) % 3;
    let asked = cluster.handle(follower);
    let told_to_new_members =
        || MemberListing::decode(&*members::roster(&asked.0)).unwrap().command_version;
    let unmet = cluster.wait(asked.raise_level(None, 3)).unwrap_err().to_string();
    assert!(unmet.contains("can't be read by all members"), "{unmet}");
    cluster.shake_hands();
    cluster.pass_ms(1_000);
    assert_eq!((levels(&cluster), told_to_new_members()), ([2; 3], 2));
    for _ in 0..2 {
        cluster.wait(asked.raise_level(None, 3)).unwrap();
    }
    assert_eq!(told_to_new_members(), 3);
    let refusal = cluster.wait(asked.raise_level(None, 2)).unwrap_err().to_string();
    assert!(refusal.contains("never lowered"), "{refusal}");
    drop(asked);
    // No checkpoint was taken: the level comes back from the log.
    cluster.crash_all();
    cluster.run_until(|cluster| levels(cluster) == [3; 3]);
}

#[test]
fn a_member_that_is_away_or_too_old_keeps_the_level_down() {
    let mut cluster = Cluster::unmet(3, &at_level(2));
    let leader = cluster.leader();
    let asked = cluster.handle(leader);
    let refusal = cluster.wait(asked.raise_level(None, 259)).unwrap_err().to_string();
    assert!(refusal.contains(&format!("supports level {COMMAND_VERSION} at most")), "{refusal}");
    cluster.cut.insert((leader + 1) % 3);
    let refusal = cluster.wait(asked.raise_level(None, 3)).unwrap_err().to_string();
    assert!(refusal.contains("does not answer"), "{refusal}");
    assert_eq!(levels(&cluster), [2; 3]);
}

fn new_cluster() -> Cluster {
    Cluster::unmet(3, &ServerConfig::default())
}

#[test]
fn new_cluster_rises_once_all_initial_members_have_met() {
    let mut cluster = new_cluster();
    cluster.leader();
    cluster.pass_ms(1_000);
    assert_eq!(levels(&cluster), [2; 3]);
    cluster.shake_hands();
    cluster.run_until(|cluster| levels(cluster) == [COMMAND_VERSION; 3]);
}

#[test]
fn cluster_bootstrapped_with_an_earlier_build_keeps_the_way_back() {
    for (command_version, level) in [(3, 2), (4, 4)] {
        let mut cluster = new_cluster();
        cluster.leader();
        for (one, other) in [(0, 1), (1, 2), (2, 0)] {
            let other = cluster.handle(other);
            let earlier = PeerInfo { command_version, ..other.peer_info() };
            cluster.handle(one).admits(other.membership().me, earlier);
        }
        cluster.shake_hands();
        cluster.pass_ms(2_000);
        assert_eq!(levels(&cluster), [level; 3]);
    }
}

#[test]
fn joined_store_that_is_away_or_too_old_keeps_the_level_down() {
    let mut cluster = Cluster::unmet(3, &at_level(2));
    let leader = cluster.leader();
    let asked = cluster.handle(leader);
    cluster.shake_hands();
    cluster.wait(asked.raise_level(None, 4)).unwrap();
    let members = vec![asked.membership().me.0];
    for change in [
        StoreChange::Found(StoreFounding { cluster_id: 1, nonce: 1, members }),
        StoreChange::Join(JoinedStore { id: 0, directory: 7, peer_url: "http://s:1".into() }),
        StoreChange::Created(2),
    ] {
        cluster.propose(leader, &Command::Stores(StoreCommand { change: Some(change) })).unwrap();
    }
    for (level_max, words) in [(Some(4), "store 2 supports level 4"), (None, "is not connected")] {
        asked.note_joined_level(2, level_max);
        let refusal = cluster.wait(asked.raise_level(None, 5)).unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
    asked.note_joined_level(2, Some(5));
    cluster.wait(asked.raise_level(None, 5)).unwrap();
    cluster.run_until(|cluster| levels(cluster) == [5; 3]);
}

#[test]
fn cluster_that_has_served_keeps_its_level_after_a_restart() {
    let mut cluster = new_cluster();
    cluster.run_until(|cluster| (0..3).all(|number| cluster.handle(number).serves()));
    // No checkpoint was taken, so every member starts with an empty state again.
    cluster.crash_all();
    cluster.shake_hands();
    cluster.run_until(|cluster| (0..3).all(|number| cluster.handle(number).serves()));
    cluster.pass_ms(2_000);
    assert_eq!(levels(&cluster), [2; 3]);
}
