//! Pauses that grow while a failure lasts, so that a standby in trouble asks little of its source.

use std::time::Duration;

use quorate_tasks::{Moment, Runtime};

/// A pause that doubles with each failure in a row.
#[derive(Debug)]
pub(crate) struct Backoff {
    runtime: Runtime,
    first: Duration,
    longest: Duration,
    next: Duration,
    until: Moment,
}

impl Backoff {
    pub(crate) fn new(runtime: &Runtime, first: Duration, longest: Duration) -> Self {
        Self { runtime: runtime.clone(), first, longest, next: first, until: runtime.now() }
    }

    /// Begins a pause.
    pub(crate) fn fail(&mut self) {
        self.until = self.runtime.now() + self.next;
        self.next = (self.next * 2).min(self.longest);
    }

    /// Makes the next pause the first again.
    pub(crate) fn reset(&mut self) {
        self.next = self.first;
    }

    /// The rest of the current pause.
    pub(crate) fn left(&self) -> Duration {
        self.until.since(self.runtime.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let runtime = quorate_tasks::SteppedTasks::default().runtime(<_>::default(), 0, 0);
        let mut backoff = Backoff::new(&runtime, Duration::from_secs(2), Duration::from_secs(5));
        assert!(backoff.left().is_zero());
        let pauses = [false, false, false, true].map(|has_succeeded| {
            if has_succeeded {
                backoff.reset();
            }
            backoff.fail();
            backoff.left().as_secs()
        });
        assert_eq!(pauses, [2, 4, 5, 2]);
    }
}
