//! The site: its backlog, its half of the exchange, and its copies of the parent's keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    Absorption, ChangeBatch, KeyWrite, LinkState, ListedWrites, LoadPage, PrefixHolding,
    PrefixOffer, RenewalMark, SITE_PREFIXES_MAX, SiteBug, SiteEnrolment, SiteSpace, SiteSpan,
    SiteView, StreamMark, SyncReply, SyncRequest, WriteListing, check_site_name, kept, prefix_end,
    record::{BACKLOG, HEAD, LINK},
    shown,
    space::{load, load_from, row_key, save},
    term,
};

/// The record of a cluster that is a site.
pub fn link(view: &dyn SiteView) -> Option<LinkState> {
    load(view, &[LINK])
}

/// The next request, with about `bytes_max` of the backlog. `view` must show every write that was
/// acknowledged before the site took its last reply, which any view after that reply does.
pub fn request(
    view: &dyn SiteView,
    now_ms: u64,
    renews: bool,
    bytes_max: usize,
) -> Option<SyncRequest> {
    let link = link(view)?;
    let (rows, _) = load_from(view, &[BACKLOG], &batch_key(link.acked.seq + 1), bytes_max);
    let batches: Vec<ChangeBatch> = rows.into_iter().map(|(_, batch)| batch).collect();
    let sent_writes: usize = batches.iter().map(|batch| batch.writes.len()).sum();
    let sent_bytes = batches.iter().map(ChangeBatch::bytes).sum();
    Some(SyncRequest {
        site: link.name,
        incarnation: link.incarnation,
        nonce: link.nonce,
        round: link.round,
        sent_ms: now_ms,
        renews,
        acked: link.acked,
        batches,
        last: link.last,
        backlog_writes: link.backlog_writes.saturating_sub(sent_writes as u64),
        backlog_bytes: link.backlog_bytes.saturating_sub(sent_bytes),
        parent_ms: link.parent_ms,
        holdings: link.holdings,
        followed: link.followed,
        effect: None,
        may_exceed_quota: false,
        paused_feeds: Vec::new(),
        report: None,
        kept: kept::owned(view),
    })
}

/// A part of the backlog, oldest first.
pub fn backlog(view: &dyn SiteView, listing: &WriteListing) -> ListedWrites {
    let from = (&listing.from[..]).max(&[BACKLOG]);
    let (rows, has_more) =
        load_from::<ChangeBatch>(view, &[BACKLOG], from, view.limits().batch_bytes);
    let next = rows.last().filter(|_| has_more).map(|(row, _)| [row, &[0][..]].concat().into());
    let writes = rows.into_iter().flat_map(|(_, batch)| batch.writes);
    ListedWrites { writes: writes.filter(|it| it.key.starts_with(&listing.prefix)).collect(), next }
}

pub(crate) fn batch_key(seq: u64) -> Vec<u8> {
    row_key(BACKLOG, &[&seq.to_be_bytes()])
}

pub(crate) fn join(space: &mut dyn SiteSpace, enrolment: &SiteEnrolment) -> Result<(), String> {
    check_site_name(&enrolment.name)?;
    match link(space) {
        Some(link) if link.name == enrolment.name => return Ok(()),
        Some(link) => return Err(format!("this cluster is the site {} already", link.name)),
        None if space.row(&[HEAD]).is_some() => {
            return Err("this cluster is a parent, and cannot be a site too".to_owned());
        }
        None => {}
    }
    // Loading a prefix would overwrite them.
    if !space.pairs(&SiteSpan::prefix(&Bytes::new()), 0).0.is_empty() {
        return Err(
            "only a cluster without keys can become a site: make the site on empty directories, \
                    and start this cluster without --site-parent to read its keys"
                .to_owned(),
        );
    }
    let name = enrolment.name.clone();
    let incarnation = enrolment.nonce.max(1);
    save(space, &[LINK], &LinkState { name, incarnation, ..LinkState::default() });
    Ok(())
}

