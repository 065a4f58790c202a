//! The replicated state: a journal in an `SQLite` database, with one transaction for each batch.

use std::{
    io::{BufRead, BufReader, Read},
    path::PathBuf,
};

use parking_lot::Mutex;
use quorate::{Batch, BoxError, FrozenState, LogPosition, Machine, MessagePack};
use rusqlite::{Connection, OptionalExtension, Transaction};
use serde::{Deserialize, Serialize};

/// Commits are not synced, since the Raft log replays them.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS lines (number INTEGER PRIMARY KEY, tag TEXT, line TEXT);
    CREATE TABLE IF NOT EXISTS raft AS SELECT 0 AS applied, 0 AS owner, 0 AS syncs;";

/// A command must not use the database's clock or random numbers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Is answered with the line's number. Its client can find it again by the tag.
    Append { tag: String, line: String },
    /// Deletes all lines that have this text, and is answered with their count.
    Delete(String),
}

pub(crate) struct Journal {
    pub(crate) path: PathBuf,
    pub(crate) database: Mutex<Connection>,
    position: LogPosition,
}

impl Journal {
    pub(crate) fn open(path: PathBuf) -> Result<Self, BoxError> {
        let database = Connection::open(&path)?;
        database.execute_batch(SCHEMA)?;
        let (index, owner): (i64, i64) =
            database.query_row("SELECT applied, owner FROM raft", [], |row| row.try_into())?;
        let position = LogPosition { index: index.try_into()?, owner: owner.try_into()? };
        Ok(Self { path, database: Mutex::new(database), position })
    }

    /// All lines with their numbers.
    pub(crate) fn lines(&self) -> rusqlite::Result<Vec<(i64, String)>> {
        let database = self.database.lock();
        let mut all = database.prepare("SELECT number, line FROM lines ORDER BY number")?;
        all.query_map([], |row| row.try_into())?.collect()
    }

    /// The number of the first line with this tag.
    pub(crate) fn find(&self, tag: &str) -> rusqlite::Result<Option<i64>> {
        let query = "SELECT number FROM lines WHERE tag = ? ORDER BY number";
        self.database.lock().query_row(query, [tag], |row| row.get(0)).optional()
    }

    /// Commits `change` together with the position, so that a crash keeps both or neither.
    fn commit<T>(
        &mut self,
        position: LogPosition,
        change: impl FnOnce(&Transaction<'_>) -> Result<T, BoxError>,
    ) -> Result<T, BoxError> {
        let transaction = self.database.get_mut().transaction()?;
        let outcome = change(&transaction)?;
        let numbers = [position.index, position.owner].map(u64::cast_signed);
        transaction.execute("UPDATE raft SET applied = ?, owner = ?", numbers)?;
        transaction.commit()?;
        self.position = position;
        Ok(outcome)
    }
}

impl Machine for Journal {
    type Command = Command;
    type Answer = i64;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<i64>, BoxError> {
        self.commit(batch.position(), |transaction| {
            let mut append = transaction.prepare("INSERT INTO lines (tag, line) VALUES (?, ?)")?;
            let mut delete = transaction.prepare("DELETE FROM lines WHERE line = ?")?;
            batch.try_map(|_index, command| match command {
                Command::Append { tag, line } => Ok(append.insert([tag, line])?),
                Command::Delete(line) => Ok(delete.execute([line])?.try_into()?),
            })
        })
    }

    /// A read transaction on a second connection freezes the state at its first query.
    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let frozen = Connection::open(&self.path)?;
        frozen.execute_batch("BEGIN")?;
        frozen.query_row("SELECT applied FROM raft", [], |_| Ok(()))?;
        Ok(FrozenState::new(move |to| {
            let mut all = frozen.prepare("SELECT number, tag, line FROM lines ORDER BY number")?;
            for row in all.query_map([], |row| <(i64, String, String)>::try_from(row))? {
                writeln!(to, "{}", serde_json::to_string(&row?)?)?;
            }
            Ok(())
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.commit(position, |transaction| {
            transaction.execute("DELETE FROM lines", [])?;
            let mut insert = transaction.prepare("INSERT INTO lines VALUES (?, ?, ?)")?;
            for row in BufReader::new(from).lines() {
                insert.execute(serde_json::from_str::<(i64, String, String)>(&row?)?)?;
            }
            Ok(())
        })
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.position)
    }

    /// One synced commit makes all earlier ones durable. A checkpoint would wait for snapshots.
    fn sync(&self) -> Result<(), BoxError> {
        Ok(self.database.lock().execute_batch(
            "PRAGMA synchronous = FULL;
             UPDATE raft SET syncs = syncs + 1;
             PRAGMA synchronous = NORMAL;",
        )?)
    }
}
