//! A request's load on its region, for placement's balancing.

use std::{future::poll_fn, pin::Pin, time::Duration};

use bytes::Bytes;
use quorate_engine::Table;
use quorate_tikv_pd::LoadRates;
use quorate_tikv_proto::kvrpcpb::ApiVersion;
use quorate_tikv_region::RegionId;
use quorate_tikv_store::RegionRoute;
use quorate_tikv_txn::{KvRequest, KvResponse, memcomparable};

use crate::{TikvStore, UnknownOutcome};

/// A sampled key is cut to this length.
const SAMPLED_KEY_BYTES_MAX: usize = 1 << 10;
/// A table of encoded keys without timestamps, in which a boundary is never above its key.
const UNVERSIONED: Table = Table("txn_lock");

/// A request's share of the load, as far as it is known before the request runs.
pub(crate) struct RequestCost {
    route: RegionRoute,
    is_read: bool,
    /// Only raw keys of API V1 are compared with boundaries as they are.
    is_key_encoded: bool,
    key: Option<Bytes>,
    written_bytes: usize,
    began: Duration,
}

impl TikvStore {
    pub(crate) fn cost_of(&self, request: &KvRequest) -> RequestCost {
        let method = request.method();
        let context = request.context();
        let began = self.agent.clock().elapsed();
        let region = RegionId(context.map_or(0, |context| context.region_id));
        let version = context.and_then(|it| it.region_epoch.as_ref()).map_or(0, |it| it.version);
        let is_v2 = context.is_some_and(|it| it.api_version == i32::from(ApiVersion::V2));
        RequestCost {
            route: RegionRoute { region, version, term: None },
            is_read: method.is_read(),
            is_key_encoded: is_v2 || !method.is_raw(),
            key: some_key(request, began.subsec_nanos() as usize).cloned(),
            written_bytes: written_bytes(request),
            began,
        }
    }

    /// Runs a request and counts it, unless its region has turned it away.
    pub(crate) async fn metered(
        &self,
        cost: RequestCost,
        mut work: Pin<&mut impl Future<Output = Result<KvResponse, UnknownOutcome>>>,
    ) -> Result<KvResponse, UnknownOutcome> {
        let clock = self.agent.clock();
        let mut first = Some(cost.began);
        let mut busy = Duration::ZERO;
        let mut ended = cost.began;
        let response = poll_fn(|context| {
            let began = first.take().unwrap_or_else(|| clock.elapsed());
            let poll = work.as_mut().poll(context);
            ended = clock.elapsed();
            busy += ended.saturating_sub(began);
            poll
        })
        .await?;
        if response.region_error().is_none() {
            let counts = LoadRates {
                reads: cost.is_read.into(),
                writes: (!cost.is_read).into(),
                read_bytes: if cost.is_read { response.encoded_len() as u64 } else { 0 },
                written_bytes: cost.written_bytes as u64,
                cpu_micros: (busy + Duration::from_nanos(500)).as_micros().try_into().unwrap_or(0),
            };
            let key = || {
                Some(boundary_near(
                    cost.key.as_ref()?,
                    cost.is_key_encoded,
                    self.agent.has_plain_bounds(),
                ))
            };
            self.agent.record_load(cost.route, counts, cost.began..ended, key);
        }
        Ok(response)
    }
}

/// A boundary at or shortly before `key`, so that a split there puts the key on the right.
fn boundary_near(key: &[u8], is_encoded: bool, may_be_plain: bool) -> Bytes {
    let key = key.get(..SAMPLED_KEY_BYTES_MAX).unwrap_or(key);
    if is_encoded {
        return memcomparable::encode(key).into();
    }
    if may_be_plain {
        return Bytes::copy_from_slice(memcomparable::without_suffix(key));
    }
    // The encoding of a plain key's first eight bytes is above the key. That of the eight bytes
    // before them is not.
    let group = u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)));
    let before = group.checked_sub(1).map(|before| memcomparable::encode(&before.to_be_bytes()));
    before.unwrap_or_default().max(quorate_tikv_txn::boundary(UNVERSIONED, key)).into()
}

/// The request's key, or the one of several that `random` picks. A scan has the key it begins at.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are rare, or name no key")]
fn some_key(request: &KvRequest, random: usize) -> Option<&Bytes> {
    fn pick<T>(all: &[T], random: usize) -> Option<&T> {
        all.get(random.checked_rem(all.len())?)
    }
    match request {
        KvRequest::Get(get) => Some(&get.key),
        KvRequest::BatchGet(get) => pick(&get.keys, random),
        KvRequest::Scan(scan) => Some(&scan.start_key),
        KvRequest::Prewrite(write) => pick(&write.mutations, random).map(|it| &it.key),
        KvRequest::PessimisticLock(lock) => pick(&lock.mutations, random).map(|it| &it.key),
        KvRequest::Flush(flush) => pick(&flush.mutations, random).map(|it| &it.key),
        KvRequest::Commit(commit) => pick(&commit.keys, random),
        KvRequest::RawGet(get) => Some(&get.key),
        KvRequest::RawBatchGet(get) => pick(&get.keys, random),
        KvRequest::RawScan(scan) => Some(&scan.start_key),
        KvRequest::RawPut(put) => Some(&put.key),
        KvRequest::RawBatchPut(put) => pick(&put.pairs, random).map(|it| &it.key),
        KvRequest::RawCas(swap) => Some(&swap.key),
        KvRequest::RawDelete(delete) => Some(&delete.key),
        KvRequest::RawBatchDelete(delete) => pick(&delete.keys, random),
        _ => None,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others carry no value")]
fn written_bytes(request: &KvRequest) -> usize {
    match request {
        KvRequest::Prewrite(write) => {
            write.mutations.iter().map(|it| it.key.len() + it.value.len()).sum()
        }
        KvRequest::Flush(flush) => {
            flush.mutations.iter().map(|it| it.key.len() + it.value.len()).sum()
        }
        KvRequest::RawPut(put) => put.key.len() + put.value.len(),
        KvRequest::RawBatchPut(put) => {
            put.pairs.iter().map(|it| it.key.len() + it.value.len()).sum()
        }
        KvRequest::RawCas(swap) => swap.key.len() + swap.value.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampled_key_becomes_a_short_boundary_that_is_not_above_it() {
        let long = vec![b'k'; 8 << 10];
        for key in [b"user0001234".as_slice(), b"a", b"\0", &long] {
            let encoded = boundary_near(key, true, true);
            let raw = boundary_near(key, false, false);
            assert!(*encoded <= *memcomparable::encode(key) && *raw <= *key);
            assert_eq!(memcomparable::decode(&encoded).unwrap().len(), key.len().min(1 << 10));
            assert!(raw.is_empty() || memcomparable::decode(&raw).is_some());
        }
        assert_eq!(boundary_near(b"session2:a", false, true), "session2:a");
        assert!(*boundary_near(b"session2:a", false, false) > *b"session1:z".as_slice());
    }
}
