//! The families in an adviser, with made-up measurements.

use std::time::Duration;

use crate::{
    AdviceMode, Adviser, Family, LatencyBuckets, LinkVitals, MemberView, ObservedCluster, Series,
    SeriesSample, Vitals,
};

use crate::tune::{ForecastFamily, TimingFamily, TuningFamily, knobs};

const HOUR_MS: u64 = 3_600_000;

/// One member's adviser with one family, its clock, and the knobs that it has set.
struct Member {
    id: u64,
    adviser: Adviser,
    now_ms: u64,
    knobs: std::collections::BTreeMap<&'static str, f64>,
    peer: Option<(u64, Vitals)>,
}

impl Member {
    fn new(id: u64, family: impl Family + 'static) -> Self {
        let mut adviser =
            Adviser::new(vec![Box::new(family)], knobs::specs(Duration::from_millis(100)));
        adviser.set_mode("all", AdviceMode::Act).unwrap();
        let knobs = knobs::specs(Duration::from_millis(100));
        let knobs = knobs.iter().map(|spec| (spec.name, spec.default)).collect();
        Self { id, adviser, now_ms: 1_000 * 24 * HOUR_MS, knobs, peer: None }
    }

    fn tick(&mut self, own: Vitals, write_latency: LatencyBuckets) {
        self.now_ms += 1_000;
        let member =
            |(id, vitals)| MemberView { id, vitals: Some(vitals), ..MemberView::default() };
        let members = [(self.id, own)].into_iter().chain(self.peer.clone()).map(member).collect();
        let cluster =
            ObservedCluster { me: self.id, leader: Some(1), term: 1, members, write_latency };
        self.knobs.extend(self.adviser.tick(self.now_ms, cluster).knobs);
    }

    /// A second of 1,000 writes that take about this long.
    fn write(&mut self, seconds: f64) {
        let writes = LatencyBuckets(vec![(0.99 * seconds, 0.0), (seconds, 1_000.0)]);
        self.tick(Vitals::default(), writes);
    }

    fn command(&mut self, family: &str, words: &str) -> Result<String, String> {
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        self.adviser.command(self.now_ms, family, &words).map(|report| report.state)
    }

    fn state(&self) -> String {
        self.adviser.reports().remove(0).report.state
    }

    fn shown(&self) -> (u64, Vitals) {
        let mut vitals = Vitals::default();
        self.adviser.complete(self.now_ms, &mut vitals);
        (self.id, vitals)
    }

    fn is(&self, knob: &str, value: f64) -> bool {
        (self.knobs[knob] - value).abs() < 1e-9
    }

    fn is_configured(&self) -> bool {
        knobs::specs(Duration::from_millis(100)).iter().all(|spec| self.is(spec.name, spec.default))
    }

    /// A polled run of 30 minutes; `latency` gets the second and the sync interval in force.
    fn tuned(latency: impl Fn(f64, f64) -> f64) -> Self {
        let mut member = Self::new(1, TuningFamily::default());
        member.write(0.05);
        member.command("tuning", "start p99 1800 10").unwrap();
        for second in 0..1_800 {
            member.write(latency(second.into(), member.knobs[knobs::LOG_SYNC_INTERVAL]));
            member.command("tuning", "poll").unwrap();
        }
        member
    }
}

fn best_at_two_ms(_: f64, interval_ms: f64) -> f64 {
    0.02 + 0.015 * (interval_ms - 2.0).abs()
}

#[test]
fn winner_is_kept_shared_and_dropped_when_latency_worsens() {
    let mut leader = Member::tuned(best_at_two_ms);
    assert!(leader.state().starts_with("significant gain"), "{}", leader.state());
    assert!(leader.is(knobs::LOG_SYNC_INTERVAL, 2.0), "{}", leader.state());
    let mut follower = Member::new(2, TuningFamily::default());
    follower.peer = Some(leader.shown());
    follower.write(0.02);
    let mut restarted = Member::new(2, TuningFamily::default());
    assert!(restarted.adviser.restore(&follower.adviser.save()));
    restarted.write(0.02);
    assert!(restarted.is(knobs::LOG_SYNC_INTERVAL, 2.0));
    (0..240).for_each(|_| leader.write(0.1));
    assert!(leader.is_configured() && leader.state().starts_with("reverted"));
    follower.peer = Some(leader.shown());
    follower.write(0.02);
    assert!(follower.is_configured());
}

