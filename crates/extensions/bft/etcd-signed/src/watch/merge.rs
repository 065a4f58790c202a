//! Merges the members' streams of one watch.
//!
//! An honest member's stream has every revision with events after the one that it starts from. So
//! once all that is delivered is dropped, its head is the next revision, and a head on which f+1
//! members agree is neither invented nor preceded by a hidden one.
//!
//! Only the hashes of events are kept. The last of f+1 honest responses with a revision finds all
//! earlier ones delivered, and brings the events itself.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_sorted::SharedSort;

/// The delivered revisions with which a slower stream is still compared.
const COMPARED_REVISIONS_MAX: usize = 16;

/// The events of one response's revisions, each as a `WatchResponse`, by their hash.
pub(crate) type Encoded = BTreeMap<[u8; 32], Bytes>;

/// A part of a watch's stream.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Item {
    /// The hash of all events of this revision.
    Events(i64, [u8; 32]),
    /// There are no further events up to this revision.
    Progress(i64),
    /// The watch ends, since history is compacted up to this revision.
    Compacted(i64),
    /// The watch ends for this reason.
    Canceled(String),
}

impl Item {
    fn departs_from(&self, revision: i64, digest: &[u8; 32]) -> bool {
        matches!(self, Self::Events(at, own) if *at == revision && own != digest)
    }
}

/// One endpoint's stream. `G` is a guard that an item holds until it is dropped.
#[derive(Debug)]
struct Source<G> {
    member: u64,
    items: VecDeque<(Item, G)>,
    /// The last progress that it has reported, if that has not been passed on.
    progress: Option<i64>,
    /// The same, also after it has been passed on at the lower revision of another member.
    clear: Option<i64>,
}

impl<G> Source<G> {
    fn head(&self) -> Option<&Item> {
        self.items.front().map(|(item, _)| item)
    }

    /// The revision up to which it has no undelivered events.
    fn clear_until(&self) -> Option<i64> {
        match self.head() {
            Some(Item::Events(revision, _)) => Some(revision - 1),
            Some(Item::Progress(_) | Item::Compacted(_) | Item::Canceled(_)) | None => self.clear,
        }
    }

