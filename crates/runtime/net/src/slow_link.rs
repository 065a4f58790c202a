//! Whether a connection is slow enough for compression to pay.
//!
//! A ping queues behind earlier data, so its round trip is long on a distant or saturated link. On
//! other links, compression takes more time than sending the saved bytes would.

use std::time::Duration;

/// The number of consecutive slow round trips that mark a link as slow. A single one may be due to
/// a busy CPU.
const SLOW_PONGS_MIN: u32 = 2;
/// A link stays slow for this many fast round trips, since compression itself relieves it.
const QUICK_PONGS_MAX: u32 = 60;

/// The number of a pong that answers no ping, and follows each true one from a build without
/// dictionaries. It lies in the future, so every release takes it for a round trip of zero, never
/// finds the link slow, and compresses nothing.
pub(crate) const NO_COMPRESSION_PONG: u64 = u64::MAX;

/// One connection's recent history of slow round trips.
#[derive(Debug, Default)]
pub(crate) struct SlowLink {
    slow_in_a_row: u32,
    pongs_left: u32,
}

impl SlowLink {
    /// Records a round trip, which is slow if it is at least `slow`. Returns whether the link is
    /// slow now.
    pub(crate) fn note(&mut self, round_trip: Duration, slow: Duration) -> bool {
        self.slow_in_a_row =
            if round_trip < slow { 0 } else { self.slow_in_a_row.saturating_add(1) };
        self.pongs_left = match self.slow_in_a_row {
            SLOW_PONGS_MIN.. => QUICK_PONGS_MAX,
            _ => self.pongs_left.saturating_sub(1),
        };
        self.pongs_left > 0 || slow.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_slow_pongs_in_a_row_count_for_sixty() {
        let mut link = SlowLink::default();
        let mut note = |ms| link.note(Duration::from_millis(ms), Duration::from_millis(10));
        assert_eq!([50, 9, 10, 10].map(&mut note), [false, false, false, true]);
        assert_eq!((1..99).find(|_| !note(1)), Some(60));
    }

    #[test]
    fn link_to_a_build_without_dictionaries_is_never_slow() {
        let mut link = SlowLink::default();
        let now_ns = 5_000_000_000_u64;
        for sent_ns in [0, NO_COMPRESSION_PONG].repeat(10) {
            let round_trip = Duration::from_nanos(now_ns.saturating_sub(sent_ns));
            assert!(!link.note(round_trip, Duration::from_millis(10)));
        }
    }
}
