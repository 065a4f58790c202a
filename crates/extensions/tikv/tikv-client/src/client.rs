//! Single requests: raw keys, and the records that a transaction has left.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{self as pb, KvPair, MvccInfo};

use crate::{
    ApiVersion, Dialer, Keyspace, Mode, Operation, Pd, Policy, RegionCache, Router,
    error::{Result, check_raw_error},
    operation::SCAN_KEYS_MAX,
};

/// A client of raw keys, which can also inspect transactions. It has [`Policy::FAIL_FAST`].
#[derive(Debug)]
pub struct TikvClient {
    raw: Router,
    txn: Router,
}

/// The lock and the versions of one key of a transaction.
#[derive(Clone, Debug)]
pub struct TxnKeyRecord {
    /// The key, with its prefix under API V2.
    pub key: Bytes,
    /// Its records, of this transaction and of others.
    pub info: MvccInfo,
}

impl TikvClient {
    /// Connects to PD's leader. With `is_v2`, raw keys are those of API V2's default keyspace.
    ///
    /// # Errors
    /// No endpoint names a leader that can be reached.
    pub async fn connect(endpoints: &[String], dialer: impl Dialer, is_v2: bool) -> Result<Self> {
        let pd = Pd::connect(Arc::new(dialer), endpoints, Policy::FAIL_FAST).await?;
        let version = if is_v2 { ApiVersion::V2 } else { ApiVersion::V1 };
        let regions = RegionCache::new(&pd, Keyspace { mode: Mode::Raw, version });
        let raw = Router::new(Arc::new(regions));
        let txn = raw.for_keyspace(Keyspace { mode: Mode::Txn, version: ApiVersion::V1 });
        Ok(Self { raw, txn })
    }

    /// The value of a raw key.
    ///
    /// # Errors
    /// A store refuses the request or cannot be reached.
    pub async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Operation::begin(&self.raw).await?.raw_get(&self.key(key)).await
    }

    /// Sets a raw key.
    ///
    /// # Errors
    /// As [`TikvClient::get`]. The key may have been set anyway.
    pub async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        let pair = KvPair { key: self.key(key), value, ..KvPair::default() };
        Operation::begin(&self.raw).await?.put(&[pair]).await
    }

    /// Deletes a raw key, if it exists.
    ///
    /// # Errors
    /// As [`TikvClient::put`].
    pub async fn delete(&self, key: Bytes) -> Result<()> {
        let key = self.key(key);
        let request = |context, _: &_| pb::RawDeleteRequest {
            context,
            key: key.clone(),
            ..Default::default()
        };
        check_raw_error(&self.raw.send(&key, request).await?.0.error)
    }

    /// The first `limit` raw pairs from `start` up to `end`, which is empty for no bound. Each
    /// region is read at its own moment.
    ///
    /// # Errors
    /// As [`TikvClient::get`].
    pub async fn scan(
        &self,
        start: Bytes,
        end: Bytes,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let prefix_bytes = self.key(Bytes::new()).len();
        let end = if end.is_empty() { self.raw.keyspace().end() } else { self.key(end) };
        let mut rest = self.key(start)..end;
        let mut found = Vec::new();
        let operation = Operation::begin(&self.raw).await?;
        while found.len() < limit && (rest.end.is_empty() || !rest.is_empty()) {
            let asked = u32::try_from(limit - found.len()).unwrap_or(u32::MAX).min(SCAN_KEYS_MAX);
            let (pairs, region_end) = operation.scan_region(&rest, asked, "").await?;
            rest.start = match pairs.last() {
                Some(last) if pairs.len() >= asked as usize => {
                    [&last.key, &[0][..]].concat().into()
                }
                _ => region_end,
            };
            let own = |key: Bytes| key.slice(prefix_bytes.min(key.len())..);
            found.extend(pairs.into_iter().map(|pair| (own(pair.key), pair.value)));
            if rest.start.is_empty() {
                break;
            }
        }
        Ok(found)
    }

    /// One key of each region in which the transaction that began at `start_ts` has left a lock or
    /// a record. If a lock names a primary key, that is among them. Every region is scanned.
    ///
    /// # Errors
    /// As [`TikvClient::get`].
    pub async fn transaction(&self, start_ts: u64) -> Result<Vec<TxnKeyRecord>> {
        let mut start = Bytes::new();
        let mut found = Vec::new();
        loop {
            let request = |context, _: &_| pb::MvccGetByStartTsRequest { context, start_ts };
            let (pb::MvccGetByStartTsResponse { error, key, info, .. }, region) =
                self.txn.send(&start, request).await?;
            check_raw_error(&error)?;
            found.extend(info.filter(|_| !key.is_empty()).map(|info| TxnKeyRecord { key, info }));
            start = region.end.clone();
            if start.is_empty() {
                return self.with_primary(found, start_ts).await;
            }
        }
    }

    async fn with_primary(
        &self,
        mut found: Vec<TxnKeyRecord>,
        start_ts: u64,
    ) -> Result<Vec<TxnKeyRecord>> {
        let mut locks = found.iter().filter_map(|record| record.info.lock.as_ref());
        let primary = locks.find(|lock| lock.start_ts == start_ts).map(|lock| lock.primary.clone());
        if let Some(key) = primary.filter(|key| found.iter().all(|record| record.key != key)) {
            let request = |context, _: &_| pb::MvccGetByKeyRequest { context, key: key.clone() };
            let pb::MvccGetByKeyResponse { error, info, .. } =
                self.txn.send(&key, request).await?.0;
            check_raw_error(&error)?;
            found.insert(0, TxnKeyRecord { key, info: info.unwrap_or_default() });
        }
        Ok(found)
    }

    fn key(&self, key: Bytes) -> Bytes {
        self.raw.keyspace().key(key)
    }
}
