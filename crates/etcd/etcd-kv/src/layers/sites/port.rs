//! The access that the rules of sites have to a state: their own rows, and the users' keys.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use quorate_engine::Direction;
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use crate::{
    Error, KeyRange,
    apply::{change::Change, run::Run},
    cluster::feature_level,
    layers::Applying,
    mvcc::{
        index::{self, IndexRange},
        read_view::{self, ReadView},
    },
    schema::{self, LEASE_KEY, SITE},
};

/// An applied state, or one in the middle of a run.
#[derive(Clone, Copy, Debug)]
pub struct SiteReader<'a>(pub(super) ReadView<'a>);

impl SiteReader<'_> {
    /// One row.
    pub fn row(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.0.view.get(SITE, key)?)
    }

    /// Visits the rows from `from` on, itself included, while `visit` returns true.
    pub fn rows(
        &self,
        from: &[u8],
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let (range, direction) = if is_reverse {
            ((Bound::Unbounded, Bound::Included(from)), Direction::Reverse)
        } else {
            ((Bound::Included(from), Bound::Unbounded), Direction::Forward)
        };
        Ok(self.0.view.scan(SITE, range, direction, &mut |key, value| go_on(visit(key, value)))?)
    }

    /// The error for a row that does not decode.
    pub fn malformed_row(key: &[u8]) -> Error {
        schema::malformed(SITE, "record", key)
    }

    /// Visits the live pairs of `range` while `visit` returns true.
    pub fn pairs(
        &self,
        range: KeyRange<'_>,
        visit: &mut dyn FnMut(KeyValue) -> bool,
    ) -> Result<(), Error> {
        index::scan(self.0.view, &IndexRange::new(range), i64::MAX, &mut |found| {
            Ok(go_on(visit(self.0.load(found.meta()?)?)))
        })
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// The cluster's feature level.
    pub fn feature_level(&self) -> Result<u8, Error> {
        feature_level::read(self.0.view)
    }

    /// Whether a key with this prefix has a lease.
    pub fn has_leased_keys(&self, prefix: &[u8]) -> Result<bool, Error> {
        let mut has_one = false;
        let everything = (Bound::Unbounded, Bound::Unbounded);
        self.0.view.scan(LEASE_KEY, everything, Direction::Forward, &mut |row, _| {
            has_one = schema::parse_lease_key(row).is_ok_and(|(_, key)| key.starts_with(prefix));
            go_on(!has_one)
        })?;
        Ok(has_one)
    }

    /// Whether `key` may have been set or deleted after `revision`.
    pub fn may_have_changed(&self, key: &[u8], revision: i64) -> Result<bool, Error> {
        let compacted = self.0.compact_revision;
        let newest = index::newest(self.0.view, key, i64::MAX)?;
        // Members purge compacted deletions at different times, so those must not count.
        let newest = newest.filter(|meta| !meta.tombstone || meta.rev.main > compacted);
        Ok(newest.map_or(compacted, |meta| meta.rev.main) > revision)
    }
}

/// A state while a command is applied to it. Its changes pass no layer.
pub struct SiteWriter<'a, 's> {
    run: &'a mut Run<'s>,
    is_out_of_space: bool,
}

impl fmt::Debug for SiteWriter<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SiteWriter").finish_non_exhaustive()
    }
}

impl<'a, 's> SiteWriter<'a, 's> {
    pub(super) fn new(cx: &'a mut Applying<'_, 's>) -> Self {
        Self { is_out_of_space: cx.layers.alarms.nospace, run: cx.run }
    }

    /// The state with the changes so far.
    pub fn reader(&self) -> SiteReader<'_> {
        SiteReader(self.run.read_view())
    }

    /// Whether the space alarm is raised.
    pub fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Sets a row.
    pub fn put_row(&mut self, key: &[u8], value: &[u8]) {
        self.run.staged.put(SITE, key, value);
    }

    /// Deletes a row.
    pub fn delete_row(&mut self, key: &[u8]) {
        self.run.staged.delete(SITE, key);
    }

    /// Changes distinct keys as one revision. A key without a value is deleted.
    pub fn write(
        &mut self,
        mut writes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<(), Error> {
        self.change(|change| {
            writes.try_for_each(|(key, value)| {
                let Some(value) = value else { return change.delete(key) };
                change.put(pb::PutRequest { key, value, ..Default::default() }).map(drop)
            })
        })
    }

    /// Whether the prefixes' quotas admit these changes of distinct keys, as they would a client's
    /// transaction. Each key comes with the length of its value, unless it is deleted.
    pub fn fits_quotas(&mut self, writes: &[(Bytes, Option<usize>)]) -> Result<bool, Error> {
        let compact_revision = self.run.read_view().compact_revision;
        self.run.known.accounts.admits(&self.run.staged, compact_revision, writes)
    }

    /// Deletes a range of keys as one revision.
    pub fn clear(&mut self, key: Bytes, range_end: Bytes) -> Result<(), Error> {
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        self.change(|change| change.delete_range(&request).map(drop))
    }

    fn change(
        &mut self,
        make: impl FnOnce(&mut Change<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        read_view::split(self.run.change(|change| Ok(make(change)?))).map(drop)
    }
}

fn go_on(goes_on: bool) -> ControlFlow<()> {
    if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}
