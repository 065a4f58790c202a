//! Rebuilds an intact file from the remains of a damaged one.
//!
//! redb reads a copy in memory as far as it can. Sealed records that its trees no longer lead to
//! are then searched for in the bytes. Writes keep their numbers, so none is delivered twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

use prost::Message;
use redb::{
    Database, ReadTransaction, ReadableDatabase, ReadableTable, StorageBackend,
    backends::InMemoryBackend,
};

use crate::{
    CACHE, Device, Error, FORMAT_VERSION, OUTBOX, OUTBOX_BYTES_MAX, STATE, SUMS, State, is_damage,
    new_id,
    outbox::Write,
    seal::{self, CachedKey, KeyWriter, SEAL_BYTES, SEAL_HEAD, STATE_SEQ},
    sync_directory_of,
};

const SECTOR_BYTES: usize = 4096;

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRepair {
    /// The number of writes in the new outbox.
    pub saved: u64,
    /// The number of outbox writes that could not be read.
    pub lost: u64,
    /// The new path of the damaged file.
    pub damaged_file: PathBuf,
}

/// The data that could be read.
#[derive(Default)]
struct Remains {
    state: Option<State>,
    /// The rows of the outbox, not yet verified.
    rows: BTreeMap<u64, Vec<u8>>,
    /// Verified keys that have no write in the outbox.
    cache: Vec<(Vec<u8>, CachedKey)>,
}

impl Device {
    /// Replaces a damaged file by one with its intact records, and keeps the damaged one beside it.
    /// `None` if the file is not damaged. The cache may lack keys until the next refresh.
    ///
    /// # Errors
    /// [`Error::Storage`], also if the device's state cannot be recovered from the file.
    pub fn repair(path: &Path) -> Result<Option<DeviceRepair>, Error> {
        match Self::open(path, None) {
            Err(Error::Damaged(_)) => {}
            opened => return opened.map(|_| None),
        }
        let image = read_sectors(&mut File::open(path)?)?;
        let (state, writes, cache) = salvage(&image).ok_or_else(|| {
            let why = "no device's state is left in it: move it away, and create a new device";
            Error::Storage(why.to_owned())
        })?;
        let beside = |suffix: &str| {
            let mut name = path.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        };
        let new = beside(".new");
        let mut damaged_file = beside(".damaged");
        let mut number = 1;
        while damaged_file.try_exists()? {
            number += 1;
            damaged_file = beside(&format!(".damaged{number}"));
        }
        let saved = writes.len() as u64;
        let lost = (state.last - state.delivered).saturating_sub(saved);
        File::create(&new)?.set_permissions(fs::metadata(path)?.permissions())?;
        Self(Database::create(&new)?).fill(state, &writes, &cache)?;
        // With a link the device has a file at every moment. Not every file system has links.
        fs::hard_link(path, &damaged_file).or_else(|_| fs::rename(path, &damaged_file))?;
        fs::rename(&new, path)?;
        sync_directory_of(path)?;
        Ok(Some(DeviceRepair { saved, lost, damaged_file }))
    }

    fn fill(
        &self,
        state: State,
        writes: &BTreeMap<u64, Write>,
        cache: &[(Vec<u8>, CachedKey)],
    ) -> Result<(), Error> {
        let change = self.begin_write()?;
        let mut state = State { file: new_id().max(1), outbox_bytes: 0, ..state };
        {
            let mut outbox = change.open_table(OUTBOX)?;
            let mut keys = KeyWriter::open(&change)?;
            cache.iter().try_for_each(|(key, rows)| keys.set(key, rows))?;
            for (seq, write) in writes {
                state.outbox_bytes += write.enqueue(&mut outbox, &mut keys, state.file, *seq)?;
            }
        }
        state.commit(change)
    }
}

/// Whether the file begins with neither redb's magic nor anything that a device writes.
pub(crate) fn is_foreign(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(OUTBOX_BYTES_MAX).read_to_end(&mut head));
    let has = |mark: &[u8]| head.windows(mark.len()).any(|it| it == mark);
    read.is_ok() && !head.starts_with(b"redb") && !has(SEAL_HEAD) && !has(b"cacheoutbox")
}

/// The file's bytes, with zeros for its unreadable sectors.
pub(crate) fn read_sectors(file: &mut (impl Read + Seek)) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.seek(SeekFrom::End(0))?).map_err(io::Error::other)?;
    let mut image = vec![0; length];
    for (sector, offset) in image.chunks_mut(SECTOR_BYTES).zip((0..).step_by(SECTOR_BYTES)) {
        file.seek(SeekFrom::Start(offset))?;
        match file.read_exact(sector) {
            Err(error) if is_damage(&error) => sector.fill(0),
            read => read?,
        }
    }
    Ok(image)
}

