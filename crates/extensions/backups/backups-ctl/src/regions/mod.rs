//! `region backup save`, `status` and `restore`. [`import`] is `quorate import` from TiKV.

pub(crate) mod import;
mod pace;
mod report;
mod start_over;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use quorate_age::{BackupRecipients, ReadBackKey};
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit, files},
};
use quorate_ctl::{
    backup_file::{check_target, directory_of, draft_of, publish, refuse_directory},
    backup_keys::{DecryptionArgs, EncryptionArgs},
    client::session::Session,
    print::Done,
    signals::StopSignals,
    verbs::settings::unfinished_restore,
};
use quorate_text::FileKind;
use quorate_tikv_backup::{CheckedBackup, ClusterClient};
use quorate_tikv_ctl::dialer::{connect, connect_for_restore};

pub(crate) use self::pace::PaceArgs;
use self::{report::Report, start_over::StartOverArgs};
use crate::{
    encryption::{BackupSink, Decrypt, Encrypt},
    manifest::WholeBackup,
};

#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// Save, check and restore a backup of all regions
    #[command(subcommand)]
    Backup(BackupVerb),
}

/// `region backup`. These verbs ignore `--command-timeout`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Save all raw and transactional keys, and the keyspaces, to a file
    Save {
        file: PathBuf,
        #[command(flatten)]
        encryption: EncryptionArgs,
        #[command(flatten)]
        pace: PaceArgs,
    },
    /// Verify a file and show its contents; without a file, fail if the cluster has an unfinished
    /// restore
    Status {
        file: Option<PathBuf>,
        #[command(flatten)]
        decryption: DecryptionArgs,
    },
    /// Restore a backup into a running cluster that holds no TiKV keys
    Restore {
        file: PathBuf,
        #[command(flatten)]
        start_over: StartOverArgs,
        #[command(flatten)]
        pace: PaceArgs,
        #[command(flatten)]
        decryption: DecryptionArgs,
    },
}

/// Runs a verb of `region backup`.
pub(crate) async fn run(session: &Session, command: RegionCommand) -> Result<(), CliError> {
    match command {
        RegionCommand::Backup(BackupVerb::Save { file, encryption, pace }) => {
            check_target(&file)?;
            let recipients = encryption.recipients()?;
            refuse_awaited_regions(session).await?;
            let cluster = connect(session).await?.with_pace(pace.into());
            let mut stop = StopSignals::listen()?;
            let saved = save(&cluster, SavedCluster::Whole, &file, recipients.as_ref(), &mut stop);
            let title = format!("Regions saved at {}", file.display());
            session.show(&Report::of_file(title, Box::pin(saved).await?.info()))
        }
        RegionCommand::Backup(BackupVerb::Status { file: Some(file), decryption }) => {
            let title = format!("{} is a whole backup of regions", file.display());
            session.show(&Report::of_file(title, check(&file, &decryption)?.info()))
        }
        RegionCommand::Backup(BackupVerb::Status { file: None, .. }) => {
            refuse_awaited_regions(session).await?;
            let found = connect(session).await?.unfinished_restore().await;
            if let Some(restore) = found.map_err(anyhow::Error::new)? {
                return Err(anyhow!("{restore}: if it no longer runs, run it again").into());
            }
            session.show(&Done { text: "no restore is unfinished".to_owned(), header: None })
        }
        RegionCommand::Backup(BackupVerb::Restore { file, start_over, pace, decryption }) => {
            Box::pin(restore(session, &file, &start_over, pace, &decryption)).await
        }
    }
}

/// Whether the cluster waits for the regions of the restore that made it. A joined store, an earlier
/// release and a client without a role for monitoring get no answer; the stores' gate then decides.
async fn awaits_regions(session: &Session) -> bool {
    unfinished_restore::read(session).await.is_ok_and(|restore| restore.loader.is_some())
}

/// The stores' own refusal would be retried for minutes.
async fn refuse_awaited_regions(session: &Session) -> anyhow::Result<()> {
    anyhow::ensure!(
        !awaits_regions(session).await,
        "the restore of the regions is not finished: follow `quorate ctl doctor`"
    );
    Ok(())
}

