//! The standby as a subsystem of the process: its findings and its metrics.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, UnsafeStep, span_text,
};
use quorate_etcd_api::metrics::{Gauge, families};
use quorate_etcd_kv::standby::{Fault, Phase, StandbyRecord, TakeoverStage, Verdict};
use quorate_vfs::Open;

use crate::{BASE_FILE, StandbyDriver, codes, follower::OBSERVATION_REPEAT_MS};

/// How often the findings are made anew.
const EXAMINATION_INTERVAL: Duration = Duration::from_secs(1);
/// A standby that lacks more committed entries than this is reported as behind.
const LAG_ENTRIES_WARNING: u64 = 50_000;
/// A report is overdue after this many of its intervals.
const OVERDUE_INTERVALS: u32 = 3;

families! {
    /// The families stay at zero in a cluster that never was a standby.
    pub struct StandbyMetrics {
        /// Whether this cluster is a standby that refuses writes: 1 or 0.
        "quorate_standby" is_standby: Gauge;
        /// The index of the source's last entry that the standby has applied.
        "quorate_standby_position" position: Gauge;
        /// The source's committed entries that the standby had not applied at the last contact.
        "quorate_standby_lag_entries" lag_entries: Gauge;
        /// When the source was last heard, in seconds since 1970; 0 before the first time.
        "quorate_standby_last_contact_timestamp_seconds" heard_at: Gauge;
        /// The source's members whose hash was the standby's at the last comparison.
        "quorate_standby_members_agreeing" agreeing: Gauge;
        /// The source's members whose hash differs from the standby's.
        "quorate_standby_members_differing" differing: Gauge;
        /// The time of the last comparison of hashes, in seconds since 1970.
        "quorate_standby_last_comparison_timestamp_seconds" compared_at: Gauge;
    }
}

/// The result of the last examination.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// `None`: this cluster does not stand by, and no former source of it runs.
    findings: Option<Vec<HealthFinding>>,
    base_bytes: u64,
    is_watched: bool,
}

impl StandbyDriver {
    /// The driver as a subsystem. It does not keep the driver alive.
    pub(crate) fn subsystem(self: &Arc<Self>) -> Arc<dyn Subsystem> {
        Arc::new(StandbyDuties(Arc::downgrade(self)))
    }

    /// Keeps the findings current, so that an examination reads no disk.
    pub(crate) async fn keep_report(self: Arc<Self>, metrics: Arc<StandbyMetrics>) {
        loop {
            self.runtime.rest(EXAMINATION_INTERVAL).await;
            let record = self.record();
            if let Some(record) = &record {
                metrics.set(record);
            }
            let is_watched =
                record.as_ref().is_some_and(|it| it.phase() == Phase::Following && it.is_watched());
            let findings = match record {
                Some(record) if record.phase() == Phase::Serving => {
                    source_returned(&self.returned.lock()).map(|finding| vec![finding])
                }
                Some(record) => {
                    let mut all = findings(&record, self.runtime.wall_ms(), self.compare_interval);
                    all.extend(self.learner_url().and_then(|_| left_learner(&record)));
                    Some(all)
                }
                // Without a record, only the leader knows the obstacle.
                None => self.link.lock().fault.as_ref().map(|it| vec![not_following(&it.text)]),
            };
            let stands_by = findings.is_some();
            let base = stands_by.then(|| self.vfs.open(&self.base_path, Open::Read).ok()).flatten();
            let base_bytes = base.and_then(|it| it.size_bytes().ok()).unwrap_or(0);
            *self.report.lock() = Report { findings, base_bytes, is_watched };
        }
    }
}

