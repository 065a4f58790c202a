//! The findings of a site and of a parent, from their state and a member's observations.

use quorate_duties::{FindingCode, HealthReport, Severity, span_text};

use crate::{
    AdminReply, KeptSpan, LinkState, SiteRecord, codes, outages, parent::SilenceWatch, prefix_end,
    shown, term,
};

pub use crate::outages::warn_of_unheard_sites;

/// A link that is silent for so long is cut.
pub const CUT_OFF_MS: u64 = 10_000;
/// A finding about many sites or prefixes names this many of them.
const NAMED_MAX: usize = 5;

/// The reason why a site is not in sync with its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// No member of the parent answers.
    Unreachable,
    /// One side does not accept the other's certificate.
    Certificate,
    /// The parent does not follow this site, or this cluster cannot become it.
    Refused,
    /// The parent takes no more of the backlog.
    HeldBack,
    /// A load would overwrite keys that the site cannot set aside.
    Withheld,
    /// The site has no room for the changes of a cache, or for the load of a grant.
    CacheFull,
}

/// A member's last failure to exchange with the parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkFailure {
    /// Its kind.
    pub fault: LinkFault,
    /// The error.
    pub text: String,
}

/// Joins the first few of `items`. `None` if there is none.
pub(crate) fn some_of(items: impl IntoIterator<Item = String>) -> Option<String> {
    let mut items = items.into_iter();
    let named: Vec<_> = items.by_ref().take(NAMED_MAX).collect();
    match items.count() {
        _ if named.is_empty() => None,
        0 => Some(named.join("; ")),
        more => Some(format!("{}; and {more} more", named.join("; "))),
    }
}

fn is_nearly_full(bytes: u64, bytes_max: u64) -> bool {
    bytes_max > 0 && bytes >= bytes_max - bytes_max / 5
}

impl KeptSpan {
    /// The keys, for a message.
    pub fn shown(&self) -> String {
        let start = &self.span.start;
        let end = &self.span.end;
        match end {
            _ if *end == prefix_end(start) => shown(start),
            Some(end) => format!("{} up to {}", shown(start), shown(end)),
            None => format!("{} and on", shown(start)),
        }
    }
}

/// Examines a site, or a cluster that is configured to become one. `status` is
/// [`crate::parent::status`].
pub fn examine_site(status: &AdminReply, failure: Option<&LinkFailure>, report: &mut HealthReport) {
    let link = status.link.clone().unwrap_or_default();
    let now_ms = status.now_ms;
    let silent_ms = now_ms.saturating_sub(link.heard_ms);
    let is_silent = status.link.is_some() && silent_ms >= CUT_OFF_MS;
    let cut_off = |cause: &str| {
        let since = match link.heard_ms {
            0 => "has never reached its parent".to_owned(),
            _ => format!("has not reached its parent for {} s", silent_ms / 1000),
        };
        codes::SITE_CUT_OFF.finding(Severity::Warning, format!("The site {since}{cause}."))
    };
    let refused = |why: &str| {
        let what = format!("The site serves no prefix: {why}.");
        codes::SITE_REFUSED.finding(Severity::Critical, what)
    };
    let of_failure = |LinkFailure { fault, text }: &LinkFailure| {
        let finding = |code: &FindingCode, what: &str| {
            Some(code.finding(Severity::Warning, format!("{what}: {text}.")))
        };
        match fault {
            LinkFault::Unreachable => is_silent.then(|| cut_off(&format!(": {text}"))),
            LinkFault::Certificate => finding(&codes::SITE_CERTIFICATE, "The uplink is refused"),
            LinkFault::Refused => Some(refused(text)),
            LinkFault::HeldBack => finding(&codes::SITE_HELD_BACK, "The backlog waits"),
            LinkFault::Withheld => finding(&codes::SITE_KEEPS_KEYS, "A prefix is not served"),
            LinkFault::CacheFull => finding(&codes::SITE_CACHE_FULL, "A copy is out of date"),
        }
    };
    let of_link = failure
        .and_then(of_failure)
        .or_else(|| is_silent.then(|| cut_off("")))
        .or_else(|| (!link.refusal.is_empty()).then(|| refused(&link.refusal)));
    report.check("the uplink to the parent", of_link);
    examine_terms(&link, now_ms, report);
    outages::examine_site(&link, report);

    let bytes = link.backlog_bytes;
    let bytes_max = link.backlog_bytes_max;
    let severity = if bytes >= bytes_max { Severity::Critical } else { Severity::Warning };
    let what = format!("The site's backlog has {bytes} of {bytes_max} bytes.");
    let full = is_nearly_full(bytes, bytes_max);
    report.check("the backlog", full.then(|| codes::SITE_BACKLOG_FULL.finding(severity, what)));

    let kept = some_of(status.kept.iter().map(KeptSpan::shown)).map(|spans| {
        let what = format!("The site has keys that its parent may lack: {spans}.");
        codes::SITE_KEEPS_KEYS.finding(Severity::Warning, what)
    });
    report.check("keys that the parent may lack", kept);
}