/// Adds a revision's changes of owned keys to the backlog.
pub(crate) fn append(space: &mut dyn SiteSpace, mut link: LinkState, writes: Vec<KeyWrite>) {
    let mut reloaded = BTreeSet::new();
    let with_epoch = |write: KeyWrite| {
        let owns = |held: &&PrefixHolding| held.is_owned && write.key.starts_with(&held.prefix);
        let held = link.holdings.iter().find(owns);
        let is_served =
            |it: &&PrefixHolding| it.load_from.is_none() || !space.has_standing_grants();
        if let Some(held) = held.filter(is_served) {
            return Some(KeyWrite { epoch: held.id, ..write });
        }
        // Otherwise only a lease of an earlier grant changes a key. A load or a recovery would
        // bring the key back for ever, so its deletion is set aside.
        let is_own = held.is_some_and(|held| held.regains(&write.key))
            || kept::has_own_lease(space, &write.key);
        is_own.then(|| {
            reloaded.extend(held.map(|held| held.id));
            KeyWrite { epoch: 0, ..write }
        })
    };
    let writes = writes.into_iter().filter_map(with_epoch).collect();
    enqueue(space, &mut link, writes);
    for held in link.holdings.iter_mut().filter(|held| reloaded.contains(&held.id)) {
        (held.awaited_seq, held.has_skipped_pages) = (Some(link.last.seq), true);
    }
    save(space, &[LINK], &link);
}

fn enqueue(space: &mut dyn SiteSpace, link: &mut LinkState, writes: Vec<KeyWrite>) {
    for mut batch in ChangeBatch::split(writes, space.limits().batch_bytes) {
        link.last = link.last.behind(&batch.writes);
        batch.mark = link.last;
        link.backlog_writes += batch.writes.len() as u64;
        link.backlog_bytes += batch.bytes();
        save(space, &batch_key(link.last.seq), &batch);
    }
}

/// Below feature level 5 a site cannot set keys aside. Its leader takes the offers out of a reply
/// that would overwrite keys which the parent may lack, and gets the reason for the operator.
pub fn withhold_overwrites(view: &dyn SiteView, reply: &mut SyncReply) -> Option<String> {
    let link = link(view).filter(|_| !view.has_recovery_rules())?;
    let held: Vec<_> = link.holdings.iter().map(|held| SiteSpan::prefix(&held.prefix)).collect();
    let overwrites = |offer: &mut PrefixOffer| {
        let span = SiteSpan::prefix(&offer.prefix);
        let is_same = |page: &LoadPage| {
            let (pairs, has_more) = view.pairs(&span, view.limits().batch_bytes);
            !has_more && page.next.is_none() && pairs == page.pairs
        };
        span.without(&held).iter().any(|part| kept::has_keys(view, part))
            && !offer.page.as_ref().is_some_and(is_same)
    };
    let withheld = reply.offers.extract_if(.., overwrites).last()?;
    Some(format!(
        "loading {} would overwrite keys that the parent may lack: run `quorate ctl upgrade \
         finalize 5` at the site, which then strands them at the parent",
        shown(&withheld.prefix)
    ))
}

