//! The screen in front of a real core, whose invariants must hold whatever member 2 sends.

use std::sync::Arc;

use bytes::Bytes;
use quorate_accountable::PeerAnomaly::{self, *};
use quorate_etcd_kv::{Command, MemberInfo};
use quorate_etcd_proto::etcdserverpb::DeleteRangeRequest;
use quorate_host::SYSTEM_GROUP;
use quorate_node::{Entry, PeerMessage};
use quorate_raft::{
    Config, Core, Effects, EntryId, EntryKind, EntryMeta, Event, Index, Membership, Message, Mono,
    NodeId, Past, Recovered, SnapshotMeta, Term,
};

use super::{put, sealed};
use crate::{
    account::Anomalies,
    screen::{raft::*, sizes},
};

const LIAR: NodeId = NodeId(2);
const HONEST: NodeId = NodeId(3);
const QUOTA_BYTES: u64 = 1 << 20;

struct Follower {
    core: Core,
    screen: RaftScreen,
    anomalies: Arc<Anomalies>,
    now: Mono,
    live_bytes: u64,
    quota_bytes: u64,
}

fn voters(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().copied().map(NodeId))
}

fn entry(term: u64, kind: EntryKind, payload: Bytes) -> Entry {
    let bytes = u32::try_from(payload.len()).unwrap();
    Entry { meta: EntryMeta { term: Term(term), kind, bytes }, payload }
}

fn noops(term: u64, count: u64) -> Vec<Entry> {
    (0..count).map(|_| entry(term, EntryKind::Noop, Bytes::new())).collect()
}

fn heartbeat(term: u64) -> Message<Vec<Entry>> {
    Message::Heartbeat { term: Term(term), commit: Index(0), round: 0, turn: 0, quiesce: false }
}

impl Follower {
    fn new() -> Self {
        let snapshot = SnapshotMeta { membership: voters(&[1, 2, 3]), ..SnapshotMeta::default() };
        let config = Config { id: NodeId(1), ..Config::default() };
        let recovered = Recovered { snapshot, ..Recovered::default() };
        let core = Core::recover(config, recovered, Mono(0), 0).unwrap();
        let anomalies = Arc::<Anomalies>::default();
        let screen = RaftScreen::new(Arc::clone(&anomalies));
        Self { core, screen, anomalies, now: Mono(1), live_bytes: 0, quota_bytes: QUOTA_BYTES }
    }

    fn admit(&mut self, from: NodeId, message: PeerMessage) -> Option<PeerMessage> {
        let Self { now, live_bytes, quota_bytes, .. } = *self;
        let core = &self.core;
        let applied = Index(0);
        let at = Situation { now, core, applied, live_bytes, quota_bytes };
        self.screen.admit(&at, from, message)
    }

    fn give(&mut self, from: NodeId, message: Message<Vec<Entry>>) {
        let admitted = self.admit(from, PeerMessage::Raft { group: SYSTEM_GROUP, message });
        let Some(PeerMessage::Raft { message, .. }) = admitted else { return };
        let mut entries = Vec::new();
        let message = message.map_entries(|received| entries = received);
        let metas: Vec<_> = entries.iter().map(|entry| entry.meta).collect();
        let changes = entries.iter().filter(|entry| entry.meta.kind == EntryKind::Membership);
        let memberships: Vec<_> =
            changes.filter_map(|entry| Membership::from_bytes(&entry.payload)).collect();
        let message = &message.map_entries(|()| metas.as_slice());
        let event = Event::Message { from, message, memberships: &memberships };
        self.core.step(self.now, event, &mut Effects::default());
        self.screen.note_leader(&self.core.view());
    }

    /// Appends behind `prev`, or else at the log's end. Returns where the log ends then.
    fn append(
        &mut self,
        from: NodeId,
        term: u64,
        prev: Option<EntryId>,
        entries: Vec<Entry>,
        commit: u64,
    ) -> u64 {
        let term = Term(term);
        let prev = prev.unwrap_or(self.core.view().last);
        let commit = Index(commit);
        self.give(from, Message::AppendEntries { term, prev, entries, commit, round: 0 });
        self.core.view().last.index.0
    }

