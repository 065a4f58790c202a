//! Backup, restore and import of the data of TiKV's API, as a client of that API.
//!
//! ```text
//! cluster --read--> records --file--> backup      save
//! backup  --file--> records --write-> cluster     CheckedBackup::restore
//! cluster --read--> records --write-> cluster     import
//! pairs ----------> records --file--> backup      RegionBackupWriter
//! cluster --------> increments -----> archive     IncrementWriter
//! archive --------> records --file--> backup      RegionArchive::restore
//! ```
//!
//! Records are streamed, so memory does not grow with the data. The crate knows nothing of stores'
//! files, replicas or members, which is why a backup restores into a cluster of any size. `read`
//! uses only calls that TiKV serves too; `write` needs Quorate, which accepts all API versions at
//! once.
//!
//! Transactional keys are read at one timestamp, without their history. Raw keys have no versions:
//! each has a value that it had at some moment of the backup.
//!
//! The futures are not `Send`, and read and write files on the calling thread: run them on a
//! runtime of their own. The file is described in `docs/formats/region-backup.md`.

mod archive;
mod client;
mod error;
mod file;
#[doc(hidden)]
pub mod fuzz;
mod pairs;
mod read;
mod record;
mod series;
mod write;

use std::{
    fmt,
    fs::File,
    io::{BufReader, Seek, Write},
    path::Path,
};

use quorate_age::{AgeFile, AgeInput, AgeWriter, BackupRecipients, ReadBackKey};

pub use crate::{
    archive::{
        ArchivingMember, IncrementWriter, MemberReading, RegionArchive, RegionCatalog, RegionGoal,
        RegionGoalKind, RegionMiss, RegionPlan, RegionRestorePoint, RegionScan, RegionTimeline,
        RoundOutcome,
    },
    client::{ClusterClient, TransferPace, UnfinishedRestore},
    error::Error,
    file::BackupFileInfo,
    pairs::RegionBackupWriter,
    read::{ImportSelection, TikvApiVersion, read_snapshot},
    record::{BackupContents, DataSpace, SpaceTotals},
    series::RegionBackupSeries,
    write::RestoreOutcome,
};
use crate::{
    client::is_marker,
    error::{Result, during},
    file::{Checkpoints, FileWriter, PartReader},
    read::ClusterReader,
    record::{Record, Tally},
    write::Plan,
};

/// Writes a backup of all regions of a Quorate cluster to `out`. `progress` is called with the
/// bytes of keys and values of each batch.
///
/// A caller that drops the future should call [`ClusterClient::release_safe_point`].
///
/// # Errors
/// The cluster is not Quorate, has an unfinished restore, or does not answer; or writing to `out`
/// fails. A restore refuses the partial output as incomplete.
pub async fn save(
    cluster: &ClusterClient,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> Result<BackupFileInfo> {
    save_from(cluster, ClusterReader::everything(cluster), out, progress).await
}

/// As [`save`], for a cluster with an [`UnfinishedRestore`], before its keys are deleted.
///
/// # Errors
/// The cluster does not answer, or writing to `out` fails.
pub async fn save_unfinished(
    cluster: &ClusterClient,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> Result<BackupFileInfo> {
    save_from(cluster, ClusterReader::leftovers(cluster), out, progress).await
}

async fn save_from<'c>(
    cluster: &'c ClusterClient,
    reader: impl Future<Output = Result<ClusterReader<'c>>>,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> Result<BackupFileInfo> {
    let saved = Box::pin(async {
        let mut reader = reader.await?;
        let mut writer = FileWriter::begin(out, reader.timestamp(), cluster.cluster_id())?;
        while let Some(mut record) = reader.next().await? {
            if let Record::Pairs(space, pairs) = &mut record {
                pairs.retain(|pair| !is_marker(*space, &pair.key));
                if pairs.is_empty() {
                    continue;
                }
            }
            writer.push(&record)?;
            progress(record.data_bytes());
        }
        writer.finish()
    })
    .await;
    cluster.release_safe_point().await;
    saved
}

/// As [`save`], encrypted. The key is for [`CheckedBackup::read_back`].
///
/// # Errors
/// Those of [`save`].
pub async fn save_encrypted(
    cluster: &ClusterClient,
    out: &File,
    recipients: &BackupRecipients,
    progress: &dyn Fn(u64),
) -> Result<(BackupFileInfo, ReadBackKey)> {
    let mut out = AgeWriter::begin(out, recipients)?;
    let info = save(cluster, &mut out, progress).await?;
    Ok((info, out.finish()?))
}

/// Copies the selected data of `source`, a TiKV or a Quorate, into the empty Quorate cluster
/// `target`. `progress` and cancellation are as for [`save`], `starts_over` as for
/// [`CheckedBackup::restore`].
///
/// # Errors
/// Those of reading `source`, and those of a restore.
pub async fn import(
    source: &ClusterClient,
    selection: ImportSelection,
    target: &ClusterClient,
    starts_over: bool,
    progress: &dyn Fn(u64),
) -> Result<RestoreOutcome> {
    if source.cluster_id() == target.cluster_id() {
        let id = source.cluster_id();
        return Err(Error::Refused(format!(
            "source and destination are the same cluster, or both have the id {id}: create the new \
             one with a different --initial-cluster-token"
        )));
    }
    let imported = Box::pin(async {
        let mut reader = ClusterReader::selected(source, selection).await?;
        let mut expected = BackupContents::new(reader.timestamp(), source.cluster_id());
        expected.keyspaces = reader.keyspace_names().await?;
        let origin = format!("an import from cluster {}", source.cluster_id());
        let plan = Plan { origin, expected: &expected, starts_over };
        let mut tally = Tally::new(expected.timestamp, expected.cluster_id);
        let invalid = |why| Error::Refused(format!("the source's data cannot be copied: {why}"));
        let next = async || {
            reader.next().await?.map(|record| tally.place(record).map_err(invalid)).transpose()
        };
        let expired_keys = write::fill(target, &plan, next, progress).await?;
        Ok(RestoreOutcome { contents: tally.contents, expired_keys })
    })
    .await;
    source.release_safe_point().await;
    imported
}

/// An open backup that was read to its end and found intact.
pub struct CheckedBackup {
    file: Box<dyn AgeInput>,
    info: BackupFileInfo,
    checkpoints: Checkpoints,
}

impl fmt::Debug for CheckedBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.info.fmt(f)
    }
}

