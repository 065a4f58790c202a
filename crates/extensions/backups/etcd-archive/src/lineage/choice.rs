//! Chooses the backup that a restore takes.
//!
//! The token selects lineages, of whose timelines one must be production. "Latest" is its backup
//! with the highest log index. An earlier restore point is taken from the nearest timeline of the
//! same lineage that has it. In doubt the choice is refused, and the operator names a backup.

use quorate_etcd_kv::{Timeline, TimelineId};
use quorate_sorted::{SharedSort, SortedSet};

use super::{Backup, Inventory, legacy};
use crate::{ClusterLabel, Goal, Point};

/// The cluster that a restore's configuration describes.
#[derive(Clone, Debug, Default)]
pub struct Owner {
    /// Its token and its members.
    pub label: ClusterLabel,
    /// The id that these give.
    pub cluster_id: u64,
}

/// The reason why no backup is chosen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No lineage has the token.
    #[error("no backup is of a cluster with this token")]
    NoBackup,
    /// No claim has settled which of these is production. Each is a sentence's subject.
    #[error("several clusters may be production: {}", .0.join("; "))]
    Rivals(Vec<String>),
    /// Production has written no backup since it began from the backup that the text names.
    #[error("the cluster has no backup of its newest timeline yet, which began from {0}")]
    Unsaved(String),
    /// The first may be newer than the second, although it does not look so.
    #[error("{0} may have newer data than {1}")]
    Unordered(String, String),
    /// Only copies are there, and none has exactly the goal. It names the newest before the goal.
    #[error("no backup has exactly that restore point")]
    NoSuchPoint(Option<String>),
}

impl Inventory {
    /// The backup that has `goal` for the cluster of `owner`; without one, for the only cluster.
    ///
    /// A history may be chosen although it cannot restore the goal, which lies in a gap or beyond
    /// its ends. The restore then refuses, and lists the ranges.
    pub fn choose(&self, owner: Option<&Owner>, goal: Goal) -> Result<&Backup, Refusal> {
        let family = self.family(owner);
        let legacy = legacy::of_cluster(self, owner, &family);
        let production = match *self.ledger.contenders(&family) {
            [] => None,
            [only] => self.ledger.timeline(only),
            ref rivals => return Err(self.rivals(rivals)),
        };
        let own = production.map(|it| self.of_timeline(it.id)).unwrap_or_default();
        if goal != Goal::Latest {
            let earlier = production.map(|it| self.earlier(it, &family)).unwrap_or_default();
            return at_point(own, earlier, &legacy, goal);
        }
        if let Some(newest) = newest(&own)? {
            // A member that was rolled back to an earlier release saves without a timeline.
            let settled = newest.end.revision.max(self.ledger.legacy_revision(&family));
            return match legacy.iter().find(|it| it.end.revision > settled) {
                Some(other) => Err(Refusal::Unordered(other.to_string(), newest.to_string())),
                None => Ok(newest),
            };
        }
        match production {
            // Only a cluster that was never restored can have been upgraded from the older backups.
            Some(timeline) if timeline.parent_revision > 0 => {
                Err(Refusal::Unsaved(origin(timeline)))
            }
            Some(_) | None => legacy::latest(&legacy),
        }
    }

    /// All backups that may be of the cluster of `owner`.
    pub fn of_cluster(&self, owner: Option<&Owner>) -> Vec<&Backup> {
        let family = self.family(owner);
        let is_own = |it: &&Backup| it.timeline.is_some_and(|id| family.contains(&id.lineage));
        self.backups.iter().filter(is_own).chain(legacy::of_cluster(self, owner, &family)).collect()
    }

    /// For each cluster that may still be writing, the backups that show whether it does.
    pub fn current(&self) -> Vec<Vec<&Backup>> {
        let mut unclaimed = legacy::of_cluster(self, None, &SortedSet::new());
        let mut groups = Vec::new();
        for lineage in self.ledger.lineages(None) {
            let contenders = self.ledger.contenders(&self.ledger.family_of(lineage));
            for id in contenders.into_iter().filter(|id| id.lineage == lineage) {
                let legacy = self.legacy_of(id);
                unclaimed.retain(|it| legacy.iter().all(|own| own.name != it.name));
                let mut group = [self.of_timeline(id), legacy].concat();
                if group.is_empty() {
                    // A restored cluster that saves nothing must not pass for one without backups.
                    let is_earlier =
                        |it: &&Backup| it.timeline.is_some_and(|it| it.lineage == lineage);
                    group.extend(self.backups.iter().filter(is_earlier));
                }
                groups.push(group);
            }
        }
        groups.extend(legacy::by_cluster(unclaimed));
        groups.retain(|group| !group.is_empty());
        groups
    }

