//! The raw API: one value for each key, with an optional expiry.

use bytes::Bytes;
use quorate_engine::{Direction, Error, Table, View};
use quorate_tikv_proto::kvrpcpb::{
    KvPair, RawBatchGetRequest, RawBatchGetResponse, RawBatchPutRequest, RawBatchScanRequest,
    RawBatchScanResponse, RawCasRequest, RawCasResponse, RawChecksumRequest, RawChecksumResponse,
    RawGetKeyTtlRequest, RawGetKeyTtlResponse, RawGetRequest, RawGetResponse, RawScanRequest,
    RawScanResponse,
};

use crate::{
    KeySpan,
    command::Evaluation,
    crc64::crc64,
    failure::{Failure, Fallible, abort, require_in},
    memcomparable,
    query::Reading,
    tables::{self, corrupt, decode_key, scan_while},
};

/// The first byte of a row without an expiry.
const PERMANENT: u8 = 0;

/// The first byte of a row with an expiry.
const EXPIRING: u8 = 1;

/// The storage location of a column family of one API version.
#[derive(Clone, Copy)]
pub(crate) struct RawTable {
    pub(crate) rows: Table,
    /// Lists the keys that were put with a TTL.
    pub(crate) expiry: Option<Table>,
}

impl RawTable {
    pub(crate) fn of(is_v2: bool, cf: &str) -> Result<Self, String> {
        let (rows, expiry) = match (is_v2, cf) {
            (true, "" | "default") => (tables::RAW_V2, Some(tables::RAW_V2_EXPIRY)),
            (false, "" | "default") => (tables::RAW_V1, Some(tables::RAW_V1_EXPIRY)),
            (false, "lock") => (tables::RAW_V1_LOCK, None),
            (false, "write") => (tables::RAW_V1_WRITE, None),
            (true, _) => return Err(format!("CfDeprecated: API V2 has no column family {cf:.64}")),
            (false, _) => return Err(format!("InvalidCf: invalid cf name: {cf:.64}")),
        };
        Ok(Self { rows, expiry })
    }

    pub(crate) fn named(is_v2: bool, cf: &str) -> Fallible<Self> {
        Self::of(is_v2, cf).map_err(|reason| abort(reason).into())
    }

    /// The region keys of a range of clients' keys.
    pub(crate) fn span(self, start: &Bytes, end: &Bytes) -> KeySpan {
        if self.is_encoded() {
            KeySpan::encoded(start, end)
        } else {
            KeySpan::new(start.clone(), end.clone())
        }
    }

    fn is_encoded(self) -> bool {
        self.rows == tables::RAW_V2
    }

    fn stored_key(self, range: &KeySpan, key: &Bytes) -> Fallible<Bytes> {
        let key = if self.is_encoded() { memcomparable::encode(key).into() } else { key.clone() };
        require_in(range, &key)?;
        Ok(key)
    }

    fn client_key(self, stored_key: &[u8]) -> Result<Bytes, Error> {
        if self.is_encoded() {
            decode_key(self.rows, stored_key)
        } else {
            Ok(Bytes::copy_from_slice(stored_key))
        }
    }

    /// The expiry, in Unix milliseconds, and the value of a row.
    pub(crate) fn parse(self, row: &[u8]) -> Result<(Option<u64>, &[u8]), Error> {
        let parsed = match row {
            [PERMANENT, value @ ..] => Some((None, value)),
            [EXPIRING, rest @ ..] => {
                rest.split_first_chunk().map(|(ms, value)| (Some(u64::from_be_bytes(*ms)), value))
            }
            _ => None,
        };
        parsed.ok_or_else(|| corrupt(self.rows, "a value"))
    }

    /// The expiry and the value of a key that has not expired.
    fn live(self, view: &dyn View, key: &[u8], now_ms: u64) -> Fallible<Option<LiveRow>> {
        view.get(self.rows, key)?.map_or(Ok(None), |row| self.if_live(&row, now_ms))
    }

    fn if_live(self, row: &Bytes, now_ms: u64) -> Fallible<Option<LiveRow>> {
        let (expiry_ms, value) = self.parse(row)?;
        let value = row.slice(row.len() - value.len()..);
        Ok(is_live(expiry_ms, now_ms).then_some(LiveRow { expiry_ms, value }))
    }
}

