//! Replays a trace of sync times through the predictors, as on a first day.

use super::{FailurePrediction, WELL_FOR_MS};
use crate::{
    Family, FamilyReport, MemberView, ObservedCluster, ReportTable, Series, SeriesSample, Vitals,
    observe::PeerComparison,
};

/// The warnings that are listed; the tallies count all.
const WARNINGS_LISTED_MAX: usize = 1000;

/// Each predictor's track record on a trace, and its warnings in order. Each second has every
/// member's mean sync time in milliseconds, or `None` if no sync ended.
///
/// # Errors
/// The trace ends before a member would be watched.
pub fn replay<'t>(
    seconds: impl Iterator<Item = &'t [Option<f64>]>,
) -> Result<FamilyReport, String> {
    let mut family = FailurePrediction::new(0);
    let mut comparison = PeerComparison::default();
    let mut rows = Vec::new();
    let mut warnings = 0_u64;
    for syncs_ms in seconds {
        let cluster = cluster_of(syncs_ms);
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

fn cluster_of(syncs_ms: &[Option<f64>]) -> ObservedCluster {
    let mut cluster = ObservedCluster::default();
    for (sync_ms, id) in syncs_ms.iter().zip(1..) {
        let mut sample = SeriesSample::default();
        if let Some(millis) = sync_ms {
            sample.set(Series::FsyncMean, millis / 1e3);
        }
        let vitals = Some(Vitals { sample, ..Vitals::default() });
        cluster.members.push(MemberView { id, vitals, ..MemberView::default() });
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays each line for its seconds.
    fn replayed(parts: &[(&str, usize)]) -> Result<FamilyReport, String> {
        let row = |line: &str| line.split(',').map(|it| it.parse().ok()).collect();
        let rows = parts.iter().flat_map(|(line, seconds)| vec![row(line); *seconds]);
        replay(rows.collect::<Vec<Vec<_>>>().iter().map(Vec::as_slice))
    }

    #[test]
    fn untrained_model_warns_with_the_threshold_unless_all_disks_are_slow() {
        let busy = [("2,2,2", 65), ("2,2,-", 5), ("200,150,250", 20), ("2,2,2", 700)];
        let failing = [("2,200,2", 30), ("2,1500,2", 3)];
        let report = replayed(&[&busy[..], &failing].concat()).unwrap();
        let threshold = "hits 1, misses 0, false alarms 3, F1 0.40, mean lead time 30 s";
        let model = "hits 1, misses 0, false alarms 0, F1 1.00, mean lead time 30 s";
        assert_eq!([&report.record[1].1, &report.record[2].1], [threshold, model]);
        assert_eq!(report.tables[0].rows[4][..3], ["793", "2", "model"]);
    }

    #[test]
    fn short_trace_is_refused() {
        assert!(
            replayed(&[("2", 60)]).unwrap_err().contains("more than 60 seconds, and this has 60")
        );
    }

    #[test]
    fn replay_lists_a_bounded_number_of_warnings() {
        let failures = [("100", 61), ("1000", 3)].repeat(WARNINGS_LISTED_MAX / 2 + 1);
        let report = replayed(&failures).unwrap();
        assert_eq!(report.tables[0].rows.len(), WARNINGS_LISTED_MAX);
        assert!(report.state.contains(": 1002;"), "{}", report.state);
    }
}
