//! Automatic compaction of old revisions, by age or by count.

use std::{collections::VecDeque, time::Duration};

use quorate_etcd_kv::AutoCompaction;
use quorate_host::nanoseconds;
use quorate_raft::Mono;

/// How often revisions are counted when only a number of them is kept (etcd: `revInterval`).
const REVISION_INTERVAL: Duration = Duration::from_mins(5);

/// The longest pause between compactions by age (etcd: `periodic.getCompactInterval`).
const PERIOD_MAX: Duration = Duration::from_hours(1);

/// How many times per period the revision is sampled.
const SAMPLES_PER_PERIOD: u32 = 10;

/// Decides when to compact old revisions (etcd `server/etcdserver/api/v3compactor`).
#[derive(Debug)]
pub struct AutoCompactor {
    mode: AutoCompaction,
    /// Revisions that were newest at these moments, oldest first.
    samples: VecDeque<(Mono, i64)>,
    next_look: Mono,
    /// The last compaction target, and when it was set. Its proposal may be refused, or lost with
    /// its leader.
    asked: i64,
    asked_at: Mono,
}

impl AutoCompactor {
    /// One that has seen no revision yet.
    pub fn new(mode: AutoCompaction, now: Mono) -> Self {
        Self { mode, samples: VecDeque::new(), next_look: now, asked: 0, asked_at: now }
    }

    /// Changes what is kept. The samples stay true, but the last target may now be too high.
    pub fn configure(&mut self, mode: AutoCompaction, now: Mono) {
        if mode != self.mode {
            (self.mode, self.next_look, self.asked) = (mode, now, 0);
        }
    }

    /// The revision to compact now, if any, given the current and the compacted revision. Call it
    /// at each tick; it keeps its own interval.
    pub fn due(&mut self, now: Mono, revision: i64, compacted: i64) -> Option<i64> {
        if now < self.next_look {
            return None;
        }
        let target = match self.mode {
            AutoCompaction::Off | AutoCompaction::Revision(0) => None,
            AutoCompaction::Revision(kept) => {
                self.next_look = now.after(nanoseconds(REVISION_INTERVAL));
                Some(revision - kept)
            }
            AutoCompaction::Periodic(age) => self.aged(now, revision, age),
        };
        let target = target.unwrap_or(self.asked);
        if target > self.asked {
            (self.asked, self.asked_at) = (target, now);
        }
        (target > compacted.max(0)).then_some(target)
    }

    /// The newest revision that is older than `age`, once in a period.
    fn aged(&mut self, now: Mono, revision: i64, age: Duration) -> Option<i64> {
        let period = age.min(PERIOD_MAX);
        self.next_look = now.after(nanoseconds(period / SAMPLES_PER_PERIOD));
        self.samples.push_back((now, revision));
        let is_old = |sample: &&(Mono, i64)| now.since(sample.0) >= nanoseconds(age);
        let target = self.samples.iter().take_while(is_old).last().map(|sample| sample.1);
        while self.samples.get(1).is_some_and(|next| now.since(next.0) >= nanoseconds(age)) {
            self.samples.pop_front();
        }
        target.filter(|_| now.since(self.asked_at) >= nanoseconds(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn by_age_it_keeps_what_is_younger() {
        let mode = AutoCompaction::Periodic(Duration::from_secs(100));
        let mut compactor = AutoCompactor::new(mode, Mono(0));
        let mut compacted = -1;
        let mut due = |second: u64| {
            let revision = 1_000 + second.cast_signed();
            let due = compactor.due(Mono(second * SECOND), revision, compacted)?;
            // The second one is lost at first.
            if second != 200 {
                compacted = due;
            }
            Some((second, due))
        };
        let due: Vec<_> = (0..=300).filter_map(&mut due).collect();
        assert_eq!(due, [(100, 1_000), (200, 1_100), (210, 1_100), (300, 1_200)]);
    }

    #[test]
    fn by_number_it_keeps_that_many() {
        let mut compactor = AutoCompactor::new(AutoCompaction::Revision(100), Mono(0));
        assert_eq!(compactor.due(Mono(0), 50, -1), None);
        assert_eq!(compactor.due(Mono(300 * SECOND), 150, -1), Some(50));
        assert_eq!(compactor.due(Mono(301 * SECOND), 160, 50), None);
        assert_eq!(compactor.due(Mono(600 * SECOND), 150, 50), None);
        assert_eq!(compactor.due(Mono(900 * SECOND), 151, 50), Some(51));
        assert_eq!(compactor.due(Mono(1_200 * SECOND), 151, 50), Some(51), "it was lost");
    }

    #[test]
    fn longer_retention_drops_a_target_that_was_not_reached() {
        let hour = AutoCompaction::Periodic(Duration::from_hours(1));
        for longer in [AutoCompaction::Off, AutoCompaction::Revision(0), hour] {
            let mut compactor = AutoCompactor::new(AutoCompaction::Revision(10), Mono(0));
            assert_eq!(compactor.due(Mono(0), 50, -1), Some(40));
            compactor.configure(longer, Mono(SECOND));
            assert_eq!(compactor.due(Mono(900 * SECOND), 50, -1), None);
        }
    }

    #[test]
    fn off_means_never() {
        let mut compactor = AutoCompactor::new(AutoCompaction::Off, Mono(0));
        assert_eq!(compactor.due(Mono(900 * SECOND), 1_000_000, -1), None);
    }
}
