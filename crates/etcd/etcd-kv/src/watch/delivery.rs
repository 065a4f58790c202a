//! Pulling from the hub and turning revisions into responses.
//!
//! A poll spends its budget in this order: answers to requests; pulled revisions, for watchers in
//! step; history, for watchers behind, the one furthest back first, so that they converge and
//! advance together; progress. If some are behind, watchers in step get at most half of the budget,
//! so that a busy stream still lets the others catch up.

use std::{collections::VecDeque, sync::Arc};

use quorate_etcd_proto::{NO_WATCH_ID, etcdserverpb::WatchResponse};

use super::{
    History, WatchHub, WatchLimits, WatchMessage, WatchStream,
    batch::{Responses, header},
    encoded::EventId,
    hub::Taken,
    ring,
    watcher::Position,
};
use crate::{ReadError, RevisionEvents};

/// The most events for which a poll prefetches the previous values.
const PREFETCHED_EVENTS: usize = 256;
/// A stream with more watchers prefetches nothing, since it would match each event twice.
const PREFETCHING_WATCHERS_MAX: usize = 64;

impl WatchStream {
    /// Takes this stream's revisions from the hub, within `WatchLimits::pull_bytes_max`. Fast: it
    /// only updates reference counts.
    pub fn pull(&mut self, hub: &mut WatchHub) {
        self.unregister(hub);
        self.current = hub.revision();
        if self.shared.as_ptr() != Arc::as_ptr(&hub.shared) {
            self.shared = Arc::downgrade(&hub.shared);
        }
        if self.feed.is_empty() {
            match hub.take(self.id()) {
                Taken::Nothing => self.pulled = self.current + 1,
                Taken::Run { revisions, next } => {
                    self.feed.extend(revisions);
                    self.pulled = next;
                }
                Taken::Missed { from } => self.fall_behind(from),
            }
        }
        self.in_step_from = self.in_step_from.max(self.pulled);
        if let Some((cursor, _)) = self.behind.first() {
            self.recent = hub.recent(*cursor).unwrap_or_default();
        }
    }

    /// Makes the next responses, about `budget_bytes` of events at most, though always whole
    /// revisions.
    ///
    /// `history` must be at least as new as the hub was at the last [`pull`](Self::pull). Reads
    /// storage for watchers that are behind and for previous values; needs no lock.
    ///
    /// # Errors
    /// The history's. The responses made until then are lost, so the stream must be closed.
    pub fn poll<H: History + ?Sized>(
        &mut self,
        history: &H,
        budget_bytes: usize,
    ) -> Result<Vec<WatchResponse>, ReadError> {
        let messages = self.poll_messages(history, budget_bytes)?;
        Ok(messages.into_iter().map(WatchMessage::into_response).collect())
    }

    /// As [`poll`](Self::poll), but the events stay encoded, so that watchers share them and the
    /// work of a poll is bounded.
    ///
    /// # Errors
    /// Those of [`poll`](Self::poll).
    pub fn poll_messages<H: History + ?Sized>(
        &mut self,
        history: &H,
        budget_bytes: usize,
    ) -> Result<Vec<WatchMessage>, ReadError> {
        let (messages, outcome) = self.poll_until_error(history, budget_bytes);
        outcome.map(|()| messages)
    }

    /// As [`poll_messages`](Self::poll_messages), but an error of `history` only ends this poll. If
    /// the responses are sent, the next poll continues behind them. The search of a large revision
    /// starts over.
    pub fn poll_until_error<H: History + ?Sized>(
        &mut self,
        history: &H,
        budget_bytes: usize,
    ) -> (Vec<WatchMessage>, Result<(), ReadError>) {
        let shared = self.shared.upgrade().unwrap_or_default();
        let limits = WatchLimits { revision_bytes_max: self.revision_bytes_max(), ..self.limits };
        let mut responses =
            Responses::new(history, &shared.encoded, limits, self.answers.drain(..));
        let share = if self.behind.is_empty() { budget_bytes } else { budget_bytes / 2 };
        self.prefetch(history, &responses, self.feed.iter(), share);
        let outcome = self
            .feed_in_step(&mut responses, share)
            .and_then(|()| self.catch_up(history, &shared.keys, &mut responses, budget_bytes));
        self.handle_excess(&mut responses);
        let cursor = self.behind.first().map(|(cursor, _)| *cursor);
        self.unfinished.take_if(|kept| Some(kept.revision) != cursor);
        // The next pull fetches what is needed from the ring again. Memory held here while the
        // client is slow would not be accounted for.
        self.recent = Vec::new();
        if outcome.is_ok() {
            self.report_progress(&mut responses);
        }
        (responses.into_vec(&self.watchers), outcome)
    }