/// A comparison of before and after would find a gain of two thirds.
#[test]
fn falling_load_is_no_gain() {
    let member = Member::tuned(|second, _| 0.06 - second / 45_000.0);
    assert!(member.state().starts_with("no significant gain"), "{}", member.state());
    assert!(member.is_configured());
}

#[test]
fn harmful_setting_is_cut_short_and_not_tried_again() {
    let harmed = std::cell::Cell::new(0);
    Member::tuned(|_, interval_ms| {
        harmed.set(harmed.get() + u32::from(interval_ms > 0.0));
        if interval_ms > 0.0 { 0.5 } else { 0.05 }
    });
    assert_eq!(harmed.get(), 4, "two seconds of each of the first two values");
}

#[test]
fn follower_that_ticks_late_still_counts_and_one_that_hangs_does_not() {
    for (is_heard_every, has_enough_writes) in [(2, true), (1_000, false)] {
        let mut leader = Member::new(1, TuningFamily::default());
        let mut follower = Member::new(2, TuningFamily::default());
        leader.write(0.05);
        leader.command("tuning", "start p99 50 5").unwrap();
        while leader.is_configured() {
            leader.command("tuning", "poll").unwrap();
            leader.write(0.05);
        }
        follower.peer = Some(leader.shown());
        leader.command("tuning", "reset").unwrap();
        leader.command("tuning", "start p99 50 5").unwrap();
        for second in 0..30 {
            // A block needs 100 writes in at most four seconds, and only the follower has any.
            follower.tick(Vitals::default(), LatencyBuckets(vec![(0.05, 30.0)]));
            if second % is_heard_every == 0 {
                leader.peer = Some(follower.shown());
            }
            leader.tick(Vitals::default(), LatencyBuckets::default());
            leader.command("tuning", "poll").unwrap();
        }
        let state = leader.state();
        assert_eq!(!state.starts_with("too few writes"), has_enough_writes, "{state}");
    }
}

#[test]
fn id_of_an_earlier_run_neither_polls_nor_stops_the_next() {
    let mut member = Member::new(1, TuningFamily::default());
    member.write(0.05);
    let [earlier, id] = [(); 2].map(|()| {
        member.command("tuning", "reset").unwrap();
        member.command("tuning", "start p99 1800 10").unwrap();
        let evidence = member.adviser.reports().remove(0).report.evidence;
        evidence.into_iter().find(|(name, _)| name == TuningFamily::RUN_ID).unwrap().1
    });
    for verb in ["stop", "poll"] {
        let refusal = member.command("tuning", &format!("{verb} {earlier}")).unwrap_err();
        assert_eq!(refusal, TuningFamily::REVERTED);
    }
    assert_eq!(member.command("tuning", &format!("poll {id}")).unwrap(), "measuring the baseline");
    assert!(member.command("tuning", &format!("stop {id}")).unwrap().starts_with("stopped"));
}

#[test]
fn run_reverts_on_all_members_when_its_command_dies() {
    let mut leader = Member::new(1, TuningFamily::default());
    let mut follower = Member::new(2, TuningFamily::default());
    leader.write(0.05);
    leader.command("tuning", "start p99 1800 30").unwrap();
    assert!(leader.command("tuning", "start p99 1800 30").unwrap_err().contains("under way"));
    while leader.is_configured() {
        leader.command("tuning", "poll").unwrap();
        leader.write(0.05);
    }
    for is_reverted in [false, true] {
        follower.peer = Some(leader.shown());
        follower.write(0.05);
        assert_eq!([leader.is_configured(), follower.is_configured()], [is_reverted; 2]);
        (0..11).for_each(|_| leader.write(0.05));
    }
    assert_eq!(leader.state(), "stopped and reverted: the command has stopped polling");
}

