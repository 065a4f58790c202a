//! The durable state, which flushes, compactions and replacements change from any thread.
//!
//! Each writes its files without a lock on the manifest, then edits the newest manifest and
//! publishes the result. Locks are taken in the order `frozen` or `compacting`, `editing`,
//! `published`.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use quorate_engine::{Direction, Error, Table};

use crate::{
    compaction::{
        Step,
        due::{self, Work},
        full::FullCompaction,
    },
    directory::{Directory, lock},
    keys::{Span, SpanBuf},
    manifest,
    memtable::Memtable,
    merge::{Merge, Source},
    segment::{self, Run},
    table::{Tally, writer::RunWriter},
    tree::{self, BOTTOM, RunPosition, Tree, Trees},
};

/// Ascending, disjoint key ranges of some tables.
pub(crate) type Ranges = std::collections::BTreeMap<Table, Vec<SpanBuf>>;

/// The content of one manifest, and the values derived from it.
pub(crate) struct FileSet {
    pub(crate) directory: Arc<Directory>,
    pub(crate) trees: Trees,
    pub(crate) disk_bytes: u64,
    pub(crate) tally: Tally,
    pub(crate) pressure: u16,
    /// The most urgent compaction, and its table.
    pub(crate) due: Option<(String, Work)>,
}

impl FileSet {
    pub(crate) fn new(directory: &Arc<Directory>, trees: Trees) -> Arc<Self> {
        let config = &directory.config;
        let due =
            trees.iter().filter_map(|(name, tree)| Some((name, due::most_urgent(tree, config)?)));
        let due = due.max_by_key(|(_, (score, _))| *score);
        let sizes = tree::files(&trees).into_values().map(|file| file.size_bytes);
        if trees.values().any(Tree::has_quarantine) {
            directory.has_damage.store(true, Relaxed);
        }
        Arc::new(Self {
            directory: Arc::clone(directory),
            disk_bytes: sizes.fold(0, u64::saturating_add),
            tally: trees.values().flat_map(Tree::segments).map(|segment| segment.tally).sum(),
            pressure: trees.values().map(|tree| due::pressure(tree, config)).max().unwrap_or(0),
            due: due.map(|(name, (_, work))| (name.clone(), work)),
            trees,
        })
    }
}

pub(crate) struct Store {
    pub(crate) directory: Arc<Directory>,
    /// The memtable that waits for its flush. Locked for as long as a flush takes.
    frozen: Mutex<Option<Arc<Memtable>>>,
    /// Locked for as long as a step of compaction takes.
    compacting: Mutex<()>,
    /// Locked while the manifest is replaced. During a step of compaction it collects the ranges
    /// that are cleared, which the step's output must not bring back.
    editing: Mutex<Option<Vec<Ranges>>>,
    published: Mutex<Published>,
    /// Never locked during I/O.
    pub(crate) full: Mutex<Option<FullCompaction>>,
    /// Whether a compaction job is handed out and has not returned.
    pub(crate) has_job: AtomicBool,
}

struct Published {
    files: Arc<FileSet>,
    /// Whether the frozen memtable is missing from `files`.
    is_flushing: bool,
    /// The first error of any change. It is final.
    failure: Option<Error>,
}

impl Store {
    pub(crate) fn new(files: Arc<FileSet>) -> Self {
        Self {
            directory: Arc::clone(&files.directory),
            frozen: Mutex::default(),
            compacting: Mutex::default(),
            editing: Mutex::default(),
            published: Mutex::new(Published { files, is_flushing: false, failure: None }),
            full: Mutex::default(),
            has_job: AtomicBool::new(false),
        }
    }

    /// The newest files, and whether they still lack the frozen memtable. Never waits for the disk.
    pub(crate) fn newest(&self) -> Result<(Arc<FileSet>, bool), Error> {
        if self.frozen.is_poisoned() || self.compacting.is_poisoned() {
            return Err(self.directory.refuse("a flush or compaction panicked"));
        }
        let published = lock(&self.published);
        match &published.failure {
            Some(failure) => Err(self.copy(failure)),
            None => Ok((Arc::clone(&published.files), published.is_flushing)),
        }
    }

