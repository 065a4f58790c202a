//! A cache of history reads, shared by all watches.
//!
//! A thousand watches of one key get the same previous values, and, when they have fallen behind
//! together, the same revisions. What one of them reads from storage is cached for the others,
//! within a byte limit, so that all share one copy. Small events are shared in their encoded form
//! instead, by the hub.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_etcd_kv::{
    Budget, ChangeSearch, KeyRange, LargeRevision, Predecessor, ReadError, Reader, RevisionEvents,
    TakeEvent,
    watch::{ChangeId, History, VisitKey, is_shared_encoded},
};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_vfs::{disk_wait, file_error};

type Run = Vec<Arc<RevisionEvents>>;

/// The most recent reads.
#[derive(Debug)]
pub(crate) struct HistoryCache {
    bytes_max: usize,
    kept: Mutex<Kept>,
}

/// Invariant: `order` names each entry once, the oldest first, and `bytes` is the sum of theirs.
#[derive(Debug, Default)]
struct Kept {
    /// By revision and key, the pair that an event replaced.
    before: BTreeMap<i64, BTreeMap<Bytes, KeyValue>>,
    revisions: BTreeMap<i64, Arc<RevisionEvents>>,
    order: VecDeque<(usize, Name)>,
    bytes: usize,
    /// The number of entries that came since the last aging, evicted ones included.
    added: usize,
}

/// The key of a cache entry.
#[derive(Debug)]
enum Name {
    Before(i64, Bytes),
    Revision(i64),
}

impl HistoryCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, kept: Mutex::default() }
    }

    /// The first revisions of `wanted` as far as they are cached, and the rest of `bytes_max`.
    fn revisions(&self, wanted: &[i64], mut bytes_max: usize) -> (Run, usize) {
        let kept = self.kept.lock();
        let mut run = Vec::new();
        for revision in wanted.iter().map_while(|revision| kept.revisions.get(revision)) {
            run.push(Arc::clone(revision));
            bytes_max = bytes_max.saturating_sub(pair_bytes(revision));
            if bytes_max == 0 {
                break;
            }
        }
        (run, bytes_max)
    }

    fn before(&self, revision: i64, key: &[u8]) -> Option<KeyValue> {
        self.kept.lock().before.get(&revision)?.get(key).cloned()
    }

    /// Whether an entry of this size is cached: empty ones are not, nor those larger than the
    /// cache.
    fn has_room(&self, bytes: usize) -> bool {
        bytes > 0 && bytes <= self.bytes_max
    }

    /// Caches revisions. Those that another stream has read are replaced by its copy.
    fn keep_revisions(&self, run: &mut Run) {
        let mut kept = self.kept.lock();
        for read in run {
            let bytes = pair_bytes(read) + read.events.len() * OVERHEAD_BYTES;
            if let Some(known) = kept.revisions.get(&read.revision) {
                *read = Arc::clone(known);
            } else if self.has_room(bytes) {
                kept.revisions.insert(read.revision, Arc::clone(read));
                kept.note(bytes, Name::Revision(read.revision), self.bytes_max);
            }
        }
    }

    fn keep_before(&self, revision: i64, pair: &KeyValue) {
        let bytes = pair.key.len() + pair.value.len() + OVERHEAD_BYTES;
        if !self.has_room(bytes) {
            return;
        }
        let mut kept = self.kept.lock();
        let of_revision = kept.before.entry(revision).or_default();
        if of_revision.insert(pair.key.clone(), pair.clone()).is_none() {
            kept.note(bytes, Name::Before(revision, pair.key.clone()), self.bytes_max);
        }
    }

    /// Drops the entries that came before the last call. Returns the bytes of the others.
    pub(crate) fn age(&self) -> usize {
        let mut kept = self.kept.lock();
        let recent = std::mem::take(&mut kept.added);
        while kept.order.len() > recent {
            kept.evict_oldest();
        }
        kept.order.shrink_to(2 * recent);
        kept.bytes
    }

    /// Clears the cache, after the state was replaced.
    pub(crate) fn clear(&self) {
        *self.kept.lock() = Kept::default();
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.kept.lock().bytes
    }
}

