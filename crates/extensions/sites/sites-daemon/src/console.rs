//! The console's Sites page: a parent's sites and grants, or a site's own record.

use quorate_console::SitesView;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_server::Handle;
use quorate_host::wall_clock_ms;
use quorate_sites::{LinkState, PrefixGrant, PrefixHolding, ReadSites, SiteRecord, parent};
use serde_json::{Value, json};
use tonic::Status;

/// The view of a member's applied state.
#[derive(Debug)]
pub(crate) struct SitesPage(pub(crate) Handle);

impl SitesView for SitesPage {
    fn sites(&self) -> Result<Value, Status> {
        let now_ms = wall_clock_ms();
        let status = self.0.reader().sites(|view| parent::status(view, now_ms));
        let status = status.map_err(ServerError::from)?;
        let ago = |then_ms: u64| (then_ms > 0).then(|| now_ms.saturating_sub(then_ms) / 1000);
        let text = |prefix: &[u8]| prefix.escape_ascii().to_string();
        let site = |site: &SiteRecord| {
            json!({
                "name": site.name,
                "silent_seconds": ago(site.renewed_ms),
                "backlog_writes": site.backlog_writes,
                "backlog_bytes": site.backlog_bytes,
                "stranded_writes": site.stranded_writes,
                "caches": site.shares.iter().map(|share| text(&share.prefix)).collect::<Value>(),
            })
        };
        let grant = |grant: &PrefixGrant| {
            let state = match (grant.is_releasing, grant.is_loaded) {
                (true, _) => "releasing",
                (false, true) => "active",
                (false, false) => "loading",
            };
            json!({
                "prefix": text(&grant.prefix),
                "site": grant.site,
                "epoch": grant.epoch.to_string(),
                "term_seconds": grant.term_ms / 1000,
                "state": state,
            })
        };
        let holding = |held: &PrefixHolding| {
            json!({
                "prefix": text(&held.prefix),
                "is_owned": held.is_owned,
                "is_moving": held.load_from.is_some() || held.released_at.is_some(),
            })
        };
        let link = |link: &LinkState| {
            json!({
                "name": link.name,
                "silent_seconds": ago(link.heard_ms),
                "refusal": link.refusal,
                "backlog_writes": link.backlog_writes,
                "backlog_bytes": link.backlog_bytes,
                "backlog_bytes_max": link.backlog_bytes_max,
                "holdings": link.holdings.iter().map(holding).collect::<Value>(),
            })
        };
        Ok(json!({
            "sites": status.sites.iter().map(site).collect::<Value>(),
            "grants": status.grants.iter().map(grant).collect::<Value>(),
            "link": status.link.as_ref().map(link),
        }))
    }
}