    /// Whether another pull and poll would yield something now.
    pub fn has_more(&self) -> bool {
        !self.answers.is_empty()
            || !self.feed.is_empty()
            || !self.behind.is_empty()
            || !self.is_up_to_date()
    }

    /// Whether the next poll reads history from storage.
    pub fn reads_history(&self) -> bool {
        self.behind.first().is_some_and(|(cursor, _)| *cursor < self.in_step_from)
    }

    /// Bytes that were taken from the hub and not yet delivered, roughly.
    pub fn feed_bytes(&self) -> usize {
        self.feed.iter().map(|revision| ring::size_bytes(revision)).sum()
    }

    /// Bytes of the revision that is kept until all watchers behind have had it, and of a response
    /// to a large one, roughly. It is never [shed](Self::shed).
    pub fn unfinished_bytes(&self) -> usize {
        self.unfinished.as_deref().map_or(0, ring::size_bytes)
            + self.gathering.as_ref().map_or(0, |gathering| gathering.bytes)
    }

    /// Drops revisions that were pulled but not yet delivered; they will be read from history. Lets
    /// a server with many streams bound its memory.
    pub fn shed(&mut self) {
        let Some(first) = self.feed.front().map(|revision| revision.revision) else { return };
        self.feed = VecDeque::new();
        self.put_behind(first);
    }

    /// Whether everything the hub had at the last pull was taken, and no watcher was created since.
    fn is_up_to_date(&self) -> bool {
        self.pulled > self.current && self.in_step_from == self.current + 1
    }

    /// The ring no longer holds `from`: every watcher that may have missed something reads history.
    fn fall_behind(&mut self, from: i64) {
        self.pulled = self.current + 1;
        self.put_behind(from);
    }

    /// Puts behind every watcher in step that may need a revision between `from` and the last one
    /// pulled.
    fn put_behind(&mut self, from: i64) {
        for (id, watcher) in &mut self.watchers {
            if watcher.position == Position::InStep && watcher.next < self.pulled {
                watcher.position = Position::Behind;
                watcher.next = watcher.next.max(from);
                self.behind.insert((watcher.next, *id));
            }
        }
    }

