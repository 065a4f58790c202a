//! Compares the retention in force with the history that is left. Any client may compact.

use std::collections::VecDeque;

use quorate_cli_common::flags::storage::CompactionMode;
use quorate_duties::{
    ClusterSetting, HealthFinding,
    Severity::{Note, Warning},
    codes::{
        members::{QUOTA_ALARM, QUOTA_LOW, RETENTION_CUT},
        space::TENANT_QUOTA_LOW,
    },
    span_text,
};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{AutoCompaction, Dated};
use quorate_etcd_member::{COMPACTION_MODE_FLAG, COMPACTION_RETENTION_FLAG};
use quorate_host::milliseconds;

/// The samples of the revision within one retention.
const SAMPLES_MAX: u64 = 8;
/// The allowance for the members' clocks, and the least time between two samples.
const SLACK_MS: u64 = 10_000;
const PROTECT: &str = "With --protect-retention on all members, no client can cut it.";
const SHORTEN: &str = "With --protect-retention, a compaction frees nothing within the retention: \
    shorten that first with `quorate ctl settings set auto-compaction-retention VALUE`.";

/// Completes the remedies that rely on a compaction, at a member whose retention is protected.
pub(super) fn name_the_protection(findings: &mut [HealthFinding]) {
    let of_quotas = [QUOTA_ALARM.name, QUOTA_LOW.name, TENANT_QUOTA_LOW.name];
    for finding in findings {
        if of_quotas.contains(&finding.code.as_str()) || finding.remedy.contains("ctl compaction") {
            finding.remedy = format!("{} {SHORTEN}", finding.remedy);
        }
    }
}

/// One member's observations of the history's reach.
#[derive(Debug, Default)]
pub(super) struct RetentionMonitor {
    has_archive: bool,
    promised: Option<AutoCompaction>,
    compacted: i64,
    /// The time of that revision, or else one at which it did not exist yet.
    compacted_ms: Option<u64>,
    /// Times with the cluster's revision, oldest first, for revisions that have no time.
    samples: VecDeque<(u64, i64)>,
    sampled_ms: u64,
    /// The compactions in a row that went beyond this retention.
    cuts: u32,
}

impl RetentionMonitor {
    pub(super) fn new(has_archive: bool) -> Self {
        Self { has_archive, ..Self::default() }
    }

    /// Looks at the member's state, which may read its disk.
    pub(super) async fn observe(
        &mut self,
        backend: &impl Backend,
        settings: &[ClusterSetting],
        now_ms: u64,
    ) -> Option<HealthFinding> {
        let value = |name| settings.iter().find(|it| it.name == name).map(|it| it.value.as_str());
        let mode = CompactionMode::parse(value(COMPACTION_MODE_FLAG)?).ok()?;
        let promised = mode.with_retention(value(COMPACTION_RETENTION_FLAG)?).ok()?;
        if promised.is_off() || backend.catching_up().is_some() {
            return None;
        }
        if let AutoCompaction::Periodic(age) = promised
            && now_ms.abs_diff(self.sampled_ms) >= SLACK_MS.max(milliseconds(age) / SAMPLES_MAX)
        {
            self.sampled_ms = now_ms;
            let newest = backend.reader().revision_at(u64::MAX);
            let is_dated = matches!(newest, Ok(Dated::Known { time_ms: 1.., .. }));
            // A member that lags would take old revisions for new ones.
            if !is_dated && backend.read_barrier().await.is_ok() {
                self.sample(now_ms, backend.reader().revision());
            }
        }
        let reader = backend.reader();
        let date = || {
            if let Ok(Dated::Compacted { oldest_ms }) = reader.revision_at(0) {
                oldest_ms
            } else {
                None
            }
        };
        self.judge(promised, reader.compact_revision(), reader.revision(), now_ms, date)
    }

