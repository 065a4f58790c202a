//! The adapter against the node's own log, and the move of a write-ahead log under power cuts.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use quorate_host::OpenLog;
use quorate_node::{Entry, LogRecord, LogStore, MemoryLogStore};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, HardState, Index, Membership, NodeId,
    SnapshotMeta, Term,
};
use quorate_random::SplitMix64;
use quorate_storage::WalConfig;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs, Open, Vfs};

use super::{LogChange, LogStorage, MemoryLog};
use crate::{Config, FatalKind};

fn open(vfs: &MemoryVfs, storage: Option<&MemoryLog>) -> anyhow::Result<OpenLog> {
    let mut config = Config::join("data", 1, "a:1", ["b:1"]);
    if let Some(storage) = storage.cloned() {
        config = config.log_storage(move || Ok(storage.clone()));
    }
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    super::open(&config, &vfs, WalConfig { segment_bytes: 1 << 16, ..WalConfig::default() })
}

/// Writes the same random records to `log` and `model`.
fn write(log: &mut dyn LogStore, model: &mut MemoryLogStore, seed: u64, count: usize) {
    let mut random = SplitMix64::new(seed);
    for _ in 0..count {
        let group = GroupId(random.draw() % 3);
        let term = Term(random.draw() % 100);
        let held = model.group(group);
        let index = Index(held.base().index.0 + random.draw() % (held.entries.len() as u64 + 1));
        let hard_state =
            HardState { term, vote: (term.0 > 50).then_some(NodeId(2)), commit: index };
        let membership = Membership::of_voters([NodeId(1 + term.0)]);
        let base = &SnapshotMeta { last: EntryId { term, index }, membership };
        let meta = EntryMeta { term, kind: EntryKind::Normal, bytes: 8 };
        let entries =
            &[(); 3].map(|()| Entry { meta, payload: random.draw().to_le_bytes().to_vec().into() });
        let record = match random.draw() % 12 {
            0 => LogRecord::Removed { group },
            1 => LogRecord::Install { group, hard_state, snapshot: base },
            2 | 3 => LogRecord::Compacted { group, base },
            kind => {
                let hard_state = (kind > 7).then_some(hard_state);
                LogRecord::Save { group, hard_state, first: index.next(), entries }
            }
        };
        log.append(&[record]).unwrap();
        model.append(&[record]).unwrap();
    }
    log.sync().unwrap();
}

fn assert_same((log, groups): &mut OpenLog, model: &MemoryLogStore) {
    let right = model.groups().map(|group| (group, model.group(group).without_content()));
    assert_eq!(*groups, right.collect::<BTreeMap<_, _>>());
    for (group, held) in groups {
        let all = EntryRange { first: held.base().index.next(), last: held.last_index() };
        assert_eq!(
            log.read(*group, all, u64::MAX).unwrap_or_default(),
            model.group(*group).entries
        );
    }
}

#[test]
fn stored_log_matches_the_nodes_own_and_leaks_no_entry() {
    let vfs = MemoryVfs::new();
    let mut storage = MemoryLog::default();
    let mut model = MemoryLogStore::new();
    for seed in 0..100 {
        let mut opened = open(&vfs, Some(&storage)).unwrap();
        assert_same(&mut opened, &model);
        write(&mut *opened.0, &mut model, seed, 4);
        let stored = storage.read(1, 0..u64::MAX, usize::MAX).unwrap();
        assert_eq!(stored.len(), model.group(GroupId(1)).entries.len());
    }
}

#[test]
fn power_cut_during_the_move_loses_nothing() {
    for cut in 0.. {
        let vfs = MemoryVfs::new();
        let storage = MemoryLog::default();
        let mut model = MemoryLogStore::new();
        write(&mut *open(&vfs, None).unwrap().0, &mut model, 1, 20);
        vfs.crash(CrashStyle::KeepAll, 0);
        vfs.set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
        let is_moved = open(&vfs, Some(&storage)).is_ok();
        vfs.crash(CrashStyle::LoseAll, cut);
        assert_same(&mut open(&vfs, Some(&storage)).unwrap(), &model);
        if is_moved {
            return assert!(cut > 5);
        }
    }
}

