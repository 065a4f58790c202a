//! Hashes that members compare, computed slice by slice.
//!
//! [`Hash::Kv`] is etcd's `HashKV`: CRC32C over the name of its bucket and then, for each change up
//! to the revision in order, its bucket key and its value. Compacted changes do not count, whether
//! or not they are purged yet: of the changes up to the compacted revision, only the newest of each
//! live key counts (etcd-semantics#hash-kv).
//!
//! When no key is alive at the revision, etcd skips its filter and hashes what its purge has left,
//! except deletions at the compacted revision: that is, the keys alive at the compacted revision.
//! This module does the same.
//!
//! [`Hash::Whole`] also covers revisions, leases with their keys, alarms and members' directories:
//! everything replicated.
//!
//! Source: etcd `server/storage/mvcc/hash.go`, `kvstore.go` `hashByRev`, `kvstore_compaction.go`.

use std::ops::{Bound, ControlFlow};

use prost::Message;
use quorate_engine::{Direction, Table, View};

use super::{
    history,
    index::{self, IndexRange, Pause, Scan},
    read_view::{ReadView, decode_pair},
};
use crate::{
    Budget, Error, HashKv, KeyRange, ReadError,
    cluster::{alarm, member},
    lease,
    schema::{self, LEASE, LEASE_KEY, Rev},
};

/// The name of etcd's bucket for the history, with which every hash begins.
const BUCKET: &[u8] = b"key";
/// Changes are hashed together in pieces of this size, since the checksum is several times faster
/// on long input.
const GATHERED_BYTES: usize = 48 << 10;

/// The scope of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    /// The history.
    Kv,
    /// Everything replicated. Purging does not change it.
    Whole,
}

/// A hash in progress. Every call must see the same view.
#[derive(Debug)]
pub(crate) struct HashWork {
    what: Hash,
    hashed: HashKv,
    stage: Stage,
    /// The sum of [`schema::change_bytes`] so far.
    pub(crate) passed_bytes: u64,
}

#[derive(Debug)]
enum Stage {
    /// Is any key alive at the revision?
    Alive(Scan),
    /// The history, from this change on. Up to the compacted revision, only changes alive at
    /// `keep_at` count.
    History {
        next: Rev,
        keep_at: i64,
    },
    /// A table, after this key.
    Table(Table, Option<Vec<u8>>),
    Done,
}

impl HashWork {
    /// The hash up to `requested`, 0 for the newest revision. A negative one is before everything,
    /// so that only the name is hashed.
    pub(crate) fn new(
        read_view: &ReadView<'_>,
        what: Hash,
        requested: i64,
    ) -> Result<Self, ReadError> {
        let compact_revision = read_view.compact_revision;
        if requested < 0 {
            let hashed = begun(compact_revision, requested);
            return Ok(Self { what, hashed, stage: Stage::Done, passed_bytes: 0 });
        }
        let revision = read_view.resolve(requested)?;
        Ok(Self::up_to(what, begun(compact_revision, revision)))
    }

    /// The hash up to the compacted revision as it was before that compaction, when `previous` was
    /// the compacted revision. Correct only if nothing was purged since.
    pub(crate) fn of_compaction(read_view: &ReadView<'_>, previous: i64) -> Self {
        Self::up_to(Hash::Kv, begun(previous, read_view.compact_revision))
    }

    fn up_to(what: Hash, hashed: HashKv) -> Self {
        // Includes the empty key, which marks a revision bump.
        let everything = IndexRange::new(KeyRange::new(b"", b"\0"));
        let stage = Stage::Alive(Scan::new(&everything, hashed.hash_revision));
        Self { what, hashed, stage, passed_bytes: 0 }
    }

