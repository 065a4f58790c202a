//! Shared prefixes. Each has one feed of recent changes, however many sites cache it, so a cache
//! depends neither on the history of keys nor on writes under other prefixes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{announce, deletions, grants_in, known_site, lapses, next_id, roster, save_site};
use crate::{
    ChangeBatch, Forwarded, KeyWrite, PrefixOrder, PrefixShare, SiteBug, SiteOutcome, SiteSpace,
    SiteSpan, SiteView,
    record::{FEED, FEED_BATCH, Feed},
    shown,
    space::{load, load_from, overlapping, row_key, save},
};

pub(super) fn get(view: &dyn SiteView, prefix: &[u8]) -> Option<Feed> {
    load(view, &row_key(FEED, &[prefix]))
}

fn put(space: &mut dyn SiteSpace, feed: &Feed) {
    save(space, &row_key(FEED, &[&feed.prefix]), feed);
}

fn batch_key(feed: &Feed, position: u64) -> Vec<u8> {
    row_key(FEED_BATCH, &[&feed.id.to_be_bytes(), &position.to_be_bytes()])
}

/// The batches behind `position`: about `bytes_max`, and at least one if there is any.
pub(super) fn read(
    view: &dyn SiteView,
    feed: &Feed,
    position: u64,
    bytes_max: usize,
) -> Vec<ChangeBatch> {
    let prefix = row_key(FEED_BATCH, &[&feed.id.to_be_bytes()]);
    let (rows, _) = load_from(view, &prefix, &batch_key(feed, position + 1), bytes_max);
    rows.into_iter().map(|(_, batch)| batch).collect()
}

pub(crate) fn share(
    space: &mut dyn SiteSpace,
    order: &PrefixOrder,
    now_ms: u64,
) -> Result<(), String> {
    let prefix = &order.prefix;
    let mut yielding = super::orders_in(space, &SiteSpan::prefix(prefix));
    yielding.retain(|grant| grant.site == order.site && grant.yields_to(prefix));
    roster::check_room(known_site(space, &order.site)?, prefix, &yielding)?;
    let mut feed = match overlapping::<Feed>(space, FEED, &SiteSpan::prefix(prefix)).pop() {
        Some(feed) if feed.prefix == prefix => feed,
        Some(other) => {
            let prefix = shown(prefix);
            let other = shown(&other.prefix);
            return Err(format!(
                "{prefix} overlaps {other}: shared prefixes are equal or disjoint"
            ));
        }
        None => Feed { prefix: prefix.clone(), id: next_id(space), ..Feed::default() },
    };
    super::grants::end_lapsed(space, yielding, now_ms);
    let mut site = known_site(space, &order.site)?;
    feed.readers += u64::from(site.shares.iter().all(|share| share.prefix != prefix));
    site.shares.retain(|share| share.prefix != prefix);
    site.shares.push(PrefixShare { prefix: prefix.clone(), is_writable: order.is_writable });
    put(space, &feed);
    save_site(space, &site);
    announce(space, |_| ());
    Ok(())
}

pub(crate) fn unshare(space: &mut dyn SiteSpace, name: &str, prefix: &Bytes) -> Result<(), String> {
    let mut site = known_site(space, name)?;
    let is_shared = site.shares.iter().any(|share| share.prefix == prefix);
    let Some(mut feed) = get(space, prefix).filter(|_| is_shared) else {
        return Err(format!("{} is not shared with site {name}", shown(prefix)));
    };
    site.shares.retain(|share| share.prefix != prefix);
    save_site(space, &site);
    feed.readers -= 1;
    if feed.readers == 0 {
        trim(space, &mut feed, 0);
        space.delete_row(&row_key(FEED, &[prefix]));
    } else {
        put(space, &feed);
    }
    roster::forget_counts(space, name, prefix);
    announce(space, |_| ());
    Ok(())
}

/// Changes users' keys as one revision, and feeds the caches.
pub(super) fn write(space: &mut dyn SiteSpace, writes: Vec<KeyWrite>) {
    space.write(&writes);
    append(space, writes);
}

