//! The sharing of a site's quota with its caches.
//!
//! The parent decides how large a shared prefix is and how often it changes, so neither may stop
//! the site's own prefixes. The site's leader compacts the history that caches have made, and takes
//! the changes that do not fit out of each reply before it proposes it. The cache then lags, and
//! says so. None of this is replicated, so it holds at every feature level and under every parent.
//!
//! The parent also decides how large a prefix is when it grants it, so that load waits in the same
//! way. A small prefix may use room that is closed to the large ones.
//!
//! Both stop only shortly before the quota, since a site serves any prefix that fits. A cache is
//! never evicted for the site's own writes: its watchers would see deletions that never happened.

use std::{cell::OnceCell, collections::BTreeMap};

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    KeyWrite, PrefixHolding, PrefixOffer, SiteBug, SiteSpan, SiteView, SyncReply, SyncRequest,
    health::{LinkFailure, LinkFault, some_of},
    prefix_end,
    room::{QuotaUse, put_bytes},
    shown, site,
};

/// One part in this many of a site's quota is closed to the growth of large caches. Changes
/// that do not grow them may use half of that part, until the next compaction.
const CACHE_RESERVE_PART: u64 = 16;
/// The reserve is at least this large, so that its half holds a page and the largest usual value.
const CACHE_RESERVE_BYTES_MIN: u64 = 4 << 20;
/// Under a quota too small for that, it is one part in this many.
const SMALL_QUOTA_RESERVE_PART: u64 = 4;
/// One part in this many is closed to the load of a large grant.
const GRANT_RESERVE_PART: u64 = 16;
/// One part in this many is closed even to small prefixes.
const SMALL_RESERVE_PART: u64 = 32;
/// A prefix is small if it is within its fair share of one part in this many of the caches'
/// reserve. So a crowd of middling prefixes leaves the rest of the reserve alone.
const SMALL_PART: u64 = 2;
/// That part is at most this large, which bounds the read that measures it.
const SMALL_BYTES_MAX: u64 = 16 << 20;
/// With less than twice the caches' reserve left, the site compacts whenever caches have written
/// one part in this many of that reserve.
const COMPACTION_PART: u64 = 4;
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
        let prefixes: Vec<_> = reply.offers.iter().map(|offer| offer.prefix.clone()).collect();
        for offer in &mut reply.offers {
            let held = holdings.iter().find(|held| held.id == offer.id && !offer.restarts);
            let from = held.map_or(Some(offer.prefix.clone()), |held| held.load_from.clone());
            let batches = offer.batches.len();
            let mut room = PrefixRoom {
                view,
                prefix: offer.prefix.clone(),
                prefixes: &prefixes,
                quota: &mut quota,
                taken_bytes: 0,
                slack: OnceCell::new(),
            };
            let is_whole = if offer.is_owned {
                room.trim_grant(offer)
            } else {
                room.trim_cache(offer, from.as_ref())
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
        let reserve_bytes = cache_reserve(quota_bytes);
        let is_tight = used_bytes > quota_bytes - 2 * reserve_bytes;
        (bytes > 0 && is_urgent) || (bytes > reserve_bytes / COMPACTION_PART && is_tight)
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

/// The bytes of the quota that are closed to the growth of large caches.
fn cache_reserve(quota_bytes: u64) -> u64 {
    let least = CACHE_RESERVE_BYTES_MIN.min(quota_bytes / SMALL_QUOTA_RESERVE_PART);
    (quota_bytes / CACHE_RESERVE_PART).max(least)
}

fn rewrite_limit(quota_bytes: u64) -> u64 {
    quota_bytes - cache_reserve(quota_bytes) / 2
}

/// The size of the site's keys in `span`. The read ends once it has passed `bytes_max`.
fn stored_bytes(view: &dyn SiteView, span: &SiteSpan, bytes_max: u64) -> u64 {
    put_bytes(&view.pairs(span, usize::try_from(bytes_max).unwrap_or(usize::MAX)).0)
}

/// The room for one offer of a reply.
struct PrefixRoom<'a> {
    view: &'a dyn SiteView,
    prefix: Bytes,
    /// All prefixes of the site.
    prefixes: &'a [Bytes],
    quota: &'a mut QuotaUse,
    /// The size of the offer's changes that have fitted.
    taken_bytes: u64,
    /// See [`Self::measure_slack`]. It is measured only once a change needs it.
    slack: OnceCell<Option<u64>>,
}

impl PrefixRoom<'_> {
    /// Takes a page that does not fit out of a grant's offer. Returns whether it fitted. Keys that
    /// the site has already take no room, so a full site gets its own prefix back.
    fn trim_grant(&mut self, offer: &mut PrefixOffer) -> bool {
        let mut bytes = 0;
        let mut replaced = 0;
        for pair in offer.page.iter().flat_map(|page| &page.pairs) {
            let (stored, _) = self.view.pairs(&SiteSpan::key(&pair.key), 0);
            if stored.first().is_none_or(|it| it.value != pair.value) {
                bytes += put_bytes([pair]);
                replaced += put_bytes(&stored);
            }
        }
        let reserve_bytes = self.quota.quota_bytes / GRANT_RESERVE_PART;
        let fits = self.take(bytes, reserve_bytes, || replaced);
        offer.page.take_if(|_| !fits);
        fits
    }

    /// Cuts a cache's offer before its first change that does not fit. `from` is the first key that
    /// is not loaded. Returns whether all fitted.
    fn trim_cache(&mut self, offer: &mut PrefixOffer, from: Option<&Bytes>) -> bool {
        let view = self.view;
        let reserve_bytes = cache_reserve(self.quota.quota_bytes);
        let fitting = offer.batches.iter().take_while(|batch| {
            let writes = || batch.writes.iter().filter(|it| from.is_none_or(|from| it.key < from));
            let replaced =
                || writes().map(|write| stored_bytes(view, &SiteSpan::key(&write.key), 0)).sum();
            self.take(put_bytes(writes()), reserve_bytes, replaced)
        });
        let fitting = fitting.count();
        let cut = offer.batches.split_off(fitting);
        let is_whole = cut.is_empty()
            && offer.page.as_ref().zip(from).is_none_or(|(page, from)| {
                let end = page.next.clone().or_else(|| prefix_end(&offer.prefix));
                let span = SiteSpan { start: from.clone(), end };
                let bytes = put_bytes(&page.pairs);
                self.take(bytes, reserve_bytes, || stored_bytes(view, &span, 2 * bytes))
            });
        if !is_whole {
            offer.position = offer.position.saturating_sub(cut.len() as u64);
            offer.page = None;
            offer.behind_ms = None;
        }
        is_whole
    }

    /// Charges a change that puts `bytes` in the place of `replaced` ones, if it fits. The last
    /// `reserve_bytes` of the quota are closed to the growth of a large prefix.
    fn take(&mut self, bytes: u64, reserve_bytes: u64, replaced: impl FnOnce() -> u64) -> bool {
        let QuotaUse { used_bytes, quota_bytes, is_full } = *self.quota;
        let is_within = |limit: u64| !is_full && used_bytes.saturating_add(bytes) <= limit;
        let fits = bytes == 0 || is_within(quota_bytes - reserve_bytes) || {
            let replaced = replaced();
            // A change that halves its keys is the way out for a site that is full already.
            (bytes <= replaced && is_within(rewrite_limit(quota_bytes)))
                || (2 * bytes <= replaced && used_bytes > rewrite_limit(quota_bytes))
                || (is_within(quota_bytes - quota_bytes / SMALL_RESERVE_PART)
                    && self.stays_small(bytes.saturating_sub(replaced)))
        };
        if fits {
            self.quota.used_bytes = used_bytes.saturating_add(bytes);
            self.taken_bytes += bytes;
        }
        fits
    }

    fn stays_small(&self, growth: u64) -> bool {
        *self.slack.get_or_init(|| self.measure_slack()) >= Some(self.taken_bytes + growth)
    }

    /// The bytes by which the prefix can grow and stay [small](SMALL_PART). `None` if it is large.
    fn measure_slack(&self) -> Option<u64> {
        let mut left = (cache_reserve(self.quota.quota_bytes) / SMALL_PART).min(SMALL_BYTES_MAX);
        let size_of =
            |prefix, bytes_max| stored_bytes(self.view, &SiteSpan::prefix(prefix), bytes_max);
        let own = size_of(&self.prefix, left);
        // The prefixes below an equal part need only their size, and the others share the rest.
        let mut sharers = self.prefixes.len() as u64;
        let others = self.prefixes.iter().filter(|prefix| **prefix != self.prefix);
        let part = left / sharers;
        for size in others.map(|prefix| size_of(prefix, part)).filter(|size| *size < part) {
            (left, sharers) = (left - size, sharers - 1);
        }
        (left / sharers).checked_sub(own)
    }
}