/// The cluster states that a backup accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SavedCluster {
    /// Only one without an unfinished restore.
    Whole,
    /// Also one with an unfinished restore.
    Unfinished,
}

/// Saves the regions, and reads the file back. A signal removes the draft and releases the safe
/// point.
pub(crate) async fn save(
    cluster: &ClusterClient,
    scope: SavedCluster,
    path: &Path,
    recipients: Option<&BackupRecipients>,
    stop: &mut StopSignals,
) -> Result<CheckedBackup, CliError> {
    let draft = draft_of(path)?;
    let saved = stop.cancels(async {
        let progress = ProgressReporter::begin("save regions", ProgressUnit::Bytes, None);
        let mut out = BackupSink::begin(draft.as_file(), recipients)?;
        let count = |bytes| progress.add(bytes);
        let saved = match scope {
            SavedCluster::Whole => quorate_tikv_backup::save(cluster, &mut out, &count).await,
            SavedCluster::Unfinished => {
                quorate_tikv_backup::save_unfinished(cluster, &mut out, &count).await
            }
        };
        progress.end(saved).context("save the regions")?;
        let key = out.finish()?;
        let written = draft.path().to_owned();
        let checked = tokio::task::spawn_blocking(move || check_written(&written, key.as_ref()));
        Ok(checked.await.context("check the backup")??)
    });
    let saved = Box::pin(saved).await;
    cluster.release_safe_point().await;
    let backup = saved?;
    publish(draft, path)?;
    Ok(backup)
}

/// Reads back a file that was just written.
pub(crate) fn check_written(
    path: &Path,
    key: Option<&ReadBackKey>,
) -> anyhow::Result<CheckedBackup> {
    measure(path, |count| match key {
        Some(key) => CheckedBackup::read_back(path, key, count),
        None => CheckedBackup::open(path, count),
    })
}

async fn restore(
    session: &Session,
    path: &Path,
    start_over: &StartOverArgs,
    pace: PaceArgs,
    decryption: &DecryptionArgs,
) -> Result<(), CliError> {
    let mut backup = check(path, decryption)?;
    let cluster = connect_for_restore(session).await?.with_pace(pace.into());
    let mut stop = StopSignals::listen()?;
    let set_aside =
        start_over.set_aside(&cluster, directory_of(path), decryption.is_given(), &mut stop);
    let starts_over = Box::pin(set_aside).await?;
    let total = Some(backup.info().contents.total().bytes);
    let progress = ProgressReporter::begin("restore regions", ProgressUnit::Bytes, total);
    let restored = stop.cancels(async {
        let restored = backup.restore(&cluster, starts_over, &|bytes| progress.add(bytes)).await;
        Ok(restored.with_context(|| format!("restore {}", path.display()))?)
    });
    let restored = Box::pin(restored).await;
    let outcome = progress.end(restored)?;
    if awaits_regions(session).await && unfinished_restore::clear_loader(session).await.is_err() {
        return Err(anyhow!(
            "the regions are restored and verified, but the cluster still refuses clients: as \
             root, run `quorate ctl settings reset unfinished-restore --force`"
        )
        .into());
    }
    session.show(&Report::of_outcome(format!("Restored and verified {}", path.display()), outcome))
}

/// Opens a region backup, and verifies all of it.
pub(crate) fn check(path: &Path, decryption: &DecryptionArgs) -> anyhow::Result<CheckedBackup> {
    if WholeBackup::is_in(path) {
        refuse_directory(path)?;
    }
    match decryption.open(path, FileKind::RegionBackup)? {
        Some(file) => measure(path, |count| CheckedBackup::of(Box::new(file), count)),
        None => measure(path, |count| CheckedBackup::open(path, count)),
    }
}

fn measure(
    path: &Path,
    check: impl FnOnce(&dyn Fn(u64)) -> Result<CheckedBackup, quorate_tikv_backup::Error>,
) -> anyhow::Result<CheckedBackup> {
    let total = files::size_bytes(path);
    let progress = ProgressReporter::begin("verify checksum", ProgressUnit::Bytes, total);
    let checked = check(&|bytes| progress.add(bytes));
    progress.end(checked).with_context(|| path.display().to_string())
}
