//! The `certificates` health check: expiry and failed reloads, for every port with TLS.

use std::{collections::BTreeMap, sync::Arc};

use quorate_duties::{
    BackgroundTask, HealthFinding,
    Severity::{Critical, Note, Warning},
    codes::process::{
        CERTIFICATE_EXPIRED, CERTIFICATE_EXPIRING, CERTIFICATE_UNUSABLE, REVOCATIONS_OUTDATED,
        REVOCATIONS_UNUSABLE,
    },
    span_text,
};
use quorate_etcd_api::metrics::Metrics;
use quorate_host::wall_clock_ms;
use quorate_rpc::metrics::MetricsPage;
use quorate_tls::{DatedItem, DatedKind, Tls, TlsFileReport};

/// The longest advance warning of an expiry. A short-lived certificate is reported only in the last
/// fifth of its life, by which time the usual tools have renewed it.
const EXPIRY_WARNING_SECONDS: i64 = 30 * 86_400;

/// Each use of TLS, by its label.
pub(super) type TlsPorts = Vec<(&'static str, Arc<Tls>)>;

pub(super) fn watch(metrics: &Metrics, ports: TlsPorts) {
    if ports.is_empty() {
        return;
    }
    let written = ports.clone();
    metrics.registry.add_collector(move |page| write_expiry(page, &written));
    metrics.subsystems.register(BackgroundTask::new("certificates", move |report| {
        let now = (wall_clock_ms() / 1000).cast_signed();
        let mut all = Vec::new();
        for finding in ports.iter().flat_map(|(_, tls)| findings(&tls.file_report(), now)) {
            // Ports often share their files.
            if !all.contains(&finding) {
                all.push(finding);
            }
        }
        report.check("certificates", all);
    }));
}

fn findings(files: &TlsFileReport, now: i64) -> Vec<HealthFinding> {
    let refused = files.unusable_revocations.iter().map(|why| {
        REVOCATIONS_UNUSABLE.finding(Critical, format!("Every certificate is refused: {why}."))
    });
    let stale = files.problems.iter().map(|why| {
        CERTIFICATE_UNUSABLE.finding(Warning, format!("The old files are still in use: {why}."))
    });
    let dated = files.items.iter().filter_map(|item| {
        let finding = by_dates(item, now)?;
        let is_fine = |it: &DatedItem| it.kind == item.kind && by_dates(it, now).is_none();
        let is_renewed = files.items.iter().any(|it| is_fine(it) && it.name == item.name);
        Some(match item.kind {
            DatedKind::Revocations if is_renewed => return None,
            DatedKind::Trusted if is_renewed => HealthFinding { severity: Note, ..finding },
            // There are several CAs, and it is unknown whether a peer or client still uses this
            // one.
            DatedKind::Trusted if files.items.iter().any(is_fine) => {
                HealthFinding { severity: Warning, ..finding }
            }
            DatedKind::Shown | DatedKind::Trusted | DatedKind::Revocations => finding,
        })
    });
    refused.chain(stale).chain(dated).collect()
}

fn by_dates(item: &DatedItem, now: i64) -> Option<HealthFinding> {
    let DatedItem { kind, path, name, not_before, not_after } = item;
    let path = path.display();
    let left = not_after - now;
    let span = span_text(left.unsigned_abs());
    if *kind == DatedKind::Revocations {
        let what = format!("The list of {name} in {path} was due for an update {span} ago.");
        return (left < 0).then(|| REVOCATIONS_OUTDATED.finding(Warning, what));
    }
    let subject = format!("The certificate {name} in {path}");
    if left < 0 {
        Some(CERTIFICATE_EXPIRED.finding(Critical, format!("{subject} expired {span} ago.")))
    } else if now < *not_before {
        let what = format!("{subject} is valid only in {}.", span_text(not_before.abs_diff(now)));
        Some(CERTIFICATE_UNUSABLE.finding(Critical, what))
    } else {
        let is_near = left < EXPIRY_WARNING_SECONDS.min((not_after - not_before) / 5);
        is_near
            .then(|| CERTIFICATE_EXPIRING.finding(Warning, format!("{subject} expires in {span}.")))
    }
}

fn write_expiry(page: &mut MetricsPage, ports: &TlsPorts) {
    let name = "quorate_tls_expiry_timestamp_seconds";
    let help = "Unix time at which the first certificate or revocation list of a kind expires.";
    page.family(name, help, "gauge");
    for (port, tls) in ports {
        let mut first = BTreeMap::new();
        for item in tls.file_report().items {
            let kind = match item.kind {
                DatedKind::Shown => "certificate",
                DatedKind::Trusted => "ca",
                DatedKind::Revocations => "crl",
            };
            let at = first.entry(kind).or_insert(item.not_after);
            *at = item.not_after.min(*at);
        }
        for (kind, at) in first {
            page.sample(name, &format!("kind=\"{kind}\",port=\"{port}\""), at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    /// The findings on day 0, for items that are valid between two days.
    fn found(items: &[(DatedKind, &str, i64, i64)]) -> Vec<String> {
        let items = items.iter().map(|&(kind, name, first, last)| DatedItem {
            kind,
            path: "file".into(),
            name: name.into(),
            not_before: first * DAY,
            not_after: last * DAY,
        });
        let files = TlsFileReport { items: items.collect(), ..TlsFileReport::default() };
        let text = |it: &HealthFinding| format!("{} {}", it.severity.name(), it.code);
        findings(&files, 0).iter().map(text).collect()
    }

    #[test]
    fn expiry_names_the_renewal_of_the_ca() {
        let kind = DatedKind::Trusted;
        let path = "ca.crt".into();
        let name = "ca".into();
        let item = DatedItem { kind, path, name, not_before: -3650 * DAY, not_after: 0 };
        for now in [-DAY, DAY] {
            assert!(by_dates(&item, now).unwrap().remedy.contains("`quorate pki renew DIR`"));
        }
    }

    #[test]
    fn certificate_findings_follow_their_dates() {
        use DatedKind::{Revocations, Shown, Trusted};
        assert!(found(&[(Shown, "a", -300, 31), (Shown, "short", -2, 1)]).is_empty());
        assert_eq!(found(&[(Shown, "a", -300, 29)]), ["warning certificate-expiring"]);
        assert_eq!(found(&[(Shown, "a", 1, 300)]), ["critical certificate-unusable"]);
        assert_eq!(found(&[(Trusted, "a", -9, -1)]), ["critical certificate-expired"]);
        let beside = |name| found(&[(Trusted, "a", -9, -1), (Trusted, name, -1, 99)]);
        assert_eq!(beside("a"), ["note certificate-expired"]);
        assert_eq!(beside("b"), ["warning certificate-expired"]);
        assert_eq!(found(&[(Revocations, "a", -9, -1)]), ["warning revocations-outdated"]);
        assert!(found(&[(Revocations, "a", -9, -1), (Revocations, "a", -1, 1)]).is_empty());
    }
}