struct LiveRow {
    expiry_ms: Option<u64>,
    value: Bytes,
}

pub(crate) fn is_live(expiry_ms: Option<u64>, now_ms: u64) -> bool {
    expiry_ms.is_none_or(|expiry_ms| now_ms < expiry_ms)
}

pub(crate) fn put(
    step: &mut Evaluation<'_>,
    cf: &str,
    key: &Bytes,
    value: &Bytes,
    ttl_seconds: u64,
) -> Fallible<()> {
    let table = RawTable::named(step.header.is_v2, cf)?;
    let key = table.stored_key(step.range, key)?;
    if let Some(expiry) = table.expiry.filter(|_| ttl_seconds != 0) {
        let ms = step.header.now_ms.saturating_add(ttl_seconds.saturating_mul(1000));
        step.changes.put(expiry, key.clone(), ms.to_be_bytes().to_vec());
        step.changes.put(table.rows, key, [&[EXPIRING][..], &ms.to_be_bytes(), value].concat());
    } else {
        step.changes.put_behind(table.rows, key, &[PERMANENT], value.clone());
    }
    Ok(())
}

pub(crate) fn batch_put(step: &mut Evaluation<'_>, request: &RawBatchPutRequest) -> Fallible<()> {
    // A single TTL holds for all pairs.
    let mut ttls = request.ttls.iter().copied().cycle();
    request.pairs.iter().try_for_each(|pair| {
        put(step, &request.cf, &pair.key, &pair.value, ttls.next().unwrap_or(0))
    })
}

pub(crate) fn delete(step: &mut Evaluation<'_>, cf: &str, keys: &[Bytes]) -> Fallible<()> {
    let table = RawTable::named(step.header.is_v2, cf)?;
    for key in keys {
        step.changes.delete(table.rows, table.stored_key(step.range, key)?);
    }
    Ok(())
}

pub(crate) fn compare_and_swap(
    step: &mut Evaluation<'_>,
    request: &RawCasRequest,
) -> Fallible<RawCasResponse> {
    let table = RawTable::named(step.header.is_v2, &request.cf)?;
    let key = table.stored_key(step.range, &request.key)?;
    let previous = table.live(step.view, &key, step.header.now_ms)?.map(|row| row.value);
    let expected = (!request.previous_not_exist).then_some(&request.previous_value);
    let succeed = previous.as_ref() == expected;
    // The request's copy is in memory already.
    let previous = if succeed { expected.cloned() } else { previous };
    if succeed && request.delete {
        step.changes.delete(table.rows, key);
    } else if succeed {
        put(step, &request.cf, &request.key, &request.value, request.ttl)?;
    }
    Ok(RawCasResponse {
        succeed,
        previous_not_exist: previous.is_none(),
        previous_value: previous.unwrap_or_default(),
        ..Default::default()
    })
}

fn lookup(reading: &mut Reading<'_>, cf: &str, key: &Bytes) -> Fallible<Option<LiveRow>> {
    let table = RawTable::named(reading.is_v2(), cf)?;
    let row = reading.view.get(table.rows, &table.stored_key(reading.range, key)?)?;
    reading.work.charge(row.as_ref().map_or(0, Bytes::len))?;
    row.map_or(Ok(None), |row| table.if_live(&row, reading.now_ms))
}

pub(crate) fn get(reading: &mut Reading<'_>, request: &RawGetRequest) -> Fallible<RawGetResponse> {
    let row = lookup(reading, &request.cf, &request.key)?;
    let not_found = row.is_none();
    let value = row.map_or_default(|row| row.value);
    reading.budget.charge(value.len())?;
    Ok(RawGetResponse { value, not_found, ..Default::default() })
}

pub(crate) fn batch_get(
    reading: &mut Reading<'_>,
    request: &RawBatchGetRequest,
) -> Fallible<RawBatchGetResponse> {
    let mut pairs = Vec::new();
    for key in &request.keys {
        if let Some(LiveRow { value, .. }) = lookup(reading, &request.cf, key)? {
            reading.budget.charge(key.len() + value.len())?;
            pairs.push(KvPair { key: key.clone(), value, ..KvPair::default() });
        }
    }
    Ok(RawBatchGetResponse { pairs, region_error: None })
}

