//! Full copies: their parts, their expiry, and removals by name.

use std::{io::Write, path::Path};

use quorate_archive_target::{Directory, Target};
use quorate_etcd_disk::backup::{Database, MemberLocation};
use quorate_vfs::RealVfs;

use super::{
    DAMAGES, DAY_MS,
    world::{MemoryTarget, World},
};
use crate::{
    Error,
    copies::{self, CopyFileKind, CopyWriter, FullCopy},
    copy_expiry::{CopySeries, abandoned_copies, expired_copies},
    histories,
    names::cluster_of,
    removal::{RemovalError, remove_named},
};

/// A time that is later than any retention here is long.
const START_MS: u64 = 1000 * DAY_MS;

/// The facts of a copy of cluster 1, whose revision grows with `day`.
fn on(day: u16) -> FullCopy {
    let ended_ms = START_MS + u64::from(day) * DAY_MS;
    FullCopy { cluster_id: 1, revision: i64::from(day) + 1, ended_ms, ..FullCopy::default() }
}

fn content() -> Vec<u8> {
    (0..=u8::MAX).cycle().step_by(7).take(2500).collect()
}

/// A copy has regions if `facts` has their time.
fn write_as(target: &dyn Target, name: String, facts: FullCopy) -> FullCopy {
    let mut out = CopyWriter::begin(target, name, false);
    if facts.regions_ms > 0 {
        out.write_all(b"regions").unwrap();
        out.end_file(CopyFileKind::Regions).unwrap();
    }
    out.write_all(&content()).unwrap();
    out.end_file(CopyFileKind::Keys).unwrap();
    out.finish(facts).unwrap()
}

fn write(target: &dyn Target, facts: FullCopy) -> String {
    write_as(target, copies::new_name(facts.ended_ms, facts.cluster_id, 0), facts).name
}

/// Leaves the parts of a copy, as a killed writer does.
fn abandon(target: &dyn Target, name: &str) {
    write_as(target, name.to_owned(), on(0));
    target.delete(&format!("copies/{name}")).unwrap();
}

fn lose_part(target: &dyn Target, name: &str) {
    target.delete(&format!("copy-parts/{name}-000001")).unwrap();
}

fn with_gap(facts: FullCopy) -> FullCopy {
    FullCopy { gaps: vec!["the regions are missing".to_owned()], ..facts }
}

/// With these member locations, each a directory and an address.
fn at(locations: &[(u64, u32)], facts: FullCopy) -> FullCopy {
    let locations =
        locations.iter().map(|&(directory, address)| MemberLocation { directory, address });
    FullCopy { locations: locations.collect(), ..facts }
}

#[test]
fn cluster_with_the_same_id_replaces_no_copy_that_lacks_a_timeline() {
    // Bootstrapped by the same flags; started from a copied directory; of unknown locations.
    for twin in [&[(8, 1), (9, 2)][..], &[(1, 8), (2, 9)], &[]] {
        let target = &MemoryTarget::default();
        let own = [1, 2, 4].map(|day| write(target, at(&[(1, 1), (2, 2)], on(day))));
        write(target, at(&[(1, 1), (2, 2)], on(5)));
        let others = [10, 11, 12].map(|day| write(target, at(twin, on(day))));
        let mut expired = expired_copies(target, DAY_MS, u64::MAX).unwrap();
        expired.sort();
        assert_eq!(expired, [&own[..2], &others[..1]].concat());

        let remove = |name: &String| remove_named(target, name, u64::MAX, false);
        let last = copies::names(target).unwrap().remove(own.len());
        assert!(own.iter().all(|name| remove(name).is_ok()));
        assert!(matches!(remove(&last), Err(RemovalError::Last(_))));
    }
}

#[test]
fn copy_is_stored_in_parts_and_every_damage_is_found() {
    let target = &MemoryTarget::default();
    assert!(!copies::is_repository(target).unwrap());
    let name = &write(target, FullCopy { regions_ms: 1, ..on(0) });
    let copy = FullCopy::read(target, name).unwrap();
    let keys = copy.file(CopyFileKind::Keys).unwrap();
    let mut fetched = Vec::new();
    copy.fetch(target, keys, &mut fetched).unwrap();
    assert_eq!((fetched, keys.parts, copy.size_bytes()), (content(), 3, 2507));
    let intact = target.objects().by_name.clone();
    for (object, how) in intact.keys().flat_map(|it| DAMAGES.map(|how| (it, how))) {
        let mut objects = intact.clone();
        let damaged = how(objects.remove(object).unwrap().to_vec());
        objects.extend(damaged.map(|it| (object.clone(), it.into())));
        target.objects().by_name = objects;
        let checked = FullCopy::read(target, name).and_then(|copy| copy.check(target));
        assert!(checked.unwrap_err().is_damage(), "{object}");
    }
}