type Salvage = (State, BTreeMap<u64, Write>, Vec<(Vec<u8>, CachedKey)>);

fn salvage(image: &[u8]) -> Option<Salvage> {
    let mut remains = Remains::default();
    // redb trusts the pages of a file that it has not verified, and may panic on them.
    let _ = catch_unwind(AssertUnwindSafe(|| remains.read_trees(image)));
    let heads = image.windows(SEAL_HEAD.len()).enumerate().filter(|(_, it)| *it == SEAL_HEAD);
    let found: Vec<_> =
        heads.filter_map(|(at, _)| seal::last_record(image.get(..at + SEAL_BYTES)?)).collect();
    let mut state = newest_state(remains.state, &found)?;

    // Freed pages have older copies of a write, which are as good unless they disagree.
    let mut copies: BTreeMap<u64, BTreeSet<&[u8]>> = BTreeMap::new();
    for (_, seq, row) in
        found.iter().filter(|(file, seq, _)| *file == state.file && *seq > state.delivered)
    {
        copies.entry(*seq).or_default().insert(row);
    }
    let copies = copies.into_iter().filter(|(_, rows)| rows.len() == 1);
    let copies = copies.filter_map(|(seq, rows)| Some((seq, Write::decode(*rows.first()?).ok()?)));
    let mut writes: BTreeMap<u64, Write> = copies.collect();
    let mut chain = state.delivered_chain().map(|chain| (state.delivered, chain));
    for (seq, row) in remains.rows.range(state.delivered + 1..) {
        let Ok(write) = Write::decode(&row[..]) else { continue };
        // A write of release 0.1.4 has no seal, but continues the checksum of the one before.
        let follows =
            chain.is_some_and(|(before, chain)| before + 1 == *seq && write.follows(chain));
        chain = Some((*seq, write.chain));
        if follows || seal::verify(row, state.file, *seq).is_ok() {
            writes.insert(*seq, write);
        }
    }
    if let Some((seq, write)) = writes.last_key_value().filter(|(seq, _)| **seq >= state.last) {
        (state.last, state.chain) = (*seq, write.chain);
    }
    Some((state, writes, remains.cache))
}

/// The state that redb has `read`, or a newer one among the records that were `found`.
fn newest_state(read: Option<State>, found: &[(u64, u64, &[u8])]) -> Option<State> {
    let sealed = found.iter().filter(|(_, seq, _)| *seq == STATE_SEQ);
    let mut states: Vec<State> =
        sealed.filter_map(|(_, _, row)| State::decode(*row).ok()).collect();
    // A value may hold records of another file. Without the trees they cannot be distinguished.
    let file = read.as_ref().or(states.first())?.file;
    if read.is_none() && states.iter().any(|state| state.file != file) {
        return None;
    }
    states.retain(|state| state.file == file);
    states.into_iter().chain(read).max_by_key(|state| state.generation)
}

impl Remains {
    fn read_trees(&mut self, image: &[u8]) -> Option<()> {
        let backend = InMemoryBackend::new();
        backend.set_len(image.len() as u64).ok()?;
        backend.write(0, image).ok()?;
        let database = Database::builder().create_with_backend(backend).ok()?;
        let view = database.begin_read().ok()?;
        let row = view.open_table(STATE).ok()?.get_owned(()).ok()??;
        let state = State::decode(row.value()).ok()?;
        // Only a state of release 0.1.4 lacks a seal, and it has neither of the newer fields.
        let is_old =
            (state.file, state.generation) == (0, 0) && state.encode_to_vec() == row.value();
        let is_whole = is_old || seal::verify(row.value(), state.file, STATE_SEQ).is_ok();
        let waiting = state.last.checked_sub(state.delivered)?;
        (is_whole && state.version == FORMAT_VERSION && waiting < OUTBOX_BYTES_MAX).then_some(())?;
        let numbers = state.delivered + 1..=state.last;
        let outbox = view.open_table(OUTBOX);
        self.state = Some(state);
        let outbox = outbox.ok()?;
        self.rows
            .extend(numbers.filter_map(|seq| Some((seq, outbox.get(seq).ok()??.value().to_vec()))));
        self.read_cache(&view, image.len())
    }

    fn read_cache(&mut self, view: &ReadTransaction, rows_max: usize) -> Option<()> {
        let cache = view.open_table(CACHE).ok()?;
        let sums = view.open_table(SUMS).ok()?;
        for (key, value) in cache.iter().ok()?.take(rows_max).map_while(Result::ok) {
            let rows = CachedKey { value: Some(value.value().to_vec()), waiting: None };
            if rows.sum(key.value()) == sums.get(key.value()).ok()?.map(|sum| sum.value()) {
                self.cache.push((key.value().to_vec(), rows));
            }
        }
        Some(())
    }
}
