//! Reads one table file: checked blocks, the two-level index, lookups by key and by size.

use std::{
    borrow::Cow,
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quorate_engine::Error;
use quorate_vfs::{UNREADABLE_SECTOR, VfsFile, disk_wait, unreadable_at};

use super::{
    BlockPointer, Format, MAGIC, Tally,
    block::Block,
    compression::Stored,
    filter::{self, FilterKind},
    index_cursor::IndexCursor,
};
use crate::{
    cache::BlockKind,
    codec::Decoder,
    directory::{Directory, io_error, lock},
    garbage::Samples,
    keys::{self, Span, SpanBuf, Stem, stem},
};

/// A file with more damaged blocks than this counts as damaged as a whole.
const DAMAGED_BLOCKS_MAX: usize = 8;
/// A root block stays in memory, beside the cache, if it is below this fraction of its file's data.
const PINNED_ROOT_SHARE: u64 = 1024;
/// Larger ones never do.
const PINNED_ROOT_BYTES: u64 = 32 << 10;

/// A table file. It is opened on demand: the manifest has all that is known here.
pub(crate) struct TableFile {
    pub(crate) directory: Arc<Directory>,
    pub(crate) number: u64,
    pub(crate) size_bytes: u64,
    pub(crate) root: BlockPointer,
    pub(crate) tally: Tally,
    pub(crate) format: Format,
    pub(crate) samples: Samples,
    pinned_root: OnceLock<Block>,
    /// Whether a manifest that a crash may leave names the file. If not, the file is deleted when
    /// this value is dropped.
    pub(crate) is_listed: AtomicBool,
    damage: Mutex<Vec<Damage>>,
    /// Whether a copy of the whole file has met bytes that cannot be read.
    pub(crate) is_uncopyable: AtomicBool,
    /// The stored bytes of the blocks whose history long scans have not found in the cache.
    pub(super) missed_history_bytes: AtomicU64,
}

/// A block that failed its check, and the keys that depend on it.
#[derive(Clone)]
pub(crate) struct Damage {
    pub(crate) keys: SpanBuf,
    pub(crate) offset: u64,
    pub(crate) what: &'static str,
}

/// The reason why a block could not be read.
pub(crate) enum Fault {
    Damaged(u64, &'static str),
    Io(io::Error),
}

impl Fault {
    pub(crate) fn malformed(block: BlockPointer) -> Self {
        Self::Damaged(block.offset, "the block is malformed")
    }
}

/// The result of looking up the newest entry for a key.
pub(crate) enum Lookup<V = Bytes> {
    Absent,
    Deleted,
    Found(V),
}

impl Drop for TableFile {
    fn drop(&mut self) {
        if !*self.is_listed.get_mut() {
            self.directory.mark_unused(self.number);
        }
    }
}

impl TableFile {
    /// An empty file that no manifest names.
    pub(crate) fn new(directory: &Arc<Directory>, number: u64) -> Self {
        Self {
            directory: Arc::clone(directory),
            number,
            size_bytes: 0,
            root: BlockPointer { offset: 0, bytes: 0, checksum: 0 },
            tally: Tally::default(),
            format: directory.format(),
            samples: Samples::default(),
            pinned_root: OnceLock::new(),
            is_listed: AtomicBool::new(false),
            damage: Mutex::default(),
            is_uncopyable: AtomicBool::new(false),
            missed_history_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.table_path(self.number)
    }

    pub(crate) fn damage(&self) -> Vec<Damage> {
        lock(&self.damage).clone()
    }

    pub(crate) fn corrupt(&self, offset: u64, what: &str) -> Error {
        Error::Corrupt { location: self.path().display().to_string(), offset, what: what.into() }
    }

    /// The error for `fault`. Damage is remembered for `keys`.
    #[cold]
    pub(crate) fn report(&self, fault: Fault, keys: Span<'_>) -> Error {
        let (offset, what) = match fault {
            // The read is repeated on another thread, and this error is discarded, so it is not
            // worth formatting a path.
            Fault::Io(source)
                if source.kind() == io::ErrorKind::WouldBlock && disk_wait::is_refused() =>
            {
                return Error::Io { location: String::new(), what: String::new(), source };
            }
            Fault::Io(source) => return io_error(&self.path(), "read", source),
            Fault::Damaged(offset, what) => (offset, what),
        };
        let mut known = lock(&self.damage);
        if !known.iter().any(|damage| damage.keys.span().intersect(keys) == keys) {
            let keys = if known.len() < DAMAGED_BLOCKS_MAX { keys } else { Span::ALL };
            known.push(Damage { keys: keys.to_buf(), offset, what });
        }
        self.directory.has_damage.store(true, Relaxed);
        self.corrupt(offset, what)
    }

    /// Refuses a pointer before memory is allocated for it.
    pub(super) fn check_bounds(&self, pointer: BlockPointer) -> Result<(), Fault> {
        if pointer.offset + pointer.bytes as u64 > self.size_bytes {
            return Err(Fault::Damaged(pointer.offset, "a block lies outside the file"));
        }
        Ok(())
    }

    /// Reads unchecked bytes from the disk.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Fault> {
        self.read_with(offset, buffer.len(), |file| disk_wait::read_block(file, buffer, offset))
    }

    /// The same, for a copy of the whole file, which any unreadable part prevents. That is not
    /// recorded as damage: the part may be one that is cut away, on which no key depends.
    pub(crate) fn read_raw(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        self.read(offset, buffer).map_err(|fault| match fault {
            Fault::Io(source) => io_error(&self.path(), "read", source),
            Fault::Damaged(offset, what) => {
                self.is_uncopyable.store(true, Relaxed);
                let path = self.path();
                self.directory.refuse(format!("copy {} from {offset} on: {what}", path.display()))
            }
        })
    }

    /// Reads unchecked bytes into a new buffer.
    pub(super) fn read_new(&self, offset: u64, bytes: usize) -> Result<Bytes, Fault> {
        self.read_with(offset, bytes, |file| disk_wait::read_new_block(file, bytes, offset))
            .map(Bytes::from)
    }

    fn read_with<T>(
        &self,
        offset: u64,
        bytes: usize,
        read: impl FnOnce(&dyn VfsFile) -> io::Result<T>,
    ) -> Result<T, Fault> {
        let outcome = self.directory.open_table(self.number).and_then(|file| read(&*file));
        if !outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.directory.counters.read_bytes.fetch_add(bytes as u64, Relaxed);
        }
        match outcome {
            Ok(outcome) => Ok(outcome),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Fault::Damaged(0, "the file is missing"))
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(Fault::Damaged(offset, "the file is too short"))
            }
            Err(error) if unreadable_at(&error).is_some() => {
                Err(Fault::Damaged(offset, UNREADABLE_SECTOR))
            }
            Err(error) => Err(Fault::Io(error)),
        }
    }

    pub(super) fn read_checked(&self, pointer: BlockPointer) -> Result<Bytes, Fault> {
        self.check_bounds(pointer)?;
        let stored = self.read_new(pointer.offset, pointer.bytes)?;
        verify(&stored, pointer).map(|()| stored)
    }

    pub(super) fn check_header(&self) -> Result<(), Fault> {
        let mut header = [0; 12];
        self.read(0, &mut header)?;
        if self.format.header(MAGIC) != header {
            return Err(Fault::Damaged(
                0,
                "not a table file of the format that the manifest names",
            ));
        }
        Ok(())
    }

    /// An index or filter, through the cache.
    fn load_meta(&self, pointer: BlockPointer) -> Result<Bytes, Fault> {
        let cache = &self.directory.cache;
        let id = (self.number, pointer.offset);
        if let Some(bytes) = cache.get_meta(id, pointer.bytes) {
            return Ok(bytes);
        }
        if pointer.offset == self.root.offset {
            self.check_header()?;
        }
        self.read_checked(pointer).inspect(|bytes| cache.insert(id, BlockKind::Meta, bytes))
    }

    pub(super) fn index_block(&self, pointer: BlockPointer) -> Result<Block, Fault> {
        Block::parse(self.load_meta(pointer)?).ok_or(Fault::malformed(pointer))
    }

    /// A data block, through the cache, which holds it uncompressed.
    pub(super) fn data_block(&self, pointer: BlockPointer) -> Result<Block, Fault> {
        let cached = self.directory.cache.get((self.number, pointer.offset));
        let block = cached.map_or_else(|| self.read_data(pointer), Ok)?;
        Block::parse(block).ok_or(Fault::malformed(pointer))
    }

    /// Checks a data block that the caller has read together with others, and offers it to the
    /// cache. Returns its content, and whether that is a slice of `stored`.
    pub(super) fn admit(
        &self,
        stored: Bytes,
        pointer: BlockPointer,
    ) -> Result<(Bytes, bool), Fault> {
        verify(&stored, pointer)?;
        let start = stored.as_ptr();
        let block = self.decode(stored).ok_or(Fault::malformed(pointer))?;
        let is_slice = block.as_ptr() == start;
        // The cache counts only the block, so it must not keep the neighbours alive.
        let own = || if is_slice { Bytes::copy_from_slice(&block) } else { block.clone() };
        self.directory.cache.insert_data((self.number, pointer.offset), block.len(), own);
        Ok((block, is_slice))
    }

    /// The content of a checked data block.
    fn decode(&self, stored: Bytes) -> Option<Bytes> {
        match Stored::parse(&stored, self.format)? {
            Stored::Plain(bytes) => {
                let mut block = stored;
                block.truncate(bytes);
                Some(block)
            }
            Stored::Compressed(compressed) => {
                let mut block = vec![0; compressed.bytes];
                compressed.expand(&mut block).map(|()| block.into())
            }
        }
    }

    /// Reads a data block into memory of its own, and offers it to the cache.
    pub(super) fn read_data(&self, pointer: BlockPointer) -> Result<Bytes, Fault> {
        let block = self.decode(self.read_checked(pointer)?).ok_or(Fault::malformed(pointer))?;
        self.directory.cache.insert((self.number, pointer.offset), BlockKind::Data, &block);
        Ok(block)
    }

    #[inline]
    pub(super) fn root(&self) -> Result<Cow<'_, Block>, Error> {
        if let Some(root) = self.pinned_root.get() {
            return Ok(Cow::Borrowed(root));
        }
        let root = self.index_block(self.root).map_err(|fault| self.report(fault, Span::ALL))?;
        Ok(
            if self.root.bytes as u64
                <= (self.tally.bytes / PINNED_ROOT_SHARE).min(PINNED_ROOT_BYTES)
            {
                Cow::Borrowed(self.pinned_root.get_or_init(|| root))
            } else {
                Cow::Owned(root)
            },
        )
    }

    /// The pointers in an entry of the root.
    #[inline]
    pub(super) fn index_and_filter(
        &self,
        root: &Block,
        part: usize,
    ) -> Result<(BlockPointer, BlockPointer), Error> {
        child(root, part)
            .and_then(|(index, _, mut rest)| Some((index, BlockPointer::decode(&mut rest)?)))
            .ok_or_else(|| self.malformed())
    }

    /// Reports an index that passed its checksum and cannot be decoded.
    pub(super) fn malformed(&self) -> Error {
        self.report(Fault::Damaged(self.root.offset, "the index is malformed"), Span::ALL)
    }

    /// Looks up `key`, whose hash is `hash`. `is_oldest` means that no run lies below this file's.
    pub(crate) fn get(&self, key: &[u8], hash: u64, is_oldest: bool) -> Result<Lookup, Error> {
        let Some(position) = self.locate(key, hash, is_oldest)? else { return Ok(Lookup::Absent) };
        position.block()?.get(key).ok_or_else(|| position.report(Fault::malformed(position.data)))
    }

    /// The block that [`Self::get`] reads, if any.
    #[inline]
    pub(super) fn locate(
        &self,
        key: &[u8],
        hash: u64,
        is_oldest: bool,
    ) -> Result<Option<IndexCursor<'_>>, Error> {
        let root = self.root()?;
        let part = root.first_above(key).ok_or_else(|| self.malformed())?;
        if part == root.restarts() {
            return Ok(None);
        }
        let passes = self.passes_filter(&root, part, is_oldest, |it| {
            filter::may_contain(
                it,
                if FilterKind::of(it) == FilterKind::Stems { keys::hash(stem(key)) } else { hash },
            )
        })?;
        if !passes {
            return Ok(None);
        }
        IndexCursor::enter(self, root, part, None, |index| index.first_above(key)).map(Some)
    }

    /// False only if the file has no key in `span` with this stem.
    pub(crate) fn may_have_stem(
        &self,
        span: Span<'_>,
        stem: Stem,
        is_oldest: bool,
    ) -> Result<bool, Error> {
        let root = self.root()?;
        let part = root.first_above(span.start).ok_or_else(|| self.malformed())?;
        if part == root.restarts() {
            return Ok(false);
        }
        // The next filter covers the rest of such a span.
        if tile(&root, part, &[]).end.is_none_or(|end| span.ends_after(end)) {
            return Ok(true);
        }
        self.passes_filter(&root, part, is_oldest, |it| {
            FilterKind::of(it).stem_hash(stem).is_none_or(|hash| filter::may_contain(it, hash))
        })
    }

    /// Asks the filter under an entry of the root, unless reading that would not pay.
    #[inline]
    fn passes_filter(
        &self,
        root: &Block,
        part: usize,
        is_oldest: bool,
        probe: impl Fn(&Bytes) -> bool + Copy,
    ) -> Result<bool, Error> {
        let (index, filter) = self.index_and_filter(root, part)?;
        let cache = &self.directory.cache;
        Ok(match cache.peek((self.number, filter.offset), probe) {
            Some(passes) => passes,
            // The oldest run has most of the filters. If they do not fit the cache, reading one
            // costs as much as reading the data block, and evicts another.
            None if is_oldest && cache.has_among_many((self.number, index.offset)) => true,
            None => {
                let filter = self.load_meta(filter);
                probe(&filter.map_err(|fault| self.report(fault, tile(root, part, &[])))?)
            }
        })
    }

    /// The entries below `key`. Reads one data block at most.
    pub(crate) fn tally_below(&self, key: &[u8]) -> Result<Tally, Error> {
        let Some(position) = IndexCursor::at_or_after(self, key)? else { return Ok(self.tally) };
        let mut tally = position.before;
        if position.keys().start == key {
            return Ok(tally);
        }
        position.with_block(|entries| {
            while entries.step()? && entries.key() < key {
                tally.count(entries.key(), entries.value());
            }
            Some(tally)
        })
    }

    /// The key of the entry that holds the file's `bytes`-th byte of keys and values.
    pub(crate) fn key_at(&self, bytes: u64) -> Result<Vec<u8>, Error> {
        let find = |block: &Block| {
            let behind = block.search(|nth| Some(child(block, nth)?.1.bytes <= bytes))?;
            Some(behind.saturating_sub(1))
        };
        let root = self.root()?;
        let part = find(&root).ok_or_else(|| self.malformed())?;
        let position = IndexCursor::enter(self, root, part, None, find)?;
        let mut tally = position.before;
        position.with_block(|entries| {
            while tally.bytes <= bytes && entries.step()? {
                tally.count(entries.key(), entries.value());
            }
            Some(entries.key().to_vec())
        })
    }
}

pub(super) fn verify(bytes: &[u8], pointer: BlockPointer) -> Result<(), Fault> {
    if crc32c::crc32c(bytes) == pointer.checksum {
        Ok(())
    } else {
        Err(Fault::Damaged(pointer.offset, "the block fails its checksum"))
    }
}

/// An index entry: the block below it, the entries before that block, and the rest of the value.
#[inline]
pub(super) fn child(index: &Block, nth: usize) -> Option<(BlockPointer, Tally, Decoder<'_>)> {
    let mut value = Decoder(index.restart(nth)?.1);
    Some((BlockPointer::decode(&mut value)?, Tally::decode(&mut value)?, value))
}

/// The keys under an entry of `index`, which itself begins at `start`.
pub(super) fn tile<'a>(index: &'a Block, nth: usize, start: &'a [u8]) -> Span<'a> {
    let bound = |nth| index.restart(nth).map(|(key, _)| key);
    Span { start: nth.checked_sub(1).and_then(bound).unwrap_or(start), end: bound(nth) }
}