    /// The backups without a timeline that may be of the cluster on this one.
    pub fn legacy_of(&self, id: TimelineId) -> Vec<&Backup> {
        let Some(timeline) = self.ledger.timeline(id) else { return Vec::new() };
        let known = self.of_timeline(id).into_iter().map(|it| it.label.clone()).next_back();
        let label = ClusterLabel { token: timeline.token.clone(), ..known.unwrap_or_default() };
        let owner = Owner { label, cluster_id: timeline.cluster_id };
        legacy::of_cluster(self, Some(&owner), &self.ledger.family_of(id.lineage))
    }

    /// A backup without a timeline that a restore of a running cluster could not pass over: it is
    /// above the cluster's `revision`, and no claim covers it.
    pub fn legacy_rival(&self, own: TimelineId, revision: i64) -> Option<&Backup> {
        let settled = self.ledger.legacy_revision(&self.ledger.family_of(own.lineage));
        let above =
            self.legacy_of(own).into_iter().filter(|it| it.end.revision > revision.max(settled));
        above.max_by_key(|it| it.end.revision)
    }

    /// The production timeline of the cluster that wrote `backup`, if there is no conflict.
    pub(crate) fn production_of(&self, backup: &Backup) -> Option<TimelineId> {
        let is_own = |id: &TimelineId| match backup.timeline {
            Some(own) => self.ledger.family_of(own.lineage).contains(&id.lineage),
            None => self.legacy_of(*id).iter().any(|it| it.name == backup.name),
        };
        let lineages = self.ledger.lineages(None).into_iter();
        let contenders = lineages.flat_map(|it| self.ledger.contenders(&self.ledger.family_of(it)));
        let own: SortedSet<_> = contenders.filter(is_own).collect();
        own.iter().next().copied().filter(|_| own.len() == 1)
    }

    fn family(&self, owner: Option<&Owner>) -> SortedSet<u64> {
        self.ledger.lineages(owner.map(|it| it.label.token.as_str()))
    }

    fn rivals(&self, ids: &[TimelineId]) -> Refusal {
        let describe = |id: &TimelineId| {
            let newest = self.of_timeline(*id).into_iter().max_by_key(|it| order(it.end));
            let backup = newest.map_or_else(|| "no backup".to_owned(), Backup::to_string);
            format!("the timeline {id}, with {backup}")
        };
        Refusal::Rivals(ids.iter().map(describe).collect())
    }

    /// The backups of the timelines that were production before this one, nearest first.
    fn earlier(&self, production: &Timeline, family: &SortedSet<u64>) -> Vec<Vec<&Backup>> {
        let mut others = self.ledger.remaining(family);
        let all = others.clone();
        others.retain(|id| id.lineage == production.id.lineage && *id != production.id);
        let mut groups = Vec::new();
        let mut child = production;
        // The bound ends a cycle in forged records.
        for _ in self.ledger.records() {
            let parent = child.parent.filter(|id| id.lineage == child.id.lineage);
            let Some(parent) = parent.and_then(|id| self.ledger.timeline(id)) else { break };
            let mut backups = self.of_timeline(parent.id);
            // A parent that has lost a claim may have gone on beside its child.
            if self.ledger.has_lost(family, parent.id) {
                backups.retain(|it| it.end.revision <= child.parent_revision);
            }
            groups.push(backups);
            others.retain(|id| *id != parent.id);
            child = parent;
        }
        // The others were abandoned by a later restore. One that has a twin may be a clone's.
        others.retain(|id| all.iter().filter(|it| it.number == id.number).count() == 1);
        others.shared_sort();
        groups.extend(others.iter().rev().map(|id| self.of_timeline(*id)));
        groups
    }
}

fn origin(timeline: &Timeline) -> String {
    let Timeline { source, parent_revision, .. } = timeline;
    let of = if source.is_empty() { String::new() } else { format!(" of {source}") };
    format!("revision {parent_revision}{of}")
}

