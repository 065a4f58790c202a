//! The parent: its sites (`roster`), prefix ownership (`grants`, `lapses`, `opening`), the sites'
//! writes (`stream`, `stranded`, `deletions`, `kept_keys`), their caches (`feeds`) and their
//! silence (`silence`).
//!
//! A site's request touches only that site's rows, so the cost of many sites adds up and no more.

mod deletions;
pub(crate) mod feeds;
pub(crate) mod grants;
mod kept_keys;
mod lapses;
mod opening;
pub(crate) mod roster;
mod silence;
pub(crate) mod stranded;
pub(crate) mod stream;

pub use feeds::position;
pub use grants::has_expired_grants;
pub use silence::SilenceWatch;
pub use stranded::stranded_writes;
pub use stream::{answer, answer_if_rolled_back};

use crate::{
    AccessCount, AdminReply, PrefixGrant, SiteRecord, SiteSpace, SiteSpan, SiteView,
    record::{COUNT, FEED, Feed, GRANT, HEAD, ParentHead, SITE},
    space::{load, load_all, overlapping, row_key, save},
    term::CLOCK_SKEW_MS,
};

/// The record of a site.
pub fn site(view: &dyn SiteView, name: &str) -> Option<SiteRecord> {
    load(view, &row_key(SITE, &[name.as_bytes()]))
}

/// The grants by which sites own keys of `span`.
pub fn grants_in(view: &dyn SiteView, span: &SiteSpan) -> Vec<PrefixGrant> {
    let mut grants = orders_in(view, span);
    grants.retain(|grant| !grant.is_lapsed);
    grants
}

/// The grants that overlap `span`, with the lapsed ones.
fn orders_in(view: &dyn SiteView, span: &SiteSpan) -> Vec<PrefixGrant> {
    overlapping(view, GRANT, span)
}

/// The granted or shared prefix that has `key`; the granted one if there are both.
pub fn prefix_of(view: &dyn SiteView, key: &bytes::Bytes) -> Option<bytes::Bytes> {
    let span = SiteSpan::key(key);
    let granted = orders_in(view, &span).pop().map(|grant| grant.prefix);
    granted.or_else(|| overlapping::<Feed>(view, FEED, &span).pop().map(|feed| feed.prefix))
}

/// A number that rises with every change that a site may wait for.
pub fn version(view: &dyn SiteView) -> u64 {
    head(view).version
}

/// All sites, grants and counts; of a site, its own record.
pub fn status(view: &dyn SiteView, now_ms: u64) -> AdminReply {
    AdminReply {
        now_ms,
        sites: load_all(view, &[SITE]),
        grants: load_all(view, &[GRANT]),
        accesses: load_all::<AccessCount>(view, &[COUNT]),
        link: crate::site::link(view),
        kept: crate::kept::with_keys(view),
        ..AdminReply::default()
    }
}

/// The most that the parent's copy of a granted prefix may lag behind its owner.
pub(crate) fn lag_ms(view: &dyn SiteView, grant: &PrefixGrant, now_ms: u64) -> u64 {
    let complete_ms = site(view, &grant.site).map_or(0, |site| site.complete_ms);
    // A time in the future stems from a wrong clock, and vouches for nothing.
    let is_past = |ms: &u64| *ms <= now_ms.saturating_add(CLOCK_SKEW_MS);
    let known_ms = [complete_ms, grant.granted_ms].into_iter().filter(is_past).max();
    now_ms.saturating_sub(known_ms.unwrap_or(0))
}

fn known_site(view: &dyn SiteView, name: &str) -> Result<SiteRecord, String> {
    site(view, name).ok_or_else(|| format!("there is no site {name:?}: add it with `ctl site add`"))
}

fn save_site(space: &mut dyn SiteSpace, site: &SiteRecord) {
    save(space, &row_key(SITE, &[site.name.as_bytes()]), site);
}

fn change_site(space: &mut dyn SiteSpace, name: &str, change: impl FnOnce(&mut SiteRecord)) {
    if let Some(mut record) = site(space, name) {
        change(&mut record);
        save_site(space, &record);
    }
}

fn head(view: &dyn SiteView) -> ParentHead {
    load(view, &[HEAD]).unwrap_or_default()
}

/// Raises the version, and changes the head.
fn announce(space: &mut dyn SiteSpace, change: impl FnOnce(&mut ParentHead)) -> ParentHead {
    let mut head = head(space);
    head.version += 1;
    change(&mut head);
    save(space, &[HEAD], &head);
    head
}

fn next_id(space: &mut dyn SiteSpace) -> u64 {
    announce(space, |head| head.last_id += 1).last_id
}
