//! Files that are written beside the engine, and then take the place of key ranges.

use std::{collections::BTreeMap, fmt, sync::Arc};

use quorate_engine::{Error, Table};

use crate::{
    directory::Directory,
    engine::check_size,
    flush::Ranges,
    keys::Span,
    segment::{self, Run},
    table::writer::{Purpose, RunWriter},
};

/// Writes sorted pairs to new files, on any thread. Dropping it removes them.
pub struct IngestWriter {
    /// Declared first, so that its file is unused by the time `files` is dropped.
    current: Option<(Table, RunWriter)>,
    files: IngestFiles,
    directory: Arc<Directory>,
    has_failed: bool,
}

/// Durable files for [`Lsm::replace`](crate::Lsm::replace) of the engine that made their writer.
/// Dropping them unused removes them; so does a restart.
#[derive(Default)]
pub struct IngestFiles {
    runs: Vec<(Table, Run)>,
    directory: Option<Arc<Directory>>,
}

impl IngestWriter {
    pub(crate) fn new(directory: &Arc<Directory>) -> Self {
        let files = IngestFiles { runs: Vec::new(), directory: Some(Arc::clone(directory)) };
        Self { current: None, files, directory: Arc::clone(directory), has_failed: false }
    }

    /// Adds a pair. Tables come one after another, in any order; their keys ascend strictly.
    ///
    /// # Errors
    /// A pair is out of order or too large, a write failed, or the engine is closed. An error is
    /// final for the writer, and does not affect the engine.
    pub fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.check_alive()?;
        let outcome = self.add(table, key, value);
        self.has_failed = outcome.is_err();
        outcome
    }

    /// Makes the files durable.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn finish(mut self) -> Result<IngestFiles, Error> {
        self.check_alive()?;
        self.end_table()?;
        if !self.files.runs.is_empty() {
            self.directory.sync()?;
        }
        Ok(self.files)
    }

    fn add(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_size(&self.directory, table, (key, Some(value)))?;
        if self.current.as_ref().is_some_and(|(current, _)| *current != table) {
            self.end_table()?;
            if self.files.runs.iter().any(|(earlier, _)| *earlier == table) {
                let what = format!("table {} was ended by a pair of another table", table.0);
                return Err(self.directory.refuse(what));
            }
        }
        let begin = || (table, RunWriter::new(&self.directory, table.0, 0, Purpose::Ingest));
        self.current.get_or_insert_with(begin).1.add(key, Some(value))
    }

    fn end_table(&mut self) -> Result<(), Error> {
        if let Some((table, writer)) = self.current.take() {
            self.files.runs.push((table, writer.finish(Span::ALL)?));
        }
        Ok(())
    }

    fn check_alive(&self) -> Result<(), Error> {
        if self.has_failed { Err(self.directory.refuse("an earlier put failed")) } else { Ok(()) }
    }
}

impl IngestFiles {
    /// Their size on disk.
    pub fn size_bytes(&self) -> u64 {
        self.runs.iter().map(|(_, run)| segment::disk_bytes(run)).sum()
    }

    /// The segments within `clear`, which must hold every pair. A file may span several ranges.
    pub(crate) fn within(
        &self,
        directory: &Arc<Directory>,
        clear: &Ranges,
    ) -> Result<BTreeMap<Table, Run>, Error> {
        if self.directory.as_ref().is_some_and(|own| !Arc::ptr_eq(own, directory)) {
            return Err(directory.refuse("the ingested files were written for another engine"));
        }
        let inside = |(table, run): &(Table, Run)| {
            let spans = || clear.get(table).into_iter().flatten();
            let mut outside = run.clone();
            for keys in spans() {
                segment::cut(&mut outside, keys.span(), |_| true);
            }
            if let Some(segment) = outside.first() {
                let what =
                    format!("ingested keys of table {} are outside the cleared ranges", table.0);
                let damage = segment.file.damage().pop();
                return Err(damage.map_or_else(
                    || directory.refuse(what),
                    |damage| segment.file.corrupt(damage.offset, damage.what),
                ));
            }
            Ok((*table, spans().flat_map(|keys| segment::clip(run, keys.span())).collect()))
        };
        self.runs.iter().map(inside).collect()
    }

    /// Releases files that the engine has taken, without removing any file on this thread.
    pub(crate) fn release(mut self) {
        self.directory = None;
    }
}

impl Drop for IngestFiles {
    fn drop(&mut self) {
        self.runs.clear();
        if let Some(directory) = &self.directory {
            // A file that cannot be removed now is an orphan, which the next opening removes.
            let _ = directory.remove_unused();
        }
    }
}

impl fmt::Debug for IngestWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IngestWriter").field("dir", &self.directory.path).finish_non_exhaustive()
    }
}

impl fmt::Debug for IngestFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IngestFiles").field("bytes", &self.size_bytes()).finish_non_exhaustive()
    }
}