    fn sample(&mut self, now_ms: u64, revision: i64) {
        if self.samples.len() as u64 == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now_ms, revision));
    }

    /// One cut is a note: an operator has made room, or has just raised the retention. So are any
    /// beside an archive, which has the older history.
    fn judge(
        &mut self,
        promised: AutoCompaction,
        compacted: i64,
        revision: i64,
        now_ms: u64,
        date: impl FnOnce() -> Option<u64>,
    ) -> Option<HealthFinding> {
        if std::mem::replace(&mut self.compacted, compacted) != compacted {
            let before = self.samples.iter().rfind(|it| it.1 < compacted);
            self.compacted_ms = date().or(before.map(|it| it.0));
            self.cuts = self.cuts.saturating_add(1);
        }
        let shortfall = self.shortfall(promised, revision, now_ms);
        if self.promised.replace(promised) != Some(promised) || shortfall.is_none() {
            self.cuts = 0;
        }
        let is_repeated = self.cuts > 1;
        let cause = if is_repeated {
            "A client keeps compacting the history"
        } else {
            "A client, or an earlier retention, has compacted the history"
        };
        let what = format!("{cause}: it begins at revision {compacted}, {}.", shortfall?);
        let severity = if is_repeated && !self.has_archive { Warning } else { Note };
        let remedy = format!("{} {PROTECT}", RETENTION_CUT.remedy);
        Some(RETENTION_CUT.finding(severity, what).with_remedy(remedy))
    }

    fn shortfall(&self, promised: AutoCompaction, revision: i64, now_ms: u64) -> Option<String> {
        match promised {
            AutoCompaction::Off => None,
            AutoCompaction::Revision(kept) => (self.compacted > 1
                && revision - self.compacted < kept)
                .then(|| format!("short of the retention of {kept} revisions")),
            AutoCompaction::Periodic(age) => {
                let reach_ms = now_ms.saturating_sub(self.compacted_ms?);
                (reach_ms + SLACK_MS < milliseconds(age))
                    .then(|| format!("short of the retention of {}", span_text(age.as_secs())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MINUTE_MS: u64 = 60_000;
    const HOUR: AutoCompaction = AutoCompaction::Periodic(Duration::from_hours(1));

    #[test]
    fn repeated_cuts_warn_unless_an_archive_has_the_history() {
        for (has_archive, repeated) in [(false, Warning), (true, Note)] {
            let mut monitor = RetentionMonitor::new(has_archive);
            // Each minute has one revision.
            let mut found = |minute: u64, compacted: i64| {
                let date = || Some(compacted.unsigned_abs() * MINUTE_MS);
                let revision = minute.cast_signed();
                Some(monitor.judge(HOUR, compacted, revision, minute * MINUTE_MS, date)?.severity)
            };
            assert_eq!([found(70, 10), found(80, 20)], [None, None], "its own compactions");
            assert_eq!([found(90, 85), found(91, 85)], [Some(Note); 2]);
            assert_eq!([found(95, 90), found(149, 90)], [Some(repeated); 2]);
            assert_eq!([found(150, 90), found(151, 150)], [None, Some(Note)]);
        }
    }

    #[test]
    fn undated_revisions_are_judged_by_bounded_samples_or_by_their_count() {
        let mut monitor = RetentionMonitor::default();
        (1..=12).for_each(|at| monitor.sample(at * 10 * MINUTE_MS, at.cast_signed() * 10));
        assert_eq!(monitor.samples.len() as u64, SAMPLES_MAX);
        let mut is_cut = |promised, compacted| {
            monitor.judge(promised, compacted, 120, 120 * MINUTE_MS, || None).is_some()
        };
        assert_eq!([20, 70, 71].map(|it| is_cut(HOUR, it)), [false, false, true]);
        assert_eq!([100, 101].map(|it| is_cut(AutoCompaction::Revision(20), it)), [false, true]);
        assert!(!is_cut(AutoCompaction::Revision(500), -1));
    }
}
