//! The latest changes of a range, in bounded memory.
//!
//! A member lists changes by key, so all pages are read before the first change is known. Changes
//! that do not fit are left to the [next](Window::next) window, which reads the range again.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::{Budget, Dated, Reader};
use quorate_etcd_proto::{
    etcdserverpb::ResponseHeader,
    inspect::{HistoryCursor, HistoryRequest, HistoryResponse, KeyChange},
};

use crate::client::{channel::Channel, session::CallError};

/// The memory for the changes of one window.
const HISTORY_WINDOW_BYTES_MAX: usize = 256 << 20;

/// A change's place in the output: the latest first, and those of one revision by key.
type Position = (Reverse<i64>, Bytes);

/// The changes that are asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Query {
    /// The request of the first page. Its `limit` holds for all pages together.
    pub(super) request: HistoryRequest,
    /// Changes up to this time are left out, in Unix milliseconds.
    pub(super) after_ms: Option<u64>,
}

/// The first changes of a query's answer.
#[derive(Debug)]
pub(super) struct Window {
    query: Query,
    /// If it is set, the keys that it rejects are left out.
    filter: Option<fn(&[u8]) -> bool>,
    changes: BTreeMap<Position, KeyChange>,
    bytes: usize,
    bytes_max: usize,
    /// Earlier windows had the changes before this one.
    start: Option<Position>,
    /// The first change that did not fit.
    end: Option<Position>,
    /// The revision of the last state of a backup that was read.
    replayed: Option<i64>,
    pub(super) header: Option<ResponseHeader>,
    /// The source lacks changes before this revision.
    pub(super) compact_revision: i64,
}

impl Window {
    pub(super) fn new(query: Query) -> Self {
        Self {
            query,
            filter: None,
            changes: BTreeMap::new(),
            bytes: 0,
            bytes_max: HISTORY_WINDOW_BYTES_MAX,
            start: None,
            end: None,
            replayed: None,
            header: None,
            compact_revision: 0,
        }
    }

    /// A window for all versions, with values, of the keys in `asked` that `filter` accepts.
    pub(super) fn of_some_keys(asked: &Query, filter: fn(&[u8]) -> bool) -> Self {
        let asked = asked.request.clone();
        let request = HistoryRequest { limit: 0, min_revision: 0, with_values: true, ..asked };
        Self { filter: Some(filter), ..Self::new(Query { request, after_ms: None }) }
    }

    /// Narrows a window [of some keys](Self::of_some_keys) to those that `listed` shows deleted, so
    /// that a member need not send the values of the whole range. Returns false if there are none.
    pub(super) fn narrow_to_deletions(&mut self, listed: &Self) -> bool {
        let Some(filter) = self.filter else { return true };
        let keys =
            || listed.changes().filter(|it| it.is_deletion && filter(&it.key)).map(|it| &it.key);
        let Some((first, last)) = keys().min().zip(keys().max()) else { return false };
        self.query.request.key = first.clone();
        self.query.request.range_end = [last.as_ref(), b"\0"].concat().into();
        true
    }

    /// The changes, the latest first.
    pub(super) fn changes(&self) -> impl Iterator<Item = &KeyChange> {
        self.changes.values()
    }

    /// The change that follows its last one, if the limit or the memory has left any out.
    pub(super) fn first_left_out(&self) -> Option<HistoryCursor> {
        self.end.clone().map(|(Reverse(revision), key)| HistoryCursor { key, revision })
    }

    /// The empty window for the rest of the answer, if there is any.
    pub(super) fn next(&self) -> Option<Self> {
        let mut query = self.query.clone();
        if query.request.limit > 0 {
            let held = u32::try_from(self.changes.len()).ok()?;
            query.request.limit = query.request.limit.checked_sub(held).filter(|it| *it > 0)?;
        }
        Some(Self { start: Some(self.end.clone()?), bytes_max: self.bytes_max, ..Self::new(query) })
    }

