//! Flow control: limits on the data in flight to each peer, and on uncommitted entries.
//!
//! Thesis 10.2.2 describes batching and pipelining; this module decides how much of each. Without
//! limits, a slow peer or a lost quorum would make the leader's queues grow without bound.
//!
//! Sending more than the bandwidth-delay product adds no throughput: the excess sits in queues,
//! where it takes memory and delays later messages. So each peer has a [`Window`], estimated from
//! its acknowledgements: the highest delivery rate, times the unloaded round-trip time, doubled so
//! that the window grows if the peer can do more. The round trip includes the network and the
//! peer's disk, where an append may arrive in the middle of a sync. If the window is always full,
//! the queue is drained periodically for one append, to measure the unloaded round trip. Unsent
//! entries are batched; the longer they wait, the larger the batch.
//!
//! Based on Cardwell and others, "BBR: Congestion-Based Congestion Control", ACM Queue 14.5, 2016.
//! A scheme like TCP Reno would wait for losses, which a sender above TCP never sees. Left out: one
//! window shared by all groups that send to the same peer.

use std::collections::VecDeque;

use crate::{Core, Index, Mono, Reject};

/// The minimum window, in bytes. With less, a disk that takes milliseconds per sync would run out
/// of work.
const WINDOW_BYTES_MIN: u64 = 256 << 10;
/// The window never limits an append to less than this, in bytes.
const APPEND_BYTES_MIN: u64 = 64 << 10;
/// The minimum acknowledged size that gives a usable rate sample, in bytes.
const SAMPLE_BYTES_MIN: u64 = 32 << 10;
/// The length of an epoch, in nanoseconds. A rate sample is kept for one to two epochs.
const EPOCH_NS: u64 = 10_000_000_000;
const SECOND_NS: u64 = 1_000_000_000;

/// An unacknowledged append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    /// The last entry in it.
    pub(crate) last: Index,
    /// Its payload size.
    pub(crate) bytes: u64,
    pub(crate) sent_at: Mono,
    /// The total bytes that the peer had acknowledged when it was sent.
    pub(crate) acked_bytes: u64,
    /// No other append was in flight when it was sent.
    pub(crate) is_alone: bool,
}

/// The unacknowledged appends to one peer, bounded by count and by bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inflights {
    pub(crate) appends: VecDeque<InFlight>,
    pub(crate) bytes: u64,
    pub(crate) window: Window,
}

/// The adaptive limit on the bytes in flight to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Window {
    /// The total bytes that the peer has acknowledged.
    pub(crate) acked_bytes: u64,
    /// The highest delivery rates of the previous and the current epoch, in bytes per second.
    pub(crate) rates: [u64; 2],
    /// The unloaded round-trip time, in nanoseconds. Zero if unknown.
    pub(crate) rtt_ns: u64,
    pub(crate) epoch_end: Mono,
    /// The window blocked an append in this epoch.
    pub(crate) was_full: bool,
    /// The queue is being drained, until an append sent into an empty queue is acknowledged.
    pub(crate) drains: bool,
}

impl Window {
    /// The unloaded round-trip time, in nanoseconds, if known.
    pub(crate) fn rtt_ns(&self) -> Option<u64> {
        (self.rtt_ns > 0).then_some(self.rtt_ns)
    }

    /// The limit on bytes in flight, capped at `bytes_max`.
    pub(crate) fn limit_bytes(&self, bytes_max: u64) -> u64 {
        if self.drains {
            // One byte admits an append only when no other payload is in flight.
            return 1;
        }
        let [last, this] = self.rates;
        let pipe = u128::from(last.max(this)) * u128::from(self.rtt_ns) / u128::from(SECOND_NS);
        let limit = u64::try_from(2 * pipe).unwrap_or(u64::MAX);
        limit.max(WINDOW_BYTES_MIN).min(bytes_max)
    }

    /// The size limit of one append, in bytes. Several must fit in the window, or the link would
    /// idle between them.
    pub(crate) fn append_bytes(&self, bytes_max: u64, inflight_bytes_max: u64) -> u64 {
        (self.limit_bytes(inflight_bytes_max) / 8).max(APPEND_BYTES_MIN).min(bytes_max)
    }

    /// Records that the window blocked an append.
    pub(crate) fn note_full(&mut self) {
        self.was_full |= !self.drains;
    }