impl StandbyMetrics {
    fn set(&self, record: &StandbyRecord) {
        let count = |verdict| members_with(record, verdict).len() as u64;
        let lag_entries = record.observation.as_ref().map_or(0, |it| it.lag_entries);
        let heard_ms = record.observation.as_ref().map_or(0, |it| it.time_ms);
        let compared_ms = record.comparison.as_ref().map_or(0, |it| it.time_ms);
        self.is_standby.set((record.phase() != Phase::Serving).into());
        self.position.set(record.position.cast_signed());
        self.lag_entries.set(lag_entries.cast_signed());
        self.heard_at.set((heard_ms / 1000).cast_signed());
        self.agreeing.set(count(Verdict::Agrees).cast_signed());
        self.differing.set(count(Verdict::Differs).cast_signed());
        self.compared_at.set((compared_ms / 1000).cast_signed());
    }
}

fn members_with(record: &StandbyRecord, verdict: Verdict) -> Vec<&str> {
    let members = record.comparison.iter().flat_map(|comparison| &comparison.members);
    members.filter(|it| it.verdict() == verdict).map(|it| it.name.as_str()).collect()
}

fn not_following(why: &str) -> HealthFinding {
    let what = format!("the standby does not follow its source: {why}");
    codes::STANDBY_NOT_FOLLOWING.finding(Severity::Warning, what)
}

/// For a standby that is a learner only for the take-over.
fn left_learner(record: &StandbyRecord) -> Option<HealthFinding> {
    let id = record.observation.as_ref()?.learner_id;
    let what = format!("the standby is etcd's learner {id:x}, as at the start of a take-over");
    let is_left = id != 0 && record.stage() == TakeoverStage::Following;
    is_left.then(|| codes::STANDBY_TAKING_OVER.finding(Severity::Warning, what))
}

fn source_returned(urls: &[String]) -> Option<HealthFinding> {
    let what = format!("etcd runs again after the take-over, at {}", urls.join(", "));
    (!urls.is_empty()).then(|| codes::STANDBY_SOURCE_RETURNED.finding(Severity::Critical, what))
}

fn findings(record: &StandbyRecord, now_ms: u64, compare_interval: Duration) -> Vec<HealthFinding> {
    let differing = members_with(record, Verdict::Differs).join(", ");
    let differs = (!differing.is_empty()).then(|| {
        let what = format!("the standby's hash differs from that of {differing}");
        codes::STANDBY_DIFFERS.finding(Severity::Critical, what)
    });
    let other =
        link_finding(record, now_ms).or_else(|| unverified(record, now_ms, compare_interval));
    differs.into_iter().chain(other).collect()
}

fn link_finding(record: &StandbyRecord, now_ms: u64) -> Option<HealthFinding> {
    if !record.halt.is_empty() {
        let what = format!("the standby has halted: {}", record.halt);
        return Some(codes::STANDBY_HALTED.finding(Severity::Critical, what));
    }
    if record.stage() != TakeoverStage::Following {
        let what = format!("a take-over is in the stage {:?}", record.stage());
        return Some(codes::STANDBY_TAKING_OVER.finding(Severity::Critical, what));
    }
    let behind = |what: String| Some(codes::STANDBY_BEHIND.finding(Severity::Warning, what));
    let Some(seen) = &record.observation else {
        return Some(not_following("it has not reached it yet"));
    };
    let age_ms = now_ms.saturating_sub(seen.time_ms);
    if seen.fault() == Fault::Promoted {
        Some(codes::STANDBY_PROMOTED.finding(Severity::Critical, &seen.fault_text))
    } else if seen.fault() != Fault::None {
        Some(not_following(&seen.fault_text))
    } else if !record.is_loaded() {
        behind("the standby is loading its source's data".to_owned())
    } else if age_ms > OBSERVATION_REPEAT_MS * u64::from(OVERDUE_INTERVALS) {
        let age = span_text(age_ms / 1000);
        Some(not_following(&format!("no leader has heard the source for {age}")))
    } else if seen.lag_entries > LAG_ENTRIES_WARNING {
        behind(format!("the standby lacks {} entries of its source", seen.lag_entries))
    } else {
        None
    }
}

