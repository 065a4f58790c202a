//! The simulated operator. It keeps a list of the orders, and does what the findings say.

use bytes::Bytes;
use quorate_duties::{HealthFinding, HealthReport};
use quorate_sim_kit::Failure;
use quorate_sites::{
    KeyLocation, PrefixOrder, SiteChange, SiteEnrolment, SiteSpan,
    health::{self, ParentObservations},
    locate, parent,
};

use super::world::{KEYS, NAMES, PREFIXES, SHARED, World, number_of};
use crate::{
    cluster::{about, grant},
    deliveries::require,
};

/// So many exchanges of each site, on a sound link, deliver and load all that can be.
const SETTLING_EXCHANGES: usize = 150;
/// So many remedies must bring every prefix back.
const REMEDIES_MAX: usize = 40;

/// The arguments of the command of `site` with this verb that a remedy names.
fn arguments<'a>(remedy: &'a str, verb: &str) -> Result<Vec<&'a str>, Failure> {
    let is_named = |command: &'a str| {
        let command = command.strip_prefix("quorate ctl ").unwrap_or(command);
        command.strip_prefix(verb).map(|rest| rest.split_whitespace().collect())
    };
    let found = remedy.split('`').skip(1).step_by(2).find_map(is_named);
    found.ok_or_else(|| Failure { check: format!("a remedy lacks {verb}"), detail: remedy.into() })
}

/// The first of `known` that is among the arguments of a command.
fn named(arguments: &[&str], known: &[&str]) -> Result<usize, Failure> {
    let found = known.iter().position(|it| arguments.contains(it));
    found.ok_or_else(|| Failure {
        check: "a command lacks a name".into(),
        detail: arguments.join(" "),
    })
}

#[expect(clippy::indexing_slicing, reason = "sites and prefixes are found in their lists")]
impl World {
    /// Returns whether the parent has accepted it.
    pub(super) fn order(&mut self, change: SiteChange) -> bool {
        self.parent.cluster.apply(self.now_ms, change).refusal.is_empty()
    }

    pub(super) fn add(&mut self, at: usize, backlog_bytes_max: u64) {
        let name = NAMES[at].to_owned();
        let nonce = self.random.draw();
        self.order(SiteChange::Add(SiteEnrolment {
            name,
            nonce,
            backlog_bytes_max,
            is_insecure: None,
        }));
    }

    pub(super) fn grant(&mut self, prefix: &'static str, at: usize, term_ms: u64) {
        if self.order(grant(prefix, NAMES[at], term_ms)) {
            self.parent.grants.retain(|it, _| !it.starts_with(prefix) && !prefix.starts_with(it));
            self.parent.grants.insert(prefix, (at, term_ms));
        }
    }

    pub(super) fn share(&mut self, prefix: &'static str, at: usize) {
        if self.order(SiteChange::Share(about(prefix, NAMES[at]))) {
            // It has ended the site's lapsed grants of other prefixes that overlap.
            let overlaps =
                |it: &str| it != prefix && (it.starts_with(prefix) || prefix.starts_with(it));
            self.parent.grants.retain(|it, (owner, _)| *owner != at || !overlaps(it));
            self.parent.shares.insert((prefix, at));
        }
    }

    /// The findings of each site, and those of the parent.
    fn findings(&self) -> Vec<(Option<usize>, HealthFinding)> {
        let mut all = Vec::new();
        for (at, site) in self.sites.iter().enumerate() {
            let mut report = HealthReport::default();
            let status = parent::status(&site.cluster, self.now_ms);
            health::examine_site(&status, site.failure.as_ref(), &mut report);
            all.extend(report.findings.into_iter().map(|finding| (Some(at), finding)));
        }
        let mut report = HealthReport::default();
        let is_full = self.parent.cluster.is_full;
        let seen = ParentObservations { watch: &self.watch, is_full, failures: &[] };
        health::examine_parent(
            &parent::status(&self.parent.cluster, self.now_ms),
            seen,
            &mut report,
        );
        all.extend(report.findings.into_iter().map(|finding| (None, finding)));
        all
    }

