//! The findings and metrics of the continuous backup.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, UnsafeStep, codes::process::NOT_EXAMINED,
};
use quorate_etcd_archive::{
    Progress,
    codes::{ARCHIVE_FAILING, ARCHIVE_GAP},
};
use quorate_etcd_member::ArchiveMetrics;
use quorate_tasks::{Moment, Runtime};

/// The archive lags if the newest complete round began longer ago than twice the interval and this.
const LAG_GRACE: Duration = Duration::from_secs(15);

/// Counts what a round has archived.
pub(super) fn count_progress(metrics: &ArchiveMetrics, before: Progress, after: Progress) {
    metrics.segments.add(after.segments - before.segments);
    metrics.bytes.add(after.bytes - before.bytes);
    metrics.gaps.add(after.gaps - before.gaps);
    metrics.revision.set(after.position.revision);
    metrics.until_seconds.set((after.until_ms / 1000).cast_signed());
}

pub(super) fn note_buffer(metrics: &ArchiveMetrics, bytes: usize) {
    metrics.buffer_bytes.set((bytes as u64).cast_signed());
}

/// The subsystem of a member with `--archive-to`.
#[derive(Debug)]
pub(super) struct ArchiveHealth {
    runtime: Runtime,
    /// The subsystem's name, and its subject in findings.
    names: (&'static str, &'static str),
    /// The presumed cause of a lag without an error.
    slow: &'static str,
    lag_max: Duration,
    leader: Mutex<Option<Leader>>,
    /// The finding of a member that does not write.
    passive: Mutex<Option<HealthFinding>>,
    /// This process has written a restore point, or has seen its leader write.
    is_proven: AtomicBool,
}

#[derive(Debug)]
struct Leader {
    /// When the newest successful round began, or else the leadership.
    archived: Moment,
    failure: Option<String>,
    base_failure: Option<String>,
    /// The failure of the last scan, or of the retention.
    upkeep_failure: Option<String>,
    is_after_gap: bool,
}

impl ArchiveHealth {
    pub(super) fn new(runtime: &Runtime, interval: Duration) -> Self {
        let lag_max = interval.saturating_mul(2).saturating_add(LAG_GRACE);
        Self {
            runtime: runtime.clone(),
            names: ("archive", "archive"),
            slow: "the target is slow",
            lag_max,
            leader: Mutex::default(),
            passive: Mutex::default(),
            is_proven: AtomicBool::new(false),
        }
    }

    pub(super) fn of_regions(runtime: &Runtime, interval: Duration) -> Self {
        let slow = "the target is slow, or a region is unavailable";
        Self {
            names: ("archive-regions", "archive of regions"),
            slow,
            ..Self::new(runtime, interval)
        }
    }

    pub(super) fn change_role(&self, leads: bool) {
        let archived = self.runtime.now();
        let leader = Leader {
            archived,
            failure: None,
            base_failure: None,
            upkeep_failure: None,
            is_after_gap: false,
        };
        *self.leader.lock() = leads.then_some(leader);
        *self.passive.lock() = None;
    }

    pub(super) fn lag_max(&self) -> Duration {
        self.lag_max
    }

    pub(super) fn note_proof(&self, is_proven: bool) {
        self.is_proven.fetch_or(is_proven, Relaxed);
    }

    /// The checklist approves no archive before it has been seen to work from this member.
    pub(super) fn unproven(&self) -> Option<HealthFinding> {
        let what = "This member has not yet seen its cluster write to --archive-to.";
        let remedy = "Ask again in half a minute. All members must reach the same storage.";
        let finding = || NOT_EXAMINED.finding(Severity::Warning, what).with_remedy(remedy);
        (!self.is_proven.load(Relaxed)).then(finding)
    }

    pub(super) fn note_passive(&self, finding: Option<HealthFinding>) {
        *self.passive.lock() = finding;
    }

    pub(super) fn note_round(&self, begun: Moment, failure: Option<String>, is_after_gap: bool) {
        if let Some(leader) = &mut *self.leader.lock() {
            leader.archived = if failure.is_none() { begun } else { leader.archived };
            (leader.failure, leader.is_after_gap) = (failure, is_after_gap);
        }
    }

    pub(super) fn note_base(&self, failure: Option<String>) {
        if let Some(leader) = &mut *self.leader.lock() {
            leader.base_failure = failure;
        }
    }

    pub(super) fn note_upkeep(&self, failure: Option<String>) {
        if let Some(leader) = &mut *self.leader.lock() {
            leader.upkeep_failure = failure;
        }
    }

    fn findings(&self, now: Moment) -> Vec<HealthFinding> {
        let Some(leader) = &*self.leader.lock() else {
            return self.passive.lock().iter().cloned().collect();
        };
        let lag = now.since(leader.archived);
        let subject = self.names.1;
        let slow = (lag > self.lag_max).then_some(self.slow);
        let aside = leader.base_failure.as_ref().or(leader.upkeep_failure.as_ref());
        let failing = match (leader.failure.as_deref().or(slow), aside) {
            (Some(why), _) => Some(format!("The {subject} is {} s behind: {why}.", lag.as_secs())),
            (None, why) => why.map(|why| format!("The {subject} failed to {why}.")),
        };
        let gap = format!("The {subject} has a gap, and no full backup after it yet.");
        let gap = leader.is_after_gap.then(|| ARCHIVE_GAP.finding(Severity::Warning, gap));
        let failing = failing.map(|what| ARCHIVE_FAILING.finding(Severity::Warning, what));
        failing.into_iter().chain(gap).collect()
    }
}

impl Subsystem for ArchiveHealth {
    fn name(&self) -> &'static str {
        self.names.0
    }

    fn examine(&self, report: &mut HealthReport) {
        report.check(&format!("the {}", self.names.1), self.findings(self.runtime.now()));
    }

    /// Every member has the same changes.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        None
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[]
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_reports_a_failing_or_slow_target_and_an_open_gap() {
        let runtime = quorate_tasks::SteppedTasks::default().runtime(<_>::default(), 0, 0);
        let health = ArchiveHealth::new(&runtime, Duration::from_secs(2));
        let minute = Duration::from_mins(1);
        let codes = |later| {
            let findings = health.findings(runtime.now() + later);
            findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>().join(" ")
        };
        health.change_role(true);
        health.note_round(runtime.now() + minute, None, false);
        assert_eq!([codes(minute), codes(2 * minute)], ["", "archive-failing"]);
        health.note_round(runtime.now(), Some("disk full".into()), true);
        assert_eq!(codes(Duration::ZERO), "archive-failing archive-gap");
        health.note_round(runtime.now(), None, false);
        health.note_base(Some("write a full backup".into()));
        assert_eq!(codes(Duration::ZERO), "archive-failing");
        health.change_role(false);
        assert_eq!(codes(2 * minute), "");
    }
}
