//! The checksums of records, in a form that release 0.1.4 passes over.
//!
//! The state and each write of the outbox end in a *seal*, one more protobuf field. It names the
//! file, the record's number and its length, so a repair finds the record without redb's trees.
//! The rows of a cached key have a checksum in a table of their own.

use std::collections::BTreeSet;

use bytes::Buf;
use prost::Message;
use redb::{ReadableTable, Table, WriteTransaction};

use crate::{CACHE, Error, OUTBOX, STATE, SUMS, State, WAITING, new_id, outbox::Write};

/// The number in the state's seal. Writes count from 1.
pub(crate) const STATE_SEQ: u64 = 0;
/// The tag of field 15, its length, and four bytes to search for.
pub(crate) const SEAL_HEAD: &[u8] = b"\x7a\x1cQDS1";
/// The head, the file, the number, the record's length, and a CRC32C of all before it.
pub(crate) const SEAL_BYTES: usize = SEAL_HEAD.len() + 8 + 8 + 4 + 4;

/// A record with its seal.
pub(crate) fn sealed(record: &impl Message, file: u64, seq: u64) -> Vec<u8> {
    let mut row = record.encode_to_vec();
    let length = u32::try_from(row.len()).unwrap_or(u32::MAX);
    row.extend(
        [SEAL_HEAD, &file.to_be_bytes(), &seq.to_be_bytes(), &length.to_be_bytes()].concat(),
    );
    row.extend(crc32c::crc32c(&row).to_be_bytes());
    row
}

/// The file, number and bytes of the whole record at the end of `bytes`, if there is one.
pub(crate) fn last_record(bytes: &[u8]) -> Option<(u64, u64, &[u8])> {
    let body_end = bytes.len().checked_sub(SEAL_BYTES)?;
    let mut seal = bytes.get(body_end..)?.strip_prefix(SEAL_HEAD)?;
    let file = seal.get_u64();
    let seq = seal.get_u64();
    let length = seal.get_u32();
    let sum = seal.get_u32();
    let row = bytes.get(body_end.checked_sub(length as usize)?..)?;
    (crc32c::crc32c(row.get(..row.len() - 4)?) == sum).then_some((file, seq, row))
}

pub(crate) fn verify(row: &[u8], file: u64, seq: u64) -> Result<(), Error> {
    match seq {
        _ if last_record(row) == Some((file, seq, row)) => Ok(()),
        STATE_SEQ => Err(Error::Damaged("its state fails its checksum".to_owned())),
        _ => Err(Error::Damaged(format!("write {seq} of the outbox fails its checksum"))),
    }
}

/// The file's record of one key.
#[derive(Debug, Default)]
pub(crate) struct CachedKey {
    pub(crate) value: Option<Vec<u8>>,
    /// The number of its last write in the outbox.
    pub(crate) waiting: Option<u64>,
}

impl CachedKey {
    /// `None` for a key without rows.
    pub(crate) fn sum(&self, key: &[u8]) -> Option<u32> {
        let length = self.value.as_ref().map_or(0, |value| value.len() as u64 + 1);
        let numbers = [length, self.waiting.unwrap_or(0)].map(u64::to_be_bytes).concat();
        let parts = [key, &numbers, self.value.as_deref().unwrap_or_default()];
        (self.value.is_some() || self.waiting.is_some())
            .then(|| parts.into_iter().fold(0, crc32c::crc32c_append))
    }
}

/// The three tables that have rows of a key.
pub(crate) struct KeyTables<C, W, S> {
    pub(crate) cache: C,
    pub(crate) waiting: W,
    pub(crate) sums: S,
}

