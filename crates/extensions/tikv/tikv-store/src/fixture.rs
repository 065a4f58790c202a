//! Format 1 of records, entries and packets, byte for byte: `testdata/v1/encodings.txt`.
//!
//! The formats follow from the order of fields and variants, also in `quorate-raft`'s types. So
//! every variant is here.

use std::fmt::{Debug, Write};

use bytes::Bytes;
use quorate_raft::{
    AppendOutcome, EntryId, EntryKind, EntryMeta, Index, Membership, Message, ReadContext,
    SnapshotMeta, Term,
};
use quorate_tikv_region::{
    AdminCommand, MergeAttempt, MergeIntent, MergeState, RegionDescriptor, RegionEpoch, RegionId,
    RegionState, ReplicaId, StoreId, codec,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    StoreIdentity,
    disk::records::{ReplicaRecord, Tombstone},
    wire::{Chunk, SnapshotOffer, SnapshotReply, StoreMessage, WireEntry, entry},
};

const REGION: RegionId = RegionId(3);
const REPLICA: ReplicaId = ReplicaId(1 << 20 | 1);
const OTHER: ReplicaId = ReplicaId(2 << 20 | 2);
const EPOCH: RegionEpoch = RegionEpoch { version: 4, conf_version: 5 };
const ATTEMPT: MergeAttempt = MergeAttempt { target: RegionId(6), index: Index(7) };
const ENTRY: EntryId = EntryId { term: Term(8), index: Index(9) };

fn descriptor() -> RegionDescriptor {
    let [voters, voters_outgoing, learners] =
        [REPLICA, OTHER, ReplicaId(3 << 20 | 3)].map(|replica| [replica.member()].into());
    let members = Membership { voters, voters_outgoing, learners, lease_ms: 0 };
    RegionDescriptor { id: REGION, start: "g".into(), end: "p".into(), epoch: EPOCH, members }
}

fn intent() -> MergeIntent {
    MergeIntent { attempt: ATTEMPT, source: descriptor() }
}

fn line(name: &str, bytes: &[u8]) -> String {
    let mut line = format!("{name} ");
    for byte in bytes {
        write!(line, "{byte:02x}").unwrap();
    }
    line
}

fn encoded<T: Serialize + DeserializeOwned + Debug>(name: &str, value: &T) -> String {
    let bytes = codec::encode(value);
    assert_eq!(format!("{:?}", codec::decode::<T>(&bytes).unwrap()), format!("{value:?}"));
    line(name, &bytes)
}

fn records() -> Vec<String> {
    let merges = [
        MergeState::Idle,
        MergeState::Absorbing(intent().into()),
        MergeState::Aborted(intent().into()),
        MergeState::Frozen(ATTEMPT),
    ];
    let replicas = merges.map(|merge| {
        let state = RegionState { descriptor: descriptor(), merge };
        encoded("replica", &ReplicaRecord { replica: REPLICA, state, installed: Index(10) })
    });
    let others = [
        encoded("identity", &StoreIdentity { cluster: 300, store: StoreId(1) }),
        encoded("applied", &ENTRY),
        encoded("tombstone", &Tombstone::Removed { replica: REPLICA, last_known: descriptor() }),
        encoded("tombstone", &Tombstone::Merged),
    ];
    [replicas, others].concat()
}

fn entries() -> Vec<String> {
    let commands = [
        AdminCommand::Split { epoch: EPOCH, children: vec![("k".into(), RegionId(10))] },
        AdminCommand::BeginMerge { epoch: EPOCH, source: descriptor() },
        AdminCommand::Freeze { epoch: EPOCH, attempt: ATTEMPT },
        AdminCommand::CommitMerge(ATTEMPT),
        AdminCommand::AbortMerge(ATTEMPT),
        AdminCommand::Thaw { epoch: EPOCH, attempt: ATTEMPT },
        AdminCommand::EndMerge(ATTEMPT),
        AdminCommand::Checksum,
    ];
    let admin = commands.iter().map(|command| entry::seal_admin(StoreId(1), 2, command));
    let sealed = [entry::seal_write(StoreId(1), 2, 3, b"put")].into_iter().chain(admin);
    let checked = sealed.inspect(|it| assert_eq!(entry::open(it, StoreId(1)).unwrap().1, Some(2)));
    checked.map(|sealed| line("entry", &sealed)).collect()
}

