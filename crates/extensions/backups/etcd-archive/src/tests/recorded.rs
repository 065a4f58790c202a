//! Each restore point has the settings of its time, and says whether the cluster had regions.

use std::path::Path;

use quorate_archive_target::Directory;
use quorate_etcd_kv::{
    Command, QUOTA_SETTING, SettingChange, StoreChange, StoreCommand, StoreFounding,
};

use super::world::{World, restored};
use crate::{Catalog, Goal, Restore, histories};

fn set_quota(world: &mut World, value: &'static str) {
    let version = world.store.reader().setting(QUOTA_SETTING).unwrap().version;
    let change = SettingChange { name: QUOTA_SETTING.into(), version, value: value.into() };
    world.commit(Some(&Command::Setting(change)));
}

/// The quota at the revisions 1 to 4 is 2, 3, none and 5. The regions begin at revision 3.
fn changing_world() -> World {
    let mut world = World::new(std::sync::Arc::default(), None, 0);
    set_quota(&mut world, "1");
    set_quota(&mut world, "2");
    world.base().unwrap();
    world.put("a");
    set_quota(&mut world, "3");
    world.put("b");
    set_quota(&mut world, "");
    let founding = StoreFounding { cluster_id: 1, nonce: 1, members: vec![1] };
    world.commit(Some(&Command::Stores(StoreCommand {
        change: Some(StoreChange::Found(founding)),
    })));
    world.put("c");
    set_quota(&mut world, "5");
    world.round().unwrap();
    world
}

/// The quota and the record of regions at the revisions from 1 to 4.
fn recorded(target: &dyn quorate_archive_target::Target) -> [(String, Option<bool>); 4] {
    let catalog = Catalog::read(target, &histories(target).unwrap()[0]).unwrap();
    [1, 2, 3, 4].map(Goal::Revision).map(|goal| {
        let had_regions = Restore::plan(target, None, &catalog, goal).unwrap().had_regions();
        let (_, state) = restored(target, &catalog, goal, None).unwrap();
        let quota = state.setting(QUOTA_SETTING).unwrap().value;
        (String::from_utf8(quota.into()).unwrap(), had_regions.unwrap())
    })
}

fn expected() -> [(String, Option<bool>); 4] {
    [("2", false), ("3", false), ("", true), ("5", true)].map(|it| (it.0.to_owned(), Some(it.1)))
}

#[test]
fn restore_point_has_the_settings_and_the_regions_of_its_time() {
    let mut world = changing_world();
    assert_eq!(recorded(&*world.target), expected());
    world.base().unwrap();
    assert_eq!(recorded(&*world.target), expected());
}

#[test]
fn fixture_with_settings_and_regions_restores() {
    let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    assert_eq!(recorded(&Directory::new(testdata.join("recorded-v1"))), expected());
}

#[test]
fn archive_of_an_earlier_release_does_not_say_whether_it_had_regions() {
    let home = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/timelines-v1/repository");
    let target = Directory::new(home);
    let catalog = Catalog::read(&target, &histories(&target).unwrap()[0]).unwrap();
    let plan = Restore::plan(&target, None, &catalog, Goal::Latest).unwrap();
    assert_eq!(plan.had_regions().unwrap(), None);
}

#[test]
fn damaged_object_does_not_say_whether_the_cluster_had_regions() {
    let world = changing_world();
    let catalog = world.catalog();
    let plan = Restore::plan(&*world.target, None, &catalog, Goal::Latest).unwrap();
    for name in world.target.names("/changes/") {
        world.target.objects().by_name.insert(name, vec![0; 64].into());
    }
    assert_eq!(plan.had_regions().unwrap(), None);
}
