//! The sharing of a site's quota with its caches.
//!
//! The parent decides how large a shared prefix is and how often it changes, so neither may stop
//! the site's own prefixes. The site's leader compacts the history that caches have made, and takes
//! the changes that do not fit out of each reply before it proposes it. The cache then lags, and
//! says so. None of this is replicated, so it holds at every feature level and under every parent.
//!
//! The parent also decides how large a prefix is when it grants it, so that load waits in the same
//! way, just short of the quota.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    KeyWrite, PrefixHolding, PrefixOffer, SiteBug, SiteSpan, SiteView, SyncReply, SyncRequest,
    health::{LinkFailure, LinkFault, some_of},
    prefix_end,
    room::{QuotaUse, put_bytes},
    shown, site,
};

/// One part in this many of a site's quota is closed to the growth of its caches. Changes that do
/// not grow them may use half of that part, until the next compaction.
const CACHE_RESERVE_PART: u64 = 4;
/// Beside a cache that is in use, the load of another leaves it one more part in this many. Only
/// its last page may take that room, so a small prefix is still loaded.
const NEIGHBOUR_PART: u64 = 8;
/// One part in this many of a site's quota is closed to the load of a grant.
const GRANT_RESERVE_PART: u64 = 16;
/// Above half of the quota, the site compacts when caches have written one part in this many.
const COMPACTION_PART: u64 = 16;
/// The pause before a cache without room asks for its changes again.
const RETRY_MS: u64 = 2_000;

/// What a site's leader remembers of its caches' room. It has at most one entry for each prefix.
#[derive(Debug, Default)]
pub struct CacheRoom {
    /// The size of the caches' changes since the last compaction. `None` until this leader has made
    /// one, or has seen a cache.
    uncompacted_bytes: Option<u64>,
    /// By the feed's id, or the grant's epoch.
    stalls: BTreeMap<u64, Stall>,
}

/// A cache or a load whose next change does not fit.
#[derive(Debug)]
struct Stall {
    prefix: Bytes,
    is_owned: bool,
    retry_ms: u64,
    /// A compaction has not helped. Deletions may wait behind the change, and a load skips it.
    reloads: bool,
    /// The number of attempts that have failed.
    attempts: u32,
}

impl CacheRoom {
    /// Tells the parent which caches wait. `steady_ms` is a monotonic clock.
    pub fn prepare(&self, request: &mut SyncRequest, steady_ms: u64) {
        for held in &mut request.holdings {
            match self.stalls.get(&held.id) {
                Some(stall) if steady_ms < stall.retry_ms => request.paused_feeds.push(held.id),
                // The parent answers an unknown feed with a new load.
                Some(Stall { reloads: true, .. }) => held.id = 0,
                Some(_) | None => {}
            }
        }
    }

    /// Takes the changes of caches for which there is no room out of the reply to `request`.
    pub fn admit(
        &mut self,
        view: &dyn SiteView,
        request: &SyncRequest,
        reply: &mut SyncReply,
        mut quota: QuotaUse,
        steady_ms: u64,
    ) {
        if SiteBug::CacheFillsSite.is_in(view) {
            return;
        }
        let holdings = site::link(view).unwrap_or_default().holdings;
        let mut stalls = BTreeMap::new();
        for offer in &mut reply.offers {
            let held = holdings.iter().find(|held| held.id == offer.id && !offer.restarts);
            let from = held.map_or(Some(offer.prefix.clone()), |held| held.load_from.clone());
            let batches = offer.batches.len();
            let has_neighbour = holdings
                .iter()
                .any(|it| !it.is_owned && it.load_from.is_none() && it.prefix != offer.prefix);
            let is_whole = if offer.is_owned {
                trim_grant(view, offer, &mut quota)
            } else {
                trim(view, offer, from.as_ref(), has_neighbour, &mut quota)
            };
            let feed = offer.batches.iter().flat_map(|batch| &batch.writes);
            let taken = feed.chain(offer.page.iter().flat_map(|page| &page.pairs));
            let taken_bytes: usize = taken.map(KeyWrite::bytes).sum();
            // An earlier leader, and a page that only deletes, leave history too.
            let unseen = self.uncompacted_bytes.is_none() || offer.page.is_some();
            if !offer.is_owned {
                self.note_history(taken_bytes as u64 + u64::from(unseen));
            }
            let before = self.stalls.remove(&offer.id);
            if request.paused_feeds.contains(&offer.id) {
                stalls.extend(before.map(|stall| (offer.id, stall)));
            } else if !is_whole {
                rare!("cache has no room");
                let failed = before.filter(|_| taken_bytes == 0).map_or(0, |it| it.attempts);
                self.note_history(u64::from(failed == 0));
                let stall = Stall {
                    prefix: offer.prefix.clone(),
                    is_owned: offer.is_owned,
                    retry_ms: steady_ms + RETRY_MS,
                    reloads: failed > 0 && offer.batches.len() < batches,
                    attempts: failed.saturating_add(1),
                };
                stalls.insert(offer.id, stall);
            }
        }
        let ended = std::mem::replace(&mut self.stalls, stalls);
        let is_gone = |held: &PrefixHolding| {
            (!held.is_owned || ended.contains_key(&held.id))
                && reply.offers.iter().all(|offer| offer.id != held.id)
        };
        if reply.is_bound && holdings.iter().any(is_gone) {
            // The keys of a cache that is gone, or of a grant that did not fit, become history.
            self.note_history(quota.quota_bytes);
        }
    }

