//! The log on an in-memory disk: against its model, and under crashes, corruption and a full disk.

mod crashes;
mod damage;
mod erasure;
mod fixture;
mod forged;
mod misplaced;
mod model;
mod overlap;
mod pieces;
mod power_cuts;
mod reopening;
mod room;
mod salvage;

use bytes::Bytes;
use quorate_node::MemoryLogStore;
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, HardState, Membership, NodeId, SnapshotMeta, Term,
};

use super::*;
use quorate_vfs::MemoryVfs;

const DIR: &str = "/log";

type Groups = BTreeMap<GroupId, GroupLog>;

fn dir() -> &'static Path {
    Path::new(DIR)
}

/// The smallest possible segments.
fn small() -> WalConfig {
    WalConfig { segment_bytes: SEGMENT_BYTES_MIN, ..WalConfig::default() }
}

fn open(vfs: &MemoryVfs) -> Result<(Wal, Groups), LogError> {
    open_with(vfs, small())
}

/// The log, and everything it holds, content included.
fn open_with(vfs: &MemoryVfs, config: WalConfig) -> Result<(Wal, Groups), LogError> {
    open_at(vfs, dir(), config)
}

fn open_at(
    vfs: &(impl Vfs + Clone + 'static),
    dir: &Path,
    config: WalConfig,
) -> Result<(Wal, Groups), LogError> {
    let (mut wal, found) = Wal::open(Arc::new(vfs.clone()), dir, config)?;
    let mut groups = Groups::new();
    for (group, GroupLog { hard_state, base, entries }) in found {
        let first = base.as_ref().map_or(1, |base| base.last.index.0 + 1);
        let last = first + entries.len() as u64 - 1;
        let range = EntryRange { first: Index(first), last: Index(last) };
        let read = if entries.is_empty() { vec![] } else { wal.read(group, range, u64::MAX)? };
        assert!(read.iter().map(|entry| entry.meta).eq(entries), "group {group}");
        groups.insert(group, GroupLog { hard_state, base, entries: read });
    }
    Ok((wal, groups))
}

/// One record, owned.
#[derive(Clone, Debug)]
enum Step {
    Save { group: u64, hard_state: Option<HardState>, first: u64, entries: Vec<Entry> },
    Install { group: u64, hard_state: HardState, base: SnapshotMeta },
    Compacted { group: u64, base: SnapshotMeta },
    Removed { group: u64 },
}

impl Step {
    fn record(&self) -> LogRecord<'_> {
        match self {
            Self::Save { group, hard_state, first, entries } => LogRecord::Save {
                group: GroupId(*group),
                hard_state: *hard_state,
                first: Index(*first),
                entries,
            },
            Self::Install { group, hard_state, base } => {
                let group = GroupId(*group);
                let hard_state = *hard_state;
                LogRecord::Install { group, hard_state, snapshot: base }
            }
            Self::Compacted { group, base } => {
                LogRecord::Compacted { group: GroupId(*group), base }
            }
            Self::Removed { group } => LogRecord::Removed { group: GroupId(*group) },
        }
    }
}

fn records(steps: &[Step]) -> Vec<LogRecord<'_>> {
    steps.iter().map(Step::record).collect()
}

fn append(log: &mut dyn LogStore, steps: &[Step]) -> Result<(), LogError> {
    log.append(&records(steps))
}

fn entry(term: u64, fill: u8, bytes: usize) -> Entry {
    let payload = Bytes::from(vec![fill; bytes]);
    let kind = if bytes == 0 { EntryKind::Noop } else { EntryKind::Normal };
    let bytes = u32::try_from(bytes).unwrap();
    Entry { meta: EntryMeta { term: Term(term), kind, bytes }, payload }
}

fn save(group: u64, first: u64, entries: Vec<Entry>) -> Step {
    Step::Save { group, hard_state: None, first, entries }
}

fn hard_state(term: u64, vote: Option<u64>) -> HardState {
    HardState { term: Term(term), vote: vote.map(NodeId), commit: Index(term / 2) }
}

fn base(index: u64, term: u64) -> SnapshotMeta {
    let mut membership = Membership::of_voters([1, 2, 3].map(NodeId));
    membership.learners.insert(NodeId(index + 10));
    SnapshotMeta { last: EntryId { term: Term(term), index: Index(index) }, membership }
}

/// The model's state of all non-empty groups.
fn all_of(model: &MemoryLogStore, groups: u64) -> Groups {
    let all = (0..groups).map(|group| (GroupId(group), model.group(GroupId(group))));
    all.filter(|(_, log)| *log != GroupLog::default()).collect()
}

fn without_empty(groups: Groups) -> Groups {
    groups.into_iter().filter(|(_, log)| *log != GroupLog::default()).collect()
}

