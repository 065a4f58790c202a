//! The health of a member in any mode of consensus: the findings that a backend shows, the
//! report that the member serves, and its answers to peers.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_duties::{
    AppliedState, FULL_DISKS_ALARM_ID, HealthFinding, HealthReport, ListedMember, ProcessHealth,
    QuorumMember, QuorumView,
    Severity::{Critical, Note, Warning},
    codes::{
        members::{CATCHING_UP, CORRUPT_ALARM, MEMBER_WIPED, PEER_REFUSED, QUOTA_ALARM, QUOTA_LOW},
        setup::COMPACTION_OFF,
        space::TENANT_QUOTA_LOW,
    },
};
use quorate_etcd_kv::{StoredSetting, auth::Tenants};
use quorate_etcd_proto::{
    etcdserverpb::{AlarmMember, AlarmType, Member},
    inspect::QuotaUsage,
};

use crate::{clock::wall_clock_ms, dyn_backend::DynBackend, metrics::Metrics};

/// A peer's question for the [`ProcessHealth`], which is answered as JSON.
pub const REPORT_QUESTION: &[u8] = b"\x01report";
/// A peer's question for the wall clock, which is answered as eight bytes, big-endian.
pub const CLOCK_QUESTION: &[u8] = b"\x01clock";

/// A quota is reported from this share on.
const QUOTA_LOW_PERCENT: u64 = 80;
/// The most prefixes that one report names; it takes the fullest.
const TENANT_FINDINGS_MAX: usize = 20;

/// The answer to one of the two questions; `None` for any other.
pub fn answer_peer(backend: &impl DynBackend, metrics: &Metrics, question: &[u8]) -> Option<Bytes> {
    match question {
        CLOCK_QUESTION => Some(wall_clock_ms().to_be_bytes().to_vec().into()),
        REPORT_QUESTION => {
            serde_json::to_vec(&member_health(backend, metrics)).ok().map(Into::into)
        }
        _ => None,
    }
}

/// The codes of the findings in a peer's answer to [`REPORT_QUESTION`].
pub fn reported_codes(answer: &[u8]) -> Option<BTreeSet<String>> {
    let process: ProcessHealth = serde_json::from_slice(answer).ok()?;
    Some(process.health.findings.into_iter().map(|it| it.code).collect())
}

/// The report of a member's process.
pub fn member_health(backend: &(impl DynBackend + ?Sized), metrics: &Metrics) -> ProcessHealth {
    let table = backend.reader().store_table().ok().flatten();
    let joined = table.iter().flat_map(|table| &table.stores).filter(|row| row.member == 0);
    let mut process = ProcessHealth::of(&metrics.subsystems);
    // The checklist knows only the flags.
    if let (StoredSetting::Set(compaction), Some(checklist)) =
        (backend.reader().storage_settings().compaction, &mut process.checklist)
    {
        checklist.findings.retain(|it| it.code != COMPACTION_OFF.name);
        let off = || COMPACTION_OFF.finding(Warning, "Automatic compaction is off.");
        checklist.findings.extend(compaction.is_off().then(off));
    }
    if backend.reader().compact_revision() > 0 {
        let findings = process.checklist.iter_mut().flat_map(|it| &mut it.findings);
        for finding in findings.filter(|it| it.code == COMPACTION_OFF.name) {
            let what = "Automatic compaction is off, but the history has been compacted before.";
            *finding = COMPACTION_OFF.finding(Note, what);
        }
    }
    let reader = backend.reader();
    let applied = AppliedState {
        cluster: backend.identity().cluster_id,
        index: reader.applied().index,
        revision: reader.revision(),
        has_auth: reader.auth().is_enabled(),
    };
    let has_keys = !backend.is_witness() && backend.catching_up().is_none();
    ProcessHealth {
        applied: has_keys.then_some(applied),
        member: backend.identity().member_id,
        clock_ms: wall_clock_ms(),
        members: listed_members(&backend.members()),
        joined_stores: joined.map(|row| row.id).collect(),
        ..process
    }
}

/// Members as a report lists them.
pub fn listed_members(members: &[Member]) -> Vec<ListedMember> {
    let listed = |it: &Member| ListedMember {
        id: it.id,
        name: if it.name.is_empty() { it.peer_ur_ls.join(",") } else { it.name.clone() },
        client_urls: it.client_ur_ls.clone(),
    };
    members.iter().map(listed).collect()
}

