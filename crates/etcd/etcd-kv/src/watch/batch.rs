//! Events of one poll, collected per watcher and turned into responses.

use std::collections::BTreeMap;

use prost::Message;
use quorate_etcd_proto::etcdserverpb::{ResponseHeader, WatchResponse};

use super::{
    CATCH_UP_REVISIONS_MAX, History, WatchLimits, WatchMessage,
    encoded::{Built, EncodedEvents, EventId},
    oversized::Excess,
    watcher::Watcher,
};
use crate::{ReadError, RevisionEvents};

/// A header with nothing but a revision.
pub(super) fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..ResponseHeader::default() }
}

/// Events of one watcher that go into one response.
#[derive(Debug, Default)]
struct Batch {
    message: WatchMessage,
    revisions: usize,
    last_revision: i64,
}

impl Batch {
    /// Whether a further revision must wait for the next response.
    fn is_full(&self, limits: &WatchLimits) -> bool {
        self.revisions >= CATCH_UP_REVISIONS_MAX
            || self.message.part_bytes() >= limits.response_bytes_max
    }
}

/// The responses being built in one poll.
#[derive(Debug)]
pub(super) struct Responses<'a, H: ?Sized> {
    history: &'a H,
    pub(super) encoded: &'a EncodedEvents,
    /// The events of one revision that were built, by sub revision, without and with their previous
    /// pair. So the watchers of a stream share them even if the table of encodings can't.
    built: (i64, Vec<[Option<Built>; 2]>),
    limits: WatchLimits,
    /// Boxed, so that a node of the map is a small allocation.
    open: BTreeMap<i64, Box<Batch>>,
    done: Vec<WatchMessage>,
    /// Approximate size of all events added.
    pub(super) bytes: usize,
    /// The part of `bytes` in previous values.
    previous_bytes: usize,
    /// Set when a watcher's events of one revision were too large. The poll ends there.
    pub(super) excess: Option<Excess>,
}

impl<'a, H: History + ?Sized> Responses<'a, H> {
    /// Starts with answers that go out first.
    pub(super) fn new(
        history: &'a H,
        encoded: &'a EncodedEvents,
        limits: WatchLimits,
        answers: impl IntoIterator<Item = WatchResponse>,
    ) -> Self {
        Self {
            history,
            encoded,
            built: (0, Vec::new()),
            limits,
            open: BTreeMap::new(),
            done: answers.into_iter().map(Into::into).collect(),
            bytes: 0,
            previous_bytes: 0,
            excess: None,
        }
    }

    /// Adds the events of one revision for `watcher`; `matching` are positions in its events.
    /// Returns whether they fit `WatchLimits::revision_bytes_max`. Nothing is added otherwise.
    ///
    /// # Errors
    /// The history's, while reading previous values. Nothing is added then.
    pub(super) fn add(
        &mut self,
        id: i64,
        watcher: &mut Watcher,
        revision: &RevisionEvents,
        matching: impl Iterator<Item = usize> + Clone,
    ) -> Result<bool, ReadError> {
        let matching = matching.filter_map(|at| Some((at, revision.events.get(at)?)));
        let mut wanted = matching.filter(|(_, event)| watcher.wants(event)).peekable();
        if wanted.peek().is_none() {
            return Ok(true);
        }
        if self.open.get(&id).is_some_and(|batch| batch.is_full(&self.limits)) {
            self.close(id, watcher.fragment);
        }
        let (built_revision, built) = &mut self.built;
        if std::mem::replace(built_revision, revision.revision) != revision.revision {
            built.clear();
        }
        // A poll may meet one revision both whole and in part.
        let subs = revision.events.len().checked_sub(1).map_or(0, |last| revision.sub(last) + 1);
        let subs = subs.min(self.limits.revision_changes_max.max(revision.events.len()));
        built.resize_with(built.len().max(subs), Default::default);
        let mut build_once = |at, event| -> Result<Built, ReadError> {
            let form = EventId::new(self.history, revision, at, watcher.prev_kv);
            let kept = built
                .get_mut(revision.sub(at))
                .and_then(|it| it.get_mut(usize::from(form.has_previous)));
            let build = || self.encoded.get_or_build(self.history, form, revision, at, event);
            Ok(match kept {
                Some(Some(known)) => known.clone(),
                Some(unknown) => unknown.insert(build()?).clone(),
                None => build()?,
            })
        };
        // Only previous values can fail, so all are read before the first event is added.
        if wanted.clone().nth(1).is_some() {
            let mut bytes = 0;
            for (at, event) in wanted.clone() {
                bytes += if watcher.prev_kv {
                    build_once(at, event)?.bytes
                } else {
                    event.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
                };
                if bytes > self.limits.revision_bytes_max {
                    self.excess = Some(Excess { watch_id: id, revision: revision.revision });
                    return Ok(false);
                }
            }
        }
        let mut events = wanted.map(|(at, event)| build_once(at, event));
        let first = events.next().transpose()?;
        let batch = self.open.entry(id).or_default();
        for event in first.map(Ok).into_iter().chain(events) {
            let Built { part, bytes, previous_bytes } = event?;
            batch.message.push_event(part, bytes);
            self.bytes += bytes;
            self.previous_bytes += previous_bytes;
        }
        batch.revisions += 1;
        batch.last_revision = revision.revision;
        watcher.quiet = false;
        Ok(true)
    }

    /// Whether further watchers must wait for the next poll.
    pub(super) fn has_read_enough(&self) -> bool {
        self.previous_bytes > self.limits.previous_bytes_max
    }

    /// Adds a finished response after everything added so far, including the events of all
    /// watchers.
    pub(super) fn push(
        &mut self,
        response: impl Into<WatchMessage>,
        watchers: &BTreeMap<i64, Watcher>,
    ) {
        self.close_all(watchers);
        self.done.push(response.into());
    }

    /// Ends every open batch.
    pub(super) fn close_all(&mut self, watchers: &BTreeMap<i64, Watcher>) {
        while let Some((id, batch)) = self.open.pop_first() {
            let fragment = watchers.get(&id).is_some_and(|watcher| watcher.fragment);
            self.finish(id, *batch, fragment);
        }
    }

    /// All responses, in order.
    pub(super) fn into_vec(mut self, watchers: &BTreeMap<i64, Watcher>) -> Vec<WatchMessage> {
        self.close_all(watchers);
        self.done
    }

    fn close(&mut self, id: i64, fragment: bool) {
        if let Some(batch) = self.open.remove(&id) {
            self.finish(id, *batch, fragment);
        }
    }

    fn finish(&mut self, watch_id: i64, batch: Batch, fragment: bool) {
        let mut whole = batch.message;
        whole.response.header = Some(header(batch.last_revision));
        whole.response.watch_id = watch_id;
        if fragment && whole.encoded_len() >= self.limits.fragment_bytes {
            self.done.extend(whole.into_fragments(self.limits.fragment_bytes));
        } else {
            self.done.push(whole);
        }
    }
}