/// Everything the open log has of its groups, read through the port.
fn read_back(wal: &mut Wal, wanted: &Groups) -> Result<(), LogError> {
    for (group, log) in wanted {
        let first = log.base.as_ref().map_or(1, |base| base.last.index.0 + 1);
        let last = first + log.entries.len() as u64 - u64::from(!log.entries.is_empty());
        if !log.entries.is_empty() {
            let range = EntryRange { first: Index(first), last: Index(last) };
            assert_eq!(wal.read(*group, range, u64::MAX)?, log.entries, "group {group}");
        }
    }
    Ok(())
}

/// Rounds of a busy log: three groups, one of which lags; overwritten tails, votes, snapshots,
/// compaction, saves larger than a segment, a group that is removed and recreated. Deterministic.
fn lively_rounds(count: u64) -> Vec<Vec<Step>> {
    let mut next = [1_u64; 3];
    let mut rounds = Vec::new();
    for round in 0..count {
        let mut steps = Vec::new();
        for group in 0..3_u64 {
            let position = &mut next[usize::try_from(group).unwrap()];
            let term = round / 5 + 1;
            match (round * 3 + group * 5) % 13 {
                0 if *position > 3 && group != 2 => {
                    steps.push(Step::Compacted { group, base: base(*position - 2, term) });
                }
                1 if group != 2 && round > 8 => {
                    *position += 3;
                    let base = base(*position - 1, term);
                    steps.push(Step::Install { group, hard_state: hard_state(term, None), base });
                }
                2 => {
                    let hard_state = Some(hard_state(term, Some(group + 1)));
                    let entries = vec![];
                    steps.push(Step::Save { group, hard_state, first: *position, entries });
                }
                5 if round % 4 == 3 && group == 0 => {
                    steps.push(save(group, *position, vec![entry(term, 9, 9000)]));
                    *position += 1;
                }
                9 if group == 1 => {
                    // Recreated in the same batch, or in a later one.
                    steps.push(Step::Removed { group });
                    let again = usize::try_from(round % 2).unwrap();
                    steps.extend((again == 1).then(|| save(group, 1, vec![entry(term, 3, 40)])));
                    *position = 1 + again as u64;
                }
                _ if group == 2 && round % 6 != 0 => {}
                other => {
                    let bytes = usize::try_from(other * 90).unwrap();
                    let fill = u8::try_from(round % 250).unwrap();
                    let entries = vec![entry(term, fill, bytes), entry(term, fill, bytes / 2)];
                    steps.push(save(group, *position, entries));
                    *position += 2;
                }
            }
        }
        rounds.push(steps);
    }
    rounds
}

#[test]
fn a_log_gives_back_what_was_appended_and_after_a_reopen_too() {
    let vfs = MemoryVfs::new();
    let (mut wal, groups) = open(&vfs).unwrap();
    assert!(groups.is_empty());
    let mut model = MemoryLogStore::new();
    for steps in lively_rounds(60) {
        append(&mut wal, &steps).unwrap();
        append(&mut model, &steps).unwrap();
        wal.sync().unwrap();
        read_back(&mut wal, &all_of(&model, 3)).unwrap();
    }
    assert!(wal.stats().rewritten_bytes > 0, "the lagging group was copied forward");
    drop(wal);
    let (mut wal, groups) = open(&vfs).unwrap();
    assert_eq!(without_empty(groups), all_of(&model, 3));
    read_back(&mut wal, &all_of(&model, 3)).unwrap();
}

#[test]
fn the_directory_belongs_to_one_log() {
    let vfs = MemoryVfs::new();
    let (wal, _) = open(&vfs).unwrap();
    let Err(LogError::Io { location, source, .. }) = open(&vfs).map(|_| ()) else {
        panic!("opened twice");
    };
    assert_eq!((location.as_str(), source.kind()), ("/log/LOCK", io::ErrorKind::WouldBlock));
    drop(wal);
    open(&vfs).unwrap();
}

#[test]
fn a_round_of_many_groups_costs_one_write_one_sync_and_a_mark() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = Wal::open(Arc::new(vfs.clone()), dir(), WalConfig::default()).unwrap();
    vfs.set_faults(quorate_vfs::Faults::default());
    let steps: Vec<Step> = (0..1000).map(|group| save(group, 1, vec![entry(1, 1, 100)])).collect();
    append(&mut wal, &steps).unwrap();
    wal.sync().unwrap();
    let counts = vfs.counts();
    assert_eq!((counts.writes, counts.syncs, counts.total), (2, 1, 3));
    wal.sync().unwrap();
    assert_eq!(vfs.counts().total, 3, "nothing to sync");
}