/// Examines the quorum, the peers, the alarms and the quota. `votes_needed` is `None` under Raft.
pub fn examine_key_space(
    backend: &impl DynBackend,
    metrics: &Metrics,
    votes_needed: Option<usize>,
    report: &mut HealthReport,
) {
    let me = backend.identity().member_id;
    let status = backend.status();
    let peers = metrics.peers();
    let members = backend.members();
    let seen = members.iter().zip(listed_members(&members)).map(|(it, listed)| QuorumMember {
        id: it.id,
        name: listed.name,
        is_voter: !it.is_learner,
        is_reached: it.id == me
            || peers.iter().any(|(id, peer)| *id == it.id && peer.active.get() > 0),
    });
    let view = QuorumView { me, leader: status.leader, members: seen.collect(), votes_needed };
    report.check("majority and leader", view.findings());
    let member = |id| view.members.iter().find(|it| it.id == id);
    let waits = |why| CATCHING_UP.finding(Warning, format!("The member is catching up: {why}."));
    report.check("catching up", backend.catching_up().map(waits));
    let refused = metrics.refused_peers().into_iter();
    let refused = refused.filter_map(|(id, kind)| Some(refusal(&member(id)?.name, kind)));
    report.check("refused peers", refused);
    let alarm = |alarm: &AlarmMember| {
        let id = alarm.member_id;
        let name = match member(id) {
            Some(member) => member.name.clone(),
            None if id == FULL_DISKS_ALARM_ID => "full disks: no majority has room".to_owned(),
            None => format!("member {id:x}"),
        };
        let code = if alarm.alarm() == AlarmType::Corrupt { &CORRUPT_ALARM } else { &QUOTA_ALARM };
        let kind = alarm.alarm().as_str_name();
        code.finding(Critical, format!("The alarm {kind} is raised for {name}."))
    };
    report.check("alarms", backend.alarms().unwrap_or_default().iter().map(alarm));
    report.check("quota", quota(status.db_size_bytes, status.quota_bytes));
    let reader = backend.reader();
    let risks = metrics.isolation.findings(&reader, status.quota_bytes);
    if !risks.is_empty() || reader.auth().tenants().has_limits() {
        report.check("the tenants' isolation", risks);
    }
    examine_tenants(reader.auth().tenants(), report);
}

/// A tenant at its limit is no danger to the cluster, so no finding is critical.
fn examine_tenants(tenants: &Tenants, report: &mut HealthReport) {
    if !tenants.has_limits() {
        return;
    }
    let mut low: Vec<_> =
        tenants.quotas().filter_map(|usage| tenant_quota(tenants, &usage)).collect();
    low.sort_by_key(|(percent, _)| std::cmp::Reverse(*percent));
    let fullest = low.into_iter().take(TENANT_FINDINGS_MAX);
    let findings = fullest.map(|(_, what)| TENANT_QUOTA_LOW.finding(Warning, what));
    report.check("the tenants' quotas", findings);
}

/// The share in percent and its description, for a prefix that is close to one of its limits.
fn tenant_quota(tenants: &Tenants, usage: &QuotaUsage) -> Option<(u64, String)> {
    let quota = usage.quota.as_ref()?;
    let share = |used: u64, most: u64| used.saturating_mul(100).checked_div(most).unwrap_or(0);
    let QuotaUsage { live_bytes, history_bytes, .. } = *usage;
    let all_bytes_max = tenants.bytes_max_with_history(quota.bytes_max);
    let of_live = share(live_bytes, quota.bytes_max);
    let of_bytes = of_live.max(share(live_bytes + history_bytes, all_bytes_max));
    let of_keys = share(usage.keys, quota.keys_max);
    let percent = Some(of_bytes.max(of_keys)).filter(|it| *it >= QUOTA_LOW_PERCENT)?;
    let prefix = quota.prefix.escape_ascii();
    let what = if of_keys > of_bytes {
        format!("The prefix {prefix} has {} of its {} keys.", usage.keys, quota.keys_max)
    } else if of_live == of_bytes {
        format!("The prefix {prefix} takes {of_live} % of its quota with its live keys.")
    } else {
        let history = share(history_bytes, all_bytes_max);
        format!(
            "The prefix {prefix} takes {of_bytes} % of its quota, its history alone {history} %."
        )
    };
    Some((percent, what))
}

fn refusal(name: &str, kind: &str) -> HealthFinding {
    if kind == "other_directory" {
        let what = format!("{name} has connected with a data directory that is not its own.");
        return MEMBER_WIPED.finding(Warning, what);
    }
    PEER_REFUSED.finding(Warning, format!("A connection of {name} was refused: {kind}."))
}

fn quota(used_bytes: u64, quota_bytes: u64) -> Option<HealthFinding> {
    let percent = used_bytes.saturating_mul(100).checked_div(quota_bytes)?;
    let what = format!("The data takes {percent} % of its quota; at 100 % writes stop.");
    (percent >= QUOTA_LOW_PERCENT)
        .then(|| QUOTA_LOW.finding(if percent >= 95 { Critical } else { Warning }, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_is_reported_from_four_fifths_of_either_limit() {
        let percent = |live_bytes, history_bytes, keys| {
            let quota = quorate_etcd_proto::inspect::Quota {
                prefix: "/a/".into(),
                bytes_max: 1_000,
                keys_max: 10,
            };
            let usage = QuotaUsage { live_bytes, history_bytes, keys, ..QuotaUsage::default() };
            tenant_quota(&Tenants::default(), &QuotaUsage { quota: Some(quota), ..usage })
                .map(|(percent, _)| percent)
        };
        let found = [percent(400, 399, 7), percent(400, 400, 7), percent(0, 0, 9)];
        assert_eq!(found, [None, Some(80), Some(90)]);
    }

    #[test]
    fn quota_warns_from_four_fifths() {
        let found = [79, 80, 95].map(|used| quota(used, 100).map(|it| it.severity));
        assert_eq!(found, [None, Some(Warning), Some(Critical)]);
        assert_eq!(quota(1 << 40, u64::MAX), None);
    }
}
