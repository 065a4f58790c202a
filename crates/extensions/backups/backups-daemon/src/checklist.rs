//! The backups' part of the checklist for production.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_cli_common::go;
use quorate_duties::{
    HealthFinding,
    Severity::{Note, Warning},
    SubsystemRegistry,
    codes::setup::BACKUPS_OFF,
};
use quorate_etcd_archive::codes::BACKUPS_EXPOSED;
use quorate_etcd_server::ServerConfig;

use crate::{BackupSchedule, mounts::Mounts, schedule};

/// A shorter retention was most likely meant in months.
const RETENTION_MIN: Duration = Duration::from_hours(1);

/// The doctor drops the finding about missing backups if another member takes them.
pub(crate) fn weak_backups(backups: &BackupSchedule) -> Vec<HealthFinding> {
    let mut findings = Vec::new();
    if backups.dir.is_none() && backups.archive.to.is_none() {
        let what = "Neither --backup-dir nor --archive-to is set.";
        return vec![BACKUPS_OFF.finding(Warning, what)];
    }
    if backups.encrypt_to.is_none() {
        let remedy = "Give --backup-encrypt-to a key of `quorate backup keygen`.";
        let plain = BACKUPS_EXPOSED.finding(Warning, "Backups are not encrypted.");
        findings.push(plain.with_remedy(remedy));
    }
    if backups.archive.retention < RETENTION_MIN {
        let what =
            format!("--archive-retention is only {}.", go::duration(backups.archive.retention));
        let remedy = "The unit m means minutes: give days, such as 180d.";
        findings.push(BACKUPS_EXPOSED.finding(Warning, what).with_remedy(remedy));
    }
    findings
}

/// Has each examination look at the mounts, since a share may come and go.
pub(crate) fn watch_disks(config: &ServerConfig, registry: &SubsystemRegistry) {
    let backups = schedule(config).clone();
    let data_dir = config.data_dir.clone();
    if backups.directories().next().is_some() {
        registry.add_to_checklist(move |report| {
            report.check("the backups' disk", beside_data(&backups, &data_dir, &Mounts::read()));
        });
    }
}

/// It is only a note if the other kind of backups is elsewhere.
fn beside_data(backups: &BackupSchedule, data_dir: &Path, mounts: &Mounts) -> Vec<HealthFinding> {
    let device = |dir: &Path| mounts.holding(dir).map(|it| &it.device);
    let flaw = |(flag, dir): (&str, PathBuf)| match mounts.holding(&dir)? {
        own if Some(&own.device) == device(data_dir) => {
            Some(format!("--{flag} is on the file system of the data."))
        }
        own => (own.kind == "tmpfs").then(|| format!("--{flag} is in memory.")),
    };
    let flaws: Vec<_> = backups.directories().filter_map(flaw).collect();
    let severity = if flaws.len() < backups.targets().count() { Note } else { Warning };
    let remedy = "Mount a network file system (NFS) there, or give a bucket.";
    flaws
        .into_iter()
        .map(|what| BACKUPS_EXPOSED.finding(severity, what).with_remedy(remedy))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backups(archive: Option<&str>, dir: Option<&str>) -> BackupSchedule {
        let mut backups = BackupSchedule { dir: dir.map(Into::into), ..BackupSchedule::default() };
        backups.archive.to = archive.map(str::to_owned);
        backups
    }

    #[test]
    fn backups_on_the_disk_of_the_data_are_a_warning_unless_others_are_elsewhere() {
        let mounts = Mounts::parse(
            "1 0 8:1 / / rw - ext4 a rw\n2 1 0:2 / /share rw - nfs h:/ rw\n3 1 0:3 / /run rw - tmpfs t rw",
        );
        for (archive, dir, severities) in [
            (Some("/kept"), None, &[Warning][..]),
            (Some("/run/kept"), None, &[Warning]),
            (None, Some("file:///kept"), &[Warning]),
            (Some("/kept"), Some("/more"), &[Warning; 2]),
            (Some("s3://kept"), Some("/kept"), &[Note]),
            (Some("/share/kept"), Some("s3://kept"), &[]),
        ] {
            let found = beside_data(&backups(archive, dir), Path::new("/data"), &mounts);
            assert_eq!(found.iter().map(|it| it.severity).collect::<Vec<_>>(), severities);
        }
        assert!(
            beside_data(&backups(Some("/kept"), None), Path::new("/"), &Mounts::parse(""))
                .is_empty()
        );
    }

    #[test]
    fn retention_of_minutes_is_a_warning() {
        let mut backups =
            BackupSchedule { encrypt_to: Some("k".into()), ..backups(Some("a"), None) };
        backups.archive.retention = RETENTION_MIN;
        assert!(weak_backups(&backups).is_empty());
        backups.archive.retention = Duration::from_mins(6);
        assert_eq!(weak_backups(&backups)[0].what, "--archive-retention is only 6m0s.");
    }
}
