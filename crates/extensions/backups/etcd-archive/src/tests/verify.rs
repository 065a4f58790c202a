//! The legs of a history, which together need every object.

use quorate_engine::MemoryEngine;
use quorate_etcd_disk::backup::Database;
use quorate_etcd_kv::Store;
use quorate_vfs::RealVfs;

use super::{DAMAGES, damage, world::World};
use crate::{Catalog, Error, Leg};

fn restored(world: &World, catalog: &Catalog, leg: &Leg) -> Result<Store, Error> {
    let mut restore = leg.restore(&*world.target, None, catalog);
    let copy = tempfile::NamedTempFile::new().unwrap();
    restore.download(copy.as_file())?;
    let mut store = Database::open(&RealVfs, copy.path())?.load(Box::new(MemoryEngine::new()))?;
    restore.replay(&mut store, &mut |_| {})?;
    leg.compare(&*world.target, catalog, &store).map(|()| store)
}

fn world_with_two_bases() -> World {
    let mut world = World::begun();
    world.archive_puts(3);
    world.base().unwrap();
    world.archive_put();
    world
}

#[test]
fn leg_ends_at_the_hash_of_the_next_base() {
    let world = world_with_two_bases();
    let catalog = world.catalog();
    let legs = catalog.legs();
    let ends: Vec<_> = legs.iter().map(|leg| restored(&world, &catalog, leg).unwrap()).collect();
    assert_eq!(ends.iter().map(Store::revision).collect::<Vec<_>>(), [4, 5]);
    let compared = legs[0].compare(&*world.target, &catalog, &ends[1]);
    assert!(matches!(compared, Err(Error::Damaged { .. })), "{compared:?}");
}

#[test]
fn leg_does_not_fall_back_from_its_damaged_base() {
    for how in DAMAGES {
        let world = world_with_two_bases();
        let catalog = world.catalog();
        damage(&world, world.target.names("/parts/").last().unwrap(), how);
        let restores = |leg: &Leg| restored(&world, &catalog, leg).is_ok();
        assert_eq!(catalog.legs().iter().map(restores).collect::<Vec<_>>(), [true, false]);
    }
}

#[test]
fn only_a_base_older_than_all_that_remain_has_expired() {
    for (removed, expired) in [(0, [true, false]), (1, [false, false])] {
        let world = world_with_two_bases();
        let catalog = world.catalog();
        damage(&world, &world.target.names("/bases/")[removed], |_| None);
        let has_expired = |leg: &Leg| leg.has_expired(&*world.target, &catalog).unwrap();
        assert_eq!(catalog.legs().iter().map(has_expired).collect::<Vec<_>>(), expired);
    }
}
