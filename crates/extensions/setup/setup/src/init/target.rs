//! The place of the backups, and what a unit needs in order to reach it.

use std::path::Path;

use quorate_archive_target::TargetUrl;

use super::texts::yaml;

/// The unit hides or protects these or makes them private, or they are the member's own.
const UNFIT_FOR_BACKUPS: &str = "/tmp /var/tmp /dev /run /var/run /home /root /boot /etc /proc /sys \
                                 /usr /var/lib/quorate /var/log/quorate";

pub(super) struct Backups<'a> {
    pub(super) target: &'a str,
    /// The path of that target, unless it is a bucket.
    pub(super) directory: Option<String>,
}

impl<'a> Backups<'a> {
    pub(super) const RETENTION: &'static str = "7d";

    pub(super) fn new(target: &'a str, is_in_place: bool) -> Result<Self, String> {
        Ok(Self { target, directory: backup_directory(target, is_in_place)? })
    }

    /// The lines of an archive in a configuration. `recipients` is the path of the public key.
    pub(super) fn settings(&self, recipients: &str) -> String {
        let target = yaml(self.target);
        let recipients = yaml(recipients);
        let retention = Self::RETENTION;
        format!(
            "archive-to: {target}\narchive-retention: {retention}\nbackup-encrypt-to: {recipients}\n"
        )
    }

    /// The target as a URL, with which `--backup-dir` writes a repository.
    pub(super) fn url(&self) -> String {
        self.directory
            .as_ref()
            .map_or_else(|| self.target.to_owned(), |path| format!("file://{path}"))
    }

    /// The unit's settings. `install.sh` finds the directory in their first line.
    pub(super) fn drop_in(&self) -> String {
        match &self.directory {
            Some(path) => format!(
                "# Backups: {path}\n\
                 # The unit neither waits for that share nor names it, since systemd does not start\n\
                 # a unit whose paths are dead or hang. So only its owner and mode protect it.\n\
                 [Service]\nProtectSystem=full\n"
            ),
            None => "# The bucket's keys, unless the host has an identity.\n\
                     [Service]\nEnvironmentFile=-/etc/quorate/bucket.env\n"
                .to_owned(),
        }
    }

    /// What the operator does so that units reach the target.
    pub(super) fn next_step(&self) -> String {
        match &self.directory {
            Some(path) => format!("Let the user quorate write to {path} on every host."),
            None => "Put the bucket's keys into /etc/quorate/bucket.env, unless the hosts have an \
                     identity."
                .to_owned(),
        }
    }
}

/// The backups' directory that a [`Backups::drop_in`] names.
pub(super) fn directory_of_drop_in(text: &str) -> Option<&str> {
    text.lines().find_map(|line| line.strip_prefix("# Backups: "))
}

/// The directory, if the target is one.
fn backup_directory(target: &str, is_in_place: bool) -> Result<Option<String>, String> {
    let TargetUrl::Directory(path) = TargetUrl::parse(target)? else { return Ok(None) };
    let text = path.to_string_lossy();
    // These need no quoting in a unit or a URL.
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@=,".contains(c);
    let all_unfit = || UNFIT_FOR_BACKUPS.split(' ').filter(|_| !is_in_place);
    if !path.is_absolute() {
        Err("give the directory's absolute path on the hosts".to_owned())
    } else if path.iter().any(|part| part == "..") {
        Err("give the directory's path without ..".to_owned())
    } else if let Some(unfit) = all_unfit().find(|it| Path::new(it).starts_with(&path)) {
        Err(format!(
            "the member could write to {unfit}: give a directory on a network file system (NFS)"
        ))
    } else if let Some(unfit) = all_unfit().find(|it| path.starts_with(it)) {
        Err(format!(
            "backups below {unfit} would not last: give a directory on a network file system (NFS)"
        ))
    } else if let Some(other) = text.chars().find(|c| !is_plain(*c)) {
        Err(format!("the path has {other:?}: choose one of letters, digits and ._-+@=,"))
    } else {
        Ok(Some(text.into_owned()))
    }
}
