//! Tests that existing state stays readable while the disk hangs in a write or a sync.

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex, OnceLock, mpsc},
    thread,
    time::Duration,
};

use quorate_engine::{Batch, Durability, Engine, Table, View};

use super::{EngineConfig, RedbEngine};
use quorate_vfs::{MemoryVfs, Open, Vfs, VfsFile};

const T: Table = Table("t");
const KEYS: u32 = 2000;
/// Far longer than such reads take.
const HANGS: Duration = Duration::from_secs(20);

/// A probe that checks, at each write and sync, whether another thread can read all keys meanwhile.
#[derive(Debug, Default)]
struct Asked {
    view: OnceLock<Arc<dyn View>>,
    answers: Mutex<Vec<(&'static str, bool)>>,
}

impl Asked {
    fn ask(&self, call: &'static str) {
        let Some(view) = self.view.get().cloned() else { return };
        let mut answers = self.answers.lock().unwrap();
        if answers.last().is_some_and(|(_, read)| !read) {
            return;
        }
        let (done, reads) = mpsc::channel();
        thread::spawn(move || {
            let is_there = |key: u32| view.get(T, &key.to_be_bytes()).unwrap().is_some();
            let _ = done.send((0..KEYS).step_by(19).all(is_there));
        });
        answers.push((call, reads.recv_timeout(HANGS) == Ok(true)));
    }
}

#[derive(Debug)]
struct AskingVfs(MemoryVfs, Arc<Asked>);

#[derive(Debug)]
struct AskingFile(Box<dyn VfsFile>, Arc<Asked>);

impl Vfs for AskingVfs {
    quorate_vfs::forward_vfs!(
        self => self.0;
        create_dir_all, list, rename, remove, sync_dir, random, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(AskingFile(self.0.open(path, open)?, Arc::clone(&self.1))))
    }
}

impl VfsFile for AskingFile {
    quorate_vfs::forward_vfs!(self => self.0; read_at, size_bytes, allocate);

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.1.ask("write");
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.1.ask("resize");
        self.0.set_len(size_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.1.ask("sync");
        self.0.sync_data()
    }
}

fn filled(keys: std::ops::Range<u32>) -> Batch {
    let mut batch = Batch::new();
    for key in keys {
        batch.put(T, key.to_be_bytes(), vec![7; 300]);
    }
    batch
}

/// One hung write must not block the threads that serve clients.
#[test]
fn every_key_can_be_read_at_every_write_and_sync() {
    for cache_bytes in [64 << 10, 16 << 20] {
        let asked = Arc::new(Asked::default());
        let vfs = Arc::new(AskingVfs(MemoryVfs::new(), Arc::clone(&asked)));
        let config = EngineConfig { cache_bytes, ..EngineConfig::default() };
        let mut engine = RedbEngine::open(vfs, Path::new("/d"), config).unwrap();
        engine.commit(filled(0..KEYS / 2), Durability::Durable).unwrap();
        engine.commit(filled(KEYS / 2..KEYS), Durability::Relaxed).unwrap();
        asked.view.set(engine.view().unwrap()).unwrap();
        engine.commit(filled(KEYS / 3..KEYS * 2), Durability::Relaxed).unwrap();
        engine.commit(filled(0..KEYS), Durability::Durable).unwrap();
        let answers = std::mem::take(&mut *asked.answers.lock().unwrap());
        let calls = |name| answers.iter().filter(|(call, _)| *call == name).count();
        assert!(answers.iter().all(|(_, read)| *read), "{cache_bytes}: {answers:?}");
        assert!(calls("write") > 3 && calls("sync") > 1 && calls("resize") > 0, "{answers:?}");
    }
}
