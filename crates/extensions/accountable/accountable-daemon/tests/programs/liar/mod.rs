//! A lying member meets two honest servers in accountable mode, over the real peer transport.
//!
//! The honest members must stay up, count the messages that they reject, commit once the liar is
//! silent, and be able to restart. `QUORATE_LIAR_MESSAGES` sets the number of random messages.

mod cluster;
mod noise;

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_engine::{Engine, MemoryEngine};
use quorate_etcd_kv::{Command, MemberDirectories, MemberDirectory, TABLES};
use quorate_etcd_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_node::{Admission, Entry, Envelope, PeerMessage};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, INDEX_MAX, Index, Membership, Message, NodeId, SnapshotMeta,
    Term,
};
use quorate_random::SplitMix64;
use quorate_storage::snapshot::SnapshotWriter;
use quorate_test_support::Wait;

use self::{
    cluster::{Cluster, QUOTA_BYTES},
    noise::Noise,
};

const LIAR: usize = 2;
/// A lie is lost if the honest members elect a leader before it arrives.
const REPEATED_AFTER: Duration = Duration::from_secs(1);

fn put(key: &str, value_bytes: usize) -> Command {
    let key = key.to_owned().into();
    let value = vec![7; value_bytes].into();
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn sealed(origin: NodeId, command: &Command) -> Bytes {
    let mut out = BytesMut::new();
    Envelope::begin(origin, 0, &mut out);
    out.extend_from_slice(&command.encode());
    out.freeze()
}

fn entry(term: Term, kind: EntryKind, payload: Bytes) -> Entry {
    Entry { meta: EntryMeta { term, kind, bytes: u32::try_from(payload.len()).unwrap() }, payload }
}

fn append(term: Term, prev: EntryId, entries: Vec<Entry>) -> Message<Vec<Entry>> {
    Message::AppendEntries { term, prev, entries, commit: Index(0), round: 0 }
}

/// The liar leads and runs `lie`, until the first member counts it as `kind` for `peer`.
#[track_caller]
fn as_leader(
    cluster: &mut Cluster,
    peer: usize,
    kind: &str,
    lie: impl Fn(&Cluster, Term, EntryId),
) {
    let before = cluster.counted(0, peer, kind);
    cluster.until(kind, |cluster| {
        let Some((term, last)) = cluster.usurp() else { return false };
        lie(cluster, term, last);
        let began = Instant::now();
        let wait = Wait::begin();
        while cluster.counted(0, peer, kind) <= before {
            if began.elapsed() > REPEATED_AFTER {
                return false;
            }
            wait.pause(kind);
        }
        true
    });
}

/// Sends an empty state as the snapshot of entry `index`, with a header that claims `held_bytes`.
fn send_snapshot(cluster: &Cluster, term: Term, index: u64, held_bytes: u64) {
    let last = EntryId { term, index: Index(index) };
    let snapshot = SnapshotMeta { last, membership: Membership::of_voters(cluster.ids) };
    let head = quorate_host::snapshot_head(&snapshot, held_bytes);
    let view = MemoryEngine::new().view().unwrap();
    let mut writer = SnapshotWriter::new(view, TABLES.to_vec(), head, 96, 0);
    while let Some(chunk) = writer.next_chunk().unwrap() {
        let group = SYSTEM_GROUP;
        let snapshot = snapshot.clone();
        let transfer = 0;
        let number = chunk.sequence;
        let last = chunk.last;
        let data = chunk.bytes;
        let chunk =
            PeerMessage::SnapshotChunk { group, term, transfer, snapshot, number, last, data };
        cluster.send(0, chunk);
        // A huge snapshot is refused by its head, which the first chunk holds.
        if held_bytes > 0 {
            return;
        }
    }
}

#[test]
fn lying_leader_neither_stops_nor_fills_honest_members() {
    let cluster = &mut Cluster::start();
    let ids = cluster.ids;
    let witness = ["member", "add", "w", "--witness", "--peer-urls", "http://127.0.0.1:1"];
    for arguments in [&witness[..], &["site", "add", "s"]] {
        cluster.until("a refusal by name", |cluster| {
            cluster.ctl(0, arguments).unwrap_err().contains("--consensus accountable")
        });
    }

    let bomb = TxnRequest { success: vec![RequestOp::default(); 20_000], ..TxnRequest::default() };
    let usurped = Membership::of_voters([ids[LIAR]]).to_bytes().into();
    for (kind, entry_kind, payload, count) in [
        ("bad-command", EntryKind::Normal, Bytes::from("no command"), 1),
        ("bad-command", EntryKind::Normal, sealed(ids[LIAR], &Command::Txn(bomb)), 1),
        ("contradictory", EntryKind::Membership, usurped, 1),
        ("oversized", EntryKind::Noop, Bytes::new(), 20_000),
    ] {
        as_leader(cluster, LIAR, kind, |cluster, term, last| {
            let entries = vec![entry(term, entry_kind, payload.clone()); count];
            cluster.send_raft(0, append(term, last, entries));
        });
    }
    as_leader(cluster, LIAR, "contradictory", |cluster, term, _| {
        let below_commit = vec![entry(term, EntryKind::Noop, Bytes::new())];
        cluster.send_raft(0, append(term, EntryId::default(), below_commit));
    });
    for (index, held_bytes) in [(1 << 20, 0), (1 << 20, 1 << 40), (INDEX_MAX, 0)] {
        as_leader(cluster, LIAR, "bad-snapshot", |cluster, term, _| {
            send_snapshot(cluster, term, index, held_bytes);
        });
    }
    // The next honest leader commits this entry, which is too large to have an effect.
    let members = ids.map(|id| MemberDirectory { member: id.0, directory: 1 }).repeat(500);
    let directories = sealed(ids[LIAR], &Command::MemberDirectories(MemberDirectories { members }));
    as_leader(cluster, 0, "ignored-command", |cluster, term, last| {
        let entries = vec![entry(term, EntryKind::Normal, directories.clone())];
        (0..2).for_each(|member| cluster.send_raft(member, append(term, last, entries.clone())));
        // It is repeated if the write fails.
        let _ = cluster.ctl(0, &["del", "none"]);
    });
    cluster.assert_recovers();
}

#[test]
fn lying_follower_neither_stops_nor_fills_honest_members() {
    let cluster = &mut Cluster::start();
    let ids = cluster.ids;
    for (kind, command_version, verdict, removes) in [
        ("hearsay", quorate_etcd_kv::COMMAND_VERSION, Admission::OtherDirectory, false),
        ("hearsay", quorate_etcd_kv::COMMAND_VERSION, Admission::Admitted, true),
        ("old-build", 1, Admission::Admitted, false),
    ] {
        cluster.connect(command_version, verdict, removes);
        let before = cluster.counted(0, LIAR, kind);
        cluster.until(kind, |cluster| cluster.counted(0, LIAR, kind) > before);
    }
    cluster.connect(quorate_etcd_kv::COMMAND_VERSION, Admission::Admitted, false);

    let mut noise = Noise { random: SplitMix64::new(1), ids, term: 0 };
    let count = std::env::var("QUORATE_LIAR_MESSAGES").map_or(2_000, |it| it.parse().unwrap());
    let mut sent = 0;
    while sent < count {
        cluster.until("random messages", |cluster| {
            let member = sent / 20 % 2;
            let Some(report) = cluster.inspect(member) else { return false };
            noise.term = report.term;
            (0..20).for_each(|_| cluster.send(member, noise.message()));
            true
        });
        sent += 20;
    }

    let mut incarnation = 0;
    cluster.until("writes beyond the quota", |cluster| {
        for (member, id) in ids[..LIAR].iter().enumerate() {
            let Some(report) = cluster.inspect(member) else { continue };
            if report.leader == id.0 && report.applied == report.last.unwrap().index {
                incarnation += 1;
                // Each has its own key, so that no compaction makes room.
                let large = sealed(ids[LIAR], &put(&format!("large {incarnation}"), QUOTA_BYTES));
                let group = SYSTEM_GROUP;
                let term = Term(report.term);
                let proposals = vec![large];
                let forward =
                    PeerMessage::Forward { group, term, incarnation, number: 0, proposals };
                cluster.send(member, forward);
            }
        }
        (0..2).any(|member| cluster.counted(member, LIAR, "over-quota") > 0)
    });
    // Without the bound, the second member would need a thousand elections to reach this term.
    cluster.until("term jumps", |cluster| {
        let jump = Message::HeartbeatReply { term: Term(1 << 60), round: 0 };
        (0..1_000).for_each(|_| cluster.send_raft(0, jump.clone()));
        cluster.inspect(0).is_some() && cluster.counted(0, LIAR, "term-jump") > 0
    });
    cluster.assert_recovers();
}