    /// Records the acknowledgement of `append` and all earlier ones.
    fn on_ack(&mut self, append: InFlight, now: Mono) {
        let took_ns = now.since(append.sent_at);
        if took_ns == 0 {
            return;
        }
        // Any other append also waited in the queue. Its time would enlarge the window, and so the
        // queue, without end.
        if append.is_alone {
            let before_ns = self.rtt_ns().unwrap_or(took_ns);
            self.rtt_ns = before_ns / 2 + took_ns / 2 + 1;
            self.drains = false;
        }
        let bytes = self.acked_bytes.saturating_sub(append.acked_bytes);
        // The delivery rate is all that was acknowledged while this append was in flight.
        if bytes >= SAMPLE_BYTES_MIN {
            let rate = u128::from(bytes) * u128::from(SECOND_NS) / u128::from(took_ns);
            let [_, best] = &mut self.rates;
            *best = u64::try_from(rate).unwrap_or(u64::MAX).max(*best);
        }
        if now >= self.epoch_end {
            self.end_epoch(now);
        }
    }

    /// Expires the previous epoch's rate, unless the window was never full: then the link may still
    /// be as fast as it was.
    fn end_epoch(&mut self, now: Mono) {
        self.epoch_end = now.after(EPOCH_NS);
        let [last, this] = self.rates;
        self.rates = [if self.was_full { this } else { last.max(this) }, 0];
        self.drains = std::mem::take(&mut self.was_full);
    }
}

impl Inflights {
    /// Records an append that ends at `last` and has `bytes` of content.
    pub(crate) fn add(&mut self, last: Index, bytes: u64, now: Mono) {
        let acked_bytes = self.window.acked_bytes;
        let is_alone = self.appends.is_empty();
        self.appends.push_back(InFlight { last, bytes, sent_at: now, acked_bytes, is_alone });
        self.bytes += bytes;
    }

    /// Frees the appends acknowledged up to `index`.
    pub(crate) fn free_to(&mut self, index: Index, now: Mono) {
        let mut newest = None;
        while let Some(append) = self.appends.front().filter(|append| append.last <= index).copied()
        {
            self.appends.pop_front();
            self.bytes -= append.bytes;
            self.window.acked_bytes += append.bytes;
            newest = Some(append);
        }
        if let Some(append) = newest {
            self.window.on_ack(append, now);
        }
    }

    /// Forgets all appends in flight.
    pub(crate) fn clear(&mut self) {
        self.appends.clear();
        self.bytes = 0;
    }

    /// Whether another append has to wait.
    pub(crate) fn is_full(&self, appends_max: usize, bytes_max: u64) -> bool {
        self.appends.len() >= appends_max || self.bytes >= self.window.limit_bytes(bytes_max)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.appends.len()
    }

    /// Whether the byte total is correct and the indices ascend.
    pub(crate) fn is_consistent(&self, appends_max: usize) -> bool {
        let sum: u64 = self.appends.iter().map(|append| append.bytes).sum();
        let rises = self
            .appends
            .iter()
            .zip(self.appends.iter().skip(1))
            .all(|(one, next)| one.last < next.last);
        sum == self.bytes && rises && self.appends.len() <= appends_max
    }
}