    /// Makes an error final.
    pub(crate) fn or_fail<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        outcome.map_err(|error| self.copy(lock(&self.published).failure.get_or_insert(error)))
    }

    fn copy(&self, error: &Error) -> Error {
        match error {
            Error::Corrupt { location, offset, what } => {
                Error::Corrupt { location: location.clone(), offset: *offset, what: what.clone() }
            }
            Error::Io { location, what, source } => {
                let source = source.raw_os_error().map_or_else(
                    || io::Error::new(source.kind(), source.to_string()),
                    io::Error::from_raw_os_error,
                );
                Error::Io { location: location.clone(), what: what.clone(), source }
            }
            Error::Backend { location, what } => {
                Error::Backend { location: location.clone(), what: what.clone() }
            }
            other => self.directory.refuse(other.to_string()),
        }
    }

    /// Stops all changes, and waits for the jobs that are running.
    pub(crate) fn close(&self) {
        self.directory.close();
        *lock(&self.frozen) = None;
        drop(lock(&self.compacting));
    }

    /// Hands over a memtable for [`Self::flush`]. The one before must be flushed.
    pub(crate) fn freeze(&self, memtable: Arc<Memtable>) {
        let mut frozen = lock(&self.frozen);
        lock(&self.published).is_flushing = true;
        *frozen = Some(memtable);
    }

    /// Writes the frozen memtable, or waits for the thread that does.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        let mut frozen = lock(&self.frozen);
        let Some(memtable) = frozen.take() else { return Ok(()) };
        self.or_fail(self.write(&Memtable::new(0), &memtable, &Ranges::new()).and_then(|runs| {
            self.edit(&lock(&self.editing), |trees| self.add_to_level0(trees, runs))?;
            lock(&self.published).is_flushing = false;
            Ok(())
        }))?;
        drop(frozen);
        self.or_fail(self.directory.remove_unused())
    }

    /// One edit that flushes `memtable`, clears `clear`, adds `ingested` and applies `batch`.
    pub(crate) fn replace(
        &self,
        memtable: &Memtable,
        clear: Ranges,
        ingested: Vec<(Table, Run)>,
        batch: &Memtable,
    ) -> Result<(), Error> {
        self.or_fail(self.write(batch, memtable, &clear).and_then(|runs| {
            let mut editing = lock(&self.editing);
            self.edit(&editing, |trees| {
                for (table, spans) in &clear {
                    for keys in spans {
                        tree_of(trees, table.0).cut(keys.span(), |_, _| true);
                    }
                }
                for (table, run) in ingested {
                    tree_of(trees, table.0).add(RunPosition::level(BOTTOM), run);
                }
                self.add_to_level0(trees, runs);
            })?;
            if let Some(cleared) = &mut *editing {
                cleared.push(clear);
            }
            Ok(())
        }))
    }

    /// Removes unused files, and takes a step of compaction if one is due and `is_wanted`.
    pub(crate) fn compact(&self, is_wanted: impl FnOnce(&FileSet) -> bool) -> Result<(), Error> {
        let _compacting = lock(&self.compacting);
        let files = {
            let mut editing = lock(&self.editing);
            *editing = Some(Vec::new());
            self.newest()?.0
        };
        let outcome = if is_wanted(&files) { self.step(&files) } else { Ok(()) };
        *lock(&self.editing) = None;
        drop(files);
        self.or_fail(outcome.and_then(|()| self.directory.remove_unused()))
    }

    /// The next work of a full compaction, which ends if there is none.
    fn full_work(&self, files: &FileSet) -> Option<(String, Work)> {
        let mut full = lock(&self.full);
        let due = full.as_mut()?.next(files);
        full.take_if(|_| due.is_none());
        due
    }

    fn step(&self, files: &FileSet) -> Result<(), Error> {
        let due = files.due.clone().or_else(|| self.full_work(files));
        let Some((name, work)) = &due else { return Ok(()) };
        let planned = files
            .trees
            .get(name)
            .and_then(|tree| Some((tree, Step::plan(tree, work, &self.directory.config)?)));
        let (tree, step) =
            planned.ok_or_else(|| self.directory.refuse("compaction has no plan"))?;
        match step.run(name, tree, &self.directory) {
            Ok(output) => {
                let editing = lock(&self.editing);
                let cleared = editing.iter().flatten().flatten();
                let cleared = cleared.filter(|(table, _)| table.0 == name).flat_map(|it| it.1);
                self.edit(&editing, |trees| step.install(tree_of(trees, name), output, cleared))
            }
            Err(damage @ Error::Corrupt { .. }) => {
                let editing = lock(&self.editing);
                let mut is_out_of_the_way = editing.iter().flatten().next().is_some();
                self.edit(&editing, |trees| {
                    let tree = tree_of(trees, name);
                    is_out_of_the_way |= tree.quarantine(|| self.directory.next_number());
                })?;
                // Otherwise the same step would be tried for ever.
                if is_out_of_the_way { Ok(()) } else { Err(damage) }
            }
            Err(error) => Err(error),
        }
    }

    /// Writes a run for each table: `newer` merged over the data of `older` outside `clear`.
    fn write(
        &self,
        newer: &Memtable,
        older: &Memtable,
        clear: &Ranges,
    ) -> Result<Vec<(Table, Run)>, Error> {
        let tables: BTreeSet<_> = newer.tables().chain(older.tables()).collect();
        let write = |table: Table| {
            let newer_runs = newer.runs(table).count();
            let runs = newer.runs(table).chain(older.runs(table));
            let sources = runs.map(|run| Source::Memory(run.cursor(Span::ALL, Direction::Forward)));
            let mut merge = Merge::new(sources.collect(), Direction::Forward)?;
            let mut clear = clear.get(&table).into_iter().flatten().map(SpanBuf::span).peekable();
            let mut writer =
                RunWriter::new(&self.directory, table.0, 2 * self.directory.config.file_bytes);
            while let Some(entry) = merge.next_entry()? {
                while clear.next_if(|keys| !keys.ends_after(entry.key)).is_some() {}
                let is_cleared = clear.peek().is_some_and(|keys| keys.contains(entry.key));
                if entry.source < newer_runs || !is_cleared {
                    writer.add(entry.key, entry.value)?;
                }
            }
            Ok((table, writer.finish()?))
        };
        tables.into_iter().map(write).collect()
    }

    fn add_to_level0(&self, trees: &mut Trees, runs: Vec<(Table, Run)>) {
        let place = RunPosition::new(0, self.directory.next_number());
        for (table, run) in runs {
            tree_of(trees, table.0).add(place, run);
        }
    }

    /// Replaces the manifest by the newest one with `change`, and publishes that.
    fn edit(
        &self,
        _editing: &MutexGuard<'_, Option<Vec<Ranges>>>,
        change: impl FnOnce(&mut Trees),
    ) -> Result<(), Error> {
        let (old, _) = self.newest()?;
        let mut trees = old.trees.clone();
        change(&mut trees);
        trees.retain(|_, tree| !tree.runs.is_empty());
        if !trees.values().flat_map(|tree| tree.runs.values()).all(|run| segment::is_sorted(run)) {
            return Err(self.directory.refuse("an edit would make segments of a run overlap"));
        }
        // After a failed write either manifest may be the durable one, so all files stay.
        let listed = tree::files(&trees);
        for file in listed.values() {
            file.is_listed.store(true, Relaxed);
        }
        self.or_fail(manifest::write(&self.directory, &trees))?;
        for (number, file) in tree::files(&old.trees) {
            if !listed.contains_key(&number) {
                self.directory.retain(number, file.size_bytes);
                file.is_listed.store(false, Relaxed);
            }
        }
        let files = FileSet::new(&self.directory, trees);
        lock(&self.published).files = files;
        Ok(())
    }
}

fn tree_of<'a>(trees: &'a mut Trees, name: &str) -> &'a mut Tree {
    trees.entry(name.to_owned()).or_default()
}
