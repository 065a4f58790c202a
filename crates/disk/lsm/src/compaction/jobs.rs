//! Runs steps of compaction on several threads. Two steps of one table run together unless they
//! share both a level and a key.

use std::{
    ops::RangeInclusive,
    sync::{
        Arc, PoisonError,
        atomic::Ordering::{AcqRel, Acquire, Relaxed},
    },
};

use quorate_engine::Error;
use quorate_probe::rare;

use super::{
    Step,
    due::{FULL, Work},
};
use crate::{
    directory::lock,
    keys::{Span, SpanBuf},
    manifest::Manifest,
    segment::Run,
    store::{Editor, FileSet, Store, tree_of},
    table::writer::Purpose,
    tree,
};

/// The segments that one job surveys: more than a step writes.
const SURVEYED_SEGMENTS: usize = 16;

/// The part of a table that a running step will change.
pub(crate) struct Claim {
    step: Arc<Step>,
    pub(crate) table: String,
    /// The ranges that were replaced or quarantined meanwhile. The output must not bring them back.
    pub(crate) cleared: Vec<SpanBuf>,
}

impl Claim {
    pub(crate) fn overlaps(
        &self,
        table: &str,
        levels: &RangeInclusive<u8>,
        keys: Span<'_>,
    ) -> bool {
        let own = self.step.levels();
        self.table == table
            && own.start() <= levels.end()
            && levels.start() <= own.end()
            && !self.step.keys().intersect(keys).is_empty()
    }
}

/// A job that is handed out. It counts until it has run or was dropped.
pub(crate) struct Job {
    store: Arc<Store>,
    is_running: bool,
}

impl Job {
    /// A job, if there is work that the `jobs` others do not cover. They were counted before
    /// `files` were taken.
    pub(crate) fn next(store: &Arc<Store>, files: &FileSet, jobs: usize) -> Option<Self> {
        let is_due = if jobs == 0 {
            !files.due.is_empty()
                || files.needs_survey
                || lock(&store.full).is_some()
                || store.directory.has_unused()
        } else {
            jobs < store.directory.config.compactions_max.min(files.due.len())
                && !files.is_claimed.load(Acquire)
        };
        is_due.then(|| {
            store.jobs.fetch_add(1, AcqRel);
            Self { store: Arc::clone(store), is_running: false }
        })
    }

    pub(crate) fn run(mut self) {
        self.is_running = true;
        let shared = self.store.compacting.read().unwrap_or_else(PoisonError::into_inner);
        // The store keeps an error for the engine's next call.
        let _ = self.store.compact();
        drop(shared);
        self.is_running = false;
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.is_running {
            let panicked = self.store.directory.refuse("a compaction panicked");
            let _ = self.store.or_fail::<()>(Err(panicked));
        }
        self.store.jobs.fetch_sub(1, AcqRel);
    }
}

impl Store {
    /// Waits for the running jobs, and takes a step if the pressure is still full.
    pub(crate) fn relieve(&self) -> Result<(), Error> {
        let _alone = self.compacting.write().unwrap_or_else(PoisonError::into_inner);
        if self.newest()?.0.pressure == FULL { self.compact() } else { Ok(()) }
    }

    /// Surveys some segments, takes a step if one is due, and removes unused files.
    fn compact(&self) -> Result<(), Error> {
        let work = || {
            self.directory.while_open(|| Ok(()))?;
            self.directory.remove_unused()?;
            self.survey()?;
            if let Some((table, step, purpose)) = self.claim()? {
                let output = step.run(&table, &self.directory, purpose);
                self.finish(&step, output)?;
            }
            self.directory.remove_unused()
        };
        self.or_fail(work())
    }

    fn survey(&self) -> Result<(), Error> {
        let (files, _) = self.newest()?;
        if !files.needs_survey {
            return Ok(());
        }
        // Damage is recorded where it is met, and only makes the estimate worse.
        let past_damage = |outcome| match outcome {
            Err(Error::Corrupt { .. }) => Ok(()),
            other => other,
        };
        // While writers are slowed, the step is more urgent.
        let count = if files.pressure > 0 { 1 } else { SURVEYED_SEGMENTS };
        let due: Vec<_> = files.unsurveyed().take(count).collect();
        for (table, segment) in &due {
            segment.is_surveyed.store(true, Relaxed);
            past_damage(segment.read_samples(table))?;
        }
        // Because of the lock, a flush has either seen the samples, or is in these files.
        let editor = lock(&self.editor);
        let (newest, _) = self.newest()?;
        drop(editor);
        for (table, segment) in due {
            past_damage(newest.trees.get(table).map_or(Ok(()), |it| segment.look_up_samples(it)))?;
        }
        let _editor = lock(&self.editor);
        self.publish(self.newest()?.0.trees.clone());
        Ok(())
    }

