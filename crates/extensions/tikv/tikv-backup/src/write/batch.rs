//! Writes one batch, reads a range back, and deletes what an unfinished restore has left.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_tikv_client::{Error as ClientError, Region, check_raw_error};
use quorate_tikv_proto::kvrpcpb::{self as pb, KvPair, Mutation, Op};

use crate::{
    ClusterClient, DataSpace, Error,
    client::{ClusterClock, POLICY, Scope, is_marker},
    error::Result,
    read::Scanner,
    record::Pair,
};

/// A key may be missing this long before its expiry, since a store counts by its own clock.
const EXPIRY_SLACK_MS: u64 = 1000;

#[derive(Clone, Copy)]
pub(super) struct Writer<'c> {
    pub(super) client: &'c ClusterClient,
    pub(super) clock: ClusterClock,
}

impl Writer<'_> {
    /// Writes ascending pairs, region by region. Returns how many were left out as expired.
    pub(super) async fn put(self, space: DataSpace, pairs: &[Pair]) -> Result<u64> {
        let now_ms = self.clock.now_ms();
        let live: Vec<_> = pairs.iter().filter(|pair| !pair.has_expired(now_ms)).collect();
        let mut rest = &live[..];
        let mut backoff = POLICY.backoff();
        while let Some(first) = rest.first() {
            let written = if space == DataSpace::Txn {
                self.commit(&first.key, rest).await
            } else {
                self.put_raw(space, &first.key, rest).await
            };
            match written {
                Ok(count) => rest = rest.split_at(count).1,
                Err(Error::Request(error)) => backoff.after(error).await?,
                Err(error) => return Err(error),
            }
        }
        Ok((pairs.len() - live.len()) as u64)
    }

    /// Commits the pairs of the first region in one phase, which leaves no lock whatever happens.
    async fn commit(self, first: &Bytes, pairs: &[&Pair]) -> Result<usize> {
        let start_version = self.client.pd().timestamp().await?;
        let request = |context, region: &_| {
            let put = |pair: &&Pair| Mutation {
                op: Op::Put.into(),
                key: pair.key.clone(),
                value: pair.value.clone(),
                ..Mutation::default()
            };
            let mutations: Vec<_> = inside(region, pairs).iter().map(put).collect();
            // The primary key counts once for each key towards the size of a write.
            let shortest = mutations.iter().map(|it| &it.key).min_by_key(|key| key.len());
            pb::PrewriteRequest {
                context,
                primary_lock: shortest.cloned().unwrap_or_default(),
                mutations,
                start_version,
                try_one_pc: true,
                ..Default::default()
            }
        };
        let (pb::PrewriteResponse { errors, one_pc_commit_ts, .. }, region) =
            self.client.router(DataSpace::Txn).send(first, request).await?;
        let Some(error) = errors.first() else {
            return match one_pc_commit_ts {
                0 => Err(Error::Refused("a store does not commit in one phase".into())),
                _ => Ok(inside(&region, pairs).len()),
            };
        };
        Err(match &error.locked {
            Some(lock) => mismatch(DataSpace::Txn, &lock.key, "is locked by a client"),
            // A write of an interrupted run has arrived late.
            None if error.conflict.is_some() => ClientError::Conflict.into(),
            None => ClientError::refusal(error).into(),
        })
    }

    async fn put_raw(self, space: DataSpace, first: &Bytes, pairs: &[&Pair]) -> Result<usize> {
        let request = |context, region: &_| {
            let pairs = inside(region, pairs);
            let now_ms = self.clock.now_ms();
            let pair = |it: &&Pair| KvPair {
                key: it.key.clone(),
                value: it.value.clone(),
                ..KvPair::default()
            };
            pb::RawBatchPutRequest {
                context,
                pairs: pairs.iter().map(pair).collect(),
                ttls: pairs.iter().map(|pair| ttl_seconds(pair.expiry_ms, now_ms)).collect(),
                cf: space.column_family(),
                ..Default::default()
            }
        };
        let (pb::RawBatchPutResponse { error, .. }, region) =
            self.client.router(space).send(first, request).await?;
        check_raw_error(&error)?;
        Ok(inside(&region, pairs).len())
    }

    /// Fails unless `range` holds exactly the `expected` keys and values, but for expired ones.
    pub(super) async fn verify(
        self,
        space: DataSpace,
        range: Range<Bytes>,
        expected: &[Pair],
    ) -> Result<()> {
        let timestamp =
            if space == DataSpace::Txn { self.client.pd().timestamp().await? } else { 0 };
        let reader = quorate_tikv_txn::SnapshotReader {
            timestamp,
            patience: quorate_tikv_txn::Patience::Client,
        };
        let mut scanner = Scanner::new(self.client, space.into(), range, reader);
        scanner.limit = expected.len() + 1;
        let mut rest = expected;
        while let Some(page) = scanner.next_page().await? {
            rest = compare(space, rest, &page, self.clock.now_ms())?;
        }
        require_expired(space, rest, self.clock.now_ms())
    }

    pub(super) async fn require_empty(self) -> Result<()> {
        let starts = DataSpace::ALL.map(|space| (space, Scope::from(space).range().start));
        match self.verify_no_more(starts.into()).await {
            Err(Error::Mismatch { space, key, .. }) => Err(Error::NotEmpty { space, key }),
            checked => checked,
        }
    }

    /// Fails if a space has a key from its given one on. Each scan visits one region after another,
    /// so the spaces are read side by side.
    pub(super) async fn verify_no_more(self, starts: BTreeMap<DataSpace, Bytes>) -> Result<()> {
        let scans = starts.into_iter().map(|(space, start)| {
            Box::pin(self.verify(space, start..Scope::from(space).range().end, &[]))
        });
        join_all(scans).await.into_iter().collect()
    }

    /// Deletes all keys but the marker.
    pub(super) async fn delete_all(self) -> Result<()> {
        for space in DataSpace::ALL {
            for Range { mut start, end } in ClusterClient::ranges_beside_marker(space) {
                loop {
                    start = self.delete_in_region(space, &start, &end).await?;
                    if start == end {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the key at which the range leaves the region of `start`.
    async fn delete_in_region(self, space: DataSpace, start: &Bytes, end: &Bytes) -> Result<Bytes> {
        // No transactional key is empty, and their deletion without any bound is refused.
        let first = || start.clone().max(Bytes::from_static(&[0]));
        let router = self.client.router(space);
        let (error, region) = if space == DataSpace::Txn {
            let request = |context, region: &Region| {
                let start_key = first();
                let end_key = region.clip(end);
                pb::DeleteRangeRequest { context, start_key, end_key, ..Default::default() }
            };
            let (response, region) = router.send(start, request).await?;
            (response.error, region)
        } else {
            let request = |context, region: &Region| {
                let start_key = start.clone();
                let end_key = region.clip(end);
                pb::RawDeleteRangeRequest { context, start_key, end_key, cf: space.column_family() }
            };
            let (response, region) = router.send(start, request).await?;
            (response.error, region)
        };
        check_raw_error(&error)?;
        Ok(region.clip(end))
    }
}

/// The leading pairs that are in the region.
fn inside<'a, 'p>(region: &Region, pairs: &'a [&'p Pair]) -> &'a [&'p Pair] {
    pairs.split_at(pairs.partition_point(|pair| region.contains(&pair.key))).0
}

/// Rounded up, because a TTL of 0 means that the key never expires.
fn ttl_seconds(expiry_ms: u64, now_ms: u64) -> u64 {
    if expiry_ms == 0 { 0 } else { expiry_ms.saturating_sub(now_ms).div_ceil(1000).max(1) }
}

/// Checks a page against the pairs that are still expected. Returns those behind the page.
fn compare<'e>(
    space: DataSpace,
    mut expected: &'e [Pair],
    page: &[Pair],
    now_ms: u64,
) -> Result<&'e [Pair]> {
    for found in page.iter().filter(|found| !is_marker(space, &found.key)) {
        let before = expected.iter().take_while(|pair| pair.key < found.key).count();
        let (missing, rest) = expected.split_at(before);
        require_expired(space, missing, now_ms)?;
        expected = match rest.split_first().filter(|(pair, _)| pair.key == found.key) {
            Some((pair, rest)) if pair.value == found.value => rest,
            Some(_) => return Err(mismatch(space, &found.key, "has another value")),
            None => return Err(mismatch(space, &found.key, "is not in the source")),
        };
    }
    Ok(expected)
}

