//! The files of the log: preallocated, numbered without gaps, and recycled.
//!
//! Order of durability when a segment begins: the one before is synced by the caller; the new name
//! is made durable; then its header, which says where the one before ended; only then may batches
//! follow. A recycled file keeps its old bytes, and some of those are values that a client chose.
//! Every batch holds the salt of its segment's use, which is random for each use, so old bytes
//! never pass for new ones.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_node::LogError;

use super::{
    error,
    format::{DATA_START, SEGMENT_HEADER_BYTES, SegmentHeader},
};
use quorate_vfs::{Open, Vfs, VfsFile};

const SUFFIX: &str = ".wal";
const SPARE_PREFIX: &str = "spare-";

/// How much of a new file is prewritten at once, in bytes. The first piece is not, so a start and a
/// short log write nothing more.
const PREWRITE_BYTES: u64 = 256 << 10;
/// Larger batches prewrite nothing: writing their bytes twice costs more than it saves.
const PREWRITE_BATCH_BYTES_MAX: u64 = 16 << 10;

/// The size of the largest folio in the system's cache.
const FOLIO_BYTES_MAX: u64 = 2 << 20;

/// A segment that is part of the log.
#[derive(Debug)]
pub(super) struct Segment {
    pub file: Box<dyn VfsFile>,
    pub path: PathBuf,
    pub size_bytes: u64,
    /// The end offset of its batches.
    pub end: u64,
    /// From here or from `end` on, whichever is later, the file is known to be unwritten, or is
    /// prewritten as if it were.
    unwritten_from: u64,
    /// Whether the system caches the rest of the file in single pages.
    has_single_pages: bool,
}

impl Segment {
    fn new(file: Box<dyn VfsFile>, path: PathBuf, size_bytes: u64, unwritten_from: u64) -> Self {
        Self { file, path, size_bytes, end: DATA_START, unwritten_from, has_single_pages: false }
    }

    /// In a segment that was just opened, the offset from which nothing was ever written.
    pub(super) fn unwritten_from(&self) -> u64 {
        self.unwritten_from
    }

    /// Prepares a segment that was read for appends. A long read leaves large folios in the cache,
    /// and each small append would dirty a whole one.
    pub(super) fn end_reading(&self) {
        self.file.drop_cache(self.end / FOLIO_BYTES_MAX * FOLIO_BYTES_MAX);
    }

    /// Keeps the system from caching the rest of the file in units of several pages, which it
    /// writes back as one: overlapped syncs of their batches would wait for each other.
    pub(super) fn use_single_pages(&mut self) {
        if !std::mem::replace(&mut self.has_single_pages, true) {
            self.file.drop_cache(self.end);
            // Otherwise a later write of part of a page would first have to read it.
            self.unwritten_from = self.end;
        }
    }

    /// Records a batch that ends at `end`, and prewrites the space for the next ones. A sync that
    /// reaches an unwritten block must also commit the file system's journal.
    pub(super) fn extend_to(&mut self, end: u64) {
        let is_small = end.saturating_sub(self.end) <= PREWRITE_BATCH_BYTES_MAX;
        self.end = end;
        if is_small && end > self.unwritten_from {
            let from = end.next_multiple_of(DATA_START);
            let upto = (end + PREWRITE_BYTES) / PREWRITE_BYTES * PREWRITE_BYTES;
            self.unwritten_from = upto.min(self.size_bytes);
            if self.has_single_pages {
                let pages = from / DATA_START..self.unwritten_from / DATA_START;
                pages.for_each(|page| self.file.prewrite(page * DATA_START, DATA_START));
            } else {
                self.file.prewrite(from, self.unwritten_from.saturating_sub(from));
            }
        }
    }
}

/// The log files found in a directory.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Numbers of the segments, in order.
    pub numbers: Vec<u64>,
    spares: Vec<String>,
}

/// All segments.
#[derive(Debug)]
pub(super) struct Segments {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    segment_bytes: u64,
    spares_max: usize,
    live: BTreeMap<u64, Segment>,
    spares: Vec<PathBuf>,
    /// Segments with lower numbers are being erased, so their files are not reused.
    erased_below: u64,
}

pub(super) fn file_name(number: u64) -> String {
    format!("{number:016x}{SUFFIX}")
}

fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (file_name(number) == name).then_some(number)
}

/// Looks for segments and spares in `dir`; files of other names are left alone.
pub(super) fn find(vfs: &dyn Vfs, dir: &Path) -> Result<Found, LogError> {
    let mut found = Found::default();
    for name in vfs.list(dir).map_err(|e| error::io(dir, "list", e))? {
        if let Some(number) = number_of(&name) {
            found.numbers.push(number);
        } else if name.starts_with(SPARE_PREFIX) {
            found.spares.push(name);
        }
    }
    found.numbers.sort_unstable();
    Ok(found)
}

