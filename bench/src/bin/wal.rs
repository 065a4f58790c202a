//! The log on a disk, beside the crate `raft-engine`: many groups append an entry each, and one sync makes all of it durable.
//!
//! CPU time is the whole process's, the system's part included; bytes are those that it had written to the disk, for each byte of content.
//! Both drop what is behind the newest 16 entries of each group, every 32 rounds.
//!
//! usage: cargo run --release --bin wal [-- GROUPS ROUNDS BYTES]

use std::{fs, io::Write, path::Path, sync::Arc, time::Instant};

use bytes::Bytes;
use quorate_node::{Entry, LogRecord, LogStore};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, GroupId, HardState, Index, Membership, NodeId, SnapshotMeta,
    Term,
};
use quorate_storage::{Wal, WalConfig};
use quorate_vfs::RealVfs;
use raft::eraftpb;
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt};
use rustix::time::{ClockId, clock_gettime};

const KEPT: u64 = 16;
const CUT_EVERY: u64 = 32;

/// What is asked of a log: in round `round`, from 1 on, each group appends entry `round`.
trait Log {
    fn round(&mut self, round: u64, groups: u64, payload: &Bytes);
    fn cut(&mut self, upto: u64, groups: u64);
}

struct Ours(Wal);

impl Log for Ours {
    fn round(&mut self, round: u64, groups: u64, payload: &Bytes) {
        let bytes = payload.len() as u32;
        let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes };
        let entries = [Entry { meta, payload: payload.clone() }];
        let hard_state =
            Some(HardState { term: Term(1), vote: Some(NodeId(1)), commit: Index(round - 1) });
        let save = |group| LogRecord::Save {
            group: GroupId(group),
            hard_state,
            first: Index(round),
            entries: &entries,
        };
        let records: Vec<_> = (1..=groups).map(save).collect();
        self.0.append(&records).expect("a disk");
        self.0.sync().expect("a disk");
    }

    fn cut(&mut self, upto: u64, groups: u64) {
        let last = EntryId { term: Term(1), index: Index(upto) };
        let base = SnapshotMeta { last, membership: Membership::of_voters([NodeId(1)]) };
        let cut = |group| LogRecord::Compacted { group: GroupId(group), base: &base };
        let records: Vec<_> = (1..=groups).map(cut).collect();
        self.0.append(&records).expect("a disk");
    }
}

struct RaftEngine(Engine);

#[derive(Clone)]
struct Entries;

impl MessageExt for Entries {
    type Entry = eraftpb::Entry;

    fn index(entry: &Self::Entry) -> u64 {
        entry.index
    }
}

impl Log for RaftEngine {
    fn round(&mut self, round: u64, groups: u64, payload: &Bytes) {
        let mut entry = eraftpb::Entry::default();
        (entry.term, entry.index) = (1, round);
        entry.data = payload.to_vec().into();
        let state =
            eraftpb::HardState { term: 1, vote: 1, commit: round - 1, ..Default::default() };
        let entries = [entry];
        let mut batch = LogBatch::with_capacity(groups as usize);
        for group in 1..=groups {
            batch.add_entries::<Entries>(group, &entries).expect("entries");
            batch.put_message(group, b"s".to_vec(), &state).expect("a state");
        }
        self.0.write(&mut batch, true).expect("a disk");
    }

    fn cut(&mut self, upto: u64, groups: u64) {
        let mut batch = LogBatch::with_capacity(groups as usize);
        for group in 1..=groups {
            batch.add_command(group, Command::Compact { index: upto + 1 });
        }
        self.0.write(&mut batch, false).expect("a disk");
        self.0.purge_expired_files().expect("a disk");
    }
}

/// No log: only the content, appended to a file and synced. It shows the kernel's share.
struct PlainFile(fs::File, Vec<u8>);

impl Log for PlainFile {
    fn round(&mut self, _: u64, groups: u64, payload: &Bytes) {
        self.1.resize(groups as usize * payload.len(), 7);
        self.0.write_all(&self.1).and_then(|()| self.0.sync_data()).expect("a disk");
    }

    fn cut(&mut self, _: u64, _: u64) {}
}

/// Microseconds of CPU for each entry, bytes on the disk for each of content, and milliseconds for each round.
fn measure(log: &mut dyn Log, groups: u64, rounds: u64, payload: &Bytes) -> [f64; 3] {
    log.round(1, groups, payload);
    let cpu = cpu_us();
    let written = written_bytes();
    let began = Instant::now();
    for round in 2..=rounds + 1 {
        log.round(round, groups, payload);
        if round % CUT_EVERY == 0 {
            log.cut(round - KEPT, groups);
        }
    }
    let entries = (groups * rounds) as f64;
    let bytes = (written_bytes() - written) as f64 / (entries * payload.len() as f64);
    [(cpu_us() - cpu) / entries, bytes, began.elapsed().as_secs_f64() * 1e3 / rounds as f64]
}

fn open(name: &str, folder: &Path) -> Box<dyn Log> {
    if name == "quorate-storage" {
        let (wal, _) = Wal::open(Arc::new(RealVfs), folder, WalConfig::default()).expect("a disk");
        return Box::new(Ours(wal));
    }
    if name == "a plain file" {
        let file = fs::File::create(folder.join("plain")).expect("a disk");
        return Box::new(PlainFile(file, Vec::new()));
    }
    let dir = folder.to_string_lossy().into_owned();
    // Without compression, which costs time and saves nothing of random bytes.
    let config = Config {
        dir,
        batch_compression_threshold: raft_engine::ReadableSize(0),
        ..Config::default()
    };
    Box::new(RaftEngine(Engine::open(config).expect("a disk")))
}

fn main() {
    let words: Vec<u64> = std::env::args().skip(1).filter_map(|word| word.parse().ok()).collect();
    let [groups, rounds, bytes] = *words else { return measure_all([1_024, 300, 256]) };
    measure_all([groups, rounds, bytes]);
}

fn measure_all([groups, rounds, bytes]: [u64; 3]) {
    let mut state = 1_u64;
    let mut random = || {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (state >> 56) as u8
    };
    let payload: Bytes = (0..bytes).map(|_| random()).collect();
    println!("{groups} groups append {bytes} bytes each, and one sync follows; {rounds} rounds");
    for _ in 0..3 {
        for name in ["quorate-storage", "raft-engine 0.4", "a plain file"] {
            let folder = std::env::current_dir().expect("a directory").join("target/wal-bench");
            let _ = fs::remove_dir_all(&folder);
            fs::create_dir_all(&folder).expect("a directory");
            let [us, times, ms] = measure(&mut *open(name, &folder), groups, rounds, &payload);
            println!(
                "{name:>16}: {us:>5.2} us of CPU for each entry, {times:>4.2} bytes written for each of \
                 content, {ms:>6.2} ms for each round"
            );
            let _ = fs::remove_dir_all(&folder);
        }
    }
}

fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

fn written_bytes() -> u64 {
    let io = fs::read_to_string("/proc/self/io").expect("Linux");
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|bytes| bytes.parse().ok()).expect("a number")
}
