//! Chooses the undos that `history` offers, and counts the listed keys that each covers.
//!
//! An accident is seldom one revision: Kubernetes deletes each object in a revision of its own.
//! Only a namespace and a Helm release record where their deletion began. Other deletions are
//! grouped into *bursts* by their times. That is a guess, so several starts are offered, and each
//! command only shows a preview.

use std::{cmp::Reverse, collections::BTreeSet};

use quorate_etcd_proto::inspect::KeyChange;
use quorate_sorted::SharedSort;
use quorate_undo::kubernetes::Namespace;

use super::deletion::{Deletion, Marked, is_creation};

/// A longer pause ends a burst. A pod's default grace period, which a cascade waits for, is half.
const BURST_PAUSE_MS_MAX: u64 = 60_000;
/// The same for deletions that have no recorded time.
const BURST_PAUSE_REVISIONS_MAX: u64 = 100;
/// The namespaces and releases that get an offer of their own.
pub(super) const MARKED_OFFERS_MAX: usize = 8;

/// How the start of an offer was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason<'a> {
    Marked(Marked<'a>),
    LatestBurst,
    LargestBurst,
    /// No start covers more of the listed keys.
    Widest,
    LastDeletion,
}

/// An undo to the revision before `start`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer<'a> {
    pub(super) reason: Reason<'a>,
    pub(super) start: i64,
    /// The prefix of the Kubernetes that its keys belong to.
    pub(super) root: Option<&'a str>,
    /// The number of the listed deletions that it covers.
    pub(super) covered: usize,
    /// How many of those keys were also written from `start` on, and so return in an older version.
    pub(super) rewritten: usize,
}

impl<'a> Offer<'a> {
    fn new(reason: Reason<'a>, first: &Deletion<'a>, all: &[Deletion<'a>]) -> Self {
        let Deletion { start, root, .. } = *first;
        let mut this = Self { reason, start, root, covered: 0, rewritten: 0 };
        let scope = root
            .zip(this.namespace())
            .map(|(root, name)| Namespace { root: root.into(), name: name.to_owned() });
        for deletion in all {
            // The user chooses the time, so the revision of the namespace's key says nothing.
            let is_hidden = matches!(reason, Reason::Marked(Marked::EncryptedNamespace(_)));
            if (is_hidden || deletion.existed_before(start))
                && scope.as_ref().is_none_or(|it| it.contains(&deletion.change.key, &[]))
            {
                let is_rewritten =
                    deletion.versions.iter().any(|it| !it.is_deletion && it.revision >= start);
                this.covered += 1;
                this.rewritten += usize::from(is_rewritten);
            }
        }
        this
    }

    /// The namespace that it covers in place of the listed range.
    pub(super) fn namespace(&self) -> Option<&'a str> {
        if let Reason::Marked(marked) = self.reason { marked.namespace() } else { None }
    }
}

