//! The cursors that a writer has taken, but may not use yet.
//!
//! An increment that ends below a lock leaves later versions to the next one, although the journals
//! have listed them before this round's marks. So it records older cursors: the newest ones that
//! were taken before its end.

use std::collections::VecDeque;

use super::locate::Cursors;

/// The most rounds whose cursors are kept, which is twice what a lock can hold back.
const HELD_MARKS_MAX: usize = 256;

/// Each round's timestamp, and the cursors from before it. Oldest first.
#[derive(Debug, Default)]
pub(super) struct HeldMarks(VecDeque<(u64, Cursors)>);

impl HeldMarks {
    /// Without the oldest, an increment keeps cursors that are older still, and only reads more.
    pub(super) fn push(&mut self, timestamp: u64, cursors: Cursors) {
        if self.0.len() == HELD_MARKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((timestamp, cursors));
    }

    /// The cursors for an increment that ends at `to`; `None` if it must keep those of the last.
    pub(super) fn take_until(&mut self, to: u64) -> Option<Cursors> {
        let count = self.0.partition_point(|(timestamp, _)| *timestamp <= to);
        self.0.drain(..count).next_back().map(|(_, cursors)| cursors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn increment_gets_the_newest_cursors_from_before_its_end() {
        let mut marks = HeldMarks::default();
        for round in 1..=300 {
            marks.push(10 * round, [(round, <_>::default())].into());
        }
        assert_eq!(marks.0.len(), HELD_MARKS_MAX);
        let rounds = [449, 1009, 1009, 1010].map(|to| marks.take_until(to)?.into_keys().next());
        assert_eq!(rounds, [None, Some(100), None, Some(101)]);
    }
}
