//! Tells the clusters of a repository apart, so that a restore takes only its own cluster's backups.
//!
//! A backup is a cluster's own if the cluster's configuration gives its id, or if they have the token
//! and a peer URL in common. Either alone proves nothing: people copy tokens, and reuse addresses.
//! Backups with one id share their tokens, because a copy may lack what a history has.

use anyhow::{Result, bail};
use quorate_etcd_archive::{ClusterLabel, Goal, Lineage, Point};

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
pub(super) struct Backup {
    pub(super) name: String,
    pub(super) cluster_id: Option<u64>,
    pub(super) label: ClusterLabel,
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
            span: copy.time_ms.map(|time_ms| [Point { index: 0, revision, time_ms }; 2]),
            lineage: None,
        }
    });
    histories.chain(copies).collect()
}

impl Owner {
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
            it.awaited.contains(&member) || it.parent.as_ref().is_some_and(|it| !it.is_restore)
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

    /// Whether it was restored from the cluster of `parent`, onto the same members.
    fn has_members_of(&self, parent: &Self) -> bool {
        let shared = [ClusterLabel::shares_peer, ClusterLabel::shares_name]
            .map(|it| it(&self.label, &parent.label));
        self.parent_id() == parent.cluster_id && shared == [Some(true); 2]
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

    fn described(&self) -> String {
        let flag = if self.lineage.is_some() { "--history" } else { "--copy" };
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
    let ended: Vec<_> = all.iter().filter(is_ended).map(|it| it.name.as_str()).collect();
    source.histories.retain(|it| !ended.contains(&it.history()));
    source.copies.retain(|it| !ended.contains(&it.name.as_str()));
}

/// Fails if one of `others` may go on where `ours` ends. One that ran beside it is another
/// cluster's, unless it is the history of which `ours` is a copy.
fn refuse_successor(ours: &Backup, others: &[&Backup]) -> Result<()> {
    let is_successor = |other: &&&Backup| {
        let alike = others.iter().filter(|it| it.cluster_id == other.cluster_id);
        let begun_ms = alike.filter_map(|it| it.span).map(|[first, _]| first.time_ms).min();
        let is_its_history = other.cluster_id == ours.cluster_id
            && other.lineage.is_some()
            && ours.lineage.is_none();
        begun_ms.is_none_or(|it| Some(it) >= ours.end_ms())
            || (is_its_history && other.end_ms() > ours.end_ms())
    };
    if let Some(other) = others.iter().rfind(is_successor) {
        bail!(
            "this cluster may have moved to other hosts or another token. Its newest backup with \
             these is {}, and a later one is {}: give the one that is meant",
            ours.described(),
            other.described()
        );
    }
    Ok(())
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
        let renamed = all.iter().filter(is_foreign).filter(|it| it.has_members_of(ours));
        refuse_successor(ours, &moved.into_iter().chain(renamed).collect::<Vec<_>>())?;
    }
    match goal.zip(owner) {
        Some((Goal::Latest, owner)) => {
            left.retain(|(it, _)| !own.iter().any(|own| own.succeeds(it, owner.member)));
        }
        Some((goal, _)) if own.iter().any(|it| it.lineage.is_some() && !it.lacks(goal)) => {
            left.retain(|(it, _)| !it.lacks(goal));
        }
        _ => {}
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
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_archive_target::{Directory, Target};
    use quorate_etcd_archive::{Catalog, copies::new_name};

    use super::*;
    use crate::offline::backup::copy::SavedCopy;

    /// A token, and one member's name and URL; `-` for what is unknown.
    pub(in crate::offline::backup) fn label(text: &str) -> ClusterLabel {
        let mut words =
            text.split(' ').map(|it| Vec::from_iter((it != "-").then(|| it.to_owned())));
        let [token, names, peer_urls] = [(); 3].map(|()| words.next().unwrap());
        ClusterLabel { token: token.concat(), names, peer_urls }
    }

    /// Each row is a history or a copy, with its cluster, label, second and revision.
    pub(in crate::offline::backup) fn source(rows: &[(char, u64, &str, u64, i64)]) -> Source {
        let (home, mut source) = (tempfile::tempdir().unwrap(), Source::default());
        let target = Directory::new(home.path().to_owned());
        for &(kind, id, text, second, revision) in rows {
            let (name, time_ms, label) =
                (new_name(second * 1000, id, 0), second * 1000, label(text));
            if kind == 'c' {
                let (time_ms, revision, cluster_id) = (Some(time_ms), Some(revision), Some(id));
                source.copies.push(SavedCopy {
                    name,
                    time_ms,
                    revision,
                    cluster_id,
                    label,
                    ..SavedCopy::default()
                });
                continue;
            }
            target
                .put(&format!("{name}/bases/{:020}-{time_ms:013}-{revision}", 1), "".into())
                .unwrap();
            source.histories.push(Catalog::read(&target, &name).unwrap());
            let awaited = Vec::from_iter((kind == 'w').then_some(7));
            source
                .lineages
                .insert(name, Lineage { label: Some(label), awaited, ..Lineage::default() });
        }
        source
    }

    /// The revisions of the backups that are left for the cluster 1, `prod a A`.
    fn left(rows: &[(char, u64, &str, u64, i64)], goal: Goal) -> Result<Vec<i64>, String> {
        let (mut source, owner) =
            (source(rows), Owner { founding_id: 1, label: label("prod a A"), member: 7 });
        narrow(&mut source, Some(&owner), Some(goal)).map_err(|error| error.to_string())?;
        Ok(backups(&source).iter().map(|it| it.span.unwrap()[0].revision).collect())
    }

    #[test]
    fn backup_is_taken_only_if_nothing_shows_another_cluster() {
        for (id, text, is_taken) in [
            (1, "other a A", true),
            (2, "prod a A", true),
            (2, "- a A", true),
            (2, "- a -", true),
            (2, "- - -", true),
            (1, "- b A", false),
            (2, "other a A", false),
            (2, "prod a B", false),
            (2, "prod b A", false),
            (2, "- a B", false),
            (2, "- b A", false),
            (2, "- b -", false),
        ] {
            for kind in ['h', 'c'] {
                let left = left(&[(kind, id, text, 1, 5)], Goal::Latest);
                assert_eq!(left.is_ok(), is_taken, "{text}");
                assert!(is_taken || left.unwrap_err().contains("has no backup of the cluster"));
            }
        }
    }

    #[test]
    fn other_clusters_are_left_out_and_doubtful_ones_need_a_choice() {
        let beside = |row| left(&[('c', 1, "- a A", 1, 5), row], Goal::Latest);
        assert_eq!(beside(('h', 2, "other a B", 2, 9)).unwrap(), [5]);
        assert!(beside(('h', 2, "- - -", 2, 9)).unwrap_err().contains("of another cluster"));
        assert!(beside(('h', 2, "- a A", 2, 9)).unwrap_err().contains("of another cluster"));
        for later in [('h', 2, "prod a B", 2, 9), ('c', 1, "- b A", 2, 9)] {
            assert!(beside(later).unwrap_err().contains("may have moved"));
            assert_eq!(left(&[('c', 1, "- a A", 1, 5), later], Goal::Revision(9)).unwrap(), [5]);
        }
        let side_by_side =
            [('c', 2, "prod a B", 0, 1), ('c', 1, "- - -", 1, 5), ('c', 2, "prod a B", 2, 9)];
        assert_eq!(left(&side_by_side, Goal::Latest).unwrap(), [5]);
        let foreign = [('c', 2, "other a A", 1, 5), ('h', 2, "other a A", 2, 9)];
        assert!(left(&foreign, Goal::Latest).unwrap_err().contains("newest is --history"));
        let shared = [('h', 2, "other a A", 1, 5), ('c', 2, "- a A", 2, 9)];
        assert!(left(&shared, Goal::Latest).is_err(), "the history has the token for both");
        let mut unowned = source(&[('c', 1, "- - -", 1, 5), ('h', 2, "- - -", 2, 9)]);
        assert!(narrow(&mut unowned, None, Some(Goal::Latest)).is_err());
    }

    #[test]
    fn restored_cluster_succeeds_its_earlier_life() {
        let after = |kind, second, revision, goal| {
            left(
                &[
                    ('h', 1, "- - -", 5, 5),
                    ('c', 1, "- - -", 4, 4),
                    (kind, 2, "prod a A", second, revision),
                ],
                goal,
            )
            .unwrap()
        };
        assert_eq!([after('h', 5, 6, Goal::Latest), after('c', 6, 6, Goal::Latest)], [[6], [6]]);
        assert_eq!(after('h', 4, 6, Goal::Latest), [5, 6], "they ran side by side");
        assert_eq!(after('h', 6, 5, Goal::Latest), [5, 5], "it was not restored from there");
        assert_eq!(after('w', 6, 6, Goal::Latest), [5, 6, 4], "it awaits this member");
        assert_eq!(
            [after('h', 6, 6, Goal::Revision(5)), after('h', 6, 6, Goal::Time(6000))],
            [[5], [6]]
        );
        assert_eq!(after('h', 6, 6, Goal::Revision(4)), [5, 6, 4]);
    }

    #[test]
    fn without_a_configuration_only_labels_show_an_earlier_life() {
        for (old, new, is_child, is_ended) in [
            ("- a A", "prod a A", false, true),
            ("other a A", "prod a A", true, false),
            ("prod a A", "prod a B", false, false),
            ("prod a A", "prod a B", true, false),
            ("- a A", "- b A", false, false),
            ("- a A", "prod a B", true, false),
            ("- a -", "prod a B", true, true),
        ] {
            let mut source = source(&[('h', 1, old, 1, 5), ('h', 2, new, 2, 9)]);
            let [history, child] = [0, 1].map(|at| source.histories[at].history().to_owned());
            let parent = quorate_etcd_archive::Parent { history, revision: 5, is_restore: true };
            source.lineages.get_mut(&child).unwrap().parent = is_child.then_some(parent);
            keep_last_lives(&mut source);
            assert_eq!(source.histories.len(), 2 - usize::from(is_ended), "{old}, {new}");
        }
    }

    #[test]
    fn latest_is_refused_if_the_cluster_went_on_with_other_members_or_another_token() {
        let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
        let is_taken = |mut source| narrow(&mut source, Some(&owner), Some(Goal::Latest)).is_ok();
        for (id, end_second, is_own) in [(1, 3, true), (1, 2, false), (2, 3, false)] {
            let mut source = source(&[('h', id, "prod b B", 1, 4), ('c', 1, "prod a A", 2, 5)]);
            let home = tempfile::tempdir().unwrap();
            let (target, name) = (Directory::new(home.path().into()), new_name(1000, id, 0));
            for second in [1, end_second] {
                let base =
                    format!("{name}/bases/{second:020}-{:013}-{}", second * 1000, second + 3);
                target.put(&base, "base".into()).unwrap();
            }
            source.histories = vec![Catalog::read(&target, &name).unwrap()];
            assert_eq!(is_taken(source), !is_own, "{id} {end_second}");
        }
        for (later, is_own) in [("new a A", true), ("new b A", false), ("new a B", false)] {
            let rows = [('h', 1, "prod a A", 1, 5), ('h', 2, later, 2, 9)];
            assert!(is_taken(source(&rows)), "it was founded");
            let mut source = source(&rows);
            let [history, child] = [0, 1].map(|at| source.histories[at].history().to_owned());
            let parent = quorate_etcd_archive::Parent { history, revision: 5, is_restore: true };
            source.lineages.get_mut(&child).unwrap().parent = Some(parent);
            assert_eq!(is_taken(source), !is_own, "{later}");
        }
    }

    #[test]
    fn fork_does_not_end_its_parent() {
        let mut source = source(&[('h', 1, "prod a A", 1, 5), ('h', 1, "prod a A", 2, 9)]);
        let [history, child] = [0, 1].map(|at| source.histories[at].history().to_owned());
        let parent = quorate_etcd_archive::Parent { history, revision: 5, is_restore: false };
        source.lineages.get_mut(&child).unwrap().parent = Some(parent);
        keep_last_lives(&mut source);
        assert_eq!(source.histories.len(), 2);
    }

    #[test]
    fn restored_cluster_is_known_by_the_id_that_its_configuration_gives() {
        let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
        for (founding_id, is_taken) in [(1, true), (3, false)] {
            let mut source = source(&[('h', 2, "other a A", 1, 5)]);
            let note = quorate_etcd_archive::RestoreNote { founding_id, ..Default::default() };
            let name = source.histories[0].history().to_owned();
            source.lineages.get_mut(&name).unwrap().restored = Some(note);
            assert_eq!(narrow(&mut source, Some(&owner), Some(Goal::Latest)).is_ok(), is_taken);
        }
    }

    #[test]
    fn unreadable_backups_of_another_cluster_are_left_out() {
        let mut source = source(&[('c', 1, "- - -", 1, 5), ('c', 2, "other b B", 2, 9)]);
        let [own, foreign, unknown] = [1, 2, 3].map(|id| new_name(9000, id, 0));
        source.unreadable_histories = vec![own.clone(), foreign, unknown.clone()];
        source.unreadable =
            source.unreadable_histories.iter().map(|it| (it.clone(), String::new())).collect();
        let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
        narrow(&mut source, Some(&owner), Some(Goal::Latest)).unwrap();
        assert_eq!(source.unreadable_histories, [own, unknown]);
        assert!(source.unreadable.iter().map(|it| &it.0).eq(&source.unreadable_histories));
    }

    #[test]
    fn refusal_names_the_flag_that_takes_the_other_clusters_backup() {
        for (kind, flag) in [('h', "--history"), ('c', "--copy")] {
            let refusal = left(&[(kind, 2, "other b B", 1, 5)], Goal::Latest).unwrap_err();
            let way = format!("{flag} {} (cluster 2, token other", new_name(1000, 2, 0));
            assert!(refusal.contains(&way), "{refusal}");
        }
    }

    #[test]
    fn copies_of_an_earlier_life_are_left_out() {
        let mut source = source(&[('c', 1, "prod a A", 1, 5), ('c', 2, "prod a A", 2, 9)]);
        keep_last_lives(&mut source);
        assert_eq!(source.copies.iter().map(|it| it.revision).collect::<Vec<_>>(), [Some(9)]);
    }
}
