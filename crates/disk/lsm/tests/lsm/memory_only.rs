//! Reads on a thread that must not wait for the disk.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use fastrand::Rng;
use quorate_engine::Engine;
use quorate_lsm::{Lsm, LsmConfig};
use quorate_vfs::{MemoryVfs, Open, Vfs, VfsFile, disk_wait, forward_vfs};

use crate::workload::{Workload, content, dir, probe};

/// A disk whose system cache misses every seventh read.
#[derive(Debug)]
struct Missing<T>(T, Arc<AtomicU64>);

impl Vfs for Missing<MemoryVfs> {
    forward_vfs!(self => self.0; create_dir_all, list, rename, remove, sync_dir, random, lock);

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        assert!(!disk_wait::is_refused(), "opening a file may wait");
        Ok(Box::new(Missing(self.0.open(path, open)?, Arc::clone(&self.1))))
    }
}

impl VfsFile for Missing<Box<dyn VfsFile>> {
    forward_vfs!(self => self.0; write_all_at, size_bytes, set_len, allocate, sync_data);

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        assert!(!disk_wait::is_refused(), "this read may wait");
        self.0.read_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        let is_miss = self.1.fetch_add(1, Relaxed).is_multiple_of(7);
        Ok(!is_miss && self.0.read_cached_at(buffer, offset)?)
    }
}

#[test]
fn read_from_memory_is_right_or_refused_and_never_damage() {
    let vfs = Missing(MemoryVfs::new(), Arc::default());
    let mut rng = Rng::with_seed(1);
    let cached_reads = Arc::clone(&vfs.1);
    let engine = Lsm::open(Arc::new(vfs), dir(), LsmConfig::tiny()).unwrap();
    let mut workload = Workload::new(engine, 1);
    let mut answered = 0;
    let mut refused = 0;
    for _ in 0..400 {
        workload.step().unwrap();
        let view = workload.engine.view().unwrap();
        let model = &workload.model;
        if let Some(outcome) = disk_wait::memory_only(|| probe(&*view, model, &mut rng)) {
            outcome.unwrap();
            answered += 1;
        } else {
            disk_wait::holding((), || probe(&*view, model, &mut rng)).unwrap();
            refused += 1;
        }
        assert!(view.damage().is_none());
    }
    assert!(answered > 10 && refused > 10, "{answered} {refused}");
    assert!(cached_reads.load(Relaxed) > 100);
    assert_eq!(content(&*workload.engine.view().unwrap()).unwrap(), workload.model);
}
