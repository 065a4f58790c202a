//! The driver's timed work: a site's exchange with its parent, the end of terms, and counts.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_sites::{
    Absorption, AccessCount, AccessReport, BacklogEffect, CacheRoom, LINK_BATCH_BYTES, LinkCall,
    ReadSites, SiteChange, SiteEnrolment, SiteOutcome, SyncRequest,
    health::{CUT_OFF_MS, LinkFailure, LinkFault},
    parent, room, site,
    term::RENEWAL_MS,
};
use quorate_tasks::Moment;

use crate::{SiteDriver, parent_client::ParentClient};

/// How soon a leader notices a write that its parent or its sites wait for.
const TICK: Duration = Duration::from_millis(10);
/// The pause after a failure, and between the looks of a member that has nothing to do.
const PAUSE: Duration = Duration::from_millis(250);
/// During an outage, its changing causes are logged no more often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// After an outage of the parent, its sites get so long to renew before a term ends.
const RENEWAL_GRACE: Duration = Duration::from_secs(10);
/// How often a follower of a site whose link is silent asks the parent for the cause.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A leader spends at most one part in this many of its time on summing up a held backlog.
const EFFECT_TIME_PART: u32 = 10;
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// What an exchange may take, beside the time for its bytes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link on which a full message still arrives in time.
const SLOWEST_BYTES_PER_SECOND: usize = 32 << 10;

/// What the leader remembers between two exchanges. A new leader does without it.
#[derive(Default)]
struct Exchange {
    renewed: Option<Moment>,
    /// What the last renewal told the parent; see [`progress`].
    told: Vec<(u64, Option<Bytes>, bool)>,
    /// Exchanges that failed in a row.
    failures: u32,
    /// Since the parent first held the backlog back: its effect, and when that is computed anew.
    effect: Option<(Option<BacklogEffect>, Moment)>,
    caches: CacheRoom,
}

fn failure(fault: LinkFault, text: impl Into<String>) -> LinkFailure {
    LinkFailure { fault, text: text.into() }
}

/// An error of the site's own cluster, which keeps the exchange from the parent.
#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn own_failure(error: ServerError) -> LinkFailure {
    failure(LinkFault::Unreachable, error.to_string())
}

fn outcome_of(
    result: Result<SiteOutcome, ServerError>,
    fault: LinkFault,
) -> Result<(), LinkFailure> {
    let refusal = result.map_err(own_failure)?.refusal;
    if refusal.is_empty() { Ok(()) } else { Err(failure(fault, refusal)) }
}

/// What the parent learns only from a request that it commits: the binding, loads and releases.
fn progress(request: &SyncRequest) -> Vec<(u64, Option<Bytes>, bool)> {
    let owned = request.holdings.iter().filter(|held| held.is_owned);
    let owned = owned.map(|held| (held.id, held.load_from.clone(), held.released_at.is_some()));
    owned.chain([(request.nonce, None, false)]).collect()
}

impl SiteDriver {
    /// At a site's leader, repeats the exchange with the parent.
    pub(crate) async fn exchange(self: Arc<Self>) {
        let Some(parent) = &self.parent else { return };
        let mut exchange = Exchange::default();
        let mut logged = (None, self.runtime.now());
        loop {
            if !self.leads() {
                self.runtime.sleep(TICK * 5).await;
                continue;
            }
            let failure = self.exchange_once(parent, &mut exchange).await.err();
            let has_failed = failure.is_some();
            // A cache without room holds up neither the backlog nor the other caches.
            let failure = failure.or_else(|| exchange.caches.failure());
            let problem = failure.as_ref().map(|failure| failure.text.clone());
            self.observed.lock().note_exchange(self.runtime.now(), failure);
            let has_turned = problem.is_some() != logged.0.is_some();
            let is_news = has_turned
                || (problem != logged.0 && self.runtime.elapsed(logged.1) >= LOG_INTERVAL);
            match &problem {
                _ if !is_news => {}
                Some(error) => tracing::warn!(error, "the site is not in step with its parent"),
                None => tracing::info!("the site is in step with its parent"),
            }
            exchange.failures = if has_failed { exchange.failures.wrapping_add(1) } else { 0 };
            if has_failed {
                self.runtime.sleep(PAUSE).await;
            }
            if is_news {
                logged = (problem, self.runtime.now());
            }
        }
    }

    /// At a site's followers, finds out why the link is silent, since an operator may ask any member.
    pub(crate) async fn probe(self: Arc<Self>) {
        let Some(parent) = &self.parent else { return };
        loop {
            self.runtime.sleep(PROBE_INTERVAL).await;
            if self.leads() {
                continue;
            }
            let link = self.look(site::link).ok().flatten();
            let is_silent = link
                .is_some_and(|it| self.runtime.wall_ms().abs_diff(it.heard_ms) >= CUT_OFF_MS / 4);
            let failure = if is_silent { parent.probe().await } else { None };
            if !self.leads() {
                self.observed.lock().note_exchange(self.runtime.now(), failure);
            }
        }
    }

