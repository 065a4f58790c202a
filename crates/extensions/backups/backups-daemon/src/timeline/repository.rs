//! One repository as a running member sees it: its own records there, rivals, and claims.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use quorate_age::BackupRecipients;
use quorate_archive_target::{Directory, Target, TargetUrl};
use quorate_assembly::Ports;
use quorate_description::Record as Description;
use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_archive::{
    ScheduledFile,
    codes::BACKUP_RIVAL,
    descriptions::DescriptionName,
    lineage::{Inventory, LOOSE_FILES_FOLDER, Ledger, Record, RecordCache, Standing},
};
use quorate_etcd_kv::{FEATURE_LEVEL_PROMISES, Timeline, TimelineId};

use super::{Cluster, StartCounter};
use crate::{
    BackupSchedule,
    archive::{bounded, open_target},
};

const BELOW_LEVEL: &str = "a cluster with this token has a timeline, and this one records none below \
    feature level 6, so a restore cannot tell which is production";
const BELOW_LEVEL_REMEDY: &str = "Run `quorate ctl upgrade finalize 6`, or give this cluster another \
    repository. Until then, name its backup with `--history` or `--copy` when you restore.";

const LEGACY_REMEDY: &str = "If that backup is of this cluster, or of one that has ended and whose \
    data you do not want, run `quorate ctl archive claim`. If its cluster is still in use, do not \
    claim: give each cluster its own `initial-cluster-token` or repository. If this cluster has \
    replaced lost data, restore that backup with `--history` or `--copy`.";

const LOST_TOKEN_REMEDY: &str = "If this cluster has replaced that one, start its members with the \
    former `initial-cluster-token`. To keep the new token, run `quorate ctl archive claim` here, and \
    put that token into every saved configuration. If both clusters are in use, claim on the other.";

const SPLIT: &str = "a cluster with copies of the same disks has written on this cluster's \
    timeline, so a restore cannot tell their backups apart";
const SPLIT_REMEDY: &str = "Stop the other cluster, and give this one a new repository. To restore \
    from the former, name a backup with `--copy`.";

/// A reason why a restore would not take this cluster's backups.
struct Conflict {
    finding: HealthFinding,
    ledger: Ledger,
    /// The records that let the other cluster and a restore see it too.
    disputes: Vec<Record>,
    /// The cluster's timeline, if a clone writes on it too. The cluster leaves it if it can.
    split: Option<TimelineId>,
}

impl Conflict {
    fn of(finding: HealthFinding) -> Self {
        Self { finding, ledger: Ledger::default(), disputes: Vec::new(), split: None }
    }
}

/// The target of `--archive-to` or of `--backup-dir`.
#[derive(Debug)]
pub(super) struct Repository {
    /// Its location, without a bucket's settings.
    shown: String,
    place: Place,
    cache: Mutex<RecordCache>,
    /// No backup without a timeline is a rival. That takes a long listing, so it is checked once.
    is_clear_of_legacy: AtomicBool,
    finding: Mutex<Option<HealthFinding>>,
}

#[derive(Debug)]
enum Place {
    Target(Arc<dyn Target>),
    /// The folder of records beside loose files. The schedule creates its directory again if that
    /// is removed, whereas a target that has vanished stays closed.
    Loose(PathBuf),
}

