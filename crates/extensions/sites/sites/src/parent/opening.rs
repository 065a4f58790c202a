//! The end of a load, after which a site serves a prefix.
//!
//! A site finds the values that its parent lacks only while it loads, by comparing each page with
//! its own keys. So the parent leaves the load open: the last page with keys points at the first
//! key behind the prefix. An empty page ends the load once the parent has all that the site set
//! aside, and none of that is stranded any more. Sites of every release follow this.
//!
//! A grant is *closed* until then, in the replicated state. No site serves a closed grant, so a
//! recovery may write its keys.

use bytes::Bytes;
use quorate_probe::rare;

use super::{announce, grants, grants_in, kept_keys, next_id, stranded};
use crate::{
    KeyWrite, PrefixGrant, PrefixHolding, SiteRecord, SiteSpace, SiteSpan, SyncRequest, prefix_end,
};

/// Whether a load waits for its last page. A prefix that no key follows has no place to wait at, so
/// all of its pages wait.
pub(super) fn is_at_end(prefix: &[u8], load_from: &Bytes) -> bool {
    prefix_end(prefix).is_none_or(|end| end == load_from)
}

/// Whether the parent has every value of the prefix that is in the site's stream.
pub(super) fn is_delivered(site: &SiteRecord, request: &SyncRequest, held: &PrefixHolding) -> bool {
    site.delivered.seq >= held.awaited_seq.unwrap_or(request.last.seq)
}

/// Opens a closed grant whose site has loaded and delivered all, unless writes are stranded there
/// or another site keeps keys of it.
pub(super) fn try_open(space: &mut dyn SiteSpace, mut grant: PrefixGrant) {
    let withheld_for = stranded::first_site_under(space, &grant.prefix)
        .or_else(|| kept_keys::first_site_under(space, &grant.prefix, &grant.site))
        .unwrap_or_default();
    rare!("stranded writes keep a grant closed", !withheld_for.is_empty());
    if withheld_for.is_empty() || withheld_for != grant.withheld_for {
        grant.is_closed = !withheld_for.is_empty();
        grant.withheld_for = withheld_for;
        grants::put(space, &grant);
        announce(space, |_| ());
    }
}

/// Closes the running grant under which `site` has set `key` aside. The site is loading it again,
/// as after a rollback of the parent.
pub(super) fn close(space: &mut dyn SiteSpace, site: &str, key: &Bytes) {
    let grant = grants_in(space, &SiteSpan::key(key)).pop();
    if let Some(grant) = grant.filter(|it| it.site == site && !it.is_closed) {
        rare!("running grant is closed again");
        grants::put(space, &PrefixGrant { is_closed: true, is_loaded: false, ..grant });
    }
}

/// Gives a new epoch to the closed grants whose keys a recovery has changed, so that their loads
/// begin again.
pub(super) fn restart_loads(space: &mut dyn SiteSpace, recovered: &[KeyWrite]) {
    let granted = |write: &KeyWrite| grants_in(space, &SiteSpan::key(&write.key)).pop();
    let mut changed: Vec<_> = recovered.iter().filter_map(granted).collect();
    changed.dedup();
    for grant in changed {
        let epoch = next_id(space);
        grants::put(space, &PrefixGrant { epoch, withheld_for: String::new(), ..grant });
    }
}
