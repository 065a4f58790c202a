//! Copies of one engine's files to another.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::{Batch, Durability, Engine, Error, ExportLimits, FileImport, Table, View};
use quorate_lsm::{Lsm, LsmConfig, TableImport};
use quorate_vfs::{BadSectorVfs, Faults, MemoryVfs, Vfs};

use crate::workload::{
    DATA, TABLES, Workload, compact_until_idle, content, dir, number, numbers, open, shuffled,
    table_bytes, table_files, write,
};

const NOTES: Table = Table("notes");
const UNLIMITED: ExportLimits = ExportLimits { bytes_max: u64::MAX, kept_free_bytes: 0 };

fn export(view: &dyn View) -> Result<Vec<u8>, Error> {
    let mut export = view.export_files(&TABLES, UNLIMITED)?.unwrap();
    let mut stream = Vec::new();
    let stream_bytes = export.prepare()?;
    loop {
        let (bytes, is_last) = export.read(700)?;
        assert!(is_last || bytes.len() == 700);
        stream.extend(bytes);
        if is_last {
            assert_eq!(stream.len() as u64, stream_bytes);
            return Ok(stream);
        }
    }
}

fn import(vfs: &MemoryVfs, stream: &[u8], part_bytes: usize) -> Result<Bytes, Error> {
    vfs.create_dir_all(dir()).unwrap();
    let mut import = Box::new(TableImport::new(Arc::new(vfs.clone()), dir(), TABLES.to_vec()));
    stream.chunks(part_bytes).try_for_each(|part| import.write(part))?;
    import.finish()
}

/// An engine with some hundred keys in files, and its disk.
fn filled() -> (MemoryVfs, Lsm) {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    write(&mut engine, shuffled(300), Some(b"value"));
    (vfs, engine)
}

/// Both engines have unflushed writes and jobs that are handed out, and go on afterwards.
#[test]
fn adopted_files_hold_exactly_the_exported_view() {
    for seed in 0..8 {
        let disks = [MemoryVfs::new(), MemoryVfs::new()];
        let [mut sender, mut receiver] =
            [0, 1].map(|nth| Workload::new(open(&disks[nth]).unwrap(), 2 * seed + nth as u64));
        for side in [&mut sender, &mut receiver] {
            (0..150).for_each(|_| side.step().unwrap());
        }
        sender.commit(Durability::Durable).unwrap();
        sender.commit(Durability::Relaxed).unwrap();
        sender.jobs.push(sender.engine.begin_flush().unwrap());
        sender.commit(Durability::Relaxed).unwrap();
        let view = sender.engine.view().unwrap();
        let model = sender.model.clone();
        (0..50).for_each(|_| sender.step().unwrap());

        let part_bytes = [3, 1_000][usize::from(seed > 0)];
        let listing = import(&disks[1], &export(&*view).unwrap(), part_bytes).unwrap();
        let old = receiver.engine.view().unwrap();
        receiver.engine.adopt(&listing, NOTES, b"origin", b"sender").unwrap();
        assert!(content(&*old).unwrap() == receiver.model, "seed {seed}");
        assert!(content(&*receiver.engine.view().unwrap()).unwrap() == model, "seed {seed}");
        receiver.model = model;
        (0..100).for_each(|_| receiver.step().unwrap());
        let receiver = receiver.reopen(Arc::new(disks[1].clone()));
        let new = receiver.engine.view().unwrap();
        assert!(content(&*new).unwrap() == receiver.model, "seed {seed}");
        assert_eq!(new.get(NOTES, b"origin").unwrap().unwrap(), "sender");

        drop(view);
        sender.jobs.drain(..).for_each(|job| job());
        sender.commit(Durability::Durable).unwrap();
        compact_until_idle(&mut sender.engine);
        assert_eq!(table_bytes(&disks[0]), sender.engine.size_bytes().unwrap().total);
    }
}

#[test]
fn damaged_file_is_not_exported_and_is_reported() {
    let (vfs, engine) = filled();
    let (path, size_bytes) = table_files(&vfs).pop().unwrap();
    vfs.flip(&path, size_bytes / 2, 1);
    let view = engine.view().unwrap();
    let error = export(&*view).unwrap_err().to_string();
    assert!(error.contains(&format!("{}: corrupt", path.display())), "{error}");
    assert!(view.damage().is_some() && view.export_files(&TABLES, UNLIMITED).unwrap().is_none());
}

