//! Jobs that are paused in the middle of their work while the engine continues.
//!
//! The job's thread stops whenever it creates a table file, and continues when the test resumes it.
//! Only one thread runs at a time, so a seed gives one interleaving.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, Sender, channel},
    },
    thread::{self, ThreadId},
};

use quorate_engine::{Durability, Engine};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_test_support::cases;
use quorate_vfs::{MemoryVfs, Open, Vfs, VfsFile, VfsLock};

use crate::workload::{Workload, compact_until_idle, content, dir, probe, table_bytes};

#[derive(Debug)]
struct PausingVfs {
    inner: MemoryVfs,
    test_thread: ThreadId,
    /// Signals that the job has stopped (true) or returned (false).
    paused: Sender<bool>,
    resume: Mutex<Receiver<()>>,
}

impl Vfs for PausingVfs {
    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        let is_new_table = open == Open::CreateNew && path.extension().unwrap() == "table";
        if is_new_table && thread::current().id() != self.test_thread {
            self.paused.send(true).unwrap();
            self.resume.lock().unwrap().recv().unwrap();
        }
        self.inner.open(path, open)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn random(&self) -> io::Result<u64> {
        self.inner.random()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        self.inner.lock(path)
    }
}

#[test]
fn flushes_replacements_and_other_steps_overtake_a_running_compaction() {
    let mut overtaken = 0;
    let mut beside = 0;
    let (seeds, least) = cases((1, 0), (6, 50));
    for seed in 0..seeds {
        let inner = MemoryVfs::new();
        let (paused, is_paused) = channel();
        let (go_on, resume) = channel();
        let vfs = Arc::new(PausingVfs {
            inner: inner.clone(),
            test_thread: thread::current().id(),
            paused: paused.clone(),
            resume: Mutex::new(resume),
        });
        let config = LsmConfig::tiny();
        let steps = || config.monitor.stats().unwrap().compactions;
        let mut load = Workload::new(Lsm::open(vfs, dir(), config.clone()).unwrap(), seed);
        // Dropped before the engine, so that a failing test does not wait for the stopped job.
        let go_on = go_on;
        for _ in 0..120 {
            let Some(job) = load.engine.next_compaction().unwrap() else {
                (0..6).for_each(|_| load.commit(Durability::Relaxed).unwrap());
                load.commit(Durability::Durable).unwrap();
                continue;
            };
            let paused = paused.clone();
            let worker = thread::spawn(move || {
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
                paused.send(false).unwrap();
                outcome.unwrap();
            });
            while is_paused.recv().unwrap() {
                // At full pressure the engine would wait for the stopped job.
                if load.engine.pressure() == 0 && load.rng.u8(..4) == 0 {
                    load.replace().unwrap();
                    overtaken += 1;
                }
                if load.engine.pressure() == 0 && load.rng.u8(..4) == 0 {
                    load.commit(Durability::Durable).unwrap();
                }
                let before = steps();
                if load.rng.bool() {
                    compact_until_idle(&mut load.engine);
                }
                beside += steps() - before;
                go_on.send(()).unwrap();
            }
            worker.join().unwrap();
            load.engine.end_flush().unwrap();
            let view = load.engine.view().unwrap();
            assert!(content(&*view).unwrap() == load.model, "seed {seed}");
            probe(&*view, &load.model, &mut load.rng).unwrap();
        }
        compact_until_idle(&mut load.engine);
        assert_eq!(table_bytes(&inner), load.engine.size_bytes().unwrap().total);
    }
    assert!(overtaken > least && beside > least, "{overtaken} {beside}");
}

#[test]
fn jobs_and_readers_run_freely_beside_the_writer() {
    let mut load = Workload::new(crate::workload::open(&MemoryVfs::new()).unwrap(), 1);
    thread::scope(|scope| {
        for step in 0..1_000 {
            load.step().unwrap();
            for job in load.jobs.drain(..) {
                scope.spawn(job);
            }
            if step % 50 == 0 {
                let view = load.engine.view().unwrap();
                let model = load.model.clone();
                scope.spawn(move || assert_eq!(content(&*view).unwrap(), model));
            }
        }
    });
    compact_until_idle(&mut load.engine);
    assert_eq!(content(&*load.engine.view().unwrap()).unwrap(), load.model);
}
