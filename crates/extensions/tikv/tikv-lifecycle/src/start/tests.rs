use super::{StartStep::*, *};

/// Member 10 has store 1, member 20 store 2, and the removed member 30 store 3. Store 4 is retired.
/// Each has started twice.
fn table() -> StoreTable {
    let row = |id| StoreRow { id, member: 10 * u64::from(id), is_created: true };
    StoreTable {
        nonce: 6,
        last_id: 4,
        stores: (1..=3).map(row).collect(),
        starts: (1..=4).map(|store| StoreStart { store, number: 2 }).collect(),
        ..StoreTable::default()
    }
}

fn found(store: u32, start: u64) -> FoundStore {
    FoundStore { claim: StoreClaim { nonce: 6, store }, start, is_forced: false }
}

fn start(table: &StoreTable, member: u64, found: Option<FoundStore>) -> MemberStart<'_> {
    MemberStart {
        table: Some(table),
        level: 5,
        member,
        members: &[10, 20, 50],
        found,
        counted: None,
    }
}

fn step(start: MemberStart<'_>, need: &StoreNeed) -> StartStep {
    start.next(|_| need.clone()).unwrap()
}

fn needed() -> StoreNeed {
    StoreNeed::Needed("region 2".into())
}

fn unknown() -> StoreNeed {
    StoreNeed::combine([])
}

fn adopt(store: u32, member: u64, from: u64) -> StartStep {
    Propose(StoreChange::Adopt(StoreAdoption { store, member, from }))
}

#[test]
fn store_runs_only_after_its_creation_and_its_start_are_recorded() {
    let mut table = table();
    let own = found(1, 2);
    let empty = start(&table, 50, None);
    assert_eq!(step(MemberStart { table: None, ..empty }, &unknown()), Bootstrap);
    assert_eq!(step(empty, &unknown()), Propose(StoreChange::Register(50)));
    let first = start(&table, 10, Some(own));
    assert_eq!(step(MemberStart { level: 4, ..first }, &unknown()), Open(own.claim));
    assert_eq!(step(first, &unknown()), Count(3));
    let started = StoreChange::Started(StoreStart { store: 1, number: 3 });
    assert_eq!(step(MemberStart { counted: Some(3), ..first }, &unknown()), Propose(started));
    assert_eq!(step(MemberStart { counted: Some(2), ..first }, &unknown()), Open(own.claim));
    table.stores[0].is_created = false;
    for found in [None, Some(own)] {
        assert_eq!(step(start(&table, 10, found), &unknown()), Create(own.claim));
    }
}

#[test]
fn missing_store_is_retired_only_if_its_regions_can_spare_it() {
    let mut table = table();
    assert_eq!(step(start(&table, 10, None), &StoreNeed::Spare), Propose(StoreChange::Lost(1)));
    for need in [needed(), unknown()] {
        let held = step(start(&table, 10, None), &need);
        assert!(matches!(held, Hold(StoreObstacle::Missing { store: 1, .. })), "{held:?}");
    }
    table.stores.truncate(1);
    assert_eq!(step(start(&table, 10, None), &unknown()), Hold(StoreObstacle::OnlyStoreMissing(1)));
}

#[test]
fn old_copy_runs_only_when_forced() {
    let table = table();
    for (member, store) in [(10, 1), (50, 4)] {
        let old = start(&table, member, Some(found(store, 1)));
        assert_eq!(step(old, &StoreNeed::Spare), SetAside(store));
        assert!(matches!(step(old, &needed()), Hold(StoreObstacle::OldCopy { .. })));
    }
    let forced = FoundStore { is_forced: true, ..found(1, 1) };
    assert_eq!(step(start(&table, 10, Some(forced)), &needed()), Count(3));
}

#[test]
fn successor_takes_the_store_of_a_removed_member() {
    let table = table();
    let successor = start(&table, 50, Some(found(3, 2)));
    assert_eq!(step(successor, &unknown()), adopt(3, 50, 30));
    assert_eq!(step(MemberStart { level: 4, ..successor }, &unknown()), Wait);
}

#[test]
fn retired_store_returns_while_a_region_lists_it() {
    let mut table = table();
    let back = start(&table, 50, Some(found(4, 2)));
    assert_eq!(
        [step(back, &needed()), step(back, &StoreNeed::Spare)],
        [0; 2].map(|_| adopt(4, 50, 0))
    );
    assert_eq!(step(back, &StoreNeed::Unused), SetAside(4));
    assert!(matches!(step(back, &unknown()), Hold(StoreObstacle::ReturnUnconfirmed { .. })));
    let earlier = MemberStart { level: 4, ..back };
    assert_eq!(step(earlier, &StoreNeed::Spare), SetAside(4));
    assert_eq!(step(earlier, &needed()), Hold(StoreObstacle::ReturnNeedsLevel(4)));
    table.stores = vec![StoreRow { id: 1, member: 10, is_created: false }];
    assert_eq!(step(start(&table, 50, Some(found(4, 2))), &unknown()), adopt(4, 50, 0));
}

#[test]
fn former_store_displaces_the_present_one_only_if_it_is_needed() {
    let table = table();
    let both = start(&table, 10, Some(found(4, 2)));
    assert_eq!(step(both, &needed()), adopt(4, 10, 0));
    assert_eq!(step(both, &StoreNeed::Spare), Propose(StoreChange::Lost(1)));
    let held = both.next(|store| if store == 1 { needed() } else { StoreNeed::Unused });
    assert!(matches!(held, Ok(Hold(StoreObstacle::Missing { store: 1, .. }))));
}

#[test]
fn store_of_another_bootstrap_or_member_is_refused() {
    let table = table();
    let refusal = |start: MemberStart<'_>| start.next(|_| unknown()).unwrap_err();
    let foreign = FoundStore { claim: StoreClaim { nonce: 7, store: 1 }, ..found(1, 2) };
    for found in [foreign, found(5, 0)] {
        assert_eq!(refusal(start(&table, 10, Some(found))), StartRefusal::Foreign);
    }
    let other = start(&table, 10, Some(found(2, 2)));
    assert_eq!(refusal(other), StartRefusal::OtherMember(20));
    assert_eq!(refusal(MemberStart { table: None, ..other }), StartRefusal::Foreign);
}

#[test]
fn remedy_for_an_old_copy_names_its_directory_and_the_override() {
    let obstacle = StoreObstacle::OldCopy { store: 1, why: "region 2".into() };
    assert!(obstacle.remedy("/data/store").contains("create the file /data/store/use-anyway"));
}

#[test]
fn proposer_is_among_the_initial_members() {
    assert_eq!(initial_members(5, vec![1, 2, 3, 4, 5], 5), [1, 2, 5]);
    assert_eq!(initial_members(2, vec![1, 2, 3], 1), [2]);
    assert_eq!(initial_members(9, vec![1, 2], 3), [1, 2]);
}
