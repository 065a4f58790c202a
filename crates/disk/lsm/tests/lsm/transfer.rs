//! Copies of one engine's files to another.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::{Durability, Engine, Error, FileImport, Table, View};
use quorate_lsm::TableImport;
use quorate_vfs::{MemoryVfs, Vfs};

use crate::workload::{
    DATA, TABLES, Workload, content, dir, open, settle, shuffled, table_bytes, table_files, write,
};

const NOTES: Table = Table("notes");

fn export(view: &dyn View) -> Result<Vec<u8>, Error> {
    let (mut export, mut stream) = (view.export_files(&TABLES).unwrap(), Vec::new());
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
fn filled() -> (MemoryVfs, quorate_lsm::Lsm) {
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
        let (view, model) = (sender.engine.view().unwrap(), sender.model.clone());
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
        settle(&mut sender.engine);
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
    assert!(view.damage().is_some() && view.export_files(&TABLES).is_none());
}

#[test]
fn changed_or_incomplete_stream_is_refused() {
    let (vfs, mut engine) = filled();
    engine.begin_full_compaction();
    settle(&mut engine);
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
