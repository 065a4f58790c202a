//! The keys that sites owned before this parent followed them, and have not sent yet.
//!
//! After a restore these may be the newest values, so no other site opens a grant over them. A site
//! names them when it is bound. From then on the record only shrinks, as the site delivers them or
//! an operator gives them up.

use bytes::Bytes;

use crate::{
    SITE_PREFIXES_MAX, SiteRecord, SiteSpace, SiteSpan, SiteView, SyncRequest,
    record::{KEPT_AT_SITE, KeptAtSite},
    space::{load, load_all, row_key, save},
};

/// The most spans of a request that count. Each prefix of a site may cut one in two.
const KEPT_SPANS_MAX: usize = 2 * SITE_PREFIXES_MAX;

/// Records the kept keys of a site that is being bound.
pub(super) fn begin(space: &mut dyn SiteSpace, request: &SyncRequest) {
    if space.has_standing_grants() && !request.kept.is_empty() {
        let spans = request.kept.iter().take(KEPT_SPANS_MAX).cloned().collect();
        let kept = KeptAtSite { site: request.site.clone(), spans };
        save(space, &row_key(KEPT_AT_SITE, &[request.site.as_bytes()]), &kept);
    }
}

/// Forgets the keys that the site no longer keeps, once those that it set aside have arrived.
pub(super) fn follow(space: &mut dyn SiteSpace, site: &SiteRecord, request: &SyncRequest) {
    if site.delivered == request.last {
        subtract(space, &site.name, |span| span.without(request.kept.iter().take(KEPT_SPANS_MAX)));
    }
}

/// Forgets a site's keys under `prefix`.
pub(super) fn give_up(space: &mut dyn SiteSpace, site: &str, prefix: &Bytes) {
    subtract(space, site, |_| vec![SiteSpan::prefix(prefix)]);
}

fn subtract(space: &mut dyn SiteSpace, site: &str, holes: impl Fn(&SiteSpan) -> Vec<SiteSpan>) {
    let row = row_key(KEPT_AT_SITE, &[site.as_bytes()]);
    let Some(kept) = load::<KeptAtSite>(space, &row) else { return };
    let spans: Vec<_> = kept.spans.iter().flat_map(|span| span.without(&holes(span))).collect();
    if spans.is_empty() {
        space.delete_row(&row);
    } else if spans != kept.spans {
        save(space, &row, &KeptAtSite { spans, ..kept });
    }
}

/// The first site other than `owner` that keeps keys under `prefix`.
/// The owner's load compares its own.
pub(super) fn first_site_under(view: &dyn SiteView, prefix: &[u8], owner: &str) -> Option<String> {
    let mut all = load_all::<KeptAtSite>(view, &[KEPT_AT_SITE]).into_iter();
    let meets = |kept: &KeptAtSite| kept.spans.iter().any(|span| span.overlaps(prefix));
    all.find(|kept| kept.site != owner && meets(kept)).map(|kept| kept.site)
}
