//! Removals of histories that are written by hand.

use quorate_archive_target::Target;

use super::{DAY_MS, world::MemoryTarget};
use crate::{
    BaseName, histories,
    names::{self, SegmentName},
    object::{self, Head},
    removal::{RemovalError, remove_named},
};

const MINUTE_MS: u64 = 60_000;
const BASE: BaseName = BaseName { index: 1, time_ms: 0, revision: 1 };

/// Writes a history of cluster 1 with a base, and a segment at each of the times.
fn history(target: &dyn Target, directories: &[u64], times_ms: &[u64]) -> String {
    let number = histories(target).unwrap().len().try_into().unwrap();
    let history = names::new_history(0, 1, number);
    let segment = |&until_ms: &u64| SegmentName { last: 1, after: 1, until_ms, revision: 1 };
    let segments = times_ms.iter().map(|it| segment(it).object(&history));
    for name in [names::marker(&history), BASE.manifest(&history)].into_iter().chain(segments) {
        let head = Head { name, directories: directories.to_vec(), ..Head::default() };
        object::put(target, None, head, &[]).unwrap();
    }
    history
}

fn add_regions(target: &dyn Target, history: &str) {
    target.put(&format!("{history}/regions/bases/1"), "base".into()).unwrap();
}

fn is_last(target: &dyn Target, history: &str) -> bool {
    match remove_named(target, history, u64::MAX, false) {
        Err(RemovalError::Last(_)) => true,
        removed => removed.map(|_| false).unwrap(),
    }
}

#[test]
fn history_has_ended_after_a_quarter_of_an_hour_and_six_of_its_pauses() {
    for (pause_ms, silence_ms) in [(1000, 15 * MINUTE_MS), (10 * MINUTE_MS, 60 * MINUTE_MS)] {
        let target = &MemoryTarget::default();
        let old = history(target, &[], &[DAY_MS - pause_ms, DAY_MS]);
        history(target, &[], &[2 * DAY_MS]);
        let remove = |now_ms| remove_named(target, &old, now_ms, false);
        assert!(matches!(remove(DAY_MS + silence_ms - 1), Err(RemovalError::InUse(_))));
        assert_eq!(remove(DAY_MS + silence_ms).unwrap(), old);
    }
}

#[test]
fn history_stands_in_for_another_unless_their_directories_differ() {
    for (own, other, is_refused) in [
        (&[2, 3][..], &[3, 4][..], false),
        (&[2, 3], &[], false),
        (&[], &[4], false),
        (&[2, 3], &[4], true),
    ] {
        let target = &MemoryTarget::default();
        let old = history(target, own, &[0]);
        history(target, other, &[DAY_MS]);
        assert_eq!(is_last(target, &old), is_refused, "{own:?}, {other:?}");
    }
}

#[test]
fn history_without_regions_stands_in_only_for_one_without() {
    for (has_own, has_other, is_refused) in
        [(false, false, false), (false, true, false), (true, true, false), (true, false, true)]
    {
        let target = &MemoryTarget::default();
        for (time_ms, has_regions) in [(0, has_own), (DAY_MS, has_other)] {
            let name = history(target, &[], &[time_ms]);
            if has_regions {
                add_regions(target, &name);
            }
        }
        let old = histories(target).unwrap().remove(0);
        assert_eq!(is_last(target, &old), is_refused, "{has_own}, {has_other}");
    }
}

#[test]
fn history_with_a_damaged_base_stands_in_for_none() {
    let target = &MemoryTarget::default();
    let old = history(target, &[], &[0]);
    let new = history(target, &[], &[DAY_MS]);
    target.put(&BASE.manifest(&new), "damaged".into()).unwrap();
    assert!(is_last(target, &old));
}

#[test]
fn interrupted_removal_takes_the_bases_first_and_can_be_repeated() {
    let target = &MemoryTarget::default();
    let name = history(target, &[], &[1, 2]);
    add_regions(target, &name);
    target.objects().changes_left = Some(1);
    assert!(matches!(remove_named(target, &name, 0, true), Err(RemovalError::Archive(_))));
    assert_eq!(["/bases/", "/changes/"].map(|folder| target.names(folder).len()), [0, 2]);
    target.objects().changes_left = None;
    remove_named(target, &name, 0, true).unwrap();
    assert!(target.names("").is_empty());
}
