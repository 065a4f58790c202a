//! Migration and snapshots, with a power cut or a failure at each call of the disk.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use quorate_engine::{ALL_KEYS, Direction, Durability, ExportLimits, MemoryEngine};
use quorate_etcd_kv::{Budget, Command, Committed, Rewritten, StoreLimits, TABLES};
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use quorate_storage::{
    EngineConfig, RedbEngine,
    snapshot::{Chunk, IncomingSnapshot, SnapshotHead, SnapshotWriter},
};
use quorate_test_support::sweep;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs, Vfs};

use super::*;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;
type Pairs = Vec<(&'static str, Vec<u8>, Vec<u8>)>;

const SMALL: EngineConfig = EngineConfig { cache_bytes: 1 << 20, memtable_bytes: 2_000 };
/// The entry that raises the feature level to 4.
const RAISED: u64 = 40;

fn path() -> &'static Path {
    Path::new("/state")
}

fn start(vfs: &MemoryVfs) -> Outcome<(StateDir, Store)> {
    let dir = StateDir::lock(Arc::new(vfs.clone()), path(), SMALL)?;
    let store = Store::open(open(&dir, &LsmResources::default())?)?;
    Ok((dir, store))
}

/// Applies the next entry of one fixed log, and purges.
fn advance(store: &mut Store) -> Outcome<()> {
    let index = store.applied().index + 1;
    let key = format!("key-{}", index * 7 % 23).into();
    let command = match (index, index % 10) {
        (1, _) => Command::RaiseLevel(3),
        (RAISED, _) => Command::RaiseLevel(4),
        (_, 4) => Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
        (_, 9) => {
            let revision = store.reader().revision() - 1;
            Command::Compaction(CompactionRequest { revision, physical: false })
        }
        _ => Command::Put(PutRequest { key, value: vec![7; 150].into(), ..PutRequest::default() }),
    };
    apply(store, &command)?;
    while store.purge_within(&mut Budget::new(60))? {}
    Ok(())
}

fn apply(store: &mut Store, command: &Command) -> Outcome<()> {
    let index = store.applied().index + 1;
    let command = command.encode();
    let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
    store.apply(&[entry], Durability::Relaxed)?;
    Ok(())
}

fn model(index: u64) -> Store {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    (0..index).for_each(|_| advance(&mut store).unwrap());
    store
}

