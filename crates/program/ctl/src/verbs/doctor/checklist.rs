//! `doctor --production`: the processes' own checklists, and what only the whole cluster shows.

use std::collections::BTreeMap;

use quorate_cli_common::flags::values::host_of;
use quorate_duties::{
    HealthFinding, HealthReport, ProcessHealth,
    Severity::Warning,
    codes::{
        process::NOT_EXAMINED,
        setup::{
            AUTHENTICATION_OFF, BACKUPS_OFF, HOST_SHARED, ORIGINS_OPEN, TLS_OFF, TOO_FEW_MEMBERS,
        },
    },
};
use quorate_etcd_proto::etcdserverpb::{AuthStatusRequest, Member, MemberListRequest};
use quorate_raft::NodeId;

use crate::client::session::Session;

/// The items of the checklist that no process can see.
pub(super) const UNSEEN: &str = "Check by hand: the supervisor, probes and alerts, that an \
    unmounted disk bootstraps no cluster, the size of the quota, the clients' endpoints, zones, \
    encrypted volumes, where the private keys are kept, and rehearsals of a restore, the remedies \
    and an upgrade.";

/// What etcd's API tells of the cluster, in every release. An error is the reason for a gap.
#[derive(Debug)]
pub(super) struct ClusterFacts {
    members: Result<Vec<Member>, String>,
    has_auth: Result<bool, String>,
}

impl ClusterFacts {
    pub(super) async fn ask(session: &Session) -> Self {
        let members = session.unary(&MemberListRequest { linearizable: false }).await;
        let auth = session.unary(&AuthStatusRequest {}).await;
        Self {
            members: members.map(|it| it.members).map_err(|it| it.text),
            has_auth: auth.map(|it| it.enabled).map_err(|it| it.text),
        }
    }

    /// The findings about the cluster as a whole.
    pub(super) fn examine(&self) -> HealthReport {
        let mut report = HealthReport::default();
        let gap = |subject, why| NOT_EXAMINED.finding(Warning, format!("{subject}: {why}"));
        match &self.members {
            Ok(members) => examine_members(members, &mut report),
            Err(why) => report.findings.push(gap("The members are not known", why)),
        }
        if let Err(why) = &self.has_auth {
            report.findings.push(gap("It is not known whether authentication is on", why));
        }
        report
    }

    /// The findings of `process` that count in a cluster of `all`.
    pub(super) fn examine_process<'p>(
        &self,
        process: &ProcessHealth,
        mut all: impl Iterator<Item = &'p ProcessHealth>,
    ) -> HealthReport {
        let Some(mut report) = process.checklist.clone() else {
            return self.without_checklist(process);
        };
        // A member without a checklist may be the one that takes them.
        let lacks_backups = |it: &ProcessHealth| {
            let findings = it.checklist.iter().flat_map(|it| &it.findings);
            findings.into_iter().any(|it| it.code == BACKUPS_OFF.name)
        };
        let has_no_backups = all.all(|it| it.member == 0 || lacks_backups(it));
        let is_open = self.has_auth == Ok(false);
        report.findings.retain(|it| {
            let needs_auth = it.code == ORIGINS_OPEN.name || it.remedy == AUTHENTICATION_OFF.remedy;
            (is_open || !needs_auth) && (has_no_backups || it.code != BACKUPS_OFF.name)
        });
        report
    }

    fn without_checklist(&self, process: &ProcessHealth) -> HealthReport {
        let what = "No checklist was reported, so syncs, disk, build, open files, peer \
                    certificates, origins, compaction and backups are not known.";
        let remedy = "Release 0.2.0 reports none, and passes none on: upgrade, or read the flags.";
        let gap = NOT_EXAMINED.finding(Warning, what);
        let mut findings = vec![if process.is_codes_only { gap } else { gap.with_remedy(remedy) }];
        let listed = self.members.iter().flatten().find(|it| it.id == process.member);
        if listed.is_some_and(|it| has_plain(&it.client_ur_ls)) {
            findings.push(TLS_OFF.finding(Warning, "Clients are served without TLS."));
        }
        if listed.is_some() && self.has_auth == Ok(false) {
            findings.push(AUTHENTICATION_OFF.finding(Warning, "Authentication is off."));
        }
        HealthReport { checked: Vec::new(), findings }
    }
}

