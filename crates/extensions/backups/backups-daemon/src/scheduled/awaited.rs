//! Waits for another member to load the regions of a restore below feature level 8, where no
//! replicated fact says that they are missing.
//!
//! Until then this member has a note in the place of the regions' file, and so saves no backup that
//! passes for whole. The note outlasts the other member, whose loss would otherwise hide that the
//! regions are missing.

use std::{fs, path::PathBuf, sync::Arc, thread, time::Duration};

use anyhow::Context;
use quorate_duties::codes::members::RESTORE_UNFINISHED;
use quorate_duties::{ProcessHealth, Severity, Subsystem};
use quorate_etcd_api::{backend::Backend, examination::REPORT_QUESTION};
use quorate_etcd_kv::FEATURE_LEVEL_RESTORE_GATE;
use quorate_etcd_server::Handle;
use quorate_raft::NodeId;
use tokio::task::JoinSet;

use super::health::BackupHealth;

/// The pause between two questions to the loading member.
const ASK_PAUSE: Duration = Duration::from_millis(250);
const LOST_REMEDY: &str = "Look whether TiKV's API has the backup's keys. If it has, or you can do \
    without them, delete that file on each member. Otherwise keep clients away, and restore all \
    members again from the same backup.";

/// Whether the cluster waits for restored regions. Without the replicated fact the peers are asked,
/// since a member that has joined has no note. Only a majority's answers are awaited, so that a dead
/// member delays no backup.
pub(crate) async fn awaits_regions(handle: &Handle) -> bool {
    if handle.reader().feature_level().is_ok_and(|level| level >= FEATURE_LEVEL_RESTORE_GATE) {
        return handle.unfinished_restore().loader.is_some();
    }
    let members = handle.members();
    let own = handle.identity().member_id;
    let peers = members.iter().filter(|it| it.id != own && !it.is_learner);
    // A witness has no note either.
    let peers: Vec<_> = peers.filter(|it| !NodeId(it.id).is_witness()).collect();
    let mut reports: JoinSet<_> = peers.iter().map(|it| report_of(handle.clone(), it.id)).collect();
    let mut awaited = peers.len().div_ceil(2);
    while awaited > 0
        && let Some(answer) = reports.join_next().await
    {
        match answer {
            Ok(Some(report)) if is_unfinished(&report) => return true,
            Ok(Some(_)) => awaited -= 1,
            Ok(None) | Err(_) => {}
        }
    }
    false
}

async fn report_of(handle: Handle, member: u64) -> Option<ProcessHealth> {
    serde_json::from_slice(&handle.examine_peer(member, REPORT_QUESTION).await?).ok()
}

fn is_unfinished(report: &ProcessHealth) -> bool {
    report.health.findings.iter().any(|it| it.code == RESTORE_UNFINISHED.name)
}

/// A restore whose regions another member has.
pub(super) struct AwaitedRestore {
    pub(super) note: PathBuf,
    pub(super) loader: u64,
    pub(super) handle: Handle,
    pub(super) health: Arc<BackupHealth>,
}

impl AwaitedRestore {
    pub(super) fn begin(self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        self.report();
        let run = move || {
            while !matches!(self.note.try_exists(), Ok(false)) {
                // The first answer shows that the loader had begun before it gave the second.
                let is_loaded = (0..2).all(|_| runtime.block_on(self.seems_loaded()));
                if is_loaded && fs::remove_file(&self.note).is_ok() {
                    break;
                }
                self.report();
                thread::sleep(ASK_PAUSE);
            }
            *self.health.restore.lock() = None;
        };
        thread::Builder::new().name("restore".into()).spawn(run).context("start a thread")?;
        Ok(())
    }

    async fn seems_loaded(&self) -> bool {
        let report = report_of(self.handle.clone(), self.loader).await;
        report.is_some_and(|it| it.files.contains_key(self.health.name()) && !is_unfinished(&it))
    }

    fn report(&self) {
        let members = self.handle.members();
        let loader = self.loader;
        let note = self.note.display();
        let finding = |what| RESTORE_UNFINISHED.finding(Severity::Critical, what);
        // The list is empty until the member has opened its state.
        let finding = if members.is_empty() || members.iter().any(|it| it.id == loader) {
            finding(format!("The regions are not restored yet: member {loader:x} is to load them."))
                .with_remedy("Start that member with `--tikv`, keep clients away, and wait. If it is lost, restore all members again.")
        } else {
            finding(format!(
                "Member {loader:x} has left before it was seen to load the regions, as {note} notes."
            ))
            .with_remedy(LOST_REMEDY)
        };
        *self.health.restore.lock() = Some(finding);
    }
}
