use super::*;

/// A replica on `store` of a region on stores 1 to 3, which has applied its log up to `index`.
fn replica(store: u32, id: u64, range: &str, version: u64, index: u64) -> SurvivingReplica {
    let (start, end) = range.split_once('-').unwrap();
    let members = Membership::of_voters((1..=3).map(|it| ReplicaId::new(StoreId(it), 1).member()));
    let last = EntryId { term: Term(2), index: Index(index) };
    SurvivingReplica {
        id: ReplicaId::new(StoreId(store), 1),
        descriptor: RegionDescriptor {
            id: RegionId(id),
            start: start.to_owned().into(),
            end: end.to_owned().into(),
            epoch: RegionEpoch { version, conf_version: 1 },
            members: members.clone(),
        },
        members,
        term: Term(2),
        applied: last,
        last,
        has_unapplied: false,
        leads: false,
        is_damaged: false,
        is_stalled: false,
    }
}

fn on_five(mut replica: SurvivingReplica) -> SurvivingReplica {
    replica.members.voters.extend([4, 5].map(|it| ReplicaId::new(StoreId(it), 1).member()));
    replica
}

fn facts(stores: &[u32], replicas: Vec<SurvivingReplica>) -> RecoveryFacts {
    RecoveryFacts {
        stores: stores.iter().copied().map(StoreId).collect(),
        replicas,
        known_epoch: RegionEpoch { version: 9, conf_version: 9 },
        known_term: Term(9),
        first_free_id: 100,
        gives_up_damage: false,
    }
}

/// The same beside a placement region that has its majority.
fn with_placement(stores: &[u32], mut replicas: Vec<SurvivingReplica>) -> RecoveryFacts {
    let placement = replica(1, 1, "-", 1, 5);
    let members = Membership::of_voters([placement.id.member()]);
    replicas.push(SurvivingReplica { members, ..placement });
    facts(stores, replicas)
}

fn steps(facts: &RecoveryFacts) -> Vec<String> {
    let text = |it: &RegionDescriptor| {
        assert_eq!(it.problem(), None);
        assert!(it.epoch.conf_version > 9 && (it.epoch.version > 9) == it.has_range());
        format!("{} {}-{}", it.id, it.start.escape_ascii(), it.end.escape_ascii())
    };
    let describe = |(store, step): &(StoreId, RecoveryStep)| match step {
        RecoveryStep::ApplyLog(region, _) => format!("{store}: apply {region}"),
        RecoveryStep::Salvage(region, _) => format!("{store}: salvage {region}"),
        RecoveryStep::Refound { region, .. } => format!("{store}: refound {}", text(region)),
        RecoveryStep::Create { region, .. } => format!("{store}: create {}", text(region)),
        RecoveryStep::Carve { from, parts } => {
            format!("{store}: carve {} {:?}", from.id, parts.iter().map(text).collect::<Vec<_>>())
        }
    };
    plan_recovery(facts).steps.iter().map(describe).collect()
}

#[test]
fn regions_with_a_majority_are_left_alone() {
    let replicas = [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(on, id)| replica(on, id, "-", 1, 5));
    assert_eq!(plan_recovery(&facts(&[1, 2], replicas.into())), RecoveryPlan::default());
}

#[test]
fn surviving_store_without_its_replica_is_no_voter() {
    let lone = replica(1, 2, "-", 1, 5);
    assert_eq!(steps(&with_placement(&[1, 2], vec![lone.clone()])), ["1: refound 2 -"]);
    let leader = SurvivingReplica { leads: true, ..lone };
    assert!(plan_recovery(&with_placement(&[1, 2], vec![leader])).is_empty());
}

#[test]
fn replica_that_a_split_will_make_or_a_merge_has_ended_is_not_missed() {
    let split =
        vec![replica(1, 3, "-m", 2, 1), replica(1, 2, "m-", 2, 6), replica(2, 2, "-", 1, 5)];
    assert!(plan_recovery(&with_placement(&[1, 2], split)).is_empty());
    let merge =
        vec![replica(1, 3, "-m", 2, 4), replica(1, 2, "m-", 2, 6), replica(2, 2, "-", 3, 7)];
    assert!(plan_recovery(&with_placement(&[1, 2], merge)).is_empty());
}

#[test]
fn only_a_pending_split_or_a_later_merge_explains_a_missing_replica() {
    for (store, range, version, is_explained) in [
        (2, "a-p", 1, true),
        (2, "a-m", 1, true),
        (2, "a-k", 1, false),
        (2, "m-", 1, false),
        (4, "a-p", 3, true),
        (4, "a-p", 1, false),
    ] {
        // Store 2 survives, and lacks its replica of region 3.
        let replicas = vec![replica(1, 3, "g-m", 2, 5), replica(store, 2, range, version, 5)];
        let plan = plan_recovery(&with_placement(&[1, 2, 4], replicas));
        let is_left_alone = plan.steps.iter().all(|(_, step)| step.region() != RegionId(3));
        assert_eq!(is_left_alone, is_explained, "{range} of version {version} on store {store}");
    }
}

