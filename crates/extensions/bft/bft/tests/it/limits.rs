//! Each limit is reached.

use bytes::Bytes;
use quorate_bft::{
    BATCH_REQUESTS_MAX, BLOCK_BATCHES_MAX, BLOCK_BYTES_MAX, Config, EPOCHS_MAX, Engine, Error,
    Event, FETCHES_MAX, FIELD_BYTES_MAX, MEMBERS_MAX, MESSAGE_BYTES_MAX, Now, OPEN_CHECKPOINTS_MAX,
    ORIGIN_BATCHES_MAX, QUEUE_BYTES_MAX, REQUEST_BYTES_MAX, Refusal,
    protocol::{BatchNumber, Block, Message, SignedBatch},
};
use quorate_bft_sim::{
    fuzz::CredulousKey,
    stand_in::{CLUSTER, genesis, members},
};

use crate::cluster::Cluster;

fn batch(cluster: &Cluster, sequence: u64) -> SignedBatch {
    let number = BatchNumber { incarnation: 1, sequence };
    SignedBatch::of_requests(&cluster.signer(3), 3, number, vec!["x".into()])
}

#[test]
fn bft_requests_beyond_their_limits_are_refused() {
    let mut cluster = Cluster::new();
    let large = Bytes::from(vec![0; REQUEST_BYTES_MAX + 1]);
    let longest = large.slice(1..);
    cluster.step(2, Event::Submit(vec![large]));
    cluster.step(2, Event::Submit(vec![longest.clone(); QUEUE_BYTES_MAX / REQUEST_BYTES_MAX]));
    let too_large = Error::RequestTooLarge { bytes: REQUEST_BYTES_MAX + 1 };
    assert_eq!(cluster.errors, [(2, too_large), (2, Error::QueueFull)]);
    cluster.step(2, Event::Submit(vec![longest; 2]));
    assert_eq!(cluster.executed(3).len(), 2);
}

#[test]
fn bft_requests_are_split_into_batches() {
    let mut cluster = Cluster::new();
    cluster.step(2, Event::Submit(vec![Bytes::new(); BATCH_REQUESTS_MAX + 1]));
    let batches = cluster.members[&4].commits.iter().flat_map(|commit| &commit.batches);
    let sizes: Vec<_> = batches.map(|batch| batch.requests.len()).collect();
    assert_eq!(sizes, [BATCH_REQUESTS_MAX, 1]);
}

#[test]
fn bft_oversized_messages_are_refused() {
    let mut cluster = Cluster::new();
    cluster.wait(100);
    let block = Block { round: 9, ..cluster.proposals(1).remove(0).block };
    let with = |batches| cluster.proposal(1, Block { batches, ..block.clone() }, None);
    let small = batch(&cluster, 1);
    let bytes = |length| Bytes::from(vec![0; length]);
    let signature = bytes(FIELD_BYTES_MAX + 1);
    for message in [
        with(vec![small.clone(); BLOCK_BATCHES_MAX + 1]),
        with(vec![SignedBatch { body: bytes(BLOCK_BYTES_MAX), ..small.clone() }]),
        Message::Batch { batch: SignedBatch { signature, ..small } },
    ] {
        assert_eq!(cluster.tell(1, 2, &message), Some(Refusal::Oversized));
    }
    assert_eq!(cluster.deliver(1, 2, bytes(MESSAGE_BYTES_MAX + 1)), Some(Refusal::Oversized));
}

#[test]
fn bft_flood_of_batches_is_bounded_and_the_next_one_still_fits() {
    let mut cluster = Cluster::new();
    let mut send =
        |sequence| cluster.tell(3, 1, &Message::Batch { batch: batch(&cluster, sequence) });
    let refused = (10..100).filter_map(&mut send).count();
    assert_eq!(refused, 90 - ORIGIN_BATCHES_MAX);
    send(1);
    assert_eq!(cluster.executed(2), ["x"]);
    assert_eq!(cluster.status(1).batches_held, ORIGIN_BATCHES_MAX - 1);
}

