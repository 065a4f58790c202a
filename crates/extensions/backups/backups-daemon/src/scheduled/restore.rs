//! Loads the regions that `quorate backup restore` has left in this member's directory.
//!
//! The member restores the file through its own store, in the process. That writes only into a cluster
//! without keys, or continues the same restore, so a restart is safe at any point. The file is a
//! copy, and is deleted once all of it is verified. The backup's settings and zone rules come
//! first, since they decide how regions are split and placed.
//!
//! If the restore finds keys that are not from the backup, it stays stopped, even after a restart:
//! clients use the cluster, and another run would overwrite their values. From feature level 8 on,
//! clients are refused until this member has cleared the cluster's [`UnfinishedRestore`].
//!
//! [`UnfinishedRestore`]: quorate_etcd_kv::UnfinishedRestore

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, anyhow};
use quorate_cli_common::datadir::{PENDING_REGIONS, PENDING_SETTINGS, awaited_regions};
use quorate_duties::codes::members::RESTORE_UNFINISHED;
use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STORES, UNFINISHED_RESTORE_SETTING};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tikv_backup::{CheckedBackup, ClusterClient, Error, TransferPace};
use quorate_tikv_client::LocalDialer;
use quorate_vfs::{RealVfs, Vfs};
use serde_json::{Value, json};

use super::{awaited::AwaitedRestore, health::BackupHealth};

/// The pause before another try.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two looks at the cluster's state and at the file.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// The time that one try waits for the store to open and for placement to have a leader.
const START_WAIT_MAX: Duration = Duration::from_secs(30);
/// The regions that are written at a time. No client competes with the load.
const LOAD_CONCURRENCY: usize = 4;

const GIVEN_UP: &str = "an operator has let clients in without this member's load";
const GIVEN_UP_REMEDY: &str = "If the regions were restored by hand, or you can do without them, \
    delete that file. Otherwise stop the clients, and run `quorate ctl region backup restore FILE` \
    first.";

/// The file that keeps a restore stopped. It holds the reason.
pub(super) const STOPPED_RESTORE: &str = "restore.stopped";
/// Without `--start-over`, a restore by hand would overwrite the clients' values too.
const STOPPED_REMEDY: &str = "Stop the clients, and run `quorate ctl region backup restore FILE \
    --start-over`, which saves the cluster's keys to a file first. \
    If it says that the cluster is not empty, the regions are loaded already or clients came first: \
    check the data, or restore into a new cluster. Then delete the file.";

/// Whether regions wait in the member's directory, or the cluster waits for this member to say that
/// they are loaded.
pub(super) fn is_pending(config: &ServerConfig, handle: &Handle) -> bool {
    config.data_dir.join(PENDING_REGIONS).exists() || is_loader(handle)
}

fn is_loader(handle: &Handle) -> bool {
    handle.unfinished_restore().loader == Some(handle.membership().me.0)
}

pub(super) fn begin(
    config: &ServerConfig,
    handle: &Handle,
    store: Option<LocalDialer>,
    health: Arc<BackupHealth>,
) -> anyhow::Result<()> {
    let path = config.data_dir.join(PENDING_REGIONS);
    if let Some(loader) = awaited_regions::loader(&path) {
        return AwaitedRestore { note: path, loader, handle: handle.clone(), health }.begin();
    }
    let restore = PendingRestore {
        path,
        store,
        given_flags: crate::schedule(config).given_flags.clone(),
        level: config.new_cluster_level.max(FEATURE_LEVEL_STORES),
        handle: handle.clone(),
        health,
    };
    restore.report("the member waits for the others");
    thread::Builder::new()
        .name("restore".into())
        .spawn(move || restore.run())
        .context("start a thread")?;
    Ok(())
}

struct PendingRestore {
    path: PathBuf,
    /// `None` without `--tikv`.
    store: Option<LocalDialer>,
    /// The settings that this member's flags give. They prevail over the backup's.
    given_flags: Vec<&'static str>,
    level: u8,
    handle: Handle,
    health: Arc<BackupHealth>,
}

