//! The backups that are left for a cluster, in repositories of given labels.

use quorate_archive_target::{Directory, Target};
use quorate_etcd_archive::{Catalog, copies::new_name};

use super::*;
use crate::offline::backup::{
    choice::{Wanted, choose},
    copy::SavedCopy,
    rivals::doubt,
};

/// A token, and one member's name and URL; `-` for what is unknown.
pub(in crate::offline::backup) fn label(text: &str) -> ClusterLabel {
    let mut words = text.split(' ').map(|it| Vec::from_iter((it != "-").then(|| it.to_owned())));
    let [token, names, peer_urls] = [(); 3].map(|()| words.next().unwrap());
    ClusterLabel { token: token.concat(), names, peer_urls }
}

/// Each row is a history or a copy, with its cluster, label, second and revision.
pub(in crate::offline::backup) fn source(rows: &[(char, u64, &str, u64, i64)]) -> Source {
    let (home, mut source) = (tempfile::tempdir().unwrap(), Source::default());
    let target = Directory::new(home.path().to_owned());
    for &(kind, id, text, second, revision) in rows {
        let (name, time_ms, label) = (new_name(second * 1000, id, 0), second * 1000, label(text));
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
        target.put(&format!("{name}/bases/{:020}-{time_ms:013}-{revision}", 1), "".into()).unwrap();
        source.histories.push(Catalog::read(&target, &name).unwrap());
        let awaited = Vec::from_iter((kind == 'w').then_some(7));
        source.lineages.insert(name, Lineage { label: Some(label), awaited, ..Lineage::default() });
    }
    source
}

/// Makes the second history a fork of the first.
pub(in crate::offline::backup) fn fork(source: &mut Source) {
    let [history, child] = [0, 1].map(|at| source.histories[at].history().to_owned());
    let parent = quorate_etcd_archive::Parent { history, revision: 5, is_restore: false };
    source.lineages.get_mut(&child).unwrap().parent = Some(parent);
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
        [vec![5, 4], vec![6]]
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
            let base = format!("{name}/bases/{second:020}-{:013}-{}", second * 1000, second + 3);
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
    fork(&mut source);
    keep_last_lives(&mut source);
    assert_eq!(source.histories.len(), 2);
}

#[test]
fn moment_that_only_a_fork_or_a_new_cluster_has_leaves_the_choice_open() {
    let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
    for (goal, is_fork, left) in [
        (Goal::Revision(9), true, 2),
        (Goal::Time(2000), true, 2),
        (Goal::Revision(5), true, 1),
        (Goal::Revision(9), false, 2),
        (Goal::Latest, false, 2),
    ] {
        let mut source = source(&[('h', 1, "prod a A", 1, 5), ('h', 1, "prod a A", 2, 9)]);
        if is_fork {
            fork(&mut source);
        }
        narrow(&mut source, Some(&owner), Some(goal)).unwrap();
        assert_eq!(source.histories.len(), left, "{goal:?}");
    }
}