impl<C, W, S> KeyTables<C, W, S>
where
    C: ReadableTable<&'static [u8], &'static [u8]>,
    W: ReadableTable<&'static [u8], u64>,
    S: ReadableTable<&'static [u8], u32>,
{
    /// The key's rows, and whether they fit their checksum.
    fn read(&self, key: &[u8]) -> Result<(CachedKey, bool), Error> {
        let value = self.cache.get(key)?.map(|value| value.value().to_vec());
        let found = CachedKey { value, waiting: self.waiting.get(key)?.map(|seq| seq.value()) };
        let is_whole = found.sum(key) == self.sums.get(key)?.map(|sum| sum.value());
        Ok((found, is_whole))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<CachedKey, Error> {
        let (found, is_whole) = self.read(key)?;
        is_whole
            .then_some(found)
            .ok_or_else(|| Error::Damaged("a cached key fails its checksum".to_owned()))
    }
}

type KeyTable<'t, V> = Table<'t, &'static [u8], V>;

/// The tables in a transaction that writes.
pub(crate) type KeyWriter<'t> =
    KeyTables<KeyTable<'t, &'static [u8]>, KeyTable<'t, u64>, KeyTable<'t, u32>>;

impl<'t> KeyWriter<'t> {
    pub(crate) fn open(change: &'t WriteTransaction) -> Result<Self, Error> {
        let cache = change.open_table(CACHE)?;
        let waiting = change.open_table(WAITING)?;
        Ok(Self { cache, waiting, sums: change.open_table(SUMS)? })
    }

    pub(crate) fn set(&mut self, key: &[u8], rows: &CachedKey) -> Result<(), Error> {
        match &rows.value {
            Some(value) => drop(self.cache.insert(key, &value[..])?),
            None => drop(self.cache.remove(key)?),
        }
        match rows.waiting {
            Some(seq) => drop(self.waiting.insert(key, seq)?),
            None => drop(self.waiting.remove(key)?),
        }
        match rows.sum(key) {
            Some(sum) => drop(self.sums.insert(key, sum)?),
            None => drop(self.sums.remove(key)?),
        }
        Ok(())
    }

    /// Makes the checksums fit the rows. Returns whether any did not.
    fn sum_anew(&mut self) -> Result<bool, Error> {
        let mut keys = BTreeSet::new();
        add_keys(&self.cache, &mut keys)?;
        add_keys(&self.waiting, &mut keys)?;
        add_keys(&self.sums, &mut keys)?;
        let mut has_changed = false;
        for key in keys {
            if let (rows, false) = self.read(&key)? {
                self.set(&key, &rows)?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }
}

fn add_keys<V: redb::Value + 'static>(
    table: &KeyTable<'_, V>,
    keys: &mut BTreeSet<Vec<u8>>,
) -> Result<(), Error> {
    for row in table.iter()? {
        keys.insert(row?.0.value().to_vec());
    }
    Ok(())
}

/// Adds the checksums that a new file lacks, or one that release 0.1.4 has written to, and
/// verifies the outbox. The file's pages have just been verified.
pub(crate) fn complete(change: WriteTransaction, mut state: State) -> Result<(), Error> {
    let is_sealed = state.file != 0;
    if is_sealed {
        State::read(&change.open_table(STATE)?)?;
        for row in change.open_table(OUTBOX)?.iter()? {
            let (seq, row) = row?;
            verify(row.value(), state.file, seq.value())?;
        }
    } else {
        (state.file, state.outbox_bytes) = (new_id().max(1), 0);
        let mut outbox = change.open_table(OUTBOX)?;
        let mut chain = state.delivered_chain();
        for seq in state.delivered + 1..=state.last {
            let previous = chain.take();
            let Some(row) = outbox.get(seq)?.map(|row| row.value().to_vec()) else { continue };
            let write = Write::decode(&row[..])?;
            // That release may have copied a damaged page into an intact one.
            if previous.is_some_and(|previous| !write.follows(previous)) {
                return Err(Error::Damaged(format!(
                    "write {seq} of the outbox fails its checksum"
                )));
            }
            let row = sealed(&write, state.file, seq);
            outbox.insert(seq, &row[..])?;
            (chain, state.outbox_bytes) =
                (Some(write.chain), state.outbox_bytes + row.len() as u64);
        }
    }
    // That release refreshes the cache without a change of the state.
    let has_changed = KeyWriter::open(&change)?.sum_anew()?;
    if has_changed || !is_sealed { state.commit(change) } else { Ok(change.abort()?) }
}
