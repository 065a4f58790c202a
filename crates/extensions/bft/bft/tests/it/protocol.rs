//! The engine's behaviour among honest members.

use bytes::Bytes;
use quorate_bft::{Config, Engine, Error, Event, Genesis, Now, Refusal, verify_anchor};
use quorate_bft_sim::stand_in::{StandInKey, members};

use crate::cluster::Cluster;

#[test]
fn request_commits_everywhere_without_a_timer() {
    let mut cluster = Cluster::new();
    cluster.submit(3, "a");
    cluster.submit(1, "b");
    for id in 1..=4 {
        assert_eq!(cluster.executed(id), ["a", "b"]);
        let batches = cluster.members[&id].commits.iter().flat_map(|commit| &commit.batches);
        let origins: Vec<_> = batches.map(|batch| (batch.origin, batch.own)).collect();
        assert_eq!(origins, [(3, id == 3), (1, id == 1)]);
    }
}

#[test]
fn idle_cluster_commits_one_block_a_heartbeat_and_its_time_advances() {
    let mut cluster = Cluster::new();
    cluster.wait(2000);
    let before = cluster.status(2);
    cluster.wait(10_000);
    let after = cluster.status(2);
    assert_eq!((after.height - before.height, after.time_ms - before.time_ms), (20, 10_000));
    assert_eq!(after.view, 0);
    assert!(cluster.members.values().all(|member| member.engine.refusals().is_empty()));
}

#[test]
fn crashed_leader_costs_one_timeout() {
    let mut cluster = Cluster::new();
    cluster.cut.insert(1);
    cluster.submit(3, "a");
    cluster.wait(2000);
    assert_eq!(cluster.executed(4), ["a"]);
    cluster.wait(20_000);
    assert_eq!((cluster.status(4).view, cluster.status(4).leader), (1, 2));
}

#[test]
fn member_that_was_cut_off_fetches_blocks_and_votes_again_in_the_same_view() {
    let mut cluster = Cluster::new();
    cluster.cut.insert(4);
    cluster.submit(2, "a");
    cluster.wait(10_000);
    cluster.cut = [3].into();
    cluster.submit(2, "b");
    cluster.wait(1000);
    assert_eq!(cluster.executed(4), ["a", "b"]);
    assert_eq!(cluster.status(4).view, 0);
}

#[test]
fn restart_commits_the_log_again_and_takes_new_requests() {
    let mut cluster = Cluster::new();
    cluster.submit(2, "a");
    cluster.wait(500);
    (1..=4).for_each(|id| cluster.start(id, None));
    assert_eq!(cluster.executed(2), ["a"]);
    cluster.submit(2, "b");
    cluster.wait(3000);
    assert_eq!(cluster.executed(2), ["a", "b"]);
}

#[test]
fn members_change_only_when_a_quorum_approves_one_list() {
    let mut cluster = Cluster::new();
    cluster.step(1, Event::Approve(members([1, 6, 7, 8])));
    for id in [2, 3] {
        cluster.step(id, Event::Approve(members(2..=5)));
    }
    assert_eq!(cluster.status(2).epoch, 0);
    cluster.step(4, Event::Approve(members(2..=5)));
    assert_eq!(cluster.members[&2].engine.members(), members(2..=5));
    cluster.submit(1, "refused");
    assert_eq!(cluster.errors, [(1, Error::NotMember)]);

    // The new member knows only the genesis, and is needed for the quorum.
    let anchor = cluster.members[&2].anchor.clone().unwrap();
    let proved = verify_anchor(&cluster.genesis, &StandInKey(5), &anchor).unwrap();
    assert_eq!((proved.epoch, proved.members), (1, members(2..=5)));
    cluster.start(5, Some(anchor));
    cluster.cut.insert(4);
    cluster.submit(5, "a");
    cluster.wait(2000);
    assert_eq!(cluster.executed(5), ["a"]);
}

#[test]
fn withdrawn_approvals_do_not_count_and_withdrawals_change_no_members() {
    let mut cluster = Cluster::new();
    cluster.step(2, Event::Approve(members(1..=5)));
    // This approval is held back.
    cluster.cut.insert(3);
    cluster.step(3, Event::Approve(members(1..=5)));
    (1..=3).for_each(|id| cluster.step(id, Event::Withdraw));
    assert!(!cluster.members[&1].engine.quorum_has_withdrawn());
    cluster.cut.clear();
    cluster.wait(5000);
    assert!(cluster.members[&1].engine.quorum_has_withdrawn());
    for id in [4, 1] {
        cluster.step(id, Event::Approve(members(1..=5)));
    }
    cluster.wait(2000);
    assert_eq!(cluster.status(1).epoch, 0);
    assert_eq!([1, 2].map(|id| cluster.members[&id].engine.has_withdrawn()), [false, true]);
    cluster.step(2, Event::Approve(members(1..=5)));
    cluster.wait(2000);
    assert_eq!(cluster.status(1).epoch, 1);
}

#[test]
fn anchor_with_any_bit_changed_or_of_another_genesis_is_refused() {
    let mut cluster = Cluster::checkpointing(2);
    (1..=3).for_each(|id| cluster.step(id, Event::Approve(members(1..=5))));
    cluster.wait(2000);
    let anchor = cluster.members[&1].anchor.clone().unwrap();
    let verify = |genesis, anchor: Vec<u8>| verify_anchor(genesis, &StandInKey(1), &anchor.into());
    assert_eq!(verify(&cluster.genesis, anchor.to_vec()).unwrap().epoch, 1);
    for bit in 0..anchor.len() * 8 {
        let mut altered = anchor.to_vec();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(verify(&cluster.genesis, altered).is_err(), "bit {bit}");
    }
    let other = Genesis { checkpoint_blocks: 3, ..cluster.genesis.clone() };
    assert_eq!(verify(&other, anchor.to_vec()), Err(Error::Anchor(Refusal::BadSignature)));
}

#[test]
fn member_whose_state_differs_from_the_certified_one_stops() {
    let mut cluster = Cluster::checkpointing(2);
    cluster.diverging = 3;
    cluster.wait(1500);
    assert_eq!(cluster.errors.first(), Some(&(3, Error::Diverged { height: 2 })));
    assert!(cluster.errors.iter().all(|(id, _)| *id == 3));
    assert_eq!(cluster.members[&3].anchor, None);
}

#[test]
fn damaged_record_or_missing_epoch_stops_the_start() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|id| cluster.step(id, Event::Approve(members(1..=5))));
    let last = cluster.members[&1].records.last().unwrap().clone();
    let start = |record: Bytes| {
        let config = Config::new(1, cluster.genesis.clone());
        let now = Now { mono_ms: 0, wall_ms: 0 };
        Engine::start(config, StandInKey(1), None, vec![record], now, &mut Vec::new()).err()
    };
    let refused = |reason| Some(Error::Record { index: 0, reason });
    assert_eq!(start(last.slice(..20)), refused(Refusal::Truncated));
    assert_eq!(start(last), refused(Refusal::WrongEpoch));
}