fn examine_terms(link: &LinkState, now_ms: u64, report: &mut HealthReport) {
    let mut over = Vec::new();
    let mut ending = Vec::new();
    let spent_ms = now_ms.saturating_sub(link.renewed_ms);
    for held in link.holdings.iter().filter(|held| held.is_owned && held.term_ms > 0) {
        let prefix = shown(&held.prefix);
        let margin_ms = term::margin_ms(held.term_ms);
        if !term::is_running(held.term_ms, margin_ms, link.renewed_ms, now_ms) {
            over.push(prefix);
        } else if spent_ms >= (held.term_ms / 2).max(CUT_OFF_MS) {
            let left_ms = held.term_ms.saturating_sub(margin_ms + spent_ms);
            ending.push(format!("{prefix} in {} s", left_ms / 1000));
        }
    }
    let over = some_of(over).map(|prefixes| {
        let what = format!("By this member's clock the term of the grant is over for {prefixes}.");
        codes::SITE_TERM_OVER.finding(Severity::Critical, what)
    });
    let ending = some_of(ending).map(|prefixes| {
        let what = format!("Without a renewal the site stops serving {prefixes}.");
        codes::SITE_TERM_ENDING.finding(Severity::Warning, what)
    });
    report.check("the terms of grants", over.into_iter().chain(ending));
}

/// The observations of a parent's member that are not part of the state.
#[derive(Clone, Copy, Debug)]
pub struct ParentObservations<'a> {
    /// The sites' silence.
    pub watch: &'a SilenceWatch,
    /// The alarm NOSPACE is raised.
    pub is_full: bool,
    /// The sites whose recent calls this member has refused or held back, and why.
    pub failures: &'a [(String, LinkFailure)],
}

/// Examines a parent. `status` is [`crate::parent::status`].
pub fn examine_parent(
    status: &AdminReply,
    seen: ParentObservations<'_>,
    report: &mut HealthReport,
) {
    outages::examine_parent(&status.grants, report);
    let mut check = |subject: &str, code: &FindingCode, lead: &str, items: Vec<String>| {
        let what = some_of(items).map(|items| format!("{lead}: {items}."));
        report.check(subject, what.map(|what| code.finding(Severity::Warning, what)));
    };
    let sites = |describe: &dyn Fn(&SiteRecord) -> Option<String>| -> Vec<String> {
        let item = |site: &SiteRecord| Some(format!("{} ({})", site.name, describe(site)?));
        status.sites.iter().filter_map(item).collect()
    };
    let failed = |fault: LinkFault| -> Vec<String> {
        let failures = seen.failures.iter().filter(|(_, failure)| failure.fault == fault);
        failures.map(|(site, failure)| format!("{site} ({})", failure.text)).collect()
    };
    // The wall clock covers the time before this member started.
    let silent_ms = |site: &SiteRecord| match seen.watch.silent_ms(&site.name) {
        ms if ms < CUT_OFF_MS => None,
        ms if site.renewed_ms == 0 => Some(ms),
        ms => Some(ms.max(status.now_ms.saturating_sub(site.renewed_ms))),
    };

    let subject = "the links of sites";
    let silent = sites(&|site| Some(format!("{} s", silent_ms(site)? / 1000)));
    check(subject, &codes::SITE_CUT_OFF, "Sites are silent", silent);
    check(subject, &codes::SITE_REFUSED, "Sites are refused", failed(LinkFault::Refused));
    let unproven = failed(LinkFault::Certificate);
    check(subject, &codes::SITE_CERTIFICATE, "Callers are not accepted as sites", unproven);

    let ending =
        status.grants.iter().filter(|it| it.term_ms > 0 && !it.is_lapsed).filter_map(|grant| {
            let at = status.sites.binary_search_by(|site| site.name.cmp(&grant.site)).ok()?;
            let spent_ms =
                silent_ms(status.sites.get(at)?).filter(|ms| *ms >= grant.term_ms / 2)?;
            let prefix = shown(&grant.prefix);
            let spent = spent_ms / 1000;
            let term = grant.term_ms / 1000;
            Some(format!("{prefix} of {} ({spent} s of {term} s)", grant.site))
        });
    let lead = "Grants are not renewed";
    check("the terms of grants", &codes::SITE_TERM_ENDING, lead, ending.collect());

    let stranded = sites(&|site| {
        let is_full = site.stranded_bytes >= site.backlog_bytes_max;
        let bound = if is_full { ", which is the bound: its backlog waits" } else { "" };
        (site.stranded_writes > 0).then(|| format!("{}{bound}", site.stranded_writes))
    });
    check("stranded writes", &codes::WRITES_STRANDED, "Sites have stranded writes", stranded);

    let subject = "the backlogs of sites";
    let age = |site: &SiteRecord| {
        silent_ms(site).map_or_default(|ms| format!(", {} ago", span_text(ms / 1000)))
    };
    let full = sites(&|site @ SiteRecord { backlog_bytes, backlog_bytes_max, .. }| {
        is_nearly_full(*backlog_bytes, *backlog_bytes_max)
            .then(|| format!("{backlog_bytes} of {backlog_bytes_max} bytes{}", age(site)))
    });
    check(subject, &codes::SITE_BACKLOG_FULL, "Backlogs are nearly full", full);
    let held_back = if seen.is_full {
        sites(&|site| {
            (site.backlog_writes > 0)
                .then(|| format!("{} writes{}", site.backlog_writes, age(site)))
        })
    } else {
        failed(LinkFault::HeldBack)
    };
    check(subject, &codes::SITE_HELD_BACK, "The parent has no room for backlogs", held_back);
}
