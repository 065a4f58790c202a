//! The log's in-memory index: each group's hard state, start, and the locations of its entries.
//!
//! Invariants, which recovery checks before it returns a log:
//! - the spans of a group do not overlap, and cover `first..next` without a gap once the whole log
//!   is replayed;
//! - `usage` counts exactly the existing spans.
//!
//! The same functions serve the running log and its replay, so that both end in the same state.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{GroupId, HardState, Index, SnapshotMeta};

/// The location of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub segment: u64,
    pub offset: u64,
    pub bytes: u32,
    /// The checksum chain before it.
    pub seed: u32,
}

impl RecordLocation {
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.bytes)
    }
}

/// The entries of one record that are still in the log. The span is keyed by the first of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub last: u64,
    /// The first entry of the record, which may be dead.
    pub record_first: u64,
    pub place: RecordLocation,
}

/// The ring never shrinks below this capacity.
const SPANS_KEPT: usize = 64;

/// The spans of a group, each keyed by its first live entry, in order. Nearly all are added at the
/// end and removed from the front.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Spans(VecDeque<(u64, Span)>);

impl Spans {
    pub(super) fn iter(&self) -> impl Iterator<Item = &(u64, Span)> {
        self.0.iter()
    }

    /// The spans from this key on.
    pub(super) fn from(&self, key: u64) -> impl Iterator<Item = &(u64, Span)> {
        self.0.range(self.place(key)..)
    }

    /// The span with this key.
    pub(super) fn get(&self, key: u64) -> Option<Span> {
        let found = self.0.get(self.place(key)).filter(|(found, _)| *found == key);
        found.map(|(_, span)| *span)
    }

    fn place(&self, key: u64) -> usize {
        self.0.partition_point(|(other, _)| *other < key)
    }

    fn insert(&mut self, key: u64, span: Span) {
        if self.0.back().is_none_or(|(last, _)| *last < key) {
            self.0.push_back((key, span));
        } else {
            self.0.insert(self.place(key), (key, span));
        }
    }

    /// Releases excess capacity.
    fn let_go(&mut self) {
        if self.0.capacity() > SPANS_KEPT.max(4 * self.0.len()) {
            self.0.shrink_to(2 * self.0.len());
        }
    }

    /// Removes all spans that overlap `first..=last`.
    fn take(&mut self, first: u64, last: u64) -> impl Iterator<Item = (u64, Span)> {
        // An append overlaps nothing. With many groups a search would miss the cache at each step.
        if self.0.back().is_none_or(|(_, span)| span.last < first) {
            return self.0.drain(..0);
        }
        let begin = self.0.partition_point(|(_, span)| span.last < first);
        let end = self.0.partition_point(|(key, _)| *key <= last);
        self.0.drain(begin..end.max(begin))
    }
}

/// The indexed state of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupState {
    pub hard_state: HardState,
    pub base: Option<SnapshotMeta>,
    /// The position after the last entry.
    pub next: u64,
    pub spans: Spans,
}

impl GroupState {
    fn empty() -> Self {
        Self { hard_state: HardState::default(), base: None, next: 1, spans: Spans::default() }
    }

    /// The first position that the log may hold.
    pub(super) fn first(&self) -> u64 {
        self.base.as_ref().map_or(1, |base| base.last.index.next().0)
    }

    /// The span that holds `index`, with its key.
    pub(super) fn span_at(&self, index: u64) -> Option<(u64, Span)> {
        let place = self.spans.0.partition_point(|(_, span)| span.last < index);
        self.spans.0.get(place).filter(|(key, _)| *key <= index).copied()
    }

    /// The first position that no span covers.
    fn gap(&self) -> Option<u64> {
        let mut expected = self.first();
        for (key, span) in self.spans.iter() {
            if *key != expected {
                return Some(expected);
            }
            expected = span.last + 1;
        }
        (expected != self.next).then_some(expected)
    }

    fn same_as_checkpoint(&self, other: &Self) -> bool {
        self.hard_state == other.hard_state && self.base == other.base && self.next == other.next
    }
}

