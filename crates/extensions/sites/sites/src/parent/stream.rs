//! The parent's half of the exchange: it processes a site's request, and replies with the prefixes
//! that the site should hold.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_probe::rare;

use super::{
    feeds, grants, grants_in, kept_keys, lag_ms, lapses, opening, roster, save_site, site, stranded,
};
use crate::{
    ChangeBatch, KeyWrite, LoadPage, PrefixHolding, PrefixOffer, SiteBug, SiteRecord, SiteSpace,
    SiteSpan, SiteView, SyncReply, SyncRequest, prefix_end, term::CLOCK_SKEW_MS,
};

/// Takes the batches that follow the delivered ones, the renewal, and the releases.
pub(crate) fn take(space: &mut dyn SiteSpace, request: &SyncRequest, now_ms: u64) {
    let Some(mut site) = site(space, &request.site) else { return };
    if site.nonce != request.nonce {
        rare!("request lacks the enrolment's nonce");
        return;
    }
    // A site that has just learnt the nonce holds nothing, so its stream can't grow meanwhile.
    if site.incarnation == 0 {
        (site.incarnation, site.delivered) = (request.incarnation, request.acked);
        site.orphans_until = request.last.seq;
        kept_keys::begin(space, request);
    }
    if site.incarnation != request.incarnation {
        rare!("request is of another incarnation");
        return;
    }
    // Before the batches, which a lapsed grant would strand. A resumed grant needs a new term.
    let renews = lapses::resume(space, &mut site) || request.renews;
    let mut left = (request.backlog_writes, request.backlog_bytes);
    for batch in &request.batches {
        let is_next = site.delivered.behind(&batch.writes) == batch.mark
            || SiteBug::AppliesDuplicates.is_in(space);
        let is_taken = is_next && take_batch(space, &mut site, batch, request.may_exceed_quota);
        if !is_taken && batch.mark.seq > site.delivered.seq {
            left.0 = left.0.saturating_add(batch.writes.len() as u64);
            left.1 = left.1.saturating_add(batch.bytes());
        }
    }
    if renews && space.has_recovery_rules() {
        site.renewals += 1;
        // Times from a clock that was ahead would stay until real time has caught up.
        for ms in [&mut site.renewed_ms, &mut site.complete_ms] {
            if *ms > now_ms.saturating_add(CLOCK_SKEW_MS) {
                *ms = 0;
            }
        }
    }
    if renews {
        site.renewed_ms = site.renewed_ms.max(now_ms);
    }
    if site.delivered == request.last {
        site.complete_ms = site.complete_ms.max(request.parent_ms.min(now_ms));
    }
    (site.backlog_writes, site.backlog_bytes) = left;
    save_site(space, &site);
    crate::report::store(space, request, now_ms);
    kept_keys::follow(space, &site, request);
    for held in request.holdings.iter().filter(|held| held.is_owned) {
        take_holding(space, &site, request, held, now_ms);
    }
}

/// Applies the writes of running grants and strands the others. False if there is no room.
fn take_batch(
    space: &mut dyn SiteSpace,
    site: &mut SiteRecord,
    batch: &ChangeBatch,
    may_exceed_quota: bool,
) -> bool {
    let is_orphan = batch.mark.seq <= site.orphans_until;
    let is_granted = |write: &KeyWrite| {
        let grant = grants_in(space, &SiteSpan::key(&write.key)).pop();
        grant.is_some_and(|it| it.site == site.name && it.epoch == write.epoch && !it.is_closed)
    };
    let (live, ended): (Vec<_>, Vec<_>) = batch.writes.iter().cloned().partition(|write| {
        (!is_orphan && is_granted(write)) || SiteBug::AppliesOldEpoch.is_in(space)
    });
    let keys: BTreeSet<_> = batch.writes.iter().map(|write| &write.key).collect();
    let is_well_formed = keys.len() == batch.writes.len() && !keys.contains(&Bytes::new());
    let has_room = ended.is_empty() || site.stranded_bytes < site.backlog_bytes_max;
    let is_exempt = (may_exceed_quota || batch.is_deletion()) && space.has_recovery_rules();
    rare!("stranded writes fill their limit", !has_room);
    rare!("batch meets a full parent", space.is_full());
    if (space.is_full() && !is_exempt) || !has_room || !is_well_formed {
        return false;
    }
    feeds::write(space, live);
    if !SiteBug::DropsStranded.is_in(space) {
        for write in ended {
            // A key that the site sets aside may have come in its backlog already.
            let is_set_aside = write.epoch == 0 && space.has_recovery_rules();
            if is_set_aside && space.has_standing_grants() {
                opening::close(space, &site.name, &write.key);
            }
            if is_set_aside && stranded::is_repeated(space, &site.name, &write) {
                rare!("kept key is stranded already");
                continue;
            }
            let epoch = if is_orphan { 0 } else { write.epoch };
            stranded::keep(space, site, batch.mark.seq, &KeyWrite { epoch, ..write });
        }
    }
    site.delivered = batch.mark;
    true
}

