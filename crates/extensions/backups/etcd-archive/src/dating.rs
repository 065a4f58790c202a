//! The times that a member's feed does not tell truthfully, and their records in the archive.
//!
//! From feature level 8 on, an entry has the time at which its leader appended it. That is true on
//! every member, however late it applies the entry. Times are then unknown only where a leader's
//! clock jumped, or where the times in a segment run backwards.
//!
//! An older entry is dated when the member applies it. That is the time of its commit only while
//! the member keeps up with its leader. After a start, a change of leader or a read barrier that
//! times out it is just an upper bound, until the member has caught up: the entry is *late*.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
};

use bytes::Bytes;
use prost::Message;
use quorate_archive_target::Target;
use quorate_etcd_kv::feed::{FeedBatch, FeedEntry};

use crate::{Error, catalog::listed, clock::CLOCK_SKEW_MS_MAX, names::SegmentName};

/// The spans of late entries that a member keeps apart. Beyond that, the oldest two are joined.
const LATE_SPANS_MAX: usize = 16;
/// While entries are committed, a member checks this often that it keeps up.
const BARRIER_PERIOD_MS: u64 = 1_000;

/// A member's role, position and clocks at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatingReading {
    /// Its term.
    pub term: u64,
    /// The leader that it knows.
    pub leader: Option<u64>,
    /// Whether it is that leader.
    pub leads: bool,
    /// The index of its feed's head.
    pub index: u64,
    /// Once leaders date their entries, the last index that has this member's time instead.
    pub last_self_dated: Option<u64>,
    /// The wall clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// The monotonic clock, in milliseconds.
    pub steady_ms: u64,
}

/// A member's knowledge of which times in its feed are wrong. The default trusts them all.
#[derive(Clone, Debug, Default)]
pub struct Dating {
    last: Option<DatingReading>,
    /// The reading at the end of the last read barrier.
    confirmed: DatingReading,
    /// The entries after this index are late, and the member has not caught up since.
    late_after: Option<u64>,
    /// Earlier late entries: the index before each span, and its last.
    late: VecDeque<(u64, u64)>,
    /// The wall clock's last step forward, unless it was set back since.
    jump: Option<Undated>,
    /// The entries between the last step forward that was taken back, and its return.
    future: Option<(u64, u64)>,
}

/// The record of times at which the state is not known. Its name is all that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Undated {
    /// The entries above `after`, up to this index, have wrong times. If the two are equal, the
    /// clock jumped instead.
    pub(crate) last: u64,
    pub(crate) after: u64,
    /// The times above this one, up to `until_ms`, are unknown.
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
}

impl Dating {
    /// For a member that has just started, and applies its log again.
    pub fn after_start() -> Self {
        Self { late_after: Some(0), ..Self::default() }
    }

    /// Whether the times are unknown until the member has [caught up](Self::caught_up).
    pub fn is_late(&self) -> bool {
        self.late_after.is_some()
    }

    /// Whether a read barrier is due at the last reading, if the log is `committed` up to there.
    pub fn needs_barrier(&self, committed: u64) -> bool {
        let due_ms = self.confirmed.steady_ms.saturating_add(BARRIER_PERIOD_MS);
        let is_due = self.last.is_some_and(|now| now.steady_ms >= due_ms);
        let dates_entries = self.last.is_none_or(|now| now.last_self_dated.is_none());
        dates_entries && (self.is_late() || (is_due && committed > self.confirmed.index))
    }

    /// Takes note that a read barrier timed out: the member's link or its disk is slow. The entries
    /// up to the reading `asked` keep their times, so the death of a leader costs none.
    pub fn fell_behind(&mut self, asked: DatingReading) {
        self.distrust_after(asked.index);
    }

    /// Takes note of a reading. Frequent ones keep the unknown times short.
    pub fn observe(&mut self, now: DatingReading) {
        let Some(last) = self.last.replace(now) else { return };
        if !last.has_role_of(now) {
            self.distrust_after(last.index);
        }
        let expected_ms = last.wall_ms.saturating_add(now.steady_ms.saturating_sub(last.steady_ms));
        if now.wall_ms.abs_diff(expected_ms) <= CLOCK_SKEW_MS_MAX {
            return;
        }
        if now.wall_ms > expected_ms {
            if now.last_self_dated.is_some() && !last.leads && !now.leads {
                // No entry has a time of this clock.
                return;
            }
            let until_ms = last.wall_ms + (now.wall_ms - expected_ms);
            let after = last.index;
            let from_ms = last.wall_ms;
            self.jump = Some(Undated { last: after, after, from_ms, until_ms });
        } else if let Some(jump) = self.jump.take() {
            self.future = Some((jump.after, now.index));
            self.distrust_after(jump.after);
        }
    }

