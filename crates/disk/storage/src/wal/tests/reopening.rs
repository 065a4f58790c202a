//! A start on a file system that tells which space was never written.

use std::{io, sync::Mutex};

use quorate_vfs::{Open, VfsFile, VfsLock, forward_vfs};

use super::*;

/// What the log has asked of its segments.
#[derive(Debug, Default)]
struct Calls {
    read_bytes: usize,
    prewritten_bytes: u64,
    dropped_from: Vec<u64>,
}

/// Counts calls, and keeps pages of zeroes as holes, as a compressing file system does.
#[derive(Clone, Debug)]
struct Sparse<T>(T, Arc<Mutex<Calls>>);

impl Vfs for Sparse<MemoryVfs> {
    forward_vfs!(self => self.0; create_dir_all, list, rename, remove, sync_dir, random);

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Sparse(self.0.open(path, open)?, Arc::clone(&self.1))))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        self.0.lock(path)
    }
}

impl VfsFile for Sparse<Box<dyn VfsFile>> {
    forward_vfs!(self => self.0; write_all_at, size_bytes, set_len, allocate, sync_data);

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset).inspect(|bytes| self.1.lock().unwrap().read_bytes += bytes)
    }

    fn prewrite(&self, offset: u64, bytes: u64) {
        self.1.lock().unwrap().prewritten_bytes += bytes;
        self.0.prewrite(offset, bytes);
    }

    fn unwritten_from(&self) -> Option<u64> {
        let content = self.0.read_vec_at(self.0.size_bytes().ok()?.try_into().ok()?, 0).ok()?;
        let last = content.iter().rposition(|byte| *byte != 0);
        Some(last.map_or(0, |last| (last + 1).next_multiple_of(4096)) as u64)
    }

    fn drop_cache(&self, offset: u64) {
        self.1.lock().unwrap().dropped_from.push(offset);
    }
}

fn open_sparse(vfs: &MemoryVfs) -> Result<(Wal, Groups, Arc<Mutex<Calls>>), LogError> {
    let sparse = Sparse(vfs.clone(), Arc::default());
    let config = WalConfig { segment_bytes: 1 << 20, ..WalConfig::default() };
    let (wal, groups) = open_at(&sparse, dir(), config)?;
    Ok((wal, groups, sparse.1))
}

#[test]
fn a_start_reads_only_what_was_written_and_prewrites_behind_it() {
    let vfs = MemoryVfs::new();
    let mut entries = Vec::new();
    for start in 0..3 {
        let (mut wal, mut groups, calls) = open_sparse(&vfs).unwrap();
        assert_eq!(groups.remove(&GroupId(1)).map_or_default(|it| it.entries), entries);
        assert!(calls.lock().unwrap().read_bytes < 100 << 10);
        // The last entry ends in a hole.
        for next in [entry(1, 7, 5_000), entry(1, 0, 10_000)] {
            append(&mut wal, &[save(1, entries.len() as u64 + 1, vec![next.clone()])]).unwrap();
            wal.sync().unwrap();
            entries.push(next);
        }
        let calls = calls.lock().unwrap();
        assert_eq!(calls.prewritten_bytes > 200 << 10, start > 0);
        assert_eq!(calls.dropped_from.len(), usize::from(start > 0));
    }
}

#[test]
fn a_later_batch_still_shows_that_a_damaged_one_was_acknowledged() {
    let vfs = MemoryVfs::new();
    let (mut wal, ..) = open_sparse(&vfs).unwrap();
    let marks = dir().join(marks::FILE_NAME);
    let early_marks = vfs.content(&marks).unwrap();
    for index in 1..=2 {
        append(&mut wal, &[save(1, index, vec![entry(1, 7, 9_000)])]).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    vfs.open(&marks, Open::Existing).unwrap().write_all_at(&early_marks, 0).unwrap();
    vfs.flip(&dir().join(segments::file_name(1)), 8_000, 1);
    let error = open_sparse(&vfs).unwrap_err().to_string();
    assert!(error.contains("in an acknowledged batch"), "{error}");
}
