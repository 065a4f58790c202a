//! The facts that link a backup without a timeline to a cluster.

use quorate_etcd_kv::{Timeline, TimelineId};

use super::timelines::{bootstrapped, chosen, history, label, latest, ledger};
use crate::{
    Goal, Parent,
    lineage::{Backup, Inventory},
};

/// The timeline that a restore of `source`, which has none, adds to the lineage of `first`.
fn joined(first: &Timeline, source: &str) -> Timeline {
    let id = TimelineId { number: first.id.number + 1, nonce: 88, ..first.id };
    Timeline { id, source: source.to_owned(), parent_revision: 5, ..first.clone() }
}

#[test]
fn cluster_adopts_the_backups_of_its_own_directories() {
    let own = bootstrapped("prod", 77);
    let old = Backup { writers: vec![5], ..history("old", None, 1, 9) };
    let mut inventory = Inventory { backups: vec![old], ledger: ledger(&[&own]) };
    let has_rival =
        |inventory: &Inventory, revision| inventory.legacy_rival(&own, revision).is_some();
    assert!(has_rival(&inventory, 9));
    assert!(inventory.adoptions(&own, &[6]).is_empty());
    let adoptions = inventory.adoptions(&own, &[5, 6]);
    assert_eq!(adoptions.len(), 1);
    inventory.ledger.extend(adoptions);
    assert!(!has_rival(&inventory, 9));
    assert!(has_rival(&inventory, 8), "a clone has gone further");
    let claim = inventory.ledger.claim(&own, 9);
    inventory.ledger.extend([claim]);
    assert!(!has_rival(&inventory, 8));
}

#[test]
fn lower_timeline_is_the_past_only_if_it_stands_for_the_restored_backup() {
    let first = bootstrapped("prod", 77);
    let at_revision_7 = |second: Timeline| {
        let backups = [
            Backup { cluster_id: Some(first.id.nonce), ..history("old", None, 1, 5) },
            history("first", Some(&first), 6, 9),
            history("second", Some(&second), 20, 30),
        ];
        chosen(&ledger(&[&first, &second]), &backups, Goal::Revision(7))
    };
    assert_eq!(at_revision_7(joined(&first, "old")), "first");
    assert_eq!(at_revision_7(joined(&first, "foreign")), "second");
    let parent = Some(TimelineId { nonce: 99, ..first.id });
    assert_eq!(at_revision_7(Timeline { parent, ..joined(&first, "") }), "first");
}

#[test]
fn source_that_outlived_its_restore_is_a_rival() {
    for (begun_ms, expected) in [(4, "Rivals"), (5, "own"), (0, "own")] {
        let own = Timeline { begun_ms, ..joined(&bootstrapped("prod", 77), "old") };
        let backups = [history("old", None, 1, 5), history("own", Some(&own), 20, 30)];
        assert_eq!(latest(&ledger(&[&own]), &backups), expected, "{begun_ms}");
    }
}

#[test]
fn tokens_of_backups_count_beside_those_of_timelines() {
    for (token, expected) in [("", false), ("prod", false), ("staging", true)] {
        let backups = vec![Backup { label: label(token, ""), ..history("old", None, 1, 5) }];
        let inventory = Inventory { backups, ledger: ledger(&[&bootstrapped("prod", 77)]) };
        assert_eq!(inventory.has_several_tokens(), expected, "{token}");
    }
}

#[test]
fn unlinked_backup_has_a_production_only_by_a_claim_for_its_token() {
    let own = bootstrapped("prod", 77);
    for (token, is_claimed, expected) in
        [("prod", false, None), ("prod", true, Some(own.id)), ("staging", true, None)]
    {
        let backups = vec![Backup { label: label(token, ""), ..history("old", None, 1, 5) }];
        let mut inventory = Inventory { backups, ledger: ledger(&[&own]) };
        let claim = inventory.ledger.claim(&own, 5);
        inventory.ledger.extend(is_claimed.then_some(claim));
        assert_eq!(inventory.production_of(&inventory.backups[0]), expected, "{token}");
    }
}

#[test]
fn history_of_an_idle_cluster_is_not_later_than_itself() {
    let idle = Backup { complete_until_ms: 9, ..history("idle", None, 1, 5) };
    assert_eq!(latest(&ledger(&[]), &[idle]), "idle");
}

#[test]
fn restore_links_histories_of_different_directories_in_either_order() {
    let at = |writer, backup| Backup { writers: vec![writer], names_directories: true, ..backup };
    let parent = Some(Parent { history: "old".to_owned(), revision: 5, is_restore: true });
    let old = at(1, history("old", None, 1, 5));
    let new = at(2, Backup { parent, ..history("new", None, 10, 20) });
    for backups in [[old.clone(), new.clone()], [new, old]] {
        assert_eq!(latest(&ledger(&[]), &backups), "new");
    }
}
