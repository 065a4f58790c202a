//! The keys that past revisions changed, shared by all watchers that are behind.
//!
//! History is stored by revision, so finding the changes of some keys takes a scan of all of it.
//! The first stream that needs a part scans it for its keys, and decodes no value. Every stream
//! then looks its own keys up in the result, and reads only the changes that concern it.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::{ControlFlow, Range},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use prost::encoding::{decode_varint, encode_varint};

use super::{CATCH_UP_REVISIONS_MAX, ChangeId, History, WatchLimits, range_index::KeySet};
use crate::ReadError;

/// A span ends with the revision that reaches this many changes.
const SPAN_CHANGES_MAX: usize = 2048;
/// The keys of one block, of which only the first is stored whole.
const BLOCK_KEYS: usize = 16;
/// The approximate memory of a span beyond its blocks.
const SPAN_OVERHEAD_BYTES: usize = 192;
/// The locks that scans of different spans rarely share. A prime, since spans are often equally
/// long.
const SCAN_LOCKS: usize = 31;

/// The keys that the revisions `first..=last` changed. None of these revisions is large.
#[derive(Debug)]
pub(super) struct KeySpan {
    first: i64,
    pub(super) last: i64,
    /// The mean number of changes in one of its revisions, rounded down.
    pub(super) revision_changes: usize,
    /// The changes, sorted by key. Each is four varints and the rest of its key: its revision less
    /// `first`, its sub revision, the bytes that it shares with the key before it, and the length
    /// of that rest.
    changes: Box<[u8]>,
    /// The offsets of the changes that share nothing with the one before them.
    blocks: Box<[usize]>,
}

impl KeySpan {
    /// Scans from `first` on, up to `last` at most. It ends before a large revision.
    fn scan<H: History + ?Sized>(
        history: &H,
        first: i64,
        mut last: i64,
        limits: &WatchLimits,
    ) -> Result<Self, ReadError> {
        let mut keys = Vec::new();
        let mut changes = Vec::<(Range<usize>, ChangeId)>::new();
        let mut revisions = 0;
        let mut revision_start = 0;
        let mut bytes = 0;
        history.changed_keys(first, &mut |id, key, pair_bytes| {
            let revision = id.revision;
            let begins = changes.last().is_none_or(|(_, previous)| previous.revision != revision);
            if begins {
                revision_start = changes.len();
            }
            let is_full = revisions >= CATCH_UP_REVISIONS_MAX
                || changes.len() >= SPAN_CHANGES_MAX
                || bytes >= limits.pull_bytes_max.max(1);
            let is_large = changes.len() - revision_start >= limits.revision_changes_max;
            if revision > last || (begins && is_full) || is_large {
                changes.truncate(revision_start);
                last = last.min(revision - 1);
                return ControlFlow::Break(());
            }
            revisions += usize::from(begins);
            bytes += pair_bytes;
            changes.push((keys.len()..keys.len() + key.len(), id));
            keys.extend_from_slice(key);
            ControlFlow::Continue(())
        })?;
        let changes = changes.into_iter().filter_map(|(at, id)| Some((keys.get(at)?, id)));
        Ok(Self::new(first, last, changes.collect()))
    }

    fn new(first: i64, last: i64, mut sorted: Vec<(&[u8], ChangeId)>) -> Self {
        let revisions = sorted.chunk_by(|one, next| one.1.revision == next.1.revision).count();
        let revision_changes = sorted.len() / revisions.max(1);
        sorted.sort_unstable();
        let mut changes = Vec::new();
        let mut blocks = Vec::new();
        for block in sorted.chunks(BLOCK_KEYS) {
            blocks.push(changes.len());
            let mut previous: &[u8] = &[];
            for (key, ChangeId { revision, sub }) in block {
                let shared = previous.iter().zip(*key).take_while(|(a, b)| a == b).count();
                let rest = key.split_at(shared).1;
                let id = [revision.abs_diff(first), (*sub).into()];
                for number in id.into_iter().chain([shared as u64, rest.len() as u64]) {
                    encode_varint(number, &mut changes);
                }
                changes.extend_from_slice(rest);
                previous = key;
            }
        }
        Self { first, last, revision_changes, changes: changes.into(), blocks: blocks.into() }
    }

    /// Visits each change of `keys` with its id, by key.
    pub(super) fn visit_set(&self, keys: &KeySet, mut visit: impl FnMut(ChangeId)) {
        let start = keys.start();
        let is_before = |at: &usize| self.change(*at).is_some_and(|change| change.rest < start);
        // The block before the first one at or above `start` may end with such keys.
        let block = self.blocks.partition_point(is_before).saturating_sub(1);
        self.visit_from(self.blocks.get(block).copied().unwrap_or(0), |key, id| {
            if key >= start {
                if keys.ends_before(key) {
                    return ControlFlow::Break(());
                }
                visit(id);
            }
            ControlFlow::Continue(())
        });
    }

    /// Visits each change with its id, by key.
    pub(super) fn visit_all(&self, mut visit: impl FnMut(&[u8], ChangeId)) {
        self.visit_from(0, |key, id| {
            visit(key, id);
            ControlFlow::Continue(())
        });
    }

    fn visit_from(&self, mut at: usize, mut visit: impl FnMut(&[u8], ChangeId) -> ControlFlow<()>) {
        let mut key = Vec::new();
        while let Some(change) = self.change(at) {
            key.truncate(change.shared);
            key.extend_from_slice(change.rest);
            if visit(&key, change.id).is_break() {
                return;
            }
            at = change.end;
        }
    }

