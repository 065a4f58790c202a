//! When the next trough of the load begins, for the work that waits for one.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::Handle;

impl Handle {
    /// Sets the time until the next trough. Zero: it is here, or there is no forecast. The value
    /// does not count down by itself.
    pub fn set_trough_in(&self, time: Duration) {
        self.0.trough_in_seconds.store(time.as_secs(), Relaxed);
    }

    /// The time that was last set, for a [`TroughWait`](crate::TroughWait).
    pub fn trough_in(&self) -> Duration {
        Duration::from_secs(self.0.trough_in_seconds.load(Relaxed))
    }
}
