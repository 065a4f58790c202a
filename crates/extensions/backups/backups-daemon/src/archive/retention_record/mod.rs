//! The task that keeps the cluster's [`RetentionRecord`]. Every member with data publishes its
//! flags there, even one without `--archive-to`. The leader derives the terms, compares the
//! retention record with the target, and applies the retention.
//!
//! | Module | Topic |
//! |---|---|
//! | `record` | reads and changes the retention record |
//! | `upkeep` | the leader's scans of the target, and the retention |
//! | `scrub` | reads every object back, slowly |
//! | `findings` | what the doctor says of the retention record |

mod findings;
mod record;
mod scrub;
mod upkeep;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use quorate_assembly::Process;
use quorate_duties::{BackgroundTask, HealthFinding};
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_archive::{
    Archiver,
    retention_record::{Mark, Range, RetentionRecord, Terms},
};
use quorate_etcd_server::{Bug, Handle};
use quorate_host::milliseconds;
use quorate_raft::NodeId;
use quorate_tasks::{Moment, Runtime, Task};
use quorate_tikv_proto::LOGICAL_BITS;

use self::{record::Record, upkeep::Upkeep};
use super::{ArchiveTask, Archiving, IDLE_TICK, TICK};

/// How long a leader waits for every member's flags before it seeds the terms from those it has.
const SEED_WAIT: Duration = Duration::from_secs(30);

/// What the writers of the archive and this task tell each other.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    wants_expiry: AtomicBool,
    /// The leader's history, and the range that it has written since its newest full copy.
    written: Mutex<Option<(String, Range)>>,
    /// The term and the time of the last full copy that this member began.
    own_copy: Mutex<Option<(u64, u64)>>,
    /// The retention record's demands for a full copy of the keys, and of the regions.
    copies_after: Mutex<[Option<Mark>; 2]>,
}

impl Exchange {
    /// Has the retention applied soon.
    pub(super) fn ask_for_expiry(&self) {
        self.wants_expiry.store(true, Relaxed);
    }

    pub(super) fn note_round(&self, archiver: &Archiver) {
        let progress = archiver.progress();
        let position = progress.position.index;
        let revision = progress.position.revision;
        let end = Mark { position, time_ms: progress.until_ms, revision };
        *self.written.lock() = archiver.history().zip(archiver.base()).map(|(history, base)| {
            (history.to_owned(), Range { from: base.into(), to: end.max(base.into()) })
        });
    }

    pub(super) fn note_own_copy(&self, term: u64, time_ms: u64) {
        *self.own_copy.lock() = Some((term, time_ms));
    }

    /// A full copy of the keys is due unless the newest is later than this.
    pub(super) fn keys_copy_after(&self) -> Option<Mark> {
        let [keys, _] = *self.copies_after.lock();
        keys
    }

    /// Whether the regions' full copy of this timestamp needs a successor at once.
    pub(super) fn replaces_regions(&self, timestamp: u64) -> bool {
        let [_, regions] = *self.copies_after.lock();
        regions.is_some_and(|it| timestamp <= it.position)
    }
}

/// Refuses to write plaintext while the cluster has promised encryption.
pub(super) fn check_encryption(shared: &Archiving) -> anyhow::Result<()> {
    if shared.recipients.is_none() {
        let terms = RetentionRecord::read(&shared.handle.reader())?.terms;
        ensure!(
            terms.is_none_or(|it| it.recipients.is_empty()),
            "the archive is encrypted: give this member --backup-encrypt-to, or restart all \
             members without it and with a new --archive-to"
        );
    }
    Ok(())
}

/// Starts the task, unless this member is a witness or its mode has no archive.
pub(crate) fn maintain_retention_record(
    process: &Process,
    handle: &Handle,
    archive: Option<&ArchiveTask>,
) -> anyhow::Result<Option<Task>> {
    if handle.is_witness() || handle.feed().is_none() {
        return Ok(None);
    }
    let shared = archive.map(|it| Arc::clone(&it.shared));
    let own = shared.as_ref().map(|shared| {
        let recipients = shared.recipients.as_ref().map(|it| it.fingerprint());
        let target = shared.settings.to.as_deref().unwrap_or_default();
        Terms::new(target, milliseconds(shared.settings.retention), recipients.unwrap_or_default())
    });
    let keeper = Keeper {
        runtime: process.ports.runtime.clone(),
        handle: handle.clone(),
        metrics: Arc::clone(&process.metrics),
        record: Record::new(handle.clone()),
        own: own.unwrap_or_default(),
        shared,
        leading: None,
        findings: None,
        hides_losses: process.config.makes(Bug::ArchiveLossUnreported),
    };
    let task = process.ports.runtime.spawn("archive-promise", keeper.run());
    task.map(Some).context("start a thread")
}

struct Keeper {
    runtime: Runtime,
    handle: Handle,
    metrics: Arc<Metrics>,
    record: Record,
    /// The terms of this member's flags.
    own: Terms,
    /// `None` without `--archive-to`.
    shared: Option<Arc<Archiving>>,
    leading: Option<Leading>,
    /// `None` until the cluster has had a retention record, so that no other lists the subsystem.
    findings: Option<Arc<Mutex<Vec<HealthFinding>>>>,
    /// An injected bug.
    hides_losses: bool,
}

