//! The key space as the state of `quorate-sites`, and which keys a command names.
//!
//! The protocol's rows lie in the `site` table, so revisions, watches, hashes and backups do not
//! see them. A cluster without such rows uses only [`Reader::has_sites`].

use std::{
    cell::RefCell,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use quorate_engine::{Direction, View};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    mvccpb::event::EventType,
};
use quorate_sites::{KeyWrite, RowVisitor, SiteSpace, SiteSpan, SiteView};

use crate::{
    Command, Error, FEATURE_LEVEL_RECOVERY, KeyRange, ReadError, Reader, RevisionEvents,
    change::Change,
    check, feature_level,
    index::{self, IndexRange},
    read_view::{self, ReadView},
    run::Run,
    schema::{self, LEASE_KEY, SITE},
};

/// A [`Reader`] or a [`Run`], with the first error that the protocol hit in it.
struct Port<T> {
    state: T,
    error: RefCell<Option<Error>>,
}

trait Readable {
    fn read_view(&self) -> ReadView<'_>;
}

impl Readable for &Reader {
    fn read_view(&self) -> ReadView<'_> {
        Reader::read_view(self)
    }
}

impl Readable for &mut Run<'_> {
    fn read_view(&self) -> ReadView<'_> {
        Run::read_view(self)
    }
}

impl<T> Port<T> {
    fn run<R>(state: T, work: impl FnOnce(&mut Self) -> R) -> Result<R, Error> {
        let mut port = Self { state, error: RefCell::new(None) };
        let result = work(&mut port);
        port.error.into_inner().map_or(Ok(result), Err)
    }

    fn or_default<R: Default>(&self, result: Result<R, impl Into<Error>>) -> R {
        result.unwrap_or_else(|error| {
            self.error.borrow_mut().get_or_insert(error.into());
            R::default()
        })
    }
}

impl<T: Readable> SiteView for Port<T> {
    fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.or_default(self.state.read_view().view.get(SITE, key))
    }

    fn rows(&self, from: &[u8], is_reverse: bool, visit: &mut RowVisitor<'_>) {
        let (range, direction) = if is_reverse {
            ((Bound::Unbounded, Bound::Included(from)), Direction::Reverse)
        } else {
            ((Bound::Included(from), Bound::Unbounded), Direction::Forward)
        };
        let view = self.state.read_view().view;
        self.or_default(
            view.scan(SITE, range, direction, &mut |key, value| go_on(visit(key, value))),
        );
    }

    fn pairs(&self, span: &SiteSpan, bytes_max: usize) -> (Vec<KeyWrite>, bool) {
        let (read_view, (key, end)) = (self.state.read_view(), etcd_range(span));
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        let range = IndexRange::new(KeyRange::new(&key, &end));
        self.or_default(index::scan(read_view.view, &range, i64::MAX, &mut |found| {
            let pair = read_view.load(found.meta()?)?;
            let pair = KeyWrite::put(pair.key, pair.value);
            bytes += pair.bytes();
            pairs.push(pair);
            Ok(go_on(bytes <= bytes_max))
        }));
        (pairs, bytes > bytes_max)
    }

    fn revision(&self) -> i64 {
        self.state.read_view().revision
    }

    fn has_recovery_rules(&self) -> bool {
        self.or_default(feature_level::read(self.state.read_view().view)) >= FEATURE_LEVEL_RECOVERY
    }

    fn report_damage(&self, key: &[u8]) {
        self.or_default::<()>(Err(schema::malformed(SITE, "record", key)));
    }
}

impl Port<&mut Run<'_>> {
    fn change(&mut self, make: impl FnOnce(&mut Change<'_>) -> Result<(), Error>) {
        let changed = read_view::split(self.state.change_uncaptured(|change| Ok(make(change)?)));
        self.or_default(changed.map(drop));
    }
}