    fn note_history(&mut self, bytes: u64) {
        self.uncompacted_bytes = Some(self.uncompacted_bytes.unwrap_or(0).saturating_add(bytes));
    }

    /// Whether the site must compact its history now, for the sake of its caches.
    pub fn is_compaction_due(&self, quota: QuotaUse) -> bool {
        let QuotaUse { used_bytes, quota_bytes, .. } = quota;
        let bytes = self.uncompacted_bytes.unwrap_or(0);
        let is_urgent = !self.stalls.is_empty() || used_bytes > rewrite_limit(quota_bytes);
        (bytes > 0 && is_urgent)
            || (bytes > quota_bytes / COMPACTION_PART && used_bytes > quota_bytes / 2)
    }

    /// Notes that the site has compacted all its history.
    pub fn note_compaction(&mut self) {
        self.uncompacted_bytes = Some(0);
    }

    /// The prefixes for which a compaction has made no room, for the operator.
    pub fn failure(&self) -> Option<LinkFailure> {
        let named = self.stalls.values().filter(|stall| stall.attempts > 1).map(|stall| {
            let kind = if stall.is_owned { "granted" } else { "shared" };
            format!("the {kind} prefix {}", shown(&stall.prefix))
        });
        let text = format!("the site has no room for {}", some_of(named)?);
        Some(LinkFailure { fault: LinkFault::CacheFull, text })
    }
}

fn rewrite_limit(quota_bytes: u64) -> u64 {
    quota_bytes - quota_bytes / (2 * CACHE_RESERVE_PART)
}

/// Takes a page that does not fit out of a grant's offer. Returns whether it fitted. Keys that the
/// site has already take no room, so a full site gets its own prefix back.
fn trim_grant(view: &dyn SiteView, offer: &mut PrefixOffer, quota: &mut QuotaUse) -> bool {
    let mut bytes = 0;
    let mut replaced = 0;
    for pair in offer.page.iter().flat_map(|page| &page.pairs) {
        let (stored, _) = view.pairs(&SiteSpan::key(&pair.key), 0);
        if stored.first().is_none_or(|it| it.value != pair.value) {
            bytes += put_bytes([pair]);
            replaced += put_bytes(&stored);
        }
    }
    let limit = quota.quota_bytes - quota.quota_bytes / GRANT_RESERVE_PART;
    let fits = take(quota, bytes, limit, || replaced);
    offer.page.take_if(|_| !fits);
    fits
}

/// Cuts a cache's offer before its first change that does not fit. `from` is the first key that is
/// not loaded. Returns whether all fitted.
fn trim(
    view: &dyn SiteView,
    offer: &mut PrefixOffer,
    from: Option<&Bytes>,
    has_neighbour: bool,
    quota: &mut QuotaUse,
) -> bool {
    let limit = quota.quota_bytes - quota.quota_bytes / CACHE_RESERVE_PART;
    let stored = |span: &SiteSpan, bytes_max: u64| {
        put_bytes(&view.pairs(span, usize::try_from(bytes_max).unwrap_or(usize::MAX)).0)
    };
    let fitting = offer.batches.iter().take_while(|batch| {
        let writes = || batch.writes.iter().filter(|it| from.is_none_or(|from| it.key < from));
        let replaced = || writes().map(|write| stored(&SiteSpan::key(&write.key), 0)).sum();
        take(quota, put_bytes(writes()), limit, replaced)
    });
    let fitting = fitting.count();
    let cut = offer.batches.split_off(fitting);
    let is_whole = cut.is_empty()
        && offer.page.as_ref().zip(from).is_none_or(|(page, from)| {
            let end = page.next.clone().or_else(|| prefix_end(&offer.prefix));
            let bytes = put_bytes(&page.pairs);
            let leaves_room = has_neighbour && end != prefix_end(&offer.prefix);
            let limit = limit - if leaves_room { quota.quota_bytes / NEIGHBOUR_PART } else { 0 };
            take(quota, bytes, limit, || stored(&SiteSpan { start: from.clone(), end }, 2 * bytes))
        });
    if !is_whole {
        offer.position = offer.position.saturating_sub(cut.len() as u64);
        offer.page = None;
        offer.behind_ms = None;
    }
    is_whole
}

/// Charges a change that puts `bytes` in the place of `replaced` ones, if it fits. Keys grow only
/// up to `growth_limit`.
fn take(
    quota: &mut QuotaUse,
    bytes: u64,
    growth_limit: u64,
    replaced: impl FnOnce() -> u64,
) -> bool {
    let QuotaUse { used_bytes, quota_bytes, is_full } = *quota;
    let is_within = |limit: u64| !is_full && used_bytes.saturating_add(bytes) <= limit;
    let fits = bytes == 0 || is_within(growth_limit) || {
        let replaced = replaced();
        // A change that halves its keys is the way out for a site that is full already.
        (bytes <= replaced && is_within(rewrite_limit(quota_bytes)))
            || (2 * bytes <= replaced && used_bytes > rewrite_limit(quota_bytes))
    };
    if fits {
        quota.used_bytes = used_bytes.saturating_add(bytes);
    }
    fits
}