impl CheckedBackup {
    /// Reads and checks a whole file. `progress` is called with the bytes of the file as they are
    /// read.
    ///
    /// # Errors
    /// The file is not a backup, is of a later version, or is damaged, incomplete or out of order.
    pub fn open(path: &Path, progress: &dyn Fn(u64)) -> Result<Self> {
        Self::of(Box::new(File::open(path).map_err(during("open the file"))?), progress)
    }

    /// As [`open`](Self::open), for a file that [`save_encrypted`] has just written.
    ///
    /// # Errors
    /// Those of [`open`](Self::open), and of decrypting.
    pub fn read_back(path: &Path, key: &ReadBackKey, progress: &dyn Fn(u64)) -> Result<Self> {
        let file = File::open(path).map_err(during("open the file"))?;
        Self::of(Box::new(AgeFile::read_back(Box::new(file), key)?), progress)
    }

    /// As [`open`](Self::open), for an open file such as an [`AgeFile`].
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub fn of(mut file: Box<dyn AgeInput>, progress: &dyn Fn(u64)) -> Result<Self> {
        let (info, checkpoints) = file::check(&mut BufReader::new(&mut file), progress)?;
        Ok(Self { file, info, checkpoints })
    }

    /// The backup's contents, size and checksum.
    pub fn info(&self) -> &BackupFileInfo {
        &self.info
    }

    /// The file from its start, decrypted.
    ///
    /// # Errors
    /// The file cannot be rewound.
    pub fn into_plaintext(mut self) -> Result<Box<dyn AgeInput>> {
        self.file.rewind().map_err(during("read the file again"))?;
        Ok(self.file)
    }

    /// Writes the backup into an empty Quorate cluster, and reads every range back. `progress` is
    /// called with the bytes of keys and values of each batch.
    ///
    /// Until it succeeds the cluster has an [`UnfinishedRestore`], and the same backup can be
    /// restored into it again. With `starts_over`, all keys of such a cluster are deleted first.
    ///
    /// # Errors
    /// Before anything is written: the cluster has keys or other keyspaces. Afterwards: it does
    /// not answer, or does not hold what was written.
    pub async fn restore(
        &mut self,
        cluster: &ClusterClient,
        starts_over: bool,
        progress: &dyn Fn(u64),
    ) -> Result<RestoreOutcome> {
        let Self { file, info, checkpoints } = self;
        let mut reader = PartReader::new(&mut **file, info, checkpoints, cluster.pace.concurrency);
        let origin = format!("a restore of backup {}", info.checksum);
        let plan = Plan { origin, expected: &info.contents, starts_over };
        let next = async || reader.next();
        let expired_keys = Box::pin(write::fill(cluster, &plan, next, progress)).await?;
        Ok(RestoreOutcome { contents: info.contents.clone(), expired_keys })
    }
}
