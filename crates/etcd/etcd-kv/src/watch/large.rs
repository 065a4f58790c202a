//! Delivering a revision with more than [`WatchLimits::revision_changes_max`] changes.
//!
//! The ring never holds one, and it is never read whole. One watcher at a time searches it for its
//! keys, a slice in each poll. The watcher's response leaves only when it is complete, so the
//! revision is not split, and its fragments follow each other without another response in between.

use prost::Message;
use quorate_etcd_proto::{etcdserverpb::WatchResponse, mvccpb::Event};

use super::{
    History, WatchLimits, WatchMessage, WatchStream,
    batch::{Responses, header},
    encoded::replacing,
    oversized::Excess,
};
use crate::{Budget, ChangeSearch, KeyRange, LargeRevision, ReadError};

/// One watcher's response to a large revision, while it is being built.
#[derive(Debug)]
pub(super) struct Gathering {
    pub(super) watch_id: i64,
    revision: LargeRevision,
    search: ChangeSearch,
    /// Full fragments.
    closed: Vec<WatchMessage>,
    open: WatchMessage,
    open_bytes: usize,
    /// The size of all events so far.
    pub(super) bytes: usize,
}

impl Gathering {
    fn new(watch_id: i64, revision: LargeRevision) -> Self {
        let open = fragment(watch_id, revision);
        let search = ChangeSearch::new(revision);
        let open_bytes = open.encoded_len();
        Self { watch_id, revision, search, closed: Vec::new(), open, open_bytes, bytes: 0 }
    }

    /// Encodes `events`, in fragments below `fragment_bytes`. A single event may be above.
    fn push(&mut self, events: Vec<Event>, fragment_bytes: usize) {
        let mut piece = Vec::with_capacity(events.len());
        for event in events {
            let bytes = WatchMessage::event_bytes(&event);
            if self.open_bytes + bytes >= fragment_bytes && self.open.events() + piece.len() > 0 {
                self.open.push_events(&std::mem::take(&mut piece));
                let next = fragment(self.watch_id, self.revision);
                self.open_bytes = next.encoded_len();
                self.closed.push(std::mem::replace(&mut self.open, next));
            }
            self.open_bytes += bytes;
            self.bytes += bytes;
            piece.push(event);
        }
        self.open.push_events(&piece);
    }

    fn into_messages(mut self) -> impl Iterator<Item = WatchMessage> {
        self.open.response.fragment = false;
        self.closed.into_iter().chain(Some(self.open).filter(|last| last.events() > 0))
    }
}

/// A fragment without events.
fn fragment(watch_id: i64, revision: LargeRevision) -> WatchMessage {
    let header = Some(header(revision.revision));
    WatchResponse { header, watch_id, fragment: true, ..WatchResponse::default() }.into()
}

impl WatchStream {
    /// Does one slice for the watchers whose cursor is at `revision`, or for the one that has
    /// begun.
    pub(super) fn deliver_large<H: History + ?Sized>(
        &mut self,
        history: &H,
        responses: &mut Responses<'_, H>,
        revision: LargeRevision,
    ) -> Result<(), ReadError> {
        let budget = &mut Budget::new(self.limits.slice_steps.max(1));
        while !budget.is_spent() {
            let next = self.behind.first().filter(|(cursor, _)| *cursor == revision.revision);
            let begin = || next.map(|(_, id)| Box::new(Gathering::new(*id, revision)));
            let Some(mut gathering) = self.gathering.take().or_else(begin) else { break };
            let is_complete = self.gather(history, &mut gathering, budget)?;
            let id = gathering.watch_id;
            if gathering.bytes > self.revision_bytes_max() {
                responses.excess = Some(Excess { watch_id: id, revision: revision.revision });
                break;
            }
            if !is_complete {
                self.gathering = Some(gathering);
                continue;
            }
            let Some(watcher) = self.watchers.get_mut(&id) else { break };
            watcher.quiet &= gathering.bytes == 0;
            watcher.pass(id, revision.revision, &mut self.behind);
            for message in gathering.into_messages() {
                responses.push(message, &self.watchers);
            }
        }
        Ok(())
    }

    /// The large revision that a watcher has begun to gather.
    pub(super) fn gathered_revision(&self) -> Option<LargeRevision> {
        self.gathering.as_ref().map(|gathering| gathering.revision)
    }

    /// Runs one step of a gathering. Returns whether it is complete.
    fn gather<H: History + ?Sized>(
        &self,
        history: &H,
        gathering: &mut Gathering,
        budget: &mut Budget,
    ) -> Result<bool, ReadError> {
        let Some(watcher) = self.watchers.get(&gathering.watch_id) else { return Ok(true) };
        let (key, range_end) = watcher.keys.to_request();
        let mut events = Vec::new();
        let mut take = |mut event: Event, budget: &mut Budget| {
            if watcher.wants(&event) {
                if watcher.prev_kv {
                    let previous = replacing(&event).map(|pair| history.previous(pair, None));
                    event.prev_kv = previous.transpose()?.flatten();
                    budget.spend_lookup(event.prev_kv.as_ref().map_or(0, Message::encoded_len));
                }
                events.push(event);
            }
            Ok(())
        };
        let keys = KeyRange::new(&key, &range_end);
        let is_complete = history.search(&mut gathering.search, keys, budget, &mut take)?;
        let WatchLimits { fragment_bytes, .. } = self.limits;
        gathering.push(events, if watcher.fragment { fragment_bytes } else { usize::MAX });
        Ok(is_complete)
    }
}
