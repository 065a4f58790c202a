//! Puts the next loose file of a series on its timeline, and spares the files of other timelines.

use std::path::Path;

use anyhow::{Context, Result};
use quorate_archive_target::Directory;
use quorate_etcd_archive::{
    ScheduledFile,
    lineage::{LOOSE_FILES_FOLDER, Ledger, Record, Series},
};
use quorate_etcd_kv::Timeline;

/// The records of a plain `--backup-dir`, just before a series gets a file of keys or of regions.
pub(super) struct Rotation {
    ledger: Ledger,
    series: u64,
}

impl Rotation {
    /// Records that the next files of `series` are of `timeline`, since their names cannot. `dir`
    /// must exist.
    pub(super) fn begin(dir: &Path, series: u64, timeline: Option<Timeline>) -> Result<Self> {
        // The files are listed first, since the series' other thread may add the record and a file.
        let files =
            ScheduledFile::all_in(dir).with_context(|| format!("list {}", dir.display()))?;
        let records = Directory::new(dir.join(LOOSE_FILES_FOLDER));
        let mut rotation = Self { ledger: Ledger::read(&records)?, series };
        let recorded = rotation.ledger.timeline_of_file(series, u64::MAX);
        if let Some(timeline) = timeline.filter(|it| Some(it.id) != recorded) {
            let times = files.iter().filter(|it| it.series == series).map(|it| it.time_ms / 1000);
            let after_seconds = times.fold(rotation.seconds(0), u64::max);
            let series = Some(Series { id: series, after_seconds });
            rotation.ledger.put(&records, Record { series, ..Record::of(timeline) })?;
        }
        Ok(rotation)
    }

    /// The earliest time from `now_seconds` on that puts a file on the newest recorded timeline.
    pub(super) fn seconds(&self, now_seconds: u64) -> u64 {
        let all = self.ledger.records().iter().filter_map(|it| it.series);
        let own = all.filter(|it| it.id == self.series);
        own.filter_map(|it| it.after_seconds.checked_add(1)).fold(now_seconds, u64::max)
    }

    /// Whether the new file may replace the one with this time.
    pub(super) fn may_replace(&self, seconds: u64) -> bool {
        self.ledger.may_replace_file(self.series, seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_replaces_none_of_an_earlier_timeline_even_if_the_clock_went_back() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [1, 2].map(|random| Timeline::begin(None, 1, "prod", random));
        let begin = |series, timeline: &Timeline| {
            Rotation::begin(dir.path(), series, Some(timeline.clone())).unwrap()
        };
        let write = |series: u64, seconds: u64| {
            std::fs::write(dir.path().join(format!("{series:016x}-{seconds}-1.db")), "").unwrap();
        };
        assert_eq!(begin(7, &first).seconds(100), 100);
        write(7, 100);
        write(8, 900);
        begin(8, &first);
        assert!(begin(7, &first).may_replace(100));
        assert_eq!(begin(7, &first).seconds(50), 50);

        let restored = begin(7, &second);
        assert_eq!(restored.seconds(50), 101);
        assert!(restored.may_replace(101) && !restored.may_replace(100));
    }
}