    fn drop_delivered(&mut self, position: i64) {
        while let Some((item, _)) = self.items.pop_front_if(|(item, _)| match item {
            Item::Events(revision, _) => *revision <= position,
            Item::Compacted(revision) => *revision <= position.saturating_add(1),
            Item::Progress(_) => true,
            Item::Canceled(_) => false,
        }) {
            if let Item::Progress(revision) = item {
                (self.progress, self.clear) = (Some(revision), Some(revision));
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Merge<G> {
    /// All events up to this revision are delivered.
    pub(crate) position: i64,
    /// f+1.
    pub(crate) needed: usize,
    sources: BTreeMap<usize, Source<G>>,
    /// The last delivered revisions, with the hashes of their events.
    delivered: VecDeque<(i64, [u8; 32])>,
    /// The endpoints that had other events for one of those. The owner takes them.
    pub(crate) outvoted: Vec<usize>,
}

impl<G> Merge<G> {
    pub(crate) fn new(position: i64, needed: usize) -> Self {
        Self {
            position,
            needed,
            sources: BTreeMap::new(),
            delivered: VecDeque::new(),
            outvoted: Vec::new(),
        }
    }

    /// Forgets an endpoint's stream. Its next one must start directly after the position: a start
    /// that one member has chosen would let an honest member's head hide events.
    pub(crate) fn reset(&mut self, endpoint: usize) {
        self.sources.remove(&endpoint);
    }

    /// Appends to an endpoint's stream, all of which one `member` has signed.
    pub(crate) fn push(&mut self, endpoint: usize, member: u64, item: Item, guard: G) {
        if self.delivered.iter().any(|(revision, digest)| item.departs_from(*revision, digest)) {
            self.outvoted.push(endpoint);
        }
        let source = Source { member, items: VecDeque::new(), progress: None, clear: None };
        self.sources.entry(endpoint).or_insert(source).items.push_back((item, guard));
    }

    /// The next confirmed item, without events after the revision `until` or beyond `at_hand`.
    pub(crate) fn next(&mut self, until: i64, at_hand: &Encoded) -> Option<Item> {
        loop {
            self.sources.values_mut().for_each(|source| source.drop_delivered(self.position));
            match self.confirmed(Source::clear_until) {
                Some(clear) if clear > self.position => self.position = clear,
                Some(_) | None => break,
            }
        }
        let compacted = |source: &Source<G>| {
            if let Item::Compacted(revision) = source.head()? { Some(*revision) } else { None }
        };
        let agreed = self.agreed().cloned();
        if let Some(Item::Events(revision, digest)) = agreed {
            if revision > until || !at_hand.contains_key(&digest) {
                return None;
            }
            self.position = revision;
            self.note_delivery(revision, digest);
        }
        agreed.or_else(|| self.confirmed(compacted).map(Item::Compacted)).or_else(|| {
            self.confirmed(|source| source.progress).filter(|it| *it >= self.position)?;
            self.sources.values_mut().for_each(|source| source.progress = None);
            Some(Item::Progress(self.position))
        })
    }

    fn note_delivery(&mut self, revision: i64, digest: [u8; 32]) {
        let departs =
            |it: &Source<G>| it.head().is_some_and(|it| it.departs_from(revision, &digest));
        self.outvoted.extend(self.sources.iter().filter(|it| departs(it.1)).map(|it| *it.0));
        if self.delivered.len() == COMPARED_REVISIONS_MAX {
            self.delivered.pop_front();
        }
        self.delivered.push_back((revision, digest));
    }

    /// The head on which f+1 members agree. After [`Self::next`], its events are not at hand.
    pub(crate) fn agreed(&self) -> Option<&Item> {
        let is_agreed = |head: &&Item| {
            self.confirmed(|source| (source.head() == Some(*head)).then_some(0)).is_some()
        };
        self.sources.values().filter_map(Source::head).find(is_agreed)
    }

    /// Whether 2f+1 streams have a head. If they don't agree, honest members differ: a compaction
    /// has taken previous values from some, and only new streams can help.
    pub(crate) fn is_full(&self) -> bool {
        self.sources.values().filter_map(Source::head).count() + 1 >= 2 * self.needed
    }

    /// The largest value that f+1 members reach, and thus an honest one.
    fn confirmed(&self, value: impl Fn(&Source<G>) -> Option<i64>) -> Option<i64> {
        let pairs = self.sources.values().filter_map(|it| Some((it.member, value(it)?)));
        let mut values: Vec<_> = pairs.collect::<BTreeMap<_, _>>().into_values().collect();
        values.shared_sort();
        values.into_iter().nth_back(self.needed - 1)
    }
}

#[cfg(test)]
mod tests {
    use quorate_keys::signing::sha256;

    use super::*;

    fn events(revision: i64, value: &'static str) -> Item {
        Item::Events(revision, sha256(&[value.as_bytes()]))
    }

    /// The items that are delivered when the streams arrive one after the other.
    fn merged(needed: usize, streams: &[(u64, &[Item])]) -> Vec<Item> {
        let mut merge = Merge::new(4, needed);
        let mut delivered = Vec::new();
        for (endpoint, (member, items)) in streams.iter().enumerate() {
            for item in *items {
                merge.push(endpoint, *member, item.clone(), ());
                let mut at_hand = Encoded::new();
                if let Item::Events(_, digest) = item {
                    at_hand.insert(*digest, Bytes::new());
                }
                while let Some(item) = merge.next(i64::MAX, &at_hand) {
                    let is_last = matches!(item, Item::Compacted(_) | Item::Canceled(_));
                    delivered.push(item);
                    if is_last {
                        return delivered;
                    }
                }
            }
        }
        delivered
    }

    #[test]
    fn one_liar_cannot_invent_hide_or_end_a_watch() {
        let honest = [events(5, "a"), events(7, "b")];
        for lie in [
            vec![events(5, "forged"), events(7, "b")],
            vec![events(7, "b")],
            vec![events(5, "a"), events(6, "invented"), events(7, "b")],
            vec![Item::Progress(9)],
            vec![Item::Compacted(9)],
            vec![Item::Canceled("no".into())],
        ] {
            let streams = [(1, &*lie), (1, &lie), (2, &honest), (3, &honest)];
            assert_eq!(merged(2, &streams), honest, "{lie:?}");
            assert_ne!(merged(1, &streams), honest, "a quorum of one must believe {lie:?}");
        }
    }

    #[test]
    fn altered_events_are_noticed_before_and_shortly_after_their_delivery() {
        let mut merge = Merge::new(4, 2);
        let at_hand = [(sha256(&[b"a"]), Bytes::new())].into_iter().collect();
        let mut push = |endpoint: usize, revision, value| {
            merge.push(endpoint, endpoint as u64, events(revision, value), ());
            while merge.next(i64::MAX, &at_hand).is_some() {}
        };
        push(0, 5, "early");
        for revision in (5..).take(COMPARED_REVISIONS_MAX + 1) {
            (1..4).for_each(|honest| push(honest, revision, "a"));
        }
        push(4, 5, "forgotten");
        push(5, 6, "late");
        assert_eq!(merge.outvoted, [0, 5]);
    }

    #[test]
    fn liar_that_repeats_old_progress_does_not_hide_the_honest_members_progress() {
        let mut merge = Merge::new(4, 2);
        for (endpoint, member, revision) in [(0, 1, 4), (1, 2, 8), (0, 1, 4), (2, 3, 8)] {
            merge.push(endpoint, member, Item::Progress(revision), ());
            while merge.next(8, &Encoded::new()).is_some() {}
        }
        assert_eq!(merge.position, 8);
    }

    #[test]
    fn progress_and_compaction_take_an_honest_members_revision() {
        for item in [Item::Progress, Item::Compacted] {
            assert_eq!(merged(2, &[(1, &[item(99)]), (2, &[item(8)])]), [item(8)]);
        }
    }
}
