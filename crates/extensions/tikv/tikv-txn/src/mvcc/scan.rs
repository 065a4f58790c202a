//! Scans at a timestamp.
//!
//! A scan works in chunks of keys, with one pass over each table: the newest records, the locks
//! among them, and the long values. Most keys have no lock and a newest record that the snapshot
//! sees. Only the others are looked up one by one.

use std::{
    cmp::Ordering,
    ops::{
        Bound::{Excluded, Included},
        ControlFlow,
    },
};

use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, is_empty_range};
use quorate_tikv_proto::kvrpcpb::{KvPair, ScanRequest, ScanResponse};

use super::{
    records::{LockRecord, PutRow, WriteRecord},
    snapshot::{Lookup, charge, scan_bounds},
    versions::Versions,
};
use crate::{
    KeySpan,
    failure::{Failure, Fallible},
    memcomparable,
    query::Reading,
    tables::{DEFAULT, LOCK, WRITE, corrupt, decode_key, row_key, scan_while, versioned},
};

/// The keys that a scan takes from a table at a time.
const CHUNK_KEYS: usize = 256;
/// A chunk ends with the lock that takes its locks over this size.
const CHUNK_LOCK_BYTES: usize = 1 << 20;

/// After this many old versions in a row, stored or deleted, a seek is cheaper than more steps.
const STEPS_BEFORE_SEEK: usize = 16;
/// An old value counts as one more step for each such size.
const STEP_BYTES: usize = 1 << 10;

/// A stored lock is listed in key order and counts towards the limit.
pub(crate) fn scan(reading: &mut Reading<'_>, request: &ScanRequest) -> Fallible<ScanResponse> {
    let (low, high) = scan_bounds(request);
    let direction = if request.reverse { Direction::Reverse } else { Direction::Forward };
    let mut rest = Some(KeySpan::encoded(low, high).intersection(reading.range));
    let lookup = Lookup { ts: request.version, key_only: request.key_only, needs_commit_ts: false };
    let limit = request.limit as usize;
    let sample_step = request.sample_step.max(1) as usize;
    let mut pairs = Vec::new();
    let mut visible = 0;
    let mut passed = 0;
    while let Some(span) = rest.take().filter(|_| pairs.len() < limit) {
        // Chunks grow while keys turn out to be invisible.
        let keys = (limit - pairs.len()).max(passed - visible).min(CHUNK_KEYS);
        let chunk = Chunk::load(reading.view, &span, direction, keys, &lookup)?;
        rest = chunk.rest;
        pairs.reserve(chunk.rows.len());
        let mut long_values = Vec::new();
        for (key, row) in chunk.rows {
            passed += 1;
            let stored = || memcomparable::encode(&key).into();
            let (pair, value_key) = match row {
                Row::Short(value) => (Some(KvPair { key, value, ..KvPair::default() }), None),
                Row::Long(value_key) => {
                    (Some(KvPair { key, ..KvPair::default() }), Some(value_key))
                }
                Row::Other(head) => {
                    let versions = Versions::with_head(reading.view, stored(), Some(*head));
                    (lookup.pair(reading, key, None, &versions)?, None)
                }
                Row::Locked(lock) => {
                    let versions = Versions::load(reading.view, stored())?;
                    (lookup.pair(reading, key, Some(*lock), &versions)?, None)
                }
            };
            let Some(pair) = pair else { continue };
            if sample_step == 1 || visible % sample_step == 0 || pair.error.is_some() {
                charge(reading, &pair)?;
                long_values.extend(value_key.map(|value_key| (value_key, pairs.len())));
                pairs.push(pair);
            }
            visible += 1;
            if pairs.len() == limit {
                break;
            }
        }
        if request.reverse {
            long_values.reverse();
        }
        load_values(reading, &long_values, &mut pairs)?;
    }
    Ok(ScanResponse { pairs, ..Default::default() })
}

/// The state of a key in a chunk.
enum Row {
    /// The snapshot sees this value.
    Short(Bytes),
    /// It sees the value under this key of the default table.
    Long(Vec<u8>),
    /// The key's newest record, which is no visible `Put`.
    Other(Box<WriteRecord>),
    Locked(Box<LockRecord>),
}

impl Row {
    fn of_head(stored_key: &[u8], row: &[u8], lookup: &Lookup) -> Result<Self, Error> {
        Ok(match PutRow::peek(row).filter(|put| put.commit_ts <= lookup.ts) {
            Some(_) if lookup.key_only => Self::Short(Bytes::new()),
            Some(PutRow { short_value: Some(value), .. }) => {
                Self::Short(Bytes::copy_from_slice(value))
            }
            Some(put) => Self::Long(versioned(stored_key, put.start_ts)),
            None => Self::Other(WriteRecord::parse(row)?.into()),
        })
    }
}

/// The next keys of a scan.
struct Chunk {
    /// With the clients' keys, in the scan's order.
    rows: Vec<(Bytes, Row)>,
    /// The unread part of the span.
    rest: Option<KeySpan>,
}

