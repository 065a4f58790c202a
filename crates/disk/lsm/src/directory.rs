//! The engine's directory: file names and numbers, open files, and removal of unused files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use quorate_engine::{Error, IMPORTED_SUFFIX};
use quorate_vfs::{Open, Vfs, VfsFile, disk_wait};

use crate::{
    LsmConfig,
    cache::BlockCache,
    memtable::{self, Memtable},
    monitor::Counters,
    open_files::OpenFiles,
    table::Format,
    table::batch_read::PrefetchGauge,
};

pub(crate) const TABLE_SUFFIX: &str = ".table";

/// The state shared by the engine, its jobs, its views and its ingest writers.
pub(crate) struct Directory {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) path: PathBuf,
    /// The end of the names of table files.
    suffix: &'static str,
    pub(crate) config: LsmConfig,
    pub(crate) cache: BlockCache,
    /// The memtables that may still be in memory.
    memtables: Mutex<Vec<Weak<memtable::Shared>>>,
    /// Whether any read has found damage. Spares healthy stores the search for it.
    pub(crate) has_damage: AtomicBool,
    /// Whether compaction is so far behind that its rate is not limited.
    pub(crate) is_behind: AtomicBool,
    pub(crate) counters: Counters,
    /// For versioned tables and for the others: the system may cache an index and not its values.
    pub(crate) prefetching: [PrefetchGauge; 2],
    /// The format of new files.
    format: Mutex<Format>,
    next_number: AtomicU64,
    open_files: OpenFiles,
    /// Files that nothing refers to. Jobs remove them, so that readers never wait for an unlink.
    unused: Mutex<BTreeSet<u64>>,
    /// The sizes of the files that have left the manifest and that views still hold.
    retained: Mutex<BTreeMap<u64, u64>>,
    /// Their sum.
    pub(crate) retained_bytes: AtomicU64,
    /// The files that have left the manifest and are not removed yet, each with whether that was
    /// before the end of the last full compaction.
    replaced: Mutex<BTreeMap<u64, bool>>,
    /// Set when the engine is dropped: another one may own the names from then on.
    is_closed: RwLock<bool>,
}

/// Locks a mutex whose content is valid after every statement.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn io_error(path: &Path, what: &str, source: io::Error) -> Error {
    quorate_vfs::file_error(path, what, source)
}

/// The number of the file called `name`, if it is a numbered one with this suffix.
pub(crate) fn file_number(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    let number: u64 = digits.parse().ok()?;
    (number < 1 << 55 && format!("{number:08}") == digits).then_some(number)
}

