//! Cached range counts: always equal to a full scan, with much less work.

use proptest::{collection::vec, prelude::*};
use quorate_etcd_kv::{Budget, LongRange, Reader, StoreLimits};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_test_support::cases;

use crate::world::{World, list, op_put, txn};

fn key(number: u32) -> String {
    format!("k{number:05}")
}

fn fill(world: &mut World, numbers: impl Iterator<Item = u32>) {
    let puts = numbers.map(|number| op_put(&key(number), "")).collect();
    world.txn(txn(vec![], puts, vec![])).unwrap();
}

fn step(range: &mut LongRange, steps: usize) -> Option<i64> {
    range.advance(&mut Budget::new(steps), &mut Vec::new()).unwrap().map(|end| end.count)
}

fn count_from(reader: Reader, from: u32, revision: i64) -> LongRange {
    reader
        .long_range(&pb::RangeRequest { count_only: true, revision, ..list(&key(from), "l") })
        .unwrap()
}

#[test]
fn a_second_count_walks_only_the_ends_and_what_has_changed_since_its_revision() {
    let mut world = World::new();
    fill(&mut world, (0..20_000).step_by(2));
    let mut first = count_from(world.reader(), 0, 0);
    assert_eq!((step(&mut first, 9_000), step(&mut first, 2_000)), (None, Some(10_000)));
    world.put(&key(15_001), "");
    assert_eq!(step(&mut count_from(world.reader(), 200, 0), 600), Some(9_901));
    assert_eq!(step(&mut count_from(world.reader(), 200, 2), 900), Some(9_900));
    world.delete(&key(1_000), &key(19_000));
    assert_eq!(step(&mut count_from(world.reader(), 0, 0), 1_800), Some(1_000));
}

#[test]
fn more_spans_than_are_added_up_at_once_all_count() {
    let mut world = World::with_limits(StoreLimits { count_span_steps: 1, ..Default::default() });
    fill(&mut world, 0..5_000);
    for steps in [usize::MAX, 100] {
        assert_eq!(step(&mut count_from(world.reader(), 0, 0), steps), Some(5_000));
    }
}

/// A client that spreads its pages over three members gives each of them every third.
#[test]
fn page_among_creations_costs_the_same_however_many_keys_follow() {
    for stride in [1, 3] {
        let mut world =
            World::with_limits(StoreLimits { count_span_steps: 16, ..Default::default() });
        fill(&mut world, (0..8_000).step_by(2));
        let revision = world.revision();
        for (nth, from) in (0..).zip((0..8_000).step_by(200 * stride)) {
            fill(&mut world, (2 * nth + 1..8_000).step_by(100));
            world.delete(&key(7_998 - 2 * nth), "");
            let request =
                pb::RangeRequest { limit: 100, keys_only: true, revision, ..list(&key(from), "l") };
            // The first page walks everything.
            let steps = if nth == 0 { usize::MAX } else { 1_300 };
            let count = step(&mut world.reader().long_range(&request).unwrap(), steps);
            assert_eq!(count, Some(i64::from(8_000 - from) / 2), "page {nth}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(30, 150), failure_persistence: None, ..ProptestConfig::default() })]

    /// Counts at several revisions interleave with each other, with the writer and with the purge.
    #[test]
    fn a_count_is_what_a_walk_finds(
        (count_span_steps, count_bytes_max) in (1..7_usize, 0..3_000_usize),
        actions in vec((0..12, 0..40_u32, 1..40_u32, 0..3_i64), 1..120),
    ) {
        let limits = StoreLimits { count_span_steps, count_bytes_max, listed_deletions_max: 3, ..Default::default() };
        let mut world = World::with_limits(limits);
        let mut under_way = Vec::new();
        for (what, low, more, small) in actions {
            match what {
                0 => fill(&mut world, low..low + more),
                1 | 2 => drop(world.put(&key(low), "")),
                3 => drop(world.delete(&key(low), "")),
                4 => drop(world.delete(&key(low), &key(low + more))),
                5 => drop((world.compact(world.revision() - 3), world.store.purge(20))),
                _ => {
                    let end = if more > 20 { "\0".into() } else { key(low + more) };
                    let all = pb::RangeRequest { revision: world.revision() - small, ..list(&key(low), &end) };
                    let walked = world.range(&all).unwrap().count;
                    let counted = pb::RangeRequest { limit: 1, count_only: what > 8, ..all };
                    under_way.push((world.reader().long_range(&counted).unwrap(), walked));
                }
            }
            under_way.retain_mut(|(range, walked)| {
                step(range, more as usize * 2).inspect(|count| assert_eq!(count, walked)).is_none()
            });
        }
    }
}
