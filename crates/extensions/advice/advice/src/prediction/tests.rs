//! Synthetic failures, with and without signs before them.

use super::*;
use crate::Adviser;

struct Scene(Adviser, u64);

impl Scene {
    fn new() -> Self {
        Self(Adviser::new(vec![Box::new(FailurePrediction::new(1))], Vec::new()), 0)
    }

    fn run(&mut self, seconds: u64, cluster: &ObservedCluster) -> FamilyReport {
        for _ in 0..seconds {
            self.1 += 1000;
            self.0.tick(self.1, cluster.clone());
        }
        self.0.reports().remove(0).report
    }

    /// `m3` is silent for 20 s.
    fn crash(&mut self) -> FamilyReport {
        let mut cluster = ObservedCluster::healthy(3);
        cluster.members[2].vitals = None;
        cluster.vitals_mut(1).links.pop();
        self.run(20, &cluster)
    }
}

#[test]
fn predictions_are_scored_as_hits_false_alarms_and_misses() {
    let mut scene = Scene::new();
    let healthy = ObservedCluster::healthy(3);
    let slow = healthy.clone().with(3, Series::FsyncMean, 0.03);
    for (seconds, cluster) in [(100, &healthy), (20, &slow), (700, &healthy), (90, &slow)] {
        scene.run(seconds, cluster);
    }
    let report = scene.crash();
    let peers = "hits 1, misses 0, false alarms 1, F1 0.67, mean lead time 90 s";
    assert_eq!(report.record[0].1, peers);
    assert!(report.record[1].1.starts_with("hits 0, misses 1, false alarms 0"));
    assert_eq!(
        report.tables[0].rows[2][4],
        "a sync takes 30.0 ms, and at most 2.0 ms on its peers"
    );
}

/// The apply lag grows before each crash, which no threshold looks at.
#[test]
fn model_leaves_the_shadow_once_it_beats_the_threshold_and_keeps_that() {
    let mut scene = Scene::new();
    let healthy = ObservedCluster::healthy(3);
    let ailing = healthy.clone().with(3, Series::ApplyLag, 900.0);
    for failures in 0..11 {
        scene.run(700, &healthy);
        let report = scene.run(400, &ailing);
        assert_eq!(report.findings.len(), usize::from(failures >= FAILURES_TO_JUDGE), "{report:?}");
        assert!(report.findings.iter().all(|it| it.what.contains("minutes: apply lag x")));
        scene.crash();
    }
    let mut restarted = Scene::new();
    assert!(restarted.0.restore(&scene.0.save()));
    let report = restarted.run(1, &healthy);
    assert!(report.record[2].1.starts_with("hits 10, misses 1, false alarms 0"), "{report:?}");
    assert_eq!(report.tables[0].rows.len(), PREDICTIONS_KEPT_MAX);
}

#[test]
fn model_stays_in_shadow_when_failures_have_no_signs() {
    let mut scene = Scene::new();
    let healthy = ObservedCluster::healthy(3);
    for _ in 0..6 {
        scene.run(800, &healthy);
        assert!(scene.crash().state.contains("is in shadow"));
    }
}

#[test]
fn doctor_warns_on_the_first_day_for_as_long_as_a_disk_is_degraded() {
    let mut scene = Scene::new();
    let healthy = ObservedCluster::healthy(3);
    scene.run(70, &healthy);
    let report = scene.run(3, &healthy.clone().with(3, Series::FsyncMean, 0.2));
    assert!(report.findings[0].what.contains("m3 to fail within ten minutes: its recent syncs"));
    assert!(scene.run(5, &healthy).findings.is_empty());
}