/// The live data in one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Live {
    pub spans: u64,
    /// Bytes of the records that hold them.
    pub bytes: u64,
}

/// The live data in each segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    segments: BTreeMap<u64, Live>,
    total: Live,
}

impl Usage {
    fn hold(&mut self, place: &RecordLocation) {
        for live in [self.segments.entry(place.segment).or_default(), &mut self.total] {
            live.spans += 1;
            live.bytes += u64::from(place.bytes);
        }
    }

    fn release(&mut self, place: &RecordLocation) {
        let live = self.segments.entry(place.segment).or_default();
        for live in [live, &mut self.total] {
            live.spans = live.spans.saturating_sub(1);
            live.bytes = live.bytes.saturating_sub(u64::from(place.bytes));
        }
        if self.of(place.segment).spans == 0 {
            self.segments.remove(&place.segment);
        }
    }

    pub(super) fn of(&self, segment: u64) -> Live {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> Live {
        self.total
    }
}

/// A record's effect on its group.
#[derive(Clone, Debug)]
pub(super) enum Change<'a> {
    Save { hard_state: Option<HardState>, first: Index, count: u32 },
    Install { hard_state: HardState, base: &'a SnapshotMeta },
    Compacted { base: &'a SnapshotMeta },
    State { hard_state: HardState, base: Option<&'a SnapshotMeta>, next: Index },
    Rewritten { first: Index, count: u32 },
    Removed,
}

/// The reason that a record is inconsistent with earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Misfit {
    pub index: Index,
    pub what: &'static str,
}

/// All groups of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogIndex {
    groups: BTreeMap<GroupId, GroupState>,
    usage: Usage,
}

impl LogIndex {
    pub(super) fn groups(&self) -> impl ExactSizeIterator<Item = (GroupId, &GroupState)> {
        self.groups.iter().map(|(group, state)| (*group, state))
    }

    pub(super) fn group(&self, group: GroupId) -> Option<&GroupState> {
        self.groups.get(&group)
    }

    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }

    /// The first group that misses an entry, and the entry.
    pub(super) fn gap(&self) -> Option<(GroupId, Index)> {
        self.groups.iter().find_map(|(group, state)| Some((*group, Index(state.gap()?))))
    }

    /// The spans in `segment`, by group and key.
    pub(super) fn spans_in(&self, segment: u64) -> Vec<(GroupId, u64)> {
        let mut found = Vec::new();
        for (group, state) in &self.groups {
            let here = state.spans.iter().filter(|(_, span)| span.place.segment == segment);
            found.extend(here.map(|(key, _)| (*group, *key)));
        }
        found
    }

    /// Applies the record at `place`.
    pub(super) fn apply(
        &mut self,
        group: GroupId,
        change: &Change<'_>,
        place: RecordLocation,
    ) -> Result<(), Misfit> {
        let known = !matches!(change, Change::State { .. }) || self.groups.contains_key(&group);
        let state = self.groups.entry(group).or_insert_with(GroupState::empty);
        if let Change::Install { base, .. } | Change::Compacted { base } = change
            && base.last.index.0 == u64::MAX
        {
            let what = "the log would start beyond the last index";
            return Err(Misfit { index: base.last.index, what });
        }
        let mut edit = Edit { state, usage: &mut self.usage, place };
        match change {
            Change::Save { hard_state, first, count } => {
                edit.save(first.0, *count)?;
                edit.state.hard_state = hard_state.unwrap_or(edit.state.hard_state);
            }
            Change::Install { hard_state, base } => edit.install(*hard_state, base),
            Change::Compacted { base } => edit.compact(base),
            Change::State { hard_state, base, next } => {
                let base = base.cloned();
                let spans = Spans::default();
                let told = GroupState { hard_state: *hard_state, base, next: next.0, spans };
                if !known {
                    *edit.state = told;
                } else if !edit.state.same_as_checkpoint(&told) {
                    let what = "a segment's group state differs from the earlier records";
                    return Err(Misfit { index: *next, what });
                }
            }
            Change::Rewritten { first, count } => edit.rewrite(first.0, *count)?,
            Change::Removed => {
                edit.carve(0, u64::MAX);
                self.groups.remove(&group);
            }
        }
        Ok(())
    }
}

