//! The backups' part of the checklist for production.

use std::{os::unix::fs::MetadataExt, path::Path};

use quorate_daemon::health::checklist::nearest;
use quorate_duties::{
    HealthFinding,
    Severity::{Note, Warning},
    codes::setup::{BACKUPS_EXPOSED, BACKUPS_OFF},
};
use quorate_etcd_server::ServerConfig;

use crate::schedule;

/// The doctor drops the finding about missing backups if another member takes them.
pub(crate) fn weak_backups(config: &ServerConfig) -> Vec<HealthFinding> {
    let backups = schedule(config);
    let mut findings = Vec::new();
    let has_archive = backups.archive.to.is_some();
    if backups.dir.is_none() && !has_archive {
        let what = "Neither --backup-dir nor --archive-to is set.";
        return vec![BACKUPS_OFF.finding(Warning, what)];
    }
    if backups.encrypt_to.is_none() {
        let remedy = "Give --backup-encrypt-to a key of `quorate backup keygen`.";
        let plain = BACKUPS_EXPOSED.finding(Warning, "Backups are not encrypted.");
        findings.push(plain.with_remedy(remedy));
    }
    let device = |dir: &Path| nearest(dir, |it| Some(it.metadata().ok()?.dev()));
    let of_backups = backups.dir.as_deref().and_then(local_path).and_then(device);
    if of_backups.is_some() && of_backups == device(&config.data_dir) {
        let what = "--backup-dir is on the file system of the data.";
        let shared = BACKUPS_EXPOSED.finding(if has_archive { Note } else { Warning }, what);
        findings.push(shared.with_remedy("Mount another disk there, or set --archive-to."));
    }
    findings
}

/// The directory that `--backup-dir` names; `None` for a bucket.
fn local_path(dir: &Path) -> Option<&Path> {
    let path = dir.to_str()?.trim_start_matches("file://");
    (!path.contains("://")).then_some(Path::new(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_on_no_local_disk() {
        let found = ["kept", "file:///kept", "s3://kept"].map(|it| local_path(Path::new(it)));
        assert_eq!(found, [Some(Path::new("kept")), Some(Path::new("/kept")), None]);
    }
}
