//! History in revision order: events for watches that catch up.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_engine::{Advance, Direction, View};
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

/// Names one change in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    /// Its main revision.
    pub revision: i64,
    /// Its number within that revision.
    pub sub: u32,
}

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
    mut visit: impl FnMut(ChangeId, &[u8], usize) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    if from_revision < read_view.compact_revision {
        return Err(RequestError::Compacted.into());
    }
    Ok(scan(read_view.view, from_revision, i64::MAX, &mut |rev, _, row_key, pair| {
        let id = ChangeId { revision: rev.main, sub: rev.sub };
        Ok(match leading_key(pair) {
            Some(key) => visit(id, key, pair.len()),
            None => visit(id, &decode_pair(row_key, pair)?.key, pair.len()),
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
    let mut done = Vec::new();
    let mut bytes = 0;
    let next = |done: usize, bytes: usize| {
        wanted.get(done).copied().filter(|_| done == 0 || bytes < bytes_max)
    };
    while let Some(mut revision) = next(done.len(), bytes) {
        let mut events = RevisionEvents::new(revision, Vec::new());
        let mut skipped_bytes = 0;
        let mut has_ended = true;
        scan(read_view.view, revision, i64::MAX, &mut |rev, tombstone, key, value| {
            while rev.main > revision {
                let following = next(done.len() + 1, bytes);
                let begun = RevisionEvents::new(following.unwrap_or(revision), Vec::new());
                done.push(Arc::new(std::mem::replace(&mut events, begun)));
                let Some(following) = following else {
                    has_ended = false;
                    return Ok(ControlFlow::Break(()));
                };
                (revision, skipped_bytes) = (following, 0);
            }
            if rev.main == revision {
                bytes += value.len();
                events.push_stored(rev.sub, event(rev, tombstone, decode_pair(key, value)?));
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
            done.push(Arc::new(events));
        }
    }
    Ok(done)
}

/// See [`History::changes`](crate::watch::History::changes).
pub(crate) fn changes(
    read_view: &ReadView<'_>,
    mut wanted: &[ChangeId],
    bytes_max: usize,
) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
    let Some(first) = wanted.first() else { return Ok(Vec::new()) };
    if first.revision < read_view.compact_revision {
        return Err(RequestError::Compacted.into());
    }
    let row_of = |id: &ChangeId| schema::rev_key(Rev { main: id.revision, sub: id.sub }, false);
    let mut done: Vec<RevisionEvents> = Vec::new();
    let mut bytes = 0;
    let mut visit = |key: &[u8], value: &[u8], target: &mut Vec<u8>| {
        let (rev, tombstone) = schema::parse_rev_key(key)?;
        // Another change shows that the wanted one is missing, which is reported below.
        if wanted.first() != Some(&ChangeId { revision: rev.main, sub: rev.sub }) {
            return Ok(Advance::Stop);
        }
        wanted.split_off_first();
        let last = done.pop_if(|last| last.revision == rev.main);
        let mut events = last.unwrap_or_else(|| RevisionEvents::new(rev.main, Vec::new()));
        events.push_stored(rev.sub, event(rev, tombstone, decode_pair(key, value)?));
        done.push(events);
        bytes += value.len();
        let Some(next) = wanted.first().filter(|it| it.revision == rev.main || bytes < bytes_max)
        else {
            wanted = &[];
            return Ok(Advance::Stop);
        };
        row_of(next)[..].clone_into(target);
        Ok::<_, Error>(Advance::Seek)
    };
    let low = row_of(first);
    let mut outcome = Ok(Advance::Next);
    let range = (Bound::Included(&low[..]), Bound::Unbounded);
    let scanned = read_view.view.scan_seeking(REV, range, &mut |key, value, target| {
        outcome = value.map_or(Ok(Advance::Next), |value| visit(key, value, target));
        *outcome.as_ref().unwrap_or(&Advance::Stop)
    });
    scanned.map_err(Error::from).and(outcome)?;
    if let Some(missing) = wanted.first() {
        let what = "history (a change is missing)";
        return Err(schema::malformed(REV, what, &row_of(missing)).into());
    }
    Ok(done.into_iter().map(Arc::new).collect())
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
