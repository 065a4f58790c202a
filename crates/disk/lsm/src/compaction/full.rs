//! A full compaction: pushes everything that was flushed before it down to the bottom level.
//!
//! It drains the levels in turn, each of the files that it had when the compaction reached it. So
//! it ends however fast new files arrive.

use super::due::Work;
use crate::{
    store::FileSet,
    tree::{BOTTOM, RunPosition, Tree},
};

#[derive(Clone, Copy)]
pub(crate) struct FullCompaction {
    level: u8,
    /// Files and runs with lower numbers were there when it reached the level.
    number: u64,
}

impl FullCompaction {
    pub(crate) fn begin(number: u64) -> Self {
        Self { level: 0, number }
    }

    /// The next work and its table; `None` at the end.
    pub(crate) fn next(&mut self, files: &FileSet) -> Option<(String, Work)> {
        loop {
            let mut trees = files.trees.iter();
            let due = trees.find_map(|(name, tree)| Some((name.clone(), self.work(tree)?)));
            if due.is_some() || self.level == BOTTOM {
                return due;
            }
            *self = Self { level: self.level + 1, number: files.directory.next_number() };
        }
    }

    fn work(self, tree: &Tree) -> Option<Work> {
        if self.level == 0 {
            let is_due = tree.runs_in(0).any(|(place, _)| place.number.0 < self.number);
            return is_due.then_some(Work::DrainLevel0);
        }
        let nth = tree.run(RunPosition::level(self.level)).iter().position(|segment| {
            segment.file.number < self.number
                && (self.level < BOTTOM
                    || segment.file.format < segment.file.directory.format()
                    || segment.is_cut()
                    || segment.tally.deletions > 0)
        })?;
        Some(if self.level < BOTTOM {
            Work::PushDown(self.level, nth)
        } else {
            Work::Rewrite(BOTTOM, nth..nth + 1)
        })
    }
}
