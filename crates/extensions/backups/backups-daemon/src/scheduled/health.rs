//! The health findings of backups and restores.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_cli_common::datadir::{PENDING_REGIONS, PENDING_SETTINGS};
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, UnsafeStep,
};
use quorate_etcd_archive::codes::{BACKUP_FAILED, BACKUP_OVERDUE};
use quorate_tikv_backup::RegionArchive;

/// A backup is overdue after twice the sum of its interval and the last backup's duration, plus
/// this.
const OVERDUE_GRACE: Duration = Duration::from_mins(2);

/// One kind of scheduled backups. Ages are monotonic, so a step of the wall clock changes none.
#[derive(Debug)]
pub(super) struct Series {
    what: &'static str,
    interval: Duration,
    /// The newest backup's age, and when that was measured. Without a backup, the schedule's start.
    newest: (Duration, Instant),
    took: Duration,
    failure: Option<String>,
}

impl Series {
    fn findings(&self, now: Instant) -> impl Iterator<Item = HealthFinding> {
        let Self { what, interval, newest: (age, seen), took, failure } = self;
        let age = *age + now.saturating_duration_since(*seen);
        let is_overdue =
            age > interval.saturating_add(*took).saturating_mul(2).saturating_add(OVERDUE_GRACE);
        let failed =
            failure.as_ref().map(|why| format!("The last backup of {what} failed: {why}."));
        let overdue = is_overdue.then(|| {
            let age = age.as_secs();
            let interval = interval.as_secs();
            format!("No backup of {what} has succeeded for {age} s; one is due every {interval} s.")
        });
        let failed = failed.map(|what| BACKUP_FAILED.finding(Severity::Warning, what));
        failed
            .into_iter()
            .chain(overdue.map(|what| BACKUP_OVERDUE.finding(Severity::Warning, what)))
    }
}

/// The subsystem of a member that takes backups, or has regions to restore.
#[derive(Debug, Default)]
pub(super) struct BackupHealth {
    /// The schedule of `keys` writes full copies, which hold the regions too.
    pub(super) has_copies: bool,
    /// Why old copies were not removed after the last one.
    expiry: Mutex<Option<String>>,
    /// The earlier copies that cannot be read back.
    pub(super) damage: Mutex<Option<String>>,
    keys: Mutex<Option<Series>>,
    regions: Mutex<Option<Series>>,
    /// While regions wait to be restored.
    pub(super) restore: Mutex<Option<HealthFinding>>,
}

impl BackupHealth {
    pub(super) fn new(has_copies: bool) -> Self {
        Self { has_copies, ..Self::default() }
    }

    pub(super) fn note_expiry(&self, failure: Option<String>) {
        *self.expiry.lock() = failure;
    }

    fn series(&self, part: BackupPart) -> (&Mutex<Option<Series>>, &'static str) {
        match part {
            BackupPart::Keys if self.has_copies => (&self.keys, "the cluster"),
            BackupPart::Keys => (&self.keys, "etcd's keys"),
            BackupPart::Regions => (&self.regions, "the regions"),
        }
    }

    /// Begins to watch a schedule whose next backup is due after `pause`.
    pub(super) fn watch(&self, part: BackupPart, interval: Duration, pause: Duration) {
        let (series, what) = self.series(part);
        let newest = (interval.saturating_sub(pause), Instant::now());
        *series.lock() =
            Some(Series { what, interval, newest, took: Duration::ZERO, failure: None });
    }

    pub(super) fn succeeded(&self, part: BackupPart, took: Duration) {
        if let Some(series) = &mut *self.series(part).0.lock() {
            (series.newest, series.took) = ((Duration::ZERO, Instant::now()), took);
            series.failure = None;
        }
    }

    pub(super) fn failed(&self, part: BackupPart, why: String) {
        if let Some(series) = &mut *self.series(part).0.lock() {
            series.failure = Some(match part {
                BackupPart::Keys => why,
                BackupPart::Regions => RegionArchive::without_keys(&why),
            });
        }
    }

    fn examine_at(&self, now: Instant, report: &mut HealthReport) {
        for series in [&self.keys, &self.regions] {
            if let Some(series) = &*series.lock() {
                report.check("scheduled backups", series.findings(now));
            }
        }
        if let Some(why) = &*self.expiry.lock() {
            let what = format!("The last backup was saved, but old ones were not removed: {why}.");
            report.check(
                "the removal of old backups",
                [BACKUP_FAILED.finding(Severity::Warning, what)],
            );
        }
        if let Some(what) = &*self.damage.lock() {
            let remedy = "Check the storage of --backup-dir. The finding ends once the backup has \
                          aged out, or `quorate backup expire --remove` has removed it.";
            let finding = BACKUP_FAILED.finding(Severity::Warning, what.clone());
            report.check("earlier copies", [finding.with_remedy(remedy)]);
        }
        if let Some(finding) = self.restore.lock().clone() {
            report.check("the restore of regions", [finding]);
        }
    }
}

impl Subsystem for BackupHealth {
    fn name(&self) -> &'static str {
        "backups"
    }

    fn examine(&self, report: &mut HealthReport) {
        self.examine_at(Instant::now(), report);
    }

    /// The regions that wait here are a copy of the operator's backup.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        None
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[
            OwnedFile {
                path: "backup.verify",
                when_damaged: "The backup that is being verified fails, and the next one starts anew.",
            },
            OwnedFile {
                path: PENDING_REGIONS,
                when_damaged: "Run `quorate ctl region backup restore` on the backup's tikv.regions, and delete this file.",
            },
            OwnedFile {
                path: PENDING_SETTINGS,
                when_damaged: "Delete this file, and set the regions' settings and zone rules by hand.",
            },
            OwnedFile {
                path: super::restore::STOPPED_RESTORE,
                when_damaged: "The restore stays stopped, and its finding lacks the reason.",
            },
        ]
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_backup_of_regions_names_no_key() {
        let health = BackupHealth::default();
        let mut report = HealthReport::default();
        health.watch(BackupPart::Regions, Duration::from_hours(1), Duration::ZERO);
        health.failed(BackupPart::Regions, r#"no leader for b"secret""#.into());
        health.examine(&mut report);
        assert!(report.findings[0].what.ends_with("no leader for (hidden)."));
    }

    #[test]
    fn failed_and_overdue_backups_are_reported_until_one_succeeds() {
        let health = BackupHealth::default();
        let hour = Duration::from_hours(1);
        let codes = |later| {
            let mut report = HealthReport::default();
            health.examine_at(Instant::now() + later, &mut report);
            report.findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>().join(" ")
        };
        health.watch(BackupPart::Keys, hour, Duration::ZERO);
        assert_eq!([codes(hour), codes(2 * hour)], ["", "backup-overdue"]);
        health.failed(BackupPart::Keys, "disk full".into());
        assert_eq!(
            [codes(hour), codes(2 * hour)],
            ["backup-failed", "backup-failed backup-overdue"]
        );
        health.succeeded(BackupPart::Keys, hour);
        assert_eq!([codes(4 * hour), codes(5 * hour)], ["", "backup-overdue"]);
    }
}
