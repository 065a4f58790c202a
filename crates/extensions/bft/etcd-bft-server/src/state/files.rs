//! The state's files: a log-structured engine that holds exactly one certified checkpoint.
//!
//! One thread writes checkpoints and another compacts, so that voting waits for neither, and
//! checkpoints do not wait for a long or paced compaction. Each checkpoint is one atomic commit
//! with its certificate.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Weak, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_bft as bft;
use quorate_engine::{Batch, Durability, Engine, Table, View};
use quorate_etcd_kv::VERSIONED_TABLES;
use quorate_lsm::{IngestFiles, IngestWriter, Lsm, LsmConfig, LsmResources, TableRange};
use quorate_vfs::Vfs;

use super::{StateDigest, tables};
use crate::settings::{self, OwnSettings};

/// The table of this member's local data, which no snapshot contains.
const LOCAL: Table = Table("bft_local");
const ORIGIN_KEY: &[u8] = b"origin";
const ANCHOR_KEY: &[u8] = b"anchor";
const DIGEST_KEY: &[u8] = b"digest";
const HEIGHT_KEY: &[u8] = b"height";
/// Present from the start of a restore until its end.
const RESTORING_KEY: &[u8] = b"restoring";
const REVOCATIONS_KEY: &[u8] = b"revocations";
/// A setting's name follows it.
const SETTING_PREFIX: &str = "setting/";
/// The pause of the compaction thread. Its jobs also remove the files that views have released.
const COMPACTION_PAUSE: Duration = Duration::from_millis(500);

/// A checkpoint's height, and the commit that stores it.
type Job = (u64, Batch);
/// Takes each new content of the files. It is sent under the engine's lock, so the order holds.
type Done = mpsc::Sender<Result<Certified>>;

/// The checkpoint in the files.
#[derive(Clone, Debug)]
pub(crate) struct Certified {
    pub(crate) height: u64,
    /// Its certificate; `None` for the first state, which is empty or restored.
    pub(crate) anchor: Option<Bytes>,
    pub(crate) digest: StateDigest,
    pub(crate) view: Arc<dyn View>,
    pub(crate) file_bytes: u64,
}

