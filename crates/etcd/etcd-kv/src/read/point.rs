//! Reads of one key: from the [cache](crate::cache) as far as it knows, else from the engine.

use bytes::Bytes;
use quorate_engine::View;
use quorate_etcd_proto::mvccpb::KeyValue;

use crate::{
    Error,
    cache::{Cached, KeyCache},
    mvcc::{
        index::{self, AtOnce, Buried},
        read_view::{ReadView, stored_pair},
    },
    schema::{self, KeyMeta, REV, Rev, RevKey},
};

/// A store's cache, as its reads use it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resident<'a> {
    pub(crate) cache: &'a KeyCache,
    /// [`StoreLimits::cross_checks`](crate::StoreLimits::cross_checks).
    pub(crate) cross_checks: bool,
}

impl ReadView<'_> {
    /// The version of `key` that is alive at `revision`, which must not be compacted.
    pub(crate) fn live(&self, key: &[u8], revision: i64) -> Result<AtOnce<KeyMeta>, Error> {
        let meta = match self.cached(key, revision, false) {
            Cached::Newest { meta, .. } => Ok(meta),
            Cached::Previous(_) | Cached::Unknown => self.search(key, revision)?,
        };
        Ok(meta.map(|meta| (!meta.tombstone).then_some(meta)))
    }

    /// The same with its value. `owned_key` gives `key` for a pair that comes from the cache.
    pub(crate) fn get(
        &self,
        key: &[u8],
        owned_key: impl FnOnce() -> Bytes,
        revision: i64,
    ) -> Result<AtOnce<KeyValue>, Error> {
        let (meta, wants_value) = match self.cached(key, revision, true) {
            Cached::Newest { meta, value: Some(value), .. } => {
                return Ok(Ok(Some(meta.pair(owned_key(), value))));
            }
            Cached::Newest { meta, wants_value, .. } => (meta, wants_value),
            Cached::Previous(rev) => {
                let rev_key = schema::rev_key(rev, false);
                return stored_pair(&rev_key, self.view.get(REV, &rev_key)?).map(Some).map(Ok);
            }
            Cached::Unknown => match self.search(key, revision)? {
                Ok(meta) => (meta, false),
                Err(Buried) => return Ok(Err(Buried)),
            },
        };
        if meta.tombstone {
            return Ok(Ok(None));
        }
        let pair = self.load(meta)?;
        // The row of an imported database may disagree with the index.
        let is_as_indexed =
            || pair.key == key && meta.pair(pair.key.clone(), pair.value.clone()) == pair;
        if let Some(resident) = self.resident.filter(|_| wants_value && is_as_indexed()) {
            resident.cache.offer_value(key, meta.rev, &pair.value);
        }
        Ok(Ok(Some(pair)))
    }

    /// Whether the cache knows the place of that version.
    pub(crate) fn is_resident(&self, key: &[u8], revision: i64) -> bool {
        let at = |it: Resident<'_>| it.cache.at(key, revision.min(self.revision), false);
        self.resident.map(at).is_some_and(|cached| cached != Cached::Unknown)
    }

    /// The key in `rev` of that version.
    pub(crate) fn row_of(&self, key: &[u8], revision: i64) -> Result<Option<RevKey>, Error> {
        let meta = match self.cached(key, revision, false) {
            Cached::Newest { meta, .. } => meta,
            Cached::Previous(rev) => return Ok(Some(schema::rev_key(rev, false))),
            Cached::Unknown => self.stored_change(key, revision)?,
        };
        Ok((!meta.tombstone).then(|| meta.rev_key()))
    }

    /// The last change of `key` at `revision`, from the index.
    pub(crate) fn stored_change(&self, key: &[u8], revision: i64) -> Result<KeyMeta, Error> {
        Ok(index::newest(self.view, key, revision)?.unwrap_or(self.absence()))
    }

    /// The last change of a key that the index lacks. The key may have lived up to a deletion that
    /// is purged, and older readers still see it.
    fn absence(&self) -> KeyMeta {
        KeyMeta::deletion(Rev { main: self.compact_revision.max(0), sub: 0 })
    }

    fn search(&self, key: &[u8], revision: i64) -> Result<Result<KeyMeta, Buried>, Error> {
        let meta = index::newest_at_once(self.view, key, revision)?;
        let meta = meta.map(|meta| meta.unwrap_or(self.absence()));
        if let (Some(resident), Ok(meta)) = (self.resident, meta) {
            resident.cache.offer(key, meta, revision.min(self.revision));
        }
        Ok(meta)
    }

    fn cached(&self, key: &[u8], revision: i64, reads_value: bool) -> Cached {
        let Some(Resident { cache, cross_checks }) = self.resident else { return Cached::Unknown };
        let cached = cache.at(key, revision.min(self.revision), reads_value);
        if cfg!(debug_assertions) && cross_checks {
            check(self.view, key, revision, &cached);
        }
        cached
    }
}

/// Asserts that the engine gives the same answer, unless it is damaged.
#[inline(never)] // bench/instructions.py leaves it out by its name.
pub(crate) fn check(view: &dyn View, key: &[u8], revision: i64, cached: &Cached) {
    let stored = || index::newest(view, key, revision).map(|it| it.filter(|it| !it.tombstone)).ok();
    match cached {
        Cached::Newest { meta, value, .. } => {
            let live = (!meta.tombstone).then_some(*meta);
            debug_assert_eq!(stored().unwrap_or(live), live, "cached {}", key.escape_ascii());
            let (Some(value), rev_key) = (value, meta.rev_key()) else { return };
            let Ok(row) = view.get(REV, &rev_key) else { return };
            let pair = meta.pair(Bytes::copy_from_slice(key), value.clone());
            debug_assert_eq!(stored_pair(&rev_key, row).ok(), Some(pair), "a cached value");
        }
        Cached::Previous(rev) => debug_assert!(
            stored().is_none_or(|live| live.is_some_and(|meta| meta.rev == *rev)),
            "cached predecessor of {}",
            key.escape_ascii()
        ),
        Cached::Unknown => {}
    }
}
