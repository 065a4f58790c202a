//! The files in a member's `--backup-dir`, as full copies.
//!
//! etcd's keys and the regions are saved by two timers. A backup of keys is paired with the nearest
//! backup of regions of its series, unless another backup of keys lies between them.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_cli_common::progress::files;
use quorate_etcd_archive::{
    Point, ScheduledFile,
    lineage::{Backup, Ledger},
};
use quorate_sorted::SharedSort;

use super::copy::{Place, SavedCopy, parts};
use crate::offline::whole_backup::restore::BackupFiles;

/// Members that begin a backup at about the same time read their states in any order.
const SAME_ROUND_MS: u64 = 60_000;

pub(super) fn list(dir: &Path, ledger: &Ledger) -> io::Result<Vec<SavedCopy>> {
    let mut found = ScheduledFile::all_in(dir)?;
    found.shared_sort();
    let series = found.chunk_by(|one, other| one.series == other.series);
    Ok(series.flat_map(|series| copies(dir, series, ledger)).collect())
}

/// The facts by which a restore chooses among these files.
pub(super) fn backup(copy: &SavedCopy) -> Backup {
    let time_ms = copy.time_ms.unwrap_or(0);
    let end = Point { index: 0, revision: copy.revision.unwrap_or(0), time_ms };
    Backup {
        name: copy.name.clone(),
        timeline: copy.timeline,
        writers: ScheduledFile::parse(&copy.name).map(|it| it.series).into_iter().collect(),
        ranges: vec![[end; 2]],
        complete_until_ms: copy.keys_ms.unwrap_or(0).saturating_sub(SAME_ROUND_MS),
        has_gaps: copy.lacks_regions,
        end,
        ..Backup::default()
    }
}

fn copies(dir: &Path, series: &[ScheduledFile], ledger: &Ledger) -> Vec<SavedCopy> {
    let timeline = |file: &ScheduledFile| ledger.timeline_of_file(file.series, file.time_ms / 1000);
    let (keys, regions): (Vec<_>, Vec<_>) = series.iter().partition(|it| it.revision.is_some());
    let partner = |own: &ScheduledFile| {
        let alike = regions.iter().filter(|it| it.is_encrypted == own.is_encrypted);
        let nearest = *alike.min_by_key(|it| it.time_ms.abs_diff(own.time_ms))?;
        let between = own.time_ms.min(nearest.time_ms) + 1..own.time_ms.max(nearest.time_ms);
        keys.iter().all(|it| !between.contains(&it.time_ms)).then_some(nearest)
    };
    let pairs: Vec<_> = keys.iter().map(|own| (*own, partner(own))).collect();
    let paired = pairs.iter().map(|&(own, partner)| SavedCopy {
        lacks_regions: partner.is_none() && !regions.is_empty(),
        timeline: timeline(own),
        ..copy(dir, own, Some(own), partner)
    });
    let single = regions.iter().filter(|own| pairs.iter().all(|(_, it)| *it != Some(**own)));
    paired
        .chain(
            single.map(|own| SavedCopy {
                timeline: timeline(own),
                ..copy(dir, own, None, Some(own))
            }),
        )
        .collect()
}

fn copy(
    dir: &Path,
    named: &ScheduledFile,
    keys: Option<&ScheduledFile>,
    regions: Option<&ScheduledFile>,
) -> SavedCopy {
    let path = |file: &ScheduledFile| -> PathBuf { dir.join(&file.name) };
    let both = || keys.into_iter().chain(regions);
    SavedCopy {
        name: named.name.clone(),
        time_ms: both().map(|file| file.time_ms).max(),
        keys_ms: keys.map(|file| file.time_ms),
        regions_ms: regions.map(|file| file.time_ms),
        revision: named.revision,
        parts: parts(keys.is_some(), regions.is_some()),
        size_bytes: both().filter_map(|file| files::size_bytes(&path(file))).sum(),
        is_encrypted: named.is_encrypted,
        place: Place::Files(BackupFiles {
            keys: keys.map(path),
            regions: regions.map(path),
            settings: None,
        }),
        ..SavedCopy::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_paired_only_with_adjacent_regions_of_their_series() {
        let home = tempfile::tempdir().unwrap();
        let own =
            ["10-1.db", "20-2.db", "30-3.db", "40-4.db", "21.regions", "5.regions", "1.regions"];
        let names = own.map(|rest| format!("{:016x}-{rest}", 1));
        let others = [format!("{:016x}-41-4.db.age", 2), format!(".{:016x}.part", 1)];
        for name in names.iter().chain(&others) {
            std::fs::write(home.path().join(name), "").unwrap();
        }
        let seconds = |time_ms: Option<u64>| time_ms.map_or(0, |it| it / 1000);
        let row = |it: &SavedCopy| (seconds(it.keys_ms), seconds(it.regions_ms), it.lacks_regions);
        assert_eq!(
            list(home.path(), &Ledger::default()).unwrap().iter().map(row).collect::<Vec<_>>(),
            [
                (10, 5, false),
                (20, 21, false),
                (30, 21, false),
                (40, 0, true),
                (0, 1, false),
                (41, 0, false)
            ]
        );
    }
}
