//! Writes ascending entries to table files.
//!
//! The bound between two blocks or files is as long as the prefix that their keys share. Where it
//! is long, they end only at a multiple of its length, so metadata stays a small part of the data.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use quorate_engine::Error;
use quorate_vfs::VfsFile;

use super::{
    BlockPointer, Format, MAGIC, Tally,
    block::{BlockBuilder, IndexBuilder},
    compression::Compressor,
    file::TableFile,
    filter::{FilterBuilder, FilterKind},
    newest::{NewestBuilder, NewestIndex},
};
use crate::{
    LsmConfig,
    directory::{Directory, io_error},
    keys::{Span, lower_bound, shared_prefix, upper_bound},
    segment::Segment,
};

/// Finished blocks are collected up to this size for one write.
const WRITE_BYTES: usize = 256 << 10;
/// The most files that one run may end early after a stretch of deletions.
const EARLY_ENDS: usize = 4;

/// A file is synced whenever it has grown by this much, so that the log's syncs never queue behind
/// a whole file.
const SYNC_BYTES: u64 = 4 << 20;
/// The least sizes of a data block, an index block and a file, in lengths of a long bound.
const BOUNDS_PER_BLOCK: usize = 4;
const BOUNDS_PER_INDEX: usize = 8;
const BOUNDS_PER_FILE: u64 = 1024;
/// A block of this size ends at any bound, and a root block ends its file.
const LARGE_BLOCK_BYTES: usize = 32 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Flush,
    Ingest,
    Compaction { is_paced: bool },
}

fn filter_kind(config: &LsmConfig, table: &str) -> FilterKind {
    match config.partly_versioned.iter().find(|(other, _)| other.0 == table) {
        _ if config.is_versioned(table) => FilterKind::Stems,
        Some((_, unit)) => FilterKind::KeysAndStems(*unit),
        None => FilterKind::Keys,
    }
}

/// Writes one sorted run, as files of bounded size. Dropped, it leaves its files unused.
pub(crate) struct RunWriter {
    directory: Arc<Directory>,
    purpose: Purpose,
    /// The weight of the table, with the finished files.
    weight: u64,
    /// The weight at which the current file ends.
    file_bytes: u64,
    filter_kind: FilterKind,
    current: Option<FileWriter>,
    finished: Vec<Segment>,
    /// Deletions since the last put.
    deletions: usize,
    early_ends: usize,
}

impl RunWriter {
    /// A writer for `table`, which has `weight` so far.
    pub(crate) fn new(
        directory: &Arc<Directory>,
        table: &str,
        weight: u64,
        purpose: Purpose,
    ) -> Self {
        Self {
            filter_kind: filter_kind(&directory.config, table),
            directory: Arc::clone(directory),
            purpose,
            weight,
            file_bytes: 0,
            current: None,
            finished: Vec::new(),
            deletions: 0,
            early_ends: 0,
        }
    }

    /// Ends the current file as soon as possible.
    pub(crate) fn split(&mut self) {
        self.file_bytes = 0;
    }

