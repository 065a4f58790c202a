//! A file of checksummed blocks, as redb's storage backend.
//!
//! redb writes while it holds locks that its readers need, and it reads on threads that serve
//! clients. So a write only stages its blocks in memory. They reach the file in a sync, or between
//! two calls into redb ([`BlockFile::relieve`]), when redb holds no lock. A disk that hangs in a
//! write or a sync therefore blocks no reader.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    fault::Report,
    header::{Header, NAME, PAYLOAD_BYTES, VERSION, VERSION_UNSALTED},
    layout::{
        BLOCK, BLOCK_BYTES, HEADER_BLOCKS, LENGTH_BYTES_MAX, data_offset, file_bytes, place,
        run_blocks, sum_offset,
    },
    memory::{Expected, Memory},
    sums::{Group, NEVER_WRITTEN, Salt, block_sum},
};
use quorate_vfs::VfsFile;

/// Staged blocks are written between two calls into redb once they reach this size.
const RELIEVED_BYTES: usize = 1 << 20;
/// A commit that stages more than this writes the blocks itself, under redb's locks. If the disk
/// hangs then, a few pages are unreadable.
const STAGED_BYTES_MAX: usize = 16 << 20;

/// The generation step between two openings of a file: the upper half of a generation counts
/// openings, the lower half syncs. It is even, so that the first sync after an opening writes the
/// other header slot than the one that was read.
const OPENING: u64 = 1 << 32;

/// Whether a file is new or already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The file is empty and gets a header with this salt.
    New(u64),
    /// The file has a header.
    Existing,
}

/// A file of checksummed blocks. Any number of threads may read it while one writes.
#[derive(Debug)]
pub(crate) struct BlockFile {
    file: Box<dyn VfsFile>,
    report: Arc<Report>,
    /// Held while the file is modified, including the disk I/O. Lock order: this one first, then
    /// those below in order.
    writing: Mutex<Sizes>,
    /// Held while the sums of a group are read.
    loading: Mutex<()>,
    /// Neither this nor `header` is held during disk I/O.
    memory: RwLock<Memory>,
    header: Mutex<Head>,
    /// The generation that was found at the opening.
    found: u64,
    salt: Salt,
    /// A sync failed: the data on disk is unreliable, and nothing more is written.
    dead: AtomicBool,
}

/// Physical sizes in bytes.
#[derive(Debug)]
struct Sizes {
    /// The size of the file.
    file: u64,
    /// Whether the file may be longer than the logical length needs, and is to be truncated after
    /// the next sync.
    shrunk: bool,
}

#[derive(Debug)]
struct Head {
    header: Header,
    /// Whether it, or any block, changed since the last sync.
    dirty: bool,
}

impl BlockFile {
    /// Opens `file`. The header is written anew, with a generation that no crash can have left
    /// behind anywhere.
    ///
    /// # Errors
    /// Errors of the file; `InvalidData` if it has no valid header or is shorter than the header
    /// says.
    pub(crate) fn open(
        file: Box<dyn VfsFile>,
        start: Start,
        report: Arc<Report>,
    ) -> io::Result<Self> {
        let header = match start {
            Start::New(salt) => Header::new(salt),
            Start::Existing => read_header(&*file, &report)?,
        };
        let size = file.size_bytes().map_err(|error| report.io("size".into(), &error))?;
        report.set_file_bytes(size);
        let blocks = Self {
            file,
            report,
            writing: Mutex::new(Sizes { file: size, shrunk: true }),
            loading: Mutex::default(),
            memory: RwLock::default(),
            found: header.generation,
            salt: header.salt,
            header: Mutex::new(Head { header, dirty: true }),
            dead: AtomicBool::new(false),
        };
        blocks.start(start)?;
        Ok(blocks)
    }

