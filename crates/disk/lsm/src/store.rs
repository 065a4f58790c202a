//! The durable state, which flushes, compactions and replacements change from any thread.
//!
//! Each writes its files without a lock on the manifest, then edits the newest manifest and
//! publishes the result. Locks are taken in the order `frozen` or `compacting`, `editor`,
//! `published`.

use std::{
    cmp::Reverse,
    io,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use quorate_engine::Error;

use crate::{
    compaction::{
        due::{self, Work},
        full::FullCompaction,
        jobs::Claim,
    },
    directory::{Directory, lock},
    flush::{self, Layers},
    manifest::Manifest,
    segment::{self, Segment},
    table::Tally,
    tree::{self, BOTTOM, RunPosition, Tree, Trees},
};

/// The content of one manifest, and the values derived from it.
pub(crate) struct FileSet {
    pub(crate) directory: Arc<Directory>,
    pub(crate) trees: Trees,
    /// The number of files.
    pub(crate) count: usize,
    pub(crate) disk_bytes: u64,
    pub(crate) tally: Tally,
    pub(crate) pressure: u16,
    /// The compactions that are due, each with its table, the most urgent first.
    pub(crate) due: Vec<(String, Work)>,
    /// Whether a job found that all of them overlap running steps.
    pub(crate) is_claimed: AtomicBool,
    pub(crate) needs_survey: bool,
}

impl FileSet {
    pub(crate) fn new(directory: &Arc<Directory>, trees: Trees) -> Arc<Self> {
        let config = &directory.config;
        let mut due = Vec::new();
        for (name, tree) in &trees {
            due.extend(due::scored(tree, config).into_iter().map(|it| (it.0, name.clone(), it.1)));
        }
        due.sort_by_key(|(score, ..)| Reverse(*score));
        directory.is_behind.store(due.first().is_some_and(|it| it.0 >= due::BEHIND), Relaxed);
        let sizes = tree::files(&trees).into_values().map(|file| file.size_bytes);
        if trees.values().any(Tree::has_quarantine) {
            directory.has_damage.store(true, Relaxed);
        }
        let files = Self {
            directory: Arc::clone(directory),
            count: sizes.len(),
            disk_bytes: sizes.fold(0, u64::saturating_add),
            tally: trees.values().flat_map(Tree::segments).map(|segment| segment.tally).sum(),
            pressure: trees.values().map(|tree| due::pressure(tree, config)).max().unwrap_or(0),
            due: due.into_iter().map(|(_, name, work)| (name, work)).collect(),
            is_claimed: AtomicBool::new(false),
            needs_survey: false,
            trees,
        };
        directory.cache.files_changed(files.tally.bytes, config);
        let needs_survey = files.unsurveyed().next().is_some();
        Arc::new(Self { needs_survey, ..files })
    }

    /// The segments whose garbage is unknown, each with its table.
    pub(crate) fn unsurveyed(&self) -> impl Iterator<Item = (&str, &Arc<Segment>)> {
        self.trees.iter().flat_map(|(name, tree)| {
            let due = tree.placed_segments().filter(|(place, it)| it.needs_survey(tree, *place));
            due.map(|(_, segment)| (name.as_str(), segment))
        })
    }
}

pub(crate) struct Store {
    pub(crate) directory: Arc<Directory>,
    /// The layers that wait for their flush, and whether they end with a part of a change. Locked
    /// for as long as a flush takes.
    frozen: Mutex<Option<(Layers, bool)>>,
    /// Shared by the running compaction jobs.
    pub(crate) compacting: RwLock<()>,
    /// Locked while the manifest is replaced, or a step is planned.
    pub(crate) editor: Mutex<Editor>,
    published: Mutex<Published>,
    /// Never locked during I/O.
    pub(crate) full: Mutex<Option<FullCompaction>>,
    /// The compaction jobs that are handed out and have not returned.
    pub(crate) jobs: AtomicUsize,
}

pub(crate) struct Editor {
    pub(crate) manifest: Manifest,
    /// One for each running step.
    pub(crate) claims: Vec<Claim>,
}

struct Published {
    files: Arc<FileSet>,
    /// Whether the frozen layers are missing from `files`.
    is_flushing: bool,
    /// The first error of any change. It is final.
    failure: Option<Error>,
}

impl Store {
    pub(crate) fn new(files: Arc<FileSet>, manifest: Manifest) -> Self {
        Self {
            directory: Arc::clone(&files.directory),
            frozen: Mutex::default(),
            compacting: RwLock::default(),
            editor: Mutex::new(Editor { manifest, claims: Vec::new() }),
            published: Mutex::new(Published { files, is_flushing: false, failure: None }),
            full: Mutex::default(),
            jobs: AtomicUsize::new(0),
        }
    }

    /// The newest files, and whether they still lack the frozen layers. Never waits for the disk.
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
        drop(self.compacting.write());
    }

    /// Hands over layers for [`Self::flush`]. Those before must be flushed.
    pub(crate) fn freeze(&self, layers: Layers, ends_with_part: bool) {
        let mut frozen = lock(&self.frozen);
        debug_assert!(frozen.is_none(), "layers that were never flushed are replaced");
        debug_assert!(!layers.is_empty(), "a flush has no layer");
        lock(&self.published).is_flushing = true;
        *frozen = Some((layers, ends_with_part));
    }

    /// Writes the frozen layers, or waits for the thread that does.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        let mut frozen = lock(&self.frozen);
        let Some((layers, ends_with_part)) = frozen.take() else { return Ok(()) };
        self.or_fail(self.write_layers(&layers, ends_with_part))?;
        self.directory.counters.flushes.fetch_add(1, Relaxed);
        drop(layers);
        lock(&self.published).is_flushing = false;
        drop(frozen);
        self.or_fail(self.directory.remove_unused())
    }

    fn write_layers(&self, layers: &Layers, ends_with_part: bool) -> Result<(), Error> {
        let runs = flush::write(layers, &self.newest()?.0)?;
        let Editor { manifest, claims } = &mut *lock(&self.editor);
        for (table, spans) in layers.iter().flat_map(|layer| &layer.clear) {
            for claim in claims.iter_mut().filter(|claim| claim.table == table.0) {
                claim.cleared.extend_from_slice(spans);
            }
        }
        manifest.is_deferred = ends_with_part;
        self.edit(manifest, |trees| {
            let place = RunPosition::new(0, self.directory.next_number());
            for (table, run) in runs {
                let tree = tree_of(trees, table.0);
                let small = self.directory.config.sizes(tree.weight()).small;
                flush::install(layers, table, tree, place, run, |it| {
                    let overlaps =
                        |claim: &Claim| claim.overlaps(table.0, &(0..=BOTTOM), it.span());
                    it.weight() >= small && !claims.iter().any(overlaps)
                });
            }
        })
    }

    /// Reads the manifest back. If it is damaged, writes it anew from memory and returns the
    /// damage, which nothing else would report.
    pub(crate) fn verify_manifest(&self) -> Result<(), Error> {
        let manifest = &mut lock(&self.editor).manifest;
        match Manifest::read(&self.directory) {
            Err(damage @ (Error::Corrupt { .. } | Error::Backend { .. })) => {
                manifest.abandon_base();
                self.edit(manifest, |_| {})?;
                Err(self.directory.refuse(format!("{damage}; it is rewritten from memory")))
            }
            outcome => outcome.map(drop),
        }
    }

    /// Replaces the manifest by the newest one with `change`, and publishes that.
    pub(crate) fn edit(
        &self,
        manifest: &mut Manifest,
        change: impl FnOnce(&mut Trees),
    ) -> Result<(), Error> {
        let (old, _) = self.newest()?;
        let mut trees = old.trees.clone();
        change(&mut trees);
        trees.retain(|_, tree| !tree.runs.is_empty());
        if !trees.values().flat_map(|tree| tree.runs.values()).all(|run| segment::is_sorted(run)) {
            return Err(self.directory.refuse("an edit would make segments of a run overlap"));
        }
        trees.values().for_each(Tree::assert_invariants);
        if manifest.is_deferred {
            manifest.durable.get_or_insert_with(|| old.trees.clone());
            self.publish(trees);
            return Ok(());
        }
        // After a failed write either manifest may be the durable one, so all files stay.
        let listed = tree::files(&trees);
        for file in listed.values() {
            file.is_listed.store(true, Relaxed);
        }
        self.or_fail(manifest.write(&self.directory, &trees))?;
        let durable = manifest.durable.take();
        for (number, file) in tree::files(durable.as_ref().unwrap_or(&old.trees)) {
            if !listed.contains_key(&number) {
                debug_assert!(
                    file.is_listed.load(Relaxed),
                    "durable file {number} was unprotected"
                );
                self.directory.retain(number, file.size_bytes);
                file.is_listed.store(false, Relaxed);
            }
        }
        self.publish(trees);
        Ok(())
    }

    /// Publishes `trees`. The caller holds the editor.
    pub(crate) fn publish(&self, trees: Trees) {
        let mut files = FileSet::new(&self.directory, trees);
        // The old set is dropped outside the lock.
        std::mem::swap(&mut lock(&self.published).files, &mut files);
    }
}

pub(crate) fn tree_of<'a>(trees: &'a mut Trees, name: &str) -> &'a mut Tree {
    trees.entry(name.to_owned()).or_default()
}
