//! One command's changes: everything in it gets the same main revision.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_engine::Staged;
use quorate_etcd_proto::{
    etcdserverpb as pb,
    mvccpb::{Event, KeyValue, event::EventType},
};

use super::{cut_reply::PlacedRange, deletion};
use crate::{
    Budget, Deletions, Error, KeyRange, Predecessor, ReadError, RequestError, RevisionEvents,
    cache::Cached,
    check, lease,
    mvcc::{
        history,
        index::{self, IndexRange, Scan},
        read_view::{self, ReadView},
    },
    quotas,
    read::{
        point,
        range::{self, RangeWork},
    },
    schema::{self, IDX, KeyMeta, LEASE_KEY, REV, Rev, State},
    store::{known::Known, writer::Writer},
};

/// The slice size when a range is read for a reply, in steps of a [`Budget`]: about a megabyte.
const REPLY_SLICE_STEPS: usize = 2_000;
/// A deletion works in slices of about this fraction of
/// [`deletion_part_bytes`](crate::StoreLimits::deletion_part_bytes).
const SLICES_PER_PART: usize = 8;

/// Accounts for the pairs that are read only for a command's reply.
#[derive(Debug, Default)]
pub(crate) struct ReplyRoom {
    /// Bytes of pairs that were read.
    pub(crate) bytes: usize,
    /// Bytes of the pairs that this command has deleted or replaced. Only this reply returns them,
    /// so all such replies together hold no more than clients have written. They do not count
    /// against the limit and never truncate a reply by themselves, since no other request could
    /// return them.
    gone_bytes: usize,
    /// 0: no client waits for the reply, and nothing is read for it.
    bytes_max: usize,
    /// Another member answers the command, so a transaction's responses are not collected.
    pub(crate) is_foreign: bool,
    /// There was more to read.
    is_cut: bool,
    /// The ranges of an awaited transaction, in order.
    ranges: Vec<PlacedRange>,
}

impl ReplyRoom {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// The ranges to read again, if a client waits and they exceeded the limit.
    pub(crate) fn take_cut(&mut self) -> Option<Vec<PlacedRange>> {
        (self.is_cut && self.is_awaited()).then(|| std::mem::take(&mut self.ranges))
    }

    /// Whether another surviving pair may be read. If not, the reply is marked as cut.
    fn has_room(&mut self) -> bool {
        let has_room = self.bytes - self.gone_bytes < self.bytes_max;
        self.is_cut |= !has_room;
        has_room
    }

    /// Whether a client waits for the reply.
    fn is_awaited(&self) -> bool {
        self.bytes_max > 0
    }

    /// Counts a pair that this command deletes or replaces it.
    fn tell(&mut self, pair: &KeyValue) {
        let bytes = range::pair_bytes(pair);
        self.bytes += bytes;
        self.gone_bytes += bytes;
    }
}

/// Makes changes at the revision after the current one. Sub revisions count them
/// (etcd-semantics#one-revision-per-txn); without any, the revision is not used up
/// (etcd-semantics#no-change-no-revision).
pub(crate) struct Change<'r> {
    staged: &'r mut Staged,
    writer: &'r mut Writer,
    known: &'r mut Known,
    /// The revision before this change.
    begin: i64,
    compact_revision: i64,
    made: RevisionEvents,
    /// The bytes of keys that deletions of ranges and leases may still add to `made`.
    key_room: usize,
    reply: &'r mut ReplyRoom,
    /// The command compares before it writes. Such keys are swapped again, usually under a watch
    /// that wants the previous value, so the first value that it puts is cached.
    pub(crate) is_swap: bool,
    /// What it counts as in the metrics.
    pub(crate) operations: crate::Operations,
}

impl<'r> Change<'r> {
    /// With `keeps_keys`, the events name every deleted key, however many there are.
    pub(crate) fn new(
        staged: &'r mut Staged,
        writer: &'r mut Writer,
        known: &'r mut Known,
        state: &State,
        keeps_keys: bool,
        reply: &'r mut ReplyRoom,
    ) -> Self {
        Self {
            key_room: if keeps_keys { usize::MAX } else { known.limits.deletion_part_bytes },
            staged,
            writer,
            known,
            begin: state.revision,
            compact_revision: state.compact_revision,
            made: RevisionEvents::new(state.revision + 1, Vec::new()),
            reply,
            is_swap: false,
            operations: crate::Operations::default(),
        }
    }

