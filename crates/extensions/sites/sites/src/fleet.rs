//! The health of each site, as its parent knows it: the parent's findings about the site, and the
//! site's own [report](crate::report). The doctor, the metrics, `site list` and the console all
//! show this one view.

use std::collections::BTreeMap;

use quorate_duties::{HealthReport, Severity, span_text};

use crate::{
    AdminReply, SiteRecord, codes,
    health::{CUT_OFF_MS, ParentObservations, examine_parent, some_of},
    report::{REPORT_LIFE_MS, ReportedFinding, SiteReport},
};

/// The parent's finding about a site's report names this many of its codes.
const CODES_NAMED_MAX: usize = 3;

/// A site's health in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SiteCondition {
    /// The site is heard, and the parent has no finding about it, but no current report either.
    Unknown = 0,
    /// The site is heard, and neither side has a finding.
    Healthy = 1,
    /// The site is heard, and one side has a finding.
    Troubled = 2,
    /// The site has not renewed for [`CUT_OFF_MS`], or never. Its figures are the last known ones.
    Silent = 3,
    /// A caller uses this name, but the parent has no such site, as after a restore.
    NotAdded = 4,
}

/// The health of one site.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteHealth {
    /// The site.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The summary.
    #[prost(enumeration = "SiteCondition", tag = "2")]
    pub condition: i32,
    /// The parent's findings about the site.
    #[prost(message, repeated, tag = "3")]
    pub findings: Vec<ReportedFinding>,
    /// The site's own findings at its last contact. `None`: it reported none then.
    #[prost(message, optional, tag = "4")]
    pub report: Option<SiteReport>,
}

impl SiteCondition {
    /// Its name in output and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Healthy => "healthy",
            Self::Troubled => "troubled",
            Self::Silent => "silent",
            Self::NotAdded => "not-added",
        }
    }
}

impl SiteHealth {
    /// The site's own findings.
    pub fn reported(&self) -> &[ReportedFinding] {
        self.report.as_ref().map_or(&[], |report| &report.findings)
    }
}

/// Whether a site's figures at its parent are too old to stand for the present ones.
pub fn is_silent(site: &SiteRecord, now_ms: u64) -> bool {
    site.renewed_ms == 0 || now_ms.saturating_sub(site.renewed_ms) >= CUT_OFF_MS
}

/// The health of every site in `status`, in its order, and then of the refused callers that it
/// lacks. `status` is [`crate::parent::status`].
pub fn survey(
    status: &AdminReply,
    reports: Vec<SiteReport>,
    seen: ParentObservations<'_>,
) -> Vec<SiteHealth> {
    let mut reports: BTreeMap<_, _> = reports.into_iter().map(|it| (it.site.clone(), it)).collect();
    let mut failures: BTreeMap<_, _> = seen.failures.iter().map(|it| (&it.0, it)).collect();
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    for grant in &status.grants {
        grants.entry(&grant.site).or_default().push(grant.clone());
    }
    // The parent's findings about a site are those that it would have with no other site.
    let findings_about = |alone: &AdminReply, failures: &[_]| -> Vec<_> {
        let mut report = HealthReport::default();
        examine_parent(alone, ParentObservations { failures, ..seen }, &mut report);
        report.findings.into_iter().filter_map(ReportedFinding::of).collect()
    };
    let now_ms = status.now_ms;
    let mut fleet = Vec::new();
    for site in &status.sites {
        let grants = grants.remove(&site.name).unwrap_or_default();
        let alone = AdminReply { now_ms, sites: vec![site.clone()], grants, ..Default::default() };
        let failure = failures.remove(&site.name);
        let findings = findings_about(&alone, failure.map_or(&[], std::slice::from_ref));
        let is_current = |it: &SiteReport| site.renewed_ms.abs_diff(it.heard_ms) < REPORT_LIFE_MS;
        let report = reports.remove(&site.name).filter(is_current);
        let condition = condition(site, now_ms, &findings, report.as_ref()).into();
        fleet.push(SiteHealth { name: site.name.clone(), condition, findings, report });
    }
    fleet.extend(failures.into_iter().map(|(name, failure)| SiteHealth {
        name: name.clone(),
        condition: SiteCondition::NotAdded.into(),
        findings: findings_about(&AdminReply::default(), std::slice::from_ref(failure)),
        report: None,
    }));
    fleet
}

fn condition(
    site: &SiteRecord,
    now_ms: u64,
    findings: &[ReportedFinding],
    report: Option<&SiteReport>,
) -> SiteCondition {
    // The finding goes by the monotonic clock, and so covers a wall clock that was set back.
    let is_cut_off = findings.iter().any(|finding| finding.code == codes::SITE_CUT_OFF.name);
    match report {
        _ if is_cut_off || is_silent(site, now_ms) => SiteCondition::Silent,
        _ if !findings.is_empty() => SiteCondition::Troubled,
        Some(report) if report.findings.is_empty() => SiteCondition::Healthy,
        Some(_) => SiteCondition::Troubled,
        None => SiteCondition::Unknown,
    }
}

/// Adds the parent's findings about its sites' reports: at most two, however many sites there are.
///
/// They are never critical, so a site's trouble does not fail the parent's doctor. They have none
/// of a site's text, which may name its users and prefixes, since any user may read findings.
pub fn examine(fleet: &[SiteHealth], now_ms: u64, report: &mut HealthReport) {
    let has_critical = |site: &&SiteHealth| site.reported().iter().any(|it| it.is_critical);
    let troubled = fleet.iter().filter(|site| !site.reported().is_empty());
    let (critical, others): (Vec<_>, Vec<_>) = troubled.partition(has_critical);
    let item = |site: &SiteHealth| {
        let codes: Vec<_> =
            site.reported().iter().take(CODES_NAMED_MAX).map(|it| it.code.as_str()).collect();
        let more = if site.reported().len() > codes.len() { " and more" } else { "" };
        let age = match &site.report {
            Some(report) if site.condition() == SiteCondition::Silent => {
                format!(", {} ago", span_text(now_ms.saturating_sub(report.heard_ms) / 1000))
            }
            Some(_) | None => String::new(),
        };
        format!("{} ({}{more}{age})", site.name, codes.join(", "))
    };
    let troubled = some_of(critical.into_iter().chain(others).map(item)).map(|sites| {
        let what = format!("Sites report findings of their own: {sites}.");
        codes::SITE_TROUBLED.finding(Severity::Warning, what)
    });
    let is_heard = |site: &&SiteHealth| {
        !matches!(site.condition(), SiteCondition::Silent | SiteCondition::NotAdded)
    };
    let unknown = fleet.iter().filter(is_heard).filter(|site| site.report.is_none());
    let unknown = some_of(unknown.map(|site| site.name.clone())).map(|sites| {
        let what = format!("The health of these sites is unknown: {sites}.");
        codes::SITE_HEALTH_UNKNOWN.finding(Severity::Note, what)
    });
    report.check("the sites' own findings", troubled.into_iter().chain(unknown));
}
