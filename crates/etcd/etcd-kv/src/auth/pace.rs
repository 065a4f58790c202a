//! The rate of one user at one member.
//!
//! The limits are replicated. Their use is not: each member paces the calls that it takes, before
//! it proposes anything, so no reply of the state machine depends on it.
//!
//! Each limit is a token bucket, kept as the time at which it is full again. Time is an argument.
//!
//! A write of etcd's keys costs the bytes that apply has stored for it, and at least those of its
//! log entry. The former are known only afterwards, so a [`WriteCharge`] takes an estimate before
//! the proposal, and is settled when the command is applied.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use quorate_etcd_proto::inspect::{Rate, RateUsage};

const SECOND_NS: u64 = 1_000_000_000;
/// Writes may run this far ahead of their rate.
const WRITE_BURST_NS: u64 = SECOND_NS;
/// Other requests may run further ahead, so that a flood of writes never shuts out the reads and
/// deletions of the same user.
const REQUEST_BURST_NS: u64 = 2 * SECOND_NS;
/// The same for the commands of calls that were admitted, so that a call's first command, such as
/// the lease of a lock, leaves room for its second.
const COMMAND_BURST_NS: u64 = 2 * SECOND_NS;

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
    /// The cost of all writes so far, without estimates.
    written_bytes: AtomicU64,
}

/// The written bytes that one proposal has taken from its user's rate. They stay taken if it is
/// dropped, since the outcome of the proposal may be unknown.
#[derive(Debug)]
pub struct WriteCharge {
    pace: Arc<Pace>,
    /// The bytes of the log entry; 0 if those count [apart](Pace::admit_logged).
    entry_bytes: u32,
    /// The estimate of what it stores beyond them.
    extra_bytes: u32,
}

#[derive(Debug, Default)]
struct Buckets {
    requests_full_ns: u64,
    bytes_full_ns: u64,
    logged_full_ns: u64,
    requests: u64,
    refused: u64,
}

