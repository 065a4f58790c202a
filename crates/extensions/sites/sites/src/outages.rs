//! The findings about prefixes that a site does not serve until an operator decides. Both sides
//! report them, with the same commands.

use bytes::Bytes;
use quorate_duties::{HealthFinding, HealthReport, Severity};

use crate::{LinkState, PrefixGrant, SiteRecord, codes, health::some_of, shown};

/// A prefix of a site, and the fact that keeps it closed.
struct Outage<'a> {
    prefix: &'a Bytes,
    site: &'a str,
    term_ms: u64,
    is_lapsed: bool,
    /// A parent below feature level 8 has ended the grant, so there is none to revoke.
    is_ended: bool,
    withheld_for: &'a str,
}

pub(crate) fn examine_site(link: &LinkState, report: &mut HealthReport) {
    let held = link.holdings.iter().map(|held| (held, false));
    let all = held.chain(link.expired.iter().map(|held| (held, true)));
    let outages = all.map(|(held, is_ended)| Outage {
        prefix: &held.prefix,
        site: &link.name,
        term_ms: held.term_ms,
        is_lapsed: held.is_contested || is_ended,
        is_ended,
        withheld_for: &held.withheld_for,
    });
    examine(&outages.collect::<Vec<_>>(), Severity::Critical, report);
    let stranded = (link.stranded_writes > 0).then(|| {
        let count = link.stranded_writes;
        let what = format!("The parent holds {count} stranded writes of {}.", link.name);
        codes::WRITES_STRANDED.finding(Severity::Warning, what)
    });
    report.check("stranded writes", stranded);
}

pub(crate) fn examine_parent(grants: &[PrefixGrant], report: &mut HealthReport) {
    let outages = grants.iter().map(|grant| Outage {
        prefix: &grant.prefix,
        site: &grant.site,
        term_ms: grant.term_ms,
        is_lapsed: grant.is_contested,
        is_ended: false,
        withheld_for: &grant.withheld_for,
    });
    examine(&outages.collect::<Vec<_>>(), Severity::Warning, report);
    let waiting = grants.iter().filter(|grant| grant.is_lapsed && !grant.is_contested);
    let waiting = some_of(waiting.map(|it| format!("{} of {}", shown(&it.prefix), it.site)));
    let waiting = waiting.map(|grants| {
        let what = format!("Grants have lapsed, and resume when their sites return: {grants}.");
        let remedy = "Restore the uplink, and do not write these prefixes at the parent meanwhile.";
        codes::SITE_GRANT_LAPSED.finding(Severity::Warning, what).with_remedy(remedy)
    });
    report.check("lapsed grants", waiting);
}

/// The warning for a grant to `owner` while other sites have not called since they were added. A
/// restored parent learns only from a site's first call which prefixes that site owned.
pub fn warn_of_unheard_sites(sites: &[SiteRecord], owner: &str) -> Option<String> {
    let unheard = sites.iter().filter(|site| site.incarnation == 0 && site.name != owner);
    let names = some_of(unheard.map(|site| site.name.clone()))?;
    Some(format!(
        "some sites have not connected yet ({names}). If this parent was restored and one of them \
         owned the prefix, site {owner} lacks its newest values: revoke the prefix until that site \
         has connected"
    ))
}

fn examine(outages: &[Outage<'_>], severity: Severity, report: &mut HealthReport) {
    let lapsed: Vec<_> = outages.iter().filter(|it| it.is_lapsed).collect();
    let lapsed = lapsed.first().zip(names(&lapsed)).map(|(first, names)| {
        let what =
            format!("Grants have lapsed, and the parent has taken over their keys: {names}.");
        codes::SITE_GRANT_LAPSED.finding(severity, what).with_remedy(first.regranting())
    });
    report.check("lapsed grants", lapsed);
    let withheld: Vec<_> =
        outages.iter().filter(|it| !it.is_lapsed && !it.withheld_for.is_empty()).collect();
    let finding = |(first, names): (&&Outage<'_>, String)| -> HealthFinding {
        let what =
            format!("Prefixes are not served while their newest values may be set aside: {names}.");
        codes::SITE_PREFIX_WITHHELD.finding(severity, what).with_remedy(first.recovering())
    };
    report.check("withheld prefixes", withheld.first().zip(names(&withheld)).map(finding));
}

fn names(outages: &[&Outage<'_>]) -> Option<String> {
    some_of(outages.iter().map(|it| format!("{} of {}", shown(it.prefix), it.site)))
}

impl Outage<'_> {
    fn regranting(&self) -> String {
        let term = match self.term_ms {
            ms if ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
            ms => format!("{ms}ms"),
        };
        let grant = command(&format!("grant --term {term}"), &[self.prefix, self.site.as_bytes()]);
        let keep = if self.is_ended {
            command("share --read-only", &[self.prefix, self.site.as_bytes()])
        } else {
            command("revoke", &[self.prefix])
        };
        format!(
            "At the parent, run {grant} to give the prefix back to the site, or {keep} to keep it. \
             Before a grant, delete the prefix's keys that have leases, or let them expire."
        )
    }

    fn recovering(&self) -> String {
        let [list, recover, discard] = ["stranded", "recover", "discard"]
            .map(|verb| command(verb, &[self.withheld_for.as_bytes(), self.prefix]));
        // Another site may still keep its values, which only a load sends.
        let share = command("share --read-only", &[self.prefix, self.withheld_for.as_bytes()]);
        let fetch = format!(" If none is listed, fetch them with {share}.");
        let fetch = if self.withheld_for == self.site { "" } else { &fetch };
        format!(
            "At the parent, review them with {list}.{fetch} Apply them with {recover}, adding \
             --overwrite if they are newer than the parent's keys. Delete the rest with {discard}."
        )
    }
}

/// A command of `quorate ctl site` that a shell reads back with these arguments.
fn command(verb: &str, arguments: &[&[u8]]) -> String {
    let mut words = vec![format!("quorate ctl site {verb}")];
    if arguments.iter().any(|it| it.starts_with(b"-")) {
        words.push("--".to_owned());
    }
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.:".contains(byte);
    let escaped = |byte: &u8| {
        if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") }
    };
    for argument in arguments {
        let text: String = argument.iter().map(escaped).collect();
        words.push(if argument.iter().all(is_plain) { text } else { format!("$'{text}'") });
    }
    format!("`{}`", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_warns_only_of_other_sites_that_have_never_connected() {
        let sites = [("a", 0), ("b", 7)].map(|(name, incarnation)| SiteRecord {
            name: name.to_owned(),
            incarnation,
            ..SiteRecord::default()
        });
        assert!(warn_of_unheard_sites(&sites, "b").is_some_and(|it| it.contains("yet (a).")));
        assert_eq!(warn_of_unheard_sites(&sites, "a"), None);
    }

    #[test]
    fn printed_command_keeps_a_prefix_as_text() {
        assert_eq!(command("revoke", &[b"/shop/"]), "`quorate ctl site revoke /shop/`");
        let printed = command("revoke", &[b"-a '`;\xff"]);
        assert_eq!(printed, r"`quorate ctl site revoke -- $'-a\x20\x27\x60\x3b\xff'`");
    }
}
