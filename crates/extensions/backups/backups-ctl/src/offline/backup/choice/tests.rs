use quorate_etcd_archive::{
    ClusterLabel,
    copies::{self, FullCopy},
};
use quorate_etcd_kv::Timeline;

use super::*;
use crate::offline::backup::source::tests::source_of;

/// A copy of the cluster with this id, whose token is the id too.
fn copy(cluster_id: u64, second: u64, revision: i64) -> FullCopy {
    let token = cluster_id.to_string();
    FullCopy {
        name: copies::new_name(second * 1000, cluster_id, 0),
        cluster_id,
        revision,
        keys_ms: second * 1000,
        ended_ms: second * 1000,
        timeline: Some(Timeline::begin(None, cluster_id, &token, cluster_id)),
        ..FullCopy::default()
    }
}

/// The revision of the copy that cluster 1 gets, or the refusal.
fn chosen(source: &Source, goal: Option<Goal>, copy: Option<&str>) -> String {
    let label = ClusterLabel { token: "1".to_owned(), ..ClusterLabel::default() };
    let owner = Owner { label, cluster_id: 1 };
    match choose(source, Wanted { goal, history: None, copy, owner: Some(&owner) }) {
        Ok(Choice::Copy(copy)) => copy.revision.unwrap().to_string(),
        Ok(Choice::History(..)) => "history".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn latest(source: &Source) -> String {
    chosen(source, Some(Goal::Latest), None)
}

#[test]
fn older_copy_is_named_but_not_taken_for_a_goal() {
    let source = source_of(&[copy(1, 10, 3), copy(1, 20, 5), copy(1, 30, 9), copy(2, 40, 8)]);
    let of = |goal| chosen(&source, Some(goal), None);
    assert_eq!([Goal::Latest, Goal::Revision(5), Goal::Time(10_000)].map(of), ["9", "5", "3"]);
    assert!(of(Goal::Revision(8)).ends_with(&format!("--copy {}", copy(1, 20, 5).name)));
    assert!(of(Goal::Time(40_000)).ends_with(&format!("--copy {}", copy(1, 30, 9).name)));
    assert!(of(Goal::Revision(2)).contains("no backup that old"));
}

#[test]
fn only_a_copy_that_is_alone_in_its_cluster_needs_no_goal() {
    let mut source = source_of(&[copy(1, 10, 3), copy(2, 20, 5)]);
    assert_eq!(chosen(&source, None, None), "3");
    source.unreadable.push((copy(1, 5, 0).name, "it is damaged".to_owned()));
    assert!(chosen(&source, None, None).contains("offers several restore points"));
    let source = source_of(&[copy(1, 10, 3), copy(1, 20, 5)]);
    assert!(chosen(&source, None, None).contains("offers several restore points"));
}

#[test]
fn refusal_for_an_unknown_token_offers_no_other_clusters_backup() {
    let refusal = latest(&source_of(&[copy(2, 20, 5)]));
    assert!(refusal.contains("no backup of the cluster with the token \"1\""), "{refusal}");
    assert!(!refusal.contains(&copy(2, 20, 5).name));
}

#[test]
fn claim_is_not_advised_between_different_tokens() {
    let source = source_of(&[copy(1, 10, 3), copy(2, 20, 5)]);
    let wanted = Wanted { goal: Some(Goal::Latest), ..Wanted::default() };
    let refusal = choose(&source, wanted).err().unwrap().to_string();
    assert!(refusal.ends_with(WAY_OUT) && !refusal.contains("claim"), "{refusal}");
}

#[test]
fn unreadable_backup_refuses_the_latest_unless_it_is_older_or_foreign() {
    for (cluster_id, second, is_history, expected) in [
        (1, 20, false, "since it is damaged"),
        (3, 21, false, "since it is damaged"),
        (1, 19, false, "5"),
        (2, 21, false, "5"),
        (1, 1, true, "cannot be read"),
        (2, 1, true, "5"),
    ] {
        let mut source = source_of(&[copy(1, 20, 5), copy(2, 30, 7)]);
        let name = copies::new_name(second * 1000, cluster_id, 1);
        source.unreadable_histories.extend(is_history.then(|| name.clone()));
        source.unreadable.push((name, "it is damaged".to_owned()));
        let outcome = latest(&source);
        assert!(
            outcome == expected || (expected.len() > 1 && outcome.contains(expected)),
            "{outcome}"
        );
    }
}

#[test]
fn incomplete_or_undated_backup_is_not_taken_for_the_latest() {
    let incomplete = FullCopy { gaps: vec!["no regions".to_owned()], ..copy(1, 20, 5) };
    assert_eq!(latest(&source_of(std::slice::from_ref(&incomplete))), "5");
    assert!(latest(&source_of(&[copy(1, 10, 3), incomplete])).contains("incomplete (no regions)"));
    let beside_files = Source { has_undated: true, ..source_of(&[copy(1, 10, 3)]) };
    assert!(latest(&beside_files).contains("show no time"));
}

#[test]
fn other_clusters_copy_is_not_taken_by_its_kept_name() {
    let foreign = FullCopy { keep: "golden".to_owned(), ..copy(2, 20, 5) };
    let shared = source_of(&[copy(1, 10, 3), foreign.clone()]);
    assert!(chosen(&shared, None, Some("golden")).contains("another cluster's"));
    assert_eq!(chosen(&shared, None, Some(&foreign.name)), "5");
    assert_eq!(chosen(&source_of(&[foreign]), None, Some("golden")), "5");
}

#[test]
fn archive_that_restores_nothing_names_the_newest_copy_of_its_timeline() {
    let mut source = source_of(&[copy(1, 10, 3), copy(1, 20, 5), copy(2, 30, 6)]);
    let mut archive = Backup::of_copy(&copy(1, 40, 7));
    archive.is_history = true;
    source.inventory.backups.push(archive);
    assert!(!latest(&source).contains("--copy"), "an archive with a range is taken");
    source.inventory.backups.last_mut().unwrap().ranges.clear();
    let refusal = latest(&source);
    assert!(refusal.ends_with(&format!("--copy {}", copy(1, 20, 5).name)), "{refusal}");
}