    /// The change at an offset; `None` behind the last.
    fn change(&self, at: usize) -> Option<Change<'_>> {
        let mut input = self.changes.get(at..).filter(|input| !input.is_empty())?;
        let revision = self.first.checked_add_unsigned(decode_varint(&mut input).ok()?)?;
        let id = ChangeId { revision, sub: decode_varint(&mut input).ok()?.try_into().ok()? };
        let shared = decode_varint(&mut input).ok()?.try_into().ok()?;
        let length: usize = decode_varint(&mut input).ok()?.try_into().ok()?;
        let rest = input.split_off(..length)?;
        Some(Change { id, shared, rest, end: self.changes.len() - input.len() })
    }

    fn bytes(&self) -> usize {
        self.changes.len() + size_of_val(&*self.blocks) + SPAN_OVERHEAD_BYTES
    }
}

/// One decoded entry of a span.
struct Change<'a> {
    id: ChangeId,
    shared: usize,
    rest: &'a [u8],
    /// The offset of the next entry.
    end: usize,
}

/// The spans that were scanned last, within [`WatchLimits::key_index_bytes_max`].
///
/// A span stays true when its revisions are compacted, since no watcher reads those.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    spans: Mutex<Spans>,
    /// Held during a scan, by its first revision. Streams that have met at the end of the index
    /// would otherwise each scan the rest of history.
    scans: [Mutex<()>; SCAN_LOCKS],
}

/// Invariant: `order` names each span once, the oldest first, and `bytes` is the sum of theirs.
#[derive(Debug, Default)]
struct Spans {
    by_first: BTreeMap<i64, Arc<KeySpan>>,
    order: VecDeque<i64>,
    bytes: usize,
}

impl KeyIndex {
    /// A span that holds `revision`, if one is known. It may reach beyond the caller's view.
    pub(super) fn get(&self, revision: i64) -> Option<Arc<KeySpan>> {
        let spans = lock(&self.spans);
        let (_, span) = spans.by_first.range(..=revision).next_back()?;
        (span.last >= revision).then(|| Arc::clone(span))
    }

    /// Scans a span from `revision` on, or waits for the stream that does. It ends before
    /// `revision` if that is large, or beyond `history`.
    pub(super) fn scan<H: History + ?Sized>(
        &self,
        history: &H,
        revision: i64,
        limits: &WatchLimits,
    ) -> Result<Arc<KeySpan>, ReadError> {
        let nth = usize::try_from(revision).unwrap_or(0) % SCAN_LOCKS;
        let _scanning = match self.scans.get(nth).map(|scan| (scan, scan.try_lock().ok())) {
            Some((scan, None)) => {
                history.before_wait()?;
                Some(lock(scan))
            }
            free => free.and_then(|(_, guard)| guard),
        };
        if let Some(span) = self.get(revision) {
            return Ok(span);
        }
        let known = lock(&self.spans).by_first.range(revision..).next().map(|(first, _)| *first);
        let last = known.map_or(i64::MAX, |first| first - 1).min(history.revision());
        let span = Arc::new(KeySpan::scan(history, revision, last, limits)?);
        if span.last >= revision {
            lock(&self.spans).insert(&span, limits.key_index_bytes_max);
        }
        Ok(span)
    }

    /// Drops the spans that end below `revision`.
    pub(super) fn drop_before(&self, revision: i64) {
        let Spans { by_first, order, bytes } = &mut *lock(&self.spans);
        let dropped = by_first.extract_if(..revision, |_, span| span.last < revision);
        *bytes -= dropped.map(|(_, span)| span.bytes()).sum::<usize>();
        order.retain(|first| by_first.contains_key(first));
    }

    pub(super) fn bytes(&self) -> usize {
        lock(&self.spans).bytes
    }
}

impl Spans {
    fn insert(&mut self, span: &Arc<KeySpan>, bytes_max: usize) {
        if span.bytes() > bytes_max || self.by_first.contains_key(&span.first) {
            return;
        }
        self.by_first.insert(span.first, Arc::clone(span));
        self.order.push_back(span.first);
        self.bytes += span.bytes();
        while self.bytes > bytes_max {
            let Some(oldest) = self.order.pop_front() else { break };
            self.bytes -= self.by_first.remove(&oldest).map_or(0, |span| span.bytes());
        }
    }
}

/// A panic in a scan leaves nothing half done, and must not stop the other streams.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use quorate_test_support::cases;

    use super::*;
    use crate::KeyRange;

    proptest! {
        #![proptest_config(ProptestConfig { cases: cases(100, 1000), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn span_finds_the_changes_of_any_key_set(
            keys in vec(vec(0..3u8, 1..4), 0..100),
            key in vec(0..3u8, 1..3),
            end in vec(0..4u8, 0..3),
        ) {
            let ids = (21..).map(|nth: u32| ChangeId { revision: (nth / 3).into(), sub: nth % 3 });
            let changes: Vec<_> = keys.iter().map(Vec::as_slice).zip(ids).collect();
            let span = KeySpan::new(7, 200, changes.clone());
            let mut found = Vec::new();
            if let Some(set) = KeySet::from_request(&key, &end) {
                span.visit_set(&set, |id| found.push(id));
            }
            found.sort_unstable();
            let inside = changes.iter().filter(|(it, _)| KeyRange::new(&key, &end).contains(it));
            prop_assert_eq!(found, inside.map(|(_, id)| *id).collect::<Vec<_>>());
        }
    }
}