/// Takes a reply, unless another was taken since its request. Replies are thus taken in the order
/// in which the parent read them, whichever leader of the site asked.
pub(crate) fn absorb(space: &mut dyn SiteSpace, absorption: &Absorption) -> Result<(), String> {
    let Absorption { round, sent_ms, renews, reply } = absorption;
    let mut link = link(space).ok_or("this cluster is no site")?;
    if link.round != *round && !SiteBug::TakesOldReply.is_in(space) {
        rare!("reply is overtaken");
        return Err("the reply was overtaken".to_owned());
    }
    let keeps_keys = space.has_recovery_rules();
    if keeps_keys && link.followed.is_none() {
        kept::adopt(space, &link.holdings);
        link.followed = Some(RenewalMark { nonce: link.nonce, renewals: 0 });
    }
    let has_standing_grants = space.has_standing_grants();
    if has_standing_grants {
        link.stranded_writes = reply.stranded_writes;
        note_expired(&mut link, reply, *sent_ms);
    }
    link.round += 1;
    (link.nonce, link.parent_ms, link.heard_ms) = (reply.nonce, reply.parent_ms, *sent_ms);
    link.backlog_bytes_max = reply.backlog_bytes_max;
    link.refusal.clone_from(&reply.refusal);
    let is_diverged = reply.is_bound && !acknowledge(space, &mut link, reply.delivered);
    if is_diverged {
        rare!("site's stream has diverged");
        // One side was rolled back. The parent refuses the new incarnation until it is added again.
        link.incarnation = link.incarnation.wrapping_add(1).max(1);
        link.nonce = 0;
    } else if *renews && reply.is_bound {
        link.renewed_ms = *sent_ms;
    }
    let mut before = std::mem::take(&mut link.holdings);
    for offer in reply.offers.iter().filter(|_| !is_diverged) {
        let held = before.iter().position(|held| held.prefix == offer.prefix);
        let mut held = held.map_or_default(|at| before.swap_remove(at));
        if offer.restarts {
            // A cache that merely lags has put nothing into the stream since its last load.
            let lags = !offer.is_owned && held.id == offer.id;
            let awaited_seq = if lags { held.awaited_seq.unwrap_or(0) } else { link.last.seq };
            let was_held = has_standing_grants && held.prefix == offer.prefix;
            held = PrefixHolding {
                whole_spans: if was_held { held.into_whole_spans() } else { Vec::new() },
                prefix: offer.prefix.clone(),
                id: offer.id,
                is_owned: offer.is_owned,
                load_from: Some(offer.prefix.clone()),
                load_round: link.round,
                awaited_seq: has_standing_grants.then_some(awaited_seq),
                ..PrefixHolding::default()
            };
        }
        link.holdings.push(held);
    }
    // A parent that does not follow this stream may lack the owned keys, as after a restore.
    let is_followed = reply.is_bound && !is_diverged;
    if !is_followed {
        link.unfollowed_at = link.last.seq;
    }
    // Before any load, since a new prefix may overlap one that is gone.
    if keeps_keys {
        kept::keep_or_delete(space, &mut link, &before, reply, is_diverged);
    } else {
        for gone in before.iter().filter(|gone| is_followed || !gone.is_owned) {
            space.clear(&SiteSpan::prefix(&gone.prefix));
        }
    }
    let mut holdings = std::mem::take(&mut link.holdings);
    for (held, offer) in holdings.iter_mut().zip(&reply.offers) {
        // After a reply from the wrong cluster, running grants are loaded again. The parent's keys
        // must have the site's writes by then.
        let is_early = held.is_owned && link.acked.seq < link.unfollowed_at;
        rare!("load waits for the backlog", is_early && offer.page.is_some());
        let page = offer.page.as_ref().filter(|_| !is_early);
        take_offer(space, &mut link, held, offer, page, *sent_ms);
        held.is_asked_back = offer.is_releasing;
        if has_standing_grants {
            held.is_contested = offer.is_contested;
            held.withheld_for.clone_from(&offer.withheld_for);
        }
        // A lease is this cluster's own, so its keys would never expire at the next owner.
        if offer.is_releasing && held.released_at.is_none() && !space.has_leased_keys(&held.prefix)
        {
            held.released_at = Some(link.last.seq);
        }
    }
    link.holdings = holdings;
    save(space, &[LINK], &link);
    Ok(())
}

/// Notes the grants that `reply` drops because their term is over, until they are given again.
fn note_expired(link: &mut LinkState, reply: &SyncReply, sent_ms: u64) {
    let has_expired = |held: &&PrefixHolding| {
        let margin_ms = term::margin_ms(held.term_ms);
        let runs = term::is_running(held.term_ms, margin_ms, link.renewed_ms, sent_ms);
        reply.is_bound && !reply.has_standing_grants && !held.is_asked_back && !runs
    };
    let expired: Vec<_> = link.holdings.iter().filter(has_expired).cloned().collect();
    link.expired.splice(..0, expired);
    link.expired.retain(|held| {
        let span = SiteSpan::prefix(&held.prefix);
        reply.nonce == link.nonce && reply.offers.iter().all(|it| !span.overlaps(&it.prefix))
    });
    link.expired.truncate(SITE_PREFIXES_MAX);
}

/// Deletes the batches up to `delivered`. False if that is no place of this site's backlog.
fn acknowledge(space: &mut dyn SiteSpace, link: &mut LinkState, delivered: StreamMark) -> bool {
    let mark = load::<ChangeBatch>(space, &batch_key(delivered.seq)).map(|batch| batch.mark);
    if mark.unwrap_or(link.acked) != delivered {
        return false;
    }
    for seq in link.acked.seq + 1..=delivered.seq {
        let batch: ChangeBatch = load(space, &batch_key(seq)).unwrap_or_default();
        link.backlog_writes = link.backlog_writes.saturating_sub(batch.writes.len() as u64);
        link.backlog_bytes = link.backlog_bytes.saturating_sub(batch.bytes());
        space.delete_row(&batch_key(seq));
    }
    link.acked = delivered;
    true
}