impl Directory {
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        path: &Path,
        config: LsmConfig,
    ) -> Result<Arc<Self>, Error> {
        let directory = Self::with_suffix(vfs, path, config, TABLE_SUFFIX);
        directory.config.check().map_err(|rule| directory.refuse(rule))?;
        Ok(Arc::new(directory))
    }

    /// The imported files in `path`, which have another engine's numbers. They are read only to be
    /// verified, one at a time.
    pub(crate) fn staging(vfs: Arc<dyn Vfs>, path: &Path) -> Arc<Self> {
        Arc::new(Self::with_suffix(vfs, path, LsmConfig::tiny(), IMPORTED_SUFFIX))
    }

    fn with_suffix(
        vfs: Arc<dyn Vfs>,
        path: &Path,
        config: LsmConfig,
        suffix: &'static str,
    ) -> Self {
        Self {
            vfs,
            path: path.to_owned(),
            suffix,
            cache: BlockCache::of(&config),
            memtables: Mutex::default(),
            open_files: OpenFiles::new(config.open_files_max),
            config,
            retained: Mutex::default(),
            retained_bytes: AtomicU64::new(0),
            replaced: Mutex::default(),
            has_damage: AtomicBool::new(false),
            is_behind: AtomicBool::new(false),
            counters: Counters::default(),
            prefetching: Default::default(),
            format: Mutex::new(Format::V1),
            next_number: AtomicU64::new(1),
            unused: Mutex::default(),
            is_closed: RwLock::new(false),
        }
    }

    /// An empty memtable for about `bytes`, whose memory is counted for as long as it lives.
    pub(crate) fn new_memtable(&self, bytes: usize) -> Memtable {
        let memtable = Memtable::new(bytes);
        let mut memtables = lock(&self.memtables);
        memtables.retain(|it| it.strong_count() > 0);
        memtables.push(memtable.watch());
        memtable
    }

    pub(crate) fn memtable_bytes(&self) -> usize {
        let memtables = lock(&self.memtables);
        memtables.iter().filter_map(Weak::upgrade).map(|it| it.held_bytes.load(Relaxed)).sum()
    }

    pub(crate) fn refuse(&self, what: impl Into<String>) -> Error {
        Error::Backend { location: self.path.display().to_string(), what: what.into() }
    }

    pub(crate) fn format(&self) -> Format {
        *lock(&self.format)
    }

    pub(crate) fn raise_format(&self, least: Format) {
        let mut format = lock(&self.format);
        *format = least.max(*format);
    }

    pub(crate) fn table_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:08}{}", self.suffix))
    }

    /// A number for a file or a run, above all earlier ones.
    pub(crate) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Relaxed)
    }

    pub(crate) fn note_number(&self, used: u64) {
        self.next_number.fetch_max(used + 1, Relaxed);
    }

    pub(crate) fn list(&self) -> Result<Vec<String>, Error> {
        self.vfs.list(&self.path).map_err(|source| io_error(&self.path, "list", source))
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.vfs.sync_dir(&self.path).map_err(|source| io_error(&self.path, "sync", source))
    }

    /// Runs `change` unless the engine is closed, and keeps it from closing meanwhile.
    pub(crate) fn while_open<T>(
        &self,
        change: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let is_closed = self.is_closed.read().unwrap_or_else(PoisonError::into_inner);
        if *is_closed { Err(self.refuse("the engine is closed")) } else { change() }
    }

    pub(crate) fn close(&self) {
        *self.is_closed.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    pub(crate) fn create_table(&self) -> Result<(u64, Box<dyn VfsFile>), Error> {
        self.while_open(|| {
            let number = self.next_number();
            let path = self.table_path(number);
            let file = self.vfs.open(&path, Open::CreateNew);
            Ok((number, file.map_err(|source| io_error(&path, "create", source))?))
        })
    }

    pub(crate) fn open_table(&self, number: u64) -> io::Result<Arc<dyn VfsFile>> {
        self.open_files.get(number, || {
            disk_wait::before_wait()?;
            self.counters.file_opens.fetch_add(1, Relaxed);
            self.vfs.open(&self.table_path(number), Open::Read)
        })
    }

    pub(crate) fn open_files(&self) -> usize {
        self.open_files.len()
    }

    pub(crate) fn mark_unused(&self, number: u64) {
        lock(&self.unused).insert(number);
        let size_bytes = lock(&self.retained).remove(&number).unwrap_or(0);
        self.retained_bytes.fetch_sub(size_bytes, Relaxed);
    }

    /// Counts a file that has left the manifest, until it is unused.
    pub(crate) fn retain(&self, number: u64, size_bytes: u64) {
        lock(&self.replaced).entry(number).or_default();
        if lock(&self.retained).insert(number, size_bytes).is_none() {
            self.retained_bytes.fetch_add(size_bytes, Relaxed);
        }
    }

    /// Makes [`Self::awaits_removals`] hold until the replaced files are gone, and also `others`.
    pub(crate) fn await_removals(&self, others: impl Iterator<Item = u64>) {
        let mut replaced = lock(&self.replaced);
        replaced.values_mut().for_each(|is_awaited| *is_awaited = true);
        replaced.extend(others.map(|number| (number, true)));
    }

    pub(crate) fn awaits_removals(&self) -> bool {
        lock(&self.replaced).values().any(|is_awaited| *is_awaited)
    }

    pub(crate) fn has_unused(&self) -> bool {
        !lock(&self.unused).is_empty()
    }

    /// Removes the unused files. The next opening removes those that a crash brings back.
    pub(crate) fn remove_unused(&self) -> Result<(), Error> {
        let unused = std::mem::take(&mut *lock(&self.unused));
        if !unused.is_empty() {
            self.cache.forget(&unused);
            self.open_files.close(&unused);
        }
        for number in unused {
            self.remove(&self.table_path(number))?;
            lock(&self.replaced).remove(&number);
        }
        Ok(())
    }

    /// Removes the file at `path` if it is there.
    pub(crate) fn remove(&self, path: &Path) -> Result<(), Error> {
        self.while_open(|| match self.vfs.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|source| io_error(path, "remove", source)),
        })
    }
}
