//! The single writer: commits, the jobs that it hands out, and replacement of key ranges.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    sync::{
        Arc, Weak,
        atomic::Ordering::{Acquire, Relaxed},
    },
};

use quorate_engine::{
    Batch, CompactionStatus, Durability, Engine, Error, Flush, SizeBytes, Table, View, Write,
};
use quorate_vfs::{Vfs, VfsLock};

use crate::{
    IngestFiles, IngestWriter, LevelStats, LsmConfig, LsmReader, RangeSize, TableRange,
    compaction::{
        due::{FULL, share},
        full::FullCompaction,
        jobs::Job,
    },
    directory::{Directory, TABLE_SUFFIX, file_number, io_error, lock},
    estimate,
    flush::{Layer, Ranges},
    keys::{Span, union},
    manifest::{self, BASE_SUFFIX, Manifest},
    memtable::{self, Memtable},
    store::{FileSet, Store},
    table::{Format, PAIR_BYTES_MAX, file::Fault},
    transfer,
    tree::{self, Trees},
    view::{Content, LsmView},
};

const LOCK_NAME: &str = "lock";
/// Unflushed replacements from which the pressure rises, since reads look at each. It is full at
/// four times as many.
const REPLACEMENTS: usize = 32;

/// A log-structured [`Engine`].
///
/// Dropping it waits for running jobs and writes nothing: like a crash, it loses the commits that
/// were not flushed. Jobs that run later do nothing.
pub struct Lsm {
    content: Content,
    store: Arc<Store>,
    /// The number of the oldest layers that the store has for its flush.
    frozen: usize,
    /// Flushed memtables that views may still hold.
    retired: Vec<Weak<memtable::Shared>>,
    /// Shared with every view.
    views: Arc<()>,
    /// The number of changes to the content since the engine was opened.
    changes: u64,
    /// [`LsmConfig::memtable_bytes`], unless the memory was resized.
    memtable_bytes: usize,
    parts: Parts,
    _lock: Box<dyn VfsLock>,
}

/// Which commits are [parts](Engine::begin_part).
#[derive(Default)]
struct Parts {
    next: bool,
    last: bool,
    /// The last one that was handed to a flush.
    last_frozen: bool,
}

impl Lsm {
    /// Opens the engine in `dir`, or creates it, and removes the files that a crash left behind.
    /// Reads only the manifest. A missing table file counts as [damage](Self::damaged).
    ///
    /// # Errors
    /// The directory is in use, the manifest is damaged or of a later format, there are table files
    /// and no manifest, or `config` is invalid.
    pub fn open(vfs: Arc<dyn Vfs>, dir: &Path, config: LsmConfig) -> Result<Self, Error> {
        let directory = Directory::new(vfs, dir, config)?;
        directory.vfs.create_dir_all(dir).map_err(|source| io_error(dir, "create", source))?;
        let lock = directory.vfs.lock(&dir.join(LOCK_NAME));
        let lock = lock.map_err(|source| io_error(dir, "lock", source))?;
        Self::start(&directory, lock)
    }

    /// As [`Self::open`], in a directory that the caller has made and holds by `lock`. `versioned`
    /// takes the place of [`LsmConfig::versioned`].
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_locked(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        lock: Box<dyn VfsLock>,
        config: LsmConfig,
        versioned: &'static [Table],
    ) -> Result<Self, Error> {
        Self::start(&Directory::new(vfs, dir, LsmConfig { versioned, ..config })?, lock)
    }

    fn start(directory: &Arc<Directory>, lock: Box<dyn VfsLock>) -> Result<Self, Error> {
        let (manifest, trees) = recover(directory)?;
        let files = FileSet::new(directory, trees);
        let store = Arc::new(Store::new(Arc::clone(&files), manifest));
        directory.config.monitor.attach(&store);
        Ok(Self {
            store,
            content: Content::new(directory.new_memtable(directory.config.memtable_bytes), files),
            frozen: 0,
            retired: Vec::new(),
            views: Arc::new(()),
            changes: 0,
            memtable_bytes: directory.config.memtable_bytes,
            parts: Parts::default(),
            _lock: lock,
        })
    }