impl Chunk {
    /// The lock table is mostly tombstones, so it is scanned only as far as the records reach.
    fn load(
        view: &dyn View,
        span: &KeySpan,
        direction: Direction,
        keys: usize,
        lookup: &Lookup,
    ) -> Result<Self, Error> {
        let order = |one: &Bytes, other: &Bytes| match direction {
            Direction::Forward => one.cmp(other),
            Direction::Reverse => other.cmp(one),
        };
        let mut covered = span.clone();
        let mut rest = None;
        let mut heads = heads(view, span, direction, keys, lookup)?;
        if let Some((last, _)) = heads.get(keys - 1) {
            let (before, after) = split_after(span, &memcomparable::encode(last), direction);
            (covered, rest) = (before, Some(after));
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        scan_while(view, LOCK, covered.bounds(), direction, |stored, row| {
            let key = decode_key(LOCK, stored)?;
            bytes += row.len();
            let is_last = rows.len() + 1 == CHUNK_KEYS || bytes > CHUNK_LOCK_BYTES;
            if is_last {
                heads.retain(|(head, _)| order(head, &key).is_le());
                rest = Some(split_after(span, stored, direction).1);
            }
            rows.push((key, Row::Locked(LockRecord::parse(row)?.into())));
            Ok::<_, Error>(!is_last)
        })?;
        if rows.is_empty() {
            return Ok(Self { rows: heads, rest });
        }
        // The sort is stable, so a key's lock comes first and stays.
        rows.append(&mut heads);
        rows.sort_by(|one, other| order(&one.0, &other.0));
        rows.dedup_by(|later, earlier| later.0 == earlier.0);
        Ok(Self { rows, rest })
    }
}

/// The part of `span` up to and with all rows of `key`, in `direction`, and the part after it.
fn split_after(span: &KeySpan, key: &[u8], direction: Direction) -> (KeySpan, KeySpan) {
    let cut = Bytes::from(match direction {
        Direction::Forward => [&versioned(key, 0)[..], &[0]].concat(),
        Direction::Reverse => key.to_vec(),
    });
    let low = KeySpan::new(span.start.clone(), cut.clone());
    let high = KeySpan::new(cut, span.end.clone());
    match direction {
        Direction::Forward => (low, high),
        Direction::Reverse => (high, low),
    }
}

/// The newest records of the first `keys` keys in `span`.
fn heads(
    view: &dyn View,
    span: &KeySpan,
    direction: Direction,
    keys: usize,
    lookup: &Lookup,
) -> Result<Vec<(Bytes, Row)>, Error> {
    let mut heads = Vec::with_capacity(keys);
    let mut seek: Option<Vec<u8>> = None;
    loop {
        let from = seek.take();
        let (low, high) = span.bounds();
        let bounds = match (from.as_deref(), direction) {
            (None, _) => (low, high),
            (Some(oldest), Direction::Forward) => (Excluded(oldest), high),
            (Some(head), Direction::Reverse) => (low, Included(head)),
        };
        let mut steps = 0;
        step_while(view, WRITE, bounds, direction, |stored, row| {
            let key = row_key(WRITE, stored);
            if key.len() == stored.len() {
                steps = 0;
                if let Some(row) = row {
                    heads.push((decode_key(WRITE, key)?, Row::of_head(key, row, lookup)?));
                }
                return Ok::<_, Error>(heads.len() < keys);
            }
            steps += 1;
            if steps == STEPS_BEFORE_SEEK {
                seek = Some(match direction {
                    Direction::Forward => versioned(key, 0),
                    Direction::Reverse => key.to_vec(),
                });
            }
            Ok(seek.is_none())
        })?;
        if seek.is_none() {
            return Ok(heads);
        }
    }
}

/// Fills in long values. `wanted` has their ascending keys, each with its position in `pairs`.
fn load_values(
    reading: &mut Reading<'_>,
    mut wanted: &[(Vec<u8>, usize)],
    pairs: &mut [KvPair],
) -> Fallible<()> {
    while let Some(((first, _), (last, _))) = wanted.first().zip(wanted.last()) {
        let bounds = (Included(&**first), Included(&**last));
        let before = wanted.len();
        let mut steps = 0;
        step_while(reading.view, DEFAULT, bounds, Direction::Forward, |key, value| {
            let Some(((next, at), later)) = wanted.split_first() else { return Ok(false) };
            match (key.cmp(next), value, pairs.get_mut(*at)) {
                (Ordering::Less, ..) => steps += 1 + value.map_or(0, <[u8]>::len) / STEP_BYTES,
                (Ordering::Equal, Some(value), Some(pair)) => {
                    reading.budget.grow(value.len())?;
                    (pair.value, wanted, steps) = (Bytes::copy_from_slice(value), later, 0);
                }
                (Ordering::Equal | Ordering::Greater, ..) => return Ok(false),
            }
            Ok::<_, Failure>(steps < STEPS_BEFORE_SEEK && !wanted.is_empty())
        })?;
        if wanted.len() == before {
            return Err(corrupt(DEFAULT, "the value of a version").into());
        }
    }
    Ok(())
}

/// As [`scan_while`], but also visits tombstones, so that the visitor can seek past many.
fn step_while<E: From<Error>>(
    view: &dyn View,
    table: Table,
    bounds: KeyBounds<'_>,
    direction: Direction,
    mut visitor: impl FnMut(&[u8], Option<&[u8]>) -> Result<bool, E>,
) -> Result<(), E> {
    let mut result = Ok(());
    if !is_empty_range(bounds) {
        view.scan_with_removals(
            table,
            bounds,
            direction,
            &mut |key, row| match visitor(key, row) {
                Ok(true) => ControlFlow::Continue(()),
                ended => {
                    result = ended.map(drop);
                    ControlFlow::Break(())
                }
            },
        )?;
    }
    result
}