#[test]
fn copy_that_does_not_read_back_gets_no_manifest_and_leaves_no_part() {
    let target = &MemoryTarget::default();
    let name = copies::new_name(0, 1, 0);
    let mut out = CopyWriter::begin(target, name.clone(), false);
    out.write_all(&content()).unwrap();
    out.end_file(CopyFileKind::Keys).unwrap();
    assert_eq!(copies::unfinished(target).unwrap(), [name.as_str()]);
    lose_part(target, &name);
    assert!(matches!(out.finish(on(0)), Err(Error::Missing(_))));
    assert!(!copies::is_repository(target).unwrap());
}

#[test]
fn copy_of_version_1_is_read() {
    let target = &Directory::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/copies-v1"));
    let copy = FullCopy::read(target, &copies::names(target).unwrap()[0]).unwrap();
    assert_eq!((copy.revision, copy.keep.as_str()), (2, "fixture"));
    let mut file = tempfile::NamedTempFile::new().unwrap();
    copy.fetch(target, copy.file(CopyFileKind::Keys).unwrap(), &mut file).unwrap();
    let status = Database::open_backup(&RealVfs, file.path()).unwrap().status().unwrap();
    assert_eq!((status.revision, status.total_key), (2, 1));
}

#[test]
fn schedule_removes_only_its_own_copies_that_newer_ones_replace() {
    let target = &MemoryTarget::default();
    let series = CopySeries { cluster_id: 1, writer: 5, keep: 2.try_into().unwrap() };
    // The clock goes back with each copy.
    let take = |day: u16, is_complete: bool| {
        let facts = FullCopy { is_scheduled: true, ..on(day) };
        let facts = if is_complete { FullCopy { regions_ms: 1, ..facts } } else { with_gap(facts) };
        let name = series.next_name(target, START_MS - u64::from(day) * DAY_MS).unwrap();
        let copy = write_as(target, name, facts);
        series.prune(target, &copy).unwrap();
        assert_eq!(series.newest(target).unwrap().as_ref(), Some(&copy));
        copy.name
    };
    let scheduled = FullCopy { is_scheduled: true, ..on(0) };
    let others = [
        write_as(target, copies::new_name(0, 1, 6), scheduled.clone()).name,
        write_as(target, copies::new_name(0, 2, 5), FullCopy { cluster_id: 2, ..scheduled }).name,
    ];
    abandon(target, &series.next_name(target, START_MS).unwrap());
    let complete = [1, 2, 3].map(|day| take(day, true));
    let partial = [4, 5, 6].map(|day| take(day, false));
    assert_eq!(copies::names(target).unwrap(), [&others, &complete[1..], &partial[1..]].concat());
    let last = take(7, true);
    let left = [&others, &complete[2..], &partial[2..], &[last]].concat();
    assert_eq!(copies::names(target).unwrap(), left);
    assert!(copies::unfinished(target).unwrap().is_empty());
}

#[test]
fn retention_keeps_an_intact_copy_from_before_it_whatever_the_clock_says() {
    let target = &MemoryTarget::default();
    let names = [1, 2, 3, 9, 10].map(|day| write(target, on(day)));
    write(target, FullCopy { keep: "kept".to_owned(), ..on(0) });
    write(target, FullCopy { cluster_id: 2, ..on(0) });
    write(target, with_gap(on(4)));
    write(target, with_gap(on(500)));
    let expired = |now_ms| expired_copies(target, 5 * DAY_MS, now_ms).unwrap();
    assert_eq!(expired(on(10).ended_ms), names[..2]);
    assert_eq!(expired(u64::MAX), names[..2]);
    assert!(expired(0).is_empty());
    lose_part(target, &names[2]);
    assert_eq!(expired(u64::MAX), names[..1]);
    // A writer's clock was ahead.
    write(target, on(20_000));
    assert_eq!(expired(on(10).ended_ms), names[..1]);
    assert!(!expired(u64::MAX).contains(&names[4]));
}

#[test]
fn later_copy_of_less_data_replaces_nothing() {
    let target = &MemoryTarget::default();
    write(target, FullCopy { regions_ms: 1, ..on(1) });
    write(target, FullCopy { revision: 1000, ..on(2) });
    write(target, FullCopy { regions_ms: 1, is_of_stopped: true, ..on(3) });
    write(target, on(10));
    assert!(expired_copies(target, DAY_MS, u64::MAX).unwrap().is_empty());
}

#[test]
fn unfinished_copy_is_abandoned_once_a_later_copy_shows_that_a_day_has_passed() {
    let target = &MemoryTarget::default();
    let name = copies::new_name(START_MS, 1, 9);
    abandon(target, &name);
    assert_eq!(abandoned_copies(target, u64::MAX).unwrap(), (vec![], vec![name.clone()]));
    write(target, on(2));
    assert!(abandoned_copies(target, START_MS).unwrap().0.is_empty());
    assert_eq!(abandoned_copies(target, u64::MAX).unwrap(), (vec![name.clone()], vec![]));
    assert!(matches!(remove_named(target, &name, START_MS, false), Err(RemovalError::InUse(_))));
    remove_named(target, &name, START_MS, true).unwrap();
    assert!(copies::unfinished(target).unwrap().is_empty());
}

