//! The ledger's example, and the clusters that came from a timeline.

use quorate_etcd_kv::Timeline;

use super::timelines::{bootstrapped, claim, forked, history, ledger, restored};
use crate::lineage::{Inventory, Record};

#[test]
fn example_of_the_ledger() {
    let a1 = bootstrapped("prod", 1);
    let a2 = restored(&a1, 3, 2);
    let b1 = bootstrapped("prod", 4);
    let a3 = restored(&a2, 9, 3);
    let mut ledger = ledger(&[&a1, &a2]);
    assert_eq!(ledger.contenders("prod"), [a2.id]);
    ledger.extend(ledger.disputes(&a1));
    assert_eq!(ledger.contenders("prod"), [a1.id, a2.id]);
    claim(&mut ledger, &a2);
    assert_eq!(ledger.contenders("prod"), [a2.id]);
    ledger.extend([Record::of(b1.clone())]);
    assert_eq!(ledger.contenders("prod"), [a2.id, b1.id]);
    ledger.extend([Record::of(a3.clone())]);
    assert_eq!(ledger.contenders("prod"), [a3.id, b1.id]);
    claim(&mut ledger, &a3);
    assert_eq!(ledger.contenders("prod"), [a3.id]);
}

/// A restore of `parent` with a configuration that has another token.
fn renamed(parent: &Timeline, parent_revision: i64, random: u64) -> Timeline {
    let left = ledger(&[parent]).restored(Some(parent), Some("new"));
    Timeline::begin(Some(Timeline { parent_revision, ..left }), 1, "new", random)
}

#[test]
fn successor_with_any_token_is_found_unless_the_parent_has_outlived_it() {
    let prod = bootstrapped("prod", 1);
    let found = |parent_revision, end| {
        let child = renamed(&prod, parent_revision, 2);
        let grandchild = restored(&child, 3, 3);
        let stranger = bootstrapped("new", 4);
        let backups = vec![
            history("old", Some(&prod), 1, 10),
            history("child", Some(&child), 1, end),
            history("grandchild", Some(&grandchild), 1, end),
            history("stranger", Some(&stranger), 1, 99),
        ];
        let ledger = ledger(&[&prod, &child, &grandchild, &stranger]);
        let inventory = Inventory { backups, ledger };
        let successors = inventory.successors(&inventory.backups[0]);
        successors.iter().map(|it| it.name.clone()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([found(10, 2), found(5, 11), found(5, 10)], ["grandchild", "grandchild", ""]);
}

#[test]
fn writes_that_the_newest_timeline_never_had_are_named_until_it_claims() {
    let prod = bootstrapped("prod", 1);
    let passed_over = |line: &[&Timeline], has_claimed| {
        let own = line[0];
        let mut ledger = ledger(&[line, &[&prod]].concat());
        if has_claimed {
            claim(&mut ledger, own);
        }
        let mut backups =
            vec![history("own", Some(own), 1, 99), history("old", Some(&prod), 1, 10)];
        backups.extend(line.get(1).map(|it| history("between", Some(it), 1, 20)));
        let inventory = Inventory { backups, ledger };
        inventory.passed_over(&inventory.backups[0]).map_or_default(|it| it.name.clone())
    };
    let [whole, early] = [10, 9].map(|revision| restored(&prod, revision, 2));
    assert_eq!(passed_over(&[&whole], false), "");
    assert_eq!([false, true].map(|it| passed_over(&[&early], it)), ["old", ""]);
    assert_eq!(passed_over(&[&restored(&early, 20, 3), &early], false), "");
    // It comes from a restore that this repository has no record of.
    let stranger = restored(&restored(&prod, 10, 4), 50, 5);
    assert_eq!(passed_over(&[&stranger, &whole], false), "between");
}

#[test]
fn cluster_that_has_lost_its_token_is_told_until_it_is_back_or_one_side_claims() {
    let prod = bootstrapped("prod", 1);
    let stray = Timeline { token: String::new(), ..restored(&prod, 3, 2) };
    let open = ledger(&[&prod, &stray]);
    assert_eq!(open.lost_token(&stray), Some("prod"));
    for claimant in [&prod, &stray] {
        let mut settled = open.clone();
        claim(&mut settled, claimant);
        assert_eq!(settled.lost_token(&stray), None);
    }
    assert_eq!(ledger(&[&prod, &stray, &restored(&prod, 3, 2)]).lost_token(&stray), None);
    let staging = renamed(&prod, 3, 5);
    assert_eq!(ledger(&[&prod, &staging]).lost_token(&staging), None);
}

#[test]
fn own_past_is_the_lineage_and_what_a_restore_took_from_another() {
    let prod =
        Timeline { source: "legacy".to_owned(), parent_revision: 2, ..bootstrapped("prod", 1) };
    let first = renamed(&prod, 5, 2);
    let own = restored(&first, 7, 3);
    let ledger = ledger(&[&prod, &first]);
    let is_past = |of: &Timeline, revision| ledger.is_past_of(&own, "", Some(of.id), revision);
    assert!(is_past(&own, 99) && is_past(&first, 99) && is_past(&prod, 5));
    assert!(!is_past(&prod, 6) && !is_past(&forked(&own, 9, 4), 1));
    assert_eq!(["legacy", "other"].map(|it| ledger.is_past_of(&own, it, None, 2)), [true, false]);
}
