//! Prefix ownership: how a grant begins, and how it ends.

use bytes::Bytes;
use quorate_probe::rare;

use super::{
    announce, change_site, deletions, known_site, lapses, next_id, orders_in, roster, site,
};
use crate::{
    EndedGrant, GrantOrder, LapsedGrants, PrefixGrant, PrefixOrder, SiteBug, SiteSpace, SiteSpan,
    SiteView,
    record::GRANT,
    shown,
    space::{load, load_all, row_key, save},
    term::TERM_MS_MIN,
};

pub(super) fn get(view: &dyn SiteView, prefix: &[u8]) -> Option<PrefixGrant> {
    load(view, &row_key(GRANT, &[prefix]))
}

pub(super) fn put(space: &mut dyn SiteSpace, grant: &PrefixGrant) {
    save(space, &row_key(GRANT, &[&grant.prefix]), grant);
}

pub(crate) fn grant(
    space: &mut dyn SiteSpace,
    order: &GrantOrder,
    now_ms: u64,
) -> Result<(), String> {
    let GrantOrder { prefix, site, term_ms } = order;
    let (yielding, standing): (Vec<_>, Vec<_>) = orders_in(space, &SiteSpan::prefix(prefix))
        .into_iter()
        .partition(|old| old.yields_to(prefix));
    roster::check_room(known_site(space, site)?, prefix, &yielding)?;
    if (1..TERM_MS_MIN).contains(term_ms) {
        return Err(format!("a term is at least {TERM_MS_MIN} ms, or 0 for none"));
    }
    let old = standing.into_iter().next();
    // A lease is a cluster's own, so its keys would never expire at the new owner.
    if old.as_ref().is_none_or(|old| old.is_lapsed) && space.has_leased_keys(prefix) {
        return Err(format!(
            "keys under {} have leases, which cannot move: delete those keys, or let them expire",
            shown(prefix)
        ));
    }
    match old {
        None => {
            end_lapsed(space, yielding, now_ms);
            issue(space, order, now_ms);
        }
        Some(old) if old.prefix != prefix => {
            let prefix = shown(prefix);
            let other = shown(&old.prefix);
            let site = old.site;
            return Err(format!(
                "{prefix} overlaps {other}, which site {site} owns: revoke it first"
            ));
        }
        // The site has stopped serving, so there is nothing to wait for.
        Some(old) if old.is_contested || (old.is_lapsed && old.site != *site) => {
            ask_back(space, old, site, *term_ms);
            end(space, prefix, false, now_ms);
        }
        Some(old) if old.site == *site && old.term_ms == *term_ms && !old.is_releasing => {}
        Some(old) if SiteBug::GrantsOverOwner.is_in(space) => {
            end(space, &old.prefix, true, now_ms);
            issue(space, order, now_ms);
        }
        // Another term is a new grant too: the site may be counting on the old one.
        Some(old) => ask_back(space, old, site, *term_ms),
    }
    Ok(())
}

pub(crate) fn revoke(
    space: &mut dyn SiteSpace,
    order: &PrefixOrder,
    now_ms: u64,
) -> Result<(), String> {
    let prefix = &order.prefix;
    let Some(grant) = get(space, prefix) else {
        return Err(format!("{} is not granted to a site", shown(prefix)));
    };
    let ends_now = order.is_forced || grant.is_lapsed;
    ask_back(space, grant, "", 0);
    if ends_now {
        end(space, prefix, false, now_ms);
    }
    Ok(())
}

/// Revokes lapsed grants that are in the way of an order. Their sites have stopped serving.
pub(super) fn end_lapsed(space: &mut dyn SiteSpace, lapsed: Vec<PrefixGrant>, now_ms: u64) {
    for grant in lapsed {
        let prefix = grant.prefix.clone();
        ask_back(space, grant, "", 0);
        end(space, &prefix, false, now_ms);
    }
}

/// Whether [`SiteChange::Expire`](crate::SiteChange::Expire) would end a grant now.
pub fn has_expired_grants(view: &dyn SiteView, now_ms: u64) -> bool {
    !expired(view, now_ms).is_empty()
}

