//! Range requests, with etcd's quirks of limits, sorting and counting.
//!
//! `count` is always the number of keys in the range, whatever limits and filters say
//! (etcd-semantics#range-count). A limit cuts in key order before anything else when the request
//! has no sort order and no filters; with either it cuts last (etcd-semantics#range-more,
//! etcd-semantics#sort-without-order). Values are read last, and only of the pairs that are
//! returned, unless values decide the order.
//!
//! A range is read in slices ([`RangeWork`]). A range in key order yields its pairs as it scans and
//! keeps none. Any other must see every key first, and keeps the keys: with a limit, at most twice
//! the limit.
//!
//! Source: etcd `server/etcdserver/txn/range.go`.

use std::{cmp::Reverse, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, range_request::SortOrder, range_request::SortTarget},
    mvccpb::KeyValue,
};

use super::{key_counts::CountedScan, pair_batch::PairBatch};
use crate::{
    Budget, Error, KeyRange, ReadError, check,
    mvcc::{
        index::{Found, IndexRange, Pause},
        read_view::{self, ReadView},
    },
    schema::KeyMeta,
};

/// Serves a range without a budget.
pub(crate) fn range(
    read_view: &ReadView<'_>,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, ReadError> {
    let mut work = RangeWork::new(read_view, request)?;
    let mut kvs = Vec::new();
    loop {
        if let Some(end) = work.advance(read_view, &mut Budget::unlimited(), &mut kvs)? {
            return Ok(pb::RangeResponse { kvs, ..end });
        }
    }
}

/// A key of the answer, before its value is read.
#[derive(Debug)]
struct Hit {
    key: Bytes,
    meta: KeyMeta,
}

impl Hit {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len()
    }
}

/// A range in progress, read slice by slice. Every call must see the same view.
#[derive(Debug)]
pub(crate) struct RangeWork {
    request: pb::RangeRequest,
    revision: i64,
    /// `None` for a single key, as long as it can be read at once.
    scan: Option<CountedScan>,
    in_order: bool,
    limit: usize,
    /// Bytes of the pairs that were read.
    bytes: usize,
    /// Keys that have passed the filters.
    passed: usize,
    /// Keys that the answer may hold, when they are not in order.
    hits: Vec<Hit>,
    /// The size of the hits in bytes, sorted or not.
    hits_bytes: usize,
    sorted: Option<Sorted>,
    /// The encoded size of its pairs, once it only measures them.
    pub(crate) measured_bytes: Option<usize>,
}

/// The hits that remain to be returned once every key has been seen.
#[derive(Clone, Debug)]
struct Sorted {
    hits: Arc<Vec<Hit>>,
    /// The number returned so far.
    given: usize,
    /// The pairs that were read, when their values decide the order.
    by_value: Option<Vec<KeyValue>>,
}

impl RangeWork {
    /// Starts the range.
    pub(crate) fn new(
        read_view: &ReadView<'_>,
        request: &pb::RangeRequest,
    ) -> Result<Self, ReadError> {
        check::range(request)?;
        let revision = read_view.resolve(request.revision)?;
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let limit = if limit == 0 { usize::MAX } else { limit };
        let in_order = request.count_only || is_in_key_order(request);
        let visits_max = match (in_order, request.count_only) {
            (true, true) => 0,
            (true, false) if !is_filtered(request) => limit,
            _ => hits_max(request),
        };
        let is_single = request.range_end.is_empty() && in_order && !is_filtered(request);
        let index_range = || IndexRange::new(KeyRange::new(&request.key, &request.range_end));
        Ok(Self {
            revision,
            scan: (!is_single).then(|| CountedScan::new(index_range(), revision, visits_max)),
            in_order,
            limit,
            request: request.clone(),
            bytes: 0,
            passed: 0,
            hits_bytes: 0,
            hits: Vec::new(),
            sorted: None,
            measured_bytes: None,
        })
    }

    /// Continues within `budget` and appends the next pairs to `kvs`. After the last pair, returns
    /// the response without its pairs.
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Option<pb::RangeResponse>, Error> {
        if self.scan.is_none() {
            if let Some(end) = self.read_single(read_view, budget, kvs)? {
                return Ok(Some(end));
            }
            let index_range = IndexRange::new(KeyRange::new(&self.request.key, &[]));
            let visits_max = if self.request.count_only { 0 } else { self.limit };
            self.scan = Some(CountedScan::new(index_range, self.revision, visits_max));
        }
        if self.sorted.is_none() {
            if self.scan(read_view, budget, kvs)? != Pause::Ended {
                return Ok(None);
            }
            if self.in_order {
                return Ok(Some(self.end(read_view)));
            }
            self.sorted = Some(self.sort());
        }
        self.read(read_view, budget, kvs)
    }

    /// A copy that continues from here, once the order is known and does not depend on values.
    pub(crate) fn fork(&self) -> Option<Self> {
        let is_sorted = self.sorted.is_some() && !sorts_by_value(&self.request);
        (self.in_order || is_sorted).then(|| Self {
            request: self.request.clone(),
            scan: self.scan.clone(),
            hits: Vec::new(),
            sorted: self.sorted.clone(),
            ..*self
        })
    }