impl Repository {
    /// Those that a member writes to.
    pub(super) fn all(ports: &Ports, schedule: &BackupSchedule) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        if let Some(url) = &schedule.archive.to {
            let shown = TargetUrl::parse(url).map_or_else(|_| url.clone(), |it| it.to_string());
            all.push(Self::new(
                shown,
                Place::Target(bounded(&ports.runtime, open_target(ports, url)?)),
            ));
        }
        if let Some(dir) = schedule.dir.as_ref().filter(|_| !ports.runtime.is_simulated()) {
            match crate::scheduled::repository_at(dir)? {
                Some(url) if all.iter().any(|it| it.shown == url.to_string()) => {}
                Some(url) => {
                    let target = bounded(&ports.runtime, url.open()?);
                    all.push(Self::new(url.to_string(), Place::Target(target)));
                }
                None => {
                    let place = Place::Loose(dir.join(LOOSE_FILES_FOLDER));
                    all.push(Self::new(dir.display().to_string(), place));
                }
            }
        }
        Ok(all)
    }

    fn new(shown: String, place: Place) -> Self {
        let is_clear_of_legacy = AtomicBool::new(false);
        Self {
            shown,
            place,
            cache: Mutex::default(),
            is_clear_of_legacy,
            finding: Mutex::default(),
        }
    }

    pub(super) fn finding(&self) -> Option<HealthFinding> {
        self.finding.lock().clone()
    }

    /// Records the cluster's timeline, and compares it with the others. `token` is the member's
    /// stated one.
    pub(super) async fn look(
        &self,
        cluster: &Cluster,
        token: &str,
        starts: &StartCounter,
    ) -> Result<()> {
        let target = &*self.target();
        let mut conflict = self.conflict(target, cluster, token, starts)?;
        if conflict.is_some() {
            // A member that lags may know an earlier timeline, and one without a quorum serves no
            // client, so neither is a reason to refuse a restore.
            cluster.catch_up().await?;
            if let Some(split) = conflict.and_then(|it| it.split) {
                cluster.fork(split).await?;
            }
            conflict = self.conflict(target, cluster, token, starts)?;
        }
        *self.finding.lock() = conflict.as_ref().map(|it| it.finding.clone());
        let Some(Conflict { mut ledger, disputes, .. }) = conflict else { return Ok(()) };
        Ok(disputes.into_iter().try_for_each(|record| ledger.put(target, record))?)
    }

    fn conflict(
        &self,
        target: &dyn Target,
        cluster: &Cluster,
        token: &str,
        starts: &StartCounter,
    ) -> Result<Option<Conflict>> {
        let timeline = cluster.current()?;
        let mut ledger = self.cache.lock().read(target)?;
        let finding = |what: &str| {
            BACKUP_RIVAL.finding(Severity::Critical, format!("In {}, {what}.", self.shown))
        };
        let Some(own) = timeline.map(|it| with_known_token(it, token, &ledger)) else {
            let is_below_level = cluster.reader().feature_level()? < FEATURE_LEVEL_PROMISES;
            let has_rival =
                is_below_level && !ledger.contenders(Timeline::recorded_token(token)).is_empty();
            let finding = finding(BELOW_LEVEL).with_remedy(BELOW_LEVEL_REMEDY);
            return Ok(has_rival.then(|| Conflict::of(finding)));
        };
        ledger.put(target, Record::of(own.clone()))?;
        if let Some(start) = starts.latest()
            && !start.is_newest_in(target, own.id)?
        {
            ledger.put_start(target, &own, || starts.latest())?;
        }
        if ledger.is_split(own.id) {
            let finding = finding(SPLIT).with_remedy(SPLIT_REMEDY);
            return Ok(Some(Conflict { split: Some(own.id), ..Conflict::of(finding) }));
        }
        let lost_token = ledger.lost_token(&own).map(|former| {
            let what = format!(
                "In {}, this cluster came from one with {}, and runs with {}, so a restore with the \
                 former token is refused.",
                self.shown,
                shown_token(former),
                shown_token(&own.token)
            );
            let finding = BACKUP_RIVAL.finding(Severity::Warning, what);
            Conflict::of(finding.with_remedy(LOST_TOKEN_REMEDY))
        });
        let what = match ledger.standing(&own) {
            Standing::Overruled => format!(
                "another cluster has claimed the backups, so a restore passes over those of this \
                 one, whose timeline is {}",
                own.id
            ),
            Standing::Disputed(rivals) => {
                let rivals: Vec<_> = rivals.iter().map(ToString::to_string).collect();
                format!(
                    "this cluster's backups, of the timeline {}, have a rival in those of {}",
                    own.id,
                    rivals.join(" and ")
                )
            }
            Standing::Production if self.is_clear_of_legacy.load(Relaxed) => return Ok(lost_token),
            Standing::Production => {
                let Some(writers) = cluster.writers()? else { return Ok(lost_token) };
                // A listing that fails is not repeated, since the restore checks the same.
                self.is_clear_of_legacy.store(true, Relaxed);
                let mut inventory = self.inventory(target)?;
                for adoption in inventory.adoptions(&own, &writers) {
                    inventory.ledger.put(target, adoption)?;
                }
                let Some(other) = inventory.legacy_rival(&own, cluster.reader().revision()) else {
                    return Ok(lost_token);
                };
                self.is_clear_of_legacy.store(false, Relaxed);
                let what = format!(
                    "{other} records no timeline, and nothing shows that this cluster has its data"
                );
                let finding = finding(&what).with_remedy(LEGACY_REMEDY);
                return Ok(Some(Conflict::of(finding)));
            }
        };
        let disputes = ledger.disputes(&own);
        Ok(Some(Conflict { ledger, disputes, ..Conflict::of(finding(&what)) }))
    }

    /// Records the descriptions of a cluster of `lineage`.
    pub(super) fn put_descriptions(
        &self,
        lineage: u64,
        descriptions: &[Description],
        recipients: Option<&BackupRecipients>,
    ) -> Result<()> {
        for record in descriptions {
            let summary = record.summary().to_json();
            let name =
                DescriptionName::new(&record.token, lineage, record.serial, summary.as_bytes());
            name.put(&*self.target(), recipients, summary.as_bytes(), record.to_json().as_bytes())
                .with_context(|| format!("record the description in {}", self.shown))?;
        }
        Ok(())
    }

    /// Makes `own` production here, and describes the result.
    pub(super) fn claim(&self, own: &Timeline, token: &str) -> Result<String> {
        let target = &*self.target();
        let claimed = self.inventory(target).and_then(|inventory| {
            let own = with_known_token(own.clone(), token, &inventory.ledger);
            Ok(inventory.put_claim(target, &own)?)
        });
        let claimed = claimed.with_context(|| format!("record the claim in {}", self.shown))?;
        *self.finding.lock() = None;
        Ok(format!("{}: {claimed}", self.shown))
    }

    fn inventory(&self, target: &dyn Target) -> Result<Inventory> {
        let mut inventory = Inventory::read(target)?;
        if let Place::Loose(folder) = &self.place
            && let Some(dir) = folder.parent().filter(|it| it.exists())
        {
            for file in ScheduledFile::all_in(dir)? {
                inventory.add_file(file);
            }
        }
        Ok(inventory)
    }

    fn target(&self) -> Arc<dyn Target> {
        match &self.place {
            Place::Target(target) => Arc::clone(target),
            Place::Loose(folder) => Arc::new(Directory::new(folder.clone())),
        }
    }
}

fn shown_token(token: &str) -> String {
    if token.is_empty() { "the default token".to_owned() } else { format!("the token {token:?}") }
}

/// A Byzantine-safe member that has joined may know no token, and takes the one that others wrote.
fn with_known_token(mut own: Timeline, stated: &str, ledger: &Ledger) -> Timeline {
    if stated.is_empty()
        && own.token.is_empty()
        && let Some(token) = ledger.tokens_of(own.id).into_iter().next_back()
    {
        token.clone_into(&mut own.token);
    }
    own
}
