//! Reads and writes, raw or as optimistic transactions (Percolator), in two phases or in one.
//!
//! A lock of another transaction is reported as [`Error::Conflict`], and is not resolved.

use std::ops::Range;

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{self as pb, KvPair};

use crate::{
    Mode, Region, Router,
    error::{Error, Result, check_key_error, check_raw_error},
};

/// The TTL that TiKV's clients give a transaction that they keep alive.
const LOCK_TTL_MS: u64 = 20_000;
/// The most keys that one scan asks for, as in TiKV's clients.
pub(crate) const SCAN_KEYS_MAX: u32 = 10_240;

/// One operation: raw requests, or a transaction.
#[derive(Debug)]
pub struct Operation<'a> {
    router: &'a Router,
    /// `None` for raw requests.
    start_ts: Option<u64>,
}

impl<'a> Operation<'a> {
    /// Begins an operation in the mode of the router. A transaction gets its start timestamp.
    pub async fn begin(router: &'a Router) -> Result<Self> {
        let start_ts = match router.keyspace().mode {
            Mode::Raw => None,
            Mode::Txn => Some(router.pd().timestamp().await?),
        };
        Ok(Self { router, start_ts })
    }

    /// The value of a key; empty if the key does not exist.
    pub async fn get(&self, key: &Bytes) -> Result<Bytes> {
        let Some(version) = self.start_ts else {
            return Ok(self.raw_get(key).await?.unwrap_or_default());
        };
        let request = |context, _: &_| pb::GetRequest {
            context,
            key: key.clone(),
            version,
            ..Default::default()
        };
        let pb::GetResponse { error, value, .. } = self.router.send(key, request).await?.0;
        check_key_error(error.as_deref()).map(|()| value)
    }