    /// Skips any generation that a crashed sync may have used for sums, makes the header durable,
    /// and truncates the file to its length.
    fn start(&self, start: Start) -> io::Result<()> {
        match start {
            Start::New(_) => self.resize_physical(&mut self.sizes(), file_bytes(0))?,
            // The data just read may not be synced yet, if the process died but the machine did
            // not.
            Start::Existing => self.sync_file()?,
        }
        self.head().header.generation += OPENING;
        self.sync_data()
    }

    fn head(&self) -> MutexGuard<'_, Head> {
        self.header.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn memory(&self) -> RwLockReadGuard<'_, Memory> {
        self.memory.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn memory_mut(&self) -> RwLockWriteGuard<'_, Memory> {
        self.memory.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn sizes(&self) -> MutexGuard<'_, Sizes> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether sums of `generation` can be on disk: from before the opening, the sync that a crash
    /// interrupted included, or from after it. If not, the header that was found is older than the
    /// last one that was synced.
    fn is_possible(&self, generation: u64) -> bool {
        let newest = self.head().header.generation + 1;
        generation <= self.found + 1 || (self.found + OPENING..=newest).contains(&generation)
    }

    fn check_alive(&self) -> io::Result<()> {
        if self.dead.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync failed"));
        }
        Ok(())
    }

    fn sync_file(&self) -> io::Result<()> {
        self.file.sync_data().map_err(|error| {
            self.dead.store(true, Ordering::Release);
            self.report.io("sync".into(), &error)
        })
    }

    fn write_physical(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check_alive()?;
        self.file
            .write_all_at(bytes, offset)
            .map_err(|error| self.report.io(format!("write at {offset}"), &error))
    }

    fn read_physical(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof {
                self.report.corrupt(offset, "the file ends before this block does")
            } else {
                self.report.io(format!("read at {offset}"), &error)
            }
        })
    }

    /// Validates an access, which lies either within block 0 or on whole blocks.
    fn check_access(&self, offset: u64, len: usize) -> io::Result<Access> {
        let end = offset.checked_add(len as u64).filter(|end| *end <= LENGTH_BYTES_MAX);
        let refuse = |what: &str| {
            let text = format!("{what}: offset {offset}, {len} bytes");
            Err(io::Error::new(io::ErrorKind::InvalidInput, text))
        };
        let Some(end) = end else {
            return refuse("access beyond the largest file");
        };
        if end > self.head().header.length {
            return refuse("access beyond the end");
        }
        if offset < BLOCK && end <= PAYLOAD_BYTES as u64 {
            return Ok(Access::Head(usize::try_from(offset).unwrap_or(PAYLOAD_BYTES)));
        }
        if offset < BLOCK || !offset.is_multiple_of(BLOCK) || !end.is_multiple_of(BLOCK) {
            return refuse("access that is neither in the header nor of whole blocks");
        }
        Ok(Access::Blocks(offset / BLOCK))
    }

    /// Reads adjacent whole blocks of one group, and checks them.
    fn read_run(&self, first: u64, out: &mut [u8]) -> io::Result<()> {
        if self.read_once(first, out)?.is_none() {
            return Ok(());
        }
        // Retry with writers excluded: a write may have come between reading the bytes and their
        // sum.
        let _unchanged = self.sizes();
        let Some((block, what)) = self.read_once(first, out)? else { return Ok(()) };
        let (number, _) = place(first);
        let damaged = self.memory_mut().group(number).and_then(|group| group.damaged);
        Err(self.bad_block(block, what, number, damaged))
    }

    /// Reads the blocks once. Returns the first that fails its checksum, with the reason.
    fn read_once(&self, first: u64, out: &mut [u8]) -> io::Result<Option<(u64, &'static str)>> {
        let expected = self.expected(first, out.len() / BLOCK_BYTES)?;
        if expected.iter().any(|block| matches!(block, Expected::Sum(_))) {
            self.read_physical(out, data_offset(first))?;
        }
        let mut blocks = (first..).zip(out.chunks_mut(BLOCK_BYTES).zip(expected));
        Ok(blocks.find_map(|(number, (out, expected))| match expected {
            Expected::Staged(bytes) => {
                out.copy_from_slice(&bytes);
                None
            }
            Expected::Sum(NEVER_WRITTEN) => Some((number, "has no checksum")),
            Expected::Sum(sum) if sum == block_sum(self.salt, number, out) => None,
            Expected::Sum(_) => Some((number, "fails its checksum")),
        }))
    }

    /// The error for a block that fails its check. If its group's newer sum block may be lost, the
    /// error names that block.
    fn bad_block(&self, block: u64, what: &str, group: u32, damaged: Option<u8>) -> io::Error {
        let at = data_offset(block);
        match damaged.map(|slot| sum_offset(group, slot)) {
            None => self.report.corrupt(at, format!("block {block} {what}")),
            Some(offset) => self.report.corrupt(
                offset,
                format!("this checksum block is invalid, and block {block} at {at} {what} in the previous one"),
            ),
        }
    }

    /// The expected content of `count` blocks from `first` on, all in one group.
    fn expected(&self, first: u64, count: usize) -> io::Result<Vec<Expected>> {
        if let Some(expected) = self.memory().expected(first, count) {
            return Ok(expected);
        }
        let memory = self.with_group(place(first).0)?;
        memory.expected(first, count).ok_or_else(|| io::Error::other("a group just loaded is gone"))
    }

    /// Locks the in-memory state, first loading group `number` if it is not cached.
    fn with_group(&self, number: u32) -> io::Result<RwLockWriteGuard<'_, Memory>> {
        let memory = self.memory_mut();
        if memory.has(number) {
            return Ok(memory);
        }
        drop(memory);
        // Load one at a time: another thread could otherwise load, change, write and evict the
        // group meanwhile, making this read stale.
        let _loading = self.loading.lock().unwrap_or_else(PoisonError::into_inner);
        let is_missing = !self.memory().has(number);
        let loaded = is_missing.then(|| self.load(number)).transpose()?;
        let mut memory = self.memory_mut();
        if let Some(group) = loaded {
            memory.insert(number, group);
        }
        Ok(memory)
    }

    fn load(&self, number: u32) -> io::Result<Group> {
        let mut slots = vec![0; 2 * BLOCK_BYTES];
        self.read_physical(&mut slots, sum_offset(number, 0))?;
        let mut newest = Group::newest(self.salt, &slots, number);
        if !matches!(newest, Ok(Group { damaged: None, .. })) {
            // The read may have been misdirected; without a retry, stale sums would be kept
            // permanently.
            self.read_physical(&mut slots, sum_offset(number, 0))?;
            newest = Group::newest(self.salt, &slots, number);
        }
        let group = newest.map_err(|slot| {
            let what = format!("no valid checksum block for group {number}");
            self.report.corrupt(sum_offset(number, slot), what)
        })?;
        if !self.is_possible(group.generation) {
            let what = format!(
                "checksums of generation {}, but the header was of {}: a newer one was lost",
                group.generation, self.found
            );
            return Err(self.report.corrupt(sum_offset(number, group.slot), what));
        }
        Ok(group)
    }

    /// Stages blocks in memory. Writes to disk only if too much is staged and no other thread is
    /// already writing.
    fn write_blocks(&self, block: u64, data: &[u8]) -> io::Result<()> {
        self.check_alive()?;
        let staged_bytes = self.memory_mut().stage(block, data);
        self.head().dirty = true;
        if staged_bytes > STAGED_BYTES_MAX
            && let Ok(_sizes) = self.writing.try_lock()
        {
            return self.finally(self.write_staged());
        }
        Ok(())
    }

    /// Writes the staged blocks if there are many. Call it between two calls into redb, when it
    /// blocks no reader.
    ///
    /// # Errors
    /// Errors of the file, which are fatal.
    pub(crate) fn relieve(&self) -> io::Result<()> {
        if self.memory().staged_bytes() < RELIEVED_BYTES {
            return Ok(());
        }
        let _sizes = self.sizes();
        self.check_alive()?;
        self.finally(self.write_staged())
    }

    /// Writes all blocks staged so far. The caller holds `writing`.
    fn write_staged(&self) -> io::Result<()> {
        let mut next = 0;
        while let Some((first, blocks)) = self.staged_run(next) {
            next = first + blocks.len() as u64;
            self.write_physical(&blocks.concat(), data_offset(first))?;
            let sum = |(number, bytes): (u64, &Arc<[u8]>)| block_sum(self.salt, number, bytes);
            let sums: Vec<u32> = (first..).zip(&blocks).map(sum).collect();
            self.with_group(place(first).0)?.wrote(first, &blocks, &sums);
        }
        Ok(())
    }

    fn staged_run(&self, from: u64) -> Option<(u64, Vec<Arc<[u8]>>)> {
        self.memory().staged_run(from)
    }

    /// Makes an error in `outcome` fatal: nothing is written after it.
    fn finally(&self, outcome: io::Result<()>) -> io::Result<()> {
        if outcome.is_err() {
            self.dead.store(true, Ordering::Release);
        }
        outcome
    }

    fn read_blocks(&self, mut block: u64, mut out: &mut [u8]) -> io::Result<()> {
        while !out.is_empty() {
            let most = usize::try_from(run_blocks(block)).unwrap_or(1) * BLOCK_BYTES;
            let (run, rest) = out.split_at_mut(out.len().min(most));
            self.read_run(block, run)?;
            block += (run.len() / BLOCK_BYTES) as u64;
            out = rest;
        }
        Ok(())
    }

    /// Makes everything durable; any error is fatal.
    fn sync_with(&self, sizes: &mut Sizes) -> io::Result<()> {
        self.check_alive()?;
        self.finally(self.write_and_sync(sizes))
    }

    /// Writes the staged blocks, writes the changed sums to their older slots, syncs, and then
    /// truncates the file if it is too long.
    fn write_and_sync(&self, sizes: &mut Sizes) -> io::Result<()> {
        let Some(header) = self.next_header() else { return Ok(()) };
        self.write_staged()?;
        self.write_sums(header.generation)?;
        for number in Header::copies(Header::slot(header.generation)) {
            self.write_physical(&header.encode(number), u64::from(number) * BLOCK)?;
        }
        self.sync_file()?;
        if std::mem::take(&mut sizes.shrunk) && sizes.file > file_bytes(header.length) {
            self.resize_physical(sizes, file_bytes(header.length))?;
        }
        Ok(())
    }

    /// The header for a sync, with a generation of its own; `None` if nothing changed since the
    /// last one.
    fn next_header(&self) -> Option<Header> {
        let mut head = self.head();
        if !std::mem::take(&mut head.dirty) {
            return None;
        }
        head.header.generation += 1;
        Some(head.header.clone())
    }

    /// Writes the changed sums. The caller holds `writing`, so no sum changes meanwhile, and a
    /// group stays cached until it is written.
    fn write_sums(&self, generation: u64) -> io::Result<()> {
        let encode = |(number, group): (u32, &Group)| {
            (number, 1 - group.slot, group.encode(self.salt, number, generation))
        };
        let next_dirty = |from| self.memory().next_dirty(from).map(encode);
        let mut next = next_dirty(0);
        while let Some((number, slot, block)) = next {
            self.write_physical(&block, sum_offset(number, slot))?;
            if let Some(group) = self.memory_mut().group(number) {
                (group.slot, group.generation, group.dirty) = (slot, generation, false);
                group.damaged = None;
            }
            next = next_dirty(number);
        }
        Ok(())
    }

    fn resize_physical(&self, sizes: &mut Sizes, bytes: u64) -> io::Result<()> {
        self.file
            .set_len(bytes)
            .map_err(|error| self.report.io(format!("resize to {bytes} bytes"), &error))?;
        sizes.file = bytes;
        self.report.set_file_bytes(bytes);
        Ok(())
    }

    /// Clears the sums of the blocks beyond `length`, so that they count as never written when the
    /// file grows again.
    fn forget_blocks(&self, length: u64) -> io::Result<()> {
        let end = length.div_ceil(BLOCK).max(1);
        let (number, index) = place(end);
        // A group that keeps only some of its blocks must be loaded to record which.
        let mut memory = if index > 0 { self.with_group(number)? } else { self.memory_mut() };
        memory.forget_from(end);
        Ok(())
    }

    fn grow(&self, sizes: &mut Sizes, length: u64) -> io::Result<()> {
        if sizes.shrunk {
            self.sync_with(sizes)?;
        }
        if file_bytes(length) > sizes.file {
            self.resize_physical(sizes, file_bytes(length))?;
            self.sync_file()?;
        }
        Ok(())
    }
}

