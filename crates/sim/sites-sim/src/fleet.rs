//! The sites' reports, and the parent's view of all its sites.

use prost::Message;
use quorate_duties::{HealthFinding, HealthReport, Severity};
use quorate_sites::{
    PrefixOrder, SiteChange, SyncRequest,
    fleet::{self, SiteCondition, SiteHealth},
    health::{CUT_OFF_MS, LinkFailure, LinkFault, ParentObservations},
    parent::{self, SilenceWatch},
    report::{self, REPORTED_FINDINGS_MAX, REPORTED_TEXT_BYTES_MAX, ReportedFinding, SiteReport},
    site,
};

use crate::{
    cluster::{Cluster, about, revoke},
    tests::{enrolment, pair, put},
};

fn finding(code: &str, severity: Severity) -> HealthFinding {
    HealthFinding { code: code.into(), severity, what: "secret".into(), remedy: "rm".into() }
}

fn report_of(code: &str, severity: Severity) -> SiteReport {
    SiteReport::of([finding(code, severity)])
}

fn renewal(site: &Cluster, report: Option<SiteReport>) -> SyncRequest {
    SyncRequest { report, ..site::request(site, 1, true, usize::MAX).unwrap() }
}

/// Returns whether the report was proposed.
fn send(parent: &mut Cluster, mut request: SyncRequest, now_ms: u64) -> bool {
    report::admit(parent, &mut request, now_ms);
    parent.serve(&request, now_ms, usize::MAX);
    request.report.is_some()
}

fn survey_with(
    parent: &Cluster,
    now_ms: u64,
    watch: &SilenceWatch,
    failures: &[(String, LinkFailure)],
) -> Vec<SiteHealth> {
    let seen = ParentObservations { watch, is_full: false, failures };
    fleet::survey(&parent::status(parent, now_ms), report::all(parent), seen)
}

/// The view of a member that has just started.
fn survey(parent: &Cluster, now_ms: u64) -> Vec<SiteHealth> {
    survey_with(parent, now_ms, &SilenceWatch::default(), &[])
}

fn condition(parent: &Cluster, now_ms: u64) -> SiteCondition {
    survey(parent, now_ms)[0].condition()
}

fn doctor(parent: &Cluster, now_ms: u64) -> Vec<String> {
    let mut report = HealthReport::default();
    fleet::examine(&survey(parent, now_ms), now_ms, &mut report);
    report.findings.iter().map(|it| format!("{}: {}", it.severity.name(), it.what)).collect()
}

#[test]
fn site_without_a_current_report_is_unknown_and_not_healthy() {
    let (mut parent, site) = pair();
    assert_eq!(condition(&parent, 1), SiteCondition::Unknown);
    assert_eq!(doctor(&parent, 1), ["note: The health of these sites is unknown: a."]);
    send(&mut parent, renewal(&site, Some(SiteReport::default())), 1_000);
    assert_eq!(condition(&parent, 1_000), SiteCondition::Healthy);
    assert!(doctor(&parent, 1_000).is_empty());
    // The site is rolled back to release 0.5.0.
    send(&mut parent, renewal(&site, None), 15_999);
    assert_eq!(condition(&parent, 15_999), SiteCondition::Healthy);
    send(&mut parent, renewal(&site, None), 16_000);
    assert_eq!(condition(&parent, 16_000), SiteCondition::Unknown);
    assert!(doctor(&parent, 16_000 + CUT_OFF_MS).is_empty());
}

#[test]
fn critical_finding_of_a_site_is_a_warning_at_the_parent_and_ages() {
    let (mut parent, site) = pair();
    send(&mut parent, renewal(&site, Some(report_of("quota-alarm", Severity::Critical))), 1_000);
    let told =
        |age| [format!("warning: Sites report findings of their own: a (quota-alarm{age}).")];
    assert_eq!(condition(&parent, 999 + CUT_OFF_MS), SiteCondition::Troubled);
    assert_eq!(doctor(&parent, 1_000), told(""));
    assert_eq!(condition(&parent, 1_000 + CUT_OFF_MS), SiteCondition::Silent);
    assert_eq!(doctor(&parent, 601_000), told(", 10 min ago"));
}

#[test]
fn site_is_silent_before_its_first_renewal_and_by_the_monotonic_clock() {
    let mut lonely = Cluster::default();
    lonely.apply(1, enrolment("a".into(), 0));
    assert_eq!(condition(&lonely, 1), SiteCondition::Silent);
    let (parent, _) = pair();
    let mut watch = SilenceWatch::default();
    watch.observe(&parent, 0);
    watch.observe(&parent, CUT_OFF_MS);
    assert_eq!(survey_with(&parent, 1, &watch, &[])[0].condition(), SiteCondition::Silent);
}

#[test]
fn findings_of_the_parent_stay_with_their_site() {
    let (mut parent, mut site) = pair();
    let other = Cluster::site_of(&mut parent, "b", 1);
    send(&mut parent, renewal(&other, Some(SiteReport::default())), 1);
    put(&mut site, "p/k", "1");
    parent.apply(1, revoke("p/", true));
    site.sync(&mut parent, 1);
    let refused = [("c".into(), LinkFailure { fault: LinkFault::Refused, text: "why".into() })];
    let fleet = survey_with(&parent, 1, &SilenceWatch::default(), &refused);
    let line = |site: &SiteHealth| {
        let codes: Vec<_> = site.findings.iter().map(|it| it.code.as_str()).collect();
        format!("{} {} {}", site.name, site.condition().name(), codes.join(" "))
    };
    let lines: Vec<_> = fleet.iter().map(line).collect();
    assert_eq!(lines, ["a troubled writes-stranded", "b healthy ", "c not-added site-refused"]);
}

