//! Bad messages are refused, counted by kind and peer, and get no vote.

use bytes::Bytes;
use quorate_bft::{
    Refusal,
    protocol::{BatchNumber, Block, Message, SignedBatch},
};
use quorate_bft_sim::stand_in::CLUSTER;

use crate::cluster::Cluster;

/// A cluster whose leader, member 1, has been cut off with a block that no other member has seen.
fn with_unsent_block() -> (Cluster, Block) {
    let mut cluster = Cluster::new();
    cluster.submit(2, "a");
    cluster.cut.insert(1);
    cluster.submit(1, "b");
    let block = cluster.proposals(1).pop().expect("the leader has proposed").block;
    cluster.sent.clear();
    (cluster, block)
}

fn votes(cluster: &Cluster, of: u64) -> usize {
    cluster.messages(of).filter(|message| matches!(message, Message::Vote { .. })).count()
}

#[test]
fn proposal_with_any_byte_changed_or_cut_gets_no_vote() {
    let (mut cluster, block) = with_unsent_block();
    let bytes = cluster.proposal(1, block, None).encode(CLUSTER);
    for at in 0..bytes.len() {
        let mut altered = bytes.to_vec();
        altered[at] ^= 0x10;
        assert!(cluster.deliver(1, 2, altered.into()).is_some(), "byte {at}");
        assert_eq!(cluster.deliver(1, 2, bytes.slice(..at)), Some(Refusal::Truncated));
    }
    assert_eq!(votes(&cluster, 2), 0);
    assert_eq!(cluster.deliver(1, 2, bytes), None);
    assert_eq!(votes(&cluster, 2), 1);
}

#[test]
fn each_kind_of_bad_message_is_counted_for_its_sender() {
    let (mut cluster, block) = with_unsent_block();
    let genuine = cluster.proposal(1, block.clone(), None);
    let altered = |change: fn(&mut Block)| {
        let mut block = block.clone();
        change(&mut block);
        cluster.proposal(1, block, None).encode(CLUSTER)
    };
    let cases = [
        (genuine.encode(CLUSTER + 1), Refusal::WrongCluster),
        (cluster.proposal(3, block.clone(), None).encode(CLUSTER), Refusal::BadSignature),
        (altered(|block| block.batches[0].origin = 2), Refusal::BadSignature),
        (altered(|block| block.qc.votes[0].time_ms += 1), Refusal::BadSignature),
        (altered(|block| block.qc.votes[1] = block.qc.votes[0].clone()), Refusal::NoQuorum),
        (altered(|block| block.qc.votes[2].signer = 9), Refusal::Stranger),
        (altered(|block| block.qc.subject.epoch = 1), Refusal::WrongEpoch),
        (altered(|block| block.round -= 1), Refusal::Replayed),
        (altered(|block| block.round += 1), Refusal::Unjustified),
        (Bytes::from([&genuine.encode(CLUSTER)[..], &[0]].concat()), Refusal::Malformed),
    ];
    for (bytes, reason) in cases {
        assert_eq!(cluster.deliver(3, 2, bytes), Some(reason));
    }
    assert!(cluster.members[&2].engine.refusals().keys().all(|(peer, _)| *peer == 3));
    assert_eq!(cluster.tell(77, 2, &genuine), Some(Refusal::Stranger));
    assert_eq!(cluster.members[&2].engine.refusals()[&(0, Refusal::Stranger)], 1);
    assert_eq!(votes(&cluster, 2), 0);
}

#[test]
fn second_block_of_a_round_is_an_equivocation_also_after_a_restart() {
    let (mut cluster, block) = with_unsent_block();
    let other = cluster.proposal(1, Block { batches: Vec::new(), ..block.clone() }, None);
    assert_eq!(cluster.tell(1, 2, &cluster.proposal(1, block, None)), None);
    assert_eq!(cluster.tell(1, 2, &other), Some(Refusal::Equivocation));
    cluster.start(2, None);
    assert_eq!(cluster.tell(1, 2, &other), Some(Refusal::Equivocation));
    assert_eq!(votes(&cluster, 2), 1);
}

#[test]
fn new_leader_cannot_build_below_the_lock() {
    let mut cluster = Cluster::new();
    cluster.submit(2, "a");
    let oldest = cluster.proposals(1).remove(0).block.qc;
    // Members 1, 2 and 3 change the view, and member 4 has yet to hear of it.
    cluster.cut.insert(4);
    cluster.start(1, None);
    cluster.cut.insert(1);
    cluster.wait(2500);
    cluster.cut.remove(&1);
    cluster.wait(2500);
    let first = cluster.proposals(2).remove(0);
    let fork = cluster.proposal(2, Block { qc: oldest, ..first.block }, first.tc);
    cluster.sent.clear();
    assert_eq!(cluster.tell(2, 4, &fork), Some(Refusal::Unjustified));
    assert_eq!(votes(&cluster, 4), 0);
}

#[test]
fn executed_batch_is_a_replay() {
    let mut cluster = Cluster::new();
    cluster.submit(2, "a");
    let number = BatchNumber { incarnation: 1, sequence: 1 };
    let batch = SignedBatch::of_requests(&cluster.signer(2), 2, number, vec!["a".into()]);
    assert_eq!(cluster.tell(3, 1, &Message::Batch { batch }), Some(Refusal::Replayed));
    assert_eq!(cluster.executed(1), ["a"]);
}
