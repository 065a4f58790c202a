//! One applied state, for reading.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::View;
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use crate::{
    Applied, Budget, LeaseRecord, RangeStream, ReadError, RevisionEvents,
    layers::LayerState,
    lease,
    mvcc::{history, read_view::ReadView},
    read::range,
    schema::State,
    store::known::Caches,
    txn,
};

/// A view of one applied state. Cheap to clone; holding one pins the space of what was purged
/// since.
///
/// Reads are served whatever alarms are raised, as in etcd 3.7; a caller that wants to refuse them
/// checks [`Reader::is_corrupt`].
#[derive(Clone, Debug)]
pub struct Reader {
    view: Arc<dyn View>,
    state: State,
    pub(crate) layers: LayerState,
    caches: Arc<Caches>,
}

impl Reader {
    pub(crate) fn new(
        view: Arc<dyn View>,
        state: State,
        layers: LayerState,
        caches: Arc<Caches>,
    ) -> Self {
        Self { view, state, layers, caches }
    }

    /// The memory of the cache of newest versions.
    pub fn key_cache_bytes(&self) -> usize {
        self.caches.keys.held_bytes()
    }

    /// Drops what was not used since the last call from that cache, down to its share of
    /// `live_bytes` of data.
    pub fn sweep_key_cache(&self, live_bytes: u64) {
        self.caches.keys.sweep(crate::cache::CacheBounds::share_of(live_bytes));
    }

    /// The newest revision; 1 in an empty store.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// The compacted revision: the oldest that can be read; -1 when nothing was ever compacted.
    pub fn compact_revision(&self) -> i64 {
        self.state.compact_revision
    }

    /// The last entry applied to this state.
    pub fn applied(&self) -> Applied {
        self.state.applied
    }

    /// Answers a range. The header holds only `revision`.
    ///
    /// # Errors
    /// Those of [`check::range`](crate::check::range),
    /// [`Compacted`](crate::RequestError::Compacted),
    /// [`FutureRevision`](crate::RequestError::FutureRevision).
    pub fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ReadError> {
        range::range(&self.read_view(), request)
    }

    /// Answers a transaction of ranges.
    ///
    /// # Errors
    /// [`NotReadOnly`](crate::RequestError::NotReadOnly) when
    /// [`check::is_read_only`](crate::check::is_read_only) says no, and those of
    /// [`check::txn`](crate::check::txn) and [`Reader::range`].
    pub fn txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, ReadError> {
        txn::read(&self.read_view(), request)
    }

    /// Starts a streamed range over this state.
    ///
    /// `chunk_bytes` is the target size of a chunk; its last pair may exceed it.
    ///
    /// # Errors
    /// As [`Reader::range`], and [`StreamUnsupported`](crate::RequestError::StreamUnsupported).
    pub fn range_stream(
        &self,
        request: &pb::RangeRequest,
        chunk_bytes: usize,
    ) -> Result<RangeStream, ReadError> {
        RangeStream::new(self.clone(), request, chunk_bytes)
    }

    /// The changes from `from_revision` on: whole revisions, at most `revisions_max`, and none
    /// after `bytes_max` bytes of pairs are reached; but at least one if there is any and
    /// `revisions_max` is not 0.
    ///
    /// # Errors
    /// [`Compacted`](crate::RequestError::Compacted) when `from_revision` lies below the compacted
    /// one.
    pub fn events(
        &self,
        from_revision: i64,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        history::events(&self.read_view(), from_revision, revisions_max, bytes_max)
    }

    /// The pair at `key` just before `revision`: a watch's `prev_kv`. `None` when there was none or
    /// it is compacted (etcd-semantics#watch-prev-kv).
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn key_before(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, ReadError> {
        let before = revision.saturating_sub(1);
        if before < self.state.compact_revision || before <= 0 {
            return Ok(None);
        }
        let read_view = self.read_view();
        if let Ok(found) = read_view.get(key, || Bytes::copy_from_slice(key), before)? {
            return Ok(found);
        }
        let meta = read_view.stored_change(key, before)?;
        Ok((!meta.tombstone).then(|| read_view.load(meta)).transpose()?)
    }

    /// All leases by ascending id.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn leases(&self) -> Result<Vec<(i64, LeaseRecord)>, ReadError> {
        Ok(lease::all(&*self.view)?)
    }

    /// One lease.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn lease(&self, id: i64) -> Result<Option<LeaseRecord>, ReadError> {
        Ok(lease::get(&*self.view, id)?)
    }

    /// The keys attached to a lease, ascending; none for a lease that does not exist.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, ReadError> {
        Ok(lease::keys(&*self.view, id)?)
    }

    /// One slice of [`Reader::lease_keys`]: appends the keys after the last of `keys`. Returns
    /// whether there are no more.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn more_lease_keys(
        &self,
        id: i64,
        keys: &mut Vec<Bytes>,
        budget: &mut Budget,
    ) -> Result<bool, ReadError> {
        Ok(lease::more_keys(&*self.view, id, keys, budget)?)
    }

    /// The same for the ids of [`Reader::leases`].
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn more_lease_ids(
        &self,
        ids: &mut Vec<i64>,
        budget: &mut Budget,
    ) -> Result<bool, ReadError> {
        Ok(lease::more_ids(&*self.view, ids, budget)?)
    }

    /// The first corruption that any reader or writer has found in the state's file.
    pub fn damage(&self) -> Option<quorate_engine::Error> {
        self.view.damage()
    }

    /// The engine's view under this reader, from which a snapshot streams every table of
    /// [`TABLES`](crate::TABLES).
    pub fn view(&self) -> &Arc<dyn View> {
        &self.view
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Whether all compacted versions are purged.
    pub(crate) fn is_purged(&self) -> bool {
        !crate::purge::is_due(&self.state)
    }

    pub(crate) fn read_view(&self) -> ReadView<'_> {
        let State { revision, compact_revision, .. } = self.state;
        ReadView {
            view: &*self.view,
            revision,
            compact_revision,
            counts: Some(&self.caches.counts),
            pages: Some(&self.caches.pages),
            resident: Some(self.caches.resident()),
        }
    }
}
