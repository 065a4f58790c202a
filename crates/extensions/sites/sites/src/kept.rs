//! A site's keys that its parent may lack.
//!
//! When the parent stops following a site, it may have been restored, and the site may have the
//! only copy of the keys that it owned or cached. The site keeps those keys and notes their spans.
//! Nothing clears a kept span. A load replaces it page by page, and each key that differs goes into
//! the backlog first, for the parent to strand. Kept spans are disjoint.
//!
//! A deletion leaves only a missing key. So the site also notes where it had all keys, and a load
//! carries that note until it ends.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    KeptSpan, KeyWrite, LinkState, LoadPage, PrefixHolding, RenewalMark, SiteBug, SiteSpace,
    SiteSpan, SiteView, SyncReply,
    record::KEPT,
    space::{load_all, row_key, save},
};

fn all(view: &dyn SiteView) -> Vec<KeptSpan> {
    load_all(view, &[KEPT])
}

/// The kept spans that have keys.
pub(crate) fn with_keys(view: &dyn SiteView) -> Vec<KeptSpan> {
    all(view).into_iter().filter(|kept| has_keys(view, &kept.span)).collect()
}

/// The kept spans that the site owned. One without keys may stand for deletions.
pub(crate) fn owned(view: &dyn SiteView) -> Vec<SiteSpan> {
    all(view).into_iter().filter(|kept| kept.is_complete).map(|kept| kept.span).collect()
}

/// Whether `key` is kept, and its lease still counts.
pub(crate) fn has_own_lease(view: &dyn SiteView, key: &[u8]) -> bool {
    all(view).iter().any(|kept| kept.has_own_leases && kept.span.contains(key))
}

impl KeptSpan {
    fn shows_deletions(&self) -> bool {
        self.is_complete || self.is_whole_copy
    }
}

impl PrefixHolding {
    /// Whether this load gives a key back to the site that owned it. The key then stays on its
    /// lease.
    pub(crate) fn regains(&self, key: &[u8]) -> bool {
        self.is_owned
            && self.whole_spans.iter().any(|it| it.has_own_leases && it.span.contains(key))
    }

    /// The [`Self::whole_spans`] of a load that replaces this holding.
    pub(crate) fn into_whole_spans(self) -> Vec<KeptSpan> {
        if self.load_from.is_some() {
            return self.whole_spans;
        }
        let span = SiteSpan::prefix(&self.prefix);
        vec![KeptSpan {
            span,
            is_whole_copy: true,
            has_own_leases: self.is_owned,
            ..KeptSpan::default()
        }]
    }

    /// Notes a span that the load has compared. The pages of one kept span make one entry.
    fn note_whole(&mut self, compared: KeptSpan) {
        match self.whole_spans.last_mut() {
            Some(last)
                if last.span.end.as_ref() == Some(&compared.span.start)
                    && last.is_complete == compared.is_complete
                    && last.has_own_leases == compared.has_own_leases =>
            {
                last.span.end = compared.span.end;
            }
            _ => self.whole_spans.push(compared),
        }
    }
}

pub(crate) fn has_keys(view: &dyn SiteView, span: &SiteSpan) -> bool {
    !view.pairs(span, 0).0.is_empty()
}

/// Whether a part of `span` is kept.
pub(crate) fn meets(view: &dyn SiteView, span: &SiteSpan) -> bool {
    all(view).iter().any(|kept| kept.span.meets(span)) && !SiteBug::OverwritesKeptKeys.is_in(view)
}

fn keep(space: &mut dyn SiteSpace, kept: &KeptSpan) {
    if kept.shows_deletions() || has_keys(space, &kept.span) {
        save(space, &row_key(KEPT, &[&kept.span.start]), kept);
    } else {
        forget(space, kept);
    }
}

fn forget(space: &mut dyn SiteSpace, kept: &KeptSpan) {
    space.delete_row(&row_key(KEPT, &[&kept.span.start]));
}

fn spans_of(holdings: &[PrefixHolding]) -> Vec<SiteSpan> {
    holdings.iter().map(|held| SiteSpan::prefix(&held.prefix)).collect()
}

/// Keeps the keys outside all holdings, which a site left there below feature level 5.
pub(crate) fn adopt(space: &mut dyn SiteSpace, holdings: &[PrefixHolding]) {
    for span in SiteSpan::prefix(&Bytes::new()).without(&spans_of(holdings)) {
        keep(space, &KeptSpan { span, ..KeptSpan::default() });
    }
}