    /// Opens `dir` for reading only.
    ///
    /// # Errors
    /// The manifest is missing, damaged or of a later format, or `config` is invalid.
    pub fn inspect(vfs: Arc<dyn Vfs>, dir: &Path, config: LsmConfig) -> Result<LsmReader, Error> {
        LsmReader::open(vfs, dir, config)
    }

    /// Collects finished background work, and returns the next bounded step of compaction, to be
    /// run on any thread; `None` if none is due, or [`LsmConfig::compactions_max`] are under way.
    /// Call it again whenever a job has returned, after [`Self::replace`], and now and then: these
    /// jobs also remove the files that the last view has released.
    ///
    /// # Errors
    /// A job has failed, which is final. Damage that a job meets is not an error here.
    pub fn next_compaction(&mut self) -> Result<Option<Flush>, Error> {
        let jobs = self.store.jobs.load(Acquire);
        self.refresh()?;
        let job = Job::next(&self.store, &self.content.files, jobs);
        Ok(job.map(|job| Box::new(|| job.run()) as Flush))
    }

    /// Removes the files that the last view has released, for a caller that runs no job now.
    ///
    /// # Errors
    /// The disk failed, which is final.
    pub fn remove_released_files(&self) -> Result<(), Error> {
        self.store.or_fail(self.store.directory.remove_unused())
    }

    /// Writes format 2 from now on, with compressed blocks. After the next flush the directory
    /// keeps that format, and releases that know only format 1 refuse it.
    pub fn upgrade_format(&self) {
        self.store.directory.raise_format(Format::V2);
    }

    /// Whether it writes format 2.
    pub fn is_format_upgraded(&self) -> bool {
        self.store.directory.format() == Format::V2
    }

    /// Resizes the memtable. The shape of the levels stays.
    pub fn resize_memtable(&mut self, memtable_bytes: usize) {
        self.memtable_bytes = memtable_bytes.max(1);
    }

    /// A writer of files for [`Self::replace`], independent of the engine's borrow.
    pub fn ingest_writer(&self) -> IngestWriter {
        IngestWriter::new(&self.store.directory)
    }

    /// One atomic, durable step, which also makes all earlier commits durable: clears the ranges,
    /// adds the files, then applies the batch. Older views are unchanged. It flushes the memtable,
    /// but does not wait for a running compaction unless the [pressure](Self::pressure) is full.
    ///
    /// # Errors
    /// Files with keys outside the ranges, or of another engine, are refused and change nothing.
    /// Other errors are final, as for [`Engine::commit`].
    pub fn replace(
        &mut self,
        clear: &[TableRange],
        files: IngestFiles,
        batch: Batch,
    ) -> Result<(), Error> {
        self.finish_flush()?;
        self.wait_for_compaction()?;
        self.replace_nowait(clear, files, batch)?;
        self.freeze()?;
        self.finish_flush()
    }

    /// One atomic, durable step: replaces the whole content by the files of a finished
    /// [`TableImport`](crate::TableImport) into this directory, and then puts one pair. Older views
    /// are unchanged. It renames each file and reads none, and waits for no compaction.
    ///
    /// # Errors
    /// Any is final, as for [`Engine::commit`].
    pub fn adopt(
        &mut self,
        listing: &[u8],
        table: Table,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        self.finish_flush()?;
        self.store.or_fail(transfer::adopt(&self.store, listing, table, key, value))?;
        self.retired.push(self.content.memtable.watch());
        let empty = self.store.directory.new_memtable(self.memtable_bytes);
        self.content = Content::new(empty, self.store.newest()?.0);
        self.parts = Parts::default();
        self.changes += 1;
        Ok(())
    }

