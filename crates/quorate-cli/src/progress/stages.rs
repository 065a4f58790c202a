//! The progress of a work that says itself how far it is, one stage after the other.

use quorate_backup::{Meter, Reached, Stage};

use super::{Progress, Unit};

/// Does a work, and shows each of its stages from its first report to the first of the next, or to the end.
pub(crate) fn follow<T, E>(run: impl FnOnce(Meter<'_>) -> Result<T, E>) -> Result<T, E> {
    let mut current: Option<(Stage, Progress)> = None;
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

fn begin(stage: Stage) -> Progress {
    let (work, unit) = match stage {
        Stage::Copy => ("copy state", Unit::Bytes),
        Stage::Replay => ("replay log", Unit::Items("entries")),
        Stage::Measure => ("measure backup", Unit::Bytes),
        Stage::Fingerprint => ("derive cluster id", Unit::Bytes),
        Stage::Hash => ("hash state", Unit::Bytes),
        Stage::Defragment => ("defragment", Unit::Bytes),
    };
    Progress::begin(work, unit, None)
}