/// Keeps or deletes the keys of the holdings that are `gone` with `reply`.
pub(crate) fn keep_or_delete(
    space: &mut dyn SiteSpace,
    link: &mut LinkState,
    gone: &[PrefixHolding],
    reply: &SyncReply,
    is_diverged: bool,
) {
    let is_followed = reply.is_bound && !is_diverged;
    // Then the site is the old copy. The parent has all that it had, except for the backlog.
    let is_parent_ahead = is_diverged && reply.delivered.seq > link.acked.seq;
    if reply.is_rolled_back || is_diverged {
        link.followed = Some(RenewalMark::default());
        for kept in all(space) {
            keep(space, &KeptSpan { nonce: 0, ..kept });
        }
    }
    let nonce = link.followed.unwrap_or_default().nonce;
    for held in gone {
        let known = all(space);
        for span in SiteSpan::prefix(&held.prefix).without(known.iter().map(|kept| &kept.span)) {
            if is_followed || (is_parent_ahead && !held.is_owned) {
                space.clear(&span);
            } else if !is_parent_ahead {
                keep_held(space, held, span, nonce);
            }
        }
    }
    if !is_followed {
        return;
    }
    link.followed = Some(RenewalMark { nonce: reply.nonce, renewals: reply.renewals });
    for kept in all(space).into_iter().filter(|kept| kept.nonce != 0) {
        if kept.nonce != reply.nonce {
            rare!("site returns under another enrolment");
            // The mark that would show a rollback of that enrolment is gone now.
            keep(space, &KeptSpan { nonce: 0, ..kept });
            continue;
        }
        // The site had dialled another cluster, and is back at the parent that has these keys.
        forget(space, &kept);
        for span in kept.span.without(&spans_of(&link.holdings)) {
            rare!("site returns to a parent that took a prefix back");
            space.clear(&span);
        }
    }
}

/// Keeps a part of a holding, with what the site knows about its missing keys.
fn keep_held(space: &mut dyn SiteSpace, held: &PrefixHolding, span: SiteSpan, nonce: u64) {
    if held.load_from.is_none() {
        let is_whole_copy = !held.is_owned && space.has_standing_grants();
        let has_own_leases = held.is_owned && space.has_standing_grants();
        let kept =
            KeptSpan { span, nonce, is_complete: held.is_owned, is_whole_copy, has_own_leases };
        return keep(space, &kept);
    }
    for whole in &held.whole_spans {
        if let Some(span) = whole.span.shared_with(&span) {
            rare!("parent is restored during a load");
            keep(space, &KeptSpan { span, nonce, ..*whole });
        }
    }
    for span in span.without(held.whole_spans.iter().map(|whole| &whole.span)) {
        keep(space, &KeptSpan { span, nonce, ..KeptSpan::default() });
    }
}

/// Gives the writes that would turn `page` into the kept keys of `span`, which are then no longer
/// kept. If the site has more keys there than fit a message, `span` is shortened, and its new end
/// is given too.
pub(crate) fn set_aside(
    space: &mut dyn SiteSpace,
    held: &mut PrefixHolding,
    span: &mut SiteSpan,
    page: &LoadPage,
) -> (Vec<KeyWrite>, Option<Bytes>) {
    let (own, has_more) = space.pairs(span, space.limits().batch_bytes);
    let cut = own.last().filter(|_| has_more).and_then(|last| SiteSpan::key(&last.key).end);
    let cut = cut.filter(|cut| span.ends_after(cut));
    span.end = cut.clone().or_else(|| span.end.clone());
    let mut known = all(space);
    known.retain(|kept| kept.span.meets(span));
    let keeper = |key: &[u8]| known.iter().find(|it| it.span.contains(key) && span.contains(key));
    let mut theirs: BTreeMap<_, _> = page.pairs.iter().map(|it| (&it.key, &it.value)).collect();
    let mut writes = Vec::new();
    for pair in &own {
        if theirs.remove(&pair.key) != Some(&pair.value) && keeper(&pair.key).is_some() {
            writes.push(pair.clone());
        }
    }
    // Where the site is not the owner again, the owner may have created the key since.
    let trusts_gaps = held.is_owned || !space.has_standing_grants();
    let is_deleted = |key: &&Bytes| {
        keeper(key).is_some_and(|it| {
            (it.is_complete && trusts_gaps)
                || (it.shows_deletions() && space.may_have_changed(key, 0))
        })
    };
    writes.extend(theirs.into_keys().filter(is_deleted).cloned().map(KeyWrite::delete));
    let notes_whole = space.has_standing_grants() && !SiteBug::ForgetsDeletions.is_in(space);
    for kept in known {
        forget(space, &kept);
        let compared = kept.span.shared_with(span);
        if let Some(span) = compared.filter(|_| notes_whole && kept.shows_deletions()) {
            // A span that was kept below feature level 8 records its owner only as `is_complete`.
            let has_own_leases = kept.has_own_leases || kept.is_complete;
            held.note_whole(KeptSpan { span, nonce: 0, has_own_leases, ..kept });
        }
        for rest in kept.span.without([&*span]) {
            keep(space, &KeptSpan { span: rest, ..kept });
        }
    }
    (writes, cut)
}
