//! A store's state in memory, beside its engine.

use std::sync::Arc;

use quorate_etcd_proto::etcdserverpb as pb;

use super::event_bytes::EventBytes;
use crate::{
    StoreLimits,
    auth::Tenants,
    cache::KeyCache,
    quotas::Accounts,
    read::{key_counts::KeyCounts, page_counts::PageCounts, point::Resident},
};

/// A transaction with longer lists does not leave them for the next one.
const SPARE_OPERATIONS_MAX: usize = 16;

/// The caches that a store shares with its readers. Every change keeps them up to date.
#[derive(Debug)]
pub(crate) struct Caches {
    pub(crate) keys: KeyCache,
    pub(crate) counts: KeyCounts,
    pub(crate) pages: PageCounts,
    cross_checks: bool,
}

impl Caches {
    pub(crate) fn resident(&self) -> Resident<'_> {
        Resident { cache: &self.keys, cross_checks: self.cross_checks }
    }
}

/// The caches, and the buffers that the writer reuses.
#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) caches: Arc<Caches>,
    pub(crate) limits: StoreLimits,
    pub(crate) accounts: Accounts,
    /// An estimate of the bytes that the rest of the run adds to the history.
    pub(crate) coming_bytes: usize,
    /// The bytes of the keys and values that the current command has stored.
    pub(crate) stored_bytes: usize,
    /// A buffer for encoding.
    pub(crate) scratch: Vec<u8>,
    pub(crate) event_bytes: EventBytes,
    /// The encoded [author](crate::command::author) of the current command; empty if it has none.
    pub(crate) author: Vec<u8>,
    /// An empty transaction, into whose lists the next one is decoded.
    pub(crate) spare_txn: pb::TxnRequest,
}

impl Known {
    /// Empty caches and uncounted quotas for a store at `revision`.
    pub(crate) fn new(revision: i64, limits: StoreLimits, tenants: &Tenants) -> Self {
        let mut accounts = Accounts::default();
        accounts.follow(tenants);
        let caches = Caches {
            keys: KeyCache::new(revision, limits.key_cache_bounds(0)),
            counts: KeyCounts::new(revision, &limits),
            pages: PageCounts::default(),
            cross_checks: limits.cross_checks,
        };
        Self {
            caches: Arc::new(caches),
            limits,
            accounts,
            coming_bytes: 0,
            stored_bytes: 0,
            scratch: Vec::new(),
            event_bytes: EventBytes::default(),
            author: Vec::new(),
            spare_txn: pb::TxnRequest::default(),
        }
    }

    /// Keeps the lists of a transaction that has run.
    pub(crate) fn recycle(&mut self, mut txn: pb::TxnRequest) {
        let lists = [txn.compare.capacity(), txn.success.capacity(), txn.failure.capacity()];
        if lists.iter().all(|capacity| *capacity <= SPARE_OPERATIONS_MAX) {
            prost::Message::clear(&mut txn);
            self.spare_txn = txn;
        }
    }
}