impl PendingRestore {
    fn run(&self) {
        let note = self.path.with_file_name(STOPPED_RESTORE);
        let earlier = stop_reason(&note).inspect(|reason| self.report(reason));
        let mut is_refused = earlier.is_some();
        let mut logged = String::new();
        // An operator who restores by hand, or gives up, deletes the file.
        while !matches!(self.path.try_exists(), Ok(false)) {
            if !self.handle.serves() || self.handle.lacks_restored_majority() {
                thread::sleep(POLL_PAUSE);
                continue;
            }
            if self.is_given_up() {
                *self.health.restore.lock() =
                    Some(self.finding(GIVEN_UP).with_remedy(GIVEN_UP_REMEDY));
            } else if !is_refused {
                let Err(error) = self.attempt() else { break };
                is_refused = error.downcast_ref().is_some_and(needs_operator);
                if let Err(error) = note_stop(&note, &error) {
                    tracing::warn!(%error, path = %note.display(), "can't record that the restore has stopped; a restart may run it again");
                }
                let error = format!("{error:#}");
                self.report(&error);
                if error != logged {
                    tracing::warn!(error, "the regions of the backup are not restored yet");
                    logged = error;
                }
            }
            thread::sleep(RETRY_PAUSE);
        }
        // A leftover note has no effect without the regions' file.
        _ = fs::remove_file(&note);
        _ = fs::remove_file(self.path.with_file_name(PENDING_SETTINGS));
        self.finish();
        *self.health.restore.lock() = None;
    }

    /// Clears this member's part of the replicated fact. The file goes first, so that a crash in
    /// between cannot lead to a second load.
    fn finish(&self) {
        let handle = &self.handle;
        while is_loader(handle) {
            let clear = || {
                let reader = handle.reader();
                let change = reader.restore_step(reader.unfinished_restore().without_loader())?;
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                anyhow::Ok(runtime.block_on(handle.change_setting(change))?)
            };
            if let Err(error) = clear() {
                self.report(&format!("the cluster has not recorded their end: {error:#}"));
                thread::sleep(RETRY_PAUSE);
            }
        }
    }

    /// Whether the cluster has waited for this member, and does so no longer. Clients may then have
    /// written keys, or have deleted those of a restore by hand.
    fn is_given_up(&self) -> bool {
        let setting = self.handle.reader().setting(UNFINISHED_RESTORE_SETTING);
        setting.is_ok_and(|it| it.version > 0) && !is_loader(&self.handle)
    }

    fn finding(&self, state: &str) -> HealthFinding {
        let state = quorate_tikv_backup::RegionArchive::without_keys(state);
        let what = format!("The regions in {} are not restored yet: {state}.", self.path.display());
        RESTORE_UNFINISHED.finding(Severity::Critical, what)
    }

    fn report(&self, state: &str) {
        let mut finding = self.finding(state);
        if self.path.with_file_name(STOPPED_RESTORE).exists() {
            finding = finding.with_remedy(STOPPED_REMEDY);
        }
        *self.health.restore.lock() = Some(finding);
    }

