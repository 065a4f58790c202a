//! A backup says whether its cluster had regions, and brings its settings back.

use std::sync::Arc;

use quorate_etcd_kv::{
    ARCHIVE_SETTING, COMPACTION_SETTING, QUOTA_SETTING, STORES_SETTING, SettingChange, StoreChange,
    StoreCommand, StoreFounding, TIMELINE_SETTING, UnfinishedRestore, transfer::Loader,
};
use quorate_vfs::Vfs;

use super::*;
use crate::{
    backup::{NewMember, StoppedMember, restore},
    identity::initial_identity,
};

const NAMES: [&str; 6] =
    [QUOTA_SETTING, COMPACTION_SETTING, STORES_SETTING, ARCHIVE_SETTING, TIMELINE_SETTING, "other"];

fn set(store: &mut Store, name: &str, value: &'static str) {
    let version = store.reader().setting(name).unwrap().version;
    let change = SettingChange { name: name.into(), version, value: value.into() };
    apply(store, &Command::Setting(change));
}

/// A cluster with stores and every setting.
fn configured() -> Store {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    let founding = StoreFounding { cluster_id: 1, nonce: 1, members: vec![1] };
    apply(
        &mut store,
        &Command::Stores(StoreCommand { change: Some(StoreChange::Found(founding)) }),
    );
    for name in NAMES {
        set(&mut store, name, "1");
        set(&mut store, name, "7000");
    }
    store
}

fn had_regions(vfs: &MemoryVfs) -> Option<bool> {
    Database::open(vfs, Path::new(FILE)).unwrap().had_regions()
}

fn versions(state: &Reader) -> [u64; 6] {
    NAMES.map(|name| state.setting(name).unwrap().version)
}

/// The cluster id and the settings' versions of one of two members that is restored from `source`.
fn restored(source: &Store, feature_level: u8) -> (u64, [u64; 6]) {
    let members = ["a", "b"].map(|name| (name.to_owned(), vec![format!("http://{name}:1")]));
    let identity = initial_identity("a", &members.into_iter().collect(), "token").unwrap();
    let member = NewMember { feature_level, ..NewMember::new(identity) };
    let backup = saved(source.reader(), 1);
    let database = Database::open(&backup, Path::new(FILE)).unwrap();
    let disk: Arc<dyn Vfs> = Arc::new(MemoryVfs::new());
    let dir = Path::new("data");
    let made = restore(&disk, dir, member, |engine| database.load(engine), &mut |_| {}).unwrap();
    let stopped = StoppedMember::open(&disk, dir).unwrap();
    (made.identity.cluster_id, versions(&stopped.store().reader()))
}

#[test]
fn backup_says_whether_its_cluster_had_regions() {
    assert_eq!(had_regions(&saved(sample().reader(), 1)), Some(false));
    assert_eq!(had_regions(&saved(configured().reader(), 1)), Some(true));
    let mut loader = Loader::open(sample().into_engine()).unwrap();
    loader.leave_unfinished(UnfinishedRestore { awaits_members: false, loader: Some(1) }).unwrap();
    let loading = loader.finish(sample().applied()).unwrap();
    assert_eq!(had_regions(&saved(loading.reader(), 1)), Some(true));
}

#[test]
fn only_declared_settings_return_and_only_at_their_level() {
    let source = configured();
    assert_eq!(restored(&source, 8).1, [1, 1, 1, 0, 0, 0]);
    assert_eq!(restored(&source, 7).1, [1, 1, 0, 0, 0, 0]);
    assert_eq!(restored(&source, 5).1, [0; 6]);
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    let planted = SettingChange { name: ARCHIVE_SETTING.into(), version: 0, value: "x".into() };
    loader.load_setting(&planted).unwrap();
    assert_eq!(versions(&loader.finish(source.applied()).unwrap().reader()), [0; 6]);
}

#[test]
fn replayed_settings_begin_at_the_versions_of_loaded_ones() {
    let mut source = configured();
    set(&mut source, COMPACTION_SETTING, "");
    let applied = source.applied();
    let mut loader = Loader::open(source.into_engine()).unwrap();
    assert_eq!(loader.keep_settings(7).unwrap(), [STORES_SETTING]);
    assert_eq!(versions(&loader.finish(applied).unwrap().reader())[..3], [1, 0, 0]);
}

#[test]
fn members_with_other_settings_get_another_cluster_id() {
    let mut source = configured();
    let (before, _) = restored(&source, 8);
    set(&mut source, ARCHIVE_SETTING, "2");
    assert_eq!(restored(&source, 8).0, before);
    set(&mut source, QUOTA_SETTING, "2");
    assert_ne!(restored(&source, 8).0, before);
}

#[test]
fn facts_that_etcd_has_passed_on_do_not_count() {
    let source = configured();
    let mut file = saved(source.reader(), 1).content(Path::new(FILE)).unwrap().clone();
    let row = [&b"consistent_index"[..], &source.applied().index.to_be_bytes()].concat();
    let at = file.windows(row.len()).position(|it| it == row).unwrap();
    file[at + row.len() - 1] += 1;
    let vfs = MemoryVfs::new();
    vfs.put(Path::new(FILE), &file);
    assert_eq!(had_regions(&vfs), None);
    assert_eq!(versions(&loaded(&vfs).unwrap().reader()), [0; 6]);
}