#[test]
fn silent_site_has_the_findings_about_its_grants_calls_and_last_backlog() {
    let (mut parent, site) = pair();
    let backlog_bytes = quorate_sites::BACKLOG_BYTES_DEFAULT;
    send(&mut parent, SyncRequest { backlog_bytes, ..renewal(&site, None) }, 1);
    let mut watch = SilenceWatch::default();
    watch.observe(&parent, 0);
    watch.observe(&parent, 60_000);
    let failure = LinkFailure { fault: LinkFault::Certificate, text: "why".into() };
    let fleet = survey_with(&parent, 60_001, &watch, &[("a".into(), failure)]);
    let [only] = &fleet[..] else { panic!("{fleet:?}") };
    let codes: Vec<_> = only.findings.iter().map(|it| it.code.as_str()).collect();
    assert_eq!(
        codes,
        ["site-cut-off", "site-certificate", "site-term-ending", "site-backlog-full"]
    );
    assert!(only.findings[3].what.ends_with("bytes, 60 s ago)."));
}

#[test]
fn report_has_each_code_once_and_no_notes() {
    let report = SiteReport::of([
        finding("a", Severity::Warning),
        finding("note", Severity::Note),
        finding("site-cut-off", Severity::Warning),
        finding("a", Severity::Critical),
    ]);
    let only = ReportedFinding { code: "a".into(), is_critical: true, what: "secret".into() };
    assert_eq!(report, SiteReport { findings: vec![only], ..SiteReport::default() });
}

#[test]
fn parent_bounds_a_report_and_keeps_it_printable() {
    let (mut parent, site) = pair();
    let what = format!("`rm`\n\u{1b}\u{202e}{}", "x".repeat(10_000));
    let finding = |code: String| ReportedFinding { code, is_critical: false, what: what.clone() };
    let malformed = ["\"} 1\n".into(), "a".repeat(49), String::new()];
    let codes = malformed.into_iter().chain((0..100).map(|nth| format!("code-{nth}")));
    let findings = codes.map(finding).collect();
    let sent = SiteReport { site: "b".into(), heard_ms: 9, findings, omitted: 1 };
    send(&mut parent, renewal(&site, Some(sent)), 1_000);
    let [kept] = &report::all(&parent)[..] else { panic!("not one report") };
    assert_eq!((kept.site.as_str(), kept.heard_ms), ("a", 1_000));
    assert_eq!((kept.findings.len(), kept.omitted), (REPORTED_FINDINGS_MAX, 94));
    assert_eq!([&kept.findings[0].code, &kept.findings[1].code], ["malformed-code", "code-0"]);
    assert_eq!(kept.findings[0].what.len(), REPORTED_TEXT_BYTES_MAX);
    assert!(kept.findings[0].what.starts_with("'rm'???x"));
}

#[test]
fn report_is_proposed_only_as_news_and_from_feature_level_8() {
    let (mut parent, site) = pair();
    let with = |code, severity| renewal(&site, Some(report_of(code, severity)));
    let mut early = with("a", Severity::Warning);
    let mut older = parent.clone();
    older.is_below_level_8 = true;
    report::admit(&older, &mut early, 1_000);
    assert_eq!(early.report, None);
    assert!(send(&mut parent, with("a", Severity::Warning), 1_000));
    assert!(!send(&mut parent, with("a", Severity::Warning), 5_999));
    assert!(send(&mut parent, with("a", Severity::Warning), 6_000));
    assert!(send(&mut parent, with("a", Severity::Critical), 6_000));
    assert!(send(&mut parent, with("b", Severity::Critical), 6_000));
    // The parent's clock was set back.
    assert!(send(&mut parent, with("b", Severity::Critical), 1_000));
}

#[test]
fn report_is_stored_only_for_the_bound_site_and_is_removed_with_it() {
    let (mut parent, site) = pair();
    let request = renewal(&site, Some(SiteReport::default()));
    send(&mut parent, SyncRequest { nonce: 99, ..request.clone() }, 1);
    send(&mut parent, SyncRequest { incarnation: 99, ..request.clone() }, 1);
    assert_eq!(report::all(&parent), []);
    send(&mut parent, request, 1);
    assert_eq!(report::all(&parent).len(), 1);
    parent.apply(1, SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", "a") }));
    assert_eq!(report::all(&parent), []);
}

#[test]
fn thousand_troubled_sites_make_one_short_finding_with_the_critical_first() {
    let mut parent = Cluster::default();
    for nth in 0..1000 {
        let site = Cluster::site_of(&mut parent, &format!("s{nth:03}"), 1);
        let severity = if nth == 999 { Severity::Critical } else { Severity::Warning };
        let report = SiteReport::of(["a", "b", "c", "d"].map(|code| finding(code, severity)));
        send(&mut parent, renewal(&site, Some(report)), 1);
    }
    let [told] = &doctor(&parent, 1)[..] else { panic!("not one finding") };
    assert!(told.contains("own: s999 (a, b, c and more); s000 ("), "{told}");
    assert!(told.ends_with("; and 995 more.") && told.len() < 250, "{told}");
}

#[test]
fn report_keeps_its_bytes() {
    let (mut parent, site) = pair();
    let report = Some(report_of("c", Severity::Critical));
    let request = SyncRequest { report: report.clone(), ..SyncRequest::default() };
    assert!(
        request.encode_to_vec().ends_with(b"\xa2\x01\x0f\x1a\x0d\x0a\x01c\x10\x01\x1a\x06secret")
    );
    send(&mut parent, renewal(&site, report), 7);
    let row = quorate_sites::SiteView::row(&parent, b"ra").unwrap();
    assert_eq!(row, &b"\x0a\x01a\x10\x07\x1a\x0d\x0a\x01c\x10\x01\x1a\x06secret"[..]);
}