    /// Runs the commands of one finding. Returns whether any finding names some.
    pub(super) fn follow_a_finding(&mut self) -> Result<bool, Failure> {
        let mut findings = self.findings();
        while !findings.is_empty() {
            let (at, finding) = findings.swap_remove(self.random.index(findings.len()));
            if self.follow(at, &finding)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn follow(&mut self, at: Option<usize>, finding: &HealthFinding) -> Result<bool, Failure> {
        let remedy = &finding.remedy;
        match (finding.code.as_str(), at) {
            ("site-grant-lapsed", _) if remedy.contains('`') => {
                let arguments = arguments(remedy, "site grant")?;
                let term = arguments.iter().find_map(|it| it.strip_suffix("ms")?.parse().ok());
                let prefix = PREFIXES[named(&arguments, &PREFIXES)?];
                self.grant(prefix, named(&arguments, &NAMES)?, term.unwrap_or(0));
            }
            ("site-prefix-withheld", _) => {
                let recovery = arguments(remedy, "site recover")?;
                require(arguments(remedy, "site discard")? == recovery, "commands differ", remedy)?;
                let prefixes = [&PREFIXES[..], &[SHARED]].concat();
                self.decide(named(&recovery, &NAMES)?, prefixes[named(&recovery, &prefixes)?])?;
            }
            ("writes-stranded", None) => {
                arguments(remedy, "site recover")?;
                arguments(remedy, "site discard")?;
                let is_named = |at: &usize| finding.what.contains(&format!(" {} (", NAMES[*at]));
                (0..NAMES.len()).filter(is_named).try_for_each(|at| self.decide(at, ""))?;
            }
            ("site-refused", Some(at)) => {
                arguments(remedy, "site remove NAME --force")?;
                arguments(remedy, "site add")?;
                self.enrol_again(at);
            }
            ("site-held-back", Some(at)) => {
                arguments(remedy, "settings set quota-backend-bytes")?;
                arguments(remedy, "site add NAME --backlog-bytes")?;
                self.parent.cluster.is_full = false;
                if parent::site(&self.parent.cluster, NAMES[at]).is_some() {
                    self.add(at, 1 << 20);
                }
            }
            ("site-cache-full", Some(at)) => {
                arguments(remedy, "settings set quota-backend-bytes")?;
                let quota_bytes = &mut self.sites[at].quota_bytes;
                let is_large = 3 * self.shared_bytes_max > *quota_bytes;
                require(is_large || !self.is_gentle, "history stops a cache", *quota_bytes)?;
                *quota_bytes = 1 << 20;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Removes a site, adds it, and repeats the standing orders.
    pub(super) fn enrol_again(&mut self, at: usize) {
        self.order(SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", NAMES[at]) }));
        self.add(at, 0);
        let is_listed = NAMES.map(|name| parent::site(&self.parent.cluster, name).is_some());
        let grants = self.parent.grants.extract_if(.., |_, (at, _)| is_listed[*at]);
        for (prefix, (at, term_ms)) in grants.collect::<Vec<_>>() {
            self.grant(prefix, at, term_ms);
        }
        let shares = self.parent.shares.extract_if(.., |(_, at)| is_listed[*at]);
        for (prefix, at) in shares.collect::<Vec<_>>() {
            self.share(prefix, at);
        }
    }

    /// Recovers a site's stranded writes under a prefix, and discards the rest.
    fn decide(&mut self, at: usize, prefix: &'static str) -> Result<(), Failure> {
        let before = self.parent.cluster.clone();
        let is_forced = self.random.one_in(2);
        for change in [SiteChange::Recover, SiteChange::Discard] {
            let mut next = Some(Bytes::new());
            while let Some(from) = next {
                let order = PrefixOrder { is_forced, from, ..about(prefix, NAMES[at]) };
                next = self.parent.cluster.apply(self.now_ms, change(order)).next;
            }
        }
        let stranded = before.stranded(NAMES[at]);
        for write in stranded.iter().filter(|it| it.key.starts_with(prefix.as_bytes())) {
            self.owed.remove(&number_of(&write.value));
            if self.parent.cluster.get(&write.key).is_some() {
                self.owed_deletions.remove(&write.key);
            }
        }
        for key in KEYS.map(Bytes::from) {
            let [old, new] = [&before, &self.parent.cluster]
                .map(|parent| number_of(&parent.get(&key).unwrap_or_default()));
            if before.changed_at(&key) == self.parent.cluster.changed_at(&key) {
                continue;
            }
            let is_own = self.owners.get(&old) == Some(&at) && !self.sites[at].was_rolled_back;
            let goes_back = self.is_current && is_own && (1..old).contains(&new);
            require(!goes_back, "a recovery replaces a later put of its site", (&key, old, new))?;
            self.parent.numbers.insert(key, new);
        }
        Ok(())
    }

    /// The first prefix that a site should serve with the parent's values, and does not.
    fn outage(&self) -> Option<(&'static str, usize)> {
        let grants = self.parent.grants.iter().map(|(prefix, (at, _))| (*prefix, *at));
        grants.chain(self.parent.shares.iter().copied()).find(|(prefix, at)| {
            let site = &self.sites[*at].cluster;
            let location = locate(site, &[SiteSpan::prefix(&(*prefix).into())], Some(self.now_ms));
            let is_owner = self.parent.grants.get(prefix).is_some_and(|(owner, _)| owner == at);
            let is_equal =
                |key: &&str| site.get(key.as_bytes()) == self.parent.cluster.get(key.as_bytes());
            !location.is_ok_and(|it| matches!(it, KeyLocation::Site(_)) == is_owner)
                || !KEYS.iter().filter(|key| key.starts_with(prefix)).all(is_equal)
        })
    }

    /// Exchanges on sound links, until every prefix serves or that can no longer be expected.
    fn exchange_all(&mut self) -> Result<(), Failure> {
        for turn in 0..SETTLING_EXCHANGES {
            (0..NAMES.len()).try_for_each(|at| self.exchange(at, false))?;
            self.pass_time();
            // A site learns of a restore within three exchanges.
            if turn >= 3 && self.outage().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Heals the links, and follows findings until every prefix serves. Returns their number.
    pub(super) fn heal(&mut self) -> Result<usize, Failure> {
        for remedies in 0..REMEDIES_MAX {
            self.exchange_all()?;
            self.check_values()?;
            self.check_both_sides_report()?;
            let Some(outage) = self.outage() else { return Ok(remedies) };
            let findings = self.findings();
            let is_about_room = |(_, it): &(_, HealthFinding)| it.code == "site-cache-full";
            let may_need_help = !self.is_gentle || findings.iter().all(is_about_room);
            require(may_need_help, "a mere absence needs an operator", (outage, &findings))?;
            let is_followed = self.follow_a_finding()?;
            require(
                is_followed,
                "a prefix is down, and no finding has a command",
                (outage, findings),
            )?;
        }
        require(false, "the remedies do not help", (self.outage(), self.findings())).map(|()| 0)
    }

    /// Each grant that waits for an operator is a finding at the parent, and at its site.
    fn check_both_sides_report(&self) -> Result<(), Failure> {
        let findings = self.findings();
        for grant in parent::status(&self.parent.cluster, self.now_ms).grants {
            let code = match grant.state() {
                "contested" => "site-grant-lapsed",
                "withheld" => "site-prefix-withheld",
                _ => continue,
            };
            let at = named(&[&grant.site], &NAMES)?;
            let site = &self.sites[at];
            let reports = |place| findings.iter().any(|(at, it)| *at == place && it.code == code);
            let is_excused = site.cluster.is_below_level_8 || site.failure.is_some();
            require(
                reports(None) && (is_excused || reports(Some(at))),
                "a side is silent",
                &grant,
            )?;
        }
        Ok(())
    }
}
