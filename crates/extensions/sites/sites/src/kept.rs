//! A site's keys that its parent may lack.
//!
//! When the parent stops following a site, it may have been restored, and the site may have the
//! only copy of the keys that it owned or cached. The site keeps those keys and notes their spans.
//! Nothing clears a kept span. A load replaces it page by page, and each key that differs goes into
//! the backlog first, for the parent to strand. Kept spans are disjoint.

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

pub(crate) fn has_keys(view: &dyn SiteView, span: &SiteSpan) -> bool {
    !view.pairs(span, 0).0.is_empty()
}

/// Whether a part of `span` is kept.
pub(crate) fn meets(view: &dyn SiteView, span: &SiteSpan) -> bool {
    all(view).iter().any(|kept| kept.span.meets(span)) && !SiteBug::OverwritesKeptKeys.is_in(view)
}

fn keep(space: &mut dyn SiteSpace, kept: &KeptSpan) {
    if kept.is_complete || has_keys(space, &kept.span) {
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
                let is_complete = held.is_owned && held.load_from.is_none();
                keep(space, &KeptSpan { span, nonce, is_complete });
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

/// Gives the writes that would turn `page` into the kept keys of `span`, which are then no longer
/// kept. If the site has more keys there than fit a message, `span` is shortened, and its new end
/// is given too.
pub(crate) fn set_aside(
    space: &mut dyn SiteSpace,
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
    let deleted = theirs.into_keys().filter(|key| keeper(key).is_some_and(|it| it.is_complete));
    writes.extend(deleted.cloned().map(KeyWrite::delete));
    for kept in known {
        forget(space, &kept);
        for rest in kept.span.without([&*span]) {
            keep(space, &KeptSpan { span: rest, ..kept });
        }
    }
    (writes, cut)
}
