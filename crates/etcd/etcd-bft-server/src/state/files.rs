//! The state's files: a log-structured engine that holds exactly one certified checkpoint.
//!
//! A thread of its own writes checkpoints and compacts, so that voting never waits for either. Each
//! checkpoint is one atomic commit with its certificate.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::{Batch, Durability, Engine, Table, View};
use quorate_etcd_kv::VERSIONED_TABLES;
use quorate_lsm::{IngestFiles, IngestWriter, Lsm, LsmConfig, LsmResources, TableRange};
use quorate_vfs::Vfs;

use super::{StateDigest, tables};

/// The table of this member's local data, which no snapshot contains.
const LOCAL: Table = Table("bft_local");
const ORIGIN_KEY: &[u8] = b"origin";
const ANCHOR_KEY: &[u8] = b"anchor";
const DIGEST_KEY: &[u8] = b"digest";
const HEIGHT_KEY: &[u8] = b"height";

/// A checkpoint's height, and the commit that stores it.
type Job = (u64, Batch);

/// The checkpoint in the files.
#[derive(Clone, Debug)]
pub(crate) struct Certified {
    pub(crate) height: u64,
    /// Its certificate; `None` for the empty state.
    pub(crate) anchor: Option<Bytes>,
    pub(crate) digest: StateDigest,
    pub(crate) view: Arc<dyn View>,
    pub(crate) file_bytes: u64,
}

impl Certified {
    fn read(lsm: &Lsm) -> Result<Self> {
        let view = lsm.view()?;
        let (mut height, mut digest) = (0, StateDigest::default());
        let anchor = view.get(LOCAL, ANCHOR_KEY)?;
        if anchor.is_some() {
            let stored = view.get(LOCAL, HEIGHT_KEY)?.and_then(|it| (*it).try_into().ok());
            height = u64::from_be_bytes(stored.context("the checkpoint has no height")?);
            let stored = view.get(LOCAL, DIGEST_KEY)?.and_then(|it| StateDigest::decode(&it));
            digest = stored.context("the checkpoint has no digest")?;
        }
        Ok(Self { height, anchor, digest, view, file_bytes: lsm.size_bytes()?.total })
    }
}

/// The locked directory of a member that is not running yet.
#[derive(Debug)]
pub struct BftDirectory {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) path: PathBuf,
    lsm: Lsm,
}

impl BftDirectory {
    /// The folder of a data directory that holds a member of this mode.
    pub const FOLDER: &str = "bft";

    /// Opens the member in `data_dir`, or an empty one.
    ///
    /// # Errors
    /// Another process uses it, or its files are damaged.
    pub fn open(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        Self::open_shrunk(vfs, data_dir, 1, &LsmResources::default())
    }

    /// As [`Self::open`], with table files that are smaller by `factor`, for a small disk.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_shrunk(
        vfs: Arc<dyn Vfs>,
        data_dir: &Path,
        factor: u64,
        resources: &LsmResources,
    ) -> Result<Self> {
        let mut config = LsmConfig::default().with(resources);
        if factor > 1 {
            // Each run is a whole checkpoint, however small the disk.
            (config.file_bytes, config.level0_runs) = (config.file_bytes / factor, 2);
        }
        let path = data_dir.join(Self::FOLDER);
        let dir = path.join("state");
        vfs.create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        let lock = vfs.lock(&dir.join("LOCK"));
        let lock = lock.with_context(|| format!("lock {}: is it in use?", dir.display()))?;
        let lsm = Lsm::open_locked(Arc::clone(&vfs), &dir, lock, config, &VERSIONED_TABLES);
        Ok(Self { vfs, path, lsm: lsm.context("open the state")? })
    }

    pub(crate) fn stored_origin(&self) -> Result<Option<Bytes>> {
        Ok(self.lsm.view()?.get(LOCAL, ORIGIN_KEY)?)
    }

    pub(crate) fn store_origin(&mut self, origin: &[u8]) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(LOCAL, ORIGIN_KEY, origin);
        Ok(self.lsm.commit(batch, Durability::Durable)?)
    }
}