impl Pace {
    /// Begins with full buckets.
    pub fn new(rate: Rate) -> Self {
        Self { rate, buckets: Mutex::default(), written_bytes: AtomicU64::new(0) }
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
        buckets.requests += 1;
        if bytes > 0 {
            buckets.take(now_ns, bytes, bytes_per_second);
            self.written_bytes.fetch_add(bytes, Relaxed);
        }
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

    /// Charges a command whose log entry has `entry_bytes`; `None` if it must be refused. One that
    /// takes no space counts as [logged](Self::admit_logged), and pays for its tombstones later.
    pub fn charge(
        self: &Arc<Self>,
        now_ns: u64,
        entry_bytes: usize,
        takes_space: bool,
    ) -> Option<WriteCharge> {
        let bytes = u32::try_from(entry_bytes).unwrap_or(u32::MAX);
        let (is_admitted, entry_bytes) = if takes_space {
            (self.replace_written(now_ns, 0, bytes.into()), bytes)
        } else {
            (self.admit_logged(now_ns, bytes.into()), 0)
        };
        is_admitted.then(|| WriteCharge { pace: Arc::clone(self), entry_bytes, extra_bytes: 0 })
    }

    /// Gives `old` bytes back, and takes `new` ones if the bucket then has room.
    fn replace_written(&self, now_ns: u64, old: u64, new: u64) -> bool {
        let mut buckets = self.buckets();
        buckets.give_back(old, self.rate.bytes_per_second);
        if buckets.bytes_full_ns.saturating_sub(now_ns) >= COMMAND_BURST_NS {
            buckets.refused += 1;
            return false;
        }
        buckets.take(now_ns, new, self.rate.bytes_per_second);
        true
    }

    /// The limits, and what this member has admitted and refused under them.
    pub fn usage(&self) -> RateUsage {
        let Buckets { requests, refused, .. } = *self.buckets();
        let written_bytes = self.written_bytes.load(Relaxed);
        RateUsage { rate: Some(self.rate.clone()), requests, written_bytes, refused }
    }

    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteCharge {
    /// Adds the estimate of the bytes that the command stores beyond its entry. `None` if it must
    /// be refused, and then it costs nothing.
    pub fn with_estimate(self, now_ns: u64, extra_bytes: u64) -> Option<Self> {
        let old = self.bytes();
        let new = Self { extra_bytes: u32::try_from(extra_bytes).unwrap_or(u32::MAX), ..self };
        new.pace.replace_written(now_ns, old, new.bytes()).then_some(new)
    }

    /// Corrects the charge, once apply has stored `stored_bytes` for the command. Call it once.
    pub fn settle(&self, now_ns: impl FnOnce() -> u64, stored_bytes: usize) {
        let cost = (stored_bytes as u64).max(self.entry_bytes.into());
        self.pace.written_bytes.fetch_add(cost, Relaxed);
        if cost == self.bytes() {
            return;
        }
        let per_second = self.pace.rate.bytes_per_second;
        let now_ns = now_ns();
        let mut buckets = self.pace.buckets();
        buckets.give_back(self.bytes().saturating_sub(cost), per_second);
        buckets.take(now_ns, cost.saturating_sub(self.bytes()), per_second);
    }

    fn bytes(&self) -> u64 {
        u64::from(self.entry_bytes) + u64::from(self.extra_bytes)
    }
}

impl Buckets {
    fn take(&mut self, now_ns: u64, bytes: u64, per_second: u64) {
        self.bytes_full_ns = full_after(self.bytes_full_ns, now_ns, bytes, per_second);
    }

    fn give_back(&mut self, bytes: u64, per_second: u64) {
        let cost_ns = bytes.saturating_mul(SECOND_NS).checked_div(per_second).unwrap_or(0);
        self.bytes_full_ns = self.bytes_full_ns.saturating_sub(cost_ns);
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

    #[test]
    fn command_costs_what_it_stored_and_at_least_its_entry() {
        // The bytes of its entry, of the estimate, of what it stores, and of its cost.
        for [entry, extra, stored, cost] in
            [[300, 0, 0, 300], [100, 0, 400, 400], [100, 900, 300, 300], [200, 900, 0, 200_u16]]
        {
            let pace = Arc::new(pace(0, 100));
            let charge = pace.charge(0, entry.into(), true).unwrap();
            charge.with_estimate(0, extra.into()).unwrap().settle(|| 0, stored.into());
            assert_eq!(pace.usage().written_bytes, cost.into());
            let paid_at = u64::from(cost / 100);
            let admits = |second| pace.admit(second * SECOND_NS, Demand::Write(0));
            assert_eq!([paid_at - 1, paid_at].map(admits), [false, true], "{cost}");
        }
    }

    #[test]
    fn estimates_bound_the_commands_in_flight_and_a_refused_one_costs_nothing() {
        let pace = Arc::new(pace(0, 100));
        let waiting = [(); 9].map(|()| pace.charge(0, 10, true).unwrap());
        let proposed = waiting.into_iter().filter_map(|it| it.with_estimate(0, 220));
        assert_eq!(proposed.count(), 1);
        assert!(pace.charge(SECOND_NS * 3 / 10, 0, true).is_none());
        assert!(pace.charge(SECOND_NS * 3 / 10 + 1, 0, true).is_some());
    }

    #[test]
    fn deletion_passes_a_full_bucket_and_pays_for_its_tombstones() {
        let pace = Arc::new(pace(0, 100));
        assert_eq!(flood(&pace, 0, Demand::Write(300)), 1);
        pace.charge(0, 200, false).unwrap().settle(|| 0, 100);
        assert!(pace.charge(0, 1, false).is_none(), "its entry has used up the other bucket");
        assert_eq!([3, 4].map(|second| flood(&pace, second, Demand::Write(100))), [0, 1]);
    }
}