    /// Whether each of the `commands` is passed on. `None`: the message is dropped.
    fn forward(&mut self, incarnation: u64, proposals: Vec<Bytes>) -> Option<Vec<bool>> {
        let group = SYSTEM_GROUP;
        let term = self.core.view().term;
        let message = PeerMessage::Forward { group, term, incarnation, number: 0, proposals };
        let PeerMessage::Forward { proposals, .. } = self.admit(LIAR, message)? else {
            return None;
        };
        Some(proposals.iter().map(|proposal| !proposal.is_empty()).collect())
    }

    fn counted(&self) -> Vec<(NodeId, PeerAnomaly)> {
        self.anomalies.take().into_keys().collect()
    }
}

#[test]
fn peer_raises_the_term_only_at_a_rate_that_others_can_follow() {
    let mut follower = Follower::new();
    let Rate { burst, per_second } = TERM_RISE_MAX;
    (0..3).for_each(|_| follower.give(LIAR, heartbeat(1 << 60)));
    assert_eq!((follower.core.view().term, follower.core.view().leader), (Term(burst), None));
    follower.now = follower.now.after(1_000_000_000);
    follower.give(LIAR, heartbeat(1 << 60));
    assert_eq!(follower.core.view().term, Term(burst + per_second));
    follower.give(HONEST, heartbeat(burst + per_second + 1));
    assert_eq!(follower.core.view().leader, Some(HONEST));
    assert_eq!(follower.counted(), [(LIAR, TermJump)]);
}

#[test]
fn second_leader_of_a_term_ends_the_term_and_not_the_member() {
    let mut follower = Follower::new();
    follower.give(HONEST, heartbeat(5));
    let past = Past::of(&follower.core);
    follower.now = follower.now.after(10_000_000_000);
    follower.core.step(follower.now, Event::Wake, &mut Effects::default());
    follower.give(LIAR, heartbeat(5));
    assert_eq!(past.check(&follower.core), Ok(()));
    assert_eq!(follower.core.view().term, Term(6));
    assert_eq!(follower.counted(), [(LIAR, Contradictory)]);
}

#[test]
fn uncommitted_entries_are_bounded_and_the_next_leader_can_add_its_first() {
    let mut follower = Follower::new();
    let full = TAIL_ENTRIES_MAX + TAIL_NOOPS_MAX.burst;
    assert_eq!(follower.append(LIAR, 1, None, noops(1, full + 9), 0), full);
    assert_eq!(follower.append(LIAR, 2, None, noops(2, 1), 0), full);
    assert_eq!(follower.append(HONEST, 3, None, noops(3, 1), 0), full + 1);
    assert_eq!(follower.counted(), [(LIAR, Uncommitted)]);
    // Committed entries wait for the state machine under the same limit.
    assert_eq!(follower.append(HONEST, 3, None, noops(3, 1), full + 1), full + 2);
    assert_eq!(follower.append(HONEST, 3, None, noops(3, 1), full + 2), full + 2);
    assert_eq!(follower.forward(0, Vec::new()), None);
    assert_eq!(follower.counted(), [(LIAR, Flooded), (HONEST, Flooded)]);
}

#[test]
fn uncommitted_bytes_are_bounded_by_what_the_log_holds() {
    let mut follower = Follower::new();
    let count = TAIL_BYTES_MAX >> 20;
    let large = entry(1, EntryKind::Normal, vec![0; 1 << 20].into());
    assert_eq!(follower.append(LIAR, 1, None, vec![large.clone(); 99], 0), count);
    let restated = [noops(1, count), vec![large]].concat();
    assert_eq!(follower.append(LIAR, 1, Some(EntryId::default()), restated, 0), count);
    let padded = vec![entry(1, EntryKind::Noop, "content".into())];
    assert_eq!(follower.append(LIAR, 1, None, padded, 0), count);
    assert_eq!(follower.counted(), [(LIAR, Uncommitted), (LIAR, BadCommand)]);
}

#[test]
fn membership_entries_must_be_small_and_follow_each_other() {
    let change = |next: &Membership| vec![entry(1, EntryKind::Membership, next.to_bytes().into())];
    let joint =
        |old: &[u64], new| Membership { voters_outgoing: voters(old).voters, ..voters(new) };
    let learners = (4..=sizes::ACCOUNTABLE_MEMBERS_MAX as u64 + 1).map(NodeId).collect();
    let crowd = Membership { learners, ..voters(&[1, 2, 3]) };
    let mut follower = Follower::new();
    // Member 1 could be elected to finish the second, and would then lead without being a voter.
    for (next, commit) in [(voters(&[2]), 0), (joint(&[2, 3], &[3]), 0), (crowd, 1)] {
        assert_eq!(follower.append(LIAR, 1, None, change(&next), commit), 0, "{next:?}");
    }
    let legal = [change(&joint(&[1, 2, 3], &[1, 2])), change(&voters(&[1, 2]))].concat();
    assert_eq!(follower.append(LIAR, 1, None, legal, 0), 2);
    assert_eq!(follower.counted(), [(LIAR, Contradictory)]);
}

