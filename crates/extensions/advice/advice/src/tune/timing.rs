//! The family `timing`: a heartbeat interval that follows the round trip, and a timeout that stays
//! close to the leader's longest silence.
//!
//! The core measures the silences and backs off after a false alarm. This family only advises the
//! heartbeat interval and the margin. A busy member keeps the configured timing, since its pauses
//! are hard to predict.

use std::time::Duration;

use crate::{Advice, AdviceMode, Family, FamilyContext, FamilyReport, ObservedCluster, Series};

use crate::tune::knobs::{HEARTBEAT_INTERVAL, TIMEOUT_MARGIN};

/// The shortest advised interval is the configured one divided by this.
const SPEEDUP: u32 = 5;
/// More heartbeats than this in one round trip would not shorten a failover noticeably.
const BEATS_PER_ROUND_TRIP: u32 = 4;
const MARGIN_PERCENT: u64 = 125;
/// From this share of the CPUs on, a member counts as busy.
const CPU_BUSY: f64 = 0.8;
/// The time for which a busy member keeps the configured timing.
const BUSY_MS: u64 = 60_000;
const ADVICE_MS: u64 = 30_000;

/// The advised timing of elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTiming {
    /// The leader's heartbeat interval.
    pub heartbeat_interval: Duration,
    /// A follower's timeout, in percent of the longest recent silence.
    pub margin_percent: u64,
}

impl ElectionTiming {
    /// The timing for the longest round trip to a peer, given the `configured` heartbeat interval.
    pub fn for_round_trip(round_trip: Duration, configured: Duration) -> Self {
        let interval = (round_trip / BEATS_PER_ROUND_TRIP).clamp(configured / SPEEDUP, configured);
        Self { heartbeat_interval: interval, margin_percent: MARGIN_PERCENT }
    }
}

/// Election timing on one member.
#[derive(Debug)]
pub struct TimingFamily {
    cores: f64,
    state: String,
    busy_until_ms: u64,
    term: Option<u64>,
    /// Seconds and new terms, with the configured timing and with the advised one.
    record: [(u64, u64); 2],
}

impl TimingFamily {
    /// For a member that may use this many CPUs.
    pub fn new(cores: f64) -> Self {
        Self { cores, state: String::new(), busy_until_ms: 0, term: None, record: [(0, 0); 2] }
    }

    fn timing(&mut self, cx: &FamilyContext<'_>) -> Result<(ElectionTiming, f64), &'static str> {
        let own = cx.cluster.own().ok_or("nothing is measured yet")?;
        if own.sample.get(Series::CpuShare) >= CPU_BUSY * self.cores {
            self.busy_until_ms = cx.now_ms + BUSY_MS;
        }
        if cx.now_ms < self.busy_until_ms {
            return Err("the CPU is busy");
        }
        let connected = own.links.iter().filter(|link| link.is_connected);
        let longest = connected.map(|link| f64::from(link.round_trip)).fold(0.0, f64::max);
        let round_trip = Duration::try_from_secs_f64(longest).ok().filter(|it| !it.is_zero());
        let round_trip = round_trip.ok_or("no round trip to a peer is known")?;
        let configured = cx.spec(HEARTBEAT_INTERVAL).map_or(0.0, |spec| spec.default / 1e3);
        let configured = Duration::try_from_secs_f64(configured).unwrap_or_default();
        Ok((ElectionTiming::for_round_trip(round_trip, configured), longest * 1e3))
    }
}

impl Family for TimingFamily {
    fn name(&self) -> &'static str {
        "timing"
    }

    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Advise
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        let term = cx.cluster.term;
        let terms = term.saturating_sub(self.term.replace(term).unwrap_or(term));
        let [configured, advised] = &mut self.record;
        let is_tuned = cx.spec(TIMEOUT_MARGIN).map(|spec| spec.default) > cx.knob(TIMEOUT_MARGIN);
        let record = if is_tuned { advised } else { configured };
        *record = (record.0 + 1, record.1 + terms);
        match self.timing(cx) {
            Err(why) => {
                cx.withdraw(HEARTBEAT_INTERVAL);
                cx.withdraw(TIMEOUT_MARGIN);
                self.state = format!("the configured timing stays: {why}");
            }
            Ok((timing, round_trip_ms)) => {
                // In steps of 5 ms where that is small, so that jitter changes nothing.
                let exact_ms = timing.heartbeat_interval.as_secs_f64() * 1e3;
                let ms = if exact_ms >= 10.0 { (exact_ms / 5.0).round() * 5.0 } else { exact_ms };
                let margin = timing.margin_percent as f64;
                for (knob, value) in [(HEARTBEAT_INTERVAL, ms), (TIMEOUT_MARGIN, margin)] {
                    let evidence = format!("the longest round trip is {round_trip_ms:.1} ms");
                    cx.advise(Advice { knob, value, expires_ms: cx.now_ms + ADVICE_MS, evidence });
                }
                self.state = format!(
                    "advises a heartbeat every {ms:.0} ms, and a wait of {margin} % of the longest silence"
                );
            }
        }
    }

    fn report(&self, _: &ObservedCluster) -> FamilyReport {
        let row = |(name, (seconds, terms)): (&str, (u64, u64))| {
            (format!("with the {name} timing"), format!("{terms} elections in {seconds} s"))
        };
        let record = ["configured", "advised"].into_iter().zip(self.record).map(row).collect();
        FamilyReport { state: self.state.clone(), record, ..Default::default() }
    }
}
