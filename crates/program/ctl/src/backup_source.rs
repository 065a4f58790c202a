//! `--from BACKUP`: the flags with which a verb of `ctl` reads a backup, and the keys that it gets.

use std::path::PathBuf;

use clap::Args;
use quorate_cli_common::CliError;
use quorate_etcd_kv::{Reader, Store, Timeline, TimelineId, TimelineRequest};

use crate::{
    args::bad_arguments,
    backup_keys::DecryptionArgs,
    backup_scratch::Scratch,
    client::{
        channel::Channel,
        session::{Pending, Session},
    },
    slot::Slot,
};

pub(crate) static RESTORE_KEYS: Slot<RestoreKeys> = Slot::new();
pub(crate) static FIND_ARCHIVE: Slot<FindArchive> = Slot::new();

/// Restores a backup's keys below a directory, for the cluster on a timeline if that is known.
pub type RestoreKeys = fn(
    &SourceArgs,
    Option<&Timeline>,
    Reach,
    &std::path::Path,
    BeforeCompaction<'_>,
) -> anyhow::Result<RestoredKeys>;

/// Reads the state before each compaction that a restore replays.
pub type BeforeCompaction<'a> = &'a mut dyn FnMut(&Reader) -> anyhow::Result<()>;

/// Asks a cluster for its archive. `None`: it has none, or does not tell this user.
pub type FindArchive = fn(&Channel) -> Pending<'_, Option<ClusterArchive>>;

/// The archive that a cluster writes.
#[derive(Debug)]
pub struct ClusterArchive {
    /// The members' `--archive-to`, without a bucket's settings.
    pub target: String,
    /// The cluster's history in it.
    pub history: Option<String>,
    /// Whether reading it needs a private key.
    pub is_encrypted: bool,
}

/// `--from`, and the flags that select and open its backup.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "From a backup")]
pub struct SourceArgs {
    /// Read the past from this backup: a repository (a directory or a bucket's URL), or a file
    #[arg(long, value_name = "BACKUP")]
    pub from: Option<PathBuf>,
    /// The full backup to read. Give its id, or the name that it got from `backup save --keep`
    #[arg(long, value_name = "NAME", requires = "from", conflicts_with = "history")]
    pub copy: Option<String>,
    /// The archive to read, if there are several (a `history` line of `quorate backup list`)
    #[arg(long, value_name = "NAME", requires = "from")]
    pub history: Option<String>,
    /// The key of an encrypted backup.
    #[command(flatten)]
    pub decryption: DecryptionArgs,
    /// Where to keep temporary files, which hold unencrypted values [default: $TMPDIR]
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch_dir: Option<PathBuf>,
}

/// The value of a flag that takes `REVISION|TIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// A revision.
    Revision(i64),
    /// A time, in Unix milliseconds.
    Time(u64),
}

/// The part of a backup that is restored.
#[derive(Clone, Copy, Debug)]
pub enum Reach<At = PointInTime> {
    /// The state at a moment, or else the backup's only one.
    State(Option<At>),
    /// All changes, or at least those after a moment.
    Changes(Option<At>),
}

/// A backup's key space.
#[derive(Debug)]
pub struct RestoredKeys {
    /// The keys and their history.
    pub store: Store,
    /// The name of the history or the copy.
    pub name: String,
    /// The cluster that the backup is of.
    pub origin: Origin,
    /// What the backup is known to lack.
    pub warnings: Vec<String>,
}

/// A backup's record of its cluster.
#[derive(Debug)]
pub enum Origin {
    /// The timelines show that it is of this cluster, or of one that this was restored from.
    Own,
    /// The timelines show that it is not. This is the backup's.
    Other(TimelineId),
    /// The cluster's id.
    Cluster(u64),
    /// A file has only its members' ids, and perhaps none.
    Members(Vec<u64>),
}

/// A backup that is open for reading. Its scratch space is removed with it.
#[derive(Debug)]
pub(crate) struct OpenBackup {
    pub(crate) keys: RestoredKeys,
    _scratch: Scratch,
}

/// The cluster's timeline, if it has one and tells this user.
pub(crate) async fn timeline_of(session: &Session, channel: &Channel) -> Option<Timeline> {
    // In a signing cluster, one member's word must not steer an undo.
    if session.signer.is_some() {
        return None;
    }
    channel.unary(&TimelineRequest::default()).await.ok()?.timeline
}

impl SourceArgs {
    /// `--scratch-dir`, or its default.
    pub fn scratch_dir(&self) -> PathBuf {
        self.scratch_dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Restores the backup, if one is given. The caller must catch the signals that stop it, since
    /// the scratch space holds plaintext.
    pub(crate) async fn open(
        &self,
        own: Option<Timeline>,
        reach: Reach,
    ) -> Result<Option<OpenBackup>, CliError> {
        Ok(self.restore(own, reach, (), |(), _| Ok(())).await?.1)
    }

    /// Like [`Self::open`], and calls `visit` with states that together have every change after
    /// `since`, the oldest state first.
    pub(crate) async fn replay<T: Send + 'static>(
        &self,
        own: Option<Timeline>,
        since: Option<PointInTime>,
        collected: T,
        visit: fn(&mut T, &Reader) -> anyhow::Result<()>,
    ) -> Result<(T, Option<OpenBackup>), CliError> {
        self.restore(own, Reach::Changes(since), collected, visit).await
    }

    async fn restore<T: Send + 'static>(
        &self,
        own: Option<Timeline>,
        reach: Reach,
        mut collected: T,
        visit: fn(&mut T, &Reader) -> anyhow::Result<()>,
    ) -> Result<(T, Option<OpenBackup>), CliError> {
        if self.from.is_none() {
            if self.decryption.is_given() {
                return Err(bad_arguments("--decrypt-with needs --from BACKUP"));
            }
            return Ok((collected, None));
        }
        let restore = *RESTORE_KEYS.require("--from")?;
        let scratch = Scratch::new(&self.scratch_dir())?;
        let args = self.clone();
        let work = scratch.run(move |dir| {
            let keys = restore(&args, own.as_ref(), reach, dir, &mut |state| {
                visit(&mut collected, state)
            })?;
            visit(&mut collected, &keys.store.reader())?;
            Ok((collected, keys))
        });
        let (collected, keys) = work.await?;
        Ok((collected, Some(OpenBackup { keys, _scratch: scratch })))
    }
}