/// The offers for `all`, the likeliest first. Each begins after the revision `compacted`.
/// `is_listed` says whether all keys with a prefix are listed.
pub(super) fn choose<'a>(
    all: &[Deletion<'a>],
    compacted: i64,
    is_listed: impl Fn(&str) -> bool,
) -> Vec<Offer<'a>> {
    let reachable = || all.iter().filter(|it| it.start > compacted);
    let in_namespace = |it: &Deletion<'_>| it.marked.and_then(Marked::namespace).is_some();
    // An undo of a narrower range would bring back only a part of a namespace.
    let starts: Vec<_> =
        reachable().filter(|it| !in_namespace(it) || it.root.is_some_and(&is_listed)).collect();
    let bursts = bursts(&starts);
    let latest = bursts.first().copied().unwrap_or_default();
    let census = Census::new(all);

    let mut seen = BTreeSet::new();
    let marked = reachable().filter_map(|it| Some((it.marked?, it)));
    let (mut recent, earlier): (Vec<_>, Vec<_>) = marked
        .filter(|(marked, it)| seen.insert((it.root, *marked, it.start)))
        .take(MARKED_OFFERS_MAX)
        .map(|(marked, it)| (Reason::Marked(marked), Some(it)))
        .partition(|(_, it)| {
            it.map(|it| it.change.revision) >= latest.last().map(|it| it.change.revision)
        });

    // An uninstall often precedes the deletion of its namespace, which alone covers only the rest.
    recent.shared_sort_by_key(|(reason, first)| {
        let first = first.filter(|it| it.root.is_some_and(&is_listed));
        Reverse(first.map(|it| Offer::new(*reason, it, all).covered))
    });

    // A start from before the creation of the last deleted key belongs to an earlier accident.
    let with_last =
        latest.iter().filter(|it| latest.first().is_some_and(|last| last.existed_before(it.start)));
    let size =
        |burst: &[&Deletion<'_>]| (burst.iter().filter(|it| !it.is_churn).count(), burst.len());
    let largest = bursts.iter().min_by_key(|it| Reverse(size(it))).copied().unwrap_or_default();
    let mut candidates = recent;
    candidates.push((Reason::LatestBurst, census.widest(with_last)));
    candidates.extend(earlier);
    candidates.extend([
        (Reason::LargestBurst, census.widest(largest.iter())),
        (Reason::Widest, census.widest(starts.iter())),
        (Reason::LastDeletion, starts.first().copied().filter(|it| !in_namespace(it))),
    ]);

    let mut offers = Vec::<Offer<'a>>::new();
    for (reason, first) in candidates {
        let Some(offer) = first.map(|it| Offer::new(reason, it, all)) else { continue };
        let repeats = |it: &Offer<'_>| it.start == offer.start && it.covered == offer.covered;
        if !offers.iter().any(repeats) {
            offers.push(offer);
        }
    }
    // A manifest often has a namespace together with objects outside it.
    if let Some(place) = offers.iter().position(|it| it.reason == Reason::LatestBurst)
        && let Some([before @ .., burst]) = offers.get(..=place)
        && burst.root.is_some_and(is_listed)
        && before.iter().all(|it| it.namespace().is_some() && it.covered < burst.covered)
    {
        let burst = offers.remove(place);
        offers.insert(0, burst);
    }
    offers
}

/// Splits deletions, the latest first, at their pauses. Churn joins a burst but does not prolong
/// it, or a busy cluster would have only one.
fn bursts<'s, 'a>(mut rest: &'s [&'s Deletion<'a>]) -> Vec<&'s [&'s Deletion<'a>]> {
    let mut bursts = Vec::new();
    while let Some(mut anchor) = rest.first() {
        let mut length = 0;
        for deletion in rest {
            if !is_near(anchor.change, deletion.change) {
                break;
            }
            length += 1;
            if !deletion.is_churn {
                anchor = deletion;
            }
        }
        let (burst, earlier) = rest.split_at(length);
        bursts.push(burst);
        rest = earlier;
    }
    bursts
}

fn is_near(one: &KeyChange, other: &KeyChange) -> bool {
    match one.author.as_ref().zip(other.author.as_ref()) {
        Some((one, other)) => one.time_ms.abs_diff(other.time_ms) <= BURST_PAUSE_MS_MAX,
        None => one.revision.abs_diff(other.revision) <= BURST_PAUSE_REVISIONS_MAX,
    }
}

/// The sorted revisions at which the deleted keys were created and deleted.
struct Census {
    creations: Vec<i64>,
    deletions: Vec<i64>,
}

impl Census {
    fn new(all: &[Deletion<'_>]) -> Self {
        let revisions = |is_wanted: fn(&KeyChange) -> bool| {
            let changes = all.iter().flat_map(|it| &it.versions).filter(|it| is_wanted(it));
            let mut revisions: Vec<_> = changes.map(|it| it.revision).collect();
            revisions.shared_sort();
            revisions
        };
        Self { creations: revisions(is_creation), deletions: revisions(|it| it.is_deletion) }
    }

    /// The one of `starts` before which the most of the deleted keys existed. Of equals it is the
    /// earliest mark, since a later start lies within that deletion, or else the latest.
    fn widest<'s, 'a>(
        &self,
        starts: impl Iterator<Item = &'s &'s Deletion<'a>>,
    ) -> Option<&'s Deletion<'a>> {
        starts.copied().max_by_key(|first| {
            let since = |all: &[i64]| all.len() - all.partition_point(|it| *it < first.start);
            let existed = since(&self.deletions).saturating_sub(since(&self.creations));
            (existed, first.marked.map(|_| Reverse(first.start)), first.start)
        })
    }
}