#[test]
fn bft_fetches_are_limited_for_each_heartbeat() {
    let mut cluster = Cluster::new();
    let fetch = Message::Fetch { epoch: 0, above: 0 };
    assert!((0..FETCHES_MAX).all(|_| cluster.tell(3, 2, &fetch).is_none()));
    assert_eq!(cluster.tell(3, 2, &fetch), Some(Refusal::Flood));
    cluster.wait(500);
    assert_eq!(cluster.tell(3, 2, &fetch), None);
}

/// A copy at each heartbeat would fill a slow link, and keep votes and timeouts from crossing it.
#[test]
fn bft_large_messages_are_repeated_at_a_limited_rate() {
    let large = || Event::Submit(vec![vec![0; 1 << 20].into()]);
    let copies = |cluster: &Cluster, link: (u64, u64)| {
        let sent = cluster.sent.iter().filter(|(.., bytes)| bytes.len() > 1 << 20);
        sent.filter(|(from, to, _)| (*from, *to) == link).count()
    };
    // A leader's proposal and its own batch, and a follower's batch.
    let mut cluster = Cluster::new();
    cluster.cut = (1..=4).collect();
    (1..=2).for_each(|id| cluster.step(id, large()));
    cluster.wait(4_000);
    let counts = [(1, 3), (2, 3)].map(|link| copies(&cluster, link));
    assert_eq!(counts, [4, 2]);

    let mut cluster = Cluster::new();
    cluster.step(1, large());
    let answers = [0, 500, 2_000].map(|ms| {
        cluster.wait(ms);
        cluster.tell(3, 2, &Message::Fetch { epoch: 0, above: 0 });
        copies(&cluster, (2, 3))
    });
    assert_eq!(answers, [1, 1, 2]);
}

#[test]
fn bft_voting_pauses_while_checkpoints_are_not_certified() {
    let mut cluster = Cluster::checkpointing(1);
    cluster.unhashed = [1, 2].into();
    cluster.wait(10_000);
    assert_eq!(cluster.status(3).height, OPEN_CHECKPOINTS_MAX as u64);
    cluster.unhashed.clear();
    (1..=2).for_each(|id| cluster.start(id, None));
    cluster.submit(3, "a");
    cluster.wait(20_000);
    assert_eq!(cluster.executed(3), ["a"]);
}

#[test]
fn bft_lists_of_members_are_checked() {
    let mut cluster = Cluster::new();
    let mut same_key = members(1..=4);
    same_key[1].key = same_key[0].key.clone();
    for list in [members(1..=3), members(0..=3), members(1..=MEMBERS_MAX as u64 + 1), same_key] {
        cluster.step(1, Event::Approve(list));
        assert!(matches!(cluster.errors.pop(), Some((1, Error::Members(_)))));
    }
}

#[test]
fn bft_epochs_are_limited() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|id| cluster.step(id, Event::Approve(members(1..=5))));
    cluster.wait(500);
    let Some(Message::Anchor { mut chain }) =
        cluster.messages(1).find(|message| matches!(message, Message::Anchor { .. }))
    else {
        panic!("the new member is sent the certificate");
    };
    let mut ending = chain.remove(0);
    ending.ledger.next_members = Some(members(1..=4));
    let mut approve_after = |endings: usize| {
        let chain = (0..endings as u64).map(|epoch| {
            ending.ledger.epoch = epoch;
            ending.clone()
        });
        // An anchor is that message without its kind.
        let mut anchor = Message::Anchor { chain: chain.collect() }.encode(CLUSTER).to_vec();
        anchor.remove(9);
        let config = Config::new(1, genesis(4));
        let now = Now { mono_ms: 0, wall_ms: 0 };
        let anchor = Some(anchor.into());
        let out = &mut Vec::new();
        let mut engine = Engine::start(config, CredulousKey, anchor, Vec::new(), now, out)?;
        engine.step(now, Event::Approve(members(1..=5)), out)
    };
    assert_eq!(approve_after(EPOCHS_MAX - 2), Ok(()));
    assert!(matches!(approve_after(EPOCHS_MAX - 1), Err(Error::Members(_))));
    assert_eq!(approve_after(EPOCHS_MAX + 1), Err(Error::Anchor(Refusal::Oversized)));
}
