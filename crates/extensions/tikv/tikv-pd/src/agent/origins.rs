//! Counts requests by region and client address, for as long as the counts are being polled.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_tikv_placement::LoadRates;
use quorate_tikv_region::RegionId;

use super::{Core, PdAgent};

/// The most pairs of a region and an address that are tracked.
const COUNTED_ORIGINS_MAX: usize = 65_536;
/// Counting ends so long after the last question.
const COUNTING_TIME: Duration = Duration::from_mins(1);

/// The requests since counting began.
#[derive(Clone, Default)]
pub(crate) struct OriginCounts {
    pub(crate) counts: BTreeMap<(RegionId, IpAddr), LoadRates>,
    /// The requests beyond the limit.
    pub(crate) uncounted: u64,
    until: Duration,
}

#[derive(Default)]
pub(super) struct Origins {
    is_counting: AtomicBool,
    counts: Mutex<OriginCounts>,
}

impl Origins {
    fn record(&self, origin: (RegionId, IpAddr), counts: LoadRates, now: Duration) {
        let mut all = self.counts.lock();
        if now >= all.until {
            self.is_counting.store(false, Relaxed);
            *all = OriginCounts::default();
        } else if all.counts.len() < COUNTED_ORIGINS_MAX || all.counts.contains_key(&origin) {
            *all.counts.entry(origin).or_default() += counts;
        } else {
            all.uncounted += 1;
        }
    }

    fn ask(&self, now: Duration) -> OriginCounts {
        let mut all = self.counts.lock();
        all.until = now + COUNTING_TIME;
        self.is_counting.store(true, Relaxed);
        all.clone()
    }
}

impl PdAgent {
    /// Counts a request that this store has served, if the origins of requests are being observed.
    pub fn record_origin(
        &self,
        region: RegionId,
        client: IpAddr,
        counts: impl FnOnce() -> LoadRates,
    ) {
        let origins = &self.core.origins;
        if origins.is_counting.load(Relaxed) {
            origins.record((region, client.to_canonical()), counts(), self.core.now());
        }
    }
}

impl Core {
    /// The counts so far. Asking starts the counting, or prolongs it.
    pub(crate) fn origin_counts(&self) -> OriginCounts {
        self.origins.ask(self.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_bounded_and_forgotten_when_nobody_asks() {
        let origins = Origins::default();
        let client = IpAddr::from([10, 0, 0, 1]);
        let read = LoadRates { reads: 1, ..LoadRates::default() };
        origins.ask(Duration::ZERO);
        for region in (0..COUNTED_ORIGINS_MAX as u64 + 2).chain([0]) {
            origins.record((RegionId(region), client), read, Duration::ZERO);
        }
        let all = origins.ask(Duration::ZERO);
        assert_eq!((all.counts[&(RegionId(0), client)].reads, all.uncounted), (2, 2));
        origins.record((RegionId(0), client), read, COUNTING_TIME);
        assert!(!origins.is_counting.load(Relaxed) && origins.ask(COUNTING_TIME).counts.is_empty());
    }
}