    /// Takes note that the member has applied all that was committed before the reading `asked`.
    pub fn caught_up(&mut self, asked: DatingReading, now: DatingReading) {
        self.observe(now);
        self.confirmed = now;
        let Some(after) = self.late_after.take_if(|_| asked.has_role_of(now)) else { return };
        self.late.push_back((after, now.index));
        if self.late.len() > LATE_SPANS_MAX
            && let Some((oldest, _)) = self.late.pop_front()
            && let Some((after, _)) = self.late.front_mut()
        {
            *after = oldest.min(*after);
        }
    }

    fn distrust_after(&mut self, index: u64) {
        self.late_after = Some(self.late_after.map_or(index, |after| after.min(index)));
    }

    /// Stores the records of a segment that follows the time `before_ms`. They precede the segment,
    /// so that no restore finds it without them.
    pub(crate) fn record(
        &self,
        (target, history): (&dyn Target, &str),
        before_ms: u64,
        segment: SegmentName,
        entries: &Bytes,
    ) -> Result<(), Error> {
        let open = self.late_after.map(|after| (after, u64::MAX));
        let last_own = self.last.and_then(|now| now.last_self_dated).unwrap_or(u64::MAX);
        let own =
            self.late.iter().copied().chain(open).map(|(after, last)| (after, last.min(last_own)));
        let mut late: Vec<_> = own.chain(self.future).collect();
        late.retain(|&(after, last)| after.max(segment.after) < last.min(segment.last));
        let batch = FeedBatch::decode(entries.clone());
        let batch = batch.map_err(|error| Error::Origin(format!("read the feed: {error}")))?;
        let late =
            late.iter().filter_map(|span| of_late(*span, before_ms, segment, &batch.entries));
        let jump = self.jump.and_then(|jump| of_jump(jump, before_ms, segment));
        let disorder = of_disorder(before_ms, segment, &batch.entries);
        let records = late.chain(jump).chain(disorder).filter(|it| it.from_ms < it.until_ms);
        for record in records.collect::<BTreeSet<_>>() {
            target.put(&format!("{}{record}", folder(history)), Bytes::from_static(b"1\n"))?;
        }
        Ok(())
    }
}

impl DatingReading {
    /// The rise to leaders' times counts as a change, since no barrier vouches for the few entries
    /// without one that may still follow.
    fn has_role_of(self, other: Self) -> bool {
        let role = |it: Self| (it.term, it.leader, it.last_self_dated.is_some());
        role(self) == role(other)
    }
}

/// The record of the late entries above `after`, up to `last`, as far as the segment has them.
fn of_late(
    (after, last): (u64, u64),
    before_ms: u64,
    segment: SegmentName,
    entries: &[FeedEntry],
) -> Option<Undated> {
    let (dated, rest) = entries.split_at(entries.partition_point(|it| it.index <= after));
    let (late, _) = rest.split_at(rest.partition_point(|it| it.index <= last));
    let from_ms = dated.last().map_or(before_ms, |it| it.time_ms.max(before_ms));
    let after = late.first().map_or(after.max(segment.after), |it| it.index - 1);
    let applied_ms = late.iter().map(|it| it.time_ms).max();
    if segment.last < last {
        // The member was still behind, so changes of the next segment may precede this one's time.
        let until_ms = applied_ms.unwrap_or(0).max(segment.until_ms);
        return Some(Undated { last: segment.last, after, from_ms, until_ms });
    }
    Some(Undated { last: late.last()?.index, after, from_ms, until_ms: applied_ms? })
}