/// The target of an access.
enum Access {
    /// The header, from this byte of logical block 0 on.
    Head(usize),
    /// Whole blocks, from this one on.
    Blocks(u64),
}

fn read_header(file: &dyn VfsFile, report: &Report) -> io::Result<Header> {
    let size = file.size_bytes().map_err(|error| report.io("size".into(), &error))?;
    let mut bytes = vec![0; usize::try_from(size.min(HEADER_BLOCKS * BLOCK)).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0)
        .map_err(|error| report.io("read the header".into(), &error))?;
    if let Some(found) = Header::later_version(&bytes) {
        let what = format!(
            "unknown version of the state format: it says {found} at offset {}, and this program reads {VERSION_UNSALTED} to {VERSION}",
            NAME.len()
        );
        return Err(report.io(what, &io::ErrorKind::Unsupported.into()));
    }
    if size < HEADER_BLOCKS * BLOCK {
        return Err(report.corrupt(size, "the file ends inside its header"));
    }
    let header = Header::newest(&bytes)
        .ok_or_else(|| report.corrupt(0, "none of the four header blocks is valid"))?;
    let needed = file_bytes(header.length);
    if size < needed {
        let what = format!("the file ends here, but its header says {needed} bytes");
        return Err(report.corrupt(size, what));
    }
    Ok(header)
}

