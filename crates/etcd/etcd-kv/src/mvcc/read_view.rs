//! An engine view with the revisions that bound what may be read.

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_engine::View;
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use super::pair_fields::PairFields;
use crate::{
    Error, ReadError, RequestError,
    read::{key_counts::KeyCounts, page_counts::PageCounts, point::Resident},
    schema::{self, KeyMeta, REV},
};

/// The state that a read sees: the engine's view, the current revision and the compacted one.
/// Inside a transaction the view holds its own writes as well, and the current revision is its own
/// once it has written (etcd-semantics#txn-sees-itself).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadView<'a> {
    pub view: &'a dyn View,
    pub revision: i64,
    pub compact_revision: i64,
    /// `None` wherever the state depends on the read: it never depends on a member's cached counts.
    pub counts: Option<&'a KeyCounts>,
    /// `None` for the writer, whose newest revision may still change.
    pub pages: Option<&'a PageCounts>,
    /// `None` for a view that hides some of the store's changes.
    pub resident: Option<Resident<'a>>,
}

impl ReadView<'_> {
    /// The revision that a request means: none and negative ones mean the current one
    /// (etcd-semantics#range-revision).
    pub(crate) fn resolve(&self, requested: i64) -> Result<i64, RequestError> {
        if requested > self.revision {
            return Err(RequestError::FutureRevision);
        }
        let revision = if requested <= 0 { self.revision } else { requested };
        if revision < self.compact_revision {
            return Err(RequestError::Compacted);
        }
        Ok(revision)
    }

    /// Loads the pair that `meta` describes, with its value.
    pub(crate) fn load(&self, meta: KeyMeta) -> Result<KeyValue, Error> {
        let key = meta.rev_key();
        stored_pair(&key, self.view.get(REV, &key)?)
    }
}

/// Decodes the value that was looked up at a key of `rev` that the index names.
pub(crate) fn stored_pair(key: &[u8], value: Option<Bytes>) -> Result<KeyValue, Error> {
    let missing = || schema::malformed(REV, "history (a change is missing)", key);
    let row = value.ok_or_else(missing)?;
    match PairFields::of(&row) {
        Some(fields) => Ok(fields.share(row)),
        None => decode_pair(key, row),
    }
}

/// Reads a value of `rev`.
pub(crate) fn decode_pair(key: &[u8], bytes: impl Buf) -> Result<KeyValue, Error> {
    KeyValue::decode(bytes).map_err(|_| schema::malformed(REV, "pair", key))
}

/// The header of a reply.
pub(crate) fn header(revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader { revision, ..pb::ResponseHeader::default() }
}

/// Separates a refusal, which is a reply, from a store failure, which is fatal.
pub(crate) fn split<T>(result: Result<T, ReadError>) -> Result<Result<T, RequestError>, Error> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(ReadError::Request(error)) => Ok(Err(error)),
        Err(ReadError::Store(error)) => Err(error),
    }
}
