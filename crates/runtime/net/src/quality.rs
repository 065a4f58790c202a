//! Link quality and failure suspicion per peer. These are only reported, and never drive a
//! decision.

use std::time::Duration;

/// The minimum TCP retransmission timeout (RFC 6298, with the floor of common systems), in
/// nanoseconds.
const RETRANSMISSION_NS: u64 = 200_000_000;
/// The span of the moving averages, in pings.
const WEIGHT: u64 = 32;
/// Above this share of late pings (ppm), the smoothed round trip is reset.
const MOSTLY_PPM: u64 = 500_000;
/// The assumed interval between pings until one is measured.
const USUAL_GAP_SECONDS: f64 = 1.0;
/// The minimum standard deviation, which allows for late threads and timers, in seconds.
const DEVIATION_MIN_SECONDS: f64 = 0.1;
/// The cap on phi; higher values add no information.
const PHI_MAX: f64 = 99.0;

/// Round-trip statistics of this member's pings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrips {
    /// The latest, in nanoseconds. Zero before the first.
    latest_ns: u64,
    smoothed_ns: u64,
    deviation_ns: u64,
    late_ppm: u64,
}

impl RoundTrips {
    /// Records a round trip.
    pub(crate) fn note(&mut self, took_ns: u64) {
        let took_ns = took_ns.max(1);
        if self.latest_ns == 0 {
            (self.smoothed_ns, self.deviation_ns) = (took_ns, took_ns / 2);
        }
        // A packet was retransmitted, or waited behind one that was.
        let is_late = took_ns >= self.smoothed_ns.saturating_add(RETRANSMISSION_NS);
        self.late_ppm = (self.late_ppm * (WEIGHT - 1) + u64::from(is_late) * 1_000_000) / WEIGHT;
        self.latest_ns = took_ns;
        if is_late && self.late_ppm > MOSTLY_PPM {
            // The path's latency has increased.
            self.smoothed_ns = took_ns;
        } else if !is_late {
            self.deviation_ns = (3 * self.deviation_ns + took_ns.abs_diff(self.smoothed_ns)) / 4;
            self.smoothed_ns = (7 * self.smoothed_ns + took_ns) / 8;
        }
    }

    /// The latest round trip; `None` before the first.
    pub(crate) fn latest(&self) -> Option<Duration> {
        (self.latest_ns > 0).then(|| Duration::from_nanos(self.latest_ns))
    }

    /// The mean deviation of the round trip (RFC 6298).
    pub(crate) fn jitter(&self) -> Duration {
        Duration::from_nanos(self.deviation_ns)
    }

    /// The share of pongs that are late by a retransmission timeout, in ppm.
    pub(crate) fn late_ppm(&self) -> u64 {
        self.late_ppm
    }
}

/// The arrival times of the peer's pings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrivals {
    /// The latest arrival, in nanoseconds; `None` before the first.
    latest_ns: Option<u64>,
    /// The mean and variance of the gap between pings, in seconds. Known after two pings.
    gaps: Option<(f64, f64)>,
    /// The latest arrival was the start of a connection, which the first ping follows at once.
    is_resumed: bool,
}

impl Arrivals {
    /// Records a reconnection. The outage does not count as a gap between pings.
    pub(crate) fn resume(&mut self, now_ns: u64) {
        (self.latest_ns, self.is_resumed) = (Some(now_ns), true);
    }

    /// Records a ping.
    pub(crate) fn note(&mut self, now_ns: u64) {
        let is_first = std::mem::take(&mut self.is_resumed);
        if let Some(latest_ns) = self.latest_ns.replace(now_ns).filter(|_| !is_first) {
            let gap = Duration::from_nanos(now_ns.saturating_sub(latest_ns)).as_secs_f64();
            // Delayed pings arrive in a burst, so the first gap is a poor initial mean.
            let (mean, variance) = self.gaps.unwrap_or((USUAL_GAP_SECONDS, 0.0));
            let weight = 1.0 / f64::from(u32::try_from(WEIGHT).unwrap_or(1));
            let off = gap - mean;
            let mean = mean + weight * off;
            self.gaps = Some((mean, (1.0 - weight) * (variance + weight * off * off)));
        }
    }

    /// The suspicion level phi: minus the decimal logarithm of the probability that a ping arrives
    /// even later (Hayashibara and others, "The phi accrual failure detector", SRDS 2004). A
    /// suspicion at 1 is wrong once in ten times, at 8 once in a hundred million. Gaps are assumed
    /// to be normally distributed; the tail uses the logistic approximation of Bowling and others
    /// (2009).
    pub(crate) fn phi(&self, now_ns: u64) -> f64 {
        let Some(latest_ns) = self.latest_ns else { return 0.0 };
        let silence = Duration::from_nanos(now_ns.saturating_sub(latest_ns)).as_secs_f64();
        let (mean, variance) = self.gaps.unwrap_or((USUAL_GAP_SECONDS, 0.0));
        let off = (silence - mean) / variance.sqrt().max(DEVIATION_MIN_SECONDS);
        let power = off * (1.5976 + 0.070_566 * off * off);
        // ln(1 / (1 + e^power)), even where e^power would overflow.
        let tail_ln = if power > 30.0 { -power } else { -power.exp().ln_1p() };
        (-tail_ln / std::f64::consts::LN_10).clamp(0.0, PHI_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn lost_packets_are_seen_and_do_not_blur_the_round_trip() {
        let mut trips = RoundTrips::default();
        assert_eq!(trips.latest(), None);
        for nth in 0..100 {
            trips.note(if nth % 10 == 9 { 310 * MS } else { 100 * MS });
        }
        assert_eq!(trips.latest(), Some(Duration::from_millis(310)));
        assert!(trips.jitter() < Duration::from_millis(1), "{:?}", trips.jitter());
        assert!((50_000..200_000).contains(&trips.late_ppm()), "{}", trips.late_ppm());
        (0..200).for_each(|_| trips.note(400 * MS));
        assert!(trips.late_ppm() < 10_000, "the way has become longer: {}", trips.late_ppm());
    }

    #[test]
    fn a_peer_that_has_just_connected_is_not_suspicious() {
        for second_ping_ms in [1_001, 2] {
            let mut arrivals = Arrivals::default();
            arrivals.resume(0);
            for ping_ms in [1, second_ping_ms, second_ping_ms + 1_000] {
                arrivals.note(ping_ms * MS);
                assert!(arrivals.phi((ping_ms + 1_000) * MS) < 0.5, "{ping_ms}: {arrivals:?}");
            }
        }
    }

    #[test]
    fn a_silent_peer_is_the_more_suspicious_the_longer_it_is_silent_and_a_healthy_one_never() {
        let mut arrivals = Arrivals::default();
        assert!(arrivals.phi(5) < 0.1);
        let mut now = 0;
        for nth in 0..100 {
            now += 1_000 * MS + nth % 3 * 10 * MS;
            assert!(nth < 2 || arrivals.phi(now) < 1.0, "{}", arrivals.phi(now));
            arrivals.note(now);
        }
        let after = |ms: u64| arrivals.phi(now + ms * MS);
        assert!(after(10) < 0.001, "right after a ping: {}", after(10));
        assert!(after(1_000) < 1.0 && after(1_300) > 2.0 && after(1_700) > 8.0);
        assert!(after(60_000) >= PHI_MAX);
    }
}