fn unverified(record: &StandbyRecord, now_ms: u64, interval: Duration) -> Option<HealthFinding> {
    let found = |severity, what| Some(codes::STANDBY_UNVERIFIED.finding(severity, what));
    let Some(comparison) = &record.comparison else {
        return found(Severity::Note, "the standby's hash has not been compared yet".to_owned());
    };
    let age = Duration::from_millis(now_ms.saturating_sub(comparison.time_ms));
    let silent = members_with(record, Verdict::Unknown).join(", ");
    if age > interval.saturating_mul(OVERDUE_INTERVALS).max(Duration::from_mins(1)) {
        let age = span_text(age.as_secs());
        found(Severity::Warning, format!("the standby's hash was last compared {age} ago"))
    } else if silent.is_empty() {
        None
    } else {
        let is_alone = members_with(record, Verdict::Unknown).len() == comparison.members.len();
        let severity = if is_alone { Severity::Warning } else { Severity::Note };
        found(severity, format!("the standby's hash could not be compared with {silent}"))
    }
}

struct StandbyDuties(Weak<StandbyDriver>);

/// The standby's data is the key space, whose subsystem answers for its copies and its backup.
impl Subsystem for StandbyDuties {
    fn name(&self) -> &'static str {
        "standby"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(driver) = self.0.upgrade() else { return };
        let last = driver.report.lock();
        let Some(findings) = last.findings.clone() else { return };
        if last.is_watched {
            report.check("the standby's lag and agreement, as a client of etcd", findings);
        } else {
            report.check("the standby's lag and agreement", findings);
        }
    }

    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let used_bytes = self.0.upgrade()?.report.lock().base_bytes;
        let remedy = "The source's snapshot is removed once it is loaded.".to_owned();
        (used_bytes > 0).then_some(SpaceUse { used_bytes, remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[OwnedFile {
            path: BASE_FILE,
            when_damaged: "It is removed, and the source sends another.",
        }]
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
    use quorate_etcd_kv::standby::{Comparison, MemberHash, Observation};

    use super::*;

    fn codes_after(age_ms: u64, change: impl FnOnce(&mut StandbyRecord)) -> Vec<String> {
        let members = vec![MemberHash { verdict: Verdict::Agrees.into(), ..<_>::default() }];
        let mut record = StandbyRecord {
            position: 5,
            observation: Some(Observation::default()),
            comparison: Some(Comparison { members, ..<_>::default() }),
            ..StandbyRecord::default()
        };
        change(&mut record);
        findings(&record, age_ms, Duration::from_mins(1)).into_iter().map(|it| it.code).collect()
    }

    #[test]
    fn learner_outside_a_take_over_is_reported() {
        let found = |learner_id| {
            let observation = Some(Observation { learner_id, ..<_>::default() });
            left_learner(&StandbyRecord { observation, ..<_>::default() }).is_some()
        };
        assert_eq!([found(0), found(7)], [false, true]);
    }

    #[test]
    fn each_trouble_has_its_finding() {
        assert_eq!(codes_after(0, |_| ()), [""; 0]);
        assert_eq!(codes_after(60_000, |_| ()), ["standby-not-following"]);
        assert_eq!(codes_after(0, |it| it.halt = "why".into()), ["standby-halted"]);
        assert_eq!(codes_after(0, |it| it.position = 0), ["standby-behind"]);
        assert_eq!(codes_after(0, |it| it.comparison = None), ["standby-unverified"]);
        let promote = |it: &mut StandbyRecord| {
            it.observation.as_mut().unwrap().set_fault(Fault::Promoted);
            let member = &mut it.comparison.as_mut().unwrap().members[0];
            (member.name, member.verdict) = ("a".into(), Verdict::Differs.into());
        };
        assert_eq!(codes_after(0, promote), ["standby-differs", "standby-promoted"]);
    }
}
