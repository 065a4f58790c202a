//! The monotonic clock of a process, its timers, and the system's wall clock.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::{Duration, Instant, UNIX_EPOCH},
};

use quorate_raft::Mono;

/// Counts nanoseconds since the server started.
#[derive(Clone, Debug)]
pub enum Clock {
    /// The system's clock.
    System {
        /// When the server started; it is the clock's zero.
        zero: Instant,
    },
    /// A simulated clock. The simulator advances the number and polls the futures that wait for it.
    Simulated(Arc<AtomicU64>),
}

impl Clock {
    /// The system's clock, starting at zero now.
    pub fn start() -> Self {
        Self::System { zero: Instant::now() }
    }

    /// The current time.
    pub fn now(&self) -> Mono {
        match self {
            Self::System { zero } => Mono(nanoseconds(zero.elapsed())),
            Self::Simulated(now) => Mono(now.load(SeqCst)),
        }
    }

    /// How long ago `since` was.
    pub fn elapsed(&self, since: Mono) -> Duration {
        Duration::from_nanos(self.now().since(since))
    }

    /// `at` as the system's timers take it; `None` for a simulated clock.
    pub(crate) fn instant(&self, at: Mono) -> Option<Instant> {
        match self {
            Self::System { zero } => Some(*zero + Duration::from_nanos(at.0)),
            Self::Simulated(_) => None,
        }
    }

    /// Resolves at `at`.
    pub fn sleep_until(&self, at: Mono) -> impl Future<Output = ()> + Send + use<> {
        let timer = self.instant(at).map(|at| Box::pin(tokio::time::sleep_until(at.into())));
        let clock = self.clone();
        let mut timer = timer;
        poll_fn(move |cx| match &mut timer {
            Some(timer) => timer.as_mut().poll(cx),
            None if clock.now() >= at => Poll::Ready(()),
            None => Poll::Pending,
        })
    }

    /// The output of `work`, if it completes before `until`.
    pub async fn before<T>(&self, until: Mono, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut timer = pin!(self.sleep_until(until));
        let either = |cx: &mut Context<'_>| -> Poll<Option<T>> {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            let timer: Pin<&mut _> = timer.as_mut();
            timer.poll(cx).map(|()| None)
        };
        poll_fn(either).await
    }
}

/// The wall clock that a leader puts into its entries.
pub trait EntryClock: std::fmt::Debug + Send + Sync {
    /// The time in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

/// The system's wall clock, as the time since 1970; zero if the clock is set earlier. It may jump,
/// and a simulator does not control it.
pub fn wall_clock() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// [`wall_clock`] in milliseconds.
pub fn wall_clock_ms() -> u64 {
    milliseconds(wall_clock())
}

/// A duration in milliseconds, saturating.
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A duration in nanoseconds, saturating.
pub fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn simulated_timer_fires_when_the_clock_advances() {
        let now = Arc::new(AtomicU64::new(5));
        let clock = Clock::Simulated(Arc::clone(&now));
        let mut cx = Context::from_waker(Waker::noop());
        let mut wait = pin!(clock.before(Mono(7), std::future::pending::<()>()));
        assert!(wait.as_mut().poll(&mut cx).is_pending());
        now.store(7, SeqCst);
        assert_eq!(wait.as_mut().poll(&mut cx), Poll::Ready(None));
    }

    #[test]
    fn system_timer_fires() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let clock = Clock::start();
        let until = clock.now().after(1);
        assert_eq!(runtime.block_on(clock.before(until, std::future::pending::<()>())), None);
        assert!(clock.now() >= until);
    }
}
