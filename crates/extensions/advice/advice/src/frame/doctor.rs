//! The findings that need no family: the symptoms, and the trends of the last hour.

use quorate_duties::{HealthFinding, Severity::Warning};

use crate::{
    codes::{
        DISK_FILLING, DISK_SLOW, FREQUENT_ELECTIONS, LINK_SLOW, MEMBER_BEHIND, MEMBER_STALLED,
        MEMORY_HIGH, OVERLOAD,
    },
    history::{Resolution, Series, SeriesHistory},
    observe::{MemberView, ObservedCluster, Symptom, SymptomKind, duration_text, median},
};

const HOUR_MS: u64 = 3_600_000;

/// The findings about all members, which the leader reports.
pub(super) fn of_cluster(
    now_ms: u64,
    cluster: &ObservedCluster,
    history: &SeriesHistory,
    symptoms: &[Symptom],
) -> Vec<HealthFinding> {
    let mut findings: Vec<_> =
        symptoms.iter().filter_map(|symptom| explain(now_ms, cluster, symptom)).collect();
    let elections = count_events(&last(history, Series::Elections, now_ms, HOUR_MS));
    if elections >= 5.0 {
        let what = format!("The leader changed {elections} times in the last hour.");
        findings.push(FREQUENT_ELECTIONS.finding(Warning, what));
    }
    let sync = median(last(history, Series::FsyncMean, now_ms, 60_000).into_iter());
    if sync >= 0.05 && cluster.others(cluster.me, Series::FsyncMean).all(|peer| peer >= 0.025) {
        let name = cluster.name(cluster.me);
        let sync = duration_text(sync);
        let what = format!("All disks are slow: a sync takes {sync} on {name}.");
        findings.push(DISK_SLOW.finding(Warning, what));
    }
    findings
}

fn explain(now_ms: u64, cluster: &ObservedCluster, symptom: &Symptom) -> Option<HealthFinding> {
    let (code, what) = match symptom.kind {
        // The key space reports these without an adviser.
        SymptomKind::Damaged | SymptomKind::Silent => return None,
        SymptomKind::SlowDisk => (&DISK_SLOW, "has a slow disk"),
        SymptomKind::SlowLink => (&LINK_SLOW, "has a slow network"),
        SymptomKind::DiskFull => (&DISK_FILLING, "has a nearly full disk"),
        SymptomKind::Memory => (&MEMORY_HIGH, "takes much more memory than its peers"),
        SymptomKind::Lagging
            if cluster.member(symptom.member).is_some_and(MemberView::is_stalled) =>
        {
            (&MEMBER_STALLED, "stands still")
        }
        SymptomKind::Lagging => (&MEMBER_BEHIND, "is behind"),
        SymptomKind::Overload => (&OVERLOAD, "leads an overloaded cluster"),
    };
    let lasted = duration_text((now_ms.saturating_sub(symptom.since_ms) / 1000) as f64);
    let name = cluster.name(symptom.member);
    let evidence = &symptom.evidence;
    Some(code.finding(Warning, format!("{name} {what}, known for {lasted}: {evidence}.")))
}

/// Whether this member's disk is full within a day, at the last hour's rate.
pub(super) fn filling_disk(
    now_ms: u64,
    cluster: &ObservedCluster,
    history: &SeriesHistory,
) -> Option<HealthFinding> {
    // Both halves of the hour must fall: one large file is no trend.
    let free = last(history, Series::DiskFreeBytes, now_ms, HOUR_MS);
    let at = |step: usize| median(free.iter().skip(step).take(12).copied());
    let first = at(0);
    let middle = at(354);
    let latest = at(708);
    let fall = (first - middle).min(middle - latest);
    let left = latest / fall * 1770.0;
    (fall > 0.0 && first.is_finite() && latest.is_finite() && left < 86_400.0).then(|| {
        let name = cluster.name(cluster.me);
        let left = duration_text(left);
        let what = format!("At the last hour's rate, {name}'s disk is full in {left}.");
        DISK_FILLING.finding(Warning, what)
    })
}

fn last(history: &SeriesHistory, series: Series, now_ms: u64, span_ms: u64) -> Vec<f64> {
    history.series(series, Resolution::Seconds5, now_ms.saturating_sub(span_ms), now_ms)
}

/// The events behind the mean rates of steps of 5 s. A step at the edge of the samples may hold a
/// single second, so it counts as one event at most.
fn count_events(rates: &[f64]) -> f64 {
    let has_samples =
        |step: Option<usize>| step.and_then(|it| rates.get(it)).is_some_and(|it| it.is_finite());
    let steps = rates.iter().enumerate().filter(|(_, rate)| rate.is_finite());
    let events = steps.map(|(step, rate)| {
        let is_whole = has_samples(step.checked_sub(1)) && has_samples(Some(step + 1));
        if is_whole { rate * 5.0 } else { (rate * 5.0).min(1.0) }
    });
    events.sum::<f64>().round()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::SeriesSample;

    #[test]
    fn member_that_stands_still_is_not_told_to_get_more_cpu() {
        let code = |sync, commits, commit| {
            let cluster = ObservedCluster::healthy(3).with(2, Series::FsyncMean, sync);
            let mut cluster = cluster.with(2, Series::Commits, commits);
            cluster.vitals_mut(2).commit = commit;
            let kind = SymptomKind::Lagging;
            let symptom = Symptom { member: 2, kind, since_ms: 0, evidence: String::new() };
            explain(0, &cluster, &symptom).unwrap().code
        };
        assert_eq!([code(1.0, 5.0, 9), code(0.1, 0.0, 0)], ["member-stalled"; 2]);
        assert_eq!([code(0.1, 5.0, 0), code(0.1, 0.0, 9)], ["member-behind"; 2]);
    }

    #[test]
    fn one_election_in_a_partial_step_counts_once() {
        let count = |seconds: std::ops::RangeInclusive<u64>, elections: &[u64]| {
            let mut history = SeriesHistory::default();
            let now_ms = seconds.end() * 1000;
            for second in seconds {
                let rate = f64::from(u8::from(elections.contains(&second)));
                history
                    .record(second * 1000, &SeriesSample::default().with(Series::Elections, rate));
            }
            count_events(&last(&history, Series::Elections, now_ms, HOUR_MS)) as u64
        };
        assert_eq!(count(104..=130, &[104]), 1);
        assert_eq!(count(100..=130, &[110, 111, 112, 113, 114]), 5);
    }

    #[test]
    fn steady_fall_of_free_space_is_reported() {
        let cluster = ObservedCluster::healthy(3);
        let mut history = SeriesHistory::default();
        assert_eq!(of_cluster(HOUR_MS, &cluster, &history, &[]), []);
        assert_eq!(filling_disk(HOUR_MS, &cluster, &history), None);
        for second in 0..=3600 {
            let free = (7200.0 - second as f64) * 1e6;
            history
                .record(second * 1000, &SeriesSample::default().with(Series::DiskFreeBytes, free));
        }
        let what = filling_disk(HOUR_MS, &cluster, &history).unwrap().what;
        assert_eq!(what, "At the last hour's rate, m1's disk is full in 61 min.");
    }
}
