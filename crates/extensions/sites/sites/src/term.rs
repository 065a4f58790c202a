//! The term of a grant, and its assumptions about clocks.
//!
//! No clock of a site is compared with one of the parent. Within each cluster, the members' clocks
//! must measure any interval to 1 % and [`CLOCK_SKEW_MS`]. A site then stops after at most
//! (0.98 T - 500 ms) / 0.99 of real time, and the parent ends the grant after at least
//! (T - 500 ms) / 1.01, which is later.

/// By how much the clocks of one cluster's members may differ, or one be set.
pub const CLOCK_SKEW_MS: u64 = 500;
/// The shortest term. 0 stands for a grant that never expires.
pub const TERM_MS_MIN: u64 = 3_000;
/// A site renews its grants at least this often, which also shows the parent how current it is.
pub const RENEWAL_MS: u64 = 1_000;

/// The time by which a site stops using a grant before its term ends.
pub const fn margin_ms(term_ms: u64) -> u64 {
    term_ms.div_ceil(50) + 2 * CLOCK_SKEW_MS
}

/// Whether a site that sent its last answered renewal at `renewed_ms` may use a grant. A clock that
/// went back, as after a restart without a battery, ends the use until the next renewal.
pub(crate) fn is_running(term_ms: u64, margin_ms: u64, renewed_ms: u64, now_ms: u64) -> bool {
    let until_ms = renewed_ms.saturating_add(term_ms.saturating_sub(margin_ms));
    term_ms == 0 || (renewed_ms.saturating_sub(CLOCK_SKEW_MS)..until_ms).contains(&now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowest_site_stops_before_fastest_parent_takes_over() {
        for term in [TERM_MS_MIN, 3_001, 60_000, 86_400_000, 1 << 40] {
            let site_stops = (term - margin_ms(term) + CLOCK_SKEW_MS) * 101;
            assert!(site_stops <= (term - CLOCK_SKEW_MS) * 99, "{term}");
        }
    }

    #[test]
    fn clock_that_went_back_ends_the_term() {
        assert!(is_running(10_000, 1_200, 5_000, 4_500));
        assert!(!is_running(10_000, 1_200, 5_000, 4_499));
        assert!(!is_running(10_000, 1_200, 5_000, 13_800));
        assert!(is_running(0, 1_000, 5_000, 0));
    }
}
