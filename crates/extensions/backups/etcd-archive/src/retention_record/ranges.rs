//! The promised restore points of one API, and their difference from those that the target offers.
//!
//! A restore point is promised once the target has offered it. So a gap that was never archived is
//! no loss, and the past that an earlier release has archived is promised by the first scan.

use prost::Message;
use quorate_sorted::SharedSort;

use super::{Scan, keep_last};

/// The most promised ranges, and the most lost ones, of one API. The newest stay.
pub(super) const PROMISED_RANGES_MAX: usize = 64;

/// One end of a [`Range`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Mark {
    /// The log index, or for regions the timestamp. The other fields describe it roughly.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// Unix milliseconds.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The revision; 0 for regions.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// The positions between two marks, which it includes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Range {
    /// Its first restore point.
    #[prost(message, required, tag = "1")]
    pub from: Mark,
    /// Its last restore point.
    #[prost(message, required, tag = "2")]
    pub to: Mark,
}

impl Range {
    /// Its restore points up to `end`. Without an end there are none.
    pub fn until(self, end: Option<Mark>) -> Option<Self> {
        let end = end.filter(|end| self.from.position <= end.position)?;
        Some(Self { from: self.from, to: self.to.min(end).max(self.from) })
    }
}

/// The retention record for etcd's keys, or for the regions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Part {
    /// Ascending, with a gap between any two.
    #[prost(message, repeated, tag = "1")]
    pub promised: Vec<Range>,
    /// Those of them that the last scan did not find.
    #[prost(message, repeated, tag = "2")]
    pub lost: Vec<Range>,
    /// The highest position that was ever promised.
    #[prost(uint64, tag = "3")]
    pub known_until: u64,
    /// A full copy is due unless the newest is later than this, by position and then by time.
    #[prost(message, optional, tag = "4")]
    pub copy_after: Option<Mark>,
}

impl Part {
    /// The oldest promised restore point.
    pub fn oldest(&self) -> Option<Mark> {
        self.promised.first().map(|it| it.from)
    }

    pub(super) fn newest(&self) -> Option<Mark> {
        self.promised.last().map(|it| it.to)
    }

    /// Promises the new restore points of a range that the leader has `written`. It may not know of
    /// a loss among the earlier ones, which an operator may have accepted.
    pub fn extend(&mut self, written: Range) {
        let known = Mark { position: self.known_until, ..written.from };
        self.add(&without(&[written], &[Range { from: Mark::default(), to: known }]));
    }

    pub(super) fn compare(&mut self, scan: &Scan) {
        self.add(&scan.offered);
        if let Some(cut) = scan.cut {
            self.promised.retain(|it| it.to.position >= cut.position);
            let first = self.promised.first_mut();
            if let Some(first) = first.filter(|it| it.from.position < cut.position) {
                first.from = cut;
            }
        }
        self.lost = without(&self.promised, &scan.offered);
        keep_last(&mut self.lost, PROMISED_RANGES_MAX);
        self.copy_after = self.copy_after.max(scan.damaged_end);
    }

    pub(super) fn accept_losses(&mut self) {
        self.promised = without(&self.promised, &std::mem::take(&mut self.lost));
        keep_last(&mut self.promised, PROMISED_RANGES_MAX);
    }

    fn add(&mut self, ranges: &[Range]) {
        let mut all = [&std::mem::take(&mut self.promised), ranges].concat();
        all.shared_sort();
        for range in all {
            match self.promised.last_mut() {
                Some(last) if range.from.position <= last.to.position.saturating_add(1) => {
                    last.to = last.to.max(range.to);
                }
                Some(_) | None => self.promised.push(range),
            }
            self.known_until = self.known_until.max(range.to.position);
        }
        keep_last(&mut self.promised, PROMISED_RANGES_MAX);
    }
}

/// The positions of `ranges` that are in none of `others`.
fn without(ranges: &[Range], others: &[Range]) -> Vec<Range> {
    others.iter().fold(ranges.to_vec(), |left, other| {
        let pieces = left.into_iter().flat_map(|Range { from, to }| {
            let before = (from.position < other.from.position).then(|| Range {
                from,
                to: to.min(Mark { position: other.from.position - 1, ..other.from }),
            });
            let after = (to.position > other.to.position).then(|| Range {
                from: from.max(Mark { position: other.to.position + 1, ..other.to }),
                to,
            });
            before.into_iter().chain(after)
        });
        pieces.collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(position: u64) -> Mark {
        Mark { position, ..Mark::default() }
    }

    fn lost(part: &mut Part, offered: &[(u64, u64)], cut: Option<u64>) -> Vec<(u64, u64)> {
        let offered = offered.iter().map(|it| Range { from: mark(it.0), to: mark(it.1) }).collect();
        part.compare(&Scan { offered, cut: cut.map(mark), ..Scan::default() });
        part.lost.iter().map(|it| (it.from.position, it.to.position)).collect()
    }

    #[test]
    fn loss_lasts_until_it_is_repaired_or_ages_out() {
        let mut part = Part::default();
        assert_eq!(lost(&mut part, &[(5, 20), (30, 40)], None), [], "a gap was never promised");
        assert_eq!(lost(&mut part, &[(35, 50), (5, 9)], None), [(10, 20), (30, 34)]);
        assert_eq!(lost(&mut part, &[(5, 20), (30, 34), (35, 50)], None), []);
        assert_eq!(lost(&mut part, &[(45, 60)], Some(33)), [(33, 44)]);
        assert_eq!(lost(&mut part, &[(45, 60)], Some(45)), []);
        assert_eq!(part.oldest(), Some(mark(45)));
    }

    #[test]
    fn accepted_loss_stays_accepted_and_hides_no_later_one() {
        let mut part = Part::default();
        let written = |to| Range { from: mark(5), to: mark(to) };
        part.extend(written(20));
        assert_eq!(lost(&mut part, &[(5, 9)], None), [(10, 20)]);
        part.accept_losses();
        part.extend(written(25));
        assert_eq!(lost(&mut part, &[(5, 9), (21, 25)], None), []);
        assert_eq!(lost(&mut part, &[(21, 25)], None), [(5, 9)]);
    }
}
