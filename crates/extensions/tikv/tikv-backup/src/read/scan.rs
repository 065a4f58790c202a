//! Scans a range page by page.
//!
//! The only state is the next key, so a split, a merge or a move between two pages changes nothing.
//! A page with fewer pairs than were asked for is the end of the region that answered.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use quorate_tikv_client::{Error as ClientError, Region, Router};
use quorate_tikv_proto::kvrpcpb::{self as pb, Context, KeyError, KvPair};
use quorate_tikv_txn::SnapshotReader;

use super::locks::Resolver;
use crate::{
    ClusterClient, DataSpace, Error,
    client::Scope,
    error::Result,
    record::{Pair, RECORD_ITEMS_MAX},
};

/// A scan is limited by count only, so it begins small and learns the size of values.
const FIRST_PAGE_KEYS: usize = 16;
/// The size that pages aim at.
const PAGE_BYTES: usize = 2 << 20;

pub(crate) struct Scanner<'c> {
    router: &'c Router,
    scope: Scope,
    /// The reader of transactional keys.
    reader: SnapshotReader,
    /// The next key; `None` at the end.
    start: Option<Bytes>,
    /// Empty for no bound.
    end: Bytes,
    /// The number of keys that the next page asks for.
    pub(crate) limit: usize,
    /// The keys and bytes of the last answer with locks, so that pages of locks grow too.
    blocked_size: (usize, usize),
}

impl<'c> Scanner<'c> {
    pub(crate) fn new(
        client: &'c ClusterClient,
        scope: Scope,
        range: Range<Bytes>,
        reader: SnapshotReader,
    ) -> Self {
        let router = client.router_of(scope);
        let Range { start, end } = range;
        let start = Some(start);
        Self { router, scope, reader, start, end, limit: FIRST_PAGE_KEYS, blocked_size: (0, 0) }
    }

    /// The next pairs, without their expiries. A page may be empty; `None` follows the last.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Pair>>> {
        let is_inside = |key: &Bytes| self.end.is_empty() || *key < self.end;
        let Some(start) = self.start.clone().filter(is_inside) else { return Ok(None) };
        let (found, region_end) = match Box::pin(self.request(&start)).await {
            // Servers report "too large" in many ways. Any other refusal recurs with one key.
            Err(Error::Request(ClientError::Refused(_))) if self.limit > 1 => {
                self.limit = 1;
                Box::pin(self.request(&start)).await?
            }
            page => page?,
        };
        let is_in_range =
            |it: &KvPair| it.key >= start && (region_end.is_empty() || it.key < region_end);
        if !found.iter().all(is_in_range) || !found.is_sorted_by(|one, next| one.key < next.key) {
            return Err(Error::Refused("a store answers a scan with keys out of order".into()));
        }
        self.start = match found.last() {
            Some(last) if found.len() >= self.limit => Some([&last.key[..], &[0]].concat().into()),
            _ => (region_end != self.end).then_some(region_end),
        };
        let bytes = found.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let (keys, bytes) = std::mem::take(&mut self.blocked_size).max((found.len(), bytes));
        self.limit = next_limit(self.limit, keys, bytes);
        let pair = |KvPair { key, value, .. }| Pair { key, value, expiry_ms: 0 };
        Ok(Some(found.into_iter().map(pair).collect()))
    }

    /// The pairs from `start` on in one region, and where the range leaves that region.
    async fn request(&mut self, start: &Bytes) -> Result<(Vec<KvPair>, Bytes)> {
        let limit = self.limit.try_into().unwrap_or(u32::MAX);
        if self.scope.space == DataSpace::Txn {
            self.snapshot_page(start, limit).await
        } else {
            self.raw_page(start, limit).await
        }
    }

    async fn raw_page(&self, start: &Bytes, limit: u32) -> Result<(Vec<KvPair>, Bytes)> {
        let Self { router, scope, ref end, .. } = *self;
        let request = |context, region: &Region| pb::RawScanRequest {
            context,
            start_key: start.clone(),
            end_key: region.clip(end),
            limit,
            cf: scope.space.column_family(),
            ..Default::default()
        };
        let (pb::RawScanResponse { kvs, .. }, region) = router.send(start, request).await?;
        match kvs.iter().find_map(|pair| pair.error.as_deref()) {
            Some(error) => Err(ClientError::refusal(error).into()),
            None => Ok((kvs, region.clip(end))),
        }
    }

    /// Repeats the scan until no lock blocks it.
    async fn snapshot_page(&mut self, start: &Bytes, limit: u32) -> Result<(Vec<KvPair>, Bytes)> {
        let Self { router, reader, .. } = *self;
        let mut resolver = Resolver::new(router, reader);
        let mut end = self.end.clone();
        let lock_of =
            |error: &KeyError| error.locked.clone().ok_or_else(|| ClientError::refusal(error));
        loop {
            let request = |context: Option<Context>, region: &Region| pb::ScanRequest {
                context: context.map(|context| resolver.context(context)),
                start_key: start.clone(),
                end_key: region.clip(&end),
                limit,
                version: reader.timestamp,
                ..Default::default()
            };
            let (pb::ScanResponse { pairs, error, .. }, region) =
                router.send(start, request).await?;
            // The store has read nothing, because a prewrite is in flight.
            if let Some(error) = error {
                resolver.pause(&lock_of(&error)?).await?;
                continue;
            }
            end = region.clip(&end);
            let locks = pairs.iter().filter_map(|pair| pair.error.as_deref()).map(lock_of);
            let locks = locks.collect::<Result<Vec<_>, _>>()?;
            let Some(last_lock) = locks.last() else { return Ok((pairs, end)) };
            if let Some(last) = pairs.last().filter(|_| pairs.len() >= self.limit) {
                // TiKV may name a locked key only in its lock.
                end = [&(&last.key).max(&last_lock.key)[..], &[0]].concat().into();
            }
            self.blocked_size = (pairs.len(), pairs.iter().map(Message::encoded_len).sum());
            Box::pin(resolver.resolve(locks)).await?;
        }
    }
}

/// The limit of the next page, after a page with `keys` keys and `bytes` bytes.
fn next_limit(limit: usize, keys: usize, bytes: usize) -> usize {
    let fitting = (keys * PAGE_BYTES).checked_div(bytes).unwrap_or(limit);
    let grown = if keys < limit { limit } else { 2 * limit };
    fitting.min(grown).clamp(1, RECORD_ITEMS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_double_up_to_their_size() {
        assert_eq!(next_limit(16, 16, 160), 32);
        assert_eq!(next_limit(16, 0, 0), 16);
        assert_eq!(next_limit(RECORD_ITEMS_MAX, RECORD_ITEMS_MAX, 10_000), RECORD_ITEMS_MAX);
        assert_eq!(next_limit(16, 16, 4 * PAGE_BYTES), 4);
        assert_eq!(next_limit(1, 1, 4 * PAGE_BYTES), 1);
    }
}