#[test]
fn half_of_the_new_or_of_the_outgoing_voters_is_no_majority() {
    let lone = replica(1, 2, "-", 1, 5);
    let on = |stores: &[u32]| -> BTreeSet<_> {
        stores.iter().map(|it| ReplicaId::new(StoreId(*it), 1).member()).collect()
    };
    for (voters, voters_outgoing) in [(on(&[1, 2]), on(&[])), (on(&[1]), on(&[1, 2]))] {
        let members = Membership { voters, voters_outgoing, ..lone.members.clone() };
        let facts = with_placement(&[1], vec![SurvivingReplica { members, ..lone.clone() }]);
        assert_eq!(steps(&facts), ["1: refound 2 -"]);
        assert!(!plan_recovery(&facts).is_empty());
    }
}

#[test]
fn placement_comes_back_first() {
    let ranges = replica(1, 2, "-", 1, 5);
    let both = facts(&[1], vec![replica(1, 1, "-", 1, 5), ranges.clone()]);
    assert_eq!(steps(&both), ["1: refound 1 -"]);
    assert_eq!(plan_recovery(&both).ranges.len(), 2);
    assert_eq!(steps(&facts(&[1], vec![ranges])), ["1: create 1 -"]);
}

#[test]
fn newest_log_is_applied_and_then_taken() {
    let old = on_five(replica(1, 2, "-", 1, 7));
    let new = on_five(replica(2, 2, "-", 1, 9));
    let behind = SurvivingReplica { has_unapplied: true, applied: old.applied, ..new.clone() };
    assert_eq!(steps(&with_placement(&[1, 2], vec![old.clone(), behind])), ["2: apply 2"]);
    let plan = plan_recovery(&with_placement(&[1, 2], vec![old.clone(), new.clone()]));
    let [(StoreId(2), RecoveryStep::Refound { region, base, .. })] = &plan.steps[..] else {
        panic!("{plan:?}");
    };
    assert_eq!(region.members.voters, [new.id.member()].into());
    assert_eq!(region.members.learners, [old.id.member()].into());
    assert!(base.index == Index(10) && base.term > Term(9));
}

#[test]
fn newer_ranges_win_and_holes_begin_empty() {
    let replicas = vec![
        replica(1, 2, "b-y", 1, 5),
        replica(4, 3, "g-k", 2, 5),
        replica(4, 4, "p-y", 3, 5),
        replica(5, 5, "q-r", 2, 5),
    ];
    let expected = [
        r#"1: carve 2 ["100 b-g", "101 k-p"]"#,
        "4: refound 3 g-k",
        "4: refound 4 p-y",
        "1: create 102 -b",
        "1: create 103 y-",
        "5: carve 5 []",
    ];
    let facts = with_placement(&[1, 4, 5], replicas);
    assert_eq!(steps(&facts), expected);
    assert_eq!(plan_recovery(&facts).new_ids, 4);
}

#[test]
fn lagging_replica_of_a_live_region_is_waited_for() {
    let replicas = vec![replica(1, 2, "-", 1, 5), replica(2, 2, "m-", 2, 6)];
    let plan = plan_recovery(&with_placement(&[1, 2], replicas));
    assert!(!plan.is_empty());
    assert_eq!((plan.steps, plan.waits_for), (Vec::new(), [RegionId(2)].into()));
}

#[test]
fn damage_is_given_up_only_on_request_and_without_a_whole_voter() {
    let damaged = |store| SurvivingReplica { is_damaged: true, ..replica(store, 2, "-", 1, 5) };
    let mut facts = with_placement(&[1, 2, 3], vec![damaged(1), damaged(2), damaged(3)]);
    assert!(plan_recovery(&facts).is_empty());
    facts.gives_up_damage = true;
    assert_eq!(steps(&facts), ["1: salvage 2"]);
    facts.replicas[0].is_damaged = false;
    assert!(plan_recovery(&facts).is_empty());
    facts.replicas[0].is_stalled = true;
    assert_eq!(steps(&facts), ["1: refound 2 -"]);
}

#[test]
fn damaged_last_survivor_is_announced_and_salvaged_only_on_request() {
    let whole = replica(1, 2, "-", 1, 5);
    let source = |survivor| plan_recovery(&with_placement(&[1], vec![survivor])).ranges[0].source;
    let damaged = SurvivingReplica { is_damaged: true, ..whole.clone() };
    let stalled = SurvivingReplica { is_stalled: true, ..whole.clone() };
    assert_eq!(source(whole), RecoverySource::Survivor);
    assert_eq!([source(damaged.clone()), source(stalled)], [RecoverySource::Damaged; 2]);
    let mut facts = with_placement(&[1], vec![damaged]);
    assert_eq!(steps(&facts), ["1: refound 2 -"]);
    facts.gives_up_damage = true;
    assert_eq!(steps(&facts), ["1: salvage 2"]);
}