fn take_offer(
    space: &mut dyn SiteSpace,
    link: &mut LinkState,
    held: &mut PrefixHolding,
    offer: &PrefixOffer,
    page: Option<&LoadPage>,
    sent_ms: u64,
) {
    (held.is_writable, held.term_ms, held.position) =
        (offer.is_writable, offer.term_ms, offer.position);
    let is_loaded = |write: &&KeyWrite| held.load_from.as_ref().is_none_or(|it| write.key < it);
    for batch in &offer.batches {
        rare!("feed runs during a load", held.load_from.is_some());
        space.write(&batch.writes.iter().filter(is_loaded).cloned().collect::<Vec<_>>());
    }
    if let Some((page, from)) = page.zip(held.load_from.clone()) {
        advance_load(space, link, held, from, page, !offer.withheld_for.is_empty());
    }
    if let Some(behind_ms) = offer.behind_ms.filter(|_| held.load_from.is_none()) {
        held.current_ms = sent_ms.saturating_sub(behind_ms);
    }
}

/// Takes the page that begins at `from`. While values of the prefix are set aside, the parent's may
/// be older. The page is then only compared, so that no read or watch goes back in time.
fn advance_load(
    space: &mut dyn SiteSpace,
    link: &mut LinkState,
    held: &mut PrefixHolding,
    from: Bytes,
    page: &LoadPage,
    is_withheld: bool,
) {
    let end = page.next.clone().or_else(|| prefix_end(&held.prefix));
    let mut span = SiteSpan { start: from, end };
    let mut next = page.next.clone();
    let is_undelivered =
        |held: &PrefixHolding, link: &LinkState| held.awaited_seq > Some(link.acked.seq);
    if kept::meets(space, &span) {
        if link.backlog_bytes >= link.backlog_bytes_max {
            return;
        }
        // The parent strands these writes, since they have no epoch.
        let (replaced, cut) = kept::set_aside(space, held, &mut span, page);
        rare!("kept keys exceed a message", cut.is_some());
        next = cut.or(next);
        if !replaced.is_empty() {
            enqueue(space, link, replaced);
            held.awaited_seq = space.has_standing_grants().then_some(link.last.seq);
        }
    } else if is_undelivered(held, link) && !held.has_skipped_pages {
        return;
    }
    if is_undelivered(held, link) || (is_withheld && space.has_standing_grants()) {
        held.has_skipped_pages = true;
    } else {
        take_page(space, span, page, held);
    }
    if next.is_none() && std::mem::take(&mut held.has_skipped_pages) {
        rare!("load runs again after a comparison");
        next = Some(held.prefix.clone());
    }
    if next.is_none() {
        held.whole_spans.clear();
    }
    held.load_from = next;
}

/// Replaces the keys of `span` with those of the page. Watchers are notified only of differences.
fn take_page(space: &mut dyn SiteSpace, mut span: SiteSpan, page: &LoadPage, held: &PrefixHolding) {
    // Writing a key again takes it off the lease that it had under an earlier grant.
    let has_leases = space.has_leased_keys(&held.prefix);
    let rewrites = |key: &[u8]| has_leases && !held.regains(key);
    let wanted = page.pairs.iter().filter(|pair| span.ends_after(&pair.key));
    let mut missing: BTreeMap<_, _> = wanted.map(|pair| (&pair.key, pair)).collect();
    let mut writes = Vec::new();
    loop {
        let (pairs, has_more) = space.pairs(&span, space.limits().batch_bytes);
        rare!("page replaces more keys than a message", has_more);
        for pair in &pairs {
            match missing.get(&pair.key) {
                None => writes.push(KeyWrite::delete(pair.key.clone())),
                Some(wanted) if wanted.value == pair.value && !rewrites(&pair.key) => {
                    missing.remove(&pair.key);
                }
                Some(_) => {}
            }
        }
        match pairs.last().filter(|_| has_more).and_then(|last| SiteSpan::key(&last.key).end) {
            Some(next) => span.start = next,
            None => break,
        }
    }
    writes.extend(missing.into_values().cloned());
    space.write(&writes);
}