fn pairs(store: &Store) -> Pairs {
    let mut all = Vec::new();
    for table in TABLES {
        let mut note = |key: &[u8], value: &[u8]| {
            all.push((table.0, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        store.reader().view().scan(table, ALL_KEYS, Direction::Forward, &mut note).unwrap();
    }
    all
}

fn is_migrated(store: &Store) -> bool {
    store.file_compaction().is_some()
}

/// The store has the model's pairs; in table files it also knows their exact size.
#[track_caller]
fn assert_whole(store: &mut Store, place: &str) {
    while store.purge(100).unwrap() {}
    let found = pairs(store);
    assert!(found == pairs(&model(store.applied().index)), "{place}");
    if is_migrated(store) {
        let bytes: usize = found.iter().map(|(_, key, value)| key.len() + value.len()).sum();
        assert_eq!(store.size().unwrap().in_use, bytes as u64, "{place}");
    }
}

/// A disk with a state in redb, after `index` entries.
fn in_redb(index: u64) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let (_, mut store) = start(&vfs).unwrap();
    (0..index).for_each(|_| advance(&mut store).unwrap());
    store.checkpoint().unwrap();
    assert_eq!(must_migrate(&store), index >= RAISED);
    vfs
}

/// Migrates, with an entry between any two steps. Returns why the copy failed, if it did.
fn migrate_under_writes(dir: &StateDir, store: &mut Store) -> Outcome<Option<Error>> {
    loop {
        match store.rewrite_into(|old| migrate(dir, &LsmResources::default(), old), 300)? {
            Rewritten::Partly { .. } => advance(store)?,
            Rewritten::Wholly(_) => return Ok(None),
            Rewritten::Failed(error) => return Ok(Some(error)),
        }
        if let Some(step) = store.next_file_compaction()? {
            step();
        }
    }
}

fn has_tables(vfs: &MemoryVfs) -> bool {
    vfs.list(path()).unwrap().iter().any(|name| !["LOCK", "state"].contains(&name.as_str()))
}

/// Cuts the power at each call of `change` in turn. Every crash must leave a whole state, and none
/// an older one once `change` has returned its index.
fn cut_everywhere(disk: &MemoryVfs, change: impl Fn(&StateDir, &mut Store) -> Outcome<u64>) {
    for call in sweep(0.., 19) {
        let vfs = disk.crashed_copy(CrashStyle::KeepAll, 0);
        let (dir, mut store) = start(&vfs).unwrap();
        let before = store.applied().index;
        vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let done = change(&dir, &mut store);
        let was_cut = vfs.counts().total > call;
        for style in CrashStyle::ALL {
            let place = format!("call {call}, {style:?}");
            let copy = vfs.crashed_copy(style, call);
            let (_, mut found) = start(&copy).unwrap_or_else(|error| panic!("{place}: {error}"));
            assert!(found.applied().index >= *done.as_ref().unwrap_or(&before), "{place}");
            assert!(is_migrated(&found) || done.is_err(), "{place}");
            assert_eq!(has_tables(&copy), is_migrated(&found), "{place}");
            assert!(!has_incoming(&copy), "{place}");
            assert_whole(&mut found, &place);
        }
        if !was_cut {
            assert!(done.is_ok() && call > 20, "{done:?} after {call} calls");
            return;
        }
    }
}

#[test]
fn a_power_cut_at_any_call_of_a_migration_leaves_one_whole_state() {
    cut_everywhere(&in_redb(RAISED), |dir, store| match migrate_under_writes(dir, store)? {
        Some(error) => Err(error.into()),
        None => Ok(store.applied().index),
    });
}

/// Installs the whole state after entry `index`, as the server does.
fn install(dir: &StateDir, store: &mut Store, index: u64) -> Outcome<u64> {
    let head = SnapshotHead { index, term: 1, header: "header".into() };
    let view = Arc::clone(model(index).reader().view());
    let mut incoming = dir.receive()?;
    let mut writer = SnapshotWriter::new(view, TABLES.to_vec(), head.clone(), 4_000, 3);
    while let Some(chunk) = writer.next_chunk()? {
        incoming.accept(&chunk.bytes)?;
    }
    store.restore(|old| -> Outcome<_> {
        let mut engine = engine_for_snapshot(dir, &LsmResources::default(), &*old)?.unwrap_or(old);
        if dir.install_into(&incoming, None, &mut *engine)? {
            return Ok(engine);
        }
        Ok(Box::new(dir.install(incoming, None)?))
    })?;
    assert_eq!(dir.installed_snapshot(&**store.reader().view())?, Some(head));
    Ok(index)
}

fn migrated() -> MemoryVfs {
    let vfs = in_redb(RAISED);
    let (dir, mut store) = start(&vfs).unwrap();
    assert!(migrate_under_writes(&dir, &mut store).unwrap().is_none());
    vfs
}

#[test]
fn a_power_cut_at_any_call_of_an_install_leaves_one_whole_state() {
    cut_everywhere(&in_redb(10), |dir, store| install(dir, store, 100));
    let disk = migrated();
    cut_everywhere(&disk, |dir, store| install(dir, store, 100));
}

/// A state in table files after entry `index`, whose last entries are not flushed.
fn sender(index: u64) -> (MemoryVfs, Store) {
    let vfs = migrated();
    let (_, mut store) = start(&vfs).unwrap();
    (store.applied().index..index).for_each(|_| advance(&mut store).unwrap());
    (vfs, store)
}

/// The chunks for a receiver that asks for files after the first one.
fn chunks_of_files(sender: &Store, bytes_max: u64) -> Vec<Chunk> {
    let head = SnapshotHead { index: sender.applied().index, term: 1, header: "header".into() };
    let view = Arc::clone(sender.reader().view());
    let mut writer = SnapshotWriter::new(view, TABLES.to_vec(), head, 300, 3);
    let first = writer.next_chunk().unwrap();
    // Files that are too large are declined at once, while the receiver can still list its pieces.
    let sends_files = writer.send_files(ExportLimits { bytes_max, kept_free_bytes: 0 });
    assert_eq!(sends_files, bytes_max == u64::MAX);
    let rest = std::iter::from_fn(|| writer.next_chunk().unwrap());
    let chunks = first.into_iter().chain(rest).collect();
    assert_eq!(writer.take_files_failure().is_none(), writer.is_files(), "pairs have a reason");
    chunks
}

fn receive(dir: &StateDir, chunks: &[Chunk]) -> Outcome<IncomingSnapshot> {
    let mut incoming = dir.receive()?;
    incoming.allow_files(import_files(dir));
    chunks.iter().try_for_each(|chunk| incoming.accept(&chunk.bytes).map(drop))?;
    Ok(incoming)
}

fn has_incoming(vfs: &MemoryVfs) -> bool {
    vfs.list(path()).unwrap().iter().any(|name| name.ends_with(".incoming"))
}

#[test]
fn a_power_cut_at_any_call_of_an_install_of_files_leaves_one_whole_state() {
    let chunks = chunks_of_files(&sender(100).1, u64::MAX);
    for disk in [in_redb(10), migrated()] {
        cut_everywhere(&disk, |dir, store| {
            let incoming = receive(dir, &chunks)?;
            store.restore(|old| -> Outcome<_> {
                let new = engine_for_snapshot(dir, &LsmResources::default(), &*old)?;
                let mut engine = new.unwrap_or(old);
                assert!(dir.install_files(&incoming, &mut *engine)?);
                Ok(engine)
            })?;
            assert_eq!(dir.installed_snapshot(&**store.reader().view())?.as_ref(), incoming.head());
            Ok(100)
        });
    }
}

#[test]
fn files_of_an_unfinished_snapshot_are_removed() {
    let vfs = in_redb(10);
    let chunks = chunks_of_files(&sender(100).1, u64::MAX);
    let (dir, _store) = start(&vfs).unwrap();
    let most = chunks.split_last().unwrap().1;
    for chunks in [most, &chunks] {
        let incoming = receive(&dir, chunks).unwrap();
        assert!(incoming.is_files() && dir.is_incoming_in_files().unwrap());
        incoming.discard().unwrap();
        assert!(!has_incoming(&vfs));
    }
    drop(receive(&dir, most).unwrap());
    let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
    StateDir::remove_all(&copy, path()).unwrap();
    assert_eq!(copy.files(), []);

    let mut unasked = dir.receive().unwrap();
    assert!(!dir.is_incoming_in_files().unwrap());
    let error = chunks.iter().find_map(|chunk| unasked.accept(&chunk.bytes).err()).unwrap();
    assert!(error.to_string().contains("were not requested"), "{error}");
}

#[test]
fn pairs_are_sent_if_files_are_too_large_or_cannot_be_written() {
    let (disk, sender) = sender(100);
    for (bytes_max, no_new_files) in [(1_000, false), (u64::MAX, true)] {
        disk.set_faults(Faults { no_new_files, ..Faults::default() });
        let (dir, mut store) = start(&migrated()).unwrap();
        let incoming = receive(&dir, &chunks_of_files(&sender, bytes_max)).unwrap();
        store
            .restore(|mut engine| -> Outcome<_> {
                assert!(!dir.install_files(&incoming, &mut *engine)?);
                assert!(dir.install_into(&incoming, None, &mut *engine)?);
                Ok(engine)
            })
            .unwrap();
        assert_eq!(pairs(&store), pairs(&sender));
    }
}

#[test]
fn a_snapshot_of_a_lower_level_stays_in_redb_and_its_note_migrates() {
    let vfs = in_redb(10);
    let (dir, mut store) = start(&vfs).unwrap();
    install(&dir, &mut store, RAISED - 1).unwrap();
    assert!(!is_migrated(&store) && !has_tables(&vfs));
    advance(&mut store).unwrap();
    assert!(migrate_under_writes(&dir, &mut store).unwrap().is_none());
    let head = dir.installed_snapshot(&**store.reader().view()).unwrap();
    assert_eq!(head.map(|head| head.index), Some(RAISED - 1));
}

#[test]
fn a_migration_that_fills_the_disk_leaves_nothing_and_can_be_repeated() {
    let vfs = in_redb(200);
    let (dir, mut store) = start(&vfs).unwrap();
    let used: u64 = vfs.files().iter().map(|(_, size_bytes)| size_bytes).sum();
    vfs.set_faults(Faults { capacity_bytes: Some(used + 2_000), ..Faults::default() });
    let failure = loop {
        match store.rewrite_into(|old| migrate(&dir, &LsmResources::default(), old), 300).unwrap() {
            Rewritten::Partly { .. } => {}
            Rewritten::Wholly(_) => panic!("there was no room"),
            Rewritten::Failed(error) => break error,
        }
    };
    let is_full = |error: &std::io::Error| error.kind() == std::io::ErrorKind::StorageFull;
    assert!(matches!(&failure, Error::Io { source, .. } if is_full(source)), "{failure}");
    assert!(must_migrate(&store) && !has_tables(&vfs));
    vfs.set_faults(Faults::default());
    assert!(migrate_under_writes(&dir, &mut store).unwrap().is_none());
    (0..200).for_each(|_| advance(&mut store).unwrap());
    assert_whole(&mut store, "after further writes");
}

#[test]
fn table_files_survive_an_older_program_and_a_damaged_marker() {
    let disk = migrated();
    let marker = path().join("state");
    let files = disk.files();
    let error = RedbEngine::open(Arc::new(disk.clone()), path(), SMALL).unwrap_err();
    assert!(error.to_string().contains("unknown version of the state format"), "{error}");
    assert_eq!(disk.files(), files);
    // Release 0.1.3 treats anything else as corruption.
    let content = disk.content(&marker).unwrap();
    let named = content.chunks(4096).filter(|block| block.starts_with(b"QRSTATE\x03"));
    assert_eq!((content.len(), named.count()), (4 * 4096, 4));
    for bit in 0..64 {
        let vfs = disk.crashed_copy(CrashStyle::KeepAll, 0);
        vfs.flip(&marker, bit / 8, 1 << (bit % 8));
        assert!(is_migrated(&start(&vfs).unwrap().1), "bit {bit}");
        let files = vfs.files();
        (1..4).for_each(|block| vfs.flip(&marker, block * 4096 + bit / 8, 1 << (bit % 8)));
        assert!(start(&vfs).is_err() && vfs.files() == files, "bit {bit}");
    }
    for lost in ["state", "manifest"] {
        let vfs = disk.crashed_copy(CrashStyle::KeepAll, 0);
        vfs.remove(&path().join(lost)).unwrap();
        let error = start(&vfs).unwrap_err().to_string();
        assert!(error.contains(&format!("/state/{lost}")), "{error}");
        assert_eq!(vfs.files().len(), files.len() - 1);
    }
    StateDir::remove_all(&disk, path()).unwrap();
    assert_eq!(disk.files(), []);
}

#[test]
fn memory_grows_with_the_state_up_to_its_limit() {
    let memory = |live_bytes| lsm_state::memtable_for(EngineConfig::default(), live_bytes);
    assert_eq!(memory(100 << 20), 4 << 20);
    assert_eq!(memory(1 << 30), 16 << 20);
    assert_eq!(memory(u64::MAX), 32 << 20);
}

#[test]
fn table_files_take_format_2_from_feature_level_5() {
    let vfs = MemoryVfs::new();
    let (dir, mut store) = start(&vfs).unwrap();
    (0..RAISED).for_each(|_| advance(&mut store).unwrap());
    while must_migrate(&store) {
        store.rewrite_into(|old| migrate(&dir, &LsmResources::default(), old), 300).unwrap();
    }
    let format_after_checkpoint = |store: &mut Store| {
        advance(store).unwrap();
        store.checkpoint().unwrap();
        vfs.content(&path().join("manifest")).unwrap()[8]
    };
    assert_eq!(format_after_checkpoint(&mut store), 1);
    let index = store.applied().index + 1;
    let raise = Command::RaiseLevel(5).encode();
    let entry = Committed { index, term: 1, command: Some(&raise), reply_bytes_max: 0 };
    store.apply(&[entry], Durability::Relaxed).unwrap();
    assert_eq!(format_after_checkpoint(&mut store), 2);
    let before = pairs(&store);
    drop((dir, store));
    assert_eq!(pairs(&start(&vfs).unwrap().1), before);
}

#[test]
fn a_large_deletion_goes_to_the_files_in_parts_and_a_crash_keeps_all_or_none() {
    let disk = migrated();
    let (dir, mut store) = start(&disk).unwrap();
    let mut whole = model(store.applied().index);
    let put = |nth| PutRequest { key: format!("{nth:0100}").into(), lease: 1, ..<_>::default() };
    let grant = Command::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 1 });
    let fill: Vec<_> = [grant].into_iter().chain((0..60).map(put).map(Command::Put)).collect();
    for command in &fill {
        apply(&mut store, command).unwrap();
        apply(&mut whole, command).unwrap();
    }
    store.checkpoint().unwrap();
    let before = pairs(&whole);
    let index = store.applied().index - fill.len() as u64;
    drop((dir, store));

    let range = DeleteRangeRequest { key: "0".into(), range_end: "1".into(), prev_kv: false };
    for command in [Command::DeleteRange(range), Command::LeaseRevoke(LeaseRevokeRequest { id: 1 })]
    {
        whole = model(index);
        fill.iter().chain([&command]).for_each(|command| apply(&mut whole, command).unwrap());
        let after = pairs(&whole);
        for call in sweep(0.., 19) {
            let vfs = disk.crashed_copy(CrashStyle::KeepAll, 0);
            let limits = StoreLimits { deletion_part_bytes: 2_000, ..StoreLimits::default() };
            let mut store = start(&vfs).unwrap().1.with_limits(limits);
            vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
            let applied = apply(&mut store, &command).map(|()| vfs.counts().syncs);
            let is_durable = applied.is_ok() && store.checkpoint().is_ok();
            let (_, found) = start(&vfs.crashed_copy(CrashStyle::KeepAll, 0)).unwrap();
            let live_bytes = found.size().unwrap().in_use;
            let found = pairs(&found);
            assert!(found == after || (found == before && !is_durable), "call {call}");
            let bytes: usize = found.iter().map(|(_, key, value)| key.len() + value.len()).sum();
            assert_eq!(live_bytes, bytes as u64, "call {call}");
            if is_durable {
                assert!(applied.unwrap() >= 3, "the parts were not flushed");
                break;
            }
        }
    }
}
