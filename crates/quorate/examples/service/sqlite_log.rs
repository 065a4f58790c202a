//! The Raft log in an `SQLite` database, in place of the built-in write-ahead log.

use std::{ops::Range, path::Path};

use quorate::{BoxError, LogChange, LogStorage};
use rusqlite::Connection;

/// Every commit is synced.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS entries (grp INTEGER, idx INTEGER, entry BLOB, PRIMARY KEY (grp, idx));
    CREATE TABLE IF NOT EXISTS named (name TEXT PRIMARY KEY, value BLOB);";
const IN_RANGE: &str = "FROM entries WHERE grp = ? AND idx >= ? AND idx < ?";

pub(crate) struct SqliteLog(pub(crate) Connection);

impl SqliteLog {
    pub(crate) fn open(path: &Path) -> Result<Self, BoxError> {
        let database = Connection::open(path)?;
        database.execute_batch(SCHEMA)?;
        Ok(Self(database))
    }
}

/// The parameters of [`IN_RANGE`].
fn bounds(group: u64, indexes: Range<u64>) -> [i64; 3] {
    [group, indexes.start, indexes.end].map(u64::cast_signed)
}

impl LogStorage for SqliteLog {
    fn write(&mut self, changes: Vec<LogChange>) -> Result<(), BoxError> {
        let transaction = self.0.transaction()?;
        for change in changes {
            match change {
                LogChange::Append { group, first, entries } => {
                    let mut insert = transaction.prepare("INSERT INTO entries VALUES (?, ?, ?)")?;
                    for (index, entry) in (first.cast_signed()..).zip(entries) {
                        insert.execute((group.cast_signed(), index, entry))?;
                    }
                }
                LogChange::Delete { group, indexes } => {
                    transaction.execute(&format!("DELETE {IN_RANGE}"), bounds(group, indexes))?;
                }
                LogChange::Set { name, value: Some(value) } => {
                    transaction.execute("REPLACE INTO named VALUES (?, ?)", (name, value))?;
                }
                LogChange::Set { name, value: None } => {
                    transaction.execute("DELETE FROM named WHERE name = ?", [name])?;
                }
            }
        }
        Ok(transaction.commit()?)
    }

    fn read(
        &mut self,
        group: u64,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Vec<u8>>, BoxError> {
        let mut select = self.0.prepare(&format!("SELECT entry {IN_RANGE} ORDER BY idx"))?;
        let mut rows = select.query(bounds(group, indexes))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(row) = rows.next()?
        {
            let entry: Vec<u8> = row.get(0)?;
            bytes += entry.len();
            entries.push(entry);
        }
        Ok(entries)
    }

    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
        let mut select = self.0.prepare("SELECT name, value FROM named")?;
        Ok(select.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
    }
}
