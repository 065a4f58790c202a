//! The clocks and timers of a [`Runtime`].

use std::{ops::Add, sync::Arc, time::Duration};

use quorate_host::{Clock, IDLE_PAUSE, Idleness, nanoseconds, wall_clock_ms};
use quorate_raft::Mono;

use crate::Runtime;

/// A reading of a runtime's monotonic clock. Unlike an `Instant`, it cannot be compared with the
/// system's clock by mistake. The default is the clock's zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// The time from `earlier` to this moment; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Saturates, since flags may give any duration.
impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanoseconds(duration)))
    }
}

/// The error of [`Runtime::timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct TimedOut;

impl Runtime {
    /// The monotonic clock, for the Raft host of the same process.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Reads the monotonic clock.
    pub fn now(&self) -> Moment {
        Moment(self.clock.now().0)
    }

    /// The time since `earlier`.
    pub fn elapsed(&self, earlier: Moment) -> Duration {
        self.now().since(earlier)
    }

    /// The wall clock, in Unix milliseconds. It may jump.
    pub fn wall_ms(&self) -> u64 {
        if let Some(simulation) = &self.simulation {
            return simulation.wall_zero_ms.saturating_add(self.now().0 / 1_000_000);
        }
        wall_clock_ms()
    }

    /// Returns after `pause`.
    pub async fn sleep(&self, pause: Duration) {
        // Simulated time stands still within a step, so a loop with no pause would never yield.
        self.sleep_until(self.now() + pause.max(Duration::from_nanos(1))).await;
    }

    /// Lets the tasks [rest](Self::rest) while a member is idle. Until then they never do.
    pub fn rest_with(&self, idleness: Arc<Idleness>) {
        *self.idleness.lock() = idleness;
    }

    /// Whether the member is idle, so that the tasks rest.
    pub fn is_idle(&self) -> bool {
        self.idleness.lock().is_idle()
    }

    /// Ends the rest of all tasks.
    pub fn note_work(&self) {
        self.idleness.lock().note_work();
    }

    /// The pause of a periodic task. In an idle process it lasts until there is work, or for
    /// [`IDLE_PAUSE`].
    pub async fn rest(&self, pause: Duration) {
        self.rest_at_most(pause, IDLE_PAUSE).await;
    }

    /// As [`Runtime::rest`], for a task that has work of its own after `longest`.
    pub async fn rest_at_most(&self, pause: Duration, longest: Duration) {
        let idleness = Arc::clone(&self.idleness.lock());
        let longest = longest.min(IDLE_PAUSE);
        if idleness.is_idle() && pause < longest {
            let _ = self.timeout(longest, idleness.ended()).await;
        } else {
            self.sleep(pause).await;
        }
    }

    /// Returns at `moment`.
    pub async fn sleep_until(&self, moment: Moment) {
        self.clock.sleep_until(Mono(moment.0)).await;
    }

    /// The output of `work`, unless it takes longer than `limit`.
    pub fn timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, TimedOut>> {
        let deadline = Mono((self.now() + limit).0);
        // Each async layer would otherwise hold a copy of `work`.
        let work = Box::pin(work);
        async move { self.clock.before(deadline, work).await.ok_or(TimedOut) }
    }
}