/// The operations of [redb's backend](super::SharedBlocks).
impl BlockFile {
    pub(crate) fn len(&self) -> u64 {
        self.head().header.length
    }

    pub(crate) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match self.check_access(offset, out.len())? {
            Access::Head(start) => {
                let head = self.head();
                let bytes = head.header.payload.get(start..start + out.len());
                out.copy_from_slice(bytes.unwrap_or_default());
                Ok(())
            }
            Access::Blocks(block) => self.read_blocks(block, out),
        }
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        if len > LENGTH_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{len} bytes is beyond the largest file"),
            ));
        }
        let mut sizes = self.sizes();
        let old = self.head().header.length;
        if len > old {
            self.grow(&mut sizes, len)?;
        } else if len < old {
            self.forget_blocks(len)?;
            sizes.shrunk = true;
        }
        let mut head = self.head();
        head.header.length = len;
        head.dirty = true;
        Ok(())
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.sync_with(&mut self.sizes())
    }

    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self.check_access(offset, data.len())? {
            Access::Head(start) => {
                let mut head = self.head();
                head.dirty = true;
                let place = head.header.payload.get_mut(start..start + data.len());
                place.unwrap_or_default().copy_from_slice(data);
                Ok(())
            }
            Access::Blocks(block) => self.write_blocks(block, data),
        }
    }

    /// Syncs once more so that both header slots agree. A cleanly closed file thus has four copies
    /// of its header.
    pub(crate) fn close(&self) -> io::Result<()> {
        if self.dead.load(Ordering::Acquire) {
            return Ok(());
        }
        self.head().dirty = true;
        self.sync_data()
    }
}