impl Core {
    /// Checks whether a leader may append `sizes`, and returns their sum. One proposal is always
    /// accepted when nothing is uncommitted, however large, since waiting could not help it.
    pub(crate) fn check_window(
        &self,
        sizes: &[u32],
        uncommitted_bytes: u64,
    ) -> Result<u64, Reject> {
        let bytes: u64 = sizes.iter().map(|size| u64::from(*size)).sum();
        let uncommitted = self.log.last().index.0 - self.commit.0;
        let bytes_fit = uncommitted_bytes == 0
            || uncommitted_bytes + bytes <= self.config.uncommitted_bytes_max;
        let entries_fit = uncommitted == 0
            || uncommitted + sizes.len() as u64 <= self.config.uncommitted_entries_max;
        if bytes_fit && entries_fit { Ok(bytes) } else { Err(Reject::WindowFull) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn window_is_full_by_count_or_by_bytes() {
        let now = Mono(0);
        let mut inflights = Inflights::default();
        inflights.add(Index(1), 10, now);
        assert!(!inflights.is_full(2, 100));
        inflights.add(Index(2), 10, now);
        assert!(inflights.is_full(2, 100));
        assert!(inflights.is_full(9, 20));
        inflights.free_to(Index(1), now);
        assert!(!inflights.is_full(2, 20));
        assert!(inflights.is_consistent(2));
    }

    #[test]
    fn one_ack_frees_all_that_it_covers() {
        let now = Mono(0);
        let mut inflights = Inflights::default();
        for index in 1..=5 {
            inflights.add(Index(index), 1, now);
        }
        inflights.free_to(Index(4), now);
        assert_eq!(inflights.len(), 1);
        inflights.free_to(Index(9), now);
        assert!(inflights.is_empty());
        assert!(inflights.is_consistent(8));
    }

    /// A link with a rate and a delay, and a peer that syncs everything received in one batch.
    struct Link {
        bytes_per_ms: u64,
        delay_ns: u64,
        sync_ns: u64,
        free_at: u64,
        arriving: VecDeque<(u64, Index)>,
        /// The end time of the running sync, and the last index it covers.
        syncing: Option<(u64, Index)>,
        sent: u64,
        in_flight_max: u64,
    }

    impl Link {
        fn new(bytes_per_ms: u64, delay_ns: u64, sync_ns: u64) -> Self {
            let arriving = VecDeque::new();
            let syncing = None;
            let free_at = 0;
            let sent = 0;
            let in_flight_max = 0;
            Self {
                bytes_per_ms,
                delay_ns,
                sync_ns,
                free_at,
                arriving,
                syncing,
                sent,
                in_flight_max,
            }
        }

        /// The index that the peer has acknowledged by `now`.
        fn answered(&mut self, now: u64) -> Option<Index> {
            let done = self.syncing.take_if(|(ends, _)| *ends <= now);
            if self.syncing.is_none() {
                let mut newest = None;
                while let Some((_, index)) = self.arriving.pop_front_if(|(at, _)| *at <= now) {
                    newest = Some(index);
                }
                self.syncing = newest.map(|index| (now + self.sync_ns, index));
            }
            done.map(|(_, index)| index)
        }

        /// Sends as much as the window allows, from `from` to `until`, in steps of a tenth of a
        /// millisecond. Returns the bytes acknowledged.
        fn run(&mut self, inflights: &mut Inflights, from: u64, until: u64) -> u64 {
            let before = inflights.window.acked_bytes;
            for now in (from..until).step_by(100_000) {
                let at = Mono(now);
                if let Some(index) = self.answered(now) {
                    inflights.free_to(index, at);
                }
                while !inflights.is_full(256, 16 << 20) {
                    let bytes = inflights.window.append_bytes(1 << 20, 16 << 20);
                    self.sent += 1;
                    inflights.add(Index(self.sent), bytes, at);
                    self.free_at = self.free_at.max(now) + bytes * MS / self.bytes_per_ms;
                    self.arriving.push_back((self.free_at + self.delay_ns, Index(self.sent)));
                }
                inflights.window.note_full();
                self.in_flight_max = self.in_flight_max.max(inflights.bytes);
            }
            inflights.window.acked_bytes - before
        }
    }

    /// 50 Mb/s and 100 ms: the bandwidth-delay product is 625,000 bytes.
    #[test]
    fn a_long_link_is_full_and_its_queue_is_short() {
        let mut link = Link::new(6_250, 100 * MS, MS);
        let mut inflights = Inflights::default();
        link.run(&mut inflights, 0, 2_000 * MS);
        let answered = link.run(&mut inflights, 2_000 * MS, 62_000 * MS);
        assert!(answered > 60_000 * 6_250 * 95 / 100, "{answered} bytes");
        assert!(link.in_flight_max < 2_000_000, "{} bytes in flight", link.in_flight_max);
    }

    /// An append that arrives during a sync waits for two syncs.
    #[test]
    fn a_disk_that_syncs_slowly_gets_enough_for_each_sync() {
        for sync_ms in [1, 3, 10, 30] {
            let bytes_per_ms = 100_000;
            let mut link = Link::new(bytes_per_ms, MS / 5, sync_ms * MS);
            let mut inflights = Inflights::default();
            link.run(&mut inflights, 0, 5_000 * MS);
            let answered = link.run(&mut inflights, 5_000 * MS, 35_000 * MS);
            assert!(answered > 30_000 * bytes_per_ms * 75 / 100, "{sync_ms} ms: {answered} bytes");
        }
    }

    #[test]
    fn the_window_follows_a_link_that_changes() {
        let mut link = Link::new(6_250, 100 * MS, MS);
        let mut inflights = Inflights::default();
        link.run(&mut inflights, 0, 20_000 * MS);
        link.bytes_per_ms = 62_500;
        link.run(&mut inflights, 20_000 * MS, 22_000 * MS);
        let answered = link.run(&mut inflights, 22_000 * MS, 32_000 * MS);
        assert!(answered > 10_000 * 62_500 * 90 / 100, "{answered} bytes, ten times as fast");
        link.bytes_per_ms = 6_250;
        link.run(&mut inflights, 32_000 * MS, 72_000 * MS);
        link.in_flight_max = 0;
        let answered = link.run(&mut inflights, 72_000 * MS, 82_000 * MS);
        assert!(answered > 10_000 * 6_250 * 95 / 100, "{answered} bytes, slow again");
        assert!(link.in_flight_max < 2_000_000, "{} bytes in flight", link.in_flight_max);
    }
}
