//! A site's report of its own findings, and the row in which its parent keeps the last one.
//!
//! A site sends its report with every renewal. The parent's member that takes the call bounds the
//! report, since the parent does not trust a site's text, and proposes it only if it is news. A
//! report has no remedies: a site must not put commands before the parent's operator.

use std::cmp::Reverse;

use quorate_duties::{HealthFinding, Severity};

use crate::{
    SiteSpace, SiteView, SyncRequest, codes,
    space::{load, load_all, row_key, save},
};

/// [`SiteReport`] by the site's name.
const REPORT: u8 = b'r';
/// The most findings in a report. It has one for each code, and the gravest first.
pub const REPORTED_FINDINGS_MAX: usize = 8;
/// The longest text of a reported finding.
pub const REPORTED_TEXT_BYTES_MAX: usize = 240;
/// The longest code of a reported finding.
const REPORTED_CODE_BYTES_MAX: usize = 48;
/// Takes the place of a code that is not in kebab case, or too long.
const MALFORMED_CODE: &str = "malformed-code";
/// A report with the same codes and severities is stored again after this time.
const REPORT_REFRESH_MS: u64 = 5_000;
/// A site that has renewed for this long without a report no longer sends any.
pub(crate) const REPORT_LIFE_MS: u64 = 3 * REPORT_REFRESH_MS;

/// The warnings and critical findings of a site's members.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteReport {
    /// The site. The parent sets this.
    #[prost(string, tag = "1")]
    pub site: String,
    /// When the report arrived, by the parent's clock. The parent sets this.
    #[prost(uint64, tag = "2")]
    pub heard_ms: u64,
    /// The findings.
    #[prost(message, repeated, tag = "3")]
    pub findings: Vec<ReportedFinding>,
    /// The number of further codes, for which there was no room.
    #[prost(uint64, tag = "4")]
    pub omitted: u64,
}

/// A [`HealthFinding`] without its remedy.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReportedFinding {
    /// The name of its code.
    #[prost(string, tag = "1")]
    pub code: String,
    /// It is critical, and not a warning.
    #[prost(bool, tag = "2")]
    pub is_critical: bool,
    /// The observation.
    #[prost(string, tag = "3")]
    pub what: String,
}

impl ReportedFinding {
    /// `None` for a note.
    pub(crate) fn of(finding: HealthFinding) -> Option<Self> {
        let HealthFinding { code, severity, what, .. } = finding;
        let is_critical = severity == Severity::Critical;
        (severity != Severity::Note).then_some(Self { code, is_critical, what })
    }

    /// Its urgency.
    pub fn severity(&self) -> Severity {
        if self.is_critical { Severity::Critical } else { Severity::Warning }
    }

    fn bounded(self) -> Self {
        let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
        let is_code = (1..=REPORTED_CODE_BYTES_MAX).contains(&self.code.len())
            && self.code.bytes().all(is_allowed);
        let code = if is_code { self.code } else { MALFORMED_CODE.to_owned() };
        // Backticks mark commands in the console.
        let printable = |c| match c {
            '`' => '\'',
            ' '..='~' => c,
            _ => '?',
        };
        let what = self.what.chars().take(REPORTED_TEXT_BYTES_MAX).map(printable).collect();
        Self { code, is_critical: self.is_critical, what }
    }
}

impl SiteReport {
    /// The report of a site whose members have these findings.
    pub fn of(findings: impl IntoIterator<Item = HealthFinding>) -> Self {
        // The report's arrival disproves that one.
        let findings = findings.into_iter().filter(|it| it.code != codes::SITE_CUT_OFF.name);
        let findings = findings.filter_map(ReportedFinding::of).collect();
        Self { findings, ..Self::default() }.bounded()
    }

    /// The report within its limits, with printable ASCII only.
    fn bounded(mut self) -> Self {
        self.findings.sort_by_key(|finding| Reverse(finding.is_critical));
        let mut findings = Vec::<ReportedFinding>::new();
        let mut omitted = self.omitted;
        for finding in self.findings.into_iter().map(ReportedFinding::bounded) {
            if findings.iter().any(|kept| kept.code == finding.code) {
                continue;
            }
            if findings.len() < REPORTED_FINDINGS_MAX {
                findings.push(finding);
            } else {
                omitted = omitted.saturating_add(1);
            }
        }
        Self { findings, omitted, ..Self::default() }
    }

    /// The texts change with every figure, and do not count.
    fn has_same_codes(&self, other: &Self) -> bool {
        fn kind(finding: &ReportedFinding) -> (&str, bool) {
            (&finding.code, finding.is_critical)
        }
        self.findings.iter().map(kind).eq(other.findings.iter().map(kind))
    }
}

/// At a parent, before `request` is proposed: bounds its report, or takes it out if it is no news.
/// Below feature level 8 it is always taken out, since a member of release 0.5.0 stores none.
pub fn admit(view: &dyn SiteView, request: &mut SyncRequest, now_ms: u64) {
    let is_news = |report: &SiteReport| {
        load::<SiteReport>(view, &key(&request.site)).is_none_or(|stored| {
            now_ms.abs_diff(stored.heard_ms) >= REPORT_REFRESH_MS || !stored.has_same_codes(report)
        })
    };
    let report = request.report.take().filter(|_| view.has_standing_grants());
    request.report = report.map(SiteReport::bounded).filter(is_news);
}

/// Stores the report of an accepted request, if it has one.
pub(crate) fn store(space: &mut dyn SiteSpace, request: &SyncRequest, now_ms: u64) {
    if let Some(report) = request.report.clone() {
        let report = SiteReport { site: request.site.clone(), heard_ms: now_ms, ..report };
        save(space, &key(&request.site), &report);
    }
}

/// Deletes the report of a site that is removed.
pub(crate) fn delete(space: &mut dyn SiteSpace, site: &str) {
    if space.row(&key(site)).is_some() {
        space.delete_row(&key(site));
    }
}

/// The last report of each site that has sent one, by name.
pub fn all(view: &dyn SiteView) -> Vec<SiteReport> {
    load_all(view, &[REPORT])
}

fn key(site: &str) -> Vec<u8> {
    row_key(REPORT, &[site.as_bytes()])
}
