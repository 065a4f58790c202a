//! Writes ascending entries to table files.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_engine::Error;
use quorate_vfs::VfsFile;

use super::{BlockPointer, HEADER, Tally, block::BlockBuilder, file::TableFile, filter};
use crate::{
    directory::{Directory, io_error},
    keys::{hash, shared_prefix, stem, successor},
    segment::Segment,
};

/// Finished blocks are collected up to this size for one write.
const WRITE_BYTES: usize = 256 << 10;
/// The most files that one run may end early after a stretch of deletions.
const EARLY_ENDS: usize = 4;

/// Writes one sorted run, as files of bounded size. Dropped, it leaves its files unused.
pub(crate) struct RunWriter {
    directory: Arc<Directory>,
    file_bytes: u64,
    filters_stems: bool,
    current: Option<FileWriter>,
    finished: Vec<Arc<Segment>>,
    /// Deletions since the last put.
    deletions: usize,
    early_ends: usize,
}

impl RunWriter {
    pub(crate) fn new(directory: &Arc<Directory>, table: &str, file_bytes: u64) -> Self {
        Self {
            filters_stems: directory.versioned.iter().any(|versioned| versioned.0 == table),
            directory: Arc::clone(directory),
            file_bytes,
            current: None,
            finished: Vec::new(),
            deletions: 0,
            early_ends: 0,
        }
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
        match &mut self.current {
            Some(file) if !ends_early && file.size_bytes() < self.file_bytes => {
                file.add(key, value)
            }
            Some(_) | None => self.begin_file(key)?.add(key, value),
        }
    }

    /// Syncs the files, but not their names.
    pub(crate) fn finish(mut self) -> Result<Vec<Arc<Segment>>, Error> {
        self.end_file()?;
        Ok(self.finished)
    }

    fn begin_file(&mut self, first_key: &[u8]) -> Result<&mut FileWriter, Error> {
        self.end_file()?;
        if self.finished.last().is_some_and(|last| first_key < &*last.end) {
            return Err(out_of_order(&self.directory));
        }
        Ok(self.current.insert(FileWriter::create(&self.directory, first_key, self.filters_stems)?))
    }

    fn end_file(&mut self) -> Result<(), Error> {
        if let Some(file) = self.current.take() {
            self.finished.push(Arc::new(file.finish()?));
        }
        Ok(())
    }
}

fn out_of_order(directory: &Directory) -> Error {
    directory.refuse("keys of a table must ascend strictly")
}

struct FileWriter {
    /// Complete except for the size and the root. Removes the file if the writer is dropped.
    table: TableFile,
    file: Box<dyn VfsFile>,
    /// Finished blocks that follow the `table.size_bytes` written ones.
    pending: Vec<u8>,
    data: BlockBuilder,
    index: BlockBuilder,
    root: BlockBuilder,
    /// The hashes of the keys under the current index block.
    hashes: Vec<u64>,
    filters_stems: bool,
    /// The entries before the current data block, and before the current index block.
    before_data: Tally,
    before_index: Tally,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    scratch: Vec<u8>,
}

impl FileWriter {
    fn create(
        directory: &Arc<Directory>,
        first_key: &[u8],
        filters_stems: bool,
    ) -> Result<Self, Error> {
        let (number, file) = directory.create_table()?;
        Ok(Self {
            table: TableFile::new(directory, number),
            file,
            pending: HEADER.to_vec(),
            data: BlockBuilder::default(),
            index: BlockBuilder::default(),
            root: BlockBuilder::default(),
            hashes: Vec::new(),
            filters_stems,
            before_data: Tally::default(),
            before_index: Tally::default(),
            first_key: first_key.to_vec(),
            last_key: Vec::new(),
            scratch: Vec::new(),
        })
    }

    fn size_bytes(&self) -> u64 {
        self.table.size_bytes + self.pending.len() as u64
    }

    #[inline]
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let shared = shared_prefix(&self.last_key, key);
        if self.table.tally.entries > 0 {
            if key.get(shared) <= self.last_key.get(shared) {
                return Err(out_of_order(&self.table.directory));
            }
            // A large value gets its own block, so that reads of its neighbours stay cheap.
            let block_bytes = self.table.directory.config.block_bytes;
            if self.data.len().max(value.map_or(0, <[u8]>::len)) >= block_bytes {
                self.end_block(key.split_at(shared + 1).0, false)?;
            }
        }
        self.data.add(key, shared, value);
        let hash = hash(if self.filters_stems { stem(key) } else { key });
        if self.hashes.last() != Some(&hash) {
            self.hashes.push(hash);
        }
        self.table.tally.count(key, value);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        Ok(())
    }

    /// Ends the data block, whose keys are below `bound`, and the index block if that is full.
    fn end_block(&mut self, bound: &[u8], is_last: bool) -> Result<(), Error> {
        let data = self.append(|writer| writer.data.finish(&mut writer.pending));
        self.scratch.clear();
        data.encode(&mut self.scratch);
        self.before_data.encode(&mut self.scratch);
        self.index.add_restart(bound, &self.scratch);
        self.before_data = self.table.tally;

        let meta_bytes = self.index.len().max(filter::size_bytes(self.hashes.len()));
        if is_last || meta_bytes >= self.table.directory.config.block_bytes {
            let index = self.append(|writer| writer.index.finish(&mut writer.pending));
            let filter = self.append(|writer| {
                filter::build(&writer.hashes, &mut writer.pending);
                if writer.filters_stems {
                    filter::mark_stems(&mut writer.pending);
                }
            });
            self.hashes.clear();
            self.scratch.clear();
            index.encode(&mut self.scratch);
            self.before_index.encode(&mut self.scratch);
            filter.encode(&mut self.scratch);
            self.root.add_restart(bound, &self.scratch);
            self.before_index = self.table.tally;
        }
        if self.pending.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    /// The pointer to the block that `build` appends to the pending bytes.
    fn append(&mut self, build: impl FnOnce(&mut Self)) -> BlockPointer {
        let (offset, start) = (self.size_bytes(), self.pending.len());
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
        table.directory.written_bytes.fetch_add(self.pending.len() as u64, Relaxed);
        self.pending.clear();
        Ok(())
    }

    fn finish(mut self) -> Result<Segment, Error> {
        let end = successor(&self.last_key);
        self.end_block(&end, true)?;
        self.table.root = self.append(|writer| writer.root.finish(&mut writer.pending));
        self.write()?;
        self.file.sync_data().map_err(|source| io_error(&self.table.path(), "sync", source))?;
        Ok(Segment {
            start: self.first_key.into(),
            end: end.into(),
            before: Tally::default(),
            tally: self.table.tally,
            file: Arc::new(self.table),
        })
    }
}