impl SiteSpace for Port<&mut Run<'_>> {
    fn put_row(&mut self, key: &[u8], value: &[u8]) {
        self.state.staged().put(SITE, key, value);
    }

    fn delete_row(&mut self, key: &[u8]) {
        self.state.staged().delete(SITE, key);
    }

    fn write(&mut self, writes: &[KeyWrite]) {
        self.change(|change| {
            writes.iter().cloned().try_for_each(|KeyWrite { key, value, is_delete, .. }| {
                if is_delete {
                    return change.delete(key);
                }
                change.put(pb::PutRequest { key, value, ..Default::default() }).map(drop)
            })
        });
    }

    fn clear(&mut self, span: &SiteSpan) {
        let (key, range_end) = etcd_range(span);
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        self.change(|change| change.delete_range(&request).map(drop));
    }

    fn has_leased_keys(&self, prefix: &[u8]) -> bool {
        let (view, mut has_one) = (self.state.read_view().view, false);
        let everything = (Bound::Unbounded, Bound::Unbounded);
        self.or_default(view.scan(LEASE_KEY, everything, Direction::Forward, &mut |row, _| {
            has_one = schema::parse_lease_key(row).is_ok_and(|(_, key)| key.starts_with(prefix));
            go_on(!has_one)
        }));
        has_one
    }

    fn may_have_changed(&self, key: &[u8], revision: i64) -> bool {
        let read_view = self.state.read_view();
        // Members purge compacted deletions at different times, so those must not count.
        let newest = self.or_default(index::newest(read_view.view, key, i64::MAX));
        match newest.filter(|meta| !meta.tombstone || meta.rev.main > read_view.compact_revision) {
            Some(meta) => meta.rev.main > revision,
            None => read_view.compact_revision > revision,
        }
    }

    fn is_full(&self) -> bool {
        self.state.is_out_of_space()
    }
}

fn go_on(goes_on: bool) -> ControlFlow<()> {
    if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

fn etcd_range(span: &SiteSpan) -> (Bytes, Bytes) {
    (span.start.clone(), span.end.clone().unwrap_or(Bytes::from_static(&[0])))
}

impl Reader {
    /// Calls `look` with this state as `quorate-sites` sees it.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn sites<R>(&self, look: impl FnOnce(&dyn SiteView) -> R) -> Result<R, ReadError> {
        Ok(Port::run(self, |port| look(port))?)
    }
}

impl Run<'_> {
    pub(crate) fn sites<R>(
        &mut self,
        work: impl FnOnce(&mut dyn SiteSpace) -> R,
    ) -> Result<R, Error> {
        Port::run(self, |port| work(port))
    }
}

/// Whether the table has a row.
pub(crate) fn exist(view: &dyn View) -> Result<bool, Error> {
    let mut exist = false;
    view.scan(SITE, (Bound::Unbounded, Bound::Unbounded), Direction::Forward, &mut |_, _| {
        exist = true;
        ControlFlow::Break(())
    })?;
    Ok(exist)
}

/// A revision's changes.
pub(crate) fn writes(made: &RevisionEvents) -> Vec<KeyWrite> {
    let listed = made.events.iter().filter_map(|event| {
        let pair = event.kv.as_ref()?;
        let is_delete = event.r#type() == EventType::Delete;
        Some(KeyWrite { is_delete, ..KeyWrite::put(pair.key.clone(), pair.value.clone()) })
    });
    let unlisted = made.unlisted.keys().map(|key| KeyWrite::delete(Bytes::copy_from_slice(key)));
    listed.chain(unlisted).collect()
}

impl Command {
    /// All keys that it names, if it is a put, a deletion or a transaction. A lease's keys need no
    /// check: no prefix changes its owner while it has such keys.
    pub fn spans(&self) -> Option<Vec<SiteSpan>> {
        if let Self::Put(put) = self {
            Some(vec![SiteSpan::key(&put.key)])
        } else if let Self::DeleteRange(delete) = self {
            Some(vec![SiteSpan::new(&delete.key, &delete.range_end)])
        } else if let Self::Txn(txn) = self {
            Some(txn_spans(txn))
        } else {
            None
        }
    }

    /// Whether it may put a key.
    pub(crate) fn may_put(&self) -> bool {
        matches!(self, Self::Put(_)) || matches!(self, Self::Txn(txn) if check::takes_space(txn))
    }
}

/// All keys that a transaction names, in both branches and at every depth.
pub fn txn_spans(txn: &pb::TxnRequest) -> Vec<SiteSpan> {
    let mut spans: Vec<_> =
        txn.compare.iter().map(|it| SiteSpan::new(&it.key, &it.range_end)).collect();
    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestRange(it) => spans.push(SiteSpan::new(&it.key, &it.range_end)),
            Request::RequestPut(it) => spans.push(SiteSpan::key(&it.key)),
            Request::RequestDeleteRange(it) => spans.push(SiteSpan::new(&it.key, &it.range_end)),
            Request::RequestTxn(nested) => spans.extend(txn_spans(nested)),
        }
    }
    spans
}
