//! Moves, merges and losses of stores, under the shared safety check of steps.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_duties::UnsafeStep;
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};

use crate::{CopyFacts, RegionTable, StoreCondition, StoreLocation, StoreProfile, ZoneRule};

/// Regions 2 and 3 on stores 1 to 3 of five; a rule keeps region 2 from store 5. One letter a
/// store: `W` whole, `D` region 2 is damaged, `E` region 3 is; lower case is down, `-` is gone.
fn verdict(stores: &str, ask: impl Fn(CopyFacts<'_>) -> Result<(), UnsafeStep>) -> &'static str {
    let mut table = RegionTable::default();
    let mut profiles = BTreeMap::new();
    for region in RegionDescriptor::bootstrap(&[1, 2, 3].map(StoreId).into(), &["m".into()]) {
        table.learn(&region, Duration::ZERO);
    }
    for (id, letter) in (1..).zip(stores.chars()).filter(|(_, letter)| *letter != '-') {
        let condition = StoreCondition { is_up: letter.is_uppercase(), since: Duration::ZERO };
        let zone = if id == 5 { "us" } else { "eu" };
        let location = StoreLocation::of(&[("zone".into(), zone.into())]);
        profiles.insert(StoreId(id), StoreProfile { location, ..StoreProfile::new(condition) });
        let damaged = [('D', 2), ('E', 3)].into_iter().filter(|it| it.0 == letter);
        table.set_damaged(StoreId(id), damaged.map(|it| RegionId(it.1)).collect());
    }
    let zones = vec!["eu".to_owned()];
    let leader = "eu".to_owned();
    let start = Bytes::from("a");
    let end = Bytes::from("b");
    let rules = [ZoneRule { start, end, permitted: zones.clone(), zones, leader }];
    match ask(CopyFacts { table: &table, stores: &profiles, rules: &rules }) {
        Ok(()) => "safe",
        Err(UnsafeStep::LastCopy { .. }) => "last copy",
        Err(UnsafeStep::Majority { .. }) => "majority",
        Err(UnsafeStep::Forbidden { .. }) => "forbidden",
        Err(UnsafeStep::Unknown { .. }) => "unknown",
    }
}

#[test]
fn move_keeps_rules_a_majority_and_a_whole_copy() {
    for (stores, goal, expected) in [
        ("WWWWW", &[4][..], "safe"),
        ("WWwWW", &[1], "safe"),
        ("WW-WW", &[1, 2, 4], "safe"),
        ("WwwWW", &[1, 2, 3], "safe"),
        ("DDWWW", &[1, 2, 4], "safe"),
        ("WWWWW", &[1, 2, 5], "forbidden"),
        ("WWWWW", &[1, 2, 6], "unknown"),
        ("WWwWW", &[2, 3], "majority"),
        ("DWWWW", &[1], "last copy"),
        ("DDDWW", &[1, 2, 4], "last copy"),
    ] {
        let goal = goal.iter().copied().map(StoreId).collect();
        let found = verdict(stores, |facts| facts.check_move(RegionId(2), &goal));
        assert_eq!(found, expected, "{stores} {goal:?}");
    }
}

#[test]
fn store_is_lost_only_if_every_region_can_spare_it() {
    let found = ["WWW", "wWW", "WW-", "WDD"]
        .map(|stores| verdict(stores, |facts| facts.check_store_loss(StoreId(1))));
    assert_eq!(found, ["safe", "safe", "majority", "last copy"]);
}

#[test]
fn merge_leaves_a_whole_copy() {
    let found = ["WWW", "DEW", "DDE"]
        .map(|stores| verdict(stores, |facts| facts.check_merge(RegionId(3), RegionId(2))));
    assert_eq!(found, ["safe", "safe", "last copy"]);
}