/// The files of a running member.
#[derive(Debug)]
pub(crate) struct StateFiles {
    lsm: Arc<Mutex<Lsm>>,
    /// `None` once it is dropped.
    writer: Option<(mpsc::SyncSender<Job>, JoinHandle<()>)>,
    written: mpsc::Receiver<Result<Certified>>,
}

impl StateFiles {
    /// Starts the writing thread, and returns the checkpoint that is there.
    pub(crate) fn start(directory: BftDirectory) -> Result<(Self, Certified)> {
        let certified = Certified::read(&directory.lsm).context("read the state")?;
        let lsm = Arc::new(Mutex::new(directory.lsm));
        // A disk that is two checkpoints behind blocks the member.
        let ((jobs, waiting), (done, written)) = (mpsc::sync_channel(1), mpsc::channel());
        let own = Arc::clone(&lsm);
        let work = move || {
            if let Err(error) = waiting.iter().try_for_each(|job| write(&own, job, &done)) {
                // Without a receiver the member is stopping anyway.
                let _ = done.send(Err(error));
            }
        };
        let thread = thread::Builder::new().name("checkpoints".into()).spawn(work)?;
        Ok((Self { lsm, writer: Some((jobs, thread)), written }, certified))
    }

    /// Begins to store a checkpoint, given as the changes since the one before.
    pub(crate) fn store(&self, height: u64, anchor: &[u8], changes: (Batch, StateDigest)) {
        let (mut batch, digest) = changes;
        batch.append(notes(height, anchor, &digest));
        // A thread that has ended has left its error for `written`.
        let _ = self.writer.as_ref().map(|(jobs, _)| jobs.send((height, batch)));
    }

    /// The next durable content of the files, if there is a new one.
    pub(crate) fn written(&self) -> Result<Option<Certified>> {
        match self.written.try_recv() {
            Ok(written) => written.map(Some).context("store a checkpoint"),
            Err(mpsc::TryRecvError::Empty) => Ok(None),
            Err(mpsc::TryRecvError::Disconnected) => Err(anyhow!("thread checkpoints panicked")),
        }
    }

    /// Begins to ingest the pairs of a snapshot.
    pub(crate) fn ingest_writer(&self) -> IngestWriter {
        self.lsm.lock().ingest_writer()
    }

    /// Replaces the content, atomically and durably, with a later checkpoint.
    pub(crate) fn install(
        &self,
        height: u64,
        anchor: &[u8],
        digest: &StateDigest,
        files: IngestFiles,
    ) -> Result<Certified> {
        let all: Vec<_> = tables().map(TableRange::all).collect();
        let mut lsm = self.lsm.lock();
        lsm.replace(&all, files, notes(height, anchor, digest)).context("install a snapshot")?;
        Certified::read(&lsm)
    }
}

impl Drop for StateFiles {
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.writer.take() {
            drop(jobs);
            // The log replays a checkpoint that was not stored.
            let _ = thread.join();
        }
    }
}

fn notes(height: u64, anchor: &[u8], digest: &StateDigest) -> Batch {
    let mut batch = Batch::new();
    batch.put(LOCAL, ANCHOR_KEY, anchor);
    batch.put(LOCAL, DIGEST_KEY, digest.encode());
    batch.put(LOCAL, HEIGHT_KEY, height.to_be_bytes());
    batch
}

fn write(lsm: &Mutex<Lsm>, job: Job, done: &mpsc::Sender<Result<Certified>>) -> Result<()> {
    let (height, batch) = job;
    let mut locked = lsm.lock();
    // A snapshot may have overtaken it.
    if Certified::read(&locked)?.height < height {
        locked.commit(batch, Durability::Durable)?;
    }
    loop {
        let (certified, step) = (Certified::read(&locked)?, locked.next_compaction()?);
        // Without a receiver the member is stopping anyway.
        let _ = done.send(Ok(certified));
        let Some(step) = step else { return Ok(()) };
        parking_lot::MutexGuard::unlocked(&mut locked, step);
    }
}
