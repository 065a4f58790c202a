//! Decides whether a thread lends work, and to which threads, by how busy each one was lately.
//!
//! Lending changes the loads that it depends on, so each rule has one limit to begin and another to
//! end.

use std::time::{Duration, Instant};

/// The shortest time over which loads are measured.
const WINDOW: Duration = Duration::from_millis(100);
/// A thread begins to lend at this load, in percent of its time.
const BUSY_PERCENT: u128 = 70;
/// It lends until its load is below this.
const RELIEVED_PERCENT: u128 = 20;
/// A thread below this load may begin to help.
const IDLE_PERCENT: u128 = 50;
/// It helps until its load reaches this.
const FULL_PERCENT: u128 = 90;
/// The number of threads that help one. More would wait for its frames, with smaller batches.
const HELPERS_MAX: usize = 4;

/// The helpers of one thread.
#[derive(Debug)]
pub(super) struct Plan {
    /// The number of that thread.
    own: usize,
    threads: Vec<ThreadLoad>,
    measured_at: Instant,
    last_helper: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct ThreadLoad {
    /// All the time that it had worked at the last measurement.
    busy: Duration,
    percent: u128,
    is_helper: bool,
}

impl Plan {
    pub(super) fn new(own: usize, threads: usize, now: Instant) -> Self {
        let threads = vec![ThreadLoad::default(); threads];
        Self { own, threads, measured_at: now, last_helper: own }
    }

    /// Chooses the helpers anew if a window has passed. Only then it reads `busy`, the time that
    /// each thread has worked so far.
    pub(super) fn update(&mut self, now: Instant, busy: impl Iterator<Item = Duration>) {
        let window = now.saturating_duration_since(self.measured_at);
        if window < WINDOW {
            return;
        }
        self.measured_at = now;
        for (thread, busy) in self.threads.iter_mut().zip(busy) {
            thread.percent =
                100 * busy.saturating_sub(thread.busy).as_micros() / window.as_micros();
            thread.busy = busy;
        }
        let has_helpers = self.threads.iter().any(|it| it.is_helper);
        let Some((before, [own, after @ ..])) = self.threads.split_at_mut_checked(self.own) else {
            return;
        };
        let lends = own.percent >= if has_helpers { RELIEVED_PERCENT } else { BUSY_PERCENT };
        let mut wanted = if lends { HELPERS_MAX } else { 0 };
        for thread in after.iter_mut().chain(before) {
            let percent_max = if thread.is_helper { FULL_PERCENT } else { IDLE_PERCENT };
            thread.is_helper = wanted > 0 && thread.percent < percent_max;
            wanted -= usize::from(thread.is_helper);
        }
    }

    /// The next helper in turn that `has_room`.
    pub(super) fn next_helper(&mut self, has_room: impl Fn(usize) -> bool) -> Option<usize> {
        let is_helper = |number: usize| self.threads.get(number).is_some_and(|it| it.is_helper);
        let mut in_turn = (self.last_helper + 1..self.threads.len()).chain(0..=self.last_helper);
        self.last_helper = in_turn.find(|&number| is_helper(number) && has_room(number))?;
        Some(self.last_helper)
    }
}

#[cfg(test)]
impl Plan {
    /// The plan of thread 0, which all others help whatever their loads.
    pub(super) fn always_lending(threads: usize) -> Self {
        let mut plan = Self::new(0, threads, Instant::now() + Duration::from_hours(24));
        plan.threads.iter_mut().skip(1).for_each(|it| it.is_helper = true);
        plan
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_a_busy_thread_lends_and_only_to_a_few_idle_ones() {
        let mut now = Instant::now();
        let mut busy = [Duration::ZERO; 7];
        let mut plan = Plan::new(2, busy.len(), now);
        let mut helpers = |percents: [u32; 7]| {
            now += WINDOW;
            busy.iter_mut().zip(percents).for_each(|(it, percent)| *it += WINDOW * percent / 100);
            plan.update(now, busy.into_iter());
            let chosen: BTreeSet<_> = (0..7).filter_map(|_| plan.next_helper(|_| true)).collect();
            Vec::from_iter(chosen)
        };
        assert!(helpers([0, 0, 60, 0, 0, 0, 0]).is_empty());
        assert!(helpers([60, 100, 100, 100, 100, 100, 100]).is_empty());
        assert_eq!(helpers([0, 0, 100, 0, 60, 0, 0]), [0, 3, 5, 6]);
        assert_eq!(helpers([80, 0, 30, 80, 60, 95, 80]), [0, 1, 3, 6]);
        assert!(helpers([10, 10, 10, 10, 0, 0, 10]).is_empty());
        assert!(helpers([0, 0, 30, 0, 0, 0, 0]).is_empty());
    }
}
