//! A follower whose log holds a former leader's tail installs a snapshot, with a power cut at each
//! disk call in turn.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use bytes::{Bytes, BytesMut};
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{Command, Committed, Store, TABLES};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::PutRequest;
use quorate_host::snapshot_head;
use quorate_node::{Entry, Envelope, PeerMessage};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, Index, Membership, Message, NodeId, SnapshotMeta, Term,
};
use quorate_storage::snapshot::{CHUNK_BYTES, SnapshotWriter};
use quorate_test_support::sweep;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use crate::identity;
use crate::start::Started;
use crate::{SYSTEM_GROUP, testing};

/// What the cluster committed: three entries of the first term, then entries of the second.
const COMMITTED: [u64; 8] = [1, 1, 1, 2, 2, 2, 2, 2];
/// How many of them the follower has and knows to be committed.
const SHARED: u64 = 3;
/// The last entry in the snapshot.
const SNAPSHOT: EntryId = EntryId { term: Term(2), index: Index(6) };

fn config() -> ServerConfig {
    let member = |name: &str| (name.to_owned(), vec![format!("http://{name}:2380")]);
    ServerConfig {
        name: "a".to_owned(),
        initial_cluster: BTreeMap::from(["a", "b", "c"].map(member)),
        wal_segment_bytes: Some(32 << 10),
        ..ServerConfig::default()
    }
}

/// Ids of this member's peers.
fn peers() -> (NodeId, NodeId) {
    let found = identity(&config()).unwrap();
    let mut others = found.members.keys().filter(|id| **id != found.me).copied();
    (others.next().unwrap(), others.next().unwrap())
}

/// The entry that a leader of `term` put at `index`.
fn entry(term: u64, index: u64) -> Entry {
    let key = Bytes::from(format!("k{index}"));
    let value = Bytes::from(format!("of term {term}"));
    let mut payload = BytesMut::new();
    Envelope::begin(NodeId(term), index, &mut payload);
    let put = PutRequest { key, value, ..PutRequest::default() };
    payload.extend_from_slice(&Command::Put(put).encode());
    let bytes = u32::try_from(payload.len()).unwrap();
    let meta = EntryMeta { term: Term(term), kind: EntryKind::Normal, bytes };
    Entry { meta, payload: payload.freeze() }
}

/// The state after the first `count` committed entries.
fn state_after(count: u64) -> Store {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    for (term, index) in COMMITTED.into_iter().zip(1..=count) {
        let payload = entry(term, index).payload;
        let command = Some(Envelope::open(&payload).unwrap().command);
        store
            .apply(&[Committed { index, term, command, reply_bytes_max: 0 }], Durability::Relaxed)
            .unwrap();
    }
    store
}

/// The messages that bring the snapshot.
fn snapshot_messages() -> Vec<PeerMessage> {
    let store = state_after(SNAPSHOT.index.0);
    let members = identity(&config()).unwrap().members;
    let membership = Membership::of_voters(members.into_keys());
    let snapshot = SnapshotMeta { last: SNAPSHOT, membership };
    let head = snapshot_head(&snapshot, 0);
    let view = Arc::clone(store.reader().view());
    let mut writer = SnapshotWriter::new(view, TABLES.to_vec(), head, CHUNK_BYTES, 3);
    let mut messages = Vec::new();
    while let Some(chunk) = writer.next_chunk().unwrap() {
        messages.push(PeerMessage::SnapshotChunk {
            group: SYSTEM_GROUP,
            term: SNAPSHOT.term,
            transfer: 5,
            snapshot: snapshot.clone(),
            number: messages.len() as u64,
            last: chunk.last,
            data: chunk.bytes,
        });
    }
    messages
}

fn append(term: u64, prev: EntryId, entries: Vec<Entry>, commit: u64) -> PeerMessage {
    let term = Term(term);
    let commit = Index(commit);
    let message = Message::AppendEntries { term, prev, entries, commit, round: 0 };
    PeerMessage::Raft { group: SYSTEM_GROUP, message }
}

