//! The part of a client's create request that decides which watchers can share a feed.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::WatchCreateRequest;

use crate::{namespace::Namespace, upstream::Caller};

/// Everything that must be equal for watchers to share a feed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    key: Bytes,
    range_end: Bytes,
    filters: BTreeSet<i32>,
    prev_kv: bool,
    pub(super) progress_notify: bool,
    pub(super) caller: Caller,
}

impl Topic {
    pub(super) fn new(caller: Caller, namespace: &Namespace, create: &WatchCreateRequest) -> Self {
        Self {
            // As in etcd, an empty key is the smallest one.
            key: namespace.key(if create.key.is_empty() { &[0] } else { &create.key }),
            range_end: namespace.range_end(&create.range_end),
            // Members ignore unknown filters.
            filters: create.filters.iter().copied().filter(|it| matches!(it, 0 | 1)).collect(),
            prev_kv: create.prev_kv,
            progress_notify: create.progress_notify,
            caller,
        }
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key.len() + self.range_end.len()
    }

    pub(super) fn request(&self, start_revision: i64) -> WatchCreateRequest {
        WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            filters: self.filters.iter().copied().collect(),
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            start_revision,
            ..WatchCreateRequest::default()
        }
    }
}
