//! The settings of scheduled backups and of the continuous backup.

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_archive_target::TargetUrl;
use quorate_duties::{Feature, Features};
use quorate_etcd_server::ExtensionConfig;

/// Where and when a member takes backups.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// `None`: it takes none.
    pub dir: Option<PathBuf>,
    /// From the end of one to the beginning of the next.
    pub interval: Duration,
    /// How many are kept.
    pub keep: NonZeroUsize,
    /// How many backups of regions are kept. `None`: as many as `keep`; 0: none are taken.
    pub regions_keep: Option<usize>,
    /// The file of the public keys that backups are encrypted to. `None`: they are plain.
    pub encrypt_to: Option<PathBuf>,
    /// The continuous backup.
    pub archive: ArchiveSettings,
    /// The flags that were given, without their dashes. They prevail over a backup's settings.
    pub given_flags: Vec<&'static str>,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        let keep = const { NonZeroUsize::new(24).unwrap() };
        Self {
            dir: None,
            interval: Duration::from_hours(1),
            keep,
            regions_keep: None,
            encrypt_to: None,
            archive: ArchiveSettings::default(),
            given_flags: Vec::new(),
        }
    }
}

impl BackupSchedule {
    /// The places of the backups, each with its flag.
    pub(crate) fn targets(&self) -> impl Iterator<Item = (&'static str, TargetUrl)> {
        self.places().filter_map(|(flag, text)| Some((flag, TargetUrl::parse(text).ok()?)))
    }

    fn places(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let scheduled = self.dir.as_deref().and_then(Path::to_str);
        let named = [("archive-to", self.archive.to.as_deref()), ("backup-dir", scheduled)];
        named.into_iter().filter_map(|(flag, text)| Some((flag, text?)))
    }

    /// Those that are no buckets.
    pub(crate) fn directories(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        self.targets().filter_map(|(flag, url)| match url {
            TargetUrl::Directory(dir) => Some((flag, dir)),
            TargetUrl::Bucket(_) => None,
        })
    }
}

impl ExtensionConfig for BackupSchedule {
    fn features(&self) -> Features {
        Features::default()
            .set(Feature::Archive, self.archive.to.is_some())
            .set(Feature::Backups, self.dir.is_some())
    }

    fn backup_places(&self) -> Vec<(&'static str, String)> {
        self.places().map(|(flag, text)| (flag, text.to_owned())).collect()
    }
}

/// Where and how often a cluster archives its changes.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// The target. `None`: nothing is archived.
    pub to: Option<String>,
    /// The longest time that a change waits to be written.
    pub interval: Duration,
    /// The time between two full copies.
    pub base_interval: Duration,
    /// How far back the archive keeps every restore point. [`Duration::MAX`]: forever.
    pub retention: Duration,
    /// Whether the regions are archived too, if the cluster has any.
    pub has_regions: bool,
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        Self {
            to: None,
            interval: Duration::from_secs(2),
            base_interval: Duration::from_hours(6),
            retention: Duration::from_hours(7 * 24),
            has_regions: true,
        }
    }
}
