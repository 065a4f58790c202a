//! Finds members that fail slowly by comparing each with its peers.
//!
//! Members do the same work, so one that is far from *all* the others is at fault, while a busy
//! machine or a heavy load slows them alike and is no symptom of any. Each tick gives a verdict for
//! each member and kind, or none for lack of data. A symptom begins when 8 of the last 10 verdicts
//! are bad and ends when at most 2 are. A slow leader that holds up most members' clients needs
//! only 3 in a row, since each second of doubt fails calls.

use std::collections::{BTreeMap, VecDeque};

use quorate_sorted::SharedSort;

use super::{MemberView, ObservedCluster, Symptom, SymptomKind, duration_text, size_text};
use crate::history::Series;

const WINDOW_MASK: u16 = (1 << 10) - 1;
const BEGINS_AT: u32 = 8;
/// The newest verdicts that must all be bad for an urgent symptom.
const URGENT_MASK: u16 = 0b111;
/// Clients are held up from this mean time of a write on, in seconds.
const URGENT_WRITE: f64 = 0.1;
const ENDS_AT: u32 = 2;
/// Verdicts are forgotten after this long without a new one: an idle disk yields no measurements.
const FORGET_AFTER_MS: u64 = 60_000;
/// A member is slow if it is this many times worse than its peers or than its own past.
const RATIO: f64 = 5.0;
/// Faster syncs and round trips are never slow, in seconds.
const SLOW_FROM: f64 = 0.02;
/// A member lags when it lacks entries that were committed this many ticks ago.
const LAG_TICKS: usize = 5;
const MIB: f64 = 1_048_576.0;

/// No verdict, a good one, or a bad one with its evidence.
enum Verdict {
    Unknown,
    Good,
    Bad(String),
}

impl Verdict {
    fn of(is_bad: bool, evidence: impl FnOnce() -> String) -> Self {
        if is_bad { Self::Bad(evidence()) } else { Self::Good }
    }
}

#[derive(Debug, Default)]
struct Verdicts {
    /// One bit for each, set if it was bad; the newest is the lowest.
    bits: u16,
    last_ms: u64,
    since_ms: Option<u64>,
    evidence: String,
}

/// The verdicts of the last ticks.
#[derive(Debug, Default)]
pub(crate) struct PeerComparison {
    verdicts: BTreeMap<(SymptomKind, u64), Verdicts>,
    /// The usual round trip from one member to another. Distance alone is no symptom.
    usual: BTreeMap<(u64, u64), f64>,
    commits: VecDeque<u64>,
}

impl PeerComparison {
    /// The symptoms after this tick, the most pressing first.
    pub(crate) fn tick(&mut self, now_ms: u64, cluster: &ObservedCluster) -> Vec<Symptom> {
        self.learn(cluster);
        self.verdicts.retain(|(_, id), seen| {
            cluster.member(*id).is_some() && now_ms < seen.last_ms + FORGET_AFTER_MS
        });
        for member in &cluster.members {
            for kind in SymptomKind::ALL {
                let evidence = match self.judge(cluster, member, kind) {
                    Verdict::Unknown => continue,
                    Verdict::Good => None,
                    Verdict::Bad(evidence) => Some(evidence),
                };
                let seen = self.verdicts.entry((kind, member.id)).or_default();
                seen.bits = (seen.bits << 1 | u16::from(evidence.is_some())) & WINDOW_MASK;
                seen.last_ms = now_ms;
                if let Some(evidence) = evidence {
                    seen.evidence = evidence;
                }
                let is_early =
                    seen.bits & URGENT_MASK == URGENT_MASK && is_urgent(cluster, member.id, kind);
                if is_early || seen.bits.count_ones() >= BEGINS_AT {
                    seen.since_ms.get_or_insert(now_ms);
                } else if seen.bits.count_ones() <= ENDS_AT {
                    seen.since_ms = None;
                }
            }
        }
        let symptom = |(&(kind, member), seen): (&(SymptomKind, u64), &Verdicts)| {
            let since_ms = seen.since_ms?;
            Some(Symptom { member, kind, since_ms, evidence: seen.evidence.clone() })
        };
        self.verdicts.iter().filter_map(symptom).collect()
    }

    fn learn(&mut self, cluster: &ObservedCluster) {
        self.commits.push_front(cluster.own().map_or(0, |own| own.commit));
        self.commits.truncate(LAG_TICKS + 1);
        let is_member = |id: u64| cluster.member(id).is_some();
        self.usual.retain(|(from, to), _| is_member(*from) && is_member(*to));
        for to in &cluster.members {
            for (from, link) in cluster.links_to(to.id) {
                let now = f64::from(link.round_trip);
                let usual = self.usual.entry((from, to.id)).or_insert(now);
                // It falls within seconds and rises within hours: a lasting change becomes usual.
                *usual += (now - *usual) * if now < *usual { 0.1 } else { 0.000_02 };
            }
        }
    }