    /// Sets the settings and zone rules at `path`, if it exists, and deletes it, so that no later
    /// attempt undoes an operator's change.
    async fn load_settings(&self, cluster: &ClusterClient, path: &Path) -> anyhow::Result<()> {
        let pending: Value = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => serde_json::from_slice(&read?)?,
        };
        let settings = pending.get("settings").and_then(Value::as_object);
        let (settings, rules) = settings.zip(pending.get("rules")).context("it is incomplete")?;
        if self.handle.reader().feature_level()? < FEATURE_LEVEL_RECOVERY {
            tracing::warn!(
                "this feature level has no replicated settings: the members' flags count"
            );
        } else {
            let is_given = |name: &str| self.given_flags.contains(&name);
            for (name, value) in settings.iter().filter(|(name, _)| !is_given(name)) {
                let change = json!({ "name": name, "value": value });
                cluster.pd().post("/pd/api/v1/quorate/settings", change.to_string()).await?;
            }
        }
        // The new cluster's empty regions may be in more zones than a saved rule permits.
        cluster.pd().post("/pd/api/v1/quorate/rules?force=true", rules.to_string()).await?;
        fs::remove_file(path)?;
        Ok(path.parent().map_or(Ok(()), |dir| RealVfs.sync_dir(dir))?)
    }

    async fn until_given_up(&self) {
        while !self.is_given_up() {
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn attempt(&self) -> anyhow::Result<()> {
        let LocalDialer(store) = self.store.clone().context("this member runs without --tikv")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let load = async {
            let handle = &self.handle;
            // The restore of release 0.2.0 leaves a directory at the first level.
            if handle.reader().feature_level()? < FEATURE_LEVEL_STORES {
                let raised = handle.raise_level_after_restore(self.level).await;
                raised.map_err(|error| anyhow!("all members must run: {error}"))?;
            }
            let cluster =
                ClusterClient::connect(store, &["this member".into()], START_WAIT_MAX).await?;
            let cluster = cluster.with_pace(TransferPace::new(LOAD_CONCURRENCY, 0));
            let settings = self.path.with_file_name(PENDING_SETTINGS);
            Box::pin(self.load_settings(&cluster, &settings)).await.with_context(|| {
                format!(
                    "load the settings in {}; delete it to go on without them",
                    settings.display()
                )
            })?;
            self.report("they are being written");
            let mut backup = CheckedBackup::open(&self.path, &|_| {})?;
            anyhow::Ok(Box::pin(backup.restore(&cluster, false, &|_| {})).await?)
        };
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = Box::pin(load) => outcome,
                () = self.until_given_up() => Err(anyhow!(GIVEN_UP)),
            }
        })?;
        fs::remove_file(&self.path).context("they are verified, but the file cannot be deleted")?;
        self.path.parent().map_or(Ok(()), |dir| RealVfs.sync_dir(dir))?;
        let keys = outcome.contents.total().keys;
        let expired_keys = outcome.expired_keys;
        tracing::info!(keys, expired_keys, "restored and verified the regions of the backup");
        Ok(())
    }
}

/// Whether a retry would fail the same way, or be unsafe: a cluster that has keys now must not
/// receive the backup's when it is emptied later.
fn needs_operator(error: &Error) -> bool {
    !matches!(error, Error::Request(_) | Error::Refused(_) | Error::Io { .. })
}

/// Durably notes `error` at `path`, if it shows that the cluster has other keys than the backup's.
fn note_stop(path: &Path, error: &anyhow::Error) -> io::Result<()> {
    let Some(Error::Mismatch { .. } | Error::NotEmpty { .. } | Error::OtherRestore(_)) =
        error.downcast_ref::<Error>()
    else {
        return Ok(());
    };
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    write!(file, "{error:#}")?;
    file.sync_all()?;
    path.parent().map_or(Ok(()), |dir| RealVfs.sync_dir(dir))
}

/// The reason why an earlier process stopped the restore. An unreadable note stops it too.
fn stop_reason(path: &Path) -> Option<String> {
    let reason = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        read => read.unwrap_or_else(|error| format!("read {}: {error}", path.display())),
    };
    Some(format!("the restore was refused before this start: {reason}"))
}

#[cfg(test)]
mod tests {
    use quorate_tikv_backup::DataSpace;

    use super::*;

    #[test]
    fn restore_that_met_a_clients_key_stays_stopped() {
        let home = tempfile::tempdir().unwrap();
        let note = home.path().join(STOPPED_RESTORE);
        note_stop(&note, &Error::Refused("no certificate".into()).into()).unwrap();
        assert_eq!(stop_reason(&note), None);
        let met = Error::Mismatch { space: DataSpace::RawV1, key: b"k".into(), what: "is new" };
        note_stop(&note, &met.into()).unwrap();
        assert!(stop_reason(&note).unwrap().contains("\"k\" is new"));
        fs::write(&note, [0xff]).unwrap();
        assert!(stop_reason(&note).is_some());
    }
}