    async fn exchange_once(
        &self,
        parent: &ParentClient,
        exchange: &mut Exchange,
    ) -> Result<(), LinkFailure> {
        let name = &parent.config.name;
        let reader = self.handle.reader();
        let next = reader
            .sites(|view| site::request(view, self.runtime.wall_ms(), false, LINK_BATCH_BYTES));
        let Some(mut request) = next.map_err(|error| own_failure(error.into()))? else {
            let enrolment = SiteEnrolment {
                name: name.clone(),
                nonce: self.runtime.random(),
                ..Default::default()
            };
            return match self.commit(None, SiteChange::Join(enrolment)).await {
                // The feature level is too low, as after a restore, or another feature is in the way.
                Err(error @ (ServerError::Sites(..) | ServerError::Refused(_)))
                    if self.handle.serves() =>
                {
                    Err(failure(LinkFault::Refused, error.to_string()))
                }
                result => outcome_of(result, LinkFault::Refused),
            };
        };
        let revision = reader.revision();
        drop(reader);
        if request.site != *name {
            let text = format!("--site-parent names {name}, and this is site {}", request.site);
            return Err(failure(LinkFault::Refused, text));
        }
        if request.batches.is_empty() {
            exchange.effect = None;
        }
        if let Some((effect, due)) = &mut exchange.effect {
            effect.take_if(|effect| effect.through <= request.acked.seq);
            if exchange.failures > 0 && *due <= self.runtime.now() {
                let begun = self.runtime.now();
                *effect = self.look(room::backlog_effect).map_err(own_failure)?;
                *due = begun + self.runtime.elapsed(begun) * EFFECT_TIME_PART;
            }
            request.effect.clone_from(effect);
        }
        let begun = self.runtime.now();
        let steady_ms = u64::try_from(begun.since(Moment::default()).as_millis()).unwrap_or(0);
        exchange.caches.prepare(&mut request, steady_ms);
        let told = progress(&request);
        request.renews = told != exchange.told
            || exchange
                .renewed
                .is_none_or(|at| self.runtime.elapsed(at) >= Duration::from_millis(RENEWAL_MS));
        request.report = self.own_report().filter(|_| request.renews);
        // The size of a reply is unknown, so some attempts allow for a full one.
        let is_loading = request.holdings.iter().any(|held| held.load_from.is_some());
        let reply_bytes =
            if is_loading || exchange.failures % 8 == 7 { LINK_BATCH_BYTES } else { 0 };
        let seconds = (request.encoded_len() + reply_bytes) / SLOWEST_BYTES_PER_SECOND;
        let timeout = SYNC_TIMEOUT + Duration::from_secs(seconds as u64);
        let written = async {
            while self.handle.reader().revision() == revision {
                self.runtime.sleep(TICK).await;
            }
        };
        let reply = tokio::select! {
            biased;
            reply = parent.call(LinkCall::Sync(request.clone()), timeout) => reply,
            // The call only waits for news, and a new write should not wait for it.
            () = written, if !request.changes_parent() => return Ok(()),
        };
        let reply = reply.map_err(LinkFailure::from)?.sync;
        let mut reply =
            reply.ok_or_else(|| failure(LinkFault::Unreachable, "the parent's reply is empty"))?;
        let withheld =
            self.look(|view| site::withhold_overwrites(view, &mut reply)).map_err(own_failure)?;
        let is_resent = reply.offers.iter().any(|offer| {
            request.paused_feeds.contains(&offer.id)
                && (offer.page.is_some() || !offer.batches.is_empty())
        });
        let quota = self.quota_use(reply.encoded_len() as u64);
        self.look(|view| exchange.caches.admit(view, &request, &mut reply, quota, steady_ms))
            .map_err(own_failure)?;
        let refusal = reply.refusal.clone();
        let delivered = reply.is_bound.then_some(reply.delivered);
        let absorption = SiteChange::Absorb(Absorption::of(&request, reply));
        outcome_of(self.commit(None, absorption).await, LinkFault::Unreachable)?;
        self.compact_for_caches(&mut exchange.caches).await;
        if request.renews {
            (exchange.renewed, exchange.told) = (Some(begun), told);
        }
        if !refusal.is_empty() {
            // A refusal leaves no row at the parent, so each of its members must see one.
            if exchange.failures % 4 == 3 {
                parent.dial_next();
            }
            return Err(failure(LinkFault::Refused, refusal));
        }
        if delivered == Some(request.acked) && !request.batches.is_empty() {
            exchange.effect.get_or_insert((None, begun));
            let text = "the parent is out of space, or has too many stranded writes";
            return Err(failure(LinkFault::HeldBack, text));
        }
        // A parent of an earlier release sends a paused cache's changes again at once.
        if is_resent && request.batches.is_empty() {
            self.runtime.sleep(PAUSE).await;
        }
        // A pause would slow down the delivery of the other prefixes.
        let withheld = withheld.filter(|_| request.batches.is_empty());
        withheld.map_or(Ok(()), |text| Err(failure(LinkFault::Withheld, text)))
    }

