//! Rate-limits log lines that a peer or client can trigger, and counts the suppressed ones.

/// Lets one line pass in each interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    /// No line passes before this time.
    open_at_ns: u64,
    compaction_limit: u64,
}

impl Throttle {
    /// Whether a line may pass at `now_ns`; if so, how many were suppressed since the last one.
    pub fn pass(&mut self, now_ns: u64, interval_ns: u64) -> Option<u64> {
        if now_ns < self.open_at_ns {
            self.compaction_limit += 1;
            return None;
        }
        self.open_at_ns = now_ns.saturating_add(interval_ns);
        Some(std::mem::take(&mut self.compaction_limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_passes_per_interval_with_the_suppressed_count() {
        let mut throttle = Throttle::default();
        let passed: Vec<_> = (0..25).filter_map(|now| throttle.pass(now, 10)).collect();
        assert_eq!(passed, [0, 9, 9]);
    }
}
