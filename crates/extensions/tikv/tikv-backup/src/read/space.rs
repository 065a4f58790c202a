//! Reads the pages of one space, with their expiries.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_tikv_client::check_raw_error;
use quorate_tikv_proto::kvrpcpb as pb;
use quorate_tikv_txn::{Patience, SnapshotReader};

use super::{Scanner, ahead::PageSource};
use crate::{
    ClusterClient, DataSpace,
    client::{ClusterClock, Scope},
    error::Result,
    record::{Pair, Record},
};

/// The number of concurrent TTL lookups. A scan returns no TTLs, so each key takes a call.
const TTL_CALLS_AT_ONCE: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct SpaceReader<'c> {
    pub(super) client: &'c ClusterClient,
    pub(super) scope: Scope,
    pub(super) reader: SnapshotReader,
    pub(super) clock: ClusterClock,
    /// Whether the cluster supports TTLs.
    pub(super) has_ttls: bool,
}

impl<'c> PageSource for SpaceReader<'c> {
    type Cursor = Scanner<'c>;

    async fn open(self, range: Range<Bytes>) -> Result<(Scanner<'c>, Bytes)> {
        let end = self.client.router_of(self.scope).region_of(&range.start).await?.clip(&range.end);
        Ok((Scanner::new(self.client, self.scope, range.start..end.clone(), self.reader), end))
    }

    async fn page(self, scanner: &mut Scanner<'c>) -> Result<Option<Vec<Record>>> {
        let Some(mut pairs) = scanner.next_page().await? else { return Ok(None) };
        if self.has_ttls && self.scope.space.has_ttls() {
            let mut live = Vec::with_capacity(pairs.len());
            for chunk in pairs.chunks(TTL_CALLS_AT_ONCE) {
                let lookups = chunk.iter().map(|pair| self.with_expiry(pair));
                live.extend(try_join_all(lookups).await?.into_iter().flatten());
            }
            pairs = live;
        }
        let records = Record::batches(self.scope.space, pairs);
        self.client.pace.pay(records.iter().map(Record::data_bytes).sum()).await;
        Ok(Some(records))
    }
}

impl SpaceReader<'_> {
    /// Looks up a pair's expiry. `None` if the key was deleted, or has expired, since the scan.
    async fn with_expiry(self, pair: &Pair) -> Result<Option<Pair>> {
        let request = |context, _: &_| pb::RawGetKeyTtlRequest {
            context,
            key: pair.key.clone(),
            cf: String::new(),
        };
        let (pb::RawGetKeyTtlResponse { error, ttl, not_found, .. }, _) =
            self.client.router_of(self.scope).send(&pair.key, request).await?;
        check_raw_error(&error)?;
        let expiry_ms =
            if ttl == 0 { 0 } else { self.clock.now_ms().saturating_add(ttl.saturating_mul(1000)) };
        Ok((!not_found).then(|| Pair { expiry_ms, ..pair.clone() }))
    }
}

/// The first `limit` transactional pairs of `range`, whose empty end is no bound, at `timestamp` or
/// now. With `is_v2` they are those of API V2's default keyspace. Locks in the way are resolved.
///
/// # Errors
/// The cluster does not answer or refuses the timestamp, or a lock stays.
pub async fn read_snapshot(
    client: &ClusterClient,
    is_v2: bool,
    range: Range<Bytes>,
    timestamp: Option<u64>,
    limit: usize,
) -> Result<Vec<(Bytes, Bytes)>> {
    let now = client.pd().timestamp().await?;
    let timestamp = timestamp.unwrap_or(now);
    // A read in the future would push live transactions there.
    if timestamp > now {
        return Err(crate::Error::Refused(format!(
            "{timestamp} is above the current timestamp {now}"
        )));
    }
    let scope = Scope { space: DataSpace::Txn, is_v2 };
    let keyspace = client.router_of(scope).keyspace();
    let end = if range.end.is_empty() { keyspace.end() } else { keyspace.key(range.end) };
    let reader = SnapshotReader { timestamp, patience: Patience::Client };
    let mut scanner = Scanner::new(client, scope, keyspace.key(range.start)..end, reader);
    let prefix_bytes = keyspace.key(Bytes::new()).len();
    let mut found = Vec::new();
    while found.len() < limit {
        scanner.limit = scanner.limit.min(limit - found.len());
        let Some(page) = scanner.next_page().await? else { break };
        found.extend(page.into_iter().map(|pair| (pair.key.slice(prefix_bytes..), pair.value)));
    }
    Ok(found)
}