pub(crate) fn expire(space: &mut dyn SiteSpace, now_ms: u64) {
    for grant in expired(space, now_ms) {
        lapses::begin(space, &grant.prefix, now_ms);
    }
}

pub(crate) fn lapse(space: &mut dyn SiteSpace, lapsed: &LapsedGrants, now_ms: u64) {
    for silent in &lapsed.grants {
        let grant = get(space, &silent.prefix).filter(|grant| grant.epoch == silent.epoch);
        let owner = grant.and_then(|grant| site(space, &grant.site));
        if owner.is_some_and(|site| site.renewals == silent.renewals) {
            lapses::begin(space, &silent.prefix, now_ms);
        }
    }
}

pub(super) fn expired(view: &dyn SiteView, now_ms: u64) -> Vec<PrefixGrant> {
    let mut grants: Vec<PrefixGrant> = load_all(view, &[GRANT]);
    grants.retain(|grant| {
        let owner = site(view, &grant.site).filter(|_| !SiteBug::IgnoresRenewals.is_in(view));
        let since_ms = owner.map_or(0, |site| site.renewed_ms).max(grant.granted_ms);
        !grant.is_lapsed && grant.term_ms > 0 && now_ms.saturating_sub(since_ms) >= grant.term_ms
    });
    grants
}

/// The prefix goes to the parent, and not to the successor that was named.
pub(super) fn withdraw_promise(space: &mut dyn SiteSpace, prefix: &Bytes) {
    if let Some(grant) = get(space, prefix) {
        ask_back(space, grant, "", 0);
    }
}

/// Begins a handover. It is never called off, since the site may have released the grant.
fn ask_back(space: &mut dyn SiteSpace, mut grant: PrefixGrant, successor: &str, term_ms: u64) {
    let before = std::mem::replace(&mut grant.successor, successor.to_owned());
    change_site(space, &before, |site| site.promised.retain(|it| *it != grant.prefix));
    change_site(space, successor, |site| site.promised.push(grant.prefix.clone()));
    (grant.is_releasing, grant.successor_term_ms) = (true, term_ms);
    put(space, &grant);
    announce(space, |_| ());
}

/// Ends a grant, and issues its successor's. Without a handover the site may have writes left.
pub(super) fn end(space: &mut dyn SiteSpace, prefix: &Bytes, is_handed_over: bool, now_ms: u64) {
    let Some(grant) = get(space, prefix) else { return };
    space.delete_row(&row_key(GRANT, &[prefix]));
    // A lapse has noted the revision since which the site has been without the prefix.
    if !is_handed_over && !grant.is_lapsed {
        note_loss(space, &grant);
    }
    change_site(space, &grant.site, |site| site.granted.retain(|it| it != prefix));
    announce(space, |_| ());
    if !grant.successor.is_empty() {
        let prefix = prefix.clone();
        let term_ms = grant.successor_term_ms;
        issue(space, &GrantOrder { prefix, site: grant.successor, term_ms }, now_ms);
    }
    roster::forget_counts(space, &grant.site, prefix);
}

/// Records that a site has lost a prefix without a handover, for the recovery of its writes.
pub(super) fn note_loss(space: &mut dyn SiteSpace, grant: &PrefixGrant) {
    let ended = EndedGrant { epoch: grant.epoch, revision: space.revision() };
    if space.has_recovery_rules() {
        deletions::track(space, &grant.prefix);
    }
    let ended_max = space.limits().ended_grants;
    change_site(space, &grant.site, |site| {
        site.ended.insert(0, ended);
        rare!("ended grant is forgotten", site.ended.len() > ended_max);
        site.ended.truncate(ended_max);
    });
}

fn issue(space: &mut dyn SiteSpace, order: &GrantOrder, now_ms: u64) {
    let GrantOrder { prefix, site, term_ms } = order.clone();
    change_site(space, &site, |site| {
        site.promised.retain(|it| *it != prefix);
        site.granted.push(prefix.clone());
    });
    let epoch = next_id(space);
    let granted_ms = now_ms;
    let is_closed = space.has_standing_grants();
    let grant = PrefixGrant { prefix, site, epoch, term_ms, granted_ms, ..Default::default() };
    put(space, &PrefixGrant { is_closed, ..grant });
}
