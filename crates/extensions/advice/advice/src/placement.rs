//! The family `placement`: leadership follows the round trips, the bandwidth and the requests.
//!
//! The module `locality` has the model and the rule. Here each member measures its own links, and
//! shares them with the operator's preference for it. A link's round trip is the minimum of its
//! recent ones. Its bandwidth is known only once it has been saturated: round trips then grow, and
//! the send rate during that time is its capacity.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

pub use crate::locality::LeaderPreference;
use crate::locality::{
    Demand, Distances, Hop, LatencyModel, LeaderFacts, LeaderPlacer, LeaderPolicy, LeaderVerdict,
    Voter,
};
use serde::{Deserialize, Serialize};

use crate::{
    AdviceMode, ClusterAction, Family, FamilyContext, FamilyReport, HealthFinding, LinkVitals,
    ObservedCluster, ReportTable, Series, Severity, codes,
};

/// A link's round trip is the minimum of this many samples, one per second.
const ROUND_TRIP_SAMPLES: usize = 300;
/// A link is saturated while round trips exceed the minimum by this many seconds, and are twice as
/// long.
const QUEUE_SECONDS: f32 = 0.05;
/// It must also carry this many bytes per second, for `FULL_SECONDS` in a row.
const FULL_RATE_LEAST: f32 = 50_000.0;
const FULL_SECONDS: u32 = 10;
/// The time for which a measured bandwidth is valid.
const BANDWIDTH_LASTS_MS: u64 = 3_600_000;

/// The data that a member shares with its peers.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Told {
    /// Above 0: prefer; below: avoid.
    preference: i8,
    /// To each peer: the round trip in seconds, and the bytes a second.
    links: BTreeMap<u64, (f32, Option<f32>)>,
}

#[derive(Debug, Default)]
struct MeasuredLink {
    round_trips: VecDeque<f32>,
    full_seconds: u32,
    full_bytes: f32,
    /// With the time at which it was measured.
    bandwidth: Option<(f32, u64)>,
}

impl MeasuredLink {
    fn least(&self) -> f32 {
        self.round_trips.iter().copied().fold(f32::INFINITY, f32::min)
    }

    fn note(&mut self, link: &LinkVitals, now_ms: u64) {
        let least = self.least();
        let is_full = link.round_trip > least + least.max(QUEUE_SECONDS)
            && link.sent_bytes >= FULL_RATE_LEAST;
        if is_full {
            self.full_seconds += 1;
            self.full_bytes += link.sent_bytes;
            if self.full_seconds >= FULL_SECONDS {
                self.bandwidth = Some((self.full_bytes / FULL_SECONDS as f32, now_ms));
                (self.full_seconds, self.full_bytes) = (0, 0.0);
            }
            return;
        }
        (self.full_seconds, self.full_bytes) = (0, 0.0);
        self.bandwidth.take_if(|(rate, at_ms)| {
            link.sent_bytes > 2.0 * *rate || now_ms > *at_ms + BANDWIDTH_LASTS_MS
        });
        if self.round_trips.len() >= ROUND_TRIP_SAMPLES {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(link.round_trip);
    }
}

/// Hands leadership to the member that serves the clients soonest, or that the operator prefers.
#[derive(Debug)]
pub struct PlacementFamily {
    policy: LeaderPolicy,
    preference: LeaderPreference,
    has_read_leases: bool,
    links: BTreeMap<u64, MeasuredLink>,
    /// The term in which this member leads.
    leading: Option<(u64, LeaderPlacer)>,
    verdict: LeaderVerdict,
    /// The reason why a due move has not begun.
    obstacle: Option<String>,
    /// The numbers of successful and failed leadership transfers.
    moves: (u64, u64),
}

impl PlacementFamily {
    /// For a member with this preference. A gain has to last for `hold`.
    pub fn new(preference: LeaderPreference, hold: Duration, has_read_leases: bool) -> Self {
        Self {
            policy: LeaderPolicy { hold, ..LeaderPolicy::default() },
            preference,
            has_read_leases,
            links: BTreeMap::new(),
            leading: None,
            verdict: LeaderVerdict::default(),
            obstacle: None,
            moves: (0, 0),
        }
    }

