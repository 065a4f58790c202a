//! Objects of format 2.

use std::path::Path;

use quorate_archive_target::Directory;

use super::world::{World, restored};
use crate::{Catalog, Goal, histories};

/// `hashes` has what the cluster answered to `HashKV` at each revision.
#[test]
fn archive_of_format_2_is_restored() {
    let home = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/v2");
    let target = Directory::new(home.join("archive"));
    let catalog = Catalog::read(&target, &histories(&target).unwrap()[0]).unwrap();
    let hash = |revision| {
        let (_, state) = restored(&target, &catalog, Goal::Revision(revision), None).unwrap();
        format!("{} {revision}", state.hash_kv(0).unwrap().hash)
    };
    let recorded = std::fs::read_to_string(home.join("hashes")).unwrap();
    assert_eq!((2..=3).map(hash).collect::<Vec<_>>(), recorded.lines().collect::<Vec<_>>());
}

#[test]
fn nothing_is_compressed_below_its_feature_level() {
    let mut world = World::begun();
    world.put(vec![7; 5000]);
    world.base().unwrap();
    let objects = world.target.objects();
    // A writer's claim is only a name.
    let mut framed = objects.by_name.values().filter(|object| !object.is_empty());
    assert!(framed.all(|object| object.starts_with(b"QUORARCH\x01")));
}