#[test]
fn backup_without_a_label_is_judged_by_the_members_in_it() {
    let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
    for (id, listed, held, is_taken) in [
        (2, "- a -", "- a B", false),
        (2, "- a -", "- a A", true),
        (2, "- a -", "- - -", true),
        (1, "- a -", "- a B", true),
        (2, "- a A", "- a B", true),
    ] {
        let mut all = backups(&source(&[('h', 3, "- - A", 0, 5), ('h', id, listed, 1, 5)]));
        let is_confirmed = |all: &[Backup]| owner.confirm(all, &all[1].name, &label(held)).is_ok();
        assert_eq!(is_confirmed(&all), is_taken, "{id}, {listed}, {held}");
        all[1].span = None;
        assert!(is_confirmed(&all));
    }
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

#[test]
fn earlier_life_ends_with_its_copies_of_former_members() {
    let mut source = source(&[
        ('c', 1, "prod z Z", 1, 4),
        ('c', 3, "other y Y", 1, 3),
        ('c', 1, "prod a A", 2, 5),
        ('c', 2, "prod a A", 3, 9),
        ('c', 1, "prod z Z", 4, 6),
    ]);
    keep_last_lives(&mut source);
    assert!(source.copies.iter().filter_map(|it| it.revision).eq([3, 9, 6]));
}

#[test]
fn life_that_was_left_out_still_shows_that_the_next_is_a_forced_clone() {
    let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
    for is_owned in [false, true] {
        let mut source = source(&[('c', 1, "prod a A", 1, 5), ('c', 2, "prod a A", 2, 9)]);
        for (address, copy) in (1..).zip(&mut source.copies) {
            copy.homes = vec![MemberHome { directory: 1, address }];
        }
        if is_owned {
            narrow(&mut source, Some(&owner), Some(Goal::Latest)).unwrap();
        } else {
            keep_last_lives(&mut source);
        }
        let wanted = Wanted { goal: Some(Goal::Latest), history: None, copy: None };
        assert!(choose(&source, wanted).err().unwrap().to_string().contains("clone's"));
    }
}

#[test]
fn recorded_restore_links_two_lives_without_a_raised_revision() {
    let mut source = source(&[('h', 1, "prod a A", 1, 5), ('h', 1, "prod a A", 2, 9)]);
    fork(&mut source);
    let mut all = backups(&source);
    all[1].lineage.as_mut().unwrap().parent.as_mut().unwrap().is_restore = true;
    for (directory, backup) in (1..).zip(&mut all) {
        backup.homes = vec![MemberHome { directory, address: 1 }];
    }
    assert_eq!(doubt(&all, &all[1].name, None), None);
    assert!(all[1].succeeds(&all[0], 7) && !all[1].may_rival(&all[0]));
}

#[test]
fn copy_and_history_of_one_cluster_are_one_life() {
    let all = backups(&source(&[
        ('h', 1, "prod a A", 1, 5),
        ('c', 1, "prod z Z", 2, 9),
        ('c', 0, "- - -", 3, 9),
        ('c', 2, "- - -", 4, 9),
    ]));
    assert!(!all[1].succeeds(&all[0], 7));
    assert!(all[0].continues(&all[1]) && !all[1].continues(&all[0]));
    assert!(!all[0].continues(&all[2]) && !all[0].continues(&all[3]));
}

#[test]
fn later_copy_with_a_raised_revision_may_be_this_clusters_next_life() {
    for text in ["new a B", "- b B"] {
        let beside = |second, revision| {
            left(&[('c', 1, "prod a A", 2, 5), ('c', 2, text, second, revision)], Goal::Latest)
        };
        assert!(beside(3, 500_000_005).unwrap_err().contains("may have moved"));
        assert_eq!([beside(3, 500_000_004), beside(1, 500_000_005)], [Ok(vec![5]), Ok(vec![5])]);
    }
}

#[test]
fn kept_name_means_another_clusters_copy_only_if_there_is_no_own() {
    let owner = Owner { founding_id: 1, label: label("prod a A"), member: 7 };
    let all = backups(&source(&[('c', 1, "prod a A", 1, 5), ('c', 2, "stage b B", 2, 9)]));
    assert!(owner.confirm_kept(&all, &all[0].name).is_ok());
    assert!(owner.confirm_kept(&all, &all[1].name).is_err());
    assert!(owner.confirm_kept(&all[1..], &all[1].name).is_ok());
}

#[test]
fn refusal_names_each_cluster_that_may_have_gone_on() {
    let raised = 1_000_000_005;
    let rows = [
        ('c', 2, "prod a B", 1, raised),
        ('c', 1, "prod a A", 2, 5),
        ('c', 2, "prod a B", 3, raised),
        ('c', 3, "new a A", 4, 6),
        ('c', 4, "- a A", 5, raised),
    ];
    let refusal = left(&rows, Goal::Latest).unwrap_err();
    let named = rows.map(|(_, id, _, second, _)| refusal.contains(&new_name(second * 1000, id, 0)));
    assert_eq!(named, [false, true, true, true, true], "{refusal}");
}
