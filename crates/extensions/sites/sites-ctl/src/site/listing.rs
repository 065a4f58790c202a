//! Formats sites, grants, access counts and writes.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    args::coded,
    print::{Answer, Lines, Table},
};
use quorate_sites::{
    AdminReply, KeptSpan, KeyWrite, PrefixGrant, PrefixHolding, SiteRecord,
    fleet::{self, SiteCondition, SiteHealth},
    report::ReportedFinding,
    term::margin_ms,
};
use serde::Serialize;
use serde_json::{Value, json};

/// Rows for the text formats, and the same data as JSON.
pub(super) struct Listing {
    head: &'static [&'static str],
    rows: Vec<Vec<String>>,
    json: Value,
}

impl Answer for Listing {
    fn simple(&self, out: &mut Lines) {
        self.rows.iter().for_each(|row| out.line(row.join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        for row in &self.rows {
            self.head.iter().zip(row).for_each(|(name, cell)| out.quoted(name, cell.as_bytes()));
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        &self.json
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(self.head, self.rows.clone()))
    }
}

/// Bytes as printable ASCII, with escapes.
fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

fn ago(now_ms: u64, then_ms: u64) -> Option<u64> {
    (then_ms > 0).then(|| now_ms.saturating_sub(then_ms))
}

fn heard(ago_ms: Option<u64>) -> String {
    ago_ms.map_or("never heard".to_owned(), |ms| format!("heard {}s ago", ms / 1000))
}

/// The condition, and the codes of both sides' findings.
fn health_text(health: &SiteHealth) -> String {
    let mut codes = Vec::new();
    for finding in health.findings.iter().chain(health.reported()) {
        let code = text(finding.code.as_bytes());
        if !codes.contains(&code) {
            codes.push(code);
        }
    }
    let condition = health.condition();
    if condition == SiteCondition::Unknown {
        "health unknown".to_owned()
    } else if codes.is_empty() {
        condition.name().to_owned()
    } else {
        format!("{} ({})", condition.name(), codes.join("; "))
    }
}

fn findings_json(findings: &[ReportedFinding]) -> Value {
    let finding = |it: &ReportedFinding| {
        let severity = it.severity().name();
        json!({ "code": it.code, "severity": severity, "what": it.what })
    };
    findings.iter().map(finding).collect()
}

fn backlog_text(site: &SiteRecord, now_ms: u64) -> String {
    match site.backlog_writes {
        _ if site.renewed_ms == 0 => "backlog unknown".to_owned(),
        last if fleet::is_silent(site, now_ms) => format!("backlog unknown (last {last})"),
        writes => format!("{writes} in backlog"),
    }
}

pub(super) fn sites(reply: &AdminReply) -> Result<Listing, CliError> {
    if let Some(link) = reply.link.as_ref().filter(|_| reply.sites.is_empty()) {
        let name = text(link.name.as_bytes());
        return Err(coded(
            1,
            format!("this cluster is the site {name}, not a parent: see `site status`"),
        ));
    }
    // A parent of release 0.5.0 sends no health.
    let unknown = SiteHealth::default();
    let by_name: BTreeMap<_, _> = reply.fleet.iter().map(|it| (&it.name, it)).collect();
    let health = |site: &SiteRecord| by_name.get(&site.name).copied().unwrap_or(&unknown);
    let callers = || reply.fleet.iter().filter(|it| it.condition() == SiteCondition::NotAdded);
    // They get no rows, because scripts take a row to mean that the site has been added.
    for caller in callers() {
        let name = text(caller.name.as_bytes());
        output::complain(format_args!("Warning: {name} calls, but is {}", health_text(caller)));
    }
    let row = |site: &SiteRecord| {
        let granted = reply.grants.iter().filter(|grant| grant.site == site.name);
        let granted = granted
            .map(|it| format!("owns {} ({}, epoch {})", text(&it.prefix), it.state(), it.epoch));
        let shared = site.shares.iter().map(|share| {
            format!(
                "caches {}{}",
                text(&share.prefix),
                if share.is_writable { "" } else { " (read-only)" }
            )
        });
        let prefixes: Vec<_> = granted.chain(shared).collect();
        vec![
            format!("{}{}", site.name, if site.is_insecure { " (insecure)" } else { "" }),
            if prefixes.is_empty() { "no prefix".to_owned() } else { prefixes.join("; ") },
            backlog_text(site, reply.now_ms),
            format!("{} stranded", site.stranded_writes),
            heard(ago(reply.now_ms, site.renewed_ms)),
            health_text(health(site)),
        ]
    };
    let site = |site: &SiteRecord| {
        let shares = site
            .shares
            .iter()
            .map(|it| json!({ "prefix": text(&it.prefix), "writable": it.is_writable }));
        let health = health(site);
        let report = health.report.as_ref().map(|report| {
            json!({
                "heard_ms_ago": ago(reply.now_ms, report.heard_ms),
                "findings": findings_json(&report.findings),
                "omitted": report.omitted,
            })
        });
        json!({
            "name": site.name,
            "insecure": site.is_insecure,
            "heard_ms_ago": ago(reply.now_ms, site.renewed_ms),
            "backlog_writes": site.backlog_writes,
            "backlog_bytes": site.backlog_bytes,
            "stranded_writes": site.stranded_writes,
            "shares": shares.collect::<Value>(),
            "condition": health.condition().name(),
            "findings": findings_json(&health.findings),
            "report": report,
        })
    };
    let grant = |grant: &PrefixGrant| {
        json!({
            "prefix": text(&grant.prefix),
            "site": grant.site,
            "epoch": grant.epoch,
            "term_ms": grant.term_ms,
            "state": grant.state(),
        })
    };
    Ok(Listing {
        head: &["SITE", "PREFIXES", "BACKLOG", "STRANDED", "CONTACT", "HEALTH"],
        rows: reply.sites.iter().map(row).collect(),
        json: json!({
            "sites": reply.sites.iter().map(site).collect::<Value>(),
            "not_added": callers().map(|it| it.name.as_str()).collect::<Value>(),
            "grants": reply.grants.iter().map(grant).collect::<Value>(),
        }),
    })
}

pub(super) fn accesses(reply: &AdminReply) -> Listing {
    let mut rows = Vec::new();
    let mut counts = Vec::new();
    for count in &reply.accesses {
        let grant = reply.grants.iter().find(|grant| count.prefix.starts_with(&grant.prefix));
        let prefix = text(&count.prefix);
        let owner = grant.map_or("", |grant| &grant.site);
        let place =
            |name: &str| if name.is_empty() { "the parent".to_owned() } else { name.to_owned() };
        let reads = count.reads;
        let writes = count.writes;
        counts.push(json!({ "prefix": prefix, "site": count.site, "owner": owner, "reads": reads, "writes": writes }));
        rows.push(vec![
            prefix,
            format!("owned by {}", place(owner)),
            format!("at {}", place(&count.site)),
            format!("{reads} reads"),
            format!("{writes} writes"),
        ]);
    }
    Listing {
        head: &["PREFIX", "OWNER", "PLACE", "READS", "WRITES"],
        rows,
        json: json!({ "accesses": counts }),
    }
}

pub(super) fn own_status(reply: &AdminReply) -> Result<Listing, CliError> {
    let error = &reply.link_error;
    let link = reply.link.as_ref().ok_or_else(|| match error.as_str() {
        "" => coded(1, "this cluster is not a site: see `site list`"),
        _ => coded(1, format!("this cluster has not become a site: {}", error.escape_debug())),
    })?;
    let state = |held: &PrefixHolding| {
        let until_ms =
            link.renewed_ms.saturating_add(held.term_ms.saturating_sub(margin_ms(held.term_ms)));
        match held {
            PrefixHolding { is_contested: true, .. } => "contested",
            _ if !held.withheld_for.is_empty() => "withheld",
            PrefixHolding { load_from: Some(_), .. } => "loading",
            PrefixHolding { is_owned: false, .. } => "cached",
            PrefixHolding { released_at: Some(_), .. } => "released",
            _ if held.term_ms > 0 && reply.now_ms >= until_ms => "term over",
            PrefixHolding { is_asked_back: true, .. } => "owned until its leased keys are gone",
            _ => "owned",
        }
    };
    let heard_ms_ago = ago(reply.now_ms, link.heard_ms);
    let backlog = format!(
        "{} writes, {} of {} bytes",
        link.backlog_writes, link.backlog_bytes, link.backlog_bytes_max
    );
    let parent = match link.refusal.as_bytes() {
        [] => heard(heard_ms_ago),
        refusal => format!("{} ({} s ago)", text(refusal), heard_ms_ago.unwrap_or(0) / 1000),
    };
    let own = [("site", link.name.clone()), ("parent", parent), ("backlog", backlog)];
    let failed = (!error.is_empty() && *error != link.refusal)
        .then(|| ("error", error.replace(quorate_cli_common::go::is_invisible, " ")));
    let kept: Vec<_> = reply.kept.iter().map(KeptSpan::shown).collect();
    let unserved = kept.iter().map(|span| ("kept, since the parent may lack it", span.clone()));
    let own = own
        .into_iter()
        .chain(failed)
        .chain(unserved)
        .map(|(name, value)| vec![name.to_owned(), value]);
    let held = link.holdings.iter().map(|held| vec![text(&held.prefix), state(held).to_owned()]);
    let prefixes =
        link.holdings.iter().map(|it| json!({ "prefix": text(&it.prefix), "state": state(it) }));
    Ok(Listing {
        head: &["WHAT", "STATE"],
        rows: own.chain(held).collect(),
        json: json!({
            "name": link.name,
            "heard_ms_ago": heard_ms_ago,
            "refusal": link.refusal,
            "error": error,
            "kept": kept,
            "backlog_writes": link.backlog_writes,
            "backlog_bytes": link.backlog_bytes,
            "prefixes": prefixes.collect::<Value>(),
        }),
    })
}

/// In JSON, keys and values are in base64, as in the answers of etcd's API.
pub(super) fn writes(writes: &[KeyWrite]) -> Listing {
    let kind = |write: &KeyWrite| if write.is_delete { "DELETE" } else { "PUT" };
    let row = |it: &KeyWrite| vec![kind(it).to_owned(), text(&it.key), text(&it.value)];
    let json = |it: &KeyWrite| {
        let key = BASE64_STANDARD.encode(&it.key);
        let value = BASE64_STANDARD.encode(&it.value);
        json!({ "type": kind(it), "key": key, "value": value, "epoch": it.epoch })
    };
    Listing {
        head: &["TYPE", "KEY", "VALUE"],
        rows: writes.iter().map(row).collect(),
        json: json!({ "writes": writes.iter().map(json).collect::<Value>() }),
    }
}