#[test]
fn changed_or_incomplete_stream_is_refused() {
    let (vfs, mut engine) = filled();
    engine.begin_full_compaction();
    compact_until_idle(&mut engine);
    let stream = export(&*engine.view().unwrap()).unwrap();
    let refusal = |stream: &[u8]| import(&MemoryVfs::new(), stream, 500).unwrap_err().to_string();
    let files_start = stream.len() - usize::try_from(table_bytes(&vfs)).unwrap();
    for offset in (files_start..stream.len()).step_by(97) {
        let mut changed = stream.clone();
        changed[offset] ^= 4;
        assert!(refusal(&changed).contains(".table.incoming: corrupt"), "offset {offset}");
    }
    assert!(refusal(&stream[..stream.len() - 1]).contains("ends before its last file"));
    assert!(refusal(&[&stream[..], &[0]].concat()).contains("behind its last file"));
    assert!(refusal(&[0; 8]).contains("malformed"));
    assert!(refusal(&((64_u64 << 20) + 1).to_le_bytes()).contains("exceeds 64 MiB"));

    let mut import = TableImport::new(Arc::new(MemoryVfs::new()), dir(), vec![NOTES]);
    let error = import.write(&stream).unwrap_err().to_string();
    assert!(error.contains(&format!("{:?} is not known", DATA.0)), "{error}");
}

#[test]
fn export_that_cannot_be_prepared_leaves_no_file() {
    let (vfs, mut engine) = filled();
    let mut batch = Batch::new();
    for table in TABLES {
        batch.put(table, number(1), vec![7; 500]);
    }
    engine.commit(batch, Durability::Relaxed).unwrap();
    let view = engine.view().unwrap();
    let before = vfs.files();
    let refusal = |limits| {
        let error = view.export_files(&TABLES, limits).unwrap().unwrap().prepare().unwrap_err();
        assert_eq!(vfs.files(), before, "{error}");
        error.to_string()
    };
    let error = refusal(ExportLimits { bytes_max: table_bytes(&vfs), ..UNLIMITED });
    assert!(error.contains("are worth sending"), "{error}");

    let used: u64 = before.iter().map(|(_, bytes)| bytes).sum();
    vfs.set_faults(Faults { capacity_bytes: Some(used + 10_000), ..Faults::default() });
    let calls = vfs.counts();
    let error = refusal(ExportLimits { kept_free_bytes: 9_500, ..UNLIMITED });
    assert!(error.contains("the disk has 10000"), "{error}");
    assert_eq!(vfs.counts(), calls);

    // Room for the keys and values, and not for the rest of their files.
    let capacity_bytes = Some(used + 510 * TABLES.len() as u64);
    vfs.set_faults(Faults { capacity_bytes, ..Faults::default() });
    let error = refusal(UNLIMITED);
    assert!(error.contains(".table"), "{error}");
}

#[test]
fn unreadable_bytes_that_are_cut_away_are_no_damage_and_end_exports() {
    let (vfs, mut engine) = filled();
    write(&mut engine, [150], Some(b"cut away"));
    engine.begin_full_compaction();
    compact_until_idle(&mut engine);
    let nothing = engine.ingest_writer().finish().unwrap();
    engine.replace(&[numbers(125, 175)], nothing, Batch::new()).unwrap();
    let model = content(&*engine.view().unwrap()).unwrap();
    drop(engine);
    let find = |(path, _): (std::path::PathBuf, u64)| {
        let offset = vfs.content(&path)?.windows(8).position(|it| it == b"cut away")?;
        Some((path, offset as u64))
    };
    let (path, offset) = table_files(&vfs).into_iter().find_map(find).unwrap();
    let bad = BadSectorVfs::new(Arc::new(vfs.clone()), &path, offset);
    let engine = Lsm::open(Arc::new(bad), dir(), LsmConfig::tiny()).unwrap();
    let view = engine.view().unwrap();
    let error = export(&*view).unwrap_err().to_string();
    assert!(error.contains("the disk cannot read it"), "{error}");
    assert!(view.damage().is_none() && content(&*view).unwrap() == model);
    let error = engine.view().unwrap().export_files(&TABLES, UNLIMITED).unwrap_err().to_string();
    assert!(error.contains("cannot be read as a whole"), "{error}");
}
