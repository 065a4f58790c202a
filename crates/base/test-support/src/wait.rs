//! Waits for a condition in real time, for tests that cannot use simulated time.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

/// The deadline of everything that must happen. Only a failing test reaches it, so it allows for
/// an unoptimised build on a busy machine.
pub const PATIENCE: Duration = Duration::from_mins(2);

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The deadline and the pauses of one polling loop.
#[derive(Debug)]
pub struct Wait {
    began: Instant,
}

impl Wait {
    /// Begins a wait of at most [`PATIENCE`].
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    /// Pauses before the next poll. Past the deadline, it fails the test with `problem`.
    #[track_caller]
    pub fn pause(&self, problem: impl Display) {
        std::thread::sleep(next_pause(self.began.elapsed(), problem));
    }

    /// Like [`pause`](Self::pause), while the runtime's other tasks go on.
    #[cfg(feature = "tokio")]
    #[track_caller]
    pub fn pause_async(&self, problem: impl Display) -> tokio::time::Sleep {
        tokio::time::sleep(next_pause(self.began.elapsed(), problem))
    }
}

#[track_caller]
fn next_pause(waited: Duration, problem: impl Display) -> Duration {
    assert!(waited < PATIENCE, "after {PATIENCE:?}: {problem}");
    // A poll may start a process. Growing pauses leave the processor to the awaited work, and
    // lengthen a wait by a quarter at most.
    (waited / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Polls until `attempt` succeeds. Past the deadline, it fails the test with the last error.
#[track_caller]
pub fn wait_for<T, E: Display>(mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let wait = Wait::begin();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(problem) => wait.pause(problem),
        }
    }
}

/// Polls until the condition holds, which `what` describes.
#[track_caller]
pub fn wait_until(what: impl Display, mut condition: impl FnMut() -> bool) {
    let wait = Wait::begin();
    while !condition() {
        wait.pause(format_args!("still waiting until {what}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_within_their_limits() {
        let pause_ms = |waited_ms| next_pause(Duration::from_millis(waited_ms), "").as_millis();
        assert_eq!([0, 400, 60_000].map(pause_ms), [1, 100, 500]);
    }

    #[test]
    #[should_panic(expected = "after 120s: no leader")]
    fn deadline_fails_the_test_with_the_problem() {
        next_pause(PATIENCE, "no leader");
    }

    #[test]
    fn first_success_ends_the_wait() {
        let mut attempts = [Err("not yet"), Ok(1), Ok(2)].into_iter();
        assert_eq!(wait_for(|| attempts.next().unwrap()), 1);
    }
}
