//! Limits the log lines about refusals, which any client can cause at will.
//!
//! A client is an IP address and a user, so that new connections gain it nothing, and its flood
//! hides no other client's refusal.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

/// The time for which the limits hold.
const PERIOD: Duration = Duration::from_secs(10);
/// The most lines about one client in a period.
const CLIENT_REFUSAL_LINES_MAX: u32 = 5;
/// The most lines about all clients in a period.
const REFUSAL_LINES_MAX: u32 = 100;

/// The lines of the current period.
#[derive(Debug, Default)]
pub(crate) struct RefusalLogLimit {
    begun: Option<Instant>,
    /// Invariant: it has no more entries than lines were written.
    by_client: BTreeMap<(Option<IpAddr>, Box<str>), u32>,
    written: u32,
    left_out: u64,
}

impl RefusalLogLimit {
    /// Counts a refusal. If its line is to be written, returns how many were left out before it.
    pub(crate) fn admit(
        &mut self,
        address: Option<IpAddr>,
        user: &str,
        now: Instant,
    ) -> Option<u64> {
        if self.begun.is_none_or(|begun| now >= begun + PERIOD) {
            *self = Self { begun: Some(now), left_out: self.left_out, ..Self::default() };
        }
        if self.written < REFUSAL_LINES_MAX {
            let of_client = self.by_client.entry((address, user.into())).or_default();
            if *of_client < CLIENT_REFUSAL_LINES_MAX {
                *of_client += 1;
                self.written += 1;
                return Some(std::mem::take(&mut self.left_out));
            }
        }
        self.left_out += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_refusals_is_limited_and_hides_no_other_client() {
        let mut limit = RefusalLogLimit::default();
        let now = Instant::now();
        assert_eq!((0..1000).filter_map(|_| limit.admit(None, "ann", now)).count(), 5);
        assert_eq!(limit.admit(None, "bob", now), Some(995));
        let crowd = (0..200).filter_map(|host| limit.admit(Some([10, 0, 0, host].into()), "", now));
        assert_eq!(crowd.count(), 94);
        assert_eq!(limit.by_client.len(), 96);
        assert_eq!(limit.admit(None, "ann", now + PERIOD), Some(106));
    }
}
