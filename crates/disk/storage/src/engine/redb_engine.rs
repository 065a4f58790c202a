//! The single writer: a memtable above the file.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quorate_engine::{
    Batch, Durability, Engine, Error, Flush, Rewrite, SizeBytes, Staged, Table, Version, View,
};

use super::{
    EngineConfig, INSTALLED_KEY, OWN_TABLE, StateDir,
    flusher::Flusher,
    own_table::origin,
    rewrite::FileRewrite,
    state_file::{Flushed, StateFile},
    view::EngineView,
};
use crate::{
    blocks::{Report, Start},
    snapshot::SnapshotHead,
};
use quorate_vfs::{Open, Vfs, VfsFile};

/// An [`Engine`] on disk. Dropping it makes relaxed commits durable if it can; views that outlive
/// it return errors for reads that need the file.
#[derive(Debug)]
pub struct RedbEngine {
    /// Commits since the last flush began.
    memtable: Batch,
    /// The size of the memtable's largest commit. It does not count towards the limit, or one large
    /// deletion would make all writes wait for the disk.
    largest_bytes: usize,
    /// The memtable that is being flushed.
    frozen: Option<Batch>,
    /// Everything but the memtable.
    below: Arc<dyn View>,
    flusher: Flusher,
    report: Arc<Report>,
    /// Shared with every view.
    views: Arc<()>,
    /// The size of all memtables held by the engine or any view.
    held_bytes: Arc<AtomicUsize>,
    /// Bytes of all keys and values in the file.
    live_bytes: u64,
    /// The number of non-empty commits since the engine was opened.
    changes: u64,
    /// An error occurred, which is fatal.
    failed: bool,
    /// Held while the file is open.
    dir: StateDir,
}

impl RedbEngine {
    /// Opens the engine in `dir`. Use [`StateDir::open`] instead if the engine must install
    /// snapshots.
    ///
    /// # Errors
    /// As [`StateDir::open`].
    pub fn open(vfs: Arc<dyn Vfs>, dir: &Path, config: EngineConfig) -> Result<Self, Error> {
        StateDir::open(vfs, dir, config).map(|(_, engine)| engine)
    }

    /// Creates the file at `path`, which must not exist. Its content is durable, but its directory
    /// entry is not.
    pub(super) fn create(dir: &StateDir, path: &Path) -> Result<Self, Error> {
        let location = path.display().to_string();
        let file = dir.vfs.open(path, Open::CreateNew).map_err(|source| Error::Io {
            location,
            what: "create".into(),
            source,
        })?;
        let salt = dir.vfs.random().map_err(|source| Error::Io {
            location: path.display().to_string(),
            what: "draw a salt".into(),
            source,
        })?;
        let mut engine = Self::start(file, path, Start::New(salt), dir)?;
        // redb's first commit has no quick-repair record yet; this one does.
        engine.commit(Batch::new(), Durability::Durable)?;
        Ok(engine)
    }

    /// Opens the file at `path`, which exists.
    pub(super) fn open_file(dir: &StateDir, path: &Path) -> Result<Self, Error> {
        let location = path.display().to_string();
        let file = dir.vfs.open(path, Open::Existing).map_err(|source| Error::Io {
            location,
            what: "open".into(),
            source,
        })?;
        Self::start(file, path, Start::Existing, dir)
    }

    /// The head of the last installed snapshot, if any. After a crash right after the installation,
    /// the log may not have recorded it yet.
    ///
    /// # Errors
    /// Errors of a read.
    pub fn installed_snapshot(&self) -> Result<Option<SnapshotHead>, Error> {
        self.dir.installed_snapshot(&*self.view()?)
    }

    /// Records, with the next durable commit, that the content came from a snapshot.
    pub(super) fn note_installed(&mut self, head: &SnapshotHead) {
        self.memtable.put(OWN_TABLE, INSTALLED_KEY, origin(head));
    }

    /// Writes pairs to a table given by name, durably, before anything else is committed.
    pub(super) fn load(&mut self, table: &str, pairs: &[(Bytes, Bytes)]) -> Result<(), Error> {
        if table == OWN_TABLE.0 {
            return Err(self.refuse("a snapshot may not hold the engine's own table"));
        }
        let writes = pairs.iter().map(|(key, value)| (&key[..], Some(&value[..]))).collect();
        self.take_flushed(|flusher| flusher.write_now(table, writes))
    }

    fn start(
        file: Box<dyn VfsFile>,
        path: &Path,
        start: Start,
        dir: &StateDir,
    ) -> Result<Self, Error> {
        let report = Arc::new(Report::new(path.display().to_string()));
        let file = StateFile::open(file, start, &report, dir.config.cache_bytes)?;
        Ok(Self {
            memtable: Batch::new(),
            largest_bytes: 0,
            frozen: None,
            below: file.view()?,
            live_bytes: file.live_bytes,
            flusher: Flusher::new(file, report.location().to_owned()),
            report,
            views: Arc::new(()),
            held_bytes: Arc::default(),
            changes: 0,
            failed: false,
            dir: dir.clone(),
        })
    }

