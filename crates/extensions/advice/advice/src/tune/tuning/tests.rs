//! Whole runs on made-up clusters, over many seeds.

use quorate_random::SplitMix64;

use super::{KnobSetting, TuningExperiment, TuningPlan};
use crate::LatencyBuckets;
use crate::tune::knobs::{BATCH_ENTRIES, INFLIGHT_APPENDS, LOG_SYNC_INTERVAL};

const SEEDS: u64 = 100;

/// A run with blocks of 5 s, and the setting of each of its seconds. `cluster` gets the setting and
/// a factor of slowness, which has a standard deviation of `noise` and changes every 5 s.
fn run(
    objective: &str,
    budget_seconds: u64,
    seed: u64,
    noise: f64,
    cluster: impl Fn(KnobSetting, f64) -> LatencyBuckets,
) -> (TuningExperiment, Vec<KnobSetting>) {
    let plan = TuningPlan::new(objective, budget_seconds, 5).unwrap();
    let mut run = TuningExperiment::new(plan, seed);
    let mut random = SplitMix64::new(!seed);
    let mut settings = Vec::new();
    while !run.is_over() {
        let normal = (0..12).map(|_| random.below(1_001) as f64 / 1e3).sum::<f64>() - 6.0;
        for _ in 0..5 {
            settings.extend((!run.is_over()).then(|| run.setting()));
            run.second(&cluster(run.setting(), (noise * normal).exp()));
        }
    }
    assert!(settings.len() as u64 <= budget_seconds, "seed {seed}: {} s", settings.len());
    (run, settings)
}

/// The number of seeds whose run of five minutes has a result that `is_counted`.
fn count_results(
    objective: &str,
    noise: f64,
    cluster: impl Fn(KnobSetting, f64) -> LatencyBuckets,
    is_counted: impl Fn(KnobSetting) -> bool,
) -> usize {
    let result = |seed| run(objective, 300, seed, noise, &cluster).0.result().unwrap();
    (0..SEEDS).map(result).filter(|setting| is_counted(*setting)).count()
}

fn writes(count: f64, seconds: f64) -> LatencyBuckets {
    LatencyBuckets(vec![(0.99 * seconds, 0.0), (seconds, count)])
}

fn interval_ms(setting: KnobSetting) -> f64 {
    setting.value(LOG_SYNC_INTERVAL).unwrap_or(0.0)
}

/// Three clients on a disk that limits its syncs. Without a long interval most writes are quick and
/// the others wait for the disk's next slice, so the best setting has the worst median.
fn slow_disk(setting: KnobSetting, slowness: f64) -> LatencyBuckets {
    let rate = (100.0 + 8.0 * (interval_ms(setting) - 2.0).max(0.0)) / slowness;
    let quick = 0.003 + interval_ms(setting) / 1e3;
    let stalled = (3.0 / rate - 0.7 * quick) / 0.3;
    LatencyBuckets(vec![(quick, 0.0), (quick, 0.7 * rate), (stalled, 0.0), (stalled, 0.3 * rate)])
}

#[test]
fn far_value_is_found_although_the_steps_towards_it_gain_nothing() {
    let found = count_results("throughput", 0.07, slow_disk, |it| interval_ms(it) > 8.0);
    assert!(found >= 90, "{found} of {SEEDS}");
}

#[test]
fn narrow_window_is_found_on_a_full_and_noisy_link() {
    let is_narrow = |it: KnobSetting| it.value(INFLIGHT_APPENDS).is_some_and(|it| it <= 4.0);
    // A full link passes fewer writes than a block of the baseline needs.
    let link = |setting, slowness: f64| {
        if is_narrow(setting) { writes(75.0, 0.25 * slowness) } else { writes(45.0, slowness) }
    };
    let found = count_results("p99", 0.2, link, is_narrow);
    assert!(found >= 90, "{found} of {SEEDS}");
}

#[test]
fn noise_on_a_healthy_cluster_is_hardly_ever_kept() {
    let healthy = |it, slowness: f64| writes(500.0, (0.002 + interval_ms(it) / 2e3) * slowness);
    for noise in [0.03, 0.1, 0.3] {
        let kept = count_results("p99", noise, healthy, |it| it != KnobSetting::default());
        assert!(kept <= 2, "noise {noise}: {kept} of {SEEDS}");
    }
}

#[test]
fn every_value_is_screened_before_the_better_ones_get_more_trials() {
    let cluster = |it: KnobSetting, _| writes(500.0, 0.1 - interval_ms(it) / 200.0);
    let (run, mut trials) = run("p99", 600, 1, 0.0, cluster);
    trials.retain(|it| *it != KnobSetting::default());
    let seconds = |ms: f64| trials.iter().filter(|it| (interval_ms(**it) - ms).abs() < 0.1).count();
    assert!(seconds(9.0) > seconds(6.0) && seconds(6.0) > seconds(0.5));
    trials.dedup();
    let singles = KnobSetting::singles();
    assert!(singles.iter().all(|it| trials[..singles.len()].contains(it)));
    assert_eq!(run.result().unwrap().to_string(), "log-sync-interval=9ms");
}

#[test]
fn values_that_gain_alone_are_tried_together() {
    let cluster = |setting: KnobSetting, _| {
        let factor = |knob, best| if setting.value(knob) == Some(best) { 0.6 } else { 1.0 };
        writes(500.0, 0.1 * factor(LOG_SYNC_INTERVAL, 2.0) * factor(BATCH_ENTRIES, 128.0))
    };
    let result = run("p99", 300, 1, 0.0, cluster).0.result().unwrap();
    assert_eq!(result.to_string(), "log-sync-interval=2ms batch-entries=128");
}

#[test]
fn shortest_budget_tries_the_furthest_value_and_says_what_it_left_out() {
    let (run, _) = run("throughput", 50, 1, 0.0, slow_disk);
    assert_eq!(run.result().unwrap().to_string(), "log-sync-interval=9ms");
    assert!(run.record().iter().any(|(_, value)| value.starts_with("1 of 21")));
}