fn take_holding(
    space: &mut dyn SiteSpace,
    site: &SiteRecord,
    request: &SyncRequest,
    held: &PrefixHolding,
    now_ms: u64,
) {
    let Some(mut grant) = grants::get(space, &held.prefix) else { return };
    if grant.epoch != held.id || grant.site != site.name {
        rare!("late holding names an earlier grant");
        return;
    }
    // The site's writes are stranded, so its release would hand over less than it has written.
    if grant.is_contested {
        return;
    }
    let has_all = |seq| site.delivered.seq >= seq || SiteBug::ReleaseBeforeDelivery.is_in(space);
    rare!("release arrives before its writes", held.released_at.is_some_and(|seq| !has_all(seq)));
    if grant.is_releasing && held.released_at.is_some_and(has_all) {
        grants::end(space, &grant.prefix, true, now_ms);
    } else if grant.is_closed {
        let is_loaded =
            held.load_from.as_ref().is_some_and(|it| opening::is_at_end(&grant.prefix, it));
        if is_loaded && opening::is_delivered(site, request, held) {
            opening::try_open(space, grant);
        }
    } else if held.load_from.is_none() && !grant.is_loaded {
        grant.is_loaded = true;
        grants::put(space, &grant);
    }
}

/// The reply of a parent that has lost state that it had sent to this site, as on an old copy of
/// its directory. The request must then not be committed, which would hide that. `view` shows all
/// that was committed before the request arrived.
pub fn answer_if_rolled_back(view: &dyn SiteView, request: &SyncRequest) -> Option<SyncReply> {
    let site = site(view, &request.site).filter(|_| !SiteBug::MissesRollback.is_in(view))?;
    let told = request.followed.filter(|mark| mark.nonce == site.nonce);
    // A site is given nothing before it is bound.
    let was_bound = request.nonce == site.nonce && !request.holdings.is_empty();
    let is_rolled_back = told.is_some_and(|mark| mark.renewals > site.renewals)
        || (was_bound && site.incarnation == 0);
    let refusal = "the parent runs on an older copy of its data".to_owned();
    is_rolled_back.then(|| SyncReply { refusal, is_rolled_back, ..SyncReply::default() })
}

/// Answers `request` from a view that shows all that was committed before the request arrived, the
/// request included. `now_ms` was read before the view. The reply carries about `bytes_max` of
/// keys.
pub fn answer(
    view: &dyn SiteView,
    request: &SyncRequest,
    now_ms: u64,
    bytes_max: usize,
) -> SyncReply {
    let name = &request.site;
    let refused = |refusal| SyncReply { refusal, ..SyncReply::default() };
    let Some(site) = site(view, name) else {
        return refused(format!("the parent has no site {name}: add it with `ctl site add`"));
    };
    if ![0, request.incarnation].contains(&site.incarnation) {
        return refused(format!(
            "the parent follows other data under the name {name}, as after a restore: run \
             `ctl site remove {name} --force` there, and add the site again"
        ));
    }
    let mut reply = SyncReply {
        nonce: site.nonce,
        delivered: site.delivered,
        parent_ms: now_ms,
        backlog_bytes_max: site.backlog_bytes_max,
        renewals: site.renewals,
        has_standing_grants: view.has_standing_grants(),
        stranded_writes: site.stranded_writes,
        is_bound: site.incarnation != 0 && site.nonce == request.nonce,
        ..SyncReply::default()
    };
    if reply.is_bound {
        let mut room = Some(bytes_max.min(view.limits().batch_bytes));
        for prefix in roster::prefixes(&site) {
            reply.offers.extend(offer(view, &site, request, prefix, now_ms, &mut room));
        }
    }
    reply
}

