//! The console's Sites page: a parent's sites and grants, or a site's own record.

use std::sync::Arc;

use quorate_console::SitesView;
use quorate_sites::{
    LinkState, PrefixGrant, PrefixHolding, fleet::SiteHealth, report::ReportedFinding,
};
use quorate_sites_uplink::SiteDriver;
use serde_json::{Value, json};
use tonic::Status;

/// The view of a member's applied state.
#[derive(Debug)]
pub(crate) struct SitesPage(pub(crate) Arc<SiteDriver>);

impl SitesView for SitesPage {
    fn sites(&self) -> Result<Value, Status> {
        let status = self.0.status()?;
        let ago =
            |then_ms: u64| (then_ms > 0).then(|| status.now_ms.saturating_sub(then_ms) / 1000);
        let text = |prefix: &[u8]| prefix.escape_ascii().to_string();
        // The callers that were not added come last, and have no record.
        let site = |(at, health): (usize, &SiteHealth)| {
            let site = status.sites.get(at).cloned().unwrap_or_default();
            let report = health.report.as_ref().map(|report| {
                json!({
                    "age_seconds": ago(report.heard_ms),
                    "findings": findings(&report.findings),
                    "omitted": report.omitted,
                })
            });
            json!({
                "name": health.name,
                "condition": health.condition().name(),
                "findings": findings(&health.findings),
                "report": report,
                "silent_seconds": ago(site.renewed_ms),
                "backlog_writes": site.backlog_writes,
                "backlog_bytes": site.backlog_bytes,
                "stranded_writes": site.stranded_writes,
                "caches": site.shares.iter().map(|share| text(&share.prefix)).collect::<Value>(),
            })
        };
        let grant = |grant: &PrefixGrant| {
            json!({
                "prefix": text(&grant.prefix),
                "site": grant.site,
                "epoch": grant.epoch.to_string(),
                "term_seconds": grant.term_ms / 1000,
                "state": grant.state(),
            })
        };
        let holding = |held: &PrefixHolding| {
            json!({
                "prefix": text(&held.prefix),
                "is_owned": held.is_owned,
                "is_moving": held.load_from.is_some() || held.released_at.is_some(),
                "is_contested": held.is_contested,
                "is_withheld": !held.withheld_for.is_empty(),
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
            "sites": status.fleet.iter().enumerate().map(site).collect::<Value>(),
            "grants": status.grants.iter().map(grant).collect::<Value>(),
            "link": status.link.as_ref().map(link),
        }))
    }
}

fn findings(findings: &[ReportedFinding]) -> Value {
    let finding = |it: &ReportedFinding| {
        let severity = it.severity().name();
        json!({ "code": it.code, "severity": severity, "what": it.what })
    };
    findings.iter().map(finding).collect()
}