    /// For each connection to `to`: its observer, its round trip, and whether that is unusual.
    fn links(&self, cluster: &ObservedCluster, to: u64) -> Vec<(u64, f64, bool)> {
        let judged = cluster.links_to(to).map(|(from, link)| {
            let now = f64::from(link.round_trip);
            let usual = self.usual.get(&(from, to));
            (from, now, now >= SLOW_FROM && usual.is_some_and(|usual| now >= RATIO * usual))
        });
        judged.collect()
    }

    fn judge(&self, cluster: &ObservedCluster, member: &MemberView, kind: SymptomKind) -> Verdict {
        let id = member.id;
        let worst = |series| cluster.others(id, series).reduce(f64::max);
        let own = |series| Some(member.value(series)).filter(|value| value.is_finite());
        let verdict = match kind {
            SymptomKind::Silent => Some(Verdict::of(!cluster.reaches(member), || {
                format!("{} has no connection to it", cluster.name(cluster.me))
            })),
            SymptomKind::Damaged => member.vitals.as_ref().map(|vitals| {
                Verdict::of(vitals.is_damaged, || "its files or its state are damaged".to_owned())
            }),
            SymptomKind::SlowDisk => {
                own(Series::FsyncMean).zip(worst(Series::FsyncMean)).map(|(own, peers)| {
                    Verdict::of(own >= SLOW_FROM && own >= RATIO * peers, || {
                        let own = duration_text(own);
                        let peers = duration_text(peers);
                        format!("a sync takes {own}, and at most {peers} on its peers")
                    })
                })
            }
            SymptomKind::SlowLink => self.judge_links(cluster, id),
            SymptomKind::DiskFull => own(Series::DiskFreeBytes).map(|free| {
                Verdict::of(free < 256.0 * MIB, || format!("{} are free", size_text(free)))
            }),
            SymptomKind::Memory => {
                own(Series::MemoryBytes).zip(worst(Series::MemoryBytes)).map(|(own, peers)| {
                    Verdict::of(own >= 1024.0 * MIB && own >= RATIO * peers, || {
                        let own = size_text(own);
                        let peers = size_text(peers);
                        format!("it takes {own} of memory, and its peers at most {peers}")
                    })
                })
            }
            // Without a leader, this member's entries may be of a history that the others have left.
            SymptomKind::Lagging if cluster.leader.is_none() && id != cluster.me => None,
            SymptomKind::Lagging => member.vitals.as_ref().map(|vitals| {
                let due = self.commits.get(LAG_TICKS).copied().unwrap_or(0);
                let is_alone = !is_overloaded(cluster) && !member.awaits_vote;
                Verdict::of(is_alone && vitals.applied < due, || {
                    let lack = due - vitals.applied;
                    format!("it has not applied {lack} entries that are over {LAG_TICKS} s old")
                })
            }),
            SymptomKind::Overload => {
                Some(Verdict::of(cluster.leader == Some(id) && is_overloaded(cluster), || {
                    let lag = median(cluster.voters().map(|it| it.value(Series::ApplyLag)));
                    format!("most voters have {lag:.0} entries or more waiting to be applied")
                }))
            }
        };
        verdict.unwrap_or(Verdict::Unknown)
    }

    fn judge_links(&self, cluster: &ObservedCluster, id: u64) -> Option<Verdict> {
        let links = self.links(cluster, id);
        // With one observer, either end may be at fault.
        if links.len() < 2 {
            return None;
        }
        let is_slow_elsewhere = |other: &MemberView| {
            let is_slow = |(from, _, is_slow): &(u64, f64, bool)| *from != id && *is_slow;
            other.id != id && self.links(cluster, other.id).iter().any(is_slow)
        };
        let is_slow = links.iter().all(|(_, _, is_slow)| *is_slow)
            && !cluster.members.iter().any(is_slow_elsewhere);
        Some(Verdict::of(is_slow, || {
            let now = duration_text(median(links.iter().map(|(_, now, _)| *now)));
            format!("a round trip to it takes {now}, over {RATIO} times as long as usual")
        }))
    }
}

