//! `--start-over`, which deletes a cluster's keys only after they are saved.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Args;
use quorate_cli_common::{CliError, output};
use quorate_ctl::{args::bad_arguments, backup_keys::EncryptionArgs, signals::StopSignals};
use quorate_tikv_backup::ClusterClient;

use super::{SavedCluster, save};
use crate::encryption::Encrypt;

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct StartOverArgs {
    /// If the cluster has an unfinished restore or import, first save its keys to a file and delete
    /// them
    #[arg(long)]
    start_over: bool,
    /// File for --start-over [default: set-aside-TIMESTAMP.regions next to the backup, or in the
    /// current directory for an import]
    #[arg(long, value_name = "FILE")]
    set_aside: Option<PathBuf>,
    #[command(flatten)]
    encryption: EncryptionArgs,
}

impl StartOverArgs {
    /// Saves the keys that starting over would delete, by default in `dir`. Returns whether it did.
    pub(super) async fn set_aside(
        &self,
        cluster: &ClusterClient,
        dir: &Path,
        is_confidential: bool,
        stop: &mut StopSignals,
    ) -> Result<bool, CliError> {
        if !self.start_over
            || cluster.unfinished_restore().await.context("ask the cluster")?.is_none()
        {
            return Ok(false);
        }
        let recipients = self.encryption.recipients()?;
        if is_confidential && recipients.is_none() && self.set_aside.is_none() {
            return Err(bad_arguments(
                "--start-over saves the cluster's keys first: encrypt them with --encrypt-to FILE, \
                 or name a place for the plain file with --set-aside FILE",
            ));
        }
        let timestamp = cluster.pd().timestamp().await.context("ask the cluster")?;
        let suffix = if recipients.is_some() { ".age" } else { "" };
        let default = || dir.join(format!("set-aside-{timestamp}.regions{suffix}"));
        let path = self.set_aside.clone().unwrap_or_else(default);
        let shown = path.display();
        if path.exists() {
            return Err(anyhow!("{shown} exists: give another file with --set-aside").into());
        }
        let saved = save(cluster, SavedCluster::Unfinished, &path, recipients.as_ref(), stop).await;
        if let Err(CliError::Failed(error)) = saved {
            return Err(error
                .context(
                    "nothing is deleted, since the keys cannot be set aside (--set-aside FILE)",
                )
                .into());
        }
        saved?;
        output::complain(format_args!("The cluster's keys are set aside in {shown}"));
        Ok(true)
    }
}