    /// The approximate size of the response so far, returned or not, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        // Each pair counts its key again.
        self.bytes.max(self.hits_bytes)
    }

    /// The keys of a range over many that it has counted so far.
    pub(crate) fn count(&self) -> i64 {
        self.scan.as_ref().map_or(0, |scan| scan.count)
    }

    /// The approximate bytes that it holds if the caller drains the pairs as they come.
    pub(crate) fn held_bytes(&self) -> usize {
        if sorts_by_value(&self.request) { self.bytes() } else { self.hits_bytes }
    }

    /// `None` if the key needs a scan.
    fn read_single(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Option<pb::RangeResponse>, Error> {
        let pb::RangeRequest { ref key, keys_only, count_only, .. } = self.request;
        let found = if keys_only || count_only {
            let live = read_view.live(key, self.revision)?;
            live.map(|meta| meta.map(|meta| meta.pair(key.clone(), Bytes::new())))
        } else {
            read_view.get(key, || key.clone(), self.revision)?
        };
        let Ok(found) = found else { return Ok(None) };
        budget.spend_lookup(key.len() + found.as_ref().map_or(0, |kv| kv.value.len()));
        let count = found.is_some().into();
        if let Some(kv) = found.filter(|_| !count_only) {
            if let Some(measured_bytes) = &mut self.measured_bytes {
                *measured_bytes += prost::encoding::message::encoded_len(2, &kv);
            } else {
                self.bytes += pair_bytes(&kv);
                kvs.reserve_exact(kvs.is_empty().into());
                kvs.push(kv);
            }
        }
        Ok(Some(pb::RangeResponse { count, ..self.end(read_view) }))
    }

    fn scan(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Pause, Error> {
        let Self {
            request,
            scan,
            in_order,
            limit,
            passed,
            bytes,
            hits,
            hits_bytes,
            measured_bytes,
            ..
        } = self;
        let Some(scan) = scan else { return Ok(Pause::Ended) };
        let is_filtered = is_filtered(request);
        let mut batch = PairBatch::default();
        let known = kvs.len();
        let pause = scan.advance(read_view, budget, &mut |found, budget| {
            let passes = !is_filtered || passes(request, &found.meta()?);
            *passed += usize::from(passes);
            if !passes || (*in_order && passed > limit) {
                return Ok(ControlFlow::Continue(()));
            }
            if !*in_order {
                let hit = Hit { key: found.key()?, meta: found.meta()? };
                *hits_bytes += hit.bytes();
                hits.push(hit);
                if hits.len() / 2 >= *limit {
                    *hits_bytes -= keep_first(request, hits, *limit);
                }
            } else if let Some(measured_bytes) = measured_bytes {
                let read = || found_pair(read_view, request.keys_only, found, budget);
                *measured_bytes += encoded_bytes(request, &found.meta()?, read)?;
            } else if request.keys_only {
                kvs.push(found_pair(read_view, true, found, budget)?);
            } else {
                batch.push(read_view, found.meta()?, kvs, budget)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        batch.read(read_view, kvs)?;
        *bytes += kvs.iter().skip(known).map(pair_bytes).sum::<usize>();
        Ok(pause)
    }

    /// Sorts the keys. Sorting by value happens once the values are read.
    fn sort(&mut self) -> Sorted {
        let mut hits = std::mem::take(&mut self.hits);
        self.hits_bytes -= keep_first(&self.request, &mut hits, self.limit);
        Sorted {
            hits: Arc::new(hits),
            given: 0,
            by_value: sorts_by_value(&self.request).then(Vec::new),
        }
    }

    /// Reads the pairs of the sorted keys.
    fn read(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<Option<pb::RangeResponse>, Error> {
        let Self { request, limit, bytes, sorted, measured_bytes, .. } = self;
        let Some(sorted) = sorted else { return Ok(None) };
        let whole = sorted.by_value.is_some();
        while let Some(Hit { key, meta }) = sorted.hits.get(sorted.given) {
            sorted.given += 1;
            budget.spend_steps(1);
            let mut read = || {
                let kv = pair(read_view, request.keys_only && !whole, key.clone(), *meta)?;
                budget.spend_lookup(kv.key.len() + kv.value.len());
                Ok(kv)
            };
            if let Some(measured_bytes) = measured_bytes {
                *measured_bytes += encoded_bytes(request, meta, read)?;
            } else {
                let kv = read()?;
                *bytes += pair_bytes(&kv);
                sorted.by_value.as_mut().unwrap_or(&mut *kvs).push(kv);
            }
            if budget.is_spent() {
                return Ok(None);
            }
        }
        if let Some(found) = sorted.by_value.take() {
            kvs.extend(sort_by_value(request, found, *limit));
        }
        Ok(Some(self.end(read_view)))
    }

    fn end(&self, read_view: &ReadView<'_>) -> pb::RangeResponse {
        let count = self.count();
        let all = usize::try_from(count).unwrap_or(usize::MAX);
        let found = if is_filtered(&self.request) { self.passed } else { all };
        let more = found > self.limit && !self.request.count_only;
        pb::RangeResponse {
            header: Some(read_view::header(read_view.revision)),
            kvs: Vec::new(),
            more,
            count,
        }
    }
}

/// Whether the response lists keys in scan order.
fn is_in_key_order(request: &pb::RangeRequest) -> bool {
    let by_key = request.sort_target() == SortTarget::Key;
    by_key && request.sort_order() != SortOrder::Descend
}

fn is_filtered(request: &pb::RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// The number of keys to examine, in key order: one more than the limit, unless sorting or filters
/// come first.
fn hits_max(request: &pb::RangeRequest) -> usize {
    if request.limit <= 0 || is_filtered(request) || request.sort_order() != SortOrder::None {
        return usize::MAX;
    }
    usize::try_from(request.limit).map_or(usize::MAX, |limit| limit.saturating_add(1))
}

/// Whether a pair passes the revision filters; 0 is no filter.
fn passes(request: &pb::RangeRequest, meta: &KeyMeta) -> bool {
    let within = |revision: i64, min: i64, max: i64| {
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(meta.rev.main, request.min_mod_revision, request.max_mod_revision)
        && within(meta.create_revision, request.min_create_revision, request.max_create_revision)
}

fn sorts_by_value(request: &pb::RangeRequest) -> bool {
    request.sort_target() == SortTarget::Value
}

/// Sorts and truncates to the limit, unless values decide the order. Returns the bytes dropped.
fn keep_first(request: &pb::RangeRequest, hits: &mut Vec<Hit>, limit: usize) -> usize {
    if sorts_by_value(request) {
        return 0;
    }
    sort(request, hits);
    hits.drain(limit.min(hits.len())..).map(|hit| hit.bytes()).sum()
}

/// Sorts by anything but values. No order with a target other than the key means ascending
/// (etcd-semantics#sort-without-order). Ties stay in key order.
fn sort(request: &pb::RangeRequest, hits: &mut [Hit]) {
    let number = |meta: &KeyMeta| match request.sort_target() {
        SortTarget::Version => meta.version,
        SortTarget::Create => meta.create_revision,
        SortTarget::Mod => meta.rev.main,
        SortTarget::Key | SortTarget::Value => 0,
    };
    let descend = request.sort_order() == SortOrder::Descend;
    match (request.sort_target(), descend) {
        (SortTarget::Key, true) => hits.sort_by(|one, other| other.key.cmp(&one.key)),
        (SortTarget::Key, false) => {}
        (_, false) => hits.sort_by_key(|hit| number(&hit.meta)),
        (_, true) => hits.sort_by_key(|hit| Reverse(number(&hit.meta))),
    }
}

/// The pairs sorted by value; all values were read for that.
fn sort_by_value(
    request: &pb::RangeRequest,
    mut kvs: Vec<KeyValue>,
    limit: usize,
) -> Vec<KeyValue> {
    match request.sort_order() {
        SortOrder::Descend => kvs.sort_by(|a, b| b.value.cmp(&a.value)),
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(|a, b| a.value.cmp(&b.value)),
    }
    kvs.truncate(limit);
    if request.keys_only {
        for kv in &mut kvs {
            kv.value = Bytes::new();
        }
    }
    kvs
}

/// The approximate size of a pair in a response.
pub(crate) fn pair_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + size_of::<KeyValue>()
}

/// The encoded size of a pair in a response, with its tag and length. The index usually has it.
fn encoded_bytes(
    request: &pb::RangeRequest,
    meta: &KeyMeta,
    read: impl FnOnce() -> Result<KeyValue, Error>,
) -> Result<usize, Error> {
    let bytes = match meta.pair_bytes {
        bytes @ 1.. if !request.keys_only => bytes,
        _ => read()?.encoded_len(),
    };
    Ok(1 + prost::length_delimiter_len(bytes) + bytes)
}

/// The pair of a key that a scan found.
pub(crate) fn found_pair(
    read_view: &ReadView<'_>,
    keys_only: bool,
    found: &Found<'_>,
    budget: &mut Budget,
) -> Result<KeyValue, Error> {
    if keys_only {
        return pair(read_view, keys_only, found.key()?, found.meta()?);
    }
    let kv = read_view.load(found.meta()?)?;
    budget.spend_lookup(kv.value.len());
    Ok(kv)
}

/// The pair of a key. Without values it comes from the index (etcd-semantics#keys-only-lease).
fn pair(
    read_view: &ReadView<'_>,
    keys_only: bool,
    key: Bytes,
    meta: KeyMeta,
) -> Result<KeyValue, Error> {
    if !keys_only {
        return read_view.load(meta);
    }
    Ok(meta.pair(key, Bytes::new()))
}
