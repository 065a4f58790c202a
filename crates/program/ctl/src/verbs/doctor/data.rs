//! Whether the members hold the same data.
//!
//! Raft compares only the terms and indexes of entries. After a member has forgotten a vote, two
//! logs can agree in those and differ in their commands, and only the data shows that.

use std::{collections::BTreeMap, time::Duration};

use quorate_duties::{
    HealthFinding, HealthReport, ProcessHealth, Severity::Critical, codes::members::DATA_DIFFERS,
};
use quorate_etcd_proto::etcdserverpb::HashKvRequest;

use super::survey::all_at_once;
use crate::client::session::Session;

type Processes = BTreeMap<String, ProcessHealth>;

/// A hash reads the whole history, so a larger key space is compared by its revisions only.
const HASHED_BYTES_MAX: u64 = 256 << 20;
/// A member that takes longer for its hash is left out.
const HASH_WAIT: Duration = Duration::from_secs(3);

/// The members that report their data, if they are of one cluster.
fn members(processes: &Processes) -> Vec<(&String, &ProcessHealth)> {
    let all: Vec<_> = processes.iter().filter(|it| it.1.applied.is_some()).collect();
    let cluster = |it: &(&String, &ProcessHealth)| it.1.applied.map(|it| it.cluster);
    let is_one = all.iter().all(|it| cluster(it) == all.first().and_then(cluster));
    if is_one && all.len() > 1 { all } else { Vec::new() }
}

/// Compares the revisions of the members that have applied the same part of the log.
pub(super) fn compare_revisions(processes: &Processes) -> HealthReport {
    let revisions = members(processes).into_iter().filter_map(|(name, process)| {
        let applied = process.applied?;
        Some((format!("At index {}, the revision", applied.index), applied.revision, name.clone()))
    });
    report("revisions of all members", revisions)
}

/// Compares the members' hashes at the newest revision that all have. `given` has the endpoints, by
/// member, that may get the user's credentials.
pub(super) async fn compare_hashes(
    session: &Session,
    processes: &Processes,
    given: &BTreeMap<u64, String>,
) -> HealthReport {
    let mut members = members(processes);
    members.retain(|it| it.1.space.get("keys").is_some_and(|it| it.used_bytes <= HASHED_BYTES_MAX));
    let applied = members.iter().filter_map(|it| it.1.applied);
    let revision = applied.clone().map(|it| it.revision).min().unwrap_or_default();
    let needs_credentials = applied.clone().any(|it| it.has_auth);
    let asked = members.iter().filter_map(|(name, process)| {
        let (session, endpoint) = if let Some(endpoint) = given.get(&process.member) {
            (session.clone(), endpoint.clone())
        } else {
            let listed = process.members.iter().find(|it| it.id == process.member)?;
            let url = listed.client_urls.first().filter(|_| !needs_credentials)?;
            (session.anonymous(), url.clone())
        };
        Some(((*name).clone(), process.member, session, endpoint))
    });
    let asked: Vec<_> = asked.collect();
    if asked.len() < 2 {
        return HealthReport::default();
    }
    let calls = asked.into_iter().map(|(name, member, session, endpoint)| async move {
        let call =
            async { session.connect_to(&endpoint).await?.unary(&HashKvRequest { revision }).await };
        let answer = tokio::time::timeout(HASH_WAIT, call).await.ok()?.ok()?;
        // Hashes are comparable only if they begin at the same compaction.
        let from = answer.compact_revision.max(0);
        let subject = format!("From revision {from} to {revision}, the hash");
        (answer.header?.member_id == member).then_some((subject, answer.hash.into(), name))
    });
    report("hashes of all members", all_at_once(calls).await.into_iter().flatten())
}

/// Finds the subjects for which members have different values. Each item is a subject, a value and
/// a member's name. The check counts only if two members have a subject in common.
fn report(check: &str, values: impl Iterator<Item = (String, i64, String)>) -> HealthReport {
    let mut subjects = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (subject, value, name) in values {
        subjects.entry(subject).or_default().entry(value).or_default().push(name);
    }
    let mut report = HealthReport::default();
    for (subject, values) in &subjects {
        if values.values().map(Vec::len).sum::<usize>() > 1 {
            report.check(check, difference(subject, values));
        }
    }
    report
}

fn difference(subject: &str, values: &BTreeMap<i64, Vec<String>>) -> Option<HealthFinding> {
    let held = values.iter().map(|(value, names)| format!("{value} at {}", names.join(", ")));
    let what = format!("{subject} is {}.", held.collect::<Vec<_>>().join("; "));
    (values.len() > 1).then(|| DATA_DIFFERS.finding(Critical, what))
}

#[cfg(test)]
mod tests {
    use quorate_duties::AppliedState;

    use super::*;

    /// Each member is its cluster, its applied index and its revision.
    fn found(members: [(u64, u64, i64); 3]) -> Vec<String> {
        let process = |(cluster, index, revision)| ProcessHealth {
            applied: Some(AppliedState { cluster, index, revision, has_auth: false }),
            ..ProcessHealth::default()
        };
        let processes = ["a", "b", "c"].map(String::from).into_iter().zip(members.map(process));
        compare_revisions(&processes.collect()).findings.into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn revisions_are_compared_at_one_index_of_one_cluster() {
        let expected = "At index 38, the revision is 9 at b, c; 11 at a.";
        assert_eq!(found([(1, 38, 11), (1, 38, 9), (1, 38, 9)]), [expected]);
        assert!(found([(1, 40, 11), (1, 38, 9), (1, 38, 9)]).is_empty());
        assert!(found([(2, 38, 11), (1, 38, 9), (1, 38, 9)]).is_empty());
    }
}