/// All sides take turns until nothing waits.
fn run_until_idle(server: &mut Started) -> anyhow::Result<()> {
    while server.raft.is_ready() || server.log.is_ready() || server.apply.is_ready() {
        server.turn()?;
        server.apply.round()?;
    }
    Ok(())
}

fn tell(server: &mut Started, from: NodeId, message: PeerMessage) -> anyhow::Result<()> {
    server.handle.take_peer_message(from, message);
    run_until_idle(server)
}

fn boot(vfs: &MemoryVfs) -> anyhow::Result<Started> {
    testing::try_start(Arc::new(vfs.clone()), &Arc::new(AtomicU64::new(1)), config())
}

/// The disk of a follower that has `length` entries of the first term's leader.
fn follower(length: u64) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let mut server = boot(&vfs).unwrap();
    let entries = (1..=length).map(|index| entry(1, index)).collect();
    tell(&mut server, peers().0, append(1, EntryId::default(), entries, SHARED)).unwrap();
    assert_eq!(server.handle.reader().applied().index, SHARED);
    vfs
}

/// Delivers the snapshot and cuts the power at the `call`th disk call. Returns whether that call
/// was reached.
fn install_until(vfs: &MemoryVfs, call: u64) -> bool {
    let mut server = boot(vfs).unwrap();
    vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
    let leader = peers().1;
    // Chunks are accepted only from the current leader, so announce it first.
    let message = Message::Heartbeat {
        term: SNAPSHOT.term,
        commit: Index(0),
        round: 0,
        turn: 0,
        quiesce: false,
    };
    let sign_of_life = PeerMessage::Raft { group: SYSTEM_GROUP, message };
    let mut messages = std::iter::once(sign_of_life).chain(snapshot_messages());
    let told = messages.try_for_each(|message| tell(&mut server, leader, message));
    let went = vfs.counts().total > call;
    assert!(went || told.is_ok(), "{told:?}");
    went
}

/// Restarts the follower. The second term's leader replicates to it, and its state must equal the
/// cluster's.
fn goes_on(vfs: &MemoryVfs, length: u64, place: &str) {
    let mut server = boot(vfs).unwrap_or_else(|error| panic!("{place}: {error:#}"));
    let applied = server.handle.reader().applied().index;
    let (base, last) = {
        let view = server.raft.view(SYSTEM_GROUP).unwrap();
        (view.compacted, view.last)
    };
    let prev = if applied == SNAPSHOT.index.0 {
        assert_eq!((base, last), (SNAPSHOT, SNAPSHOT), "{place}: nothing of the old tail stays");
        SNAPSHOT
    } else {
        assert_eq!(last, EntryId { term: Term(1), index: Index(length) }, "{place}");
        EntryId { term: Term(1), index: Index(SHARED) }
    };
    let all = COMMITTED.len() as u64;
    let rest = COMMITTED.into_iter().zip(1..).skip(usize::try_from(prev.index.0).unwrap());
    let entries = rest.map(|(term, index)| entry(term, index)).collect();
    tell(&mut server, peers().1, append(2, prev, entries, all)).unwrap();
    let reader = server.handle.reader();
    assert_eq!(reader.applied().index, all, "{place}");
    let expected = state_after(all).reader().hash_kv(0).unwrap();
    assert_eq!(reader.hash_kv(0).unwrap(), expected, "{place}");
    assert_eq!(server.raft.view(SYSTEM_GROUP).unwrap().last.index.0, all, "{place}");
}

/// Only the term distinguishes the old tail from the snapshot's continuation. The tail ends with
/// the snapshot, or far beyond it.
#[test]
fn a_crash_at_any_call_of_an_install_leaves_nothing_of_an_older_terms_tail() {
    for length in [6, 10] {
        let disk = follower(length);
        for call in sweep(0.., 23) {
            let vfs = disk.crashed_copy(CrashStyle::KeepAll, 0);
            let went = install_until(&vfs, call);
            for style in CrashStyle::ALL {
                let place = format!("tail up to {length}, call {call}, {style:?}");
                goes_on(&vfs.crashed_copy(style, call), length, &place);
            }
            if !went {
                assert!(call > 20, "the install is over after {call} calls");
                break;
            }
        }
    }
}