impl Certified {
    fn read(lsm: &Lsm) -> Result<Self> {
        let view = lsm.view()?;
        let mut height = 0;
        let mut digest = StateDigest::default();
        let anchor = view.get(LOCAL, ANCHOR_KEY)?;
        if anchor.is_some() {
            let stored = view.get(LOCAL, HEIGHT_KEY)?.and_then(|it| (*it).try_into().ok());
            height = u64::from_be_bytes(stored.context("the checkpoint has no height")?);
        }
        let stored = view.get(LOCAL, DIGEST_KEY)?;
        if anchor.is_some() || stored.is_some() {
            let stored = stored.and_then(|it| StateDigest::decode(&it));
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

    /// The hash of the backup that was restored here, for a member that has no origin yet.
    ///
    /// # Errors
    /// The restore did not finish, or the files are damaged.
    pub fn restored(&self) -> Result<Option<bft::Hash>> {
        let view = self.lsm.view()?;
        ensure!(
            view.get(LOCAL, RESTORING_KEY)?.is_none(),
            "the restore into {} did not finish: run it again",
            self.path.display()
        );
        let digest = self.certified()?.digest;
        Ok(view.get(LOCAL, DIGEST_KEY)?.map(|_| digest.state().hash))
    }

    /// Makes the pairs that `fill` writes the first state. Until that is done, no member starts
    /// here, and the call can be made again.
    pub(super) fn restore_with(
        &mut self,
        fill: impl FnOnce(&mut IngestWriter) -> Result<StateDigest>,
    ) -> Result<()> {
        ensure!(
            self.stored_origin()?.is_none() && self.lsm.view()?.get(LOCAL, DIGEST_KEY)?.is_none(),
            "{} is not empty: it holds a member",
            self.path.display()
        );
        let mut begun = Batch::new();
        let mut done = Batch::new();
        begun.put(LOCAL, RESTORING_KEY, "");
        self.lsm.commit(begun, Durability::Durable)?;
        let mut writer = self.lsm.ingest_writer();
        done.put(LOCAL, DIGEST_KEY, fill(&mut writer)?.encode());
        done.delete(LOCAL, RESTORING_KEY);
        let all: Vec<_> = tables().map(TableRange::all).collect();
        self.lsm.replace(&all, writer.finish()?, done).context("store the restored state")?;
        Ok(())
    }

    pub(crate) fn certified(&self) -> Result<Certified> {
        Certified::read(&self.lsm).context("read the state")
    }

    pub(crate) fn stored_revocations(&self) -> Result<Bytes> {
        Ok(self.lsm.view()?.get(LOCAL, REVOCATIONS_KEY)?.unwrap_or_default())
    }

    pub(crate) fn stored_settings(&self) -> Result<OwnSettings> {
        let view = self.lsm.view()?;
        let mut loaded = OwnSettings::default();
        for name in settings::NAMES {
            let stored = view.get(LOCAL, format!("{SETTING_PREFIX}{name}").as_bytes());
            if let Some(record) = stored.context("read this member's settings")? {
                loaded.load(name, &record);
            }
        }
        Ok(loaded)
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

/// The files of a running member. The order of the fields is that of a stop: the last checkpoints
/// are written, and then closing the engine ends a running compaction.
#[derive(Debug)]
pub(crate) struct StateFiles {
    jobs: mpsc::SyncSender<Job>,
    _writer: Joined,
    lsm: Arc<Mutex<Lsm>>,
    _compactor: Joined,
    written: mpsc::Receiver<Result<Certified>>,
}

/// A thread that is joined when this is dropped.
#[derive(Debug)]
struct Joined(Option<JoinHandle<()>>);

impl Joined {
    /// Starts `work`, and passes its error or its panic to `done`.
    fn spawn(
        name: &'static str,
        done: Done,
        work: impl FnOnce(&Done) -> Result<()> + Send + 'static,
    ) -> Result<Self> {
        let run = move || {
            let outcome = catch_unwind(AssertUnwindSafe(|| work(&done)));
            if let Err(error) = outcome.unwrap_or_else(|_| Err(anyhow!("thread {name} panicked"))) {
                // Without a receiver the member is stopping anyway.
                let _ = done.send(Err(error));
            }
        };
        Ok(Self(Some(thread::Builder::new().name(name.into()).spawn(run)?)))
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        // The log replays a checkpoint that was not stored.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

impl StateFiles {
    /// Starts the threads, and returns the checkpoint that is there.
    pub(crate) fn start(directory: BftDirectory) -> Result<(Self, Certified)> {
        let certified = directory.certified()?;
        let lsm = Arc::new(Mutex::new(directory.lsm));
        let (done, written) = mpsc::channel();
        // A disk that is two checkpoints behind blocks the member.
        let (jobs, waiting) = mpsc::sync_channel(1);
        let (wake, woken) = mpsc::sync_channel(1);
        let own = Arc::clone(&lsm);
        let weak = Arc::downgrade(&lsm);
        let state_dir = directory.path.join("state");
        let free_bytes = move || directory.vfs.free_bytes(&state_dir).unwrap_or(u64::MAX);
        let compacts = move |done: &Done| {
            while woken.recv_timeout(COMPACTION_PAUSE) != Err(mpsc::RecvTimeoutError::Disconnected)
            {
                compact(&weak, &free_bytes, done)?;
            }
            Ok(())
        };
        let writes = move |done: &Done| {
            for job in waiting {
                write(&own, job, done)?;
                // A wake-up that is pending covers this checkpoint too.
                let _ = wake.try_send(());
            }
            Ok(())
        };
        let compactor = Joined::spawn("compaction", done.clone(), compacts)?;
        let writer = Joined::spawn("checkpoints", done, writes)?;
        Ok((Self { jobs, _writer: writer, lsm, _compactor: compactor, written }, certified))
    }

    /// Begins to store a checkpoint, given as the changes since the one before.
    pub(crate) fn store(&self, height: u64, anchor: &[u8], changes: (Batch, StateDigest)) {
        let (mut batch, digest) = changes;
        batch.append(notes(height, anchor, &digest));
        // A thread that has ended has left its error for `written`.
        let _ = self.jobs.send((height, batch));
    }

    /// The next durable content of the files, if there is a new one.
    pub(crate) fn written(&self) -> Result<Option<Certified>> {
        self.written.try_recv().ok().transpose().context("store a checkpoint")
    }

    /// Replaces the stored revocations, durably.
    pub(crate) fn store_revocations(&self, encoded: Vec<u8>) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(LOCAL, REVOCATIONS_KEY, encoded);
        self.lsm.lock().commit(batch, Durability::Durable).context("store a revocation")
    }

    /// Replaces the record of one of this member's settings, durably.
    pub(crate) fn store_setting(&self, name: &str, record: Vec<u8>) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(LOCAL, format!("{SETTING_PREFIX}{name}").into_bytes(), record);
        self.lsm.lock().commit(batch, Durability::Durable).context("store a setting")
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

fn notes(height: u64, anchor: &[u8], digest: &StateDigest) -> Batch {
    let mut batch = Batch::new();
    batch.put(LOCAL, ANCHOR_KEY, anchor);
    batch.put(LOCAL, DIGEST_KEY, digest.encode());
    batch.put(LOCAL, HEIGHT_KEY, height.to_be_bytes());
    batch
}

fn write(lsm: &Mutex<Lsm>, job: Job, done: &Done) -> Result<()> {
    let (height, batch) = job;
    let mut locked = lsm.lock();
    // A snapshot may have overtaken it.
    if Certified::read(&locked)?.height < height {
        locked.commit(batch, Durability::Durable)?;
    }
    // Without a receiver the member is stopping anyway.
    let _ = done.send(Ok(Certified::read(&locked)?));
    Ok(())
}

/// Compacts until nothing is due, the engine is gone, or views hold too many replaced files.
fn compact(lsm: &Weak<Mutex<Lsm>>, free_bytes: impl Fn() -> u64, done: &Done) -> Result<()> {
    let mut has_compacted = false;
    while let Some(lsm) = lsm.upgrade() {
        let mut locked = lsm.lock();
        let step = locked.next_compaction()?;
        if has_compacted {
            let _ = done.send(Ok(Certified::read(&locked)?));
        }
        let retained_bytes = locked.compaction().map_or(0, |status| status.retained_bytes);
        let Some(step) = step else { break };
        // A signed request's result holds its view for seconds. Meanwhile steps only take space.
        if retained_bytes > free_bytes() {
            return Ok(locked.remove_released_files()?);
        }
        drop(locked);
        drop(lsm);
        step();
        has_compacted = true;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_vfs::MemoryVfs;

    use super::*;

    #[test]
    fn skipped_compaction_still_removes_released_files() {
        let vfs = Arc::new(MemoryVfs::new());
        let directory = BftDirectory::open(Arc::clone(&vfs) as _, "/member".as_ref()).unwrap();
        let lsm = Arc::new(Mutex::new(directory.lsm));
        let (done, _reports) = mpsc::channel();
        let run = |free_bytes| compact(&Arc::downgrade(&lsm), || free_bytes, &done).unwrap();
        // The view holds the files that the next compaction replaces.
        let replace_files = || {
            let mut batch = Batch::new();
            batch.put(LOCAL, "key", "value");
            let mut locked = lsm.lock();
            locked.commit(batch, Durability::Durable).unwrap();
            locked.begin_full_compaction();
            let view = locked.view().unwrap();
            drop(locked);
            let (done, _reports) = mpsc::channel();
            compact(&Arc::downgrade(&lsm), || u64::MAX, &done).unwrap();
            view
        };
        let files = || vfs.list(&directory.path.join("state")).unwrap().len();
        drop(replace_files());
        let released = replace_files();
        let _held = replace_files();
        let before = files();
        drop(released);
        assert!(lsm.lock().compaction().unwrap().retained_bytes > 0);
        run(0);
        assert!(files() < before);
    }
}