    /// A relaxed commit that never waits for a flush or a compaction. The caller bounds memory, by
    /// holding back its writes as the [pressure](Self::pressure) rises.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    pub fn commit_nowait(&mut self, mut batch: Batch) -> Result<(), Error> {
        self.refresh()?;
        self.check_batch(&batch)?;
        self.apply(&mut batch);
        Ok(())
    }

    /// As [`Self::replace`], but like [`Self::commit_nowait`]: visible at once, and durable with
    /// the next flush, which the engine then wants.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub fn replace_nowait(
        &mut self,
        clear: &[TableRange],
        files: IngestFiles,
        mut batch: Batch,
    ) -> Result<(), Error> {
        let of_table = |table| clear.iter().filter(move |range| range.table == table);
        let tables: BTreeSet<_> = clear.iter().map(|range| range.table).collect();
        let spans = |table| (table, union(of_table(table).map(Span::of)));
        let clear: Ranges = tables.into_iter().map(spans).collect();
        let ingested = files.within(&self.store.directory, &clear)?;
        self.refresh()?;
        self.check_batch(&batch)?;
        files.release();
        let memtable = self.content.memtable.take_writes();
        self.push(Layer::new(memtable, clear, ingested));
        self.apply(&mut batch);
        self.changes += 1;
        Ok(())
    }

    /// Estimates the data stored in `range`, memtables included. Reads two blocks of each run at
    /// most.
    ///
    /// # Errors
    /// The same as for a read.
    pub fn estimate(&self, range: &TableRange) -> Result<RangeSize, Error> {
        estimate::size(&self.content, range)
    }

    /// A stored key strictly inside `range`, near the middle by bytes, with a stored key below it;
    /// `None` if there is none. Deleted keys count as stored until compaction drops them.
    ///
    /// # Errors
    /// The same as for a read.
    pub fn split_key(&self, range: &TableRange) -> Result<Option<Vec<u8>>, Error> {
        estimate::split_key(&self.content, range)
    }

    /// 0 while flushes and compaction keep up, rising to 1000, where a commit does their work
    /// itself. Callers slow writers by it. Finished jobs count from the next call that takes
    /// `&mut self`.
    pub fn pressure(&self) -> u16 {
        self.memory_pressure().max(self.content.files.pressure)
    }

    /// The key ranges in which a read or a compaction has found damage. Reads that need a damaged
    /// block fail, everything else continues, and [`Self::replace`] over a range repairs it.
    pub fn damaged(&self) -> Vec<TableRange> {
        self.content.damaged()
    }

    /// The tables that have any entry, by name.
    pub fn tables(&self) -> Vec<Table> {
        let in_memory = self.content.memtables().flat_map(Memtable::tables);
        let ingested = self.content.layers.iter().flat_map(|layer| layer.ingested.keys().copied());
        let all = in_memory.chain(ingested).chain(self.content.files.tables());
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The levels that have files.
    pub fn levels(&self) -> Vec<LevelStats> {
        self.content.files.levels()
    }

    /// Bytes written to files since the opening.
    pub fn written_bytes(&self) -> u64 {
        self.store.directory.counters.written_bytes.load(Relaxed)
    }

    /// Memory that the block cache holds.
    pub fn cached_bytes(&self) -> usize {
        self.store.directory.cache.held_bytes()
    }

    /// Table files that are open for reading.
    pub fn open_files(&self) -> usize {
        self.store.directory.open_files()
    }

    fn memory_pressure(&self) -> u16 {
        let held_bytes = self.content.memtable.held_bytes();
        let limit = self.memtable_bytes;
        if held_bytes <= limit && self.replacements() <= REPLACEMENTS {
            return 0;
        }
        share(held_bytes.saturating_sub(limit), limit)
            .max(share(self.replacements().saturating_sub(REPLACEMENTS), 3 * REPLACEMENTS))
    }

    /// The replacements since the last flush began.
    fn replacements(&self) -> usize {
        self.content.layers.len() - self.frozen
    }

    fn apply(&mut self, batch: &mut Batch) {
        self.changes += u64::from(!batch.is_empty());
        self.parts.last = std::mem::take(&mut self.parts.next);
        self.content.memtable.apply(batch, self.store.directory.config.versioned);
    }

    fn push(&mut self, layer: Layer) {
        debug_assert!(
            layer.ingested.values().all(|run| crate::segment::is_sorted(run)),
            "ingested files overlap"
        );
        let older = self.content.layers.iter().cloned();
        self.content.layers = [Arc::new(layer)].into_iter().chain(older).collect();
    }

    /// Picks up the results that jobs have published.
    fn refresh(&mut self) -> Result<(), Error> {
        let (files, is_flushing) = self.store.newest()?;
        self.content.files = files;
        if let (newer, [flushed, ..]) = self.content.layers.split_at(self.replacements())
            && !is_flushing
        {
            self.retired.retain(|earlier| earlier.strong_count() > 0);
            self.retired.push(flushed.memtable.watch());
            (self.content.layers, self.frozen) = (newer.into(), 0);
        }
        Ok(())
    }

    fn finish_flush(&mut self) -> Result<(), Error> {
        self.store.flush()?;
        self.refresh()
    }

    /// Hands the memtable to the store, after the one before is flushed.
    fn freeze(&mut self) -> Result<(), Error> {
        self.finish_flush()?;
        if !self.content.memtable.is_empty() || self.replacements() > 0 || self.parts.last_frozen {
            debug_assert_eq!(self.frozen, 0, "two flushes are under way");
            let empty = self.store.directory.new_memtable(self.memtable_bytes);
            let memtable = std::mem::replace(&mut self.content.memtable, empty);
            self.push(Layer::new(memtable, Ranges::new(), BTreeMap::new()));
            self.frozen = self.content.layers.len();
            self.parts.last_frozen = self.parts.last;
            self.store.freeze(Arc::clone(&self.content.layers), self.parts.last);
        }
        Ok(())
    }

    fn wait_for_compaction(&mut self) -> Result<(), Error> {
        while self.content.files.pressure == FULL {
            self.store.relieve()?;
            self.refresh()?;
        }
        Ok(())
    }

    fn check_batch(&self, batch: &Batch) -> Result<(), Error> {
        if batch.held_bytes() <= PAIR_BYTES_MAX {
            return Ok(());
        }
        self.store.or_fail(batch.tables().try_for_each(|table| {
            batch.writes(table).try_for_each(|it| check_size(&self.store.directory, table, it))
        }))
    }
}

