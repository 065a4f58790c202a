//! Reports a file of `--backup-encrypt-to` that no longer has the keys which the member uses.
//!
//! The member does not take new keys by itself: the cluster agrees on them at its members' starts,
//! and a file that is half written must not decide who can read the backups.

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use quorate_age::BackupRecipients;
use quorate_duties::{BackgroundTask, HealthFinding, Severity, SubsystemRegistry};
use quorate_etcd_archive::codes::BACKUP_KEY_CHANGED;

/// The inode and the time of its last change.
type Version = Option<(u64, i64, i64)>;

struct KeyFile {
    path: PathBuf,
    /// The fingerprint of the keys at the start.
    used: String,
    /// The last look, which is kept because some keys are large.
    last: Mutex<Option<(Version, Option<HealthFinding>)>>,
}

/// Compares the file with its present keys at each examination.
pub(crate) fn watch(path: &Path, registry: &SubsystemRegistry) -> anyhow::Result<()> {
    let used = BackupRecipients::read(path)?.fingerprint();
    let file = KeyFile { path: path.to_owned(), used, last: Mutex::default() };
    registry.register(BackgroundTask::new("backup-keys", move |report| {
        report.check("the backups' keys", file.finding());
    }));
    Ok(())
}

impl KeyFile {
    fn finding(&self) -> Option<HealthFinding> {
        let version = self.path.metadata().ok().map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
        let mut last = self.last.lock();
        last.take_if(|(seen, _)| *seen != version);
        last.get_or_insert_with(|| (version, self.compare())).1.clone()
    }

    fn compare(&self) -> Option<HealthFinding> {
        let Self { path, used, .. } = self;
        let change = match BackupRecipients::read(path).map(|keys| keys.fingerprint()) {
            Ok(keys) if keys == *used => return None,
            Ok(keys) => format!("{} now has the keys {keys}", path.display()),
            Err(error) => format!("a start would fail: {:#}", anyhow::Error::new(error)),
        };
        let what = format!("Backups are encrypted to the keys {used}, but {change}.");
        Some(BACKUP_KEY_CHANGED.finding(Severity::Warning, what))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_age::{BackupKeyPair, BackupKeySuite};

    use super::*;

    #[test]
    fn replaced_or_unusable_key_is_reported_until_it_is_put_back() {
        let home = tempfile::tempdir().unwrap();
        let registry = SubsystemRegistry::default();
        let [own, other] =
            [(); 2].map(|()| BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap());
        let path = home.path().join("backup.pub");
        let draft = home.path().join("draft");
        fs::write(&path, &own.public).unwrap();
        watch(&path, &registry).unwrap();
        let commented = format!("# ours\n{}", own.public);
        for (text, words) in [(&*other.public, "now has"), ("", "would fail"), (&commented, "")] {
            fs::write(&draft, text).unwrap();
            fs::rename(&draft, &path).unwrap();
            let found: String = registry.examine().findings.into_iter().map(|it| it.what).collect();
            assert!(found.contains(words) && found.is_empty() == words.is_empty(), "{found}");
        }
    }
}