#[test]
fn bad_terms_and_an_idle_cluster_are_refused_by_name() {
    let mut member = Member::new(1, TuningFamily::default());
    member.write(0.05);
    for (words, named) in [("p98 100 10", "p98"), ("p99 99 10", "budget"), ("p99 99 1", "block")] {
        assert!(member.command("tuning", &format!("start {words}")).unwrap_err().contains(named));
    }
    member.command("tuning", "start p99 100 10").unwrap();
    for _ in 0..30 {
        member.tick(Vitals::default(), LatencyBuckets::default());
        member.command("tuning", "poll").unwrap();
    }
    assert!(member.state().starts_with("too few writes"));
}

#[test]
fn heartbeats_follow_the_round_trip_unless_the_cpu_is_busy() {
    let mut member = Member::new(1, TimingFamily::new(2.0));
    for (round_trip, cores, interval_ms) in
        [(0.001, 0.1, 20.0), (0.2, 0.1, 50.0), (0.2, 1.9, 100.0)]
    {
        let link = LinkVitals { is_connected: true, round_trip, ..LinkVitals::default() };
        let sample = SeriesSample::default().with(Series::CpuShare, cores);
        let own = Vitals { sample, links: vec![link], ..Vitals::default() };
        (0..20).for_each(|_| member.tick(own.clone(), LatencyBuckets::default()));
        assert!(member.is(knobs::HEARTBEAT_INTERVAL, interval_ms), "{:?}", member.knobs);
    }
    assert!(member.is_configured());
}

/// A member at 18:00 after six days that were busy from 8:00 to 20:00, with a state that grows.
fn after_six_days(series: Series) -> Member {
    let mut member = Member::new(1, ForecastFamily::new(1.0));
    for step in 0..(6 * 24 + 18) * 6 {
        let load = if (8..20).contains(&(step / 6 % 24)) { 900.0 } else { 100.0 };
        let sample = SeriesSample::default()
            .with(Series::Commits, 0.0)
            .with(series, load)
            .with(Series::CpuShare, load / 1_000.0)
            .with(Series::QuotaShare, f64::from(step) / 1_400.0);
        member.adviser.history_mut().record(member.now_ms, &sample);
        member.now_ms += HOUR_MS / 6;
    }
    member.write(0.01);
    member
}

#[test]
fn forecast_names_the_trough_and_warns_ahead() {
    let member = after_six_days(Series::Commits);
    assert!(member.is(knobs::TROUGH_IN, 7_199.0), "{:?}", member.knobs);
    let findings = member.adviser.reports().remove(0).report.findings;
    assert!(findings[0].what.ends_with("fills its quota in 3 days"), "{findings:?}");
    assert!(findings[1].what.contains("from 850 on, the CPU"), "{findings:?}");
}

#[test]
fn requests_to_regions_are_load_too() {
    let member = after_six_days(Series::RegionRequests);
    assert!(member.is(knobs::TROUGH_IN, 7_199.0), "{:?}", member.knobs);
}

#[test]
fn time_to_the_trough_counts_down_and_follows_the_mode_within_a_tick() {
    let mut member = after_six_days(Series::Commits);
    for (mode, seconds) in [("act", 7_198.0), ("advise", 0.0), ("act", 7_196.0)] {
        member.adviser.set_mode("forecast", mode.parse().unwrap()).unwrap();
        member.write(0.01);
        assert!(member.is(knobs::TROUGH_IN, seconds), "{mode}: {:?}", member.knobs);
    }
}

#[test]
fn adopted_forecast_moves_the_trough() {
    let mut member = after_six_days(Series::Commits);
    let hour = member.now_ms / HOUR_MS;
    let numbers = [["800,900,990"; 5].join(","), ["5,9,20"; 19].join(",")].join(",");
    for bad in [format!("{hour} 1,2,3"), format!("{} {numbers}", hour + 1), format!("{hour} NaN")] {
        assert!(member.command("forecast", &format!("adopt {bad}")).is_err());
    }
    let state = member.command("forecast", &format!("adopt {hour} {numbers}")).unwrap();
    assert_eq!(state, "by an adopted forecast, a trough begins in 5 hours");
}
