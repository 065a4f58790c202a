//! Writes one batch, reads a range back, and deletes what an unfinished restore has left.

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{self as pb, KvPair, Mutation, Op};

use crate::{
    ClusterClient, DataSpace, Error,
    client::{Backoff, ClusterClock, Route, Scope, accepted, is_marker, refusal},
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
        let (mut rest, mut backoff) = (&live[..], Backoff::new());
        while let Some(first) = rest.first() {
            let written = if space == DataSpace::Txn {
                self.commit(&first.key, rest).await
            } else {
                self.put_raw(space, &first.key, rest).await
            };
            match written {
                Ok(count) => rest = rest.split_at(count).1,
                Err(error) => backoff.after(error).await?,
            }
        }
        Ok((pairs.len() - live.len()) as u64)
    }

    /// Commits the pairs of the first region in one phase, which leaves no lock whatever happens.
    async fn commit(self, first: &Bytes, pairs: &[&Pair]) -> Result<usize> {
        let (scope, start_version) = (DataSpace::Txn.into(), self.client.timestamp().await?);
        let request = |context, route: &Route| {
            let put = |pair: &&Pair| Mutation {
                op: Op::Put.into(),
                key: pair.key.clone(),
                value: pair.value.clone(),
                ..Mutation::default()
            };
            let mutations: Vec<_> = inside(route, scope, pairs).iter().map(put).collect();
            // The primary key counts once for each key towards the size of a write.
            let shortest = mutations.iter().map(|it| &it.key).min_by_key(|key| key.len());
            Ok(pb::PrewriteRequest {
                context: Some(context),
                primary_lock: shortest.cloned().unwrap_or_default(),
                mutations,
                start_version,
                try_one_pc: true,
                ..Default::default()
            })
        };
        let (pb::PrewriteResponse { errors, one_pc_commit_ts, .. }, route) =
            self.client.send_routed(scope, "KvPrewrite", first, request).await?;
        let Some(error) = errors.first() else {
            return match one_pc_commit_ts {
                0 => Err(Error::Refused("a store does not commit in one phase".into())),
                _ => Ok(inside(&route, scope, pairs).len()),
            };
        };
        Err(match &error.locked {
            Some(lock) => mismatch(DataSpace::Txn, &lock.key, "is locked by a client"),
            // A write of an interrupted run has arrived late.
            None if error.conflict.is_some() => Error::Unavailable("a write conflicts".into()),
            None => refusal(error),
        })
    }

    async fn put_raw(self, space: DataSpace, first: &Bytes, pairs: &[&Pair]) -> Result<usize> {
        let scope = space.into();
        let request = |context, route: &Route| {
            let (pairs, now_ms) = (inside(route, scope, pairs), self.clock.now_ms());
            let pair = |it: &&Pair| KvPair {
                key: it.key.clone(),
                value: it.value.clone(),
                ..KvPair::default()
            };
            Ok(pb::RawBatchPutRequest {
                context: Some(context),
                pairs: pairs.iter().map(pair).collect(),
                ttls: pairs.iter().map(|pair| ttl_seconds(pair.expiry_ms, now_ms)).collect(),
                cf: space.column_family(),
                ..Default::default()
            })
        };
        let (pb::RawBatchPutResponse { error, .. }, route) =
            self.client.send_routed(scope, "RawBatchPut", first, request).await?;
        accepted(&error)?;
        Ok(inside(&route, scope, pairs).len())
    }

    /// Fails unless `range` holds exactly the `expected` keys and values, but for expired ones.
    pub(super) async fn verify(
        self,
        space: DataSpace,
        range: (Bytes, Bytes),
        expected: &[Pair],
    ) -> Result<()> {
        let timestamp = if space == DataSpace::Txn { self.client.timestamp().await? } else { 0 };
        let mut scanner = Scanner::new(self.client, space.into(), range, timestamp);
        scanner.limit = expected.len() + 1;
        let mut rest = expected;
        while let Some(page) = scanner.next_page().await? {
            rest = compare(space, rest, &page, self.clock.now_ms())?;
        }
        require_expired(space, rest, self.clock.now_ms())
    }

    pub(super) async fn require_empty(self) -> Result<()> {
        for space in DataSpace::ALL {
            match Box::pin(self.verify(space, Scope::from(space).range(), &[])).await {
                Err(Error::Mismatch { key, .. }) => return Err(Error::NotEmpty { space, key }),
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Deletes all keys but the marker.
    pub(super) async fn delete_all(self) -> Result<()> {
        for space in DataSpace::ALL {
            for (mut start, end) in ClusterClient::ranges_beside_marker(space) {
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

    /// Returns where the range leaves the region of `start`.
    async fn delete_in_region(self, space: DataSpace, start: &Bytes, end: &Bytes) -> Result<Bytes> {
        let scope = space.into();
        // The two requests have the same fields, but for the column family, and so do the answers.
        let method = if space == DataSpace::Txn { "KvDeleteRange" } else { "RawDeleteRange" };
        let request = |context, route: &Route| {
            Ok(pb::RawDeleteRangeRequest {
                context: Some(context),
                // No key is empty, and a deletion without any bound is refused.
                start_key: start.clone().max(Bytes::from_static(&[0])),
                end_key: route.clip(scope, end)?,
                cf: space.column_family(),
            })
        };
        let (pb::RawDeleteRangeResponse { error, .. }, route) =
            self.client.send_routed(scope, method, start, request).await?;
        accepted(&error)?;
        route.clip(scope, end)
    }
}

/// The leading pairs that are in the region.
fn inside<'a, 'p>(route: &Route, scope: Scope, pairs: &'a [&'p Pair]) -> &'a [&'p Pair] {
    pairs.split_at(pairs.partition_point(|pair| route.contains(scope, &pair.key))).0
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
            whole.err().map(|error| error.to_string()).unwrap_or_default()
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