#[test]
fn leader_that_writes_far_beyond_the_quota_is_refused_and_the_next_is_not() {
    let mut follower = Follower::new();
    assert_eq!(follower.append(LIAR, 1, None, noops(1, 1), 1), 1);
    follower.live_bytes = 3 * QUOTA_BYTES + OVERSHOOT_SPARE_BYTES;
    assert_eq!(follower.append(LIAR, 1, None, noops(1, 1), 2), 2);
    follower.live_bytes += 1;
    assert_eq!(follower.append(LIAR, 2, None, noops(2, 1), 3), 2);
    assert_eq!(follower.append(HONEST, 3, None, noops(3, 1), 3), 3);
    assert_eq!(follower.counted(), [(LIAR, OverQuota)]);
    follower.live_bytes = QUOTA_BYTES;
    assert_eq!(follower.append(LIAR, 4, None, noops(4, 1), 4), 4);
}

#[test]
fn leader_is_not_refused_because_the_quota_was_lowered() {
    let mut follower = Follower::new();
    (follower.live_bytes, follower.quota_bytes) = (4 << 30, 2 << 30);
    assert_eq!(follower.append(HONEST, 1, None, noops(1, 1), 1), 1);
    follower.quota_bytes = QUOTA_BYTES;
    assert_eq!(follower.append(HONEST, 1, None, noops(1, 1), 2), 2);
    assert_eq!(follower.counted(), []);
}

#[test]
fn leader_is_not_refused_for_what_a_liar_can_forward_to_it() {
    let mut follower = Follower::new();
    assert_eq!(follower.append(HONEST, 1, None, noops(1, 1), 1), 1);
    // The last write that it takes has a full tail and a full backlog before it.
    follower.live_bytes = 2 * QUOTA_BYTES + 2 * TAIL_BYTES_MAX;
    assert_eq!(follower.append(HONEST, 1, None, noops(1, 1), 2), 2);
    assert_eq!(follower.counted(), []);
}

#[test]
fn forwarded_proposals_are_their_senders_own_and_stop_at_twice_the_quota() {
    let note = |id: NodeId| Command::MemberInfo(MemberInfo { id: id.0, ..MemberInfo::default() });
    let delete = Command::DeleteRange(DeleteRangeRequest::default());
    let proposals = vec![
        sealed(LIAR, &put("k", 1)),
        sealed(LIAR, &delete),
        sealed(LIAR, &note(LIAR)),
        sealed(LIAR, &note(HONEST)),
        sealed(HONEST, &put("k", 1)),
    ];
    let mut follower = Follower::new();
    assert_eq!(follower.forward(0, proposals.clone()).unwrap(), [true, true, true, false, false]);
    follower.live_bytes = 2 * QUOTA_BYTES + 2;
    assert_eq!(follower.forward(0, proposals).unwrap(), [false, true, true, false, false]);
    let taken = (0..2000).filter_map(|incarnation| follower.forward(incarnation, Vec::new()));
    assert_eq!(taken.count(), INCARNATIONS_MAX);
    assert_eq!(follower.counted(), [(LIAR, Flooded), (LIAR, OverQuota)]);
}

#[test]
fn lists_and_calls_larger_than_an_honest_members_are_refused() {
    let append = |count: usize| {
        let term = Term(1);
        let prev = EntryId::default();
        let commit = Index(0);
        let entries = noops(1, count as u64);
        let message = Message::AppendEntries { term, prev, entries, commit, round: 0 };
        sizes::check(&PeerMessage::Raft { group: SYSTEM_GROUP, message })
    };
    let call =
        |bytes| sizes::check(&PeerMessage::ServiceRequest { id: 0, body: vec![0; bytes].into() });
    let items = sizes::MESSAGE_ITEMS_MAX;
    let bytes = sizes::PEER_CALL_BYTES_MAX;
    assert_eq!([append(items), append(items + 1)], [Ok(()), Err(Oversized)]);
    assert_eq!([call(bytes), call(bytes + 1)], [Ok(()), Err(Oversized)]);
}
