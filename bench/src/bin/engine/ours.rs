//! Quorate's engine. Flushes and compactions run on the writer's thread, as soon as they are due.

use std::fs;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quorate_engine::{Batch, Direction, Durability, Engine, Table};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, TableRange};
use quorate_vfs::RealVfs;

use crate::{Outcome, Pair, SIZE_BYTES, Subject, field};

const TABLE: Table = Table("bench");

pub fn open(dir: &Path) -> Outcome<Lsm> {
    let config = LsmConfig {
        memtable_bytes: SIZE_BYTES,
        cache_bytes: SIZE_BYTES,
        file_bytes: SIZE_BYTES as u64,
        ..LsmConfig::default()
    };
    Ok(Lsm::open(Arc::new(RealVfs), dir, config)?)
}

/// Appends `gib` of 1 KiB values, reopens, reads at random, and clears 256 MiB in the middle.
pub fn large(dir: &Path, gib: u64) -> Outcome<()> {
    fs::create_dir(dir)?;
    let mut engine = open(dir)?;
    let keys = gib << 20;
    for first in (0..keys).step_by(64) {
        let mut batch = Batch::new();
        (first..first + 64).for_each(|key| batch.put(TABLE, key.to_be_bytes(), [7; 1024]));
        engine.commit(batch, Durability::Relaxed)?;
        if engine.wants_flush() {
            engine.flush_and_compact()?;
        }
    }
    engine.flush_and_compact()?;
    println!("written for each byte: {:.2}", engine.written_bytes() as f64 / (keys * 1032) as f64);
    drop(engine);

    let start = Instant::now();
    let mut engine = open(dir)?;
    println!("opening: {:.1?}", start.elapsed());
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..50_000 {
        engine.get(&random.u64(..keys).to_be_bytes())?.then_some(()).ok_or("a key is missing")?;
    }
    let [start, end] = [keys / 2, keys / 2 + (256 << 10)].map(|key| key.to_be_bytes().to_vec());
    let range = TableRange { table: TABLE, start, end: Some(end) };
    let start = Instant::now();
    engine.replace(&[range], IngestFiles::default(), Batch::new())?;
    println!("clearing 256 MiB: {:.1?}", start.elapsed());
    let peak_kib = field(&fs::read_to_string("/proc/self/status")?, "VmHWM:").ok_or("no VmHWM")?;
    println!("peak memory: {} MB", peak_kib * 1024 / 1_000_000);
    Ok(fs::remove_dir_all(dir)?)
}

impl Subject for Lsm {
    fn write(&mut self, pairs: &[Pair]) -> Outcome<()> {
        let mut batch = Batch::new();
        for (key, value) in pairs {
            batch.put(TABLE, key, value);
        }
        self.commit(batch, Durability::Relaxed)?;
        // A server takes a view after every commit.
        drop(self.view()?);
        if self.wants_flush() { self.flush_and_compact() } else { Ok(()) }
    }

    fn flush_and_compact(&mut self) -> Outcome<()> {
        self.begin_flush()?();
        while let Some(job) = self.next_compaction()? {
            job();
        }
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Outcome<bool> {
        Ok(self.view()?.get(TABLE, key)?.is_some())
    }

    fn seek(&self, key: &[u8]) -> Outcome<bool> {
        let range = (Bound::Included(key), Bound::Unbounded);
        let mut is_there = false;
        self.view()?.scan(TABLE, range, Direction::Forward, &mut |first, _| {
            is_there = first == key;
            ControlFlow::Break(())
        })?;
        Ok(is_there)
    }
}
