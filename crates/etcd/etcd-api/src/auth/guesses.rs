//! Rate limit on failed logins per address and user: a token bucket that only failures drain.
//!
//! While a bucket is empty no password is verified, not even the right one: the response would
//! reveal that it is right.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;

use super::recent::{Digest, Recent};

/// The time that an empty bucket takes to fill.
const PERIOD: Duration = Duration::from_mins(1);

/// The time at which each bucket is full again.
#[derive(Debug, Default)]
pub(crate) struct Guesses(Mutex<Recent<Instant>>);

/// The bucket of one address and user.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guesser {
    bucket: Digest,
    /// The time to earn one more attempt.
    interval: Duration,
}

impl Guesser {
    /// `None` if `failures_max` is 0: failures are unlimited.
    pub(crate) fn new(address: Option<IpAddr>, user: &str, failures_max: u32) -> Option<Self> {
        let interval = PERIOD.checked_div(failures_max)?;
        let bucket = digest(&SHA256, format!("{address:?} {user}").as_bytes());
        Some(Self { bucket: bucket.as_ref().try_into().ok()?, interval })
    }
}

impl Guesses {
    /// Returns the result of `verify`, or `None` without calling it when the bucket is empty.
    /// Concurrent attempts may overdraw the bucket, which then takes longer to refill.
    pub(crate) fn judge(
        &self,
        Guesser { bucket, interval }: Guesser,
        now: Instant,
        verify: impl FnOnce() -> bool,
    ) -> Option<bool> {
        let after_failure =
            |full: Option<&mut Instant>| full.map_or(now, |at| now.max(*at)) + interval;
        if after_failure(self.0.lock().get(&bucket)) > now + PERIOD {
            return None;
        }
        let is_correct = verify();
        if !is_correct {
            let mut buckets = self.0.lock();
            let full = after_failure(buckets.get(&bucket));
            buckets.insert(bucket, full);
        }
        Some(is_correct)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_bucket_fills_with_time_and_belongs_to_one_address() {
        let guesses = Guesses::default();
        let begin = Instant::now();
        let tries = |host: u8, second| {
            let guesser = Guesser::new(Some([127, 0, 0, host].into()), "ann", 6).unwrap();
            let now = begin + Duration::from_secs(second);
            (0..99).map_while(|_| guesses.judge(guesser, now, || false)).count()
        };
        assert_eq!([0, 9, 10, 35, 900].map(|second| tries(1, second)), [6, 0, 1, 2, 6]);
        assert_eq!(tries(2, 900), 6);
    }
}
