//! Tells the clusters of a repository apart, so that a restore takes only its own cluster's backups.
//!
//! A backup is a cluster's own if the cluster's configuration gives its id, or if they have the token
//! and a peer URL in common. Either alone proves nothing: people copy tokens, and reuse addresses.
//! Backups with one id share their tokens, because a copy may lack what a history has.

use anyhow::{Result, bail, ensure};
use quorate_etcd_archive::{ClusterLabel, Goal, Lineage, Point, REVISION_STEP};
use quorate_etcd_disk::backup::MemberHome;
use quorate_sorted::{SharedSort, SortedMap};

use super::{choice::WAY_OUT, source::Source};

/// The cluster that a restore's configuration describes.
pub(super) struct Owner {
    /// The id that its members and its token give.
    pub(super) founding_id: u64,
    pub(super) label: ClusterLabel,
    /// The id of the member that is restored.
    pub(super) member: u64,
}

/// A history or a copy.
#[derive(Clone)]
pub(super) struct Backup {
    pub(super) name: String,
    pub(super) cluster_id: Option<u64>,
    pub(super) label: ClusterLabel,
    pub(super) homes: Vec<MemberHome>,
    /// Its first and last moment, if it has any.
    pub(super) span: Option<[Point; 2]>,
    /// `None` for a copy.
    lineage: Option<Lineage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinship {
    Own,
    /// It has no label that tells.
    Unknown,
    /// It has the id or the token, but other members: this cluster on other hosts, or another one.
    Moved,
    Foreign,
}

pub(super) fn backups(source: &Source) -> Vec<Backup> {
    let histories = source.histories.iter().map(|catalog| {
        let lineage = source.lineages.get(catalog.history()).cloned().unwrap_or_default();
        let stretches = catalog.stretches();
        Backup {
            name: catalog.history().to_owned(),
            cluster_id: catalog.cluster_id(),
            label: lineage.label(),
            homes: lineage.homes.clone(),

            span: stretches
                .first()
                .zip(stretches.last())
                .map(|(first, last)| [first.from, last.to]),
            lineage: Some(lineage),
        }
    });
    let copies = source.copies.iter().map(|copy| {
        let revision = copy.revision.unwrap_or(0);
        Backup {
            name: copy.name.clone(),
            cluster_id: copy.cluster_id.filter(|id| *id != 0),
            label: copy.label.clone(),
            homes: copy.homes.clone(),

            span: copy.time_ms.map(|time_ms| [Point { index: 0, revision, time_ms }; 2]),
            lineage: None,
        }
    });
    histories.chain(copies).collect()
}

impl Owner {
    /// Judges a backup without a label once it is open, by the members that it `holds`.
    pub(super) fn confirm(&self, all: &[Backup], name: &str, holds: &ClusterLabel) -> Result<()> {
        // A backup without a time is a single one, which the operator has named by its path.
        let listed = all.iter().find(|it| it.name == name && it.span.is_some());
        let Some(backup) = listed.filter(|it| it.label.peer_urls.is_empty()) else { return Ok(()) };
        ensure!(
            self.kinship(backup.cluster_id, &backup.label, all) == Kinship::Own
                || holds.shares_peer(&self.label) != Some(false),
            "{name} is of a cluster at other addresses{holds}. If it is meant, name it with {} {name}",
            backup.flag()
        );
        Ok(())
    }