    /// Adds a put or a deletion. Keys must ascend strictly.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        // A queue deletes at its head and appends at its tail. With a file for each, the deletions
        // are seen to be dense, and the appended part overlaps nothing.
        let ends_early = value.is_some()
            && self.deletions >= self.directory.config.block_bytes / 8
            && self.early_ends < EARLY_ENDS;
        self.early_ends += usize::from(ends_early);
        self.deletions = if value.is_some() { 0 } else { self.deletions + 1 };
        let Some(file) = &mut self.current else { return self.begin_file(key, &[], value) };
        let shared = shared_prefix(&file.last_key, key);
        if key.get(shared) <= file.last_key.get(shared) {
            return Err(self.directory.refuse("keys of a table must ascend strictly"));
        }
        let long_bytes = if shared < self.directory.config.bound_bytes() { 0 } else { shared + 1 };
        let least = if ends_early { 0 } else { self.file_bytes };
        let bound = key.split_at(shared + 1).0;
        if file.weight() >= least.max(BOUNDS_PER_FILE * long_bytes as u64)
            || file.root.len() >= LARGE_BLOCK_BYTES
        {
            self.end_file(Some(bound))?;
            return self.begin_file(key, bound, value);
        }
        // A large entry gets its own block, so that reads of its neighbours stay cheap.
        let entry_bytes = key.len() - shared + value.map_or(0, <[u8]>::len);
        if file.data.len().max(entry_bytes) >= file.block_bytes
            && file.data.len() >= (BOUNDS_PER_BLOCK * long_bytes).min(LARGE_BLOCK_BYTES)
        {
            let index_bytes = (BOUNDS_PER_INDEX * long_bytes).min(LARGE_BLOCK_BYTES);
            file.end_block(bound, index_bytes.max(self.directory.config.block_bytes))?;
        }
        file.add(key, shared, value);
        Ok(())
    }

    /// Syncs the files, but not their names. The segments stay within `keys`, which hold all
    /// entries.
    pub(crate) fn finish(mut self, keys: Span<'_>) -> Result<Vec<Arc<Segment>>, Error> {
        self.end_file(keys.end)?;
        if let Some(first) = self.finished.first_mut().filter(|first| *first.start < *keys.start) {
            first.start = keys.start.into();
        }
        Ok(self.finished.into_iter().map(Arc::new).collect())
    }

    /// Begins a file with one entry. Its segment starts at `bound` or above.
    fn begin_file(&mut self, key: &[u8], bound: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let config = &self.directory.config;
        let sizes = config.sizes(self.weight);
        self.file_bytes = if self.purpose == Purpose::Flush { 2 * sizes.file } else { sizes.file };
        let start = lower_bound(key, config.bound_bytes()).max(bound);
        let file = FileWriter::create(self, start, sizes.block)?;
        self.current.insert(file).add(key, 0, value);
        Ok(())
    }

    fn end_file(&mut self, bound: Option<&[u8]>) -> Result<(), Error> {
        if let Some(file) = self.current.take() {
            self.weight = self.weight.saturating_add(file.weight());
            self.finished.push(file.finish(bound)?);
        }
        Ok(())
    }
}

struct FileWriter {
    /// Complete except for the size and the root. Removes the file if the writer is dropped.
    table: TableFile,
    file: Box<dyn VfsFile>,
    purpose: Purpose,
    block_bytes: usize,
    synced_bytes: u64,
    /// `None` in format 1.
    compressor: Option<Compressor>,
    /// Finished blocks that follow the `table.size_bytes` written ones, then the entries of `data`.
    pending: Vec<u8>,
    data: BlockBuilder,
    index: IndexBuilder,
    root: IndexBuilder,
    /// For the keys under the current index block.
    filter: FilterBuilder,
    /// For the same keys, in a versioned table.
    newest: Option<NewestBuilder>,
    /// The entries before the current data block, and before the current index block.
    before_data: Tally,
    before_index: Tally,
    start: Box<[u8]>,
    last_key: Vec<u8>,
    scratch: Vec<u8>,
}

impl FileWriter {
    fn create(run: &RunWriter, start: &[u8], block_bytes: usize) -> Result<Self, Error> {
        let (number, file) = run.directory.create_table()?;
        let table = TableFile::new(&run.directory, number);
        Ok(Self {
            pending: table.format.header(MAGIC),
            compressor: (table.format > Format::V1).then(Compressor::default),
            table,
            file,
            purpose: run.purpose,
            block_bytes,
            synced_bytes: 0,
            data: BlockBuilder::default(),
            index: IndexBuilder::default(),
            root: IndexBuilder::default(),
            filter: FilterBuilder::new(run.filter_kind),
            newest: (run.filter_kind == FilterKind::Stems)
                .then(|| NewestBuilder::new(run.directory.config.bound_bytes())),
            before_data: Tally::default(),
            before_index: Tally::default(),
            start: start.into(),
            last_key: Vec::new(),
            scratch: Vec::new(),
        })
    }

    /// The end of the finished blocks in `pending`.
    fn finished_bytes(&self) -> usize {
        self.pending.len() - self.data.entry_bytes
    }

    fn size_bytes(&self) -> u64 {
        self.table.size_bytes + self.finished_bytes() as u64
    }

    fn weight(&self) -> u64 {
        self.size_bytes().max(self.table.tally.bytes)
    }

    #[inline]
    fn add(&mut self, key: &[u8], shared: usize, value: Option<&[u8]>) {
        self.data.add(key, shared, value, &mut self.pending);
        self.filter.add(key);
        if let Some(newest) = &mut self.newest {
            newest.add(key, shared, value);
        }
        self.table.tally.count(key, value);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
    }