fn has_plain(urls: &[String]) -> bool {
    urls.iter().any(|url| url.starts_with("http://"))
}

fn examine_members(members: &[Member], report: &mut HealthReport) {
    let name =
        |it: &Member| if it.name.is_empty() { format!("{:x}", it.id) } else { it.name.clone() };
    let voters = || members.iter().filter(|it| !it.is_learner);
    let count = voters().filter(|it| !NodeId(it.id).is_witness()).count();
    let few = || TOO_FEW_MEMBERS.finding(Warning, format!("Voters with the data: {count} of 3."));
    report.check("number of members", (count < 3).then(few));
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for member in voters() {
        if let Some(url) = member.peer_ur_ls.first() {
            hosts.entry(host_of(url)).or_default().push(name(member));
        }
    }
    let shared = |(host, names): (&str, Vec<String>)| -> Option<HealthFinding> {
        let what = format!("{} share the host {host}.", names.join(", "));
        (names.len() > 1).then(|| HOST_SHARED.finding(Warning, what))
    };
    report.check("hosts", hosts.into_iter().filter_map(shared));
    let plain: Vec<_> = members.iter().filter(|it| has_plain(&it.peer_ur_ls)).map(name).collect();
    let what = format!("An http:// peer URL is listed for {}.", plain.join(", "));
    report.check("TLS", (!plain.is_empty()).then(|| TLS_OFF.finding(Warning, what)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(peers: &[&str], has_auth: Result<bool, String>) -> ClusterFacts {
        let member = |(id, url): (u64, &&str)| Member {
            id,
            peer_ur_ls: vec![(*url).to_owned()],
            client_ur_ls: vec![(*url).to_owned()],
            ..Member::default()
        };
        ClusterFacts { members: Ok((1..).zip(peers).map(member).collect()), has_auth }
    }

    fn codes(report: &HealthReport) -> String {
        report.findings.iter().map(|it| it.code.as_str()).collect::<Vec<_>>().join(" ")
    }

    fn process(findings: &[HealthFinding]) -> ProcessHealth {
        let checklist = Some(HealthReport { checked: Vec::new(), findings: findings.to_vec() });
        ProcessHealth { member: 1, checklist, ..ProcessHealth::default() }
    }

    #[test]
    fn three_hosts_under_tls_pass() {
        let found = |peers: &[&str]| codes(&facts(peers, Ok(true)).examine());
        assert_eq!(found(&["https://a:1", "https://b:1", "https://c:1"]), "");
        assert_eq!(found(&["https://a:1", "http://a:2"]), "too-few-members host-shared tls-off");
    }

    #[test]
    fn authentication_and_one_members_backups_count_for_all() {
        let lacks =
            [AUTHENTICATION_OFF, ORIGINS_OPEN, BACKUPS_OFF].map(|it| it.finding(Warning, ""));
        let bare = process(&lacks);
        let backed = process(&[]);
        let found = |has_auth, other: &ProcessHealth| {
            codes(&facts(&[], Ok(has_auth)).examine_process(&bare, [&bare, other].into_iter()))
        };
        assert_eq!(found(false, &bare), "authentication-off origins-open backups-off");
        assert_eq!(found(true, &backed), "");
    }

    #[test]
    fn what_is_not_known_is_no_pass() {
        let old = ProcessHealth { member: 1, ..ProcessHealth::default() };
        let report = facts(&["http://a:1"], Ok(false)).examine_process(&old, [&old].into_iter());
        assert_eq!(codes(&report), "not-examined tls-off authentication-off");
        let silent = ClusterFacts { members: Err("down".into()), has_auth: Err("down".into()) };
        assert_eq!(codes(&silent.examine()), "not-examined not-examined");
    }
}
