//! Compaction: `due` finds the most urgent work from the manifest alone, `plan` bounds it to one
//! step, and this file carries the step out. `full` finds the work of a full compaction.

pub(crate) mod due;
pub(crate) mod full;
mod plan;

use std::{collections::BTreeSet, sync::Arc};

use quorate_engine::{Direction, Error};

pub(crate) use self::plan::Step;
use crate::{
    directory::Directory,
    keys::SpanBuf,
    merge::{Merge, Source},
    segment::{self, Run},
    table::{cursor::RunCursor, writer::RunWriter},
    tree::Tree,
};

impl Step {
    /// Writes the output. `tree` is the one that the step was planned on.
    pub(crate) fn run(
        &self,
        table: &str,
        tree: &Tree,
        directory: &Arc<Directory>,
    ) -> Result<Run, Error> {
        if self.is_move {
            return Ok(self.inputs.iter().flat_map(|input| input.segments.clone()).collect());
        }
        let cursors =
            self.inputs.iter().map(|it| RunCursor::streaming(&it.segments, it.keys.span()));
        let mut merge = Merge::new(cursors.map(Source::Files).collect(), Direction::Forward)?;
        let older: Vec<_> = tree.below(self.output).collect();
        let mut writer = RunWriter::new(directory, table, directory.config.file_bytes);
        while let Some(entry) = merge.next_entry()? {
            let may_hide = || older.iter().any(|run| segment::containing(run, entry.key).is_some());
            if entry.value.is_some() || may_hide() {
                writer.add(entry.key, entry.value)?;
            }
        }
        writer.finish()
    }

    /// Puts `output` in the place of the inputs. Since the step was planned, flushes may have added
    /// runs to `tree`, and the ranges `cleared` may have been replaced by other files.
    pub(crate) fn install<'a>(
        &self,
        tree: &mut Tree,
        mut output: Run,
        cleared: impl Iterator<Item = &'a SpanBuf>,
    ) {
        for input in &self.inputs {
            let files: BTreeSet<_> = input.segments.iter().map(|it| it.file.number).collect();
            tree.cut(input.keys.span(), |place, segment| {
                place == input.place && files.contains(&segment.file.number)
            });
        }
        for keys in cleared {
            segment::cut(&mut output, keys.span(), |_| true);
        }
        tree.add(self.output, output);
    }
}