    /// Makes everything durable, on this thread.
    fn flush_now(&mut self) -> Result<(), Error> {
        drop(self.begin_flush()?);
        self.take_flushed(Flusher::finish)
    }

    /// Waits for the disk while the memtable is full. If a flush is running, its end suffices,
    /// provided that the next one starts in time.
    fn make_room(&mut self) -> Result<(), Error> {
        let held_bytes = self.memtable.held_bytes().saturating_sub(self.largest_bytes);
        if held_bytes / 2 < self.dir.config.memtable_bytes {
            return self.check_alive();
        }
        if self.frozen.is_some() { self.take_flushed(Flusher::finish) } else { self.flush_now() }
    }

    /// Adopts the result of a finished flush, if there is one.
    fn take_flushed(
        &mut self,
        outcome: impl FnOnce(&Flusher) -> Result<Option<Flushed>, Error>,
    ) -> Result<(), Error> {
        self.check_alive()?;
        let outcome = outcome(&self.flusher);
        self.failed = outcome.is_err();
        if let Some(Flushed { view, live_bytes }) = outcome? {
            (self.below, self.live_bytes, self.frozen) = (view, live_bytes, None);
        }
        Ok(())
    }

    fn check_alive(&self) -> Result<(), Error> {
        if !self.failed {
            return Ok(());
        }
        let earlier = self.report.first().map(|fault| fault.to_error());
        Err(earlier.unwrap_or_else(|| self.refuse("an earlier commit failed")))
    }

    fn refuse(&self, what: &str) -> Error {
        Error::Backend { location: self.report.location().to_owned(), what: what.into() }
    }
}

impl Engine for RedbEngine {
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error> {
        self.make_room()?;
        if batch.tables().any(|table| table == OWN_TABLE) {
            self.failed = true;
            return Err(self.refuse("the engine's own table was written to"));
        }
        self.changes += u64::from(!batch.is_empty());
        self.largest_bytes = self.largest_bytes.max(batch.held_bytes());
        self.memtable.append(batch);
        self.memtable.count_in(&self.held_bytes);
        match durability {
            Durability::Relaxed => Ok(()),
            Durability::Durable => self.flush_now(),
        }
    }

    fn commit_snapshot(&mut self, batch: Batch, origin: Bytes) -> Result<(), Error> {
        self.commit(batch, Durability::Relaxed)?;
        self.memtable.put(OWN_TABLE, INSTALLED_KEY, origin);
        self.flush_now()
    }

    fn wants_flush(&self) -> bool {
        self.memtable.held_bytes() >= self.dir.config.memtable_bytes
    }

    fn begin_flush(&mut self) -> Result<Flush, Error> {
        self.take_flushed(Flusher::finish)?;
        let frozen = std::mem::take(&mut self.memtable);
        self.largest_bytes = 0;
        self.below = Arc::new(Staged::with(Arc::clone(&self.below), frozen.clone()));
        self.frozen = Some(frozen.clone());
        Ok(self.flusher.begin(frozen))
    }

    fn end_flush(&mut self) -> Result<bool, Error> {
        self.take_flushed(Flusher::poll)?;
        Ok(self.frozen.is_none())
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        Ok(Arc::new(EngineView {
            staged: Staged::with(Arc::clone(&self.below), self.memtable.clone()),
            version: Version::new(&self.views, self.changes),
            _held: Arc::clone(&self.views),
        }))
    }

    fn rewrite(&self, tables: &[Table]) -> Result<Box<dyn Rewrite>, Error> {
        Ok(Box::new(FileRewrite::begin(&self.dir, self, tables)?))
    }

    fn views_held(&self) -> usize {
        Arc::strong_count(&self.views).saturating_sub(1)
    }

    /// `total` is the size of the file; `in_use` the bytes of all keys and values, without redb's
    /// overhead.
    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        let memtables = || self.frozen.iter().chain([&self.memtable]);
        let own_bytes = memtables().map(Batch::held_bytes).sum();
        Ok(SizeBytes {
            total: self.report.file_bytes(),
            in_use: self.live_bytes + memtables().map(Batch::put_bytes).sum::<usize>() as u64,
            pinned: self.held_bytes.load(Relaxed).saturating_sub(own_bytes) as u64,
        })
    }
}

impl Drop for RedbEngine {
    fn drop(&mut self) {
        if self.frozen.is_some() || !self.memtable.is_empty() {
            // There is no caller to report to. A failure loses only what a crash would have lost.
            let _ = self.flush_now();
        }
    }
}
