//! Histories that lose objects.

use std::sync::Arc;

use super::{revision_at, world::World};
use crate::{BaseName, Goal};

/// Returns whether the leader still has a base, and the gaps that it has counted.
fn inspect(world: &mut World) -> (bool, u64) {
    let (member, archiver) = &mut world.members[world.leader];
    super::world::at_once(archiver.inspect(member, world.now_ms)).unwrap();
    (archiver.base().is_some(), archiver.progress().gaps)
}

#[test]
fn leader_notices_each_lost_object_that_the_newest_state_needs() {
    for (folder, from_end) in [("/bases/", 1), ("/parts/", 2), ("/changes/", 1), ("/changes/", 2)] {
        let mut world = World::begun();
        world.archive_puts(3);
        assert_eq!(inspect(&mut world), (true, 0));
        let names = world.target.names(folder);
        world.target.objects().by_name.remove(&names[names.len() - from_end]);
        assert_eq!([(); 2].map(|()| inspect(&mut world)), [(false, 1); 2], "{folder}");
        world.base().unwrap();
        let revision = world.archive_put();
        assert_eq!((inspect(&mut world), revision_at(&world, Goal::Latest)), ((true, 1), revision));
    }
}

#[test]
fn leader_notices_a_damaged_manifest() {
    let mut world = World::begun();
    super::damage(&world, &world.target.names("/bases/")[0], |_| Some(Vec::new()));
    assert_eq!(inspect(&mut world), (false, 1));
}

#[test]
fn history_that_loses_only_its_marker_stays_listed() {
    let mut world = World::begun();
    world.archive_put();
    let markers = world.target.names("histories/");
    world.target.objects().by_name.remove(&markers[0]);
    assert_eq!(inspect(&mut world), (true, 0));
    world.elect(1);
    world.archive_put();
    assert_eq!(world.target.names("histories/"), markers);
    assert_eq!(world.stretches(), [(true, 1, 3)]);
}

#[test]
fn inspections_spare_a_slow_base_and_the_segments_of_other_members() {
    let mut world = World::new(Arc::default(), None, 0);
    world.round().unwrap();
    let slow = BaseName { index: 1, time_ms: world.now_ms, revision: 1 };
    for _ in 0..3 {
        world.put("value");
        let (member, archiver) = &mut world.members[1];
        super::world::at_once(archiver.fill(member)).unwrap();
        world.archive_put();
        assert_eq!(inspect(&mut world), (false, 0));
    }
    let archiver = &mut world.members[0].1;
    let history = archiver.history().unwrap().to_owned();
    archiver.note_base(&history, slow);
    assert_eq!(archiver.base(), Some(slow));
}