    /// Announces the previous values that the first events of `revisions` need, as many as fill
    /// `budget_bytes` without them.
    pub(super) fn prefetch<'a, H: History + ?Sized>(
        &self,
        history: &H,
        responses: &Responses<'_, H>,
        revisions: impl Iterator<Item = &'a Arc<RevisionEvents>> + Clone,
        budget_bytes: usize,
    ) {
        if self.watchers.len() > PREFETCHING_WATCHERS_MAX
            || !self.watchers.values().any(|watcher| watcher.prev_kv)
        {
            return;
        }
        let events = revisions.flat_map(|it| {
            it.events
                .iter()
                .enumerate()
                .filter_map(move |(at, event)| Some((it, at, event.kv.as_ref()?)))
        });
        let events = events.scan(0, move |bytes, event @ (_, _, pair)| {
            let fits = *bytes < budget_bytes;
            *bytes += pair.key.len() + pair.value.len();
            fits.then_some(event)
        });
        // The first is read next in any case.
        let read = events.skip(1).take(PREFETCHED_EVENTS).filter_map(|(revision, at, pair)| {
            if at == 0 && revision.replaced_value.is_some() {
                return None;
            }
            let mut is_wanted = false;
            self.matching.visit(&pair.key, |id| {
                is_wanted |= self.watchers.get(&id).is_some_and(|watcher| watcher.prev_kv);
            });
            let form = EventId::new(history, revision, at, is_wanted);
            let is_read = form.has_previous && responses.encoded.get(form).is_none();
            is_read.then(|| (pair, revision.predecessor(at)))
        });
        let mut read = read.peekable();
        if read.peek().is_none() {
            return;
        }
        // Only events from storage lack their predecessors' places.
        if self.reads_history() {
            let mut unplaced =
                read.clone().filter_map(|(pair, place)| place.is_none().then_some(pair));
            history.prefetch_places(&mut unplaced);
        }
        history.prefetch_previous(&mut read);
    }

    /// Delivers what was pulled to the watchers in step.
    fn feed_in_step<H: History + ?Sized>(
        &mut self,
        responses: &mut Responses<'_, H>,
        budget_bytes: usize,
    ) -> Result<(), ReadError> {
        while responses.bytes < budget_bytes.max(1) {
            let Some(revision) = self.feed.pop_front() else { break };
            let delivered = self.deliver(responses, &revision, Position::InStep);
            if !matches!(delivered, Ok(true)) {
                self.feed.push_front(revision);
                return delivered.map(drop);
            }
        }
        Ok(())
    }

    /// Adds the events of one revision for every matching watcher in `position` that has not had
    /// it. Returns whether all have it now.
    pub(super) fn deliver<H: History + ?Sized>(
        &mut self,
        responses: &mut Responses<'_, H>,
        revision: &Arc<RevisionEvents>,
        position: Position,
    ) -> Result<bool, ReadError> {
        let mut matches = Vec::new();
        let events_max = self.limits.revision_events_max;
        for (at, event) in revision.events.iter().enumerate() {
            let Some(kv) = event.kv.as_ref() else { continue };
            self.matching.visit(&kv.key, |id| {
                if matches.len() <= events_max {
                    matches.push((id, at));
                }
            });
            if matches.len() > events_max {
                return self.deliver_to_some(responses, revision, position);
            }
        }
        matches.sort_unstable();
        for matching in matches.chunk_by(|one, next| one.0 == next.0) {
            let Some((id, _)) = matching.first().copied() else { continue };
            let Some(watcher) = self.watchers.get_mut(&id) else { continue };
            if watcher.position == position && revision.revision >= watcher.next {
                let places = matching.iter().map(|(_, at)| *at);
                if responses.has_read_enough() || !responses.add(id, watcher, revision, places)? {
                    return Ok(false);
                }
                watcher.pass(id, revision.revision, &mut self.behind);
            }
        }
        Ok(true)
    }

    /// As `deliver`, when events times watchers are too many for one poll: each watcher looks up
    /// its keys, until the poll's limit is reached.
    fn deliver_to_some<H: History + ?Sized>(
        &mut self,
        responses: &mut Responses<'_, H>,
        revision: &Arc<RevisionEvents>,
        position: Position,
    ) -> Result<bool, ReadError> {
        let mut by_key: Vec<(&[u8], usize)> = revision.keys().zip(0..).collect();
        by_key.sort_unstable();
        let mut count = 0;
        for (id, watcher) in &mut self.watchers {
            if watcher.position != position || watcher.next > revision.revision {
                continue;
            }
            if count > self.limits.revision_events_max || responses.has_read_enough() {
                return Ok(false);
            }
            let mut matching: Vec<usize> = watcher.keys.among(&by_key).collect();
            matching.sort_unstable();
            count += matching.len();
            if !responses.add(*id, watcher, revision, matching.into_iter())? {
                return Ok(false);
            }
            watcher.pass(*id, revision.revision, &mut self.behind);
        }
        Ok(true)
    }

    /// Adds progress answers, if everything up to the current revision has been delivered.
    fn report_progress<H: History + ?Sized>(&mut self, responses: &mut Responses<'_, H>) {
        if !self.feed.is_empty() || !self.is_up_to_date() {
            return;
        }
        let revision = self.current;
        let report = |watch_id| WatchResponse {
            header: Some(header(revision)),
            watch_id,
            ..WatchResponse::default()
        };
        for id in std::mem::take(&mut self.reports_due) {
            let due = self
                .watchers
                .get(&id)
                .is_some_and(|watcher| watcher.quiet && watcher.may_report(revision));
            if due {
                responses.push(report(id), &self.watchers);
            }
        }
        if std::mem::take(&mut self.progress_requested) && self.may_report_all(revision) {
            responses.push(report(NO_WATCH_ID), &self.watchers);
        }
    }
}