/// Whether the member leads, and its slowness would explain why most members' writes are slow.
fn is_urgent(cluster: &ObservedCluster, id: u64, kind: SymptomKind) -> bool {
    matches!(kind, SymptomKind::SlowDisk | SymptomKind::SlowLink)
        && cluster.leader == Some(id)
        && median(cluster.members.iter().map(|it| it.value(Series::WriteMean))) >= URGENT_WRITE
}

fn is_overloaded(cluster: &ObservedCluster) -> bool {
    let behind = cluster.voters().filter(|voter| voter.value(Series::ApplyLag) >= 2500.0);
    2 * behind.count() > cluster.voters().count()
}

/// The upper median of the values that are numbers; NaN without any.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.filter(|value| value.is_finite()).collect();
    values.shared_sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use quorate_random::SplitMix64;

    use super::*;

    fn after(ticks: &[(&ObservedCluster, usize)]) -> Vec<(SymptomKind, u64)> {
        let mut comparison = PeerComparison::default();
        let mut symptoms = Vec::new();
        let each = ticks.iter().flat_map(|(cluster, count)| std::iter::repeat_n(*cluster, *count));
        for (second, cluster) in (0..).zip(each) {
            symptoms = comparison.tick(second * 1000, cluster);
        }
        symptoms.iter().map(|it| (it.kind, it.member)).collect()
    }

    #[test]
    fn slow_disk_must_last_and_stand_alone() {
        let healthy = ObservedCluster::healthy(3);
        let one = healthy.clone().with(2, Series::FsyncMean, 0.05);
        let two = one.clone().with(3, Series::FsyncMean, 0.04);
        assert_eq!(after(&[(&one, 7)]), []);
        assert_eq!(after(&[(&one, 8), (&healthy, 7)]), [(SymptomKind::SlowDisk, 2)]);
        assert_eq!(after(&[(&one, 10), (&healthy, 8)]), []);
        assert_eq!(after(&[(&two, 20)]), []);
    }

    #[test]
    fn member_without_a_leader_calls_no_peer_behind() {
        let mut cluster = ObservedCluster::healthy(3);
        cluster.vitals_mut(1).commit = u64::MAX;
        assert_eq!(after(&[(&cluster, 20)]).len(), 3);
        cluster.leader = None;
        assert_eq!(after(&[(&cluster, 20)]), [(SymptomKind::Lagging, 1)]);
    }

    #[test]
    fn only_a_leader_that_holds_up_clients_is_judged_early() {
        let slow = |id| ObservedCluster::healthy(3).with(id, Series::FsyncMean, 0.2);
        let hurting = |id| slow(id).with(3, Series::WriteMean, 0.2);
        assert_eq!(after(&[(&hurting(1), 2)]), []);
        assert_eq!(after(&[(&hurting(1), 3)]), [(SymptomKind::SlowDisk, 1)]);
        assert_eq!(after(&[(&hurting(2), 7)]), []);
        assert_eq!(after(&[(&slow(1), 7)]), []);
    }

    #[test]
    fn verdicts_from_before_a_long_pause_are_forgotten() {
        let slow = ObservedCluster::healthy(3).with(2, Series::FsyncMean, 0.05);
        let mut comparison = PeerComparison::default();
        let found: usize = (0..8).map(|second| comparison.tick(second * 1000, &slow).len()).sum();
        assert_eq!((found, comparison.tick(8000 + FORGET_AFTER_MS, &slow).len()), (1, 0));
    }

    #[test]
    fn far_member_is_not_slow_until_its_links_get_worse() {
        let far = |round_trip| {
            let mut cluster = ObservedCluster::healthy(3);
            for id in 1..=3 {
                let links = cluster.vitals_mut(id).links.iter_mut();
                links
                    .filter(|it| id == 3 || it.peer == 3)
                    .for_each(|it| it.round_trip = round_trip);
            }
            cluster
        };
        assert_eq!(after(&[(&far(0.08), 30)]), []);
        assert_eq!(after(&[(&far(0.08), 30), (&far(0.6), 8)]), [(SymptomKind::SlowLink, 3)]);
    }

    /// Each sync time is drawn from 1 to 500 ms, evenly in its logarithm, and independently.
    #[test]
    fn hours_on_an_overloaded_machine_show_no_symptom() {
        let mut comparison = PeerComparison::default();
        let mut random = SplitMix64::new(1);
        let mut cluster = ObservedCluster::healthy(3);
        for second in 0..10_000 {
            for id in 1..=3 {
                let took = 0.001 * 500_f64.powf((random.draw() % 1000) as f64 / 1000.0);
                cluster = cluster.with(id, Series::FsyncMean, took);
            }
            assert_eq!(comparison.tick(second * 1000, &cluster), []);
        }
    }
}
