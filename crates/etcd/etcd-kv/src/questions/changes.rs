//! The changes of a range with their authors, a page at a time.

use std::ops::ControlFlow;

use prost::Message;
use quorate_etcd_proto::inspect::{HistoryCursor, HistoryRequest, HistoryResponse, KeyChange};

use super::{Version, Versions};
use crate::{
    Budget, Error, KeyRange, ReadError, Reader, RequestError,
    command::author,
    mvcc::{index::IndexRange, read_view},
    schema,
};

/// The most changes of one page.
const HISTORY_CHANGES_MAX: usize = 1_000;
/// A page ends with the change that takes it to this size.
const HISTORY_PAGE_BYTES: usize = 1 << 20;

/// A page of history that is read slice by slice.
#[derive(Debug)]
pub struct LongHistory {
    versions: Versions,
    page: Page,
}

#[derive(Debug)]
struct Page {
    reader: Reader,
    request: HistoryRequest,
    response: HistoryResponse,
    bytes: usize,
    /// The last key that has had a version at or below the compacted revision. Its older ones only
    /// wait for the purge.
    compacted: Vec<u8>,
}

impl Reader {
    /// Begins a page of the changes that compaction has left. The header holds only `revision`.
    ///
    /// # Errors
    /// [`RequestError::EmptyKey`].
    pub fn long_history(&self, request: &HistoryRequest) -> Result<LongHistory, ReadError> {
        if request.key.is_empty() {
            return Err(RequestError::EmptyKey.into());
        }
        let mut range = IndexRange::new(KeyRange::new(&request.key, &request.range_end));
        if let Some(HistoryCursor { key, revision }) = &request.from {
            // The caller's permission was checked for the range alone.
            range.low = range.low.max(schema::index_key(schema::index_prefix(key), *revision));
        }
        let response = HistoryResponse {
            header: Some(read_view::header(self.revision())),
            compact_revision: self.compact_revision().max(0),
            ..HistoryResponse::default()
        };
        let reader = self.clone();
        let request = request.clone();
        let page = Page { reader, request, response, bytes: 0, compacted: Vec::new() };
        Ok(LongHistory { versions: Versions::new(range), page })
    }
}

impl LongHistory {
    /// Continues within `budget`. Returns the page once it is complete.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<HistoryResponse>, ReadError> {
        let view = self.page.reader.view().clone();
        let page = &mut self.page;
        let has_ended =
            self.versions.advance(&*view, budget, &mut |it, left| page.add(it, left))?;
        Ok(has_ended.then(|| std::mem::take(&mut page.response)))
    }

    /// The approximate size of the page so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.page.bytes
    }
}

impl Page {
    fn add(
        &mut self,
        version: &Version<'_>,
        budget: &mut Budget,
    ) -> Result<ControlFlow<()>, Error> {
        let Version { prefix, meta, .. } = *version;
        let revision = meta.rev.main;
        let compact_revision = self.response.compact_revision;
        if revision <= compact_revision {
            let is_newest = self.compacted != prefix;
            prefix.clone_into(&mut self.compacted);
            if !is_newest || (meta.tombstone && revision < compact_revision) {
                return Ok(ControlFlow::Continue(()));
            }
        }
        if revision < self.request.min_revision {
            return Ok(ControlFlow::Continue(()));
        }
        let key = schema::user_key(prefix)?.into_owned().into();
        let limit =
            Some(self.request.limit as usize).filter(|it| (1..HISTORY_CHANGES_MAX).contains(it));
        if self.response.changes.len() >= limit.unwrap_or(HISTORY_CHANGES_MAX)
            || self.bytes >= HISTORY_PAGE_BYTES
        {
            self.response.next = Some(HistoryCursor { key, revision });
            return Ok(ControlFlow::Break(()));
        }
        let mut change = KeyChange {
            key,
            revision,
            is_deletion: meta.tombstone,
            version: meta.version,
            lease: meta.lease,
            author: author::decode(version.author),
            ..KeyChange::default()
        };
        if !meta.tombstone {
            change.bytes = version.pair_bytes(&**self.reader.view())? as u64;
            if self.request.with_values {
                change.value = self.reader.read_view().load(meta)?.value;
            }
        }
        budget.spend_lookup(change.value.len());
        self.bytes += change.encoded_len();
        self.response.changes.push(change);
        Ok(ControlFlow::Continue(()))
    }
}