/// One term as the leader.
struct Leading {
    term: u64,
    since: Moment,
    upkeep: Option<Upkeep>,
}

impl Keeper {
    async fn run(mut self) {
        let mut is_settled = false;
        loop {
            let is_idle = self.shared.is_none() || is_settled;
            let upkeep = self.leading.as_ref().and_then(|it| it.upkeep.as_ref());
            let longest = upkeep.map_or(Duration::MAX, Upkeep::time_until_scrub);
            self.runtime.rest_at_most(if is_idle { IDLE_TICK } else { TICK }, longest).await;
            let has_leader = self.handle.status().leader.is_some();
            // A proposal fails during an election, and the next turn repeats it.
            let turn = Box::pin(self.turn()).await;
            is_settled = has_leader && turn.is_ok() && self.leading.is_none();
            if let Err(error) = turn {
                tracing::debug!(
                    error = format!("{error:#}"),
                    "the retention record was not updated"
                );
            }
            if let Ok(retention_record) = self.record.read() {
                self.show(&retention_record);
            }
        }
    }

    async fn turn(&mut self) -> anyhow::Result<()> {
        let term = leading_term(&self.handle);
        if term != self.leading.as_ref().map(|it| it.term) {
            self.record.forget_target();
            let upkeep = |term| Some(Upkeep::new(Arc::clone(self.shared.as_ref()?), term));
            let since = self.runtime.now();
            self.leading = term.map(|term| Leading { term, since, upkeep: upkeep(term) });
        }
        let before = self.record.read()?;
        let is_unconcerned = self.shared.is_none() && before == RetentionRecord::default();
        if is_unconcerned || self.handle.status().leader.is_none() {
            return Ok(());
        }
        let retention_record = self.agree().await?;
        if retention_record.terms != before.terms {
            tracing::info!(terms = ?retention_record.terms, "the terms of the archive have changed");
        }
        self.show(&retention_record);
        match self.leading.as_mut().and_then(|it| it.upkeep.as_mut()) {
            Some(upkeep) => upkeep.tend(&mut self.record, &self.own.recipients).await,
            None => Ok(()),
        }
    }

    /// Publishes this member's flags. The leader also settles the terms.
    async fn agree(&mut self) -> anyhow::Result<RetentionRecord> {
        let me = self.handle.identity().member_id;
        let mut members: Vec<_> = self.handle.members().iter().map(|it| it.id).collect();
        let is_replicated = self.record.is_replicated()?;
        members.retain(|id| *id == me || (is_replicated && !NodeId(*id).is_witness()));
        let waited = self.leading.as_ref().map(|it| self.runtime.elapsed(it.since));
        let own = &self.own;
        let handle = &self.handle;
        let runtime = &self.runtime;
        let change = |retention_record: &mut RetentionRecord| {
            if members.contains(&me) {
                retention_record.publish(me, own);
            }
            let Some(waited) = waited else { return };
            let recipients =
                |it: &RetentionRecord| it.terms.as_ref().map(|it| it.recipients.clone());
            let before = recipients(retention_record);
            retention_record.derive_terms(&members, waited >= SEED_WAIT);
            // Until now, a member with the old keys may have added a segment.
            if before.zip(recipients(retention_record)).is_some_and(|(old, new)| old != new) {
                let now = present_mark(handle, runtime);
                let position = now.time_ms.saturating_mul(1 << LOGICAL_BITS);
                let position = position.max(retention_record.regions.known_until);
                retention_record.keys.copy_after = Some(now);
                retention_record.regions.copy_after = Some(Mark { position, ..now });
            }
        };
        self.record.update(change).await
    }

    fn show(&mut self, retention_record: &RetentionRecord) {
        if let Some(shared) = &self.shared {
            *shared.retention_record.copies_after.lock() =
                [retention_record.keys.copy_after, retention_record.regions.copy_after];
        }
        if self.findings.is_none() && retention_record.terms.is_some() {
            let findings = Arc::clone(self.findings.insert(Arc::default()));
            self.metrics.subsystems.register(BackgroundTask::new("archive-promise", move |it| {
                it.check("the archive's promise", findings.lock().clone());
            }));
        }
        if let Some(findings) = &self.findings {
            let mut found = Vec::from_iter(findings::of_flags(retention_record, &self.own));
            if self.leading.is_some() && !self.hides_losses {
                found.extend(findings::of_target(retention_record));
            }
            *findings.lock() = found;
        }
    }
}

fn leading_term(handle: &Handle) -> Option<u64> {
    let status = handle.status();
    (status.leader == Some(handle.identity().member_id)).then_some(status.raft_term)
}

fn present_mark(handle: &Handle, runtime: &Runtime) -> Mark {
    let reader = handle.reader();
    let position = reader.applied().index;
    let revision = reader.revision();
    Mark { position, time_ms: runtime.wall_ms(), revision }
}
