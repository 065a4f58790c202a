//! The writer of the file: one redb transaction for each call.

use std::{ops::Bound, sync::Arc};

use quorate_engine::{Error, View, Write};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::{LIVE_BYTES_KEY, OWN_TABLE, error::translate, view::FileView};
use crate::blocks::{BlockFile, Report, SharedBlocks, Start};
use quorate_vfs::VfsFile;

/// The number of writes that are checked together for falling between the same two keys of the
/// table.
const STRETCH_WRITES: usize = 32;
/// After about this many bytes in one gap, staged blocks may be written to the file.
const GAP_BYTES_MAX: usize = 1 << 20;

type OpenTable<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// The file after a write.
#[derive(Debug)]
pub(super) struct Flushed {
    pub(super) view: Arc<dyn View>,
    pub(super) live_bytes: u64,
}

/// An open file. Its views return errors once it is dropped.
#[derive(Debug)]
pub(super) struct StateFile {
    database: Database,
    blocks: Arc<BlockFile>,
    report: Arc<Report>,
    /// Bytes of all keys and values.
    pub(super) live_bytes: u64,
}

impl StateFile {
    pub(super) fn open(
        file: Box<dyn VfsFile>,
        start: Start,
        report: &Arc<Report>,
        cache_bytes: usize,
    ) -> Result<Self, Error> {
        let blocks = BlockFile::open(file, start, Arc::clone(report))
            .map_err(|error| translate(redb::Error::Io(error), report))?;
        let blocks = Arc::new(blocks);
        let database = Database::builder()
            .set_cache_size(cache_bytes)
            .create_with_backend(SharedBlocks(Arc::clone(&blocks)))
            .map_err(|error| translate(error, report))?;
        let mut file = Self { database, blocks, report: Arc::clone(report), live_bytes: 0 };
        if let Some(stored) = file.view()?.get(OWN_TABLE, LIVE_BYTES_KEY)? {
            let bytes =
                <[u8; 8]>::try_from(&*stored).map_err(|_| bad_record(report, "the size"))?;
            file.live_bytes = u64::from_le_bytes(bytes);
        }
        Ok(file)
    }

    pub(super) fn view(&self) -> Result<Arc<dyn View>, Error> {
        let read = self.database.begin_read().map_err(|error| translate(error, &self.report))?;
        Ok(Arc::new(FileView::new(read, Arc::clone(&self.report))))
    }

    /// Applies writes to tables, each in key order. They are durable on return, and atomic across a
    /// crash.
    pub(super) fn write<'a>(
        &mut self,
        tables: impl Iterator<Item = (&'a str, Vec<Write<'a>>)>,
    ) -> Result<Flushed, Error> {
        self.live_bytes = self.transact(tables).map_err(|error| translate(error, &self.report))?;
        Ok(Flushed { view: self.view()?, live_bytes: self.live_bytes })
    }

    /// Runs the transaction, and returns the live bytes after it.
    fn transact<'a>(
        &self,
        tables: impl Iterator<Item = (&'a str, Vec<Write<'a>>)>,
    ) -> Result<u64, redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_quick_repair(true);
        let open = |table| transaction.open_table(TableDefinition::new(table));
        let mut live_bytes = self.live_bytes;
        for (table, writes) in tables {
            let replaced_bytes = self.write_table(&mut open(table)?, &writes)?;
            if table != OWN_TABLE.0 {
                let put_bytes: usize = writes.iter().map(pair_bytes).sum();
                live_bytes = (live_bytes + put_bytes as u64).saturating_sub(replaced_bytes as u64);
            }
        }
        open(OWN_TABLE.0)?.insert(LIVE_BYTES_KEY, &live_bytes.to_le_bytes()[..])?;
        transaction.commit()?;
        Ok(live_bytes)
    }

    /// Returns the bytes of the pairs that were replaced or removed.
    fn write_table(
        &self,
        table: &mut OpenTable<'_>,
        mut writes: &[Write<'_>],
    ) -> Result<usize, redb::Error> {
        let relieve = || self.blocks.relieve().map_err(redb::Error::Io);
        let mut replaced_bytes = 0;
        while !writes.is_empty() {
            let in_gap = writes_in_one_gap(table, writes)?;
            let (now, later) = writes.split_at(in_gap.max(STRETCH_WRITES).min(writes.len()));
            if in_gap >= STRETCH_WRITES {
                fill_gap(table, now)?;
                relieve()?;
            } else {
                for (key, value) in now {
                    let old = match value {
                        Some(value) => table.insert(key, value)?,
                        None => table.remove(key)?,
                    };
                    replaced_bytes += old.map_or(0, |old| key.len() + old.value().len());
                    relieve()?;
                }
            }
            writes = later;
        }
        Ok(replaced_bytes)
    }
}

/// The number of leading writes that fall into one gap between the table's keys; 0 if there are too
/// few to check.
fn writes_in_one_gap(table: &OpenTable<'_>, writes: &[Write<'_>]) -> Result<usize, redb::Error> {
    let Some([(first, _), ..]) = writes.first_chunk::<STRETCH_WRITES>() else { return Ok(0) };
    let next = table.range(*first..)?.next().transpose()?;
    let mut bytes = 0;
    let fitting = writes.iter().take_while(|write| {
        bytes += pair_bytes(write);
        bytes <= GAP_BYTES_MAX && next.as_ref().is_none_or(|(next, _)| write.0 < next.value())
    });
    Ok(fitting.count())
}

/// Inserts through a cursor, with which redb builds each page once, and full. An append-only
/// history always takes this path.
fn fill_gap(table: &mut OpenTable<'_>, writes: &[Write<'_>]) -> Result<(), redb::Error> {
    let Some((first, _)) = writes.first() else { return Ok(()) };
    let mut cursor = table.lower_bound_mut(Bound::Included(first))?;
    for (key, value) in writes {
        if let Some(value) = value {
            cursor.insert_before(key, value)?;
        }
    }
    Ok(cursor.close()?)
}

fn pair_bytes(write: &Write<'_>) -> usize {
    let (key, value) = write;
    value.map_or(0, |value| key.len() + value.len())
}

fn bad_record(report: &Report, of: &str) -> Error {
    let location = report.location().to_owned();
    let what = format!("bad record of {of}");
    Error::Corrupt { location, offset: 0, what }
}
