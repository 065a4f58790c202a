//! Chooses the backup that a restore takes.
//!
//! The token selects timelines, of which one must be production. "Latest" is its backup
//! with the highest log index. An earlier restore point is taken from the nearest timeline of the
//! same lineage that has it. In doubt the choice is refused, and the operator names a backup.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_kv::{Timeline, TimelineId};
use quorate_sorted::SharedSort;

use super::{
    Backup, Inventory,
    ancestry::has,
    ledger::{came_from, supersedes},
    legacy,
};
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
    /// Production and a copy of its disks have both written on this timeline.
    #[error("two clusters with copies of the same disks have written on the timeline {0}")]
    Split(TimelineId),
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
        let mut legacy = legacy::of_cluster(self, owner);
        let contenders = match owner.map(|it| it.label.token.as_str()) {
            Some(token) => {
                self.ledger.contenders(token).into_iter().map(|id| (id, token)).collect()
            }
            None => self.ledger.all_contenders(),
        };
        let (production, token) = match *contenders {
            [] => (None, ""),
            [(only, token)] => (self.ledger.timeline(only), token),
            ref rivals => return Err(self.rivals(rivals, Vec::new())),
        };
        if let Some(split) = production.filter(|it| self.ledger.is_split(it.id)) {
            return Err(Refusal::Split(split.id));
        }
        // While a lineage has no backup, it passes over none, and the others are judged alone.
        if let Some(production) = production.filter(|it| self.has_backup_of(it.id.lineage)) {
            let rivals = self.legacy_rivals(production, token, owner);
            if !rivals.is_empty() {
                return Err(self.rivals(&contenders, rivals));
            }
            legacy = self.legacy_ancestors(production, token);
        }
        let own = production.map_or_default(|it| self.of_timeline(it.id));
        if goal != Goal::Latest {
            let earlier = production.map_or_default(|it| self.earlier(it, token, goal));
            return at_point(own, earlier, &legacy, goal);
        }
        if let Some(newest) = newest(&own)? {
            // A cluster that went back to an earlier release or feature level saves without a
            // timeline. Unless its revision was raised, only the time shows that.
            let may_be_newer = |it: &&&Backup| {
                let is_later = !it.is_of_stopped && it.complete_until_ms > newest.end.time_ms;
                (is_later || it.end.revision > newest.end.revision) && !self.is_claimed(it, token)
            };
            return match legacy.iter().find(may_be_newer) {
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
        let selected = self.ledger.selected(owner.map(|it| it.label.token.as_str()));
        let is_own = |it: &&Backup| it.timeline.is_some_and(|id| selected.contains(&id));
        self.backups.iter().filter(is_own).chain(legacy::of_cluster(self, owner)).collect()
    }

    /// The newest backup of each cluster that came from the timeline of `chosen`, whatever its
    /// token, and has gone on after it. Times only add to the result, which is for a warning.
    pub fn successors(&self, chosen: &Backup) -> Vec<&Backup> {
        let is_child = |it: &&Timeline| came_from(it, &chosen.name, chosen.timeline);
        let ids: BTreeSet<_> = self.backups.iter().filter_map(|it| it.timeline).collect();
        let newer = |id: TimelineId| {
            let child = self.ledger.ancestry(self.ledger.timeline(id)?).find(is_child)?;
            let newest = self.of_timeline(id).into_iter().max_by_key(|it| order(it.end))?;
            let has_all = child.parent_revision >= chosen.end.revision;
            (has_all || newest.end.time_ms > chosen.end.time_ms).then_some(newest)
        };
        let mut found: Vec<_> = ids.into_iter().filter_map(newer).collect();
        // The ids ascend, so the last timeline of each lineage stays.
        found.reverse();
        found.dedup_by_key(|it| it.lineage());
        found
    }

    /// The newest backup of the timeline before that of `chosen`, if it has writes that `chosen`
    /// never had. Either a restore has given them up, or `chosen` is of a drill that lacked its
    /// flag. Only a claim says which.
    pub fn passed_over(&self, chosen: &Backup) -> Option<&Backup> {
        let own =
            self.ledger.timeline(chosen.timeline?).filter(|it| !self.ledger.has_claimed(it))?;
        let mut lower = self.ledger.remaining(&own.token);
        lower.retain(|id| supersedes(own.id, *id) && !self.of_timeline(*id).is_empty());
        let previous = lower.iter().map(|id| id.number).max()?;
        lower.into_iter().filter(|id| id.number == previous).find_map(|id| {
            let newest = self.of_timeline(id).into_iter().max_by_key(|it| order(it.end))?;
            let child = self.ledger.ancestry(own).find(|it| it.parent == Some(id));
            child.is_none_or(|it| it.parent_revision < newest.end.revision).then_some(newest)
        })
    }

    /// The newest backup of each lineage of the cluster of `owner`, whichever is production. The
    /// backups without a timeline count as the lineage 0.
    pub fn newest_of_lineages(&self, owner: &Owner) -> BTreeMap<u64, &Backup> {
        let mut all = self.of_cluster(Some(owner));
        all.retain(|it| !it.ranges.is_empty());
        all.shared_sort_by_key(|it| (it.timeline.map(|id| id.number), order(it.end)));
        all.into_iter().map(|it| (it.lineage(), it)).collect()
    }

    /// For each cluster that may still be writing, the backups that show whether it does.
    pub fn current(&self) -> Vec<Vec<&Backup>> {
        let mut unclaimed = legacy::of_cluster(self, None);
        let mut groups = Vec::new();
        for (id, token) in self.ledger.all_contenders() {
            let legacy = self.legacy_of(id, token);
            unclaimed.retain(|it| legacy.iter().all(|own| own.name != it.name));
            let mut group = [self.of_timeline(id), legacy].concat();
            if group.is_empty() {
                // A restored cluster that saves nothing must not pass for one without backups.
                let is_earlier =
                    |it: &&Backup| it.timeline.is_some_and(|it| it.lineage == id.lineage);
                group.extend(self.backups.iter().filter(is_earlier));
            }
            groups.push(group);
        }
        groups.extend(legacy::by_cluster(unclaimed));
        groups.retain(|group| !group.is_empty());
        groups
    }

    /// Whether clusters with different tokens have written here. No claim decides between those.
    pub fn has_several_tokens(&self) -> bool {
        let mut tokens = self.ledger.tokens();
        let labels = self.backups.iter().map(|it| it.label.token.as_str());
        tokens.extend(labels.filter(|it| !it.is_empty()));
        tokens.len() > 1
    }

    fn has_backup_of(&self, lineage: u64) -> bool {
        self.backups.iter().any(|it| it.timeline.is_some_and(|id| id.lineage == lineage))
    }

    /// The backups without a timeline that may be of the cluster on this one.
    fn legacy_of(&self, id: TimelineId, token: &str) -> Vec<&Backup> {
        legacy::of_cluster(self, Some(&self.owner_of(id, token)))
    }

    /// The cluster on a timeline, as its backups describe it.
    pub(super) fn owner_of(&self, id: TimelineId, token: &str) -> Owner {
        let cluster_id = self.ledger.timeline(id).map_or(0, |it| it.cluster_id);
        let known = self.of_timeline(id).last().map(|it| it.label.clone());
        let label = ClusterLabel { token: token.to_owned(), ..known.unwrap_or_default() };
        Owner { label, cluster_id }
    }

    /// The production timeline of the cluster that wrote `backup`, if there is no conflict.
    pub(crate) fn production_of(&self, backup: &Backup) -> Option<TimelineId> {
        let is_own = |id: TimelineId, token: &str| match backup.timeline {
            Some(own) => self.ledger.tokens_of(own).contains(token),
            None => self.ledger.timeline(id).is_some_and(|it| {
                has(&self.legacy_ancestors(it, token), backup)
                    || (self.is_claimed(backup, token) && has(&self.legacy_of(id, token), backup))
            }),
        };
        let contenders = self.ledger.tokens().into_iter().flat_map(|token| {
            self.ledger.contenders_with(token).into_iter().filter(move |id| is_own(*id, token))
        });
        let own: BTreeSet<_> = contenders.collect();
        own.iter().next().copied().filter(|_| own.len() == 1)
    }

    fn rivals(&self, ids: &[(TimelineId, &str)], legacy: Vec<&Backup>) -> Refusal {
        let describe = |(id, _): &(TimelineId, &str)| {
            let newest = self.of_timeline(*id).into_iter().max_by_key(|it| order(it.end));
            let backup = newest.map_or_else(|| "no backup".to_owned(), Backup::to_string);
            format!("the timeline {id}, with {backup}")
        };
        let clusters = legacy::by_cluster(legacy).into_iter();
        let newest = clusters.filter_map(|all| all.into_iter().max_by_key(|it| order(it.end)));
        let legacy = newest.map(|it| format!("{it}, which records no timeline"));
        Refusal::Rivals(ids.iter().map(describe).chain(legacy).collect())
    }

    /// The backups of the timelines that may have been production at `goal`, nearest first.
    fn earlier(&self, production: &Timeline, token: &str, goal: Goal) -> Vec<Vec<&Backup>> {
        let others: Vec<_> = self.line(production, token).iter().map(|it| it.id).collect();
        // Those that are no ancestors were abandoned by a later restore, but a twin may be a clone.
        let is_single =
            |id: &&TimelineId| others.iter().filter(|it| it.number == id.number).count() == 1;
        let mut abandoned: Vec<_> = others.iter().filter(is_single).copied().collect();
        let mut groups = Vec::new();
        let mut child = production;
        // The bound ends a cycle in forged records.
        for _ in self.ledger.records() {
            abandoned.retain(|id| *id != child.id);
            let parent = child.parent.filter(|id| id.lineage == child.id.lineage);
            let Some(parent) = parent.and_then(|id| self.ledger.timeline(id)) else { break };
            // The parent may have gone on beside its child. After a fork they share revisions too.
            let is_before = match goal {
                Goal::Time(time_ms) => child.begun_ms == 0 || time_ms < child.begun_ms,
                Goal::Revision(at) => {
                    child.id.number > parent.id.number || at <= child.parent_revision
                }
                Goal::Latest => false,
            };
            groups.extend(is_before.then(|| self.of_timeline(parent.id)));
            child = parent;
        }
        groups.extend(abandoned.iter().rev().map(|id| self.of_timeline(*id)));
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
pub(super) fn newest_by(mut points: Vec<(Point, &Backup)>) -> Result<Option<&Backup>, Refusal> {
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
    let last_history = |group: &[&'b Backup]| {
        group.iter().copied().filter(|it| it.is_history).max_by_key(|it| order(it.end))
    };
    if let Some(nearest) = groups.iter().find_map(|group| last_history(group)) {
        return Ok(nearest);
    }
    // The restore's refusal names other restore points, which must not be another cluster's.
    legacy::require_one_cluster(legacy)?;
    let before = all().filter(|it| position(it.end, goal).is_lt());
    // A stopped member may have lagged.
    let before = before.max_by_key(|it| (it.end.revision, !it.is_of_stopped, it.end.time_ms));
    last_history(legacy).ok_or_else(|| Refusal::NoSuchPoint(before.map(|it| it.name.clone())))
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