    /// The value of a raw key, if it exists.
    pub(crate) async fn raw_get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        let request =
            |context, _: &_| pb::RawGetRequest { context, key: key.clone(), ..Default::default() };
        let pb::RawGetResponse { error, value, not_found, .. } =
            self.router.send(key, request).await?.0;
        check_raw_error(&error).map(|()| (!not_found).then_some(value))
    }

    /// Reads the first `limit` keys of a range, and counts them.
    pub async fn scan(&self, mut range: Range<Bytes>, limit: u32) -> Result<u32> {
        let mut count = 0;
        while count < limit && !range.is_empty() {
            let asked = (limit - count).min(SCAN_KEYS_MAX);
            let (pairs, region_end) = self.scan_region(&range, asked, "").await?;
            let found = u32::try_from(pairs.len()).unwrap_or(u32::MAX);
            if found > asked {
                return Err(Error::Refused(format!("a scan for {asked} keys gives {found}")));
            }
            count += found;
            range.start = match pairs.last() {
                Some(last) if found == asked => [&last.key, &[0][..]].concat().into(),
                _ => region_end,
            };
        }
        Ok(count)
    }

    /// The first pairs of a range within its first region, and the key at which the range leaves
    /// that region. Only raw scans have a `column_family`.
    pub async fn scan_region(
        &self,
        range: &Range<Bytes>,
        limit: u32,
        column_family: &str,
    ) -> Result<(Vec<KvPair>, Bytes)> {
        let Range { start, end } = range;
        let (pairs, region) = if let Some(version) = self.start_ts {
            let request = |context, region: &Region| {
                let start_key = start.clone();
                let end_key = region.clip(end);
                pb::ScanRequest {
                    context,
                    start_key,
                    limit,
                    version,
                    end_key,
                    ..Default::default()
                }
            };
            let (answer, region) = self.router.send(start, request).await?;
            check_key_error(answer.error.as_deref())?;
            (answer.pairs, region)
        } else {
            let request = |context, region: &Region| {
                let start_key = start.clone();
                let end_key = region.clip(end);
                let cf = column_family.into();
                pb::RawScanRequest { context, start_key, limit, cf, end_key, ..Default::default() }
            };
            let (answer, region) = self.router.send(start, request).await?;
            (answer.kvs, region)
        };
        check_key_error(pairs.iter().find_map(|pair| pair.error.as_deref()))?;
        Ok((pairs, region.clip(end)))
    }

    /// Writes pairs that are sorted by key, and commits.
    pub async fn put(&self, pairs: &[KvPair]) -> Result<()> {
        if let Some(start_ts) = self.start_ts {
            self.prewrite(pairs, start_ts).await?;
            return self.commit(pairs, start_ts).await.map_err(commit_failure);
        }
        let mut rest = pairs;
        while let [first, ..] = rest {
            let KvPair { key, value, .. } = first;
            let (error, region) = if pairs.len() == 1 {
                let request = |context, _: &_| {
                    let key = key.clone();
                    let value = value.clone();
                    pb::RawPutRequest { context, key, value, ..Default::default() }
                };
                let (pb::RawPutResponse { error, .. }, region) =
                    self.router.send(key, request).await?;
                (error, region)
            } else {
                let request = |context, region: &_| {
                    let pairs = split(rest, region).0.to_vec();
                    pb::RawBatchPutRequest { context, pairs, ..Default::default() }
                };
                let (pb::RawBatchPutResponse { error, .. }, region) =
                    self.router.send(key, request).await?;
                (error, region)
            };
            check_raw_error(&error)?;
            rest = split(rest, &region).1;
        }
        Ok(())
    }

    /// Commits one pair by its prewrite, at a timestamp that the store chooses.
    pub async fn put_in_one_phase(&self, pair: &KvPair) -> Result<()> {
        let start_version =
            self.start_ts.ok_or_else(|| Error::Refused("a raw put has no phases".into()))?;
        let request = |context, _: &_| pb::PrewriteRequest {
            context,
            mutations: vec![mutation(pair)],
            primary_lock: pair.key.clone(),
            start_version,
            lock_ttl: LOCK_TTL_MS,
            min_commit_ts: start_version + 1,
            try_one_pc: true,
            ..Default::default()
        };
        let answer = self.router.send(&pair.key, request).await?.0;
        check_key_error(answer.errors.first())?;
        if answer.one_pc_commit_ts != 0 {
            return Ok(());
        }
        // The store has fallen back to two phases.
        let committed = self.commit(std::slice::from_ref(pair), start_version).await;
        committed.map_err(commit_failure)
    }

    /// Writes a raw pair if its key has the `previous` value, and returns whether it had.
    pub async fn raw_swap(&self, pair: &KvPair, previous: &Bytes) -> Result<bool> {
        let request = |context, _: &_| pb::RawCasRequest {
            context,
            key: pair.key.clone(),
            value: pair.value.clone(),
            previous_value: previous.clone(),
            ..Default::default()
        };
        let answer = self.router.send(&pair.key, request).await?.0;
        check_raw_error(&answer.error)?;
        // A leader that refuses a request as stale may have had it committed by the next one.
        Ok(answer.succeed || answer.previous_value == pair.value)
    }

    /// Removes a range with all its versions, bypassing transactions.
    pub async fn delete_range(&self, range: Range<Bytes>) -> Result<()> {
        let Range { mut start, end } = range;
        if let Some(now) = self.start_ts {
            self.roll_back_all(start.clone()..end.clone(), now).await?;
        }
        while start < end {
            let (error, region) = if self.start_ts.is_some() {
                let request = |context, region: &Region| {
                    let start_key = start.clone();
                    let end_key = region.clip(&end);
                    pb::DeleteRangeRequest { context, start_key, end_key, ..Default::default() }
                };
                let (pb::DeleteRangeResponse { error, .. }, region) =
                    self.router.send(&start, request).await?;
                (error, region)
            } else {
                let request = |context, region: &Region| {
                    let start_key = start.clone();
                    let end_key = region.clip(&end);
                    pb::RawDeleteRangeRequest { context, start_key, end_key, ..Default::default() }
                };
                let (pb::RawDeleteRangeResponse { error, .. }, region) =
                    self.router.send(&start, request).await?;
                (error, region)
            };
            check_raw_error(&error)?;
            start = region.clip(&end);
        }
        Ok(())
    }

    /// Rolls back the locks in a range. A store's resolved timestamp does not notice a lock that is
    /// deleted with a range, and would wait for it forever (tikv/tikv, `components/resolved_ts`).
    async fn roll_back_all(&self, mut range: Range<Bytes>, max_version: u64) -> Result<()> {
        while !range.is_empty() {
            let request = |context, region: &Region| pb::ScanLockRequest {
                context,
                max_version,
                start_key: range.start.clone(),
                limit: SCAN_KEYS_MAX,
                end_key: region.clip(&range.end),
            };
            let (pb::ScanLockResponse { error, mut locks, .. }, region) =
                self.router.send(&range.start, request).await?;
            check_key_error(error.as_deref())?;
            // Older stores ignore the end key.
            locks.retain(|lock| range.contains(&lock.key));
            if locks.is_empty() {
                range.start = region.clip(&range.end);
            }
            for pb::LockInfo { lock_version: start_version, key, .. } in locks {
                let request = |context, _: &_| pb::BatchRollbackRequest {
                    context,
                    start_version,
                    keys: vec![key.clone()],
                };
                let answer = self.router.send(&key, request).await?.0;
                check_key_error(answer.error.as_deref())?;
            }
        }
        Ok(())
    }

    async fn prewrite(&self, pairs: &[KvPair], start_version: u64) -> Result<()> {
        let Some(primary) = pairs.first() else { return Ok(()) };
        let mut rest = pairs;
        while let [first, ..] = rest {
            let request = |context, region: &_| pb::PrewriteRequest {
                context,
                mutations: split(rest, region).0.iter().map(mutation).collect(),
                primary_lock: primary.key.clone(),
                start_version,
                lock_ttl: LOCK_TTL_MS,
                ..Default::default()
            };
            let (answer, region) = self.router.send(&first.key, request).await?;
            check_key_error(answer.errors.first())?;
            rest = split(rest, &region).1;
        }
        Ok(())
    }

    /// The primary key is the first, so its region commits before any other.
    async fn commit(&self, mut rest: &[KvPair], start_version: u64) -> Result<()> {
        let commit_version = self.router.pd().timestamp().await?;
        while let [first, ..] = rest {
            let request = |context, region: &_| pb::CommitRequest {
                context,
                start_version,
                keys: split(rest, region).0.iter().map(|pair| pair.key.clone()).collect(),
                commit_version,
            };
            let (answer, region) = self.router.send(&first.key, request).await?;
            check_key_error(answer.error.as_deref())?;
            rest = split(rest, &region).1;
        }
        Ok(())
    }
}

/// A failed commit leaves locks behind, so it must not be retried as a conflict.
#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn commit_failure(error: Error) -> Error {
    Error::Refused(format!("commit: {error}"))
}

/// Splits sorted pairs that begin in `region` at the region's end.
fn split<'a>(pairs: &'a [KvPair], region: &Region) -> (&'a [KvPair], &'a [KvPair]) {
    pairs.split_at(pairs.partition_point(|pair| region.contains(&pair.key)))
}

/// The mutation that puts `pair`.
fn mutation(pair: &KvPair) -> pb::Mutation {
    pb::Mutation { key: pair.key.clone(), value: pair.value.clone(), ..Default::default() }
}
