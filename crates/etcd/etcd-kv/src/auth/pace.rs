//! The rate of one user at one member.
//!
//! The limits are replicated. Their use is not: each member paces the calls that it takes, before
//! it proposes anything, so no reply of the state machine depends on it.
//!
//! Each limit is a token bucket, kept as the time at which it is full again. Time is an argument.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_etcd_proto::inspect::{Rate, RateUsage};

const SECOND_NS: u64 = 1_000_000_000;
/// Writes may run this far ahead of their rate.
const WRITE_BURST_NS: u64 = SECOND_NS;
/// Other requests may run further ahead, so that a flood of writes never shuts out the reads and
/// deletions of the same user.
const REQUEST_BURST_NS: u64 = 2 * SECOND_NS;

/// What a call asks of its user's rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// A request that takes no space.
    Request,
    /// A request that writes this many bytes.
    Write(u64),
}

/// A user's limits, with their use at this member.
#[derive(Debug)]
pub struct Pace {
    rate: Rate,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    requests_full_ns: u64,
    bytes_full_ns: u64,
    logged_full_ns: u64,
    requests: u64,
    written_bytes: u64,
    refused: u64,
}

impl Pace {
    /// Begins with full buckets.
    pub fn new(rate: Rate) -> Self {
        Self { rate, buckets: Mutex::default() }
    }

    /// The limits.
    pub fn rate(&self) -> &Rate {
        &self.rate
    }

    /// Whether the call may be made at `now_ns`, on any monotonic clock. A refused call uses up
    /// nothing. A write that is larger than a whole bucket passes, and delays the next ones.
    pub fn admit(&self, now_ns: u64, demand: Demand) -> bool {
        let mut buckets = self.buckets();
        let requests_ahead_ns = buckets.requests_full_ns.saturating_sub(now_ns);
        let bytes_ahead_ns = buckets.bytes_full_ns.saturating_sub(now_ns);
        let (has_room, bytes) = match demand {
            Demand::Request => (requests_ahead_ns < REQUEST_BURST_NS, 0),
            Demand::Write(bytes) => (requests_ahead_ns.max(bytes_ahead_ns) < WRITE_BURST_NS, bytes),
        };
        if !has_room {
            buckets.refused += 1;
            return false;
        }
        let Rate { requests_per_second, bytes_per_second, .. } = self.rate;
        buckets.requests_full_ns =
            full_after(buckets.requests_full_ns, now_ns, 1, requests_per_second);
        buckets.bytes_full_ns = full_after(buckets.bytes_full_ns, now_ns, bytes, bytes_per_second);
        buckets.requests += 1;
        buckets.written_bytes += bytes;
        true
    }

    /// Whether a command of `bytes` that takes no space, such as a deletion, may enter the log.
    /// These bytes have a bucket of their own, so a flood of writes never shuts them out.
    pub fn admit_logged(&self, now_ns: u64, bytes: u64) -> bool {
        let mut buckets = self.buckets();
        if buckets.logged_full_ns.saturating_sub(now_ns) >= REQUEST_BURST_NS {
            buckets.refused += 1;
            return false;
        }
        let per_second = self.rate.bytes_per_second;
        buckets.logged_full_ns = full_after(buckets.logged_full_ns, now_ns, bytes, per_second);
        true
    }

    /// The limits, and what this member has admitted and refused under them.
    pub fn usage(&self) -> RateUsage {
        let Buckets { requests, written_bytes, refused, .. } = *self.buckets();
        RateUsage { rate: Some(self.rate.clone()), requests, written_bytes, refused }
    }

    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// When a bucket that is full at `full_ns` is full again, after `amount` is taken at `now_ns`.
fn full_after(full_ns: u64, now_ns: u64, amount: u64, per_second: u64) -> u64 {
    let cost_ns = amount.saturating_mul(SECOND_NS).checked_div(per_second);
    cost_ns.map_or(0, |cost_ns| full_ns.max(now_ns).saturating_add(cost_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace(requests_per_second: u64, bytes_per_second: u64) -> Pace {
        Pace::new(Rate { user: "ann".into(), requests_per_second, bytes_per_second })
    }

    fn flood(pace: &Pace, second: u64, demand: Demand) -> usize {
        (0..1_000).filter(|_| pace.admit(second * SECOND_NS, demand)).count()
    }

    #[test]
    fn flood_of_writes_gets_its_rate_and_leaves_room_for_reads() {
        let pace = pace(10, 0);
        assert_eq!([5, 6, 60].map(|second| flood(&pace, second, Demand::Write(9))), [10; 3]);
        assert_eq!(flood(&pace, 60, Demand::Request), 10);
        assert_eq!(flood(&pace, 61, Demand::Write(9)), 0, "reads count against the same rate");
        assert_eq!(flood(&pace, 61, Demand::Request), 10);
        let RateUsage { requests, written_bytes, refused, .. } = pace.usage();
        assert_eq!([requests, written_bytes, refused], [50, 270, 5_950]);
    }

    #[test]
    fn deletions_and_writes_each_get_the_rate_of_bytes() {
        let pace = pace(0, 100);
        let delete = |second| (0..99).filter(|_| pace.admit_logged(second * SECOND_NS, 25)).count();
        assert_eq!(flood(&pace, 0, Demand::Write(25)), 4);
        assert_eq!([0, 1].map(delete), [8, 4]);
        assert_eq!(pace.usage().refused, 996 + 91 + 95);
        assert_eq!(flood(&pace, 1, Demand::Write(25)), 4);
    }

    #[test]
    fn large_write_passes_and_delays_only_later_writes() {
        let pace = pace(0, 100);
        assert_eq!(flood(&pace, 0, Demand::Write(25)), 4);
        assert_eq!(flood(&pace, 1, Demand::Write(500)), 1);
        assert_eq!(flood(&pace, 1, Demand::Request), 1_000);
        assert_eq!([5, 6].map(|second| flood(&pace, second, Demand::Write(50))), [0, 2]);
    }
}