impl Kept {
    /// Accounts for a new entry, and evicts the oldest ones beyond the limit.
    fn note(&mut self, bytes: usize, name: Name, bytes_max: usize) {
        self.bytes += bytes;
        self.order.push_back((bytes, name));
        self.added = self.added.saturating_add(1);
        while self.bytes > bytes_max {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let (bytes, oldest) = self.order.pop_front().expect("`order` names each entry");
        self.bytes -= bytes;
        self.forget(&oldest);
    }

    fn forget(&mut self, name: &Name) {
        match name {
            Name::Revision(revision) => drop(self.revisions.remove(revision)),
            Name::Before(revision, key) => {
                let Some(of_revision) = self.before.get_mut(revision) else { return };
                of_revision.remove(key);
                if of_revision.is_empty() {
                    self.before.remove(revision);
                }
            }
        }
    }
}

/// The approximate overhead of a cached pair.
const OVERHEAD_BYTES: usize = 160;

/// The bytes of a revision's keys and values.
fn pair_bytes(revision: &RevisionEvents) -> usize {
    let pairs = revision.events.iter().filter_map(|event| event.kv.as_ref());
    pairs.map(|kv| kv.key.len() + kv.value.len()).sum()
}

/// A reader's history, through the cache.
#[derive(Debug)]
pub(crate) struct CachedHistory<'a> {
    pub(crate) reader: &'a Reader,
    pub(crate) cache: &'a HistoryCache,
}

