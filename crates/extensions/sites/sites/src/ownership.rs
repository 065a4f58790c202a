//! The ownership of a request's keys, and the checks that every ordinary write passes when it is
//! applied.

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    KeyWrite, LinkState, PrefixHolding, SiteBug, SiteRefusal, SiteSpace, SiteSpan, SiteView,
    parent,
    record::{HEAD, LINK},
    site, term,
};

/// The owner of a request's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLocation {
    /// This cluster is no site, and owns them.
    Parent,
    /// This site owns them, under grants with these epochs.
    Site(Vec<u64>),
    /// This site caches them.
    Cache(PrefixHolding),
    /// This cluster is a parent, and sites own some or all.
    Granted {
        /// Each such prefix, with its owner.
        owners: Vec<(Bytes, String)>,
        /// The most that the local copy may lag behind them.
        lag_ms: u64,
        /// Whether one site owns them all.
        is_one_owner: bool,
    },
}

/// Whether this cluster is a site or a parent.
pub fn has_sites(view: &dyn SiteView) -> bool {
    view.row(&[HEAD]).is_some() || view.row(&[LINK]).is_some()
}

/// Finds the location of `spans`. With `now_ms`, a site checks the terms of its grants too.
///
/// # Errors
/// A site can't serve them.
pub fn locate(
    view: &dyn SiteView,
    spans: &[SiteSpan],
    now_ms: Option<u64>,
) -> Result<KeyLocation, SiteRefusal> {
    match site::link(view) {
        Some(link) => locate_at_site(view, &link, spans, now_ms),
        None => Ok(locate_at_parent(view, spans, now_ms.unwrap_or(0))),
    }
}

fn locate_at_parent(view: &dyn SiteView, spans: &[SiteSpan], now_ms: u64) -> KeyLocation {
    let mut owners = Vec::<(Bytes, String)>::new();
    let mut lag_ms = 0;
    let mut is_one_owner = true;
    for span in spans {
        let grants = parent::grants_in(view, span);
        is_one_owner &= grants.first().is_some_and(|grant| span.is_within(&grant.prefix));
        for grant in grants {
            is_one_owner &= owners.first().is_none_or(|(_, site)| *site == grant.site);
            lag_ms = lag_ms.max(parent::lag_ms(view, &grant, now_ms));
            owners.push((grant.prefix, grant.site));
        }
    }
    if owners.is_empty() {
        KeyLocation::Parent
    } else {
        KeyLocation::Granted { owners, lag_ms, is_one_owner }
    }
}

fn locate_at_site(
    view: &dyn SiteView,
    link: &LinkState,
    spans: &[SiteSpan],
    now_ms: Option<u64>,
) -> Result<KeyLocation, SiteRefusal> {
    let mut found: Vec<&PrefixHolding> = Vec::new();
    for span in spans {
        match link.holdings.iter().find(|held| span.overlaps(&held.prefix)) {
            None => return Err(SiteRefusal::NotGiven),
            Some(held) if !span.is_within(&held.prefix) => return Err(SiteRefusal::CrossesOwners),
            Some(held) if found.iter().any(|it| it.id == held.id) => {}
            Some(held) => found.push(held),
        }
    }
    if found.len() > 1 && found.iter().any(|held| !held.is_owned) {
        return Err(SiteRefusal::CrossesOwners);
    }
    for held in &found {
        if (held.load_from.is_some() && !SiteBug::ServesBeforeLoad.is_in(view))
            || (held.released_at.is_some() && !SiteBug::WritesAfterRelease.is_in(view))
        {
            return Err(SiteRefusal::Moving);
        }
        if !held.is_owned {
            return Ok(KeyLocation::Cache((*held).clone()));
        }
        let margin_ms =
            if SiteBug::NoDriftMargin.is_in(view) { 0 } else { term::margin_ms(held.term_ms) };
        if now_ms
            .is_some_and(|now| !term::is_running(held.term_ms, margin_ms, link.renewed_ms, now))
        {
            return Err(SiteRefusal::TermOver);
        }
    }
    Ok(KeyLocation::Site(found.iter().map(|held| held.id).collect()))
}

/// Checks a client's write at its place in the log: `spans` are all keys that it may read or
/// change. Terms are checked by the member that takes the request, since the log has no clock. A
/// write that does not grow the keys may fill the backlog twice, since it may free space at a full
/// parent.
///
/// # Errors
/// This cluster does not own them all, or its backlog is full.
pub fn check_write(
    view: &dyn SiteView,
    spans: &[SiteSpan],
    grows: bool,
) -> Result<(), SiteRefusal> {
    let parts = || if !grows && view.has_recovery_rules() { 2 } else { 1 };
    match locate(view, spans, None)? {
        KeyLocation::Parent => Ok(()),
        KeyLocation::Granted { .. } if SiteBug::ParentWritesGranted.is_in(view) => Ok(()),
        KeyLocation::Granted { is_one_owner: false, .. } => Err(SiteRefusal::CrossesOwners),
        KeyLocation::Granted { .. } | KeyLocation::Cache(_) => Err(SiteRefusal::NotOwner),
        KeyLocation::Site(_) => match site::link(view) {
            Some(link) if link.backlog_bytes / parts() >= link.backlog_bytes_max => {
                rare!("backlog is full");
                Err(SiteRefusal::BacklogFull)
            }
            _ => Ok(()),
        },
    }
}

/// Records the changes of a client's revision, or of a lease's end: a site for its parent, a parent
/// for the caches. They are stored with the revision, so no compaction or crash parts the two.
pub fn capture(space: &mut dyn SiteSpace, writes: Vec<KeyWrite>) {
    match site::link(space) {
        Some(link) => site::append(space, link, writes),
        None => parent::feeds::append(space, writes),
    }
}