    /// At a parent, wakes the sites' calls when there is news; its leader ends expired grants.
    pub(crate) async fn keep_terms(self: Arc<Self>) {
        let started = self.runtime.now();
        let mut checked = started;
        let mut leads_since = started;
        while self.parent.is_none() {
            if self.handle.has_sites() {
                self.runtime.sleep(TICK).await;
            } else {
                self.runtime.rest(PAUSE * 4).await;
            }
            if !self.leads() {
                leads_since = self.runtime.now();
            }
            if !self.handle.has_sites() {
                continue;
            }
            let version = self.look(parent::version).unwrap_or_default();
            self.version.send_if_modified(|known| std::mem::replace(known, version) != version);
            // Followers watch too, so that a change of leader does not begin the terms anew.
            if self.runtime.elapsed(checked) < if self.leads() { PAUSE } else { PAUSE * 4 } {
                continue;
            }
            checked = self.runtime.now();
            // A state that was read with an error may seem to lack a renewal, so it ends nothing.
            let ending = self.look(|view| {
                let steady_ms =
                    u64::try_from(self.runtime.elapsed(started).as_millis()).unwrap_or(u64::MAX);
                let watch = &mut self.observed.lock().watch;
                watch.observe(view, steady_ms);
                watch.ending(view, self.runtime.wall_ms())
            });
            if let Ok(Some(ending)) = ending
                && self.runtime.elapsed(leads_since) >= RENEWAL_GRACE
            {
                let error = self.commit(None, ending).await.err();
                let error = error.map(|error| error.to_string());
                tracing::warn!(error, "the grants of sites that were silent for their term lapse");
            }
        }
    }

    /// Adds this member's counts to the parent's. After a failure they are sent again, so they may
    /// count twice.
    pub(crate) async fn report_counts(self: Arc<Self>) {
        loop {
            self.runtime.rest(REPORT_INTERVAL).await;
            let taken = std::mem::take(&mut *self.counts.lock());
            if taken.is_empty() {
                continue;
            }
            let counts = taken.clone().into_iter().map(|(prefix, (reads, writes))| AccessCount {
                site: String::new(),
                prefix,
                reads,
                writes,
            });
            let report = AccessReport { counts: counts.collect() };
            let is_sent = match &self.parent {
                Some(parent) => parent.call(LinkCall::Report(report), SYNC_TIMEOUT).await.is_ok(),
                None => self.commit(None, SiteChange::Count(report)).await.is_ok(),
            };
            for (prefix, (reads, writes)) in taken.into_iter().filter(|_| !is_sent) {
                let mut counts = self.counts.lock();
                let count = counts.entry(prefix).or_default();
                *count = (count.0 + reads, count.1 + writes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_sites::PrefixHolding;

    use super::*;

    #[test]
    fn only_binding_loads_and_releases_of_grants_force_a_renewal() {
        let loaded = PrefixHolding { id: 1, is_owned: true, ..Default::default() };
        let of = |nonce, holdings: &[PrefixHolding]| {
            progress(&SyncRequest { nonce, holdings: holdings.to_vec(), ..Default::default() })
        };
        let before = of(7, std::slice::from_ref(&loaded));
        let cache = PrefixHolding { id: 2, ..Default::default() };
        assert_eq!(of(7, &[PrefixHolding { position: 9, ..loaded.clone() }, cache]), before);
        assert_ne!(of(8, std::slice::from_ref(&loaded)), before);
        assert_ne!(
            of(7, &[PrefixHolding { load_from: Some("k".into()), ..loaded.clone() }]),
            before
        );
        assert_ne!(of(7, &[PrefixHolding { released_at: Some(3), ..loaded }]), before);
    }

    #[test]
    fn refusal_has_the_given_fault_and_a_local_error_counts_as_unreachable() {
        let fault = |result| outcome_of(result, LinkFault::Refused).err().map(|it| it.fault);
        let refusal = SiteOutcome { refusal: "no".into(), ..Default::default() };
        assert_eq!(fault(Ok(SiteOutcome::default())), None);
        assert_eq!(fault(Ok(refusal)), Some(LinkFault::Refused));
        assert_eq!(fault(Err(ServerError::Timeout)), Some(LinkFault::Unreachable));
    }
}
