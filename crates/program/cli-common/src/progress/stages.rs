//! The progress of a task that reports its own stages.

use quorate_etcd_disk::backup::{Meter, Reached, Stage};

use super::{ProgressReporter, ProgressUnit};

/// Runs a task, and shows each stage from its first report until the next stage's, or the end.
pub fn follow<T, E>(run: impl FnOnce(Meter<'_>) -> Result<T, E>) -> Result<T, E> {
    let mut current: Option<(Stage, ProgressReporter)> = None;
    let outcome = run(&mut |Reached { stage, done, total }| {
        if let Some((_, ended)) = current.take_if(|(shown, _)| *shown != stage) {
            ended.finish();
        }
        current.get_or_insert_with(|| (stage, begin(stage))).1.set(done, total);
    });
    match current {
        Some((_, last)) => last.end(outcome),
        None => outcome,
    }
}

fn begin(stage: Stage) -> ProgressReporter {
    let (work, unit) = match stage {
        Stage::Copy => ("copy state", ProgressUnit::Bytes),
        Stage::Replay => ("replay log", ProgressUnit::Items("entries")),
        Stage::Measure => ("measure backup", ProgressUnit::Bytes),
        Stage::Fingerprint => ("derive cluster id", ProgressUnit::Bytes),
        Stage::Hash => ("hash state", ProgressUnit::Bytes),
        Stage::Defragment => ("defragment", ProgressUnit::Bytes),
    };
    ProgressReporter::begin(work, unit, None)
}
