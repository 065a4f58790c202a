//! Whether a connection is slow enough for compression to pay.
//!
//! A ping waits behind what was sent before it, so its round trip is long where the link is long or full. Where it is neither,
//! compressing takes more time than the saved bytes would.

use std::time::Duration;

/// So many slow round trips in a row make a link slow: one may be a busy processor's.
const SLOW_PONGS_MIN: u32 = 2;
/// It stays so for so many quick ones, since compression itself empties it.
const QUICK_PONGS_MAX: u32 = 60;

/// What the pongs of one connection have said.
#[derive(Debug, Default)]
pub(crate) struct SlowLink {
    slow_in_a_row: u32,
    pongs_left: u32,
}

impl SlowLink {
    /// Takes a round trip, of which `slow` or more is a slow one. Whether the link is slow now.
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
}
