//! History in revision order: events for watches that catch up.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_engine::{Direction, View};
use quorate_etcd_proto::mvccpb::{Event, KeyValue, event::EventType};

use super::read_view::{ReadView, decode_pair};
use crate::{
    Error, Predecessor, ReadError, RequestError, RevisionEvents,
    schema::{self, REV, Rev},
};

/// A read of chosen revisions seeks, if more than this many others lie before the next one.
const SKIPPED_REVISIONS_MAX: i64 = 16;
/// It also seeks once it has passed this many bytes of others.
const SKIPPED_BYTES_MAX: usize = 32 << 10;

/// The changes from `from_revision` on, in whole revisions.
pub(crate) fn events(
    read_view: &ReadView<'_>,
    from_revision: i64,
    revisions_max: usize,
    bytes_max: usize,
) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
    if from_revision < read_view.compact_revision {
        return Err(RequestError::Compacted.into());
    }
    let mut gathered: Vec<RevisionEvents> = Vec::new();
    let mut bytes = 0;
    scan(read_view.view, from_revision, i64::MAX, &mut |rev, tombstone, key, value| {
        let begins = gathered.last().is_none_or(|last| last.revision != rev.main);
        if begins && (gathered.len() >= revisions_max || (bytes >= bytes_max && bytes > 0)) {
            return Ok(ControlFlow::Break(()));
        }
        bytes += value.len();
        let event = event(rev, tombstone, decode_pair(key, value)?);
        match gathered.last_mut() {
            Some(last) if !begins => last.events.push(event),
            Some(_) | None => {
                gathered.push(RevisionEvents::new(rev.main, vec![event]));
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(gathered.into_iter().map(Arc::new).collect())
}

/// See [`History::changed_keys`](crate::watch::History::changed_keys).
pub(crate) fn changed_keys(
    read_view: &ReadView<'_>,
    from_revision: i64,
    mut visit: impl FnMut(i64, &[u8], usize) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    if from_revision < read_view.compact_revision {
        return Err(RequestError::Compacted.into());
    }
    Ok(scan(read_view.view, from_revision, i64::MAX, &mut |rev, _, row_key, pair| {
        Ok(match leading_key(pair) {
            Some(key) => visit(rev.main, key, pair.len()),
            None => visit(rev.main, &decode_pair(row_key, pair)?.key, pair.len()),
        })
    })?)
}

/// The key of an encoded pair that begins with it, as those do that etcd or Quorate wrote.
fn leading_key(pair: &[u8]) -> Option<&[u8]> {
    let mut rest = pair;
    decode_key(&mut rest).ok().filter(|field| *field == (1, WireType::LengthDelimited))?;
    let length: usize = decode_varint(&mut rest).ok()?.try_into().ok()?;
    rest.get(..length)
}

/// See [`History::revisions`](crate::watch::History::revisions).
pub(crate) fn revisions(
    read_view: &ReadView<'_>,
    wanted: &[i64],
    bytes_max: usize,
) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
    if wanted.first().is_some_and(|first| *first < read_view.compact_revision) {
        return Err(RequestError::Compacted.into());
    }
    let (mut done, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
    let next = |done: usize, bytes: usize| {
        wanted.get(done).copied().filter(|_| done == 0 || bytes < bytes_max)
    };
    while let Some(mut revision) = next(done.len(), bytes) {
        let (mut skipped_bytes, mut has_ended) = (0, true);
        scan(read_view.view, revision, i64::MAX, &mut |rev, tombstone, key, value| {
            while rev.main > revision {
                done.push(Arc::new(RevisionEvents::new(revision, std::mem::take(&mut events))));
                let Some(following) = next(done.len(), bytes) else {
                    has_ended = false;
                    return Ok(ControlFlow::Break(()));
                };
                (revision, skipped_bytes) = (following, 0);
            }
            if rev.main == revision {
                bytes += value.len();
                events.reserve_exact(events.is_empty().into());
                events.push(event(rev, tombstone, decode_pair(key, value)?));
                return Ok(ControlFlow::Continue(()));
            }
            skipped_bytes += value.len();
            if revision - rev.main > SKIPPED_REVISIONS_MAX || skipped_bytes > SKIPPED_BYTES_MAX {
                has_ended = false;
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if has_ended {
            done.push(Arc::new(RevisionEvents::new(revision, std::mem::take(&mut events))));
        }
    }
    Ok(done)
}

/// The pair at `place`, if this view shows it as the one that `change` replaced.
pub(crate) fn replaced(
    read_view: &ReadView<'_>,
    change: &KeyValue,
    place: Predecessor,
) -> Result<Option<KeyValue>, Error> {
    if change.mod_revision <= read_view.compact_revision || change.mod_revision <= place.main {
        return Ok(None);
    }
    let row_key = predecessor_row(place);
    let Some(row) = read_view.view.get(REV, &row_key)? else { return Ok(None) };
    Ok(Some(decode_pair(&row_key, row)?).filter(|pair| pair.key == change.key))
}

/// The key in `rev` of a predecessor.
pub(crate) fn predecessor_row(Predecessor { main, sub }: Predecessor) -> schema::RevKey {
    schema::rev_key(Rev { main, sub }, false)
}

pub(crate) fn event(rev: Rev, tombstone: bool, pair: KeyValue) -> Event {
    let kind = if tombstone { EventType::Delete } else { EventType::Put };
    let kv = KeyValue { mod_revision: rev.main, ..pair };
    Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
}

/// A callback that receives a change's revision, whether it is a deletion, and its key and value in
/// `rev`.
pub(crate) type VisitChange<'a> =
    dyn FnMut(Rev, bool, &[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'a;

/// Visits the changes of the revisions `first..=last`, in order.
pub(crate) fn scan(
    view: &dyn View,
    first: i64,
    last: i64,
    visit: &mut VisitChange<'_>,
) -> Result<(), Error> {
    scan_from(view, Rev { main: first.max(0), sub: 0 }, last, visit)
}

/// As [`scan`], from one change on.
pub(crate) fn scan_from(
    view: &dyn View,
    first: Rev,
    last: i64,
    visit: &mut VisitChange<'_>,
) -> Result<(), Error> {
    let low = schema::rev_key(first, false);
    let mut result = Ok(());
    let range = (Bound::Included(&low[..]), Bound::Unbounded);
    view.scan(REV, range, Direction::Forward, &mut |key, value| {
        let flow = schema::parse_rev_key(key).and_then(|(rev, tombstone)| {
            if rev.main > last {
                return Ok(ControlFlow::Break(()));
            }
            visit(rev, tombstone, key, value)
        });
        flow.unwrap_or_else(|error| {
            result = Err(error);
            ControlFlow::Break(())
        })
    })?;
    result
}
