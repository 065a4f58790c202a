//! The region table under reordered reports, and the coverage of resolved ranges.

use std::time::Duration;

use bytes::Bytes;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use super::regions::{Regions, key, stores};
use crate::{KeyCoverage, Operator, OperatorStep, RegionReport, RegionTable, StoreCounts};

const NOW: Duration = Duration::ZERO;

/// Regions after random splits, merges, moves and elections on five stores.
fn churned(random: &mut fastrand::Rng) -> Regions {
    let mut regions = Regions::new(3, &[]);
    let mut table = RegionTable::default();
    let mut reported = 0;
    for _ in 0..60 {
        regions.history[reported..].iter().for_each(|report| table.report(report, NOW));
        reported = regions.history.len();
        let region = &table.find(&key(random.u16(..50))).unwrap().descriptor;
        let first = random.u32(1..=3);
        let operator = match (random.u8(..5), table.before(&region.start)) {
            (0, Some(left)) => Operator::merge(&left.descriptor, region.id),
            (1, Some(left)) => Operator::merge(region, left.descriptor.id),
            (2, _) => Operator::Place(region.id, stores(first..first + 3)),
            (3, _) => Operator::Lead(region.id, StoreId(3)),
            _ => Operator::Split([key(random.u16(1..50)), key(random.u16(1..50))].into()),
        };
        let step = operator.step(&table);
        if step != OperatorStep::Done {
            regions.carry_out(step, false);
        }
    }
    regions
}

#[test]
fn reordered_and_repeated_reports_converge() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let regions = churned(&mut random);
        let mut reports = [regions.history.clone(), regions.history.clone()].concat();
        random.shuffle(&mut reports);
        let mut table = RegionTable::default();
        for report in &reports {
            table.report(report, NOW);
            let known = || table.cycle_after(RegionId(0)).map(|entry| &entry.descriptor);
            let new = table.get(report.descriptor.id).map(|entry| &entry.descriptor);
            let overlaps = known().filter(|it| new.is_some_and(|new| it.overlaps(new)));
            assert!(overlaps.count() <= 1, "seed {seed}");
        }
        let found = table.cycle_after(RegionId(0)).map(|it| (&*it.descriptor, it.leader()));
        assert!(
            found.eq(regions.all.values().map(|it| (&it.descriptor, it.leader))),
            "seed {seed}"
        );
        assert_eq!(table.scan(b"", b"", usize::MAX).unwrap().len(), regions.all.len() - 1);
        for store in stores(1..=5) {
            let ranged = || regions.all.values().filter(|it| it.descriptor.has_range());
            let voters = ranged().filter(|it| it.descriptor.replica_on(store).is_some()).count();
            let leaders = ranged().filter(|it| it.replica.store() == store).count();
            assert_eq!(table.counts(store), StoreCounts { voters, leaders }, "seed {seed}");
        }
    }
}

#[test]
fn half_a_split_is_a_hole_and_not_the_old_range() {
    let mut regions = Regions::new(3, &[]);
    let mut table = RegionTable::default();
    let old = regions.all[&RegionId(2)].clone();
    regions.report(&mut table, NOW);
    regions.carry_out(OperatorStep::Split(RegionId(2), vec![key(5)]), false);
    table.report(&regions.history[0], NOW);
    table.report(&old, NOW);
    assert_eq!(table.find(&key(7)), None);
    assert_eq!(table.scan(b"", b"", usize::MAX), None);
    assert_eq!(table.scan(b"", b"", 1).map(|found| found.len()), Some(1));
}

#[test]
fn follower_does_not_revive_a_leader_that_stepped_down() {
    let leading = Regions::new(3, &[]).all[&RegionId(2)].clone();
    let follower = RegionReport { replica: ReplicaId::new(StoreId(2), 1), ..leading.clone() };
    let mut table = RegionTable::default();
    let mut leader_after = |report: &RegionReport| {
        table.report(report, NOW);
        table.get(RegionId(2)).unwrap().leader()
    };
    assert_eq!(leader_after(&follower), leading.leader);
    assert_eq!(leader_after(&RegionReport { leader: None, ..follower.clone() }), leading.leader);
    assert_eq!(leader_after(&RegionReport { leader: None, ..leading.clone() }), None);
    assert_eq!(leader_after(&follower), None);
}

#[test]
fn coverage_equals_a_set_of_keys() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut coverage = KeyCoverage::default();
        let mut covered = [false; 12];
        let bound = |at: u16| if at.is_multiple_of(12) { Bytes::new() } else { key(at) };
        for _ in 0..30 {
            let start = random.u16(..12);
            let end = random.u16(start + 1..=12.min(start + 4));
            coverage.add(bound(start), bound(end));
            covered[start.into()..end.into()].fill(true);
            let has = |at: u16| {
                let mut ranges = coverage.ranges_from(Bytes::new());
                ranges.any(|(start, end)| *start <= key(at) && (end.is_empty() || key(at) < *end))
            };
            assert!((0..12).map(has).eq(covered), "seed {seed}");
            assert_eq!(coverage.is_complete(), covered == [true; 12], "seed {seed}");
        }
    }
}
