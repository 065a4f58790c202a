//! The duration of each site's silence, by a member's monotonic clock.
//!
//! The end of a term cannot be undone, so no wall clock decides it. A member counts from when it
//! first saw a site's last renewal, which is after the site sent it. A member that restarts counts
//! from zero, so a term may end late, and never early.

use std::collections::BTreeMap;

use super::grants;
use crate::{
    LapsedGrants, PrefixGrant, SilentGrant, SiteChange, SiteRecord, SiteView,
    record::{GRANT, SITE},
    space::load_all,
};

/// The most grants that one command ends.
const LAPSES_AT_ONCE: usize = 256;

/// One member's observations. It has an entry for each site and each grant.
#[derive(Debug, Default)]
pub struct SilenceWatch {
    /// By name: the count and the time of the last renewal, and when they were first seen.
    sites: BTreeMap<String, ((u64, u64), u64)>,
    /// By epoch: the grant, and when it was first seen.
    grants: BTreeMap<u64, (PrefixGrant, u64)>,
    seen_ms: u64,
}

impl SilenceWatch {
    /// Observes a state. `steady_ms` is a monotonic clock, read after `view` was taken.
    pub fn observe(&mut self, view: &dyn SiteView, steady_ms: u64) {
        let site = |site: SiteRecord| {
            let renewal = (site.renewals, site.renewed_ms);
            let known = self.sites.get(&site.name).filter(|(known, _)| *known == renewal);
            (site.name, known.copied().unwrap_or((renewal, steady_ms)))
        };
        let grant = |grant: PrefixGrant| {
            let since_ms = self.grants.get(&grant.epoch).map_or(steady_ms, |(_, ms)| *ms);
            (grant.epoch, (grant, since_ms))
        };
        *self = Self {
            sites: load_all(view, &[SITE]).into_iter().map(site).collect(),
            grants: load_all(view, &[GRANT]).into_iter().map(grant).collect(),
            seen_ms: steady_ms,
        };
    }

    /// For how long the site was seen not to renew.
    pub fn silent_ms(&self, site: &str) -> u64 {
        self.sites.get(site).map_or(0, |(_, since_ms)| self.seen_ms.saturating_sub(*since_ms))
    }

    /// The command that ends the grants whose term is over, if there are any.
    pub fn ending(&self, view: &dyn SiteView, now_ms: u64) -> Option<SiteChange> {
        if view.has_recovery_rules() {
            let lapsed = self.grants.keys().filter_map(|epoch| self.lapsed(*epoch));
            let grants: Vec<_> = lapsed.take(LAPSES_AT_ONCE).collect();
            return (!grants.is_empty()).then_some(SiteChange::Lapse(LapsedGrants { grants }));
        }
        // This command ends every grant that has expired by the wall clock, so both clocks must
        // agree on all of them.
        let due = grants::expired(view, now_ms);
        let is_agreed = due.iter().all(|grant| self.lapsed(grant.epoch).is_some());
        (is_agreed && !due.is_empty()).then_some(SiteChange::Expire(()))
    }

    fn lapsed(&self, epoch: u64) -> Option<SilentGrant> {
        let (grant, since_ms) = self.grants.get(&epoch)?;
        let ((renewals, _), _) = *self.sites.get(&grant.site)?;
        let silent_ms = self.silent_ms(&grant.site).min(self.seen_ms.saturating_sub(*since_ms));
        (!grant.is_lapsed && grant.term_ms > 0 && silent_ms >= grant.term_ms).then(|| SilentGrant {
            prefix: grant.prefix.clone(),
            epoch,
            renewals,
        })
    }
}