/// Orders the states of one log. The revision never falls as the index rises, and is known for
/// every backup. Only regions can change while both stay, so the time comes last.
fn order(point: Point) -> (i64, u64, u64) {
    (point.revision, point.index, point.time_ms)
}

/// The backup whose `point` is the newest.
pub(super) fn newest_by<'b>(
    mut points: Vec<(Point, &'b Backup)>,
) -> Result<Option<&'b Backup>, Refusal> {
    let revision = points.iter().map(|(point, _)| point.revision).max();
    points.retain(|(point, _)| Some(point.revision) == revision);
    if points.iter().all(|(point, _)| point.index > 0) {
        let index = points.iter().map(|(point, _)| point.index).max();
        points.retain(|(point, _)| Some(point.index) == index);
    }
    points.shared_sort_by_key(|(point, backup)| (!backup.ranges.is_empty(), point.time_ms));
    let Some((_, newest)) = points.pop() else { return Ok(None) };
    // The time of a copy of stopped members says nothing of its users and its regions.
    match points.iter().find(|(_, other)| other.is_of_stopped || newest.is_of_stopped) {
        Some((_, other)) => Err(Refusal::Unordered(other.to_string(), newest.to_string())),
        None => Ok(Some(newest)),
    }
}

pub(super) fn newest<'b>(backups: &[&'b Backup]) -> Result<Option<&'b Backup>, Refusal> {
    newest_by(backups.iter().map(|it| (it.end, *it)).collect())
}

/// Chooses for a revision or a time.
fn at_point<'b>(
    own: Vec<&'b Backup>,
    earlier: Vec<Vec<&'b Backup>>,
    legacy: &[&'b Backup],
    goal: Goal,
) -> Result<&'b Backup, Refusal> {
    let groups = [vec![own], earlier].concat();
    for group in &groups {
        if let Some(backup) = with_point(group, goal)? {
            return Ok(backup);
        }
    }
    if let Some(backup) = with_point(legacy, goal)? {
        return legacy::require_one_cluster(legacy).map(|()| backup);
    }
    let all = || groups.iter().flatten().chain(legacy).copied();
    if all().next().is_none() {
        return Err(Refusal::NoBackup);
    }
    let nearest = groups.iter().map(Vec::as_slice).chain([legacy]).find_map(|group| {
        group.iter().copied().filter(|it| it.is_history).max_by_key(|it| order(it.end))
    });
    let before = all().filter(|it| position(it.end, goal).is_lt());
    // A stopped member may have lagged.
    let before = before.max_by_key(|it| (it.end.revision, !it.is_of_stopped, it.end.time_ms));
    nearest.ok_or_else(|| Refusal::NoSuchPoint(before.map(|it| it.name.clone())))
}

/// The backup of one cluster that has `goal`, or the history in whose gap it lies.
fn with_point<'b>(group: &[&'b Backup], goal: Goal) -> Result<Option<&'b Backup>, Refusal> {
    let covers =
        |[from, to]: [Point; 2]| position(from, goal).is_le() && position(to, goal).is_ge();
    let reach = |backup: &&'b Backup| {
        backup.ranges.iter().rfind(|range| covers(**range)).map(|[_, to]| (*to, *backup))
    };
    let reached: Vec<_> = group.iter().filter_map(reach).collect();
    let histories = || reached.iter().filter(|(_, it)| it.is_history);
    if matches!(goal, Goal::Time(_))
        && let Some((_, history)) = histories().max_by_key(|(to, _)| order(*to))
    {
        return Ok(Some(history));
    }
    // Users and leases change without the revision, so the last state that had it is meant.
    let spans = |it: &&Backup| it.ranges.first().is_some_and(|[from, _]| covers([*from, it.end]));
    Ok(newest_by(reached)?.or_else(|| group.iter().copied().find(spans)))
}

/// Whether `point` lies before the goal, at it, or after it.
fn position(point: Point, goal: Goal) -> std::cmp::Ordering {
    match goal {
        Goal::Revision(revision) => point.revision.cmp(&revision),
        Goal::Time(time_ms) => point.time_ms.cmp(&time_ms),
        Goal::Latest => std::cmp::Ordering::Less,
    }
}