    /// Continues within `budget`. Returns the hash once it is complete.
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
    ) -> Result<Option<HashKv>, Error> {
        while !matches!(self.stage, Stage::Done) {
            match &mut self.stage {
                Stage::Done => {}
                Stage::Alive(scan) => {
                    let pause = scan.advance(read_view.view, None, budget, &mut |_, _| {
                        Ok(ControlFlow::Break(()))
                    })?;
                    let keep_at = match pause {
                        Pause::Spent => return Ok(None),
                        Pause::Stopped => self.hashed.hash_revision,
                        Pause::Ended => self.hashed.compact_revision,
                    };
                    self.stage = Stage::History { next: Rev::default(), keep_at };
                }
                Stage::History { .. } => self.hash_history(read_view, budget)?,
                Stage::Table(..) => self.hash_table(read_view, budget)?,
            }
            if budget.is_spent() && !matches!(self.stage, Stage::Done) {
                return Ok(None);
            }
        }
        Ok(Some(self.hashed))
    }

    fn hash_history(&mut self, read_view: &ReadView<'_>, budget: &mut Budget) -> Result<(), Error> {
        let Stage::History { next, keep_at } = self.stage else { return Ok(()) };
        let Self { hashed, passed_bytes, .. } = self;
        let mut stopped_at = None;
        let mut gathered = Vec::new();
        history::scan_from(
            read_view.view,
            next,
            hashed.hash_revision,
            &mut |rev, tombstone, key, value| {
                if budget.is_spent() {
                    stopped_at = Some(rev);
                    return Ok(ControlFlow::Break(()));
                }
                budget.spend_steps(1);
                budget.spend_bytes(value.len());
                *passed_bytes += schema::change_bytes(key, value);
                let is_new = rev.main > hashed.compact_revision;
                if is_new || is_kept(read_view, keep_at, rev, key, value, budget)? {
                    push_etcd_key(rev, tombstone, &mut gathered);
                    gathered.extend_from_slice(value);
                }
                if gathered.len() >= GATHERED_BYTES {
                    hashed.hash = crc32c::crc32c_append(hashed.hash, &gathered);
                    gathered.clear();
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        self.add(&gathered);
        match stopped_at {
            Some(next) => self.stage = Stage::History { next, keep_at },
            None => self.end_history(read_view),
        }
        Ok(())
    }

    fn end_history(&mut self, read_view: &ReadView<'_>) {
        self.stage = match self.what {
            Hash::Kv => Stage::Done,
            Hash::Whole => {
                self.add(&read_view.revision.to_be_bytes());
                self.add(&read_view.compact_revision.to_be_bytes());
                Stage::Table(LEASE, None)
            }
        };
    }

    /// Leases, then their keys, then alarms, of which there are few.
    fn hash_table(&mut self, read_view: &ReadView<'_>, budget: &mut Budget) -> Result<(), Error> {
        let Stage::Table(of, after) = &mut self.stage else { return Ok(()) };
        let of = *of;
        let hash = &mut self.hashed.hash;
        let ended = table(read_view.view, of, after, budget, &mut |key, value| {
            if of == LEASE_KEY {
                *hash = crc32c::crc32c_append(*hash, key);
                return Ok(());
            }
            let (id, record) = lease::parse(key, value)?;
            for number in [id, record.ttl, record.remaining_ttl] {
                *hash = crc32c::crc32c_append(*hash, &number.to_be_bytes());
            }
            Ok(())
        })?;
        if ended && of == LEASE {
            self.stage = Stage::Table(LEASE_KEY, None);
        } else if ended {
            for alarm in alarm::all(read_view.view)? {
                self.add(&alarm.encode_to_vec());
            }
            for member in member::all(read_view.view)? {
                self.add(&member.encode_to_vec());
            }
            self.stage = Stage::Done;
        }
        Ok(())
    }

    fn add(&mut self, bytes: &[u8]) {
        self.hashed.hash = crc32c::crc32c_append(self.hashed.hash, bytes);
    }
}

fn begun(compact_revision: i64, hash_revision: i64) -> HashKv {
    HashKv { hash: crc32c::crc32c(BUCKET), compact_revision, hash_revision }
}

/// A callback that receives a pair of a table.
type VisitPair<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Error> + 'a;

/// Visits the pairs of a table after `after`, within the budget. Returns whether the table has
/// ended.
fn table(
    view: &dyn View,
    table: Table,
    after: &mut Option<Vec<u8>>,
    budget: &mut Budget,
    visit: &mut VisitPair<'_>,
) -> Result<bool, Error> {
    let begun = after.take();
    let low = begun.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut outcome = Ok(());
    view.scan(table, (low, Bound::Unbounded), Direction::Forward, &mut |key, value| {
        budget.spend_steps(1);
        outcome = visit(key, value);
        if outcome.is_err() || budget.is_spent() {
            *after = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    outcome.map(|()| after.is_none())
}

/// Whether the change at `rev` is the newest of its key at `revision`, and not a deletion.
fn is_kept(
    read_view: &ReadView<'_>,
    revision: i64,
    rev: Rev,
    key: &[u8],
    value: &[u8],
    budget: &mut Budget,
) -> Result<bool, Error> {
    let user_key = decode_pair(key, value)?.key;
    budget.spend_lookup(0);
    let newest = index::newest(read_view.view, &user_key, revision)?;
    Ok(newest.is_some_and(|newest| newest.rev == rev && !newest.tombstone))
}

/// A change's key in etcd's own database.
pub(crate) fn etcd_key(rev: Rev, tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(18);
    push_etcd_key(rev, tombstone, &mut key);
    key
}

pub(crate) fn push_etcd_key(rev: Rev, tombstone: bool, key: &mut Vec<u8>) {
    key.extend_from_slice(&rev.main.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&i64::from(rev.sub).to_be_bytes());
    if tombstone {
        key.push(schema::TOMBSTONE_MARK);
    }
}