    fn told(&self) -> Told {
        let link =
            |(peer, it): (&u64, &MeasuredLink)| (*peer, (it.least(), it.bandwidth.map(|it| it.0)));
        let preference = self.preference.cmp(&LeaderPreference::Allow) as i8;
        Told { preference, links: self.links.iter().map(link).collect() }
    }

    fn look(&mut self, cx: &FamilyContext<'_>) -> LeaderVerdict {
        let cluster = cx.cluster;
        let now = Duration::from_millis(cx.now_ms);
        let own = |series| cluster.own().map_or(0.0, |own| own.sample.get(series)).max(0.0);
        let sent = cluster.own().into_iter().flat_map(|own| &own.links).map(|it| it.sent_bytes);
        let entry_bytes = f64::from(sent.fold(0.0, f32::max)) / own(Series::Commits).max(1.0);
        let mut distances = Distances::new(cluster.members.len());
        let mut seats = Vec::new();
        let mut demand = Vec::new();
        for (place, member) in cluster.members.iter().enumerate() {
            let told = if member.id == cluster.me {
                Some(self.told())
            } else {
                cx.shared(member.id).and_then(|bytes| postcard::from_bytes(bytes).ok())
            };
            if member.is_voter {
                let preference = match told.as_ref().map_or(0, |told| told.preference) {
                    1.. => LeaderPreference::Prefer,
                    0 => LeaderPreference::Allow,
                    ..0 => LeaderPreference::Avoid,
                };
                let takes_over = cx.check(&ClusterAction::MoveLeader { to: member.id }).is_ok();
                seats.push(Voter {
                    id: member.id,
                    place,
                    preference,
                    is_ready: told.is_some() && takes_over,
                });
            }
            let Some((told, vitals)) = told.zip(member.vitals.as_ref()) else { continue };
            add_hops(&mut distances, cluster, place, &told);
            let [reads, writes] =
                [Series::Reads, Series::Writes].map(|it| vitals.sample.get(it).max(0.0));
            demand.push(Demand {
                place,
                reads,
                writes,
                read_bytes: 0.0,
                written_bytes: writes * entry_bytes,
            });
        }
        let sync = Duration::try_from_secs_f64(own(Series::FsyncMean)).unwrap_or_default();
        let model =
            LatencyModel { distances: &distances, sync, has_read_leases: self.has_read_leases };
        self.leading.take_if(|(term, _)| *term != cluster.term);
        let new = || (cluster.term, LeaderPlacer::new(self.policy, now));
        let facts = LeaderFacts { model, seats: &seats, leader: cluster.me, demand: &demand };
        self.leading.get_or_insert_with(new).1.look(&facts, now)
    }
}

/// Of the two ends' measurements, the narrower bandwidth counts.
fn add_hops(distances: &mut Distances, cluster: &ObservedCluster, from: usize, told: &Told) {
    for (to, peer) in cluster.members.iter().enumerate().filter(|(to, _)| *to != from) {
        let Some((seconds, rate)) = told.links.get(&peer.id) else { continue };
        let Ok(round_trip) = Duration::try_from_secs_f32(*seconds) else { continue };
        let known = distances.hop(from, to).and_then(|hop| hop.bytes_per_second);
        let bytes_per_second = rate.map(f64::from).into_iter().chain(known).reduce(f64::min);
        distances.set(from, to, Hop { round_trip, bytes_per_second });
    }
}

impl Family for PlacementFamily {
    fn name(&self) -> &'static str {
        "placement"
    }

    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Act
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        let links = cx.cluster.own().map_or_default(|own| own.links.as_slice());
        let measured = || links.iter().filter(|link| link.is_connected && link.round_trip > 0.0);
        self.links.retain(|peer, _| measured().any(|link| link.peer == *peer));
        for link in measured() {
            self.links.entry(link.peer).or_default().note(link, cx.now_ms);
        }
        self.leading.take_if(|_| !cx.cluster.leads());
        self.verdict = if cx.cluster.leads() { self.look(cx) } else { LeaderVerdict::default() };
        let due = self.verdict.better.filter(|_| self.verdict.is_due);
        self.obstacle = due.and_then(|(to, _)| cx.act(ClusterAction::MoveLeader { to }).err());
    }

    fn report(&self, cluster: &ObservedCluster) -> FamilyReport {
        let verdict = &self.verdict;
        let state = match verdict.better {
            _ if !cluster.leads() => "this member does not lead".to_owned(),
            None => "the leader is in the right place".to_owned(),
            Some((to, lasted)) => {
                let why = if verdict.is_pinned { "preferred" } else { "a better leader" };
                format!("{} has been {why} for {} s", cluster.name(to), lasted.as_secs())
            }
        };
        let row = |(id, it): (&u64, &f64)| vec![cluster.name(*id), format!("{:.1}", it * 1e3)];
        let rows = verdict.latencies.iter().map(row).collect();
        let link = |(peer, link): (&u64, &MeasuredLink)| {
            let rate = link.bandwidth.map(|(rate, _)| format!(", full at {:.1} Mb/s", rate * 8e-6));
            let figures = format!("{:.1} ms{}", link.least() * 1e3, rate.unwrap_or_default());
            (format!("link to {}", cluster.name(*peer)), figures)
        };
        let finding = |why: &String| HealthFinding {
            code: codes::LEADER_MISPLACED.name.to_owned(),
            severity: Severity::Note,
            what: format!("{state}, but leadership stays: {why}"),
            remedy: "hand it over with `quorate ctl move-leader`".to_owned(),
        };
        let (done, failed) = self.moves;
        FamilyReport {
            evidence: self.links.iter().map(link).collect(),
            record: vec![("handovers".to_owned(), format!("{done} done, {failed} failed"))],
            tables: vec![ReportTable::new("Predicted mean latency", &["leader", "ms"], rows)],
            findings: self.obstacle.iter().map(finding).collect(),
            state,
        }
    }

    fn finished(&mut self, _now_ms: u64, _action: &ClusterAction, outcome: &Result<(), String>) {
        *if outcome.is_ok() { &mut self.moves.0 } else { &mut self.moves.1 } += 1;
        // After a failure the gain has to last again.
        self.leading = None;
    }

    fn share(&self, _now_ms: u64) -> Vec<u8> {
        postcard::to_vec(&self.told()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Adviser;

    fn link(peer: u64, round_trip: f32, sent_bytes: f32) -> LinkVitals {
        LinkVitals { peer, is_connected: true, round_trip, sent_bytes, ..LinkVitals::default() }
    }

    /// Three members 50 ms apart. The first leads, and the second has the clients.
    fn first_action(third_preference: i8) -> Option<(u64, ClusterAction)> {
        let family = PlacementFamily::new(LeaderPreference::Allow, Duration::from_secs(30), false);
        let mut adviser = Adviser::new(vec![Box::new(family)], Vec::new());
        let mut cluster = ObservedCluster::healthy(3);
        for (id, preference) in [(1, 0), (2, 0), (3, third_preference)] {
            let peers = || (1..=3).filter(move |peer| *peer != id);
            let told = Told { preference, links: peers().map(|it| (it, (0.05, None))).collect() };
            let vitals = cluster.vitals_mut(id);
            vitals.links = peers().map(|peer| link(peer, 0.05, 0.0)).collect();
            vitals.shared.insert("placement".to_owned(), postcard::to_vec(&told).unwrap());
            vitals.sample.set(Series::Reads, 0.0);
            vitals.sample.set(Series::Writes, if id == 2 { 20.0 } else { 0.0 });
        }
        (0..100).find_map(|second| {
            Some((second, adviser.tick(second * 1_000, cluster.clone()).action?))
        })
    }

    #[test]
    fn leadership_goes_to_the_clients_unless_a_member_is_preferred() {
        assert_eq!(first_action(0), Some((60, ClusterAction::MoveLeader { to: 2 })));
        assert_eq!(first_action(1), Some((5, ClusterAction::MoveLeader { to: 3 })));
    }

    #[test]
    fn full_link_shows_its_bandwidth_and_keeps_its_round_trip() {
        let mut measured = MeasuredLink::default();
        for second in 0..400 {
            measured.note(&link(2, if second == 0 { 0.03 } else { 0.4 }, 1e6), second * 1_000);
        }
        assert_eq!((measured.least(), measured.bandwidth.map(|it| it.0)), (0.03, Some(1e6)));
        measured.note(&link(2, 0.03, 3e6), 400_000);
        assert_eq!(measured.bandwidth, None);
    }
}
