//! The cluster as `top` sees it: each endpoint's latest probe result, and the history since `top`
//! started.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Instant,
};

use quorate_etcd_proto::etcdserverpb::Member;
use quorate_sorted::SharedSort;

use super::probe::{ProbeResult, Report};

/// The most samples, and the most events, that are kept.
pub(super) const TOP_HISTORY_MAX: usize = 512;

/// The whole cluster in one interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) commits_per_second: u64,
    pub(super) reads_per_second: u64,
    /// The slowest member's.
    pub(super) request_p99_us: u64,
    /// The term of its leader, if it had one.
    pub(super) led_term: Option<u64>,
}

/// The leader, its term, and when `top` first saw it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) seen_since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Cluster {
    given: Vec<String>,
    results: BTreeMap<String, ProbeResult>,
    /// The cluster id of the first member that responded.
    pub(super) id: Option<u64>,
    /// Sorted by name.
    pub(super) members: Vec<Member>,
    pub(super) leadership: Option<Leadership>,
    /// The newest first.
    pub(super) events: VecDeque<(Instant, String)>,
    /// The newest first.
    pub(super) samples: VecDeque<Sample>,
}

impl Cluster {
    pub(super) fn new(given: Vec<String>) -> Self {
        Self { given, ..Self::default() }
    }

    /// The endpoints to probe: the given ones, and every member's.
    pub(super) fn endpoints(&self) -> BTreeSet<String> {
        let listed = self.members.iter().filter_map(|member| self.endpoint_of(member));
        self.given.iter().chain(listed).cloned().collect()
    }

    /// The endpoint at which a member is probed. A given endpoint is preferred, since the
    /// advertised one may be unreachable from here.
    pub(super) fn endpoint_of<'a>(&'a self, member: &'a Member) -> Option<&'a String> {
        let reaches_member = |given: &&String| match self.results.get(*given) {
            Some(Ok(report)) => report.header.member_id == member.id,
            Some(Err(_)) | None => {
                member.client_ur_ls.iter().any(|url| url.ends_with(&format!("//{given}")))
            }
        };
        self.given.iter().find(reaches_member).or(member.client_ur_ls.first())
    }

    pub(super) fn note(&mut self, endpoint: &str, result: ProbeResult, now: Instant) {
        let result = result.and_then(|report| match report.header.cluster_id {
            id if id == *self.id.get_or_insert(id) => Ok(report),
            id => Err(format!("{endpoint}: a member of another cluster, {id:x}")),
        });
        let change = match (self.results.get(endpoint), &result) {
            (Some(Ok(report)), Err(_)) => Some((report.header.member_id, "stopped answering")),
            (Some(Err(_)), Ok(report)) => Some((report.header.member_id, "answers again")),
            _ => None,
        };
        self.results.insert(endpoint.to_owned(), result);
        self.note_members();
        if let Some((member, what)) = change {
            let event = format!("{} {what}", self.name(member));
            remember(&mut self.events, (now, event));
        }
        self.note_leader(now);
    }

    /// Appends the current figures to the history.
    pub(super) fn sample(&mut self) {
        let reports = self.members.iter().filter_map(|member| self.report(member.id));
        let loads = reports.filter_map(|report| report.load);
        let slowest = loads.clone().filter_map(|load| load.request_p99).max().unwrap_or_default();
        // A member that catches up commits faster than its cluster.
        let leader = self.leadership.and_then(|it| self.report(it.leader));
        let furthest = leader.or_else(|| self.reports().max_by_key(|it| it.status.raft_index));
        let sample = Sample {
            commits_per_second: furthest.and_then(|it| it.load?.commits_per_second).unwrap_or(0),
            reads_per_second: loads
                .filter_map(|load| load.reads_per_second)
                .fold(0, u64::saturating_add),
            request_p99_us: slowest.as_micros().try_into().unwrap_or(u64::MAX),
            led_term: self.leadership.map(|it| it.term),
        };
        remember(&mut self.samples, sample);
    }

    /// Whether each endpoint has failed, or has answered often enough for rates.
    pub(super) fn is_complete(&self) -> bool {
        self.results.len() == self.endpoints().len() && self.reports().all(|it| it.load.is_some())
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> {
        self.results.values().flatten()
    }

    pub(super) fn report(&self, member: u64) -> Option<&Report> {
        self.reports().find(|report| report.header.member_id == member)
    }

    /// The errors of the endpoints that failed.
    pub(super) fn problems(&self) -> impl Iterator<Item = &str> {
        self.results.values().filter_map(|result| result.as_ref().err()).map(String::as_str)
    }

    /// A member's name, or its id if it has no name yet.
    pub(super) fn name(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id && !member.name.is_empty());
        member.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// Takes the member list from the report with the highest applied index.
    fn note_members(&mut self) {
        let with_members = self.reports().filter(|report| !report.members.is_empty());
        if let Some(report) = with_members.max_by_key(|report| report.status.raft_applied_index) {
            self.members = report.members.clone();
            self.members.shared_sort_by_key(|member| (member.name.clone(), member.id));
        }
        let endpoints = self.endpoints();
        self.results.retain(|endpoint, _| endpoints.contains(endpoint));
    }

    /// Takes the leader of the highest term, since a partitioned leader may not know that it is
    /// deposed.
    fn note_leader(&mut self, now: Instant) {
        let newest = self.reports().map(|it| (it.status.raft_term, it.status.leader)).max();
        let newest = newest.filter(|(_, leader)| *leader != 0);
        if newest == self.leadership.map(|it| (it.term, it.leader)) {
            return;
        }
        self.leadership = newest.map(|(term, leader)| Leadership { leader, term, seen_since: now });
        let event = match newest {
            Some((term, leader)) => format!("{} leads term {term}", self.name(leader)),
            None => "no leader is known".to_owned(),
        };
        remember(&mut self.events, (now, event));
    }
}

fn remember<T>(history: &mut VecDeque<T>, newest: T) {
    history.truncate(TOP_HISTORY_MAX - 1);
    history.push_front(newest);
}
