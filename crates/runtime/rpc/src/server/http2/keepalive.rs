//! Keepalive pings, which find a client that has vanished, and keep a balancer from closing a
//! connection that is quiet.

use std::{pin::Pin, task::Context, time::Duration};

use tokio::time::{Instant, Sleep, sleep};

use super::{
    frame::{ConnectionError, PING},
    output::Output,
};
use crate::TransportLimits;

/// Shorter intervals are raised to the start of this range, as by gRPC for Go. Its end keeps the
/// sum with any instant in range.
const INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(24 * 365));

/// The keepalive state of one client.
pub(super) struct KeepAlive {
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    timeout: Duration,
    /// The time of the last ping, or of the connection's start.
    pinged_at: Instant,
    /// Whether anything was received since then.
    pub(super) is_heard: bool,
}

impl KeepAlive {
    pub(super) fn new(limits: &TransportLimits) -> Self {
        let is_set = !limits.keepalive_interval.is_zero() && !limits.keepalive_timeout.is_zero();
        let limits = if is_set { *limits } else { TransportLimits::default() };
        let interval = limits.keepalive_interval.clamp(INTERVALS.0, INTERVALS.1);
        let timeout = limits.keepalive_timeout.min(INTERVALS.1);
        let pinged_at = Instant::now();
        Self { timer: Box::pin(sleep(interval)), interval, timeout, pinged_at, is_heard: true }
    }

    /// Sends a ping when one is due, and fails when the client has not answered in time.
    pub(super) fn check(
        &mut self,
        cx: &mut Context<'_>,
        output: &mut Output,
    ) -> Result<(), ConnectionError> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if !self.is_heard && now >= self.pinged_at + self.timeout {
                return Err(ConnectionError::Silent);
            }
            if self.is_heard && now >= self.pinged_at + self.interval {
                self.pinged_at = now;
                self.is_heard = false;
                output.frame(PING, 0, 0, &[&[0; 8]]);
            }
            let next = if self.is_heard {
                self.pinged_at + self.interval
            } else {
                // The timeout may be longer than the interval, and must not delay the next ping.
                (self.pinged_at + self.timeout).min(now + self.interval)
            };
            self.timer.as_mut().reset(next);
        }
        Ok(())
    }
}
