//! Compaction: `due` finds the most urgent work from the manifest alone, `plan` bounds it to one
//! step, and this file carries the step out. `full` finds the work of a full compaction, and `jobs`
//! keeps concurrent steps apart.

pub(crate) mod due;
pub(crate) mod full;
pub(crate) mod jobs;
mod plan;

use std::{collections::BTreeSet, sync::Arc};

use quorate_engine::{Direction, Error};
use quorate_probe::rare;

pub(crate) use self::plan::Step;
use crate::{
    directory::Directory,
    keys::{SpanBuf, covers},
    merge::{Merge, Source},
    segment::{self, Run},
    table::{
        cursor::RunCursor,
        writer::{Purpose, RunWriter},
    },
    tree::Tree,
};

impl Step {
    /// Writes the output.
    pub(crate) fn run(
        &self,
        table: &str,
        directory: &Arc<Directory>,
        purpose: Purpose,
    ) -> Result<Run, Error> {
        // Of two entries for a key, the merge keeps that of the earlier input.
        debug_assert!(self.inputs.is_sorted_by_key(|it| it.place), "inputs are not newest first");
        debug_assert!(
            self.inputs.iter().all(|it| it.place.level <= self.output.level),
            "a step moves old data above newer data"
        );
        if self.is_move {
            let mut moved: Run = self.inputs.iter().flat_map(|it| it.segments.clone()).collect();
            moved.sort_by(|one, other| one.start.cmp(&other.start));
            return Ok(moved);
        }
        let cursors =
            self.inputs.iter().map(|it| RunCursor::streaming(&it.segments, it.keys.span()));
        let mut merge = Merge::new(cursors.map(Source::Files).collect(), Direction::Forward)?;
        let mut writer = RunWriter::new(directory, table, self.table_weight, purpose);
        while let Some(entry) = merge.next_entry()? {
            if entry.value.is_some() || covers(&self.older, entry.key) {
                writer.add(entry.key, entry.value)?;
            }
        }
        writer.finish(self.keys())
    }

    /// Puts `output` in the place of the inputs. Since the step was planned, flushes may have added
    /// runs to `tree`, and the ranges `cleared` may have been replaced by other files.
    pub(crate) fn install(&self, tree: &mut Tree, mut output: Run, cleared: &[SpanBuf]) {
        for input in &self.inputs {
            let files: BTreeSet<_> = input.segments.iter().map(|it| it.file.number).collect();
            tree.cut(input.keys.span(), |place, segment| {
                place == input.place && files.contains(&segment.file.number)
            });
        }
        for keys in cleared {
            rare!("range is replaced during a compaction");
            segment::cut(&mut output, keys.span(), |_| true);
        }
        tree.add(self.output, output);
    }
}