/// A change to one group in progress.
struct Edit<'a> {
    state: &'a mut GroupState,
    usage: &'a mut Usage,
    place: RecordLocation,
}

impl Edit<'_> {
    fn save(&mut self, first: u64, count: u32) -> Result<(), Misfit> {
        if count == 0 {
            return Ok(());
        }
        let next = first.checked_add(u64::from(count)).unwrap_or_default();
        if first < self.state.first() || first > self.state.next || next == 0 {
            let what = "saved entries do not follow the ones before";
            return Err(Misfit { index: Index(first), what });
        }
        if first < self.state.next {
            self.carve(first, u64::MAX);
        }
        self.add(first, count);
        self.state.next = next;
        Ok(())
    }

    fn install(&mut self, hard_state: HardState, base: &SnapshotMeta) {
        self.carve(0, u64::MAX);
        self.state.hard_state = hard_state;
        self.state.base = Some(base.clone());
        self.state.next = self.state.first();
    }

    fn compact(&mut self, base: &SnapshotMeta) {
        if base.last.index.next().0 <= self.state.first() {
            // Nothing is dropped. A new group records its initial membership this way.
            self.state.base.get_or_insert_with(|| base.clone());
            return;
        }
        self.carve(0, base.last.index.0);
        self.state.spans.let_go();
        self.state.base = Some(base.clone());
        self.state.next = self.state.next.max(self.state.first());
    }

    fn rewrite(&mut self, first: u64, count: u32) -> Result<(), Misfit> {
        let last = first.saturating_add(u64::from(count)).saturating_sub(1);
        if count == 0 || first < self.state.first() || last >= self.state.next {
            let what = "entries that were copied forward are not in the log";
            return Err(Misfit { index: Index(first), what });
        }
        self.carve(first, last);
        self.add(first, count);
        Ok(())
    }

    fn add(&mut self, first: u64, count: u32) {
        let last = first + u64::from(count) - 1;
        self.put(first, Span { last, record_first: first, place: self.place });
    }

    fn put(&mut self, key: u64, span: Span) {
        self.usage.hold(&span.place);
        self.state.spans.insert(key, span);
    }

    /// Removes the entries `first..=last` from all spans.
    fn carve(&mut self, first: u64, last: u64) {
        let mut before = None;
        let mut behind = None;
        for (key, span) in self.state.spans.take(first, last) {
            self.usage.release(&span.place);
            if key < first {
                before = Some((key, Span { last: first - 1, ..span }));
            }
            if span.last > last {
                behind = Some((last + 1, span));
            }
        }
        for (key, span) in before.into_iter().chain(behind) {
            self.put(key, span);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, Membership, Term};

    use super::*;

    const GROUP: GroupId = GroupId(3);

    fn place(segment: u64) -> RecordLocation {
        RecordLocation { segment, offset: 4096, bytes: 100, seed: 0 }
    }

    fn save(index: &mut LogIndex, first: u64, count: u32, segment: u64) -> Result<(), Misfit> {
        let change = Change::Save { hard_state: None, first: Index(first), count };
        index.apply(GROUP, &change, place(segment))
    }

    fn spans(index: &LogIndex) -> Vec<(u64, u64, u64)> {
        let state = index.group(GROUP).unwrap();
        state.spans.iter().map(|(key, span)| (*key, span.last, span.place.segment)).collect()
    }

    fn base(index: u64) -> SnapshotMeta {
        let last = EntryId { term: Term(1), index: Index(index) };
        SnapshotMeta { last, membership: Membership::default() }
    }

    #[test]
    fn saves_replace_the_tail_and_count_what_is_alive() {
        let mut index = LogIndex::default();
        save(&mut index, 1, 5, 1).unwrap();
        save(&mut index, 6, 5, 1).unwrap();
        save(&mut index, 3, 2, 2).unwrap();
        assert_eq!(spans(&index), [(1, 2, 1), (3, 4, 2)]);
        assert_eq!((index.usage().of(1).spans, index.usage().of(2).spans), (1, 1));
        assert_eq!(save(&mut index, 6, 1, 2).unwrap_err().index, Index(6));
        assert_eq!(save(&mut index, 0, 1, 2).unwrap_err().index, Index(0));
        save(&mut index, 1, 1, 3).unwrap();
        assert_eq!(spans(&index), [(1, 1, 3)]);
        assert_eq!(index.usage().total(), Live { spans: 1, bytes: 100 });
    }

    #[test]
    fn entries_copied_forward_replace_only_themselves() {
        let mut index = LogIndex::default();
        save(&mut index, 1, 9, 1).unwrap();
        let change = Change::Rewritten { first: Index(4), count: 2 };
        index.apply(GROUP, &change, place(2)).unwrap();
        assert_eq!(spans(&index), [(1, 3, 1), (4, 5, 2), (6, 9, 1)]);
        assert_eq!(index.gap(), None);
        let outside = Change::Rewritten { first: Index(9), count: 2 };
        assert!(index.apply(GROUP, &outside, place(2)).is_err());
    }

    #[test]
    fn compaction_drops_the_front_and_install_everything() {
        let mut index = LogIndex::default();
        save(&mut index, 1, 9, 1).unwrap();
        index.apply(GROUP, &Change::Compacted { base: &base(4) }, place(2)).unwrap();
        assert_eq!(spans(&index), [(5, 9, 1)]);
        index.apply(GROUP, &Change::Compacted { base: &base(2) }, place(2)).unwrap();
        assert_eq!(index.group(GROUP).unwrap().first(), 5, "never backwards");
        let install = Change::Install { hard_state: HardState::default(), base: &base(20) };
        index.apply(GROUP, &install, place(2)).unwrap();
        assert_eq!(index.usage().total(), Live::default());
        save(&mut index, 21, 1, 3).unwrap();
        assert_eq!(index.gap(), None);
    }

    #[test]
    fn a_removed_group_holds_nothing_and_another_of_its_id_begins_anew() {
        let mut index = LogIndex::default();
        save(&mut index, 1, 9, 1).unwrap();
        index.apply(GROUP, &Change::Removed, place(2)).unwrap();
        assert_eq!((index.groups().len(), index.usage().total()), (0, Live::default()));
        index.apply(GROUP, &Change::Removed, place(2)).unwrap();
        save(&mut index, 1, 2, 2).unwrap();
        assert_eq!(spans(&index), [(1, 2, 2)]);
    }

    #[test]
    fn a_group_known_from_its_state_alone_misses_its_entries() {
        let mut index = LogIndex::default();
        let hard_state = HardState::default();
        let state = Change::State { hard_state, base: Some(&base(4)), next: Index(8) };
        index.apply(GROUP, &state, place(2)).unwrap();
        assert_eq!(index.gap(), Some((GROUP, Index(5))));
        let change = Change::Rewritten { first: Index(5), count: 3 };
        index.apply(GROUP, &change, place(2)).unwrap();
        assert_eq!(index.gap(), None);
        let other = Change::State { hard_state, base: Some(&base(4)), next: Index(9) };
        assert!(index.apply(GROUP, &other, place(3)).is_err());
    }

    #[test]
    fn compaction_gives_the_memory_of_spans_back() {
        let mut index = LogIndex::default();
        (1..=1000).for_each(|first| save(&mut index, first, 1, 1).unwrap());
        let capacity = |index: &LogIndex| index.group(GROUP).unwrap().spans.0.capacity();
        assert!(capacity(&index) >= 1000);
        index.apply(GROUP, &Change::Compacted { base: &base(990) }, place(2)).unwrap();
        assert!(capacity(&index) <= SPANS_KEPT);
    }
}
