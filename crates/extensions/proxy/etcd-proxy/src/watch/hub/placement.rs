//! The assignment of watchers to feeds, and of feeds to sessions.
//!
//! A member answers no progress request while a watch of the stream reads history. So a caller's
//! *live* session takes only feeds that start now, and a feed with a start revision goes to a
//! *catch-up* session. Its watchers move by an ordinary merge, when it has reached a live feed of
//! its topic. If there is none, one is opened without watchers. The old feed serves until then, so
//! a refusal or a compaction in between costs the watchers nothing.

use std::{collections::BTreeSet, sync::Arc};

use super::{Feed, FeedId, Hub, SessionId, StreamId, Topic};
use crate::upstream::Caller;

/// The catch-up sessions of one caller. Further feeds share them.
pub(in crate::watch) const CATCH_UP_SESSIONS_MAX: usize = 4;

/// The sessions of one caller.
#[derive(Default)]
pub(super) struct CallerSessions {
    live: Option<SessionId>,
    catching_up: Vec<SessionId>,
}

impl Hub {
    pub(super) fn add_feed(&mut self, topic: Arc<Topic>, next: i64) -> FeedId {
        self.last_id += 1;
        let id = self.last_id;
        let is_live = next == 0 || !self.shares_sessions;
        self.topics.entry(Arc::clone(&topic)).or_default().insert(id);
        let session = self.choose_session(&topic.caller, is_live, id);
        if session == id {
            self.new_sessions.push((id, topic.caller.clone()));
        }
        self.sessions.entry(session).or_default().add(id);
        let watchers = BTreeSet::new();
        self.feeds.insert(id, Feed { topic, next, opened_at: None, watchers, session, is_live });
        id
    }

    /// The session for a new feed: an open one, or else `new`.
    fn choose_session(&mut self, caller: &Caller, is_live: bool, new: SessionId) -> SessionId {
        if !self.shares_sessions {
            return new;
        }
        let own = self.callers.entry(caller.clone()).or_default();
        if is_live {
            return *own.live.get_or_insert(new);
        }
        if own.catching_up.len() < CATCH_UP_SESSIONS_MAX {
            own.catching_up.push(new);
            return new;
        }
        let load = |id: &_| self.sessions.get(id).map(|it| (it.is_stalled(), it.feeds().len()));
        own.catching_up.iter().copied().min_by_key(load).unwrap_or(new)
    }

    /// Also removes the feed that was opened for the topic's watchers, if none are left.
    pub(super) fn remove_feed(&mut self, id: FeedId) -> Option<Feed> {
        let feed = self.feeds.remove(&id)?;
        let session = self.sessions.get_mut(&feed.session)?;
        session.remove(id);
        if session.feeds().is_empty() {
            self.remove_session(feed.session, &feed.topic.caller);
        }
        let others = self.topics.get_mut(&feed.topic)?;
        others.remove(&id);
        let is_unused = |id: &FeedId| self.feeds.get(id).is_some_and(|it| it.watchers.is_empty());
        match others.first().copied() {
            None => drop(self.topics.remove(&feed.topic)),
            Some(other) if others.iter().all(is_unused) => drop(self.remove_feed(other)),
            Some(_) => {}
        }
        Some(feed)
    }

    fn remove_session(&mut self, id: SessionId, caller: &Caller) {
        self.sessions.remove(&id);
        let Some(own) = self.callers.get_mut(caller) else { return };
        own.live.take_if(|live| *live == id);
        own.catching_up.retain(|other| *other != id);
        if own.live.is_none() && own.catching_up.is_empty() {
            self.callers.remove(caller);
        }
    }

    fn feeds_of(&self, topic: &Topic) -> impl Iterator<Item = (FeedId, &Feed)> + use<'_> {
        let ids = self.topics.get(topic).into_iter().flatten();
        ids.filter_map(|id| Some((*id, self.feeds.get(id)?)))
    }

    /// A feed other than `except` that can serve a watcher of `topic` from `next` on; a live one if
    /// there is a choice.
    fn find_feed(
        &self,
        topic: &Topic,
        next: i64,
        except: Option<FeedId>,
    ) -> Option<(FeedId, &Feed)> {
        let serving =
            self.feeds_of(topic).filter(|(id, it)| Some(*id) != except && it.serves(next));
        serving.min_by_key(|(_, feed)| !feed.is_live)
    }

    /// Hands a feed's watchers to another feed, if one can serve them. They never leave the live
    /// session.
    pub(super) fn merge(&mut self, id: FeedId) {
        let Some(feed) = self.feeds.get(&id) else { return };
        let found = self.find_feed(&feed.topic, feed.next, Some(id));
        let Some((target, _)) = found.filter(|(_, it)| it.is_live || !feed.is_live) else { return };
        for watcher in feed.watchers.clone() {
            self.attach(target, watcher);
        }
        self.remove_feed(id);
    }

    /// Prepares the move to the live session, after a feed's creation or a report of its progress.
    /// Events do not prompt it, since the member may refuse each new feed.
    pub(super) fn prepare_move(&mut self, id: FeedId, is_created: bool) {
        let Some(feed) = self.feeds.get(&id) else { return };
        if feed.is_live {
            if is_created && feed.watchers.is_empty() {
                let waiting = self.feeds_of(&feed.topic).filter(|(_, it)| !it.is_live);
                let opened = waiting.filter(|(_, it)| it.opened_at.is_some());
                for other in opened.map(|(other, _)| other).collect::<Vec<_>>() {
                    self.merge(other);
                    self.ask_feed(Some(other));
                }
            }
        } else if !self.feeds_of(&feed.topic).any(|(_, it)| it.is_live) {
            self.add_feed(Arc::clone(&feed.topic), 0);
        } else if is_created {
            self.ask_feed(Some(id));
        }
    }

    /// Finds or opens a feed for a watcher without one.
    pub(super) fn resume(&mut self, key: (StreamId, i64)) {
        let Some(watcher) = self.streams.get(&key.0).and_then(|it| it.watchers.get(&key.1)) else {
            return;
        };
        let topic = Arc::clone(&watcher.topic);
        let next = watcher.next;
        let found = self.find_feed(&topic, next, None).map(|(id, _)| id);
        let feed = found.unwrap_or_else(|| self.add_feed(topic, next));
        self.attach(feed, key);
    }

    pub(super) fn attach(&mut self, id: FeedId, key: (StreamId, i64)) {
        if let Some(feed) = self.feeds.get_mut(&id)
            && let Some(stream) = self.streams.get_mut(&key.0)
            && let Some(watcher) = stream.watchers.get_mut(&key.1)
        {
            watcher.feed = Some(id);
            feed.watchers.insert(key);
            if stream.unreported.contains_key(&key.1) {
                self.ask_feed(Some(id));
            }
        }
    }

    pub(super) fn detach(&mut self, id: Option<FeedId>, key: (StreamId, i64)) {
        if let Some(id) = id
            && let Some(feed) = self.feeds.get_mut(&id)
            && feed.watchers.remove(&key)
            && feed.watchers.is_empty()
        {
            self.remove_feed(id);
        }
    }
}