impl Segments {
    pub(super) fn new(vfs: Arc<dyn Vfs>, dir: &Path, limits: (u64, usize), found: &Found) -> Self {
        let spares = found.spares.iter().map(|name| dir.join(name)).collect();
        let (segment_bytes, spares_max) = limits;
        Self {
            vfs,
            dir: dir.to_owned(),
            segment_bytes,
            spares_max,
            live: BTreeMap::new(),
            spares,
            erased_below: 0,
        }
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(file_name(number))
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The raw header of segment `number`.
    pub(super) fn peek(&self, number: u64) -> Result<Vec<u8>, LogError> {
        let path = self.path(number);
        let failed = |what, source| error::io(&path, what, source);
        let file = self.vfs.open(&path, Open::Read).map_err(|e| failed("open", e))?;
        let mut head = vec![0; SEGMENT_HEADER_BYTES];
        match file.read_exact_at(&mut head, 0) {
            Err(source) if source.kind() == io::ErrorKind::UnexpectedEof => Ok(Vec::new()),
            Err(source) => Err(failed("read", source)),
            Ok(()) => Ok(head),
        }
    }

    /// Opens segment `number`, which exists.
    pub(super) fn open(&mut self, number: u64) -> Result<&mut Segment, LogError> {
        let path = self.path(number);
        let failed = |what, source| error::io(&path, what, source);
        let file = self.vfs.open(&path, Open::Existing).map_err(|e| failed("open", e))?;
        let size_bytes = file.size_bytes().map_err(|e| failed("read its length", e))?;
        let unwritten_from = file.unwritten_from().map_or(size_bytes, |from| from.min(size_bytes));
        let segment = Segment::new(file, path, size_bytes, unwritten_from);
        Ok(self.live.entry(number).insert_entry(segment).into_mut())
    }

    /// Another handle of segment `number`; `None` if the system gives none, as for lack of
    /// descriptors.
    pub(super) fn reopen(&self, number: u64) -> Option<Box<dyn VfsFile>> {
        self.vfs.open(&self.path(number), Open::Existing).ok()
    }

    pub(super) fn get(&self, number: u64) -> Option<&Segment> {
        self.live.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Segment> {
        self.live.get_mut(&number)
    }

    /// Number of the oldest segment.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.live.keys().next().copied()
    }

    pub(super) fn count(&self) -> usize {
        self.live.len()
    }

    pub(super) fn spare_count(&self) -> usize {
        self.spares.len()
    }

    /// Bytes of all files.
    pub(super) fn total_bytes(&self) -> u64 {
        let live: u64 = self.live.values().map(|segment| segment.size_bytes).sum();
        live + self.spares.len() as u64 * self.segment_bytes
    }

    /// Bytes of batches in all segments but `current`.
    pub(super) fn closed_bytes(&self, current: u64) -> u64 {
        self.live.range(..current).map(|(_, segment)| segment.end.saturating_sub(DATA_START)).sum()
    }

    /// Creates segment `header.number` from a spare or new file, with room for at least
    /// `needed_bytes` of batches, and sets its length and a new salt. It is durable, with its
    /// header, on return. Returns the salt.
    pub(super) fn create(
        &mut self,
        header: SegmentHeader,
        needed_bytes: u64,
    ) -> Result<u64, LogError> {
        let wanted = (DATA_START + needed_bytes).next_multiple_of(DATA_START);
        let size_bytes = self.segment_bytes.max(wanted);
        let path = self.path(header.number);
        let (file, unwritten_from) = match self.take_spare(&path, size_bytes)? {
            Some(spare) => (spare, size_bytes),
            None => (self.create_file(&path, size_bytes)?, PREWRITE_BYTES),
        };
        self.sync_dir()?;
        let salt = self.vfs.random().map_err(|e| error::io(&path, "draw a salt", e))?;
        let bytes = SegmentHeader { size_bytes, salt, ..header }.encode();
        file.write_all_at(&bytes, 0).map_err(|e| error::io(&path, "write the header", e))?;
        file.sync_data().map_err(|e| error::io(&path, "sync the header", e))?;
        let segment = Segment::new(file, path, size_bytes, unwritten_from);
        self.live.insert(header.number, segment);
        Ok(salt)
    }

    pub(super) fn sync_dir(&self) -> Result<(), LogError> {
        self.vfs.sync_dir(&self.dir).map_err(|e| error::io(&self.dir, "sync directory", e))
    }

    pub(super) fn remove_spares(&mut self) -> Result<(), LogError> {
        while let Some(spare) = self.spares.pop() {
            self.vfs.remove(&spare).map_err(|e| error::io(&spare, "remove", e))?;
        }
        Ok(())
    }

    /// Has the segments below `number` removed when they are retired.
    pub(super) fn erase_below(&mut self, number: u64) {
        self.erased_below = number;
    }

    /// Whether such a segment is left.
    pub(super) fn is_erasing(&self) -> bool {
        self.oldest().is_some_and(|oldest| oldest < self.erased_below)
    }

    fn take_spare(
        &mut self,
        path: &Path,
        size_bytes: u64,
    ) -> Result<Option<Box<dyn VfsFile>>, LogError> {
        if size_bytes != self.segment_bytes {
            return Ok(None);
        }
        let Some(spare) = self.spares.pop() else { return Ok(None) };
        self.vfs.rename(&spare, path).map_err(|e| error::io(&spare, "rename", e))?;
        let file = self.vfs.open(path, Open::Existing).map_err(|e| error::io(path, "open", e))?;
        file.allocate(size_bytes).map_err(|e| error::no_room(path, size_bytes, e))?;
        Ok(Some(file))
    }

    fn create_file(&self, path: &Path, size_bytes: u64) -> Result<Box<dyn VfsFile>, LogError> {
        // A disk without free inodes is full too.
        let file =
            self.vfs.open(path, Open::Create).map_err(|e| error::no_room(path, size_bytes, e))?;
        if let Err(source) = file.allocate(size_bytes) {
            drop(file);
            // Free the partial allocation. A leftover file is harmless.
            let _ = self.vfs.remove(path);
            return Err(error::no_room(path, size_bytes, source));
        }
        Ok(file)
    }

    /// Retires the oldest segment for reuse. The records that made all of it dead must be durable.
    pub(super) fn retire_oldest(&mut self) -> Result<(), LogError> {
        let Some((number, segment)) = self.live.pop_first() else { return Ok(()) };
        drop(segment.file);
        self.retire_file(number, segment.size_bytes)
    }

    /// Retires a file that is not part of the log (any more, or not yet).
    pub(super) fn retire_file(&mut self, number: u64, size_bytes: u64) -> Result<(), LogError> {
        let path = self.path(number);
        let spare = self.dir.join(format!("{SPARE_PREFIX}{number:016x}"));
        // An interrupted segment creation may have left a spare with this number.
        let is_needless = self.spares.len() >= self.spares_max || self.spares.contains(&spare);
        if size_bytes != self.segment_bytes || is_needless || number < self.erased_below {
            return self.vfs.remove(&path).map_err(|e| error::io(&path, "remove", e));
        }
        self.vfs.rename(&path, &spare).map_err(|e| error::io(&path, "rename", e))?;
        self.spares.push(spare);
        Ok(())
    }

    /// Forgets segment `number`, whose file is not part of the log, and keeps the file for reuse.
    pub(super) fn discard(&mut self, number: u64) -> Result<(), LogError> {
        let size_bytes = self.live.remove(&number).map_or(0, |segment| segment.size_bytes);
        self.retire_file(number, size_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_vfs::MemoryVfs;

    /// A file that records the ranges that are prewritten.
    #[derive(Debug)]
    struct Noting(Box<dyn VfsFile>, std::sync::mpsc::Sender<(u64, u64)>);

    impl VfsFile for Noting {
        quorate_vfs::forward_vfs!(
            self => self.0;
            read_at, write_all_at, size_bytes, set_len, allocate, sync_data
        );

        fn prewrite(&self, offset: u64, bytes: u64) {
            self.1.send((offset >> 10, (offset + bytes) >> 10)).unwrap();
        }
    }

    #[test]
    fn small_batches_prewrite_behind_their_end_and_within_the_file() {
        let path = PathBuf::from("segment");
        let (noted, ranges) = std::sync::mpsc::channel();
        let file = Box::new(Noting(MemoryVfs::new().open(&path, Open::Create).unwrap(), noted));
        let size_bytes = 900 << 10;
        let mut segment = Segment::new(file, path, size_bytes, PREWRITE_BYTES);
        for kibibytes in [5, 250, 257, 300, 600, 601, 760, 769, 850, 900] {
            segment.extend_to(kibibytes << 10);
        }
        assert_eq!(ranges.try_iter().collect::<Vec<_>>(), [(260, 512), (604, 768), (772, 900)]);
    }

    #[test]
    fn recycled_file_is_prewritten_in_single_pages_for_overlapped_syncs() {
        let path = PathBuf::from("segment");
        let (noted, ranges) = std::sync::mpsc::channel();
        let file = Box::new(Noting(MemoryVfs::new().open(&path, Open::Create).unwrap(), noted));
        let mut segment = Segment::new(file, path, 20 << 10, 20 << 10);
        for kibibytes in [8, 12] {
            segment.use_single_pages();
            segment.extend_to(kibibytes << 10);
        }
        assert_eq!(ranges.try_iter().collect::<Vec<_>>(), [(8, 12), (12, 16), (16, 20)]);
    }

    #[test]
    fn a_number_that_is_retired_twice_leaves_one_spare() {
        let vfs = Arc::new(MemoryVfs::new());
        let dir = Path::new("/wal");
        let size = 8192;
        vfs.create_dir_all(dir).unwrap();
        let mut segments = Segments::new(vfs, dir, (size, 2), &Found::default());
        for _ in 0..2 {
            segments.create_file(&segments.path(1), size).unwrap();
            segments.retire_file(1, size).unwrap();
        }
        let mut take = |number| segments.take_spare(&segments.path(number), size).unwrap();
        assert_eq!([take(2).is_some(), take(3).is_some()], [true, false]);
    }
}