#[test]
fn foreign_empty_or_damaged_storage_is_refused() {
    let vfs = MemoryVfs::new();
    let mut storage = MemoryLog::default();
    let kind = |vfs, storage: Option<&_>| FatalKind::of(&open(vfs, storage).unwrap_err());
    let mut log = open(&vfs, Some(&storage)).unwrap().0;
    let mut model = MemoryLogStore::new();
    write(&mut *log, &mut model, 1, 20);
    assert_eq!(kind(&vfs, Some(&storage)), FatalKind::InUse);
    drop(log);
    let other = MemoryVfs::new();
    assert_eq!(kind(&vfs, None), FatalKind::Config);
    assert_eq!(kind(&vfs, Some(&MemoryLog::default())), FatalKind::Mismatch);
    assert_eq!(kind(&other, Some(&storage)), FatalKind::Mismatch);
    let group = model.groups().find(|group| model.group(*group).entries.len() > 1).unwrap();
    let last = model.group(group).last_index().0;
    let group = group.0;
    let misplaced = storage.read(group, last - 1..last, 1).unwrap();
    for damage in [
        LogChange::Delete { group, indexes: last..last + 1 },
        LogChange::Append { group, first: last, entries: misplaced },
    ] {
        storage.write(vec![damage]).unwrap();
        assert_eq!(kind(&vfs, Some(&storage)), FatalKind::Damaged);
    }
}

#[test]
fn storage_or_directory_from_before_the_last_start_is_refused() {
    let vfs = MemoryVfs::with_seed(1);
    let mut storage = MemoryLog::default();
    open(&vfs, Some(&storage)).unwrap();
    let old_vfs = vfs.crashed_copy(CrashStyle::KeepAll, 0);
    let mut old_storage = MemoryLog::default();
    let set = |(name, value)| LogChange::Set { name, value: Some(value) };
    old_storage.write(storage.values().unwrap().into_iter().map(set).collect()).unwrap();
    open(&vfs, Some(&storage)).unwrap();
    for (vfs, storage) in [(&old_vfs, &storage), (&vfs, &old_storage)] {
        assert!(open(vfs, Some(storage)).unwrap_err().to_string().contains("an old copy"));
    }
    open(&vfs, Some(&storage)).unwrap();
}

#[test]
fn move_removes_only_the_files_of_the_write_ahead_log() {
    let vfs = MemoryVfs::new();
    let dir = Path::new("data/wal");
    write(&mut *open(&vfs, None).unwrap().0, &mut MemoryLogStore::new(), 1, 20);
    vfs.open(&dir.join("log.db"), Open::Create).unwrap();
    open(&vfs, Some(&MemoryLog::default())).unwrap();
    let mut names = vfs.list(dir).unwrap();
    names.retain(|name| name != "LOCK" && !name.starts_with("external-"));
    assert_eq!(names, ["log.db"]);
}

#[test]
fn reader_gives_all_entries_within_its_limit_or_none() {
    let mut reader = super::LogReader::default();
    let disk = MemoryVfs::new();
    let reserve = crate::reserve::Reserve::new(&(Arc::new(disk.clone()) as _), Path::new(""), 0);
    let (mut log, _) = reader.share(open(&disk, None).unwrap(), &reserve);
    let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: 8 };
    let entries = &[1, 2, 3].map(|it| Entry { meta, payload: vec![it; 8].into() });
    let group = GroupId(7);
    let first = Index(1);
    log.append(&[LogRecord::Save { group, hard_state: None, first, entries }]).unwrap();
    log.sync().unwrap();
    let read = |bytes_max| reader.read(group, EntryRange { first, last: Index(3) }, bytes_max);
    assert_eq!(read(24).unwrap(), entries);
    assert!(read(23).is_err());
    drop(log);
    assert!(read(24).is_err());
}
