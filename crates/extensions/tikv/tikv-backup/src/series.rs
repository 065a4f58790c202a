//! A directory of scheduled backups, each of which was read back before it got its name.
//!
//! | Name | What |
//! |---|---|
//! | `SERIES-SECONDS.regions` | a backup, begun so many seconds after 1970 |
//! | `SERIES-SECONDS.regions.age` | the same, encrypted |
//! | `.SERIES.regions.part` | one that is being written or checked |
//!
//! An old backup is removed only when a new one of the same series is durable. A name's time is
//! above all earlier ones, so names sort in the order of creation even if the clock goes back.

use std::{
    fs::{self, DirBuilder, File},
    io::BufWriter,
    num::NonZeroUsize,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_age::BackupRecipients;
use quorate_sorted::SharedSort;

use crate::{
    BackupFileInfo, CheckedBackup, ClusterClient, Error,
    error::{Result, during},
};

/// One series of backups of regions.
#[derive(Debug)]
pub struct RegionBackupSeries {
    /// The directory, which is created if it is missing. Several series may share it.
    pub dir: PathBuf,
    /// The number of the member's data directory.
    pub series: u64,
    /// The number of backups to keep.
    pub keep: NonZeroUsize,
    /// The public keys that backups are encrypted to. `None`: they are plain.
    pub recipients: Option<Arc<BackupRecipients>>,
}

impl RegionBackupSeries {
    /// The start time of the newest backup, in seconds since 1970.
    ///
    /// # Errors
    /// The directory can't be made or listed.
    pub fn newest_seconds(&self) -> Result<Option<u64>> {
        Ok(self.list()?.last().map(|(seconds, _)| *seconds))
    }

    /// Takes a backup, checks it, and removes the oldest ones beyond `keep`. An old backup is
    /// counted and removed only if `may_replace` accepts the time in its name.
    ///
    /// # Errors
    /// Those of [`save`](crate::save), and of the disk. Earlier backups are kept then.
    pub async fn take(
        &self,
        cluster: &ClusterClient,
        now_seconds: u64,
        may_replace: &(dyn Fn(u64) -> bool + Sync),
    ) -> Result<(PathBuf, BackupFileInfo)> {
        let Self { dir, series, keep, recipients } = self;
        let older = self.list()?;
        let seconds =
            older.last().map_or(0, |(newest, _)| newest.saturating_add(1)).max(now_seconds);
        let suffix = if recipients.is_some() { "regions.age" } else { "regions" };
        let path = dir.join(format!("{series:016x}-{seconds}.{suffix}"));
        let draft = dir.join(format!(".{series:016x}.regions.part"));
        let info =
            write_checked(cluster, recipients.as_deref(), &draft).await.inspect_err(|_| {
                // The disk may be full. If this fails, the next backup removes the draft.
                let _ = fs::remove_file(&draft);
            })?;
        let named = fs::rename(&draft, &path).and_then(|()| File::open(dir)?.sync_all());
        named.map_err(during(format!("make {}", path.display())))?;
        let replaced = older.iter().rev().filter(|(at, old)| *old != path && may_replace(*at));
        for (_, old) in replaced.skip(keep.get() - 1) {
            fs::remove_file(old).map_err(during(format!("remove {}", old.display())))?;
        }
        Ok((path, info))
    }

    /// The backups of the series with their times, the oldest first.
    fn list(&self) -> Result<Vec<(u64, PathBuf)>> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        let entries = made.and_then(|()| fs::read_dir(&self.dir)?.collect::<Result<Vec<_>, _>>());
        let entries =
            entries.map_err(during(format!("open the directory {}", self.dir.display())))?;
        let prefix = format!("{:016x}-", self.series);
        let parse = |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let name = name.to_str()?.strip_prefix(&prefix)?;
            let seconds = name.strip_suffix(".age").unwrap_or(name).strip_suffix(".regions")?;
            Some((seconds.parse().ok()?, entry.path()))
        };
        let mut backups: Vec<_> = entries.iter().filter_map(parse).collect();
        backups.shared_sort();
        Ok(backups)
    }
}

async fn write_checked(
    cluster: &ClusterClient,
    recipients: Option<&BackupRecipients>,
    draft: &Path,
) -> Result<BackupFileInfo> {
    let failed = || during(format!("write {}", draft.display()));
    // If a leftover draft cannot be removed, creating the new one fails.
    let _ = fs::remove_file(draft);
    let file = File::options().write(true).create_new(true).mode(0o600).open(draft);
    let file = file.map_err(failed())?;
    let (info, read) = if let Some(recipients) = recipients {
        let (info, key) = crate::save_encrypted(cluster, &file, recipients, &|_| {}).await?;
        (info, CheckedBackup::read_back(draft, &key, &|_| {})?)
    } else {
        let info = crate::save(cluster, &mut BufWriter::new(&file), &|_| {}).await?;
        (info, CheckedBackup::open(draft, &|_| {})?)
    };
    file.sync_data().map_err(failed())?;
    if *read.info() == info { Ok(info) } else { Err(Error::Changed) }
}
