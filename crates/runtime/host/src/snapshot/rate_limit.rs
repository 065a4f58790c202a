//! Limits the send rate of all snapshots of a process, which bounds their load on the network and
//! on the receivers' disks.
//!
//! A chunk is charged after it is read, as a delay before its transfer reads the next one.
//! Transfers resume in the order in which they were charged, so none starves.

use std::time::Duration;

use quorate_raft::Mono;

use crate::env::nanoseconds;

/// The default of
/// [`HostConfig::snapshot_bytes_per_second`](crate::HostConfig::snapshot_bytes_per_second).
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 128 << 20;
/// How far transfers may run ahead of the rate. It exceeds the interval of
/// [`tick`](crate::Host::tick), which resumes delayed transfers.
const BURST: Duration = Duration::from_millis(250);
/// The longest delay at any rate, so that the receiver does not abandon the transfer.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A token bucket, kept as the moment at which it is full again.
#[derive(Debug, Default)]
pub(crate) struct SendRate {
    paid_at: Mono,
}

impl SendRate {
    /// Charges `bytes` that a transfer has read, and returns when it may read again. A rate of zero
    /// is unlimited.
    pub(crate) fn charge(&mut self, now: Mono, bytes: usize, bytes_per_second: u64) -> Mono {
        let cost_ns = (bytes as u64).saturating_mul(1_000_000_000).checked_div(bytes_per_second);
        let paid_at = self.paid_at.max(now).after(cost_ns.unwrap_or(0));
        self.paid_at = paid_at.min(now.after(nanoseconds(WAIT_MAX)));
        Mono(self.paid_at.0.saturating_sub(nanoseconds(BURST)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many chunks of 1,000 bytes each of three transfers reads in a minute of ticks.
    fn chunks(bytes_per_second: u64) -> [u64; 3] {
        let mut rate = SendRate::default();
        let mut transfers = [(Mono(0), 0); 3];
        for now in (0..300).map(|tick| Mono(tick * 200_000_000)) {
            for (due, count) in &mut transfers {
                while *due <= now {
                    (*due, *count) = (rate.charge(now, 1_000, bytes_per_second), *count + 1);
                }
            }
        }
        transfers.map(|(_, count)| count)
    }

    #[test]
    fn transfers_share_the_rate_and_none_starves() {
        let counts = chunks(100_000);
        assert!((5_990..6_020).contains(&counts.iter().sum::<u64>()), "{counts:?}");
        assert!(counts.iter().all(|count| *count >= 300), "{counts:?}");
        assert_eq!(chunks(1), [7; 3]);
    }

    #[test]
    fn a_rate_of_zero_is_no_limit() {
        assert!(SendRate::default().charge(Mono(5), 1 << 30, 0) <= Mono(5));
    }
}