/// Adds a revision's changes to the feeds of their keys, and notes them for grants that have
/// ended or lapsed.
pub(crate) fn append(space: &mut dyn SiteSpace, writes: Vec<KeyWrite>) {
    deletions::note(space, &writes);
    lapses::note(space, &writes);
    let mut touched: BTreeMap<Bytes, (Feed, Vec<KeyWrite>)> = BTreeMap::new();
    for write in writes {
        if let Some(feed) = overlapping::<Feed>(space, FEED, &SiteSpan::key(&write.key)).pop() {
            let (_, writes) = touched.entry(feed.prefix.clone()).or_insert((feed, Vec::new()));
            writes.push(KeyWrite { epoch: 0, ..write });
        }
    }
    for (mut feed, writes) in touched.into_values() {
        for batch in ChangeBatch::split(writes, space.limits().batch_bytes) {
            (feed.last, feed.bytes) = (feed.last + 1, feed.bytes + batch.bytes());
            save(space, &batch_key(&feed, feed.last), &batch);
        }
        let bytes_max = space.limits().feed_bytes;
        trim(space, &mut feed, bytes_max);
        put(space, &feed);
        announce(space, |_| ());
    }
}

fn trim(space: &mut dyn SiteSpace, feed: &mut Feed, bytes_max: u64) {
    while feed.bytes > bytes_max && feed.trimmed < feed.last {
        feed.trimmed += 1;
        let key = batch_key(feed, feed.trimmed);
        let bytes = load::<ChangeBatch>(space, &key).map_or(0, |batch| batch.bytes());
        feed.bytes = feed.bytes.saturating_sub(bytes);
        space.delete_row(&key);
    }
}

/// Checks a site's request for a cached prefix, and returns the feed's position. From a
/// linearizable view this is the whole answer to a request without writes.
///
/// # Errors
/// The prefix is not shared with the site in this way, or a site owns keys of the request.
pub fn position(view: &dyn SiteView, request: &Forwarded) -> Result<SiteOutcome, String> {
    let site = known_site(view, &request.site)?;
    let prefix = &request.prefix;
    let share = site.shares.iter().find(|share| share.prefix == prefix);
    let feed = get(view, prefix).filter(|feed| feed.id == request.feed);
    let Some((share, feed)) = share.zip(feed) else {
        return Err(format!("{} is not shared with site {}", shown(prefix), site.name));
    };
    // A request without writes is no command, so members need not answer it alike.
    let is_exact = request.writes.is_empty() || view.has_recovery_rules();
    let spans = if is_exact && !request.spans.is_empty() {
        let written = request.writes.iter().map(|write| SiteSpan::key(&write.key));
        request.spans.iter().cloned().chain(written).collect()
    } else {
        vec![SiteSpan::prefix(prefix)]
    };
    if let Some(grant) = spans.iter().find_map(|span| grants_in(view, span).into_iter().next()) {
        return Err(format!("{} is owned by site {}", shown(&grant.prefix), grant.site));
    }
    let mut keys = BTreeSet::new();
    for KeyWrite { key, .. } in &request.writes {
        if !(share.is_writable && key.starts_with(prefix) && keys.insert(key)) {
            return Err(format!("site {} may not write {}", site.name, shown(key)));
        }
    }
    let is_overtaken = request.if_position.is_some_and(|position| position != feed.last);
    Ok(SiteOutcome { position: feed.last, is_overtaken, ..SiteOutcome::default() })
}

pub(crate) fn forward(
    space: &mut dyn SiteSpace,
    request: &Forwarded,
) -> Result<SiteOutcome, String> {
    let before = position(space, request)?;
    if before.is_overtaken {
        return Ok(before);
    }
    if space.is_full() && request.writes.iter().any(|write| !write.is_delete) {
        return Ok(SiteOutcome::parent_is_full());
    }
    // Unlike a backlog, these writes are not acknowledged yet.
    let is_judged = space.has_standing_grants() && !SiteBug::ForwardsPastQuota.is_in(space);
    if is_judged && !space.fits_quotas(&request.writes) {
        return Ok(SiteOutcome::over_quota());
    }
    write(space, request.writes.clone());
    let position = get(space, &request.prefix).map_or(0, |feed| feed.last);
    Ok(SiteOutcome { position, ..before })
}
