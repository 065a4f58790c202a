//! Read views of one commit.

use std::{
    fmt,
    ops::ControlFlow,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use quorate_engine::{
    Direction, Error, KeyBounds, Staged, Table, Version, View, Visitor, WriteVisitor,
    is_empty_range,
};
use quorate_vfs::disk_wait;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, TableError};

use super::error::translate;
use crate::blocks::Report;

/// The maximum number of tables in an engine. Views keep a slot for each.
const TABLES_MAX: usize = 32;

type Pairs = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// The memtables of one commit, over the file.
#[derive(Debug)]
pub(super) struct EngineView {
    pub(super) staged: Staged,
    pub(super) version: Version,
    /// Counts the views of an engine.
    pub(super) _held: Arc<()>,
}

impl View for EngineView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.staged.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.staged.scan(table, range, direction, visit)
    }

    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.staged.scan_with_removals(table, range, direction, visit)
    }

    fn version(&self) -> Option<Version> {
        Some(self.version.clone())
    }

    fn damage(&self) -> Option<Error> {
        self.staged.damage()
    }
}

/// One read transaction; each table is opened on first use and stays open.
pub(super) struct FileView {
    transaction: ReadTransaction,
    /// Filled from the front, each once.
    tables: [OnceLock<Opened>; TABLES_MAX],
    report: Arc<Report>,
}

struct Opened {
    table: Table,
    /// `None` for a table that nothing was ever written to; redb's error message if it could not be
    /// opened.
    pairs: Result<Option<Pairs>, String>,
}

impl fmt::Debug for FileView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileView")
            .field("location", &self.report.location())
            .finish_non_exhaustive()
    }
}

impl FileView {
    pub(super) fn new(transaction: ReadTransaction, report: Arc<Report>) -> Self {
        Self { transaction, tables: [const { OnceLock::new() }; TABLES_MAX], report }
    }

    fn table(&self, table: Table) -> Result<Option<&Pairs>, Error> {
        // redb does not tell what it has cached, and one failed read of its file fails all later
        // ones. So a thread that must not wait is refused before each lookup.
        disk_wait::before_wait().map_err(|source| Error::Io {
            location: self.report.location().to_owned(),
            what: "read".into(),
            source,
        })?;
        for slot in &self.tables {
            let opened = slot.get_or_init(|| self.open(table));
            if opened.table == table {
                return opened.pairs.as_ref().map(Option::as_ref).map_err(|what| self.told(what));
            }
        }
        Err(self.told(&format!("more than {TABLES_MAX} tables in one view")))
    }

    fn open(&self, table: Table) -> Opened {
        let pairs = match self.transaction.open_table(TableDefinition::new(table.0)) {
            Ok(pairs) => Ok(Some(pairs)),
            Err(TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(format!("table {}: {error}", table.0)),
        };
        Opened { table, pairs }
    }

    /// The block file's fault behind redb's error message, or else that message.
    fn told(&self, what: &str) -> Error {
        let location = self.report.location().to_owned();
        let unknown = || Error::Backend { location, what: what.to_owned() };
        self.report.first().map_or_else(unknown, |fault| fault.to_error())
    }

    fn fail(&self, error: redb::StorageError) -> Error {
        translate(error, &self.report)
    }
}

impl View for FileView {
    fn damage(&self) -> Option<Error> {
        self.report.damage()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(pairs) = self.table(table)? else {
            return Ok(None);
        };
        let found = pairs.get(key).map_err(|error| self.fail(error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let Some(pairs) = self.table(table)?.filter(|_| !is_empty_range(range)) else {
            return Ok(());
        };
        let mut found = pairs.range(range).map_err(|error| self.fail(error))?;
        loop {
            let Some(pair) = direction.next(&mut found) else {
                return Ok(());
            };
            let (key, value) = pair.map_err(|error| self.fail(error))?;
            if visit(key.value(), value.value()) == ControlFlow::Break(()) {
                return Ok(());
            }
        }
    }
}