    /// Judges the copy `name`, which was asked for by a kept name. Clusters that share a repository
    /// are apt to choose the same one.
    pub(super) fn confirm_kept(&self, all: &[Backup], name: &str) -> Result<()> {
        let is_other = |it: &Backup| {
            matches!(self.kinship(it.cluster_id, &it.label, all), Kinship::Moved | Kinship::Foreign)
        };
        match all.iter().find(|it| it.name == name && is_other(it)) {
            Some(copy) if !all.iter().all(is_other) => bail!(
                "the copy of that name is another cluster's. If it is meant, give {}",
                copy.described()
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// `label` is that of one backup, since clusters may have equal ids.
    fn kinship(&self, cluster_id: Option<u64>, label: &ClusterLabel, all: &[Backup]) -> Kinship {
        let Some(id) = cluster_id else { return Kinship::Unknown };
        let alike = || all.iter().filter(|it| it.cluster_id == cluster_id);
        let mut founded = alike().filter_map(|it| it.lineage.as_ref()?.restored.as_ref());
        let has_id = id == self.founding_id || founded.any(|it| it.founding_id == self.founding_id);
        let shares = |test: fn(&ClusterLabel, &ClusterLabel) -> Option<bool>| {
            test(label, &self.label)
                .or_else(|| alike().filter_map(|it| test(&it.label, &self.label)).max())
        };
        let (token, peer) = (shares(ClusterLabel::shares_token), shares(ClusterLabel::shares_peer));
        let has_others = peer == Some(false) || shares(ClusterLabel::shares_name) == Some(false);
        match (has_id, token) {
            (false, Some(false)) => Kinship::Foreign,
            (false, None) if has_others => Kinship::Foreign,
            (false, None) => Kinship::Unknown,
            _ if has_others => Kinship::Moved,
            _ => Kinship::Own,
        }
    }
}

impl Backup {
    /// Whether it goes on where a restore has ended `older`. A history that still awaits `member`
    /// comes from the other hosts of this very restore, and a fork may be a clone's.
    fn succeeds(&self, older: &Self, member: u64) -> bool {
        let is_apart = self.cluster_id != older.cluster_id
            || (self.lineage.is_some() && older.lineage.is_some());
        let is_later = self.span.zip(older.span).is_some_and(|([first, _], [_, last])| {
            first.revision > last.revision && first.time_ms >= last.time_ms
        });
        let is_in_doubt = |it: &Lineage| {
            let is_founded_anew = self.cluster_id == older.cluster_id && it.parent.is_none();
            it.awaited.contains(&member) || self.forked_from().is_some() || is_founded_anew
        };
        is_apart && is_later && !self.lineage.as_ref().is_some_and(is_in_doubt)
    }

    /// Whether their labels show one cluster, which a restore may have given another id. A restore
    /// onto other hosts may be a rehearsal, and so does not count.
    pub(super) fn continues(&self, older: &Self) -> bool {
        let [own, other] = [&self.label, &older.label];
        let is_child = older.cluster_id.is_some() && self.parent_id() == older.cluster_id;
        let is_alike = self.cluster_id == older.cluster_id;
        let is_linked = is_alike || own.shares_peer(other).unwrap_or(is_child);
        let differs = [own.shares_token(other), own.shares_name(other)].contains(&Some(false));
        // A kept copy may have outlived all of its members.
        (is_linked && !differs) || (is_alike && self.lineage.is_some() && older.lineage.is_none())
    }

    /// Whether it may be restored from the cluster of `parent`, onto the same members. A copy
    /// records no origin.
    fn has_members_of(&self, parent: &Self) -> bool {
        let shared = [ClusterLabel::shares_peer, ClusterLabel::shares_name]
            .map(|it| it(&self.label, &parent.label));
        (self.parent_id() == parent.cluster_id || !self.is_history()) && shared == [Some(true); 2]
    }

    /// Whether its revision is raised above that of `parent`, as by one restore or several.
    pub(super) fn may_be_restored_from(&self, parent: &Self) -> bool {
        self.span.zip(parent.span).is_some_and(|([first, _], [_, last])| {
            first.revision >= last.revision.saturating_add_unsigned(REVISION_STEP / 2)
        })
    }

    pub(super) fn is_history(&self) -> bool {
        self.lineage.is_some()
    }

    /// Whether it records that a restore has begun it.
    pub(super) fn is_restored(&self) -> bool {
        self.lineage.as_ref().and_then(|it| it.parent.as_ref()).is_some_and(|it| it.is_restore)
    }

    /// The history that this one has left without a restore.
    pub(super) fn forked_from(&self) -> Option<&String> {
        let parent = self.lineage.as_ref()?.parent.as_ref()?;
        (!parent.is_restore).then_some(&parent.history)
    }

    /// Whether this history may be a clone's or a new cluster's, and `other` the original's.
    fn may_rival(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && other.name < self.name && !self.succeeds(other, 0)
    }

    pub(super) fn end_ms(&self) -> Option<u64> {
        self.span.map(|[_, last]| last.time_ms)
    }

    /// Whether `goal` lies outside of this history. Its gaps are the restore's to refuse.
    fn lacks(&self, goal: Goal) -> bool {
        self.span.is_some_and(|[first, last]| match goal {
            Goal::Revision(at) => !(first.revision..=last.revision).contains(&at),
            Goal::Time(at) => !(first.time_ms..=last.time_ms).contains(&at),
            Goal::Latest => false,
        })
    }

    /// The cluster of the backup from which its own was restored.
    fn parent_id(&self) -> Option<u64> {
        cluster_in(&self.lineage.as_ref()?.parent.as_ref()?.history)
    }

    fn flag(&self) -> &'static str {
        if self.is_history() { "--history" } else { "--copy" }
    }

    fn described(&self) -> String {
        let flag = self.flag();
        format!("{flag} {} (cluster {:x}{})", self.name, self.cluster_id.unwrap_or(0), self.label)
    }
}

/// The id in the name of a history or a copy.
fn cluster_in(name: &str) -> Option<u64> {
    u64::from_str_radix(name.split('-').nth(1)?, 16).ok()
}

/// Takes the backups out of `source` whose cluster has been restored since.
pub(super) fn keep_last_lives(source: &mut Source) {
    let all = backups(source);
    let is_ended = |old: &&Backup| all.iter().any(|it| it.continues(old) && it.succeeds(old, 0));
    let last: Vec<_> = all.iter().filter(is_ended).collect();
    // An early copy may have no member in common with the next life.
    let is_earlier = |old: &&Backup| {
        last.iter().any(|it| it.cluster_id == old.cluster_id && it.end_ms() >= old.end_ms())
    };
    let earlier = all.iter().filter(|it| !it.is_history()).filter(is_earlier);
    let ended: Vec<_> = earlier.chain(last.iter().copied()).map(|it| it.name.as_str()).collect();
    source.histories.retain(|it| !ended.contains(&it.history()));
    source.copies.retain(|it| !ended.contains(&it.name.as_str()));
    source.lives = Some(all);
}

/// Fails if one of `others` may go on where `ours` ends. One that ran beside it is another
/// cluster's, unless it is the history of which `ours` is a copy, or was restored from it. The
/// refusal also offers the later ones of `unknown`.
fn refuse_successor(ours: &Backup, others: &[&Backup], unknown: &[&Backup]) -> Result<()> {
    let is_successor = |other: &&&Backup| {
        let alike = others.iter().filter(|it| it.cluster_id == other.cluster_id);
        let begun_ms = alike.filter_map(|it| it.span).map(|[first, _]| first.time_ms).min();
        let is_its_history = other.cluster_id == ours.cluster_id
            && other.lineage.is_some()
            && ours.lineage.is_none();
        let is_restored = other.may_be_restored_from(ours)
            && other.label.shares_token(&ours.label) != Some(false);
        begun_ms.is_none_or(|it| Some(it) >= ours.end_ms())
            || ((is_its_history || is_restored) && other.end_ms() > ours.end_ms())
    };
    let mut later: Vec<_> = others.iter().filter(is_successor).collect();
    if later.is_empty() {
        return Ok(());
    }
    later.extend(unknown.iter().filter(|it| it.end_ms() > ours.end_ms()));
    later.shared_sort_by_key(|it| it.end_ms());
    let newest: SortedMap<_, _> = later.iter().map(|it| (it.cluster_id, it.described())).collect();
    bail!(
        "this cluster may have moved to other hosts or another token. Its newest backup with these \
         is {}, and later ones are {}: give the one that is meant. `quorate backup list` shows all",
        ours.described(),
        newest.values().cloned().collect::<Vec<_>>().join(", and ")
    )
}

/// Takes the backups out of `source` that `goal` cannot mean: those of other clusters than `owner`,
/// and those of its other lives between restores. Fails if more than one cluster may be meant.
pub(super) fn narrow(source: &mut Source, owner: Option<&Owner>, goal: Option<Goal>) -> Result<()> {
    let all = backups(source);
    let kinship = |id, label: &_| owner.map_or(Kinship::Unknown, |it| it.kinship(id, label, &all));
    let is_kept =
        |name: &str| kinship(cluster_in(name), &ClusterLabel::default()) != Kinship::Foreign;
    source.unreadable.retain(|(name, _)| is_kept(name));
    source.unreadable_histories.retain(|name| is_kept(name));
    let mut left: Vec<_> = all.iter().map(|it| (it, kinship(it.cluster_id, &it.label))).collect();
    let with =
        |kinship| left.iter().filter(|it| it.1 == kinship).map(|it| it.0).collect::<Vec<_>>();
    let (own, moved) = (with(Kinship::Own), with(Kinship::Moved));
    let unknown = with(Kinship::Unknown);
    left.retain(|(_, kinship)| matches!(kinship, Kinship::Own | Kinship::Unknown));
    let (shown, ours) = (&source.shown, own.iter().max_by_key(|it| it.end_ms()));
    if let Some(other) = all
        .iter()
        .max_by_key(|it| it.end_ms())
        .filter(|_| left.is_empty() || (own.is_empty() && !moved.is_empty()))
    {
        bail!(
            "{shown} has no backup of the cluster with this token and these members. If another is \
             meant, name it; the newest is {}",
            other.described()
        );
    }
    if let Some(ours) = ours.filter(|_| goal == Some(Goal::Latest)) {
        let is_foreign = |it: &&Backup| kinship(it.cluster_id, &it.label) == Kinship::Foreign;
        let renamed = all
            .iter()
            .filter(is_foreign)
            .filter(|it| it.has_members_of(ours) || it.may_be_restored_from(ours));
        refuse_successor(ours, &moved.into_iter().chain(renamed).collect::<Vec<_>>(), &unknown)?;
    }
    let lives = left.iter().map(|it| it.0.clone()).collect();
    match goal.zip(owner) {
        Some((Goal::Latest, owner)) => {
            left.retain(|(it, _)| !own.iter().any(|own| own.succeeds(it, owner.member)));
        }
        Some((goal, _)) => {
            if let Some(history) = own.iter().find(|it| it.is_history() && !it.lacks(goal)) {
                left.retain(|(it, _)| !it.lacks(goal) || history.may_rival(it));
            }
        }
        None => {}
    }
    for (history, own) in left.iter().filter(|(it, _)| it.lineage.is_some()) {
        let is_kin = |copy: &Backup, kinship| {
            [None, history.cluster_id, history.parent_id()].contains(&copy.cluster_id)
                || [*own, kinship] == [Kinship::Own; 2]
        };
        if let Some((copy, _)) =
            left.iter().find(|(it, kinship)| it.lineage.is_none() && !is_kin(it, *kinship))
        {
            bail!(
                "the copy {} is of another cluster than the history {}: {WAY_OUT}",
                copy.name,
                history.name
            );
        }
    }
    let is_left = |name: &str| left.iter().any(|(it, _)| it.name == name);
    source.histories.retain(|it| is_left(it.history()));
    source.copies.retain(|it| is_left(&it.name));
    source.lives = Some(lives);
    Ok(())
}

#[cfg(test)]
pub(super) mod tests;