fn raft_messages() -> Vec<Message<Vec<WireEntry>>> {
    let term = Term(10);
    let commit = Index(11);
    let round = 12;
    let context = ReadContext(13);
    let entries = [EntryKind::Normal, EntryKind::Noop, EntryKind::Membership].map(|kind| {
        quorate_node::Entry { meta: EntryMeta { term, kind, bytes: 1 }, payload: "e".into() }.into()
    });
    let reply = |outcome| Message::AppendEntriesReply { term, round, outcome };
    let snapshot = SnapshotMeta { last: ENTRY, membership: descriptor().members };
    vec![
        Message::RequestVote { term, pre_vote: true, last: ENTRY, transfer: false },
        Message::RequestVoteReply { term, pre_vote: true, granted: false },
        Message::AppendEntries { term, prev: ENTRY, entries: entries.into(), commit, round },
        reply(AppendOutcome::Matched(commit)),
        reply(AppendOutcome::Rejected { prev: commit, hint: ENTRY }),
        reply(AppendOutcome::Lost { last: ENTRY }),
        Message::Heartbeat { term, commit, round, turn: 2, quiesce: true },
        Message::HeartbeatReply { term, round },
        Message::InstallSnapshot { term, snapshot },
        Message::ReadIndex { term, context },
        Message::ReadIndexReply { term, context, index: Some(commit) },
        Message::TimeoutNow { term },
    ]
}

fn packets() -> Vec<String> {
    let region = REGION;
    let replica = REPLICA;
    let transfer = 14;
    let state = RegionState::new(descriptor());
    let offer =
        SnapshotOffer { from: OTHER, to: replica, term: Some(Term(10)), state, applied: ENTRY };
    let chunk = Chunk { table: 2, pairs: Bytes::from("\x01\0\0\0k\x01\0\0\0v"), is_last: true };
    let others = [
        StoreMessage::Alive,
        StoreMessage::Absent { region, replica },
        StoreMessage::Query { region, replica },
        StoreMessage::Removed { region, replica, is_merged: true },
        StoreMessage::Damaged { region, replica },
        StoreMessage::MergeRequest { intent: intent(), is_aborted: true },
        StoreMessage::SourceFrozen(ATTEMPT),
        StoreMessage::SourceReleased(ATTEMPT),
        StoreMessage::SnapshotOffer { transfer, offer: offer.into() },
        StoreMessage::SnapshotChunk { transfer, number: 15, chunk },
        StoreMessage::SnapshotReply { transfer, reply: SnapshotReply::Next(16) },
        StoreMessage::SnapshotReply { transfer, reply: SnapshotReply::Done },
        StoreMessage::SnapshotReply { transfer, reply: SnapshotReply::Later },
        StoreMessage::Checksum { region, index: Index(17), checksum: 300 },
        StoreMessage::Program("hello".into()),
        StoreMessage::Probe { region, replica },
        StoreMessage::LogFull { region, replica },
    ];
    let raft = |message| StoreMessage::Raft { region, from: OTHER, to: replica, message };
    let messages = raft_messages().into_iter().map(raft).chain(others);
    messages.map(|message| encoded("packet", &vec![message])).collect()
}

#[test]
fn encodings_of_format_1_are_stable() {
    let lines = [records(), entries(), packets()].concat();
    assert_eq!(lines, include_str!("../testdata/v1/encodings.txt").lines().collect::<Vec<_>>());
}

#[test]
fn encodings_of_feature_level_5_are_stable() {
    let clear = entry::RangeClear {
        version: 3,
        tables: vec!["t".into()],
        start: "a".into(),
        end: "b".into(),
    };
    let sealed = entry::seal_clear(StoreId(1), 2, &clear);
    assert_eq!(sealed[quorate_node::ENVELOPE_BYTES..], *b"\x02\x01\x03\x01\x01t\x01a\x01b");
    assert_eq!(codec::encode(&vec![StoreMessage::Pressure(100)]), [1, 1, 18, 100]);
}

#[test]
fn encodings_of_feature_level_8_are_stable() {
    let packet = vec![StoreMessage::Ping(7), StoreMessage::Pong(7)];
    assert_eq!(codec::encode(&packet), [1, 2, 19, 7, 20, 7]);
}
