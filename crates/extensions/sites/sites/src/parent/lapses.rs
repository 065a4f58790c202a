//! Grants whose term has run out.
//!
//! A grant is an operator's standing order, and only an operator ends it. While it is lapsed the
//! parent owns the prefix. The first change of a key there is recorded in the grant, in the same
//! commit, so neither a deletion nor a compaction hides it. Without such a change the site's keys
//! and backlog are still the newest, and its next request resumes the grant under the same epoch.

use bytes::Bytes;
use quorate_probe::rare;

use super::{announce, grants, orders_in};
use crate::{KeyWrite, SiteBug, SiteRecord, SiteSpace, SiteSpan};

/// Takes a prefix from a site that has not renewed its grant for the term.
pub(super) fn begin(space: &mut dyn SiteSpace, prefix: &Bytes, now_ms: u64) {
    let Some(mut grant) = grants::get(space, prefix).filter(|it| !it.is_lapsed) else { return };
    // A handover to the same site only changes the term.
    let is_revoked = grant.is_releasing && grant.successor != grant.site;
    if is_revoked || !space.has_standing_grants() || SiteBug::ForgetsLapsedGrant.is_in(space) {
        return grants::end(space, prefix, false, now_ms);
    }
    grants::note_loss(space, &grant);
    grant.is_lapsed = true;
    grants::put(space, &grant);
    announce(space, |_| ());
}

/// Marks the lapsed grants whose keys a revision has changed.
pub(super) fn note(space: &mut dyn SiteSpace, writes: &[KeyWrite]) {
    for write in writes {
        let grant = orders_in(space, &SiteSpan::key(&write.key)).pop();
        if let Some(mut grant) = grant.filter(|it| it.is_lapsed && !it.is_contested) {
            grant.is_contested = !SiteBug::ResumesOverParent.is_in(space);
            grants::put(space, &grant);
        }
    }
}

/// Resumes the uncontested grants of a site that has returned. Returns whether there were any.
pub(super) fn resume(space: &mut dyn SiteSpace, site: &mut SiteRecord) -> bool {
    let mut has_resumed = false;
    for prefix in &site.granted {
        let grant = grants::get(space, prefix);
        let Some(mut grant) = grant.filter(|it| it.is_lapsed && !it.is_contested) else { continue };
        rare!("lapsed grant resumes");
        site.ended.retain(|ended| ended.epoch != grant.epoch);
        grant.is_lapsed = false;
        grants::put(space, &grant);
        has_resumed = true;
    }
    has_resumed
}