/// `room` is the space left in the reply; `None` once it is full.
fn offer(
    view: &dyn SiteView,
    site: &SiteRecord,
    request: &SyncRequest,
    prefix: &Bytes,
    now_ms: u64,
    room: &mut Option<usize>,
) -> Option<PrefixOffer> {
    let mut offer = PrefixOffer { prefix: prefix.clone(), ..PrefixOffer::default() };
    let mut may_load;
    let mut is_closed = false;
    let mut resumed = request.holdings.iter().find(|held| held.prefix == prefix);
    if let Some(grant) = grants::get(view, prefix).filter(|grant| grant.site == site.name) {
        is_closed = grant.is_closed || grant.is_contested;
        // A site renews all its grants at once. A load keeps it from serving this one, and leaves
        // it its keys.
        let may_go_on = |held: &PrefixHolding| !is_closed || held.load_from.is_some();
        resumed = resumed.filter(|held| held.id == grant.epoch && may_go_on(held));
        may_load = !grant.is_contested && !request.paused_feeds.contains(&grant.epoch);
        offer.is_contested = grant.is_contested;
        offer.withheld_for = grant.withheld_for;
        (offer.id, offer.is_owned, offer.term_ms) = (grant.epoch, true, grant.term_ms);
        offer.is_releasing = grant.is_releasing;
    } else {
        offer.is_writable = site.shares.iter().find(|share| share.prefix == prefix)?.is_writable;
        let feed = feeds::get(view, prefix)?;
        let is_kept = |position| (feed.trimmed..=feed.last).contains(&position);
        rare!(
            "cache is behind its feed",
            resumed.is_some_and(|held| held.id == feed.id && !is_kept(held.position))
        );
        resumed = resumed.filter(|held| held.id == feed.id && is_kept(held.position));
        (offer.id, offer.position) = (feed.id, resumed.map_or(feed.last, |held| held.position));
        may_load = !request.paused_feeds.contains(&feed.id);
        if let Some(bytes_max) = room.filter(|_| may_load && offer.position < feed.last) {
            offer.batches = feeds::read(view, &feed, offer.position, bytes_max);
            offer.position += offer.batches.len() as u64;
            spend(room, offer.batches.iter().flat_map(|batch| &batch.writes));
        }
        let is_current = offer.position == feed.last;
        may_load &= is_current;
        let owners = grants_in(view, &SiteSpan::prefix(prefix));
        let behind_ms = owners.iter().map(|grant| lag_ms(view, grant, now_ms)).max();
        offer.behind_ms = is_current.then_some(behind_ms.unwrap_or(0));
    }
    offer.restarts = resumed.is_none();
    let load_from = resumed.map_or(Some(prefix), |held| held.load_from.as_ref());
    let Some(from) = load_from.filter(|_| may_load) else { return Some(offer) };
    let mut last_next = None;
    if view.has_standing_grants() {
        if stranded::has_under(view, &site.name, prefix) {
            offer.withheld_for.clone_from(&site.name);
        }
        let is_delivered = resumed.is_some_and(|held| opening::is_delivered(site, request, held));
        if !opening::is_at_end(prefix, from) {
            last_next = prefix_end(prefix);
        } else if is_closed || !is_delivered || !offer.withheld_for.is_empty() {
            return Some(offer);
        } else if !from.starts_with(prefix) {
            return Some(PrefixOffer { page: Some(LoadPage::default()), ..offer });
        }
    }
    // The site names the key, so it must not lead out of the prefix.
    if let Some(bytes_max) = room.filter(|_| from.starts_with(prefix)) {
        let span = SiteSpan { start: from.clone(), end: prefix_end(prefix) };
        let (pairs, has_more) = view.pairs(&span, bytes_max);
        let next = pairs.last().filter(|_| has_more).and_then(|last| SiteSpan::key(&last.key).end);
        spend(room, pairs.iter());
        offer.page = Some(LoadPage { pairs, next: next.or(last_next) });
    }
    Some(offer)
}

fn spend<'a>(room: &mut Option<usize>, writes: impl Iterator<Item = &'a KeyWrite>) {
    *room = room.and_then(|room| room.checked_sub(writes.map(KeyWrite::bytes).sum()));
}