fn require_expired(space: DataSpace, missing: &[Pair], now_ms: u64) -> Result<()> {
    let lost = missing.iter().find(|pair| !pair.has_expired(now_ms + EXPIRY_SLACK_MS));
    lost.map_or(Ok(()), |pair| Err(mismatch(space, &pair.key, "is missing")))
}

fn mismatch(space: DataSpace, key: &[u8], what: &'static str) -> Error {
    Error::Mismatch { space, key: key.to_vec(), what }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_changed_and_extra_keys_are_found() {
        let pair = |key: &'static str, value: &'static str, expiry_ms| Pair {
            key: key.into(),
            value: value.into(),
            expiry_ms,
        };
        let expected = [pair("a", "1", 0), pair("b", "2", 5000), pair("c", "3", 0)];
        let check = |found: &[(&'static str, &'static str)], now_ms| {
            let page: Vec<_> = found.iter().map(|(key, value)| pair(key, value, 0)).collect();
            let rest = compare(DataSpace::RawV1, &expected, &page, now_ms);
            let whole = rest.and_then(|rest| require_expired(DataSpace::RawV1, rest, now_ms));
            whole.err().map_or_default(|error| error.to_string())
        };
        assert_eq!(check(&[("a", "1"), ("b", "2"), ("c", "3")], 0), "");
        assert_eq!(check(&[("a", "1"), ("c", "3")], 5000), "");
        assert!(check(&[("a", "1"), ("c", "3")], 0).contains("\"b\" is missing"));
        assert!(check(&[("a", "1"), ("b", "2")], 0).contains("\"c\" is missing"));
        assert!(check(&[("a", "2")], 0).contains("\"a\" has another value"));
        assert!(check(&[("a", "1"), ("aa", "")], 0).contains("\"aa\" is not in the source"));
    }

    #[test]
    fn expiring_key_never_becomes_permanent() {
        assert_eq!(
            [0, 900, 1000, 2001].map(|expiry_ms| ttl_seconds(expiry_ms, 1000)),
            [0, 1, 1, 2]
        );
    }
}