pub(crate) fn ttl(
    reading: &mut Reading<'_>,
    request: &RawGetKeyTtlRequest,
) -> Fallible<RawGetKeyTtlResponse> {
    let row = lookup(reading, &request.cf, &request.key)?;
    let not_found = row.is_none();
    // Rounded up, because 0 means that the key never expires.
    let ttl =
        row.and_then(|row| row.expiry_ms).map_or(0, |ms| (ms - reading.now_ms).div_ceil(1000));
    Ok(RawGetKeyTtlResponse { ttl, not_found, ..Default::default() })
}

pub(crate) fn scan(
    reading: &mut Reading<'_>,
    request: &RawScanRequest,
) -> Fallible<RawScanResponse> {
    let table = RawTable::named(reading.is_v2(), &request.cf)?;
    let RawScanRequest { limit, key_only, reverse, .. } = *request;
    let mut kvs = Vec::new();
    let scan = RawScan { table, limit, key_only, reverse, is_metered: false };
    scan.append(reading, &request.start_key, &request.end_key, &mut kvs)?;
    Ok(RawScanResponse { kvs, region_error: None })
}

pub(crate) fn batch_scan(
    reading: &mut Reading<'_>,
    request: &RawBatchScanRequest,
) -> Fallible<RawBatchScanResponse> {
    let table = RawTable::named(reading.is_v2(), &request.cf)?;
    let RawBatchScanRequest { each_limit: limit, key_only, reverse, .. } = *request;
    let scan = RawScan { table, limit, key_only, reverse, is_metered: request.ranges.len() > 1 };
    let mut kvs = Vec::new();
    for (index, range) in request.ranges.iter().enumerate() {
        // As in TiKV, a range without an end stops where the next one starts.
        let next = request.ranges.get(index + 1).filter(|_| range.end_key.is_empty());
        let end = next.map_or(&range.end_key, |next| &next.start_key);
        scan.append(reading, &range.start_key, end, &mut kvs)?;
    }
    Ok(RawBatchScanResponse { kvs, region_error: None })
}

struct RawScan {
    table: RawTable,
    limit: u32,
    key_only: bool,
    reverse: bool,
    /// It is one of several ranges, which may overlap.
    is_metered: bool,
}

impl RawScan {
    fn append(
        &self,
        reading: &mut Reading<'_>,
        start: &Bytes,
        end: &Bytes,
        pairs: &mut Vec<KvPair>,
    ) -> Fallible<()> {
        let Self { table, limit: mut remaining, key_only, reverse, is_metered } = *self;
        if remaining == 0 {
            return Ok(());
        }
        let (span, direction) = if reverse {
            (table.span(end, start), Direction::Reverse)
        } else {
            (table.span(start, end), Direction::Forward)
        };
        let span = span.intersection(reading.range);
        scan_while(reading.view, table.rows, span.bounds(), direction, |key, row| {
            if is_metered {
                reading.work.charge(key.len() + row.len())?;
            }
            let (expiry_ms, value) = table.parse(row)?;
            if is_live(expiry_ms, reading.now_ms) {
                let value = if key_only { &[] } else { value };
                reading.budget.charge(key.len() + value.len())?;
                let key = table.client_key(key)?;
                let value = Bytes::copy_from_slice(value);
                pairs.push(KvPair { key, value, ..KvPair::default() });
                remaining -= 1;
            }
            Ok(remaining > 0)
        })
    }
}

pub(crate) fn checksum(
    reading: &mut Reading<'_>,
    request: &RawChecksumRequest,
) -> Fallible<RawChecksumResponse> {
    let table = RawTable::named(reading.is_v2(), "")?;
    let mut sum = RawChecksumResponse::default();
    for range in &request.ranges {
        let span = table.span(&range.start_key, &range.end_key).intersection(reading.range);
        scan_while(reading.view, table.rows, span.bounds(), Direction::Forward, |key, row| {
            if request.ranges.len() > 1 {
                reading.work.charge(key.len() + row.len())?;
            }
            let (expiry_ms, value) = table.parse(row)?;
            if is_live(expiry_ms, reading.now_ms) {
                let key = table.client_key(key)?;
                sum.checksum ^= crc64(&[&key, value]);
                sum.total_kvs += 1;
                sum.total_bytes += (key.len() + value.len()) as u64;
            }
            Ok::<_, Failure>(true)
        })?;
    }
    Ok(sum)
}
