//! A parent's metrics about each of its sites. `docs/book/metrics.md` lists the families.

use quorate_rpc::metrics::MetricsPage;
use quorate_sites::{AdminReply, SiteRecord, fleet::SiteCondition};

/// A family's name, its help, and its value for one site.
type Family = (&'static str, &'static str, fn(&SiteRecord) -> u64);

const OF_RECORDS: [Family; 4] = [
    (
        "quorate_site_last_contact_timestamp_seconds",
        "When a site last renewed, in seconds since 1970; 0 before the first time.",
        |site| site.renewed_ms / 1000,
    ),
    ("quorate_site_backlog_writes", "A site's undelivered writes at its last contact.", |site| {
        site.backlog_writes
    }),
    ("quorate_site_backlog_bytes", "The size of a site's backlog at its last contact.", |site| {
        site.backlog_bytes
    }),
    ("quorate_site_stranded_writes", "A site's writes that the parent has set aside.", |site| {
        site.stranded_writes
    }),
];

/// Writes nothing in a cluster without sites. Names and codes were checked, and need no escapes.
pub(crate) fn write(page: &mut MetricsPage, status: &AdminReply) {
    if status.sites.is_empty() {
        return;
    }
    for (name, help, value) in OF_RECORDS {
        page.family(name, help, "gauge");
        for site in &status.sites {
            page.sample(name, &format!("site=\"{}\"", site.name), value(site));
        }
    }
    // Any caller may make up a name, which must not become a series.
    let added = || status.fleet.iter().filter(|site| site.condition() != SiteCondition::NotAdded);
    let name = "quorate_site_condition";
    page.family(name, "1 for a site's condition: healthy, troubled, silent or unknown.", "gauge");
    for site in added() {
        let condition = site.condition().name();
        page.sample(name, &format!("condition=\"{condition}\",site=\"{}\"", site.name), 1);
    }
    let name = "quorate_site_findings";
    page.family(name, "1 for each finding that a site reported at its last contact.", "gauge");
    for site in added() {
        for finding in site.reported() {
            let code = &finding.code;
            let severity = finding.severity().name();
            let labels = format!("code=\"{code}\",severity=\"{severity}\",site=\"{}\"", site.name);
            page.sample(name, &labels, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_sites::fleet::SiteHealth;

    use super::*;

    #[test]
    fn only_added_sites_get_series() {
        let health = |name: &str, condition: SiteCondition| SiteHealth {
            name: name.into(),
            condition: condition.into(),
            ..SiteHealth::default()
        };
        let status = AdminReply {
            sites: vec![SiteRecord { name: "a".into(), renewed_ms: 7_900, ..<_>::default() }],
            fleet: vec![health("a", SiteCondition::Silent), health("b", SiteCondition::NotAdded)],
            ..AdminReply::default()
        };
        let mut page = MetricsPage::default();
        write(&mut page, &status);
        let page = page.into_text();
        assert!(page.contains("_last_contact_timestamp_seconds{site=\"a\"} 7\n"), "{page}");
        assert!(page.contains("{condition=\"silent\",site=\"a\"} 1\n"), "{page}");
        assert!(!page.contains("\"b\""), "{page}");
    }
}
