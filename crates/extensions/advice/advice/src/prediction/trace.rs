//! Replays a trace of sync times through the predictors, as on a first day.
//!
//! A line is one second. It has each member's mean sync time in milliseconds, or `-` if no sync
//! ended, separated by commas. Empty lines are skipped.

use std::str::Lines;

use super::{FailurePrediction, WELL_FOR_MS};
use crate::{
    Family, FamilyReport, MemberView, ObservedCluster, ReportTable, Series, SeriesSample, Vitals,
    observe::PeerComparison,
};

/// The most columns of a trace.
const TRACE_MEMBERS_MAX: usize = 9;
/// The warnings that are listed; the tallies count all.
const WARNINGS_LISTED_MAX: usize = 1000;

/// Each predictor's track record on a trace, and its warnings in order.
///
/// # Errors
/// A line is malformed, or the trace ends before a member would be watched.
pub fn replay(lines: Lines<'_>) -> Result<FamilyReport, String> {
    let mut family = FailurePrediction::new(0);
    let mut comparison = PeerComparison::default();
    let mut rows = Vec::new();
    let mut members = None;
    let mut warnings = 0_u64;
    for (line, number) in lines.zip(1_u64..).filter(|(line, _)| !line.trim().is_empty()) {
        let cluster = parse(line).map_err(|why| format!("line {number}: {why}"))?;
        let found = cluster.members.len();
        let expected = *members.get_or_insert(found);
        if found != expected {
            return Err(format!("line {number}: expected {expected} columns, found {found}"));
        }
        let now_ms = family.now_ms + 1000;
        family.observe(now_ms, &cluster, &comparison.tick(now_ms, &cluster));
        let open = family.watched.values().flat_map(|watched| &watched.open);
        for new in open.filter(|it| it.at_ms == now_ms) {
            warnings += 1;
            if rows.len() < WARNINGS_LISTED_MAX {
                let second = (now_ms / 1000).to_string();
                rows.push(vec![
                    second,
                    new.name.clone(),
                    new.predictor.name().into(),
                    new.features.clone(),
                ]);
            }
        }
    }
    let seconds = family.now_ms / 1000;
    if family.now_ms <= WELL_FOR_MS {
        let least = WELL_FOR_MS / 1000;
        return Err(format!("a trace needs more than {least} seconds, and this has {seconds}"));
    }
    let report = family.report(&ObservedCluster::default());
    Ok(FamilyReport {
        state: format!("warnings in {seconds} s: {warnings}; {}", report.state),
        tables: vec![ReportTable::new(
            "Warnings",
            &["second", "member", "predictor", "features"],
            rows,
        )],
        findings: Vec::new(),
        ..report
    })
}

fn parse(line: &str) -> Result<ObservedCluster, String> {
    if line.split(',').count() > TRACE_MEMBERS_MAX {
        return Err(format!("more than {TRACE_MEMBERS_MAX} columns"));
    }
    let mut cluster = ObservedCluster::default();
    for (text, id) in line.split(',').map(str::trim).zip(1..) {
        let mut sample = SeriesSample::default();
        if text != "-" {
            let millis = text.parse::<f64>().ok().filter(|it| (0.0..=1e9).contains(it));
            let millis = millis.ok_or_else(|| {
                let shown: String = text.chars().take(24).collect();
                format!(
                    "column {id} is neither - nor a number from 0 to 1e9, but {shown:?}: give sync \
                     times in ms, separated by commas, without a header or a column of times"
                )
            })?;
            sample.set(Series::FsyncMean, millis / 1e3);
        }
        let vitals = Some(Vitals { sample, ..Vitals::default() });
        cluster.members.push(MemberView { id, vitals, ..MemberView::default() });
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line is repeated for its seconds.
    fn trace(parts: &[(&str, usize)]) -> String {
        parts.iter().map(|(line, seconds)| [line, "\n"].concat().repeat(*seconds)).collect()
    }

    #[test]
    fn untrained_model_warns_with_the_threshold_unless_all_disks_are_slow() {
        let busy = [("2,2,2", 65), ("2,2,-", 5), ("200,150,250", 20), ("2,2,2", 700)];
        let failing = [("2,200,2", 30), ("2,1500,2", 3)];
        let report = replay((trace(&busy) + &trace(&failing)).lines()).unwrap();
        let threshold = "hits 1, misses 0, false alarms 3, F1 0.40, mean lead time 30 s";
        let model = "hits 1, misses 0, false alarms 0, F1 1.00, mean lead time 30 s";
        assert_eq!([&report.record[1].1, &report.record[2].1], [threshold, model]);
        assert_eq!(report.tables[0].rows[4][..3], ["793", "2", "model"]);
    }

    #[test]
    fn bad_trace_is_refused_with_its_line() {
        for (text, named) in [
            ("1,2\n\n1,NaN", "line 3: column 2 is neither"),
            ("-1", "line 1: column 1"),
            ("1,2\n1", "line 2: expected 2 columns, found 1"),
            (&["1"; TRACE_MEMBERS_MAX + 1].join(","), "line 1: more than 9 columns"),
            ("", "more than 60 seconds, and this has 0"),
        ] {
            assert!(replay(text.lines()).unwrap_err().contains(named), "{text}");
        }
    }

    #[test]
    fn replay_lists_a_bounded_number_of_warnings() {
        let failures = trace(&[("100", 61), ("1000", 3)]).repeat(WARNINGS_LISTED_MAX / 2 + 1);
        let report = replay(failures.lines()).unwrap();
        assert_eq!(report.tables[0].rows.len(), WARNINGS_LISTED_MAX);
        assert!(report.state.contains(": 1002;"), "{}", report.state);
    }
}
