//! Single requests to a cluster that speaks TiKV's API, routed like those of the loads.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{self as pb, KvPair, MvccInfo};

use super::{
    keyspace::{ApiVersion, Keyspace, Mode},
    placement::{Pd, RegionCache},
    requests::{Operation, SCAN_KEYS_MAX},
    router::{Router, check_raw_error},
};
use crate::{Error, client::Dial};

const RAW_DELETE: &str = "/tikvpb.Tikv/RawDelete";
const MVCC_BY_KEY: &str = "/tikvpb.Tikv/MvccGetByKey";
const MVCC_BY_START_TS: &str = "/tikvpb.Tikv/MvccGetByStartTs";

/// A client of raw keys, which can also inspect transactions. It follows regions that split, merge
/// and move. After a broken connection, connect again.
#[derive(Debug)]
pub struct TikvClient<D> {
    raw: Router<D>,
    txn: Router<D>,
}

/// The lock and the versions of one key of a transaction.
#[derive(Clone, Debug)]
pub struct TxnKeyRecord {
    /// The key, with its prefix if it is one of API V2.
    pub key: Bytes,
    /// Its records, of this transaction and of others.
    pub info: MvccInfo,
}

impl<D: Dial> TikvClient<D> {
    /// Connects to PD's leader. With `is_v2`, raw keys are those of API V2's default keyspace.
    ///
    /// # Errors
    /// No endpoint names a leader that answers.
    pub async fn connect(endpoints: &[String], dial: &D, is_v2: bool) -> Result<Self, Error> {
        let pd = typed(Pd::connect(endpoints, dial)).await?;
        let router = |mode, version| {
            Router::new(Arc::new(RegionCache::new(&pd, Keyspace { mode, version })), dial)
        };
        let version = if is_v2 { ApiVersion::V2 } else { ApiVersion::V1 };
        Ok(Self { raw: router(Mode::Raw, version), txn: router(Mode::Txn, ApiVersion::V1) })
    }

    /// The value of a raw key.
    ///
    /// # Errors
    /// A store refuses the request or cannot be reached. So for all requests.
    pub async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Error> {
        typed(async { Operation::begin(&self.raw).await?.raw_get(&self.key(key)).await }).await
    }

    /// Sets a raw key.
    ///
    /// # Errors
    /// As [`TikvClient::get`]. The key may have been set anyway.
    pub async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Error> {
        let pair = KvPair { key: self.key(key), value, ..KvPair::default() };
        typed(async { Operation::begin(&self.raw).await?.put(&[pair]).await }).await
    }

    /// Deletes a raw key, if it exists.
    ///
    /// # Errors
    /// As [`TikvClient::put`].
    pub async fn delete(&self, key: Bytes) -> Result<(), Error> {
        let key = self.key(key);
        let request = |context, _: &_| pb::RawDeleteRequest {
            context,
            key: key.clone(),
            ..Default::default()
        };
        typed(async {
            let answer: pb::RawDeleteResponse = self.raw.send(RAW_DELETE, &key, request).await?.0;
            check_raw_error(&answer.error)
        })
        .await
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
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let prefix_bytes = self.key(Bytes::new()).len();
        let end = if end.is_empty() { self.raw.regions.keyspace.end() } else { self.key(end) };
        let (mut rest, mut found) = (self.key(start)..end, Vec::new());
        typed(async {
            let operation = Operation::begin(&self.raw).await?;
            while found.len() < limit && (rest.end.is_empty() || !rest.is_empty()) {
                let asked =
                    u32::try_from(limit - found.len()).unwrap_or(u32::MAX).min(SCAN_KEYS_MAX);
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
        })
        .await
    }

    /// One key of each region in which the transaction that began at `start_ts` has left a lock or
    /// a record. If a lock names a primary key, that is among them. Reads all regions whole.
    ///
    /// # Errors
    /// As [`TikvClient::get`].
    pub async fn transaction(&self, start_ts: u64) -> Result<Vec<TxnKeyRecord>, Error> {
        typed(async {
            let (mut start, mut found) = (Bytes::new(), Vec::new());
            loop {
                let request = |context, _: &_| pb::MvccGetByStartTsRequest { context, start_ts };
                let (pb::MvccGetByStartTsResponse { error, key, info, .. }, region) =
                    self.txn.send(MVCC_BY_START_TS, &start, request).await?;
                check_raw_error(&error)?;
                found.extend(
                    info.filter(|_| !key.is_empty()).map(|info| TxnKeyRecord { key, info }),
                );
                start = region.end.clone();
                if start.is_empty() {
                    return self.with_primary(found, start_ts).await;
                }
            }
        })
        .await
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
                self.txn.send(MVCC_BY_KEY, &key, request).await?.0;
            check_raw_error(&error)?;
            found.insert(0, TxnKeyRecord { key, info: info.unwrap_or_default() });
        }
        Ok(found)
    }

    fn key(&self, key: Bytes) -> Bytes {
        self.raw.regions.keyspace.key(key)
    }
}

async fn typed<T>(request: impl Future<Output = Result<T>>) -> Result<T, Error> {
    request.await.map_err(|error| Error::Request(error.into()))
}