impl History for CachedHistory<'_> {
    fn revision(&self) -> i64 {
        self.reader.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.reader.compact_revision()
    }

    fn changed_keys(&self, from_revision: i64, visit: &mut VisitKey<'_>) -> Result<(), ReadError> {
        self.reader.changed_keys(from_revision, visit)
    }

    fn revisions(&self, wanted: &[i64], bytes_max: usize) -> Result<Run, ReadError> {
        // The reader refuses a revision that is compacted, even if it is cached.
        if wanted.first().is_some_and(|first| *first < self.reader.compact_revision()) {
            return self.reader.revisions(wanted, bytes_max);
        }
        let (mut run, bytes_left) = self.cache.revisions(wanted, bytes_max);
        if run.is_empty() || (run.len() < wanted.len() && bytes_left > 0) {
            let mut read = self.reader.revisions(wanted.split_at(run.len()).1, bytes_left)?;
            self.cache.keep_revisions(&mut read);
            run.append(&mut read);
        }
        Ok(run)
    }

    fn changes(&self, wanted: &[ChangeId], bytes_max: usize) -> Result<Run, ReadError> {
        self.reader.changes(wanted, bytes_max)
    }

    fn large_revision(
        &self,
        from_revision: i64,
        changes_max: usize,
    ) -> Result<Option<LargeRevision>, ReadError> {
        self.reader.large_revision(from_revision, changes_max)
    }

    fn search(
        &self,
        search: &mut ChangeSearch,
        keys: KeyRange<'_>,
        budget: &mut Budget,
        take: &mut TakeEvent<'_>,
    ) -> Result<bool, ReadError> {
        self.reader.search(search, keys, budget, take)
    }

    fn before_wait(&self) -> Result<(), ReadError> {
        let refused = |source| file_error("history".as_ref(), "wait for a scan", source);
        disk_wait::before_wait().map_err(|source| ReadError::Store(refused(source).into()))
    }

    fn prefetch_places(&self, changes: &mut dyn Iterator<Item = &KeyValue>) {
        self.reader.prefetch_places(changes);
    }

    fn prefetch_previous(
        &self,
        changes: &mut dyn Iterator<Item = (&KeyValue, Option<Predecessor>)>,
    ) {
        self.reader.prefetch_previous(changes);
    }

    fn previous(
        &self,
        change: &KeyValue,
        place: Option<Predecessor>,
    ) -> Result<Option<KeyValue>, ReadError> {
        let revision = change.mod_revision;
        let known = self.cache.before(revision, &change.key);
        if known.is_some() && revision > self.reader.compact_revision() {
            return Ok(known);
        }
        let found = self.reader.previous(change, place)?;
        // An event without a place may belong to a large revision, whose encodings are not shared.
        if let Some(kv) = &found
            && (place.is_none() || !is_shared_encoded(change, Some(kv)))
        {
            self.cache.keep_before(revision, kv);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_kv::{Command, Committed, Store};
    use quorate_etcd_proto::etcdserverpb::{CompactionRequest, PutRequest};

    use super::*;

    const VALUE_BYTES: usize = 1000;

    fn apply(store: &mut Store, command: &Command) {
        let index = store.applied().index + 1;
        let bytes = command.encode();
        let entry =
            Committed { index, term: 1, command: Some(&bytes), reply_bytes_max: usize::MAX };
        store.apply(&[entry], Durability::Relaxed).unwrap();
    }

    fn store(puts: u8) -> Store {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for number in 0..puts {
            let value = Bytes::from(vec![number; VALUE_BYTES]);
            apply(
                &mut store,
                &Command::Put(PutRequest { key: "a".into(), value, ..Default::default() }),
            );
        }
        store
    }

    fn before(history: &CachedHistory<'_>, mod_revision: i64) -> Option<KeyValue> {
        let change = KeyValue { key: "a".into(), mod_revision, ..KeyValue::default() };
        history.previous(&change, None).unwrap()
    }

    #[test]
    fn what_one_has_read_all_the_others_share() {
        let reader = store(5).reader();
        let cache = HistoryCache::new(1 << 20);
        let history = CachedHistory { reader: &reader, cache: &cache };
        let before = |revision| before(&history, revision).unwrap().value;
        assert_eq!(before(4).as_ptr(), before(4).as_ptr());
        assert_eq!((before(4)[0], before(5)[0]), (1, 2));
        let run = |wanted: &[i64]| history.revisions(wanted, 1 << 20).unwrap();
        let some = run(&[3, 5]);
        let all = run(&[3, 4, 5, 6]);
        assert!(Arc::ptr_eq(&some[0], &all[0]) && Arc::ptr_eq(&some[1], &all[2]));
        assert_eq!(all, reader.events(3, 10, 1 << 20).unwrap());
        assert_eq!(history.revisions(&[3, 4, 5], 2 * VALUE_BYTES).unwrap().len(), 2);
    }

    #[test]
    fn it_keeps_no_more_than_its_bytes() {
        let reader = store(20).reader();
        let cache = HistoryCache::new(5 * VALUE_BYTES);
        let history = CachedHistory { reader: &reader, cache: &cache };
        for revision in 3..=20 {
            before(&history, revision);
            assert!(cache.bytes() <= 5 * VALUE_BYTES);
        }
        assert!(cache.bytes() > 3 * VALUE_BYTES);
        history.revisions(&(2..=20).collect::<Vec<_>>(), 1 << 20).unwrap();
        assert!(cache.bytes() <= 5 * VALUE_BYTES);
        cache.clear();
        assert_eq!(cache.bytes(), 0);
    }

    /// A lookup must not scan all entries, up to 29,000, under the lock that all watches wait for.
    #[test]
    fn what_is_kept_is_found_by_its_name() {
        let reader = store(20).reader();
        let cache = HistoryCache::new(1 << 20);
        let history = CachedHistory { reader: &reader, cache: &cache };
        (3..=20).chain(3..=20).for_each(|revision| drop(before(&history, revision)));
        assert_eq!(cache.bytes(), 18 * (VALUE_BYTES + 1 + OVERHEAD_BYTES), "each once");
        let kept = cache.kept.lock();
        assert_eq!((kept.order.len(), kept.before.len(), kept.before[&7].len()), (18, 18, 1));
        drop(kept);
        let small = HistoryCache::new(2 * (VALUE_BYTES + 1 + OVERHEAD_BYTES));
        let history = CachedHistory { reader: &reader, cache: &small };
        (3..=20).for_each(|revision| drop(before(&history, revision)));
        let kept = small.kept.lock();
        assert_eq!(kept.before.keys().copied().collect::<Vec<_>>(), [19, 20]);
    }

    #[test]
    fn what_is_compacted_is_gone_for_all() {
        let mut store = store(5);
        let cache = HistoryCache::new(1 << 20);
        let reader = store.reader();
        let history = CachedHistory { reader: &reader, cache: &cache };
        before(&history, 4).unwrap();
        history.revisions(&[3], 1 << 20).unwrap();
        apply(&mut store, &Command::Compaction(CompactionRequest { revision: 4, physical: false }));
        let reader = store.reader();
        let history = CachedHistory { reader: &reader, cache: &cache };
        assert_eq!(before(&history, 4), None);
        assert!(history.revisions(&[3], 1 << 20).is_err());
    }

    #[test]
    fn aging_drops_what_came_before_the_last_aging() {
        let reader = store(5).reader();
        let cache = HistoryCache::new(1 << 20);
        let history = CachedHistory { reader: &reader, cache: &cache };
        let kept_after = |revisions: &[i64]| {
            history.revisions(revisions, 1 << 20).unwrap();
            assert_eq!(cache.age(), cache.bytes());
            cache.kept.lock().revisions.keys().copied().collect::<Vec<_>>()
        };
        assert_eq!(kept_after(&[3, 4]), [3, 4]);
        assert_eq!(kept_after(&[5]), [5]);
        assert_eq!(cache.age(), 0);
    }
}