    /// The changes made, in order.
    pub(crate) fn into_events(self) -> RevisionEvents {
        self.made
    }

    /// The view that the next operation reads.
    pub(crate) fn read_view(&self) -> ReadView<'_> {
        ReadView {
            view: &*self.staged,
            revision: self.revision(),
            compact_revision: self.compact_revision,
            counts: None,
            pages: None,
            resident: Some(self.known.caches.resident()),
        }
    }

    /// The same for a range that only the reply depends on.
    fn reply_view(&self) -> ReadView<'_> {
        ReadView { counts: Some(&self.known.caches.counts), ..self.read_view() }
    }

    /// Whether the responses to a transaction's operations are collected.
    pub(crate) fn collects_responses(&self) -> bool {
        !self.reply.is_foreign
    }

    /// The current revision as this change sees it: its own as soon as it has changed something.
    pub(crate) fn revision(&self) -> i64 {
        if self.made.changes() == 0 { self.begin } else { self.begin + 1 }
    }

    /// Checks a put against the stored state: first that its lease exists, then that the key exists
    /// if a flag needs it. Then it claims room in its quota; see [`Self::check_room`].
    pub(crate) fn check_put(&mut self, request: &pb::PutRequest) -> Result<(), ReadError> {
        if request.lease != 0 && lease::get(&*self.staged, request.lease)?.is_none() {
            return Err(RequestError::LeaseNotFound.into());
        }
        let needs_key = request.ignore_value || request.ignore_lease;
        if needs_key && self.live(&request.key)?.is_none() {
            return Err(RequestError::KeyNotFound.into());
        }
        if self.known.accounts.is_enforcing() { self.claim_room(request) } else { Ok(()) }
    }

    fn claim_room(&mut self, request: &pb::PutRequest) -> Result<(), ReadError> {
        let key = &request.key;
        let needs_old = request.ignore_value || self.known.accounts.judges_each_put();
        let old = if needs_old { self.live(key)? } else { None };
        let bytes = match old.filter(|_| request.ignore_value) {
            Some(old) => quotas::version_bytes(&*self.staged, key.len(), &old)?,
            None => quotas::put_bytes(key.len(), request.value.len()),
        };
        self.known.accounts.claim(&*self.staged, self.compact_revision, key, bytes, old.is_some())
    }

    /// Refuses a command whose net change exceeds a quota, after all of its puts are checked.
    /// `written` gives the keys that it puts or deletes, and is called only near a limit.
    #[inline]
    pub(crate) fn check_room(
        &self,
        written: impl FnOnce() -> Vec<IndexRange>,
    ) -> Result<(), ReadError> {
        let accounts = &self.known.accounts;
        if accounts.is_short() { accounts.judge(&*self.staged, &written()) } else { Ok(()) }
    }

    /// Counts a change of `key` against its quota. A put has a value of `value_bytes`.
    #[inline]
    fn account(
        &mut self,
        key: &[u8],
        old: Option<&KeyMeta>,
        value_bytes: Option<usize>,
    ) -> Result<(), Error> {
        if self.known.accounts.is_empty() {
            return Ok(());
        }
        self.known.accounts.changed(&*self.staged, key, self.begin + 1, old, value_bytes)
    }

    /// Applies a put. The request has been checked.
    pub(crate) fn put(&mut self, request: pb::PutRequest) -> Result<pb::PutResponse, Error> {
        let old = self.live(&request.key)?;
        let returns_prev_kv = request.prev_kv && self.reply.is_awaited();
        let old_pair = match old {
            Some(meta) if returns_prev_kv || request.ignore_value => {
                Some(self.read_view().load(meta)?)
            }
            Some(_) | None => None,
        };
        if let Some(old) = old_pair.as_ref().filter(|_| returns_prev_kv) {
            self.reply.tell(old);
        }
        let value = match &old_pair {
            Some(old) if request.ignore_value => old.value.clone(),
            Some(_) | None => self.known.event_bytes.keep(request.value),
        };
        let old_lease = old.map_or(0, |old| old.lease);
        let lease = if request.ignore_lease { old_lease } else { request.lease };
        self.move_lease(&request.key, old_lease, lease);
        self.account(&request.key, old.as_ref(), Some(value.len()))?;
        let key = self.known.event_bytes.keep(request.key);
        self.set(key, value, lease, old);
        Ok(pb::PutResponse {
            header: Some(read_view::header(self.revision())),
            prev_kv: old_pair.filter(|_| returns_prev_kv),
        })
    }

    /// Deletes a range.
    pub(crate) fn delete_range(
        &mut self,
        request: &pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        let key_range = KeyRange::new(&request.key, &request.range_end);
        let returns_prev_kv = request.prev_kv && self.reply.is_awaited();
        let prev_kvs =
            if returns_prev_kv { self.tell_gone(&IndexRange::new(key_range))? } else { Vec::new() };
        let before = self.made.changes();
        match key_range.single() {
            Some(_) => self.delete(request.key.clone())?,
            None => self.delete_all(&IndexRange::new(key_range))?,
        }
        let deleted = i64::try_from(self.made.changes() - before).unwrap_or(i64::MAX);
        Ok(pb::DeleteRangeResponse {
            header: Some(read_view::header(self.revision())),
            deleted,
            prev_kvs,
        })
    }

    /// Deletes one key, if it exists.
    pub(crate) fn delete(&mut self, key: Bytes) -> Result<(), Error> {
        if let Some(old) = self.live(&key)? {
            let rev = self.next_rev();
            let key = self.known.event_bytes.keep(key);
            let kv = self.remove(key, old, rev)?;
            self.made.push(history::event(rev, true, kv), Some(predecessor(old)));
        }
        Ok(())
    }

    /// Deletes the keys of a lease, ascending (etcd-semantics#lease-revoke).
    pub(crate) fn delete_leased(&mut self, id: i64) -> Result<(), Error> {
        let part_bytes = self.known.limits.deletion_part_bytes;
        let first = self.next_rev();
        let mut deletions = Deletions::default();
        let mut keys = Vec::new();
        let mut has_ended = false;
        while !has_ended {
            // The next slice begins behind the last key.
            keys.drain(..keys.len().saturating_sub(1));
            let mut slice = Budget::new(Budget::steps_for_bytes(part_bytes / SLICES_PER_PART) + 1);
            let done = keys.len();
            has_ended = lease::more_keys(&*self.staged, id, &mut keys, &mut slice)?;
            let fresh = keys.get(done..).unwrap_or_default();
            let versions = deletion::live_versions(&*self.staged, fresh, |key| self.live(key))?;
            for (key, old) in fresh.iter().zip(versions) {
                if let Some(old) = old {
                    self.remove(key.clone(), old, behind(first, &deletions))?;
                    deletions.push(key, &mut self.key_room);
                }
            }
            self.writer.commit_part(self.staged, part_bytes)?;
        }
        self.report(deletions);
        Ok(())
    }

    /// Serves a range inside a transaction, up to the reply's limit. An invalid range is refused
    /// whatever the limit is, because members must not diverge.
    pub(crate) fn range(
        &mut self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, ReadError> {
        if !self.reply.is_awaited() {
            check::range(&request)?;
            self.read_view().resolve(request.revision)?;
            return Ok(pb::RangeResponse::default());
        }
        let mut work = RangeWork::new(&self.read_view(), &request)?;
        let range = PlacedRange { request, revision: self.revision(), next: self.next_rev() };
        self.reply.ranges.push(range);
        let mut kvs = Vec::new();
        let before = self.reply.bytes;
        let mut read = before;
        while self.reply.has_room() {
            let mut slice = Budget::new(REPLY_SLICE_STEPS);
            let end = work.advance(&self.reply_view(), &mut slice, &mut kvs)?;
            // A slice may end right after the last pair; only the next slice shows that it was the
            // last.
            self.reply.bytes = std::mem::replace(&mut read, before + work.bytes());
            if let Some(end) = end {
                self.reply.bytes = read;
                return Ok(pb::RangeResponse { kvs, ..end });
            }
        }
        self.reply.bytes = read;
        Ok(pb::RangeResponse::default())
    }

    /// The newest version of `key`, if it is alive.
    pub(crate) fn live(&self, key: &[u8]) -> Result<Option<KeyMeta>, Error> {
        let cache = &self.known.caches.keys;
        let newest = if let Some(meta) = cache.newest(key) {
            if cfg!(debug_assertions) && self.known.limits.cross_checks {
                let cached = Cached::Newest { meta, value: None, wants_value: false };
                point::check(&*self.staged, key, i64::MAX, &cached);
            }
            meta
        } else {
            let newest = self.read_view().stored_change(key, i64::MAX)?;
            cache.set(key, newest, None);
            newest
        };
        Ok((!newest.tombstone).then_some(newest))
    }

    /// Reads the pairs that are about to be deleted, for the reply.
    fn tell_gone(&mut self, range: &IndexRange) -> Result<Vec<KeyValue>, Error> {
        let mut pairs = Vec::new();
        index::scan(&*self.staged, range, i64::MAX, &mut |found| {
            pairs.push(self.read_view().load(found.meta()?)?);
            Ok(ControlFlow::Continue(()))
        })?;
        for pair in &pairs {
            self.reply.tell(pair);
        }
        Ok(pairs)
    }

    fn delete_all(&mut self, range: &IndexRange) -> Result<(), Error> {
        let part_bytes = self.known.limits.deletion_part_bytes;
        let first = self.next_rev();
        let mut deletions = Deletions::default();
        let mut scan = Scan::new(range, i64::MAX);
        let mut has_ended = false;
        let mut is_read = false;
        while !has_ended {
            let number = |key: &[u8], old: &KeyMeta| {
                let rev = behind(first, &deletions);
                deletions.push(key, &mut self.key_room);
                self.known.stored_bytes += key.len();
                if !self.known.accounts.is_empty() {
                    self.known.accounts.changed(&*self.staged, key, rev.main, Some(old), None)?;
                }
                Ok(rev)
            };
            let writes;
            (writes, has_ended) = deletion::next_slice(
                &*self.staged,
                &mut scan,
                part_bytes / SLICES_PER_PART,
                &self.known.author,
                number,
            )?;
            self.staged.append(writes);
            // A part cannot be taken back, so damage in the range must show before the first.
            if self.staged.held_bytes() >= part_bytes && !std::mem::replace(&mut is_read, true) {
                index::scan(&*self.staged, range, i64::MAX, &mut |_| {
                    Ok(ControlFlow::Continue(()))
                })?;
            }
            self.writer.commit_part(self.staged, part_bytes)?;
        }
        if deletions.count() > 0 {
            self.known.caches.counts.emptied(range, self.made.revision);
        }
        self.report(deletions);
        Ok(())
    }

    /// Adds deletions that were written to the changes made, as events unless they are too many.
    fn report(&mut self, deletions: Deletions) {
        if deletions.lacks_keys() || deletions.count() > self.known.limits.listed_deletions_max {
            let cache = &self.known.caches.keys;
            let revision = self.made.revision;
            if deletions.lacks_keys() {
                cache.forget_all(revision);
            } else {
                deletions.keys().for_each(|key| cache.forget(key, revision));
            }
            return self.made.unlisted.append(deletions);
        }
        for key in deletions.keys() {
            let rev = self.next_rev();
            self.known.caches.keys.set(key, KeyMeta::deletion(rev), None);
            let kv = KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() };
            self.made.events.push(history::event(rev, true, kv));
        }
    }

    /// The main and sub revision of the next change.
    fn next_rev(&self) -> Rev {
        Rev { main: self.begin + 1, sub: u32::try_from(self.made.changes()).unwrap_or(u32::MAX) }
    }

    fn set(&mut self, key: Bytes, value: Bytes, lease: i64, old: Option<KeyMeta>) {
        let rev = self.next_rev();
        let (create_revision, version) =
            old.map_or((rev.main, 1), |old| (old.create_revision, old.version + 1));
        let kv = KeyValue { key, create_revision, mod_revision: rev.main, version, value, lease };
        let meta =
            KeyMeta { rev, create_revision, version, lease, tombstone: false, pair_bytes: 0 };
        let replaced_value = self.write(&kv, meta, old);
        if rev.sub == 0 {
            self.made.replaced_value =
                replaced_value.filter(|_| old.map(|it| it.lease) == Some(lease));
        }
        let event = Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None };
        self.made.push(event, old.map(predecessor));
        if cfg!(debug_assertions) && self.known.limits.cross_checks {
            self.check_replaced(rev, old);
        }
    }

    /// Asserts that the engine has the previous value that the cache gave.
    #[inline(never)] // bench/instructions.py leaves it out by its name.
    fn check_replaced(&self, rev: Rev, old: Option<KeyMeta>) {
        if let Some((pair, old)) = self.made.replaced(rev.sub as usize).zip(old)
            && let Ok(stored) = self.read_view().load(old)
        {
            debug_assert_eq!(pair, stored, "a cached previous value");
        }
    }

    /// Deletes a key that is alive. The next put of it starts at version 1
    /// (etcd-semantics#delete-resets-key).
    fn remove(&mut self, key: Bytes, old: KeyMeta, rev: Rev) -> Result<KeyValue, Error> {
        self.account(&key, Some(&old), None)?;
        self.move_lease(&key, old.lease, 0);
        let kv = KeyValue { key, ..KeyValue::default() };
        self.write(&kv, KeyMeta::deletion(rev), Some(old));
        Ok(kv)
    }

    /// Writes a change that replaces the live version `old`. Returns the value of that, if it was
    /// cached. A put's size is filled in here.
    fn write(&mut self, pair: &KeyValue, mut meta: KeyMeta, old: Option<KeyMeta>) -> Option<Bytes> {
        let Known { scratch, coming_bytes, stored_bytes, caches, author, .. } = self.known;
        *stored_bytes += pair.key.len() + pair.value.len();
        let parts = schema::pair_parts(pair, scratch);
        if !meta.tombstone {
            meta.pair_bytes = parts.iter().map(|part| part.len()).sum();
        }
        *coming_bytes = coming_bytes.saturating_sub(meta.pair_bytes);
        self.staged.put_parts(REV, &meta.rev_key(), &parts, *coming_bytes);
        scratch.clear();
        schema::push_index_prefix(&pair.key, scratch);
        scratch.extend_from_slice(&schema::index_suffix(meta.rev.main));
        let key_bytes = scratch.len();
        meta.encode_into(author, scratch);
        let (index_key, entry) = scratch.split_at(key_bytes);
        self.staged.put(IDX, index_key, entry);
        let more_keys = i64::from(!meta.tombstone) - i64::from(old.is_some());
        if more_keys != 0 {
            caches.counts.changed(index_key, meta.rev.main, more_keys);
        }
        let is_cached = self.is_swap && meta.rev.sub == 0 && !meta.tombstone;
        let value = is_cached.then_some(&*pair.value);
        caches.keys.replace(&pair.key, meta, old.map(|old| old.rev), value)
    }

    /// Detaches the key from its old lease and attaches it to the new one; 0 is none
    /// (etcd-semantics#lease-of-a-key).
    fn move_lease(&mut self, key: &[u8], old: i64, new: i64) {
        if old == new {
            return;
        }
        if old != 0 {
            self.staged.delete(LEASE_KEY, schema::attachment_key(old, key));
        }
        if new != 0 {
            self.staged.put(LEASE_KEY, schema::attachment_key(new, key), Bytes::new());
        }
    }
}

fn predecessor(old: KeyMeta) -> Predecessor {
    Predecessor { main: old.rev.main, sub: old.rev.sub }
}

/// The revision of the change that follows `deletions`, which began at `first`.
fn behind(first: Rev, deletions: &Deletions) -> Rev {
    let count = u32::try_from(deletions.count()).unwrap_or(u32::MAX);
    Rev { sub: first.sub.saturating_add(count), ..first }
}
