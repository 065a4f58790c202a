//! Whether a connection is alive, judged by its progress. Time is an argument, so a simulator runs
//! the same rules.
//!
//! A ping waits behind the data that was sent before it, so on a thin link its pong can take any
//! time. The sender's socket says little about that data: kernels and proxies accept megabytes
//! that they have not delivered. Only the accepting end knows that bytes arrive. It says so with a
//! *receipt* in each ping interval in which it has no pong to send.
//!
//! ```text
//! dialling end    ping | a frame that takes four intervals | ping
//! accepting end   pong     receipt   receipt   receipt       pong
//! ```

use std::time::Duration;

use quorate_probe::injected;
use quorate_raft::Mono;

/// After this many ping intervals, a ping counts as held up, and a sender as silent.
const LATE_INTERVALS: u64 = 3;

fn nanoseconds(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// The dialling end's view of a connection.
#[derive(Clone, Copy, Debug)]
pub struct LinkLiveness {
    idle_ns_max: u64,
    /// The latest sign of life.
    heard_at: Mono,
    /// Everything that was sent before this time has arrived, or was lost with an earlier
    /// connection.
    arrived_until: Mono,
    counts_only_pongs: bool,
}

impl LinkLiveness {
    /// A connection that begins `now`, and is dead after `idle_wait_max` without a sign of life.
    pub fn new(now: Mono, idle_wait_max: Duration) -> Self {
        let idle_ns_max = nanoseconds(idle_wait_max);
        Self { idle_ns_max, heard_at: now, arrived_until: now, counts_only_pongs: false }
    }

    /// Switches on the injected bug that ignores receipts. It has no effect in a shipped build.
    #[must_use]
    pub fn counting_only_pongs(self, counts_only_pongs: bool) -> Self {
        Self { counts_only_pongs, ..self }
    }

    /// Records the pong of the ping that was sent at `pinged_at`.
    pub fn note_pong(&mut self, now: Mono, pinged_at: Mono) {
        self.heard_at = now;
        // A pong from the future answers no ping.
        if pinged_at <= now {
            self.arrived_until = self.arrived_until.max(pinged_at);
        }
    }

    /// Records a receipt, or any other bytes from the accepting end.
    pub fn note_receipt(&mut self, now: Mono) {
        if !injected!(self.counts_only_pongs) {
            self.heard_at = now;
        }
    }

    /// Whether the connection must be closed.
    pub fn is_dead(&self, now: Mono) -> bool {
        now.since(self.heard_at) >= self.idle_ns_max
    }

    /// Whether data that was sent at `sent_at` may still be on its way: no later ping is answered.
    pub fn is_in_transit(&self, sent_at: Mono) -> bool {
        sent_at > self.arrived_until
    }
}

/// The accepting end's view of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ReceiptTimer {
    interval_ns: u64,
    /// When bytes last caused a receipt or a ping a pong.
    answered_at: Mono,
    pinged_at: Mono,
}

impl ReceiptTimer {
    /// A connection that begins `now`.
    pub fn new(now: Mono, ping_interval: Duration) -> Self {
        Self { interval_ns: nanoseconds(ping_interval), answered_at: now, pinged_at: now }
    }

    /// Records that bytes have arrived. Returns whether a receipt is due.
    pub fn note_bytes(&mut self, now: Mono) -> bool {
        let is_due = now.since(self.answered_at) >= self.interval_ns;
        if is_due {
            self.answered_at = now;
        }
        is_due
    }

    /// Records a ping, which gets a pong.
    pub fn note_ping(&mut self, now: Mono) {
        self.answered_at = now;
        self.pinged_at = now;
    }

    /// Whether bytes keep arriving while the pings wait behind them.
    pub fn is_receiving(&self, now: Mono) -> bool {
        let late_ns = self.interval_ns.saturating_mul(LATE_INTERVALS);
        now.since(self.pinged_at) >= late_ns && now.since(self.answered_at) < late_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_nanos(10);
    const IDLE: Duration = Duration::from_nanos(50);

    /// The time at which a connection dies if its bytes arrive until 1,000, and no ping does.
    fn death(mut link: LinkLiveness) -> Option<u64> {
        let mut timer = ReceiptTimer::new(Mono(0), INTERVAL);
        (0..2_000).find(|now| {
            if *now <= 1_000 && timer.note_bytes(Mono(*now)) {
                link.note_receipt(Mono(*now));
            }
            link.is_dead(Mono(*now))
        })
    }

    #[test]
    fn connection_lives_while_bytes_arrive() {
        let link = LinkLiveness::new(Mono(0), IDLE);
        assert_eq!(death(link), Some(1_050));
        assert_eq!(death(link.counting_only_pongs(true)), Some(50));
    }

    #[test]
    fn receipt_is_due_once_in_an_interval_without_a_pong() {
        let mut timer = ReceiptTimer::new(Mono(0), INTERVAL);
        assert_eq!([9, 10, 19].map(|now| timer.note_bytes(Mono(now))), [false, true, false]);
        timer.note_ping(Mono(19));
        assert_eq!([28, 29].map(|now| timer.note_bytes(Mono(now))), [false, true]);
    }

    #[test]
    fn data_is_in_transit_until_a_later_ping_is_answered() {
        let mut link = LinkLiveness::new(Mono(5), IDLE);
        assert!(!link.is_in_transit(Mono(4)), "it was lost with an earlier connection");
        link.note_pong(Mono(40), Mono(10));
        link.note_pong(Mono(40), Mono(u64::MAX));
        link.note_receipt(Mono(41));
        assert_eq!([10, 11].map(|sent_at| link.is_in_transit(Mono(sent_at))), [false, true]);
        link.note_pong(Mono(80), Mono(11));
        assert_eq!([129, 130].map(|now| link.is_dead(Mono(now))), [false, true]);
    }

    #[test]
    fn receiving_needs_recent_bytes_and_a_late_ping() {
        let mut timer = ReceiptTimer::new(Mono(0), INTERVAL);
        timer.note_bytes(Mono(20));
        let seen = [29, 30, 49, 50].map(|now| timer.is_receiving(Mono(now)));
        assert_eq!(seen, [false, true, true, false]);
        timer.note_ping(Mono(45));
        assert!(!timer.is_receiving(Mono(46)));
    }
}