    /// The next work of a full compaction, which ends if there is none.
    fn full_work(&self, files: &FileSet, manifest: &Manifest) -> Option<(String, Work)> {
        let mut full = lock(&self.full);
        let due = full.as_mut()?.next(files);
        if full.take_if(|_| due.is_none()).is_some() {
            // A manifest that is deferred keeps replaced files too.
            let newest = tree::files(&files.trees);
            let durable = manifest.durable.iter().flat_map(|trees| tree::files(trees).into_keys());
            self.directory.await_removals(durable.filter(|number| !newest.contains_key(number)));
        }
        due
    }

    /// Plans and claims the most urgent step that can run beside the others. A step that has to
    /// wait reserves its part of the table, or less urgent ones could take turns in blocking it.
    fn claim(&self) -> Result<Option<(String, Arc<Step>, Purpose)>, Error> {
        let Editor { manifest, claims } = &mut *lock(&self.editor);
        let (files, _) = self.newest()?;
        let is_idle = files.due.is_empty() && claims.is_empty();
        let full = is_idle.then(|| self.full_work(&files, manifest)).flatten();
        let mut waiting = Vec::new();
        for (table, work) in files.due.iter().chain(&full) {
            let tree = files.trees.get(table);
            let step = tree.and_then(|tree| Step::plan(tree, work, &self.directory.config));
            let step = step.ok_or_else(|| self.directory.refuse("compaction has no plan"))?;
            let step = Arc::new(step);
            let claim =
                Claim { step: Arc::clone(&step), table: table.clone(), cleared: Vec::new() };
            let mut others = claims.iter().chain(&waiting);
            if !others.any(|other| other.overlaps(table, &step.levels(), step.keys())) {
                claims.push(claim);
                let mut running = lock(&self.full);
                if let Some(running) = running.as_mut().filter(|_| full.is_some()) {
                    running.advance(table, &step);
                }
                let is_paced = running.is_none();
                return Ok(Some((table.clone(), step, Purpose::Compaction { is_paced })));
            }
            rare!("compaction waits for another");
            waiting.push(claim);
        }
        files.is_claimed.store(true, Relaxed);
        Ok(None)
    }

    /// Installs the output of a claimed step, or quarantines the damage that it met.
    fn finish(&self, step: &Arc<Step>, output: Result<Run, Error>) -> Result<(), Error> {
        let Editor { manifest, claims } = &mut *lock(&self.editor);
        let nth = claims.iter().position(|claim| Arc::ptr_eq(&claim.step, step));
        let Claim { table, cleared, .. } = claims.remove(nth.expect("a running step has a claim"));
        match output {
            Ok(output) => {
                self.directory.counters.compactions.fetch_add(1, Relaxed);
                self.edit(manifest, |trees| step.install(tree_of(trees, &table), output, &cleared))
            }
            Err(damage @ Error::Corrupt { .. }) => {
                rare!("compaction meets damage");
                let mut moved = Vec::new();
                self.edit(manifest, |trees| {
                    moved = tree_of(trees, &table).quarantine(|| self.directory.next_number());
                })?;
                for other in claims.iter_mut().filter(|other| other.table == table) {
                    other.cleared.extend_from_slice(&moved);
                }
                // The same step would be tried for ever.
                if moved.is_empty() && cleared.is_empty() { Err(damage) } else { Ok(()) }
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::{
        LsmConfig,
        directory::Directory,
        table::writer::RunWriter,
        tree::{RunPosition, Tree, Trees},
    };

    #[test]
    fn no_step_passes_a_blocked_one_that_it_would_block() {
        let vfs = Arc::new(MemoryVfs::new());
        quorate_vfs::Vfs::create_dir_all(&*vfs, "/lsm".as_ref()).unwrap();
        let directory = Directory::new(vfs, "/lsm".as_ref(), LsmConfig::tiny()).unwrap();
        let mut tree = Tree::default();
        let mut add = |place, keys: &[&str]| {
            let mut writer = RunWriter::new(&directory, "t", 0, Purpose::Flush);
            for key in keys {
                writer.add(key.as_bytes(), Some(b"value")).unwrap();
            }
            tree.add(place, writer.finish(Span::ALL).unwrap());
        };
        for number in 1..=4 {
            add(RunPosition::new(0, number), &["a", "z"]);
        }
        add(RunPosition::level(1), &["a"]);
        add(RunPosition::level(1), &["z"]);
        let files = FileSet::new(&directory, Trees::from([("t".into(), tree.clone())]));
        assert!(matches!(files.due[..], [(_, Work::ShrinkLevel0), (_, Work::Shrink(1))]));
        let store = Store::new(files, Manifest::default());
        let step = Arc::new(Step::plan(&tree, &Work::PushDown(1, 1), &directory.config).unwrap());
        lock(&store.editor).claims.push(Claim { step, table: "t".into(), cleared: Vec::new() });

        assert!(store.claim().unwrap().is_none());
        lock(&store.editor).claims.clear();
        assert_eq!(store.claim().unwrap().unwrap().1.levels(), 0..=1);
    }
}