pub(crate) fn check_size(
    directory: &Directory,
    table: Table,
    write: Write<'_>,
) -> Result<(), Error> {
    let (key, value) = write;
    let bytes = key.len() + value.map_or(0, <[u8]>::len);
    if bytes <= PAIR_BYTES_MAX {
        return Ok(());
    }
    let name = table.0;
    Err(directory.refuse(format!("a pair of {bytes} bytes in table {name} exceeds 128 MiB")))
}

/// Reads the manifest, or writes the first one, and removes the files that it does not name.
fn recover(directory: &Arc<Directory>) -> Result<(Manifest, Trees), Error> {
    let names = directory.list()?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let numbers = |suffix| names.iter().filter_map(|name| file_number(name, suffix)).collect();
    let [present, bases]: [BTreeSet<_>; 2] = [TABLE_SUFFIX, BASE_SUFFIX].map(numbers);
    if !has(manifest::NAME) && !present.is_empty() {
        return Err(Error::Corrupt {
            location: directory.path.join(manifest::NAME).display().to_string(),
            offset: 0,
            what: "the directory has table files, and the manifest is missing".into(),
        });
    }
    let stored = has(manifest::NAME).then(|| Manifest::read(directory)).transpose()?;
    let (mut manifest, trees) = stored.unwrap_or_default();
    if has(manifest::NEW_NAME) {
        directory.remove(&directory.path.join(manifest::NEW_NAME))?;
    }
    if !has(manifest::NAME) {
        manifest.write(directory, &trees)?;
    }
    // The last process may have died between its rename and the sync.
    directory.sync()?;
    directory.note_number(present.last().max(bases.last()).copied().unwrap_or(0));
    let listed = tree::files(&trees);
    let mut is_complete = true;
    for file in listed.values().filter(|file| !present.contains(&file.number)) {
        file.report(Fault::Damaged(0, "the file is missing"), Span::ALL);
        is_complete = false;
    }
    // If files are missing the manifest may be an old copy, and the others the only data there is.
    if is_complete {
        for orphan in present.iter().filter(|number| !listed.contains_key(number)) {
            directory.mark_unused(*orphan);
        }
        directory.remove_unused()?;
        for orphan in bases.into_iter().filter(|number| Some(*number) != manifest.base_number) {
            directory.remove(&manifest::base_path(directory, orphan))?;
        }
    }
    Ok((manifest, trees))
}