    /// Fills it from the cluster.
    pub(super) async fn read_cluster(&mut self, channel: &Channel) -> Result<(), CallError> {
        let mut from = None;
        loop {
            let page = channel.unary(&self.request(from)).await?;
            self.compact_revision = page.compact_revision;
            from = self.add_page(page);
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the changes that a backup's replay has made since the last call.
    pub(super) fn read_backup(&mut self, state: &Reader) -> anyhow::Result<()> {
        if self.replayed.is_none() {
            self.compact_revision = state.compact_revision().max(0);
        }
        let mut from = None;
        loop {
            let mut scan = state.long_history(&self.request(from))?;
            from = loop {
                if let Some(page) = scan.advance(&mut Budget::unlimited())? {
                    break self.add_page(page);
                }
            };
            if from.is_none() {
                break;
            }
        }
        self.replayed = Some(state.revision());
        // A full copy's changes have no times, but precede every change that has one.
        if let Some(time_ms) = self.query.after_ms
            && let Dated::Known { revision, .. } = state.revision_at(time_ms)?
        {
            self.changes.retain(|_, it| it.author.is_some() || it.revision > revision);
            self.bytes = self.changes.values().map(held_bytes).sum();
        }
        Ok(())
    }

    fn request(&self, from: Option<HistoryCursor>) -> HistoryRequest {
        let asked = &self.query.request;
        let unread = self.replayed.map_or(0, |it| it.saturating_add(1));
        let fitting = self.end.as_ref().map_or(0, |(Reverse(revision), _)| *revision);
        let min_revision = asked.min_revision.max(unread).max(fitting);
        HistoryRequest { from, limit: 0, min_revision, ..asked.clone() }
    }

    /// Returns where to continue.
    fn add_page(&mut self, page: HistoryResponse) -> Option<HistoryCursor> {
        self.header = page.header;
        for change in page.changes {
            self.add(change);
        }
        page.next
    }

    fn add(&mut self, mut change: KeyChange) {
        if self.filter.is_some_and(|accepts| !accepts(&change.key)) {
            return;
        }
        // A slice would keep its whole page in memory.
        change.key = Bytes::copy_from_slice(&change.key);
        change.value = Bytes::copy_from_slice(&change.value);
        let position = (Reverse(change.revision), change.key.clone());
        if change.author.as_ref().is_some_and(|by| Some(by.time_ms) <= self.query.after_ms)
            || self.start.as_ref().is_some_and(|start| position < *start)
            || self.end.as_ref().is_some_and(|end| position >= *end)
        {
            return;
        }
        self.bytes += held_bytes(&change);
        self.changes.insert(position, change);
        while self.is_overfull()
            && let Some((position, oldest)) = self.changes.pop_last()
        {
            self.bytes -= held_bytes(&oldest);
            self.end = Some(position);
        }
    }

    fn is_overfull(&self) -> bool {
        let count = self.changes.len();
        (1..count).contains(&(self.query.request.limit as usize))
            || (self.bytes > self.bytes_max && count > 1)
    }
}

fn held_bytes(change: &KeyChange) -> usize {
    size_of::<(Position, KeyChange)>() + change.encoded_len()
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::inspect::Author;

    use super::*;

    /// A change of revision N is made at time N, and that of revision 3 is large.
    fn change(key: &'static str, revision: u8) -> KeyChange {
        KeyChange {
            key: key.into(),
            revision: revision.into(),
            value: vec![0; if revision == 3 { 50 } else { 0 }].into(),
            author: Some(Author { time_ms: revision.into(), ..Author::default() }),
            ..KeyChange::default()
        }
    }

    /// The changes of each window, with memory for `room` small ones.
    fn windows(limit: u32, after_ms: Option<u64>, room: usize) -> Vec<String> {
        let query = Query { request: HistoryRequest { limit, ..<_>::default() }, after_ms };
        let bytes_max = room * held_bytes(&change("a", 1));
        let mut next = Some(Window { bytes_max, ..Window::new(query) });
        let mut all = Vec::new();
        while let Some(mut window) = next.filter(|_| all.len() < 10) {
            for (key, revision) in [("a", 5), ("a", 3), ("b", 6), ("b", 4), ("c", 5), ("c", 2)] {
                window.add(change(key, revision));
            }
            let names = window.changes().map(|it| format!("{}{}", it.key[0] as char, it.revision));
            all.push(names.collect::<Vec<_>>().join(" "));
            next = window.next();
        }
        all
    }

    #[test]
    fn limit_and_time_keep_the_latest_changes() {
        assert_eq!(windows(0, None, 9), ["b6 a5 c5 b4 a3 c2"]);
        assert_eq!(windows(2, None, 9), ["b6 a5"]);
        assert_eq!(windows(0, Some(4), 9), ["b6 a5 c5"]);
    }

    #[test]
    fn limit_names_the_first_change_that_it_leaves_out() {
        let request = HistoryRequest { limit: 1, ..<_>::default() };
        let mut window = Window::new(Query { request, after_ms: None });
        window.add(change("a", 5));
        assert_eq!(window.first_left_out(), None);
        window.add(change("b", 6));
        assert_eq!(window.first_left_out(), Some(HistoryCursor { key: "a".into(), revision: 5 }));
    }

    #[test]
    fn window_of_some_keys_asks_only_for_their_deletions() {
        let mut some = Window::of_some_keys(&Query::default(), |key| key != b"d");
        let mut listed = Window::new(Query::default());
        listed.add(change("a", 1));
        assert!(!some.narrow_to_deletions(&listed));
        for key in ["b", "c", "d"] {
            listed.add(KeyChange { is_deletion: true, ..change(key, 2) });
            some.add(change(key, 1));
        }
        assert!(some.narrow_to_deletions(&listed));
        let HistoryRequest { key, range_end, .. } = some.request(None);
        assert_eq!([key, range_end], ["b", "c\0"]);
        assert_eq!(some.changes().count(), 2);
    }

    #[test]
    fn changes_beyond_the_memory_follow_in_further_windows() {
        assert_eq!(windows(0, None, 2), ["b6 a5", "c5 b4", "a3", "c2"]);
        assert_eq!(windows(0, None, 5), ["b6 a5 c5 b4", "a3 c2"]);
        assert_eq!(windows(3, None, 0), ["b6", "a5", "c5"]);
    }
}
