//! Seeded random messages of every kind, with numbers near the true ones and at the extremes.
//!
//! They never confirm or replace an entry, since that can make honest members commit different
//! ones, which accountable mode proves and does not prevent.

use bytes::Bytes;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_node::{PeerMessage, SnapshotProgress};
use quorate_raft::{
    AppendOutcome, EntryId, EntryKind, Index, Membership, Message, NodeId, ReadContext,
    SnapshotMeta, Term,
};
use quorate_random::SplitMix64;

use super::{entry, put, sealed};

pub(super) struct Noise {
    pub(super) random: SplitMix64,
    pub(super) ids: [NodeId; 3],
    /// The receiver's term.
    pub(super) term: u64,
}

impl Noise {
    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[usize::try_from(self.random.draw() % of.len() as u64).unwrap()].clone()
    }

    fn number(&mut self) -> u64 {
        let small = self.random.draw() % 20;
        let any = self.random.draw();
        self.pick(&[0, 0, 1, small, small, any, 1 << 62, u64::MAX - 1, u64::MAX])
    }

    fn flag(&mut self) -> bool {
        self.pick(&[false, true])
    }

    /// Usually the current term. Otherwise the others would reject most messages for their term
    /// alone.
    fn term(&mut self) -> Term {
        let other = self.pick(&[0, self.term + 1, self.term + 1, self.term.saturating_sub(1)]);
        Term(if self.random.draw().is_multiple_of(16) { other } else { self.term })
    }

    fn id(&mut self) -> EntryId {
        EntryId { term: Term(self.number()), index: Index(self.number()) }
    }

    fn bytes(&mut self) -> Bytes {
        let first = self.pick(&[1, 2, 4, 5, 16, 16, 0xAC, 0xFF]);
        let length = self.pick(&[0, 1, 8, 8, 16, 100]);
        std::iter::once(first).chain((0..length).map(|_| self.number().to_le_bytes()[0])).collect()
    }

    fn command(&mut self) -> Bytes {
        let id = self.number().cast_signed();
        let ttl = self.number().cast_signed();
        let checkpoints = vec![pb::LeaseCheckpoint { id, remaining_ttl: ttl }];
        let range =
            pb::RangeRequest { key: "k".into(), limit: id, revision: ttl, ..Default::default() };
        let request = Some(pb::request_op::Request::RequestRange(range));
        let success = vec![pb::RequestOp { request }];
        let registry = self.bytes();
        let command = self.pick(&[
            put("k", 3),
            Command::Txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }),
            Command::Compaction(pb::CompactionRequest { revision: id, physical: false }),
            Command::LeaseGrant(pb::LeaseGrantRequest { id, ttl }),
            Command::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints }),
            Command::LeaseRevoke(pb::LeaseRevokeRequest { id }),
            Command::Accountable(registry),
            Command::RaiseLevel(id.to_le_bytes()[0]),
        ]);
        let whole = sealed(self.ids[2], &command);
        let cut = self.pick(&[0, 0, 0, 1, 5]);
        whole.slice(..whole.len() - cut)
    }

    fn snapshot(&mut self) -> SnapshotMeta {
        let voters = self.ids.into_iter().filter(|_| self.flag());
        SnapshotMeta { membership: Membership::of_voters(voters), last: self.id() }
    }

    fn raft(&mut self) -> PeerMessage {
        let term = self.term();
        let round = self.number();
        let flag = self.flag();
        let context = ReadContext(self.number());
        let far = Index(self.number() | 1 << 40);
        let kind = self.pick(&[EntryKind::Normal, EntryKind::Noop, EntryKind::Membership]);
        let entries = vec![entry(Term(self.number()), kind, self.command())];
        let id = self.id();
        let snapshot = self.snapshot();
        let outcome = self.pick(&[
            AppendOutcome::Matched(far),
            AppendOutcome::Matched(Index(1)),
            AppendOutcome::Rejected { prev: Index(round), hint: id },
            AppendOutcome::Lost { last: id },
        ]);
        let prev = EntryId { index: far, ..id };
        let message = self.pick(&[
            Message::RequestVote { term, pre_vote: flag, last: id, transfer: true },
            Message::RequestVoteReply { term, pre_vote: flag, granted: round > 1 },
            Message::AppendEntries { term, prev, entries, commit: id.index, round },
            Message::AppendEntriesReply { term, round: 0, outcome },
            Message::AppendEntriesReply { term, round, outcome },
            Message::Heartbeat { term, commit: far, round, turn: 255, quiesce: flag },
            Message::HeartbeatReply { term, round },
            Message::InstallSnapshot { term, snapshot },
            Message::ReadIndex { term, context },
            Message::ReadIndexReply { term, context, index: flag.then_some(far) },
            Message::TimeoutNow { term },
        ]);
        PeerMessage::Raft { group: SYSTEM_GROUP, message }
    }

    pub(super) fn message(&mut self) -> PeerMessage {
        if self.flag() {
            return self.raft();
        }
        let group = SYSTEM_GROUP;
        let term = self.term();
        let last = self.flag();
        let number = self.number();
        let transfer = self.number();
        let body = self.bytes();
        let incarnation = self.random.draw();
        let snapshot = self.snapshot();
        let proposals = vec![self.command(), self.command(), self.command()];
        let progress = self.pick(&[SnapshotProgress::Expect(number), SnapshotProgress::Done]);
        let data = body.clone();
        self.pick(&[
            PeerMessage::Alive,
            PeerMessage::Forward {
                group,
                term,
                incarnation,
                number: 0,
                proposals: proposals.clone(),
            },
            PeerMessage::Forward { group, term, incarnation, number, proposals },
            PeerMessage::ForwardAck { group, term, incarnation, next: number, gap: last },
            PeerMessage::ForwardRefused { group, term, incarnation, numbers: vec![number] },
            PeerMessage::ServiceRequest { id: 0, body: body.clone() },
            PeerMessage::ServiceReply { id: number, body: body.clone() },
            PeerMessage::SnapshotChunk { group, term, transfer, snapshot, number, last, data },
            PeerMessage::SnapshotAsk { group, transfer, part: number, piece_bytes: 0 },
            PeerMessage::SnapshotHas { group, transfer, part: number, last, names: body },
            PeerMessage::SnapshotAck { group, transfer, progress },
        ])
    }
}
