//! The list of sites, the prefixes that each may be given, and their clients' requests.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    announce, feeds, grants, head, kept_keys, known_site, prefix_of, save_site, site, stranded,
};
use crate::{
    AccessCount, AccessReport, BACKLOG_BYTES_DEFAULT, PREFIX_BYTES_MAX, PrefixGrant, PrefixOrder,
    SITE_PREFIXES_MAX, SITES_MAX, SiteEnrolment, SiteRecord, SiteSpace, check_site_name,
    record::{COUNT, SITE},
    shown,
    space::{load, row_key, save},
};

pub(crate) fn add(space: &mut dyn SiteSpace, enrolment: &SiteEnrolment) -> Result<(), String> {
    check_site_name(&enrolment.name)?;
    let mut record = if let Some(record) = site(space, &enrolment.name) {
        record
    } else if head(space).sites >= SITES_MAX {
        return Err(format!("a parent has at most {SITES_MAX} sites"));
    } else {
        announce(space, |head| head.sites += 1);
        let name = enrolment.name.clone();
        let nonce = enrolment.nonce.max(1);
        SiteRecord { name, nonce, backlog_bytes_max: BACKLOG_BYTES_DEFAULT, ..Default::default() }
    };
    record.is_insecure = enrolment.is_insecure.unwrap_or(record.is_insecure);
    if enrolment.backlog_bytes_max > 0 {
        record.backlog_bytes_max = enrolment.backlog_bytes_max;
    }
    save_site(space, &record);
    Ok(())
}

pub(crate) fn remove(
    space: &mut dyn SiteSpace,
    order: &PrefixOrder,
    now_ms: u64,
) -> Result<(), String> {
    let record = known_site(space, &order.site)?;
    let name = &record.name;
    if stranded::has_any(space, name) {
        return Err(format!("site {name} has stranded writes: recover or discard them first"));
    }
    let is_running = |prefix: &&Bytes| grants::get(space, prefix).is_some_and(|it| !it.is_lapsed);
    if let Some(prefix) = record.granted.iter().find(is_running).filter(|_| !order.is_forced) {
        return Err(format!("site {name} owns {}: revoke it first, or use --force", shown(prefix)));
    }
    for prefix in &record.promised {
        grants::withdraw_promise(space, prefix);
    }
    for prefix in &record.granted {
        let order = PrefixOrder { prefix: prefix.clone(), is_forced: true, ..Default::default() };
        grants::revoke(space, &order, now_ms)?;
    }
    for share in &record.shares {
        feeds::unshare(space, name, &share.prefix)?;
    }
    kept_keys::give_up(space, name, &Bytes::new());
    space.delete_row(&row_key(SITE, &[name.as_bytes()]));
    crate::report::delete(space, name);
    announce(space, |head| head.sites -= 1);
    Ok(())
}

/// Checks that `prefix` is one of the site's already, or overlaps none of them and has room. The
/// `yielding` grants are about to end, and do not count.
pub(super) fn check_room(
    mut site: SiteRecord,
    prefix: &Bytes,
    yielding: &[PrefixGrant],
) -> Result<(), String> {
    if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
        return Err(format!("a prefix has 1 to {PREFIX_BYTES_MAX} bytes"));
    }
    let stays = |prefix: &Bytes| yielding.iter().all(|grant| grant.prefix != prefix);
    site.granted.retain(stays);
    site.promised.retain(stays);
    let given = prefixes(&site);
    let name = &site.name;
    if given.contains(prefix) {
        return Ok(());
    }
    if let Some(other) = given.iter().find(|it| it.starts_with(prefix) || prefix.starts_with(it)) {
        return Err(format!("{} overlaps {}, which site {name} has", shown(prefix), shown(other)));
    }
    if given.len() >= SITE_PREFIXES_MAX {
        return Err(format!("a site has at most {SITE_PREFIXES_MAX} prefixes"));
    }
    Ok(())
}

/// Every prefix that a site has or is about to get.
pub(super) fn prefixes(site: &SiteRecord) -> BTreeSet<&Bytes> {
    let shared = site.shares.iter().map(|share| &share.prefix);
    site.granted.iter().chain(&site.promised).chain(shared).collect()
}

/// Adds a report. Only prefixes that the reporting place has are counted, which bounds the rows.
pub(crate) fn count(space: &mut dyn SiteSpace, report: &AccessReport) {
    for count in &report.counts {
        let is_known = match site(space, &count.site) {
            Some(site) => prefixes(&site).contains(&count.prefix),
            None => {
                count.site.is_empty()
                    && prefix_of(space, &count.prefix) == Some(count.prefix.clone())
            }
        };
        if is_known {
            let key = count_key(&count.site, &count.prefix);
            let before: AccessCount = load(space, &key).unwrap_or_default();
            let reads = before.reads.saturating_add(count.reads);
            let writes = before.writes.saturating_add(count.writes);
            save(space, &key, &AccessCount { reads, writes, ..count.clone() });
        }
    }
}

/// Deletes the counts of a prefix that a site, or the parent, has no more.
pub(super) fn forget_counts(space: &mut dyn SiteSpace, name: &str, prefix: &Bytes) {
    if site(space, name).is_none_or(|site| !prefixes(&site).contains(prefix)) {
        space.delete_row(&count_key(name, prefix));
    }
    if prefix_of(space, prefix).is_none() {
        space.delete_row(&count_key("", prefix));
    }
}

fn count_key(site: &str, prefix: &[u8]) -> Vec<u8> {
    row_key(COUNT, &[site.as_bytes(), &[0], prefix])
}