/// The record of a whole segment whose times run backwards: a leader's clock was set back, or is
/// behind its predecessor's. A restore stops at the first entry that is later than its goal, and
/// would miss the earlier ones behind it.
fn of_disorder(before_ms: u64, segment: SegmentName, entries: &[FeedEntry]) -> Option<Undated> {
    let SegmentName { last, after, until_ms, .. } = segment;
    let times = || entries.iter().map(|it| it.time_ms).chain([until_ms]);
    let mut latest_ms = before_ms;
    let runs_backwards = times().any(|time_ms| {
        latest_ms = latest_ms.max(time_ms);
        latest_ms - time_ms > CLOCK_SKEW_MS_MAX
    });
    let from_ms = times().fold(before_ms, u64::min);
    let record = Undated { last, after, from_ms, until_ms: times().max()? };
    (runs_backwards && !entries.is_empty()).then_some(record)
}

/// The record of a jump, if this is the segment whose times span it.
fn of_jump(jump: Undated, before_ms: u64, segment: SegmentName) -> Option<Undated> {
    let middle_ms = jump.from_ms.midpoint(jump.until_ms);
    let from_ms = jump.from_ms.max(before_ms);
    let until_ms = jump.until_ms.min(segment.until_ms);
    let record = Undated { last: segment.last, after: segment.last, from_ms, until_ms };
    (before_ms < middle_ms && middle_ms <= segment.until_ms).then_some(record)
}

fn folder(history: &str) -> String {
    format!("{history}/undated/")
}

/// The names of the records that end before `index`.
pub(crate) fn expired(
    target: &dyn Target,
    history: &str,
    index: u64,
) -> Result<Vec<String>, Error> {
    let older = Undated::list(target, history)?.into_iter().filter(|it| it.last < index);
    Ok(older.map(|record| format!("{}{record}", folder(history))).collect())
}

impl Undated {
    pub(crate) fn list(target: &dyn Target, history: &str) -> Result<Vec<Self>, Error> {
        listed(target, &folder(history), "", Self::parse)
    }

    fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = text.split('-').map(|it| it.parse().ok()).collect();
        let [last, after, from_ms, until_ms] = numbers?.try_into().ok()?;
        let record = Self { last, after, from_ms, until_ms };
        (after <= last && from_ms < until_ms && record.to_string() == text).then_some(record)
    }
}

impl fmt::Display for Undated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{}-{}-{}", self.last, self.after, self.from_ms, self.until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(term: u64, index: u64) -> DatingReading {
        DatingReading { term, index, ..DatingReading::default() }
    }

    #[test]
    fn oldest_spans_of_late_entries_are_joined() {
        let mut dating = Dating::default();
        for term in 1..=20 {
            dating.observe(reading(term - 1, term * 10));
            dating.caught_up(reading(term, term * 10), reading(term, term * 10 + 1));
        }
        assert_eq!((dating.late.len(), dating.late[0]), (LATE_SPANS_MAX, (10, 51)));
    }

    #[test]
    fn barrier_is_due_once_a_period_while_entries_are_committed() {
        let at = |steady_ms| DatingReading { steady_ms, wall_ms: steady_ms, ..reading(1, 5) };
        let mut dating = Dating::after_start();
        assert!(dating.needs_barrier(0));
        dating.caught_up(at(0), at(10));
        dating.observe(at(9 + BARRIER_PERIOD_MS));
        assert!(!dating.needs_barrier(6));
        dating.observe(at(10 + BARRIER_PERIOD_MS));
        assert!(dating.needs_barrier(6) && !dating.needs_barrier(5));
    }

    #[test]
    fn rise_to_leaders_times_ends_the_barriers_and_the_trust_in_own_times() {
        let mut dating = Dating::default();
        dating.observe(reading(1, 5));
        dating.observe(DatingReading { last_self_dated: Some(6), ..reading(1, 6) });
        assert!(dating.is_late() && !dating.needs_barrier(9));
    }

    #[test]
    fn entries_of_a_slow_follower_are_late_without_a_change_of_leader() {
        let mut dating = Dating::default();
        dating.observe(reading(1, 5));
        dating.fell_behind(reading(1, 5));
        dating.caught_up(reading(1, 7), reading(1, 9));
        assert_eq!(dating.late, [(5, 9)]);
    }

    #[test]
    fn answer_of_an_earlier_leader_does_not_end_late_entries() {
        let mut dating = Dating::after_start();
        dating.caught_up(reading(1, 5), reading(2, 6));
        assert!(dating.is_late());
        dating.caught_up(reading(2, 6), reading(2, 7));
        assert!(!dating.is_late() && dating.late == [(0, 7)]);
    }
}