#[test]
fn long_saves_are_read_in_pieces() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    let entries: Vec<Entry> = (0..40).map(|n| entry(1, n, 50_000)).collect();
    append(&mut wal, &[save(0, 1, entries.clone())]).unwrap();
    let read = |wal: &mut Wal, first, last, bytes_max| {
        let range = EntryRange { first: Index(first), last: Index(last) };
        wal.read(GroupId(0), range, bytes_max)
    };
    assert_eq!(read(&mut wal, 1, 40, u64::MAX).unwrap(), entries);
    assert_eq!(read(&mut wal, 7, 9, u64::MAX).unwrap(), entries[6..9]);
    assert_eq!(read(&mut wal, 7, 90, 100_000).unwrap(), entries[6..8]);
    assert_eq!(read(&mut wal, 7, 90, 149_999).unwrap(), entries[6..8]);
    assert_eq!(read(&mut wal, 40, 40, 0).unwrap(), entries[39..]);
    for (first, last) in [(41, 41), (0, 3), (5, 4)] {
        let error = read(&mut wal, first, last, 1).unwrap_err();
        assert!(matches!(error, LogError::Unavailable { .. }), "{first} {last}");
    }
}

#[test]
fn the_log_works_on_a_real_disk_and_times_its_syncs() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("member/wal");
    let observed = Arc::new(std::sync::Mutex::new(0_u64));
    let observer = Arc::clone(&observed);
    let on_sync = SyncObserver::new(move |_| *observer.lock().unwrap() += 1);
    let config = WalConfig { on_sync: Some(on_sync), ..small() };
    let mut model = MemoryLogStore::new();
    let vfs = quorate_vfs::RealVfs;
    for part in lively_rounds(40).chunks(20) {
        let (mut wal, _) = open_at(&vfs, &path, config.clone()).unwrap();
        for steps in part {
            append(&mut wal, steps).unwrap();
            append(&mut model, steps).unwrap();
            wal.sync().unwrap();
        }
        assert!(wal.stats().syncs > 20);
    }
    let (_, groups) = open_at(&vfs, &path, config).unwrap();
    assert_eq!(without_empty(groups), all_of(&model, 3));
    assert!(*observed.lock().unwrap() > 40);
}

#[test]
fn garbage_is_read_without_harm() {
    assert_eq!(decode_segment(&[]), (0, 0));
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    append(&mut wal, &[save(0, 1, vec![entry(1, 1, 10)])]).unwrap();
    let image = vfs.content(&dir().join(segments::file_name(1))).unwrap();
    assert_eq!(decode_segment(&image), (2, 1));
    for cut in 0..image.len() {
        let _ = decode_segment(&image[..cut]);
    }
}

#[test]
fn entries_of_the_current_term_have_short_rows_and_come_back_the_same() {
    let written = |last: Entry| {
        let vfs = MemoryVfs::new();
        let mut model = MemoryLogStore::new();
        let (mut wal, _) = open(&vfs).unwrap();
        let hard_state = Some(hard_state(2, None));
        let entries = vec![entry(2, 1, 8), last];
        let steps = [Step::Save { group: 0, hard_state, first: 1, entries }];
        append(&mut model, &steps).unwrap();
        append(&mut wal, &steps).unwrap();
        wal.sync().unwrap();
        let bytes = wal.stats().written_bytes;
        drop(wal);
        assert_eq!(open(&vfs).unwrap().1, all_of(&model, 1));
        bytes
    };
    let normal = entry(2, 2, 8);
    let with = |meta| Entry { meta, ..normal.clone() };
    let membership = with(EntryMeta { kind: EntryKind::Membership, ..normal.meta });
    let of_witness = with(EntryMeta { bytes: 99, ..normal.meta });
    let long = written(normal) + 2 * 16;
    assert_eq!([entry(3, 2, 8), membership, of_witness].map(written), [long; 3]);
}

#[test]
fn a_batch_beyond_a_gibibyte_is_refused_and_nothing_is_written() {
    let vfs = MemoryVfs::new();
    let (mut wal, _) = open(&vfs).unwrap();
    let before = vfs.counts();
    let refused = append(&mut wal, &[save(1, 1, vec![entry(1, 7, 1 << 20); 1_024])]).unwrap_err();
    assert!(refused.to_string().contains("more than 1073741824"), "{refused}");
    assert_eq!(vfs.counts(), before);
}

#[test]
fn a_start_keeps_no_content_and_nothing_of_what_was_cut() {
    let vfs = MemoryVfs::new();
    let entry = entry(1, 7, 100);
    let (mut wal, _) = open(&vfs).unwrap();
    let cut = Step::Compacted { group: 1, base: base(990, 1) };
    append(&mut wal, &[save(1, 1, vec![entry.clone(); 1_000]), cut]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, found) = Wal::open(Arc::new(vfs), dir(), small()).unwrap();
    assert_eq!(found[&GroupId(1)].entries, [entry.meta; 10]);
}