impl Engine for Lsm {
    fn commit(&mut self, mut batch: Batch, durability: Durability) -> Result<(), Error> {
        self.commit_replacing(&mut batch, &[], durability)
    }

    fn commit_replacing(
        &mut self,
        batch: &mut Batch,
        _replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        self.refresh()?;
        self.check_batch(batch)?;
        if self.pressure() == FULL {
            self.store.directory.counters.stalls.fetch_add(1, Relaxed);
        }
        if self.memory_pressure() == FULL {
            // The end of a flush is room enough if the caller then begins the next one.
            if self.frozen == 0 {
                self.freeze()?;
            }
            self.finish_flush()?;
        }
        self.wait_for_compaction()?;
        self.apply(batch);
        if durability == Durability::Durable {
            self.freeze()?;
            self.finish_flush()?;
        }
        Ok(())
    }

    fn begin_part(&mut self) -> bool {
        self.parts.next = true;
        true
    }

    fn wants_flush(&self) -> bool {
        self.content.memtable.held_bytes() >= self.memtable_bytes || self.replacements() > 0
    }

    fn begin_flush(&mut self) -> Result<Flush, Error> {
        self.freeze()?;
        let store = Arc::clone(&self.store);
        // The store keeps an error for the engine's next call. A job that comes late writes the
        // next memtable, or nothing.
        Ok(Box::new(move || drop(store.flush())))
    }

    fn end_flush(&mut self) -> Result<bool, Error> {
        self.refresh()?;
        Ok(self.frozen == 0)
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        let content = self.content.clone();
        let engine = Arc::clone(&self.views);
        Ok(Arc::new(LsmView { content, engine, changes: self.changes }))
    }

    fn views_held(&self) -> usize {
        Arc::strong_count(&self.views) - 1
    }

    fn compaction(&self) -> Option<CompactionStatus> {
        Some(CompactionStatus {
            pressure: self.pressure(),
            is_full: lock(&self.store.full).is_some(),
            retained_bytes: self.store.directory.retained_bytes.load(Relaxed),
        })
    }

    fn next_compaction(&mut self) -> Result<Option<Flush>, Error> {
        Self::next_compaction(self)
    }

    fn replace_range(&mut self, range: &TableRange, batch: Batch) -> Result<(), Error> {
        self.replace(std::slice::from_ref(range), IngestFiles::default(), batch)
    }

    fn begin_full_compaction(&mut self) {
        *lock(&self.store.full) = Some(FullCompaction::begin(self.store.directory.next_number()));
    }

    /// `total` is the size of the manifest's files. `in_use` counts keys and values, and those that
    /// were overwritten or deleted until compaction drops them. `pinned` counts flushed memtables.
    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        let in_memory: usize = self.content.memtables().map(Memtable::data_bytes).sum();
        let retired = self.retired.iter().filter_map(Weak::upgrade);
        Ok(SizeBytes {
            total: self.content.files.disk_bytes,
            in_use: self.content.files.tally.bytes.saturating_add(in_memory as u64),
            pinned: retired.map(|memtable| memtable.held_bytes.load(Relaxed) as u64).sum(),
        })
    }
}

impl Drop for Lsm {
    fn drop(&mut self) {
        self.store.close();
    }
}

impl fmt::Debug for Lsm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lsm").field("dir", &self.store.directory.path).finish_non_exhaustive()
    }
}