#[test]
fn last_good_copy_is_removed_only_by_force() {
    let target = &MemoryTarget::default();
    let kept = write(target, FullCopy { keep: "kept".to_owned(), ..on(0) });
    let remove = |name: &str, is_forced| remove_named(target, name, u64::MAX, is_forced);
    assert!(matches!(remove("", true), Err(RemovalError::Unknown(_))));
    write(target, FullCopy { cluster_id: 2, ..on(1) });
    write(target, with_gap(on(2)));
    lose_part(target, &write(target, on(3)));
    assert!(matches!(remove("kept", false), Err(RemovalError::Last(_))));
    let good = write(target, on(4));
    assert_eq!(remove("kept", false).unwrap(), kept);
    assert!(matches!(remove(&good, false), Err(RemovalError::Last(_))));
    assert_eq!(remove(&good, true).unwrap(), good);
}

#[test]
fn history_is_removed_once_it_has_ended_and_its_cluster_has_another_backup() {
    let mut world = World::begun();
    world.archive_put();
    let target = &*world.target;
    let history = &histories(target).unwrap().remove(0);
    let remove = |now_ms| remove_named(target, history, now_ms, false);
    assert!(matches!(remove(u64::MAX), Err(RemovalError::InUse(_))));
    let later = FullCopy { cluster_id: u64::MAX, ended_ms: world.now_ms + DAY_MS, ..on(0) };
    write(target, later.clone());
    assert!(matches!(remove(world.now_ms), Err(RemovalError::InUse(_))));
    assert!(matches!(remove(u64::MAX), Err(RemovalError::Last(_))));
    let later = FullCopy { cluster_id: cluster_of(history).unwrap(), ..later };
    let twin = write(target, at(&[(2, 0)], later.clone()));
    assert!(matches!(remove(u64::MAX), Err(RemovalError::Last(_))));
    assert!(matches!(remove_named(target, &twin, u64::MAX, false), Err(RemovalError::Last(_))));
    remove_named(target, &twin, u64::MAX, true).unwrap();
    write(target, at(&[(1, 0)], later));
    remove(u64::MAX).unwrap();
    assert!(target.objects().by_name.keys().all(|name| name.starts_with("cop")));
    assert_eq!(copies::names(target).unwrap().len(), 2);
}

#[test]
fn unfinished_copy_is_in_use_for_a_whole_day() {
    let target = &MemoryTarget::default();
    let name = copies::new_name(START_MS, 1, 9);
    abandon(target, &name);
    write(target, on(2));
    let last_ms = START_MS + DAY_MS + 999;
    assert!(abandoned_copies(target, last_ms).unwrap().0.is_empty());
    assert!(matches!(remove_named(target, &name, last_ms, false), Err(RemovalError::InUse(_))));
    assert_eq!(abandoned_copies(target, last_ms + 1).unwrap().0, [name.as_str()]);
    assert_eq!(remove_named(target, &name, last_ms + 1, false).unwrap(), name);
}

#[test]
fn expiry_passes_over_a_damaged_manifest_and_stops_at_an_outage() {
    let target = &MemoryTarget::default();
    let names = [1, 2, 3, 4].map(|day| write(target, on(day)));
    target.put(&format!("copies/{}", names[0]), "damaged".into()).unwrap();
    assert_eq!(expired_copies(target, DAY_MS, u64::MAX).unwrap(), names[1..2]);
    for folder in ["copies/", "copy-parts/"] {
        target.objects().unreachable = Some(folder);
        assert!(matches!(expired_copies(target, DAY_MS, u64::MAX), Err(Error::Target(_))));
    }
}

#[test]
fn schedule_keeps_the_parts_of_its_newest_copy_even_if_the_manifest_is_not_listed() {
    let target = &MemoryTarget::default();
    let series = CopySeries { cluster_id: 1, writer: 5, keep: 1.try_into().unwrap() };
    let newest = write_as(target, series.next_name(target, START_MS).unwrap(), on(0));
    target.delete(&format!("copies/{}", newest.name)).unwrap();
    series.prune(target, &newest).unwrap();
    newest.check(target).unwrap();
}

#[test]
fn copy_without_regions_stands_in_only_for_one_without() {
    let target = &MemoryTarget::default();
    let regions = write(target, FullCopy { regions_ms: 1, ..on(0) });
    let keys = [1, 2].map(|day| write(target, on(day)));
    let remove = |name| remove_named(target, name, u64::MAX, false);
    assert!(matches!(remove(&regions), Err(RemovalError::Last(_))));
    assert!(keys.iter().all(|name| remove(name).is_ok()));
}