    /// Ends the data block, whose keys are below `bound`, and the index block if that or its filter
    /// has `index_bytes`.
    fn end_block(&mut self, bound: &[u8], index_bytes: usize) -> Result<(), Error> {
        self.append_data(bound);
        self.before_data = self.table.tally;
        if let Some(newest) = &mut self.newest {
            newest.end_block();
        }

        let meta_bytes = self.index.len().max(self.filter.size_bytes());
        if meta_bytes >= index_bytes {
            let mut in_root = Vec::new();
            self.append(|it| it.index.finish(&mut it.pending)).encode(&mut in_root);
            self.before_index.encode(&mut in_root);
            self.append(|it| it.filter.finish(&mut it.pending)).encode(&mut in_root);
            if let Some(mut newest) = self.newest.take() {
                self.append_newest(&newest, bound, &mut in_root);
                newest.clear();
                self.newest = Some(newest);
            }
            self.root.add(bound, &in_root);
            self.before_index = self.table.tally;
        }
        if self.pending.len() < WRITE_BYTES {
            return Ok(());
        }
        if self.table.size_bytes - self.synced_bytes >= SYNC_BYTES {
            self.sync()?;
        }
        self.write()
    }

    /// Finishes the data block, whose keys are below `bound`, and adds it to the index block.
    fn append_data(&mut self, bound: &[u8]) {
        let start = self.finished_bytes();
        let data = self.append(|Self { data, compressor, pending, .. }| {
            data.finish(pending);
            if let Some(compressor) = compressor {
                compressor.encode(pending, start);
            }
        });
        self.scratch.clear();
        data.encode(&mut self.scratch);
        self.before_data.encode(&mut self.scratch);
        self.index.add(bound, &self.scratch);
    }

    /// Appends the entries of `newest`, if it has any, with an index that ends at `bound`.
    fn append_newest(&mut self, newest: &NewestBuilder, bound: &[u8], in_root: &mut Vec<u8>) {
        let mut last_key = None;
        for (key, value) in newest.entries() {
            let shared = last_key.replace(key).map_or(0, |last| shared_prefix(last, key));
            if self.data.len() >= self.block_bytes {
                self.append_data(key.split_at(shared + 1).0);
            }
            self.data.add(key, shared, value, &mut self.pending);
        }
        if last_key.is_some() {
            self.append_data(bound);
            let index = self.append(|it| it.index.finish(&mut it.pending));
            if let Some(index) = NewestIndex::of(index, newest.entries().map(|(key, _)| key)) {
                index.encode(in_root);
            }
        }
    }

    /// The pointer to the block that `build` finishes in the pending bytes.
    fn append(&mut self, build: impl FnOnce(&mut Self)) -> BlockPointer {
        let offset = self.size_bytes();
        let start = self.finished_bytes();
        build(self);
        BlockPointer::to(self.pending.split_at(start).1, offset)
    }

    fn write(&mut self) -> Result<(), Error> {
        let table = &mut self.table;
        // Ends a long compaction soon after the engine is dropped.
        table.directory.while_open(|| Ok(()))?;
        let written = self.file.write_all_at(&self.pending, table.size_bytes);
        written.map_err(|source| io_error(&table.path(), "write", source))?;
        table.size_bytes += self.pending.len() as u64;
        let Directory { counters, config, is_behind, .. } = &*table.directory;
        counters.written_bytes.fetch_add(self.pending.len() as u64, Relaxed);
        if let Purpose::Compaction { is_paced } = self.purpose {
            counters.compacted_bytes.fetch_add(self.pending.len() as u64, Relaxed);
            if let Some(limiter) = &config.monitor.limiter
                && is_paced
                && !is_behind.load(Relaxed)
            {
                limiter.wait(self.pending.len());
            }
        }
        self.pending.clear();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.synced_bytes = self.table.size_bytes;
        self.file.sync_data().map_err(|source| io_error(&self.table.path(), "sync", source))
    }

    /// Ends the file. Its segment ends at `bound` or below.
    fn finish(mut self, bound: Option<&[u8]>) -> Result<Segment, Error> {
        let end = upper_bound(&self.last_key, self.table.directory.config.bound_bytes());
        let end = bound.map_or(&*end, |bound| bound.min(&end));
        self.end_block(end, 0)?;
        self.table.root = self.append(|it| it.root.finish(&mut it.pending));
        self.write()?;
        self.sync()?;
        Ok(Segment {
            start: self.start,
            end: end.into(),
            before: Tally::default(),
            tally: self.table.tally,
            file: Arc::new(self.table),
            is_surveyed: AtomicBool::new(false),
        })
    }
}
