//! A full compaction: pushes everything that was flushed before it down to the bottom level.
//!
//! It drains the levels in turn, each of what it had when the compaction reached it. So it ends
//! however fast new files arrive. Other steps may meanwhile merge those entries into new files of
//! the same level, so a level between the first and the bottom is swept by key.

use std::collections::BTreeMap;

use super::{Step, due::Work};
use crate::{
    keys::SpanBuf,
    store::FileSet,
    tree::{BOTTOM, RunPosition, Tree},
};

pub(crate) struct FullCompaction {
    level: u8,
    /// Files and runs with lower numbers were there when it reached the level.
    number: u64,
    /// The keys of each table that the sweep of the level has not passed.
    unswept: BTreeMap<String, SpanBuf>,
}

impl FullCompaction {
    pub(crate) fn begin(number: u64) -> Self {
        Self { level: 0, number, unswept: BTreeMap::new() }
    }

    /// The next work and its table; `None` at the end.
    pub(crate) fn next(&mut self, files: &FileSet) -> Option<(String, Work)> {
        loop {
            let mut trees = files.trees.iter();
            let due = trees.find_map(|(name, tree)| Some((name.clone(), self.work(name, tree)?)));
            if due.is_some() || self.level == BOTTOM {
                return due;
            }
            let level = self.level + 1;
            let unswept = files.trees.iter().filter_map(|(name, tree)| {
                let end = tree.run(RunPosition::level(level)).last()?.end.to_vec();
                Some((name.clone(), SpanBuf { start: Vec::new(), end: Some(end) }))
            });
            let unswept = unswept.collect();
            *self = Self { level, number: files.directory.next_number(), unswept };
        }
    }

    /// Takes note of the step that carries out the last [`Self::next`].
    pub(crate) fn advance(&mut self, table: &str, step: &Step) {
        let pushed = step.inputs.first().and_then(|upper| upper.keys.end.as_ref());
        if let (Some(unswept), Some(end)) = (self.unswept.get_mut(table), pushed)
            && *end > unswept.start
        {
            unswept.start.clone_from(end);
        }
    }

    fn work(&self, table: &str, tree: &Tree) -> Option<Work> {
        if self.level == 0 {
            let is_due = tree.runs_in(0).any(|(place, _)| place.number.0 < self.number);
            return is_due.then_some(Work::DrainLevel0);
        }
        let mut run = tree.run(RunPosition::level(self.level)).iter();
        if self.level < BOTTOM {
            let unswept = self.unswept.get(table)?.span();
            let nth = run.position(|segment| !segment.span().intersect(unswept).is_empty())?;
            return Some(Work::PushDown(self.level, nth));
        }
        let nth = run.position(|segment| {
            segment.file.number < self.number
                && (segment.file.format < segment.file.directory.format()
                    || segment.is_cut()
                    || segment.tally.deletions > 0)
        })?;
        Some(Work::Rewrite(BOTTOM, nth..nth + 1))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_vfs::{MemoryVfs, Vfs};

    use super::*;
    use crate::{
        LsmConfig,
        directory::Directory,
        keys::Span,
        table::writer::{Purpose, RunWriter},
        tree::Trees,
    };

    #[test]
    fn sweep_ends_although_the_level_fills_again_behind_it() {
        let vfs = Arc::new(MemoryVfs::new());
        vfs.create_dir_all("/lsm".as_ref()).unwrap();
        let directory = Directory::new(vfs, "/lsm".as_ref(), LsmConfig::tiny()).unwrap();
        let mut tree = Tree::default();
        for key in [b"a", b"z"] {
            let mut writer = RunWriter::new(&directory, "t", 0, Purpose::Flush);
            writer.add(key, Some(b"value")).unwrap();
            tree.add(RunPosition::level(1), writer.finish(Span::ALL).unwrap());
        }
        // No step is carried out, so the level keeps both files.
        let files = FileSet::new(&directory, Trees::from([("t".into(), tree.clone())]));
        let mut full = FullCompaction::begin(directory.next_number());
        for expected in 0..2 {
            let (table, work) = full.next(&files).unwrap();
            assert!(matches!(work, Work::PushDown(1, nth) if nth == expected));
            full.advance(&table, &Step::plan(&tree, &work, &directory.config).unwrap());
        }
        assert!(full.next(&files).is_none());
    }
}
