//! The placement region's commands and queries.

use std::collections::BTreeMap;

use quorate_engine::{Engine, Error, MemoryEngine, Staged};
use quorate_tikv_region::{StoreId, codec};

use crate::{
    KeyspaceStatus, PlacementCatalog, PlacementCommand as Command, PlacementQuery,
    PlacementReply as Reply, ServiceSafePoint, StoreInfo, TABLES, apply, query, timestamp_bound,
};

pub(super) struct Region(pub(super) Staged);

impl Region {
    pub(super) fn new() -> Self {
        Self(Staged::new(MemoryEngine::new().view().unwrap()))
    }

    pub(super) fn run(&mut self, command: &Command) -> Reply {
        apply(&codec::encode(command).into(), &mut self.0).unwrap()
    }

    pub(super) fn refuses(&mut self, command: &Command, why: &str) -> bool {
        matches!(self.run(command), Reply::Refused(text) if text.contains(why))
    }

    pub(super) fn catalog(&mut self, command: &Command) -> PlacementCatalog {
        let Reply::Catalog(catalog) = self.run(command) else { panic!("{command:?} is refused") };
        catalog
    }

    fn keyspace_ids(&self, asked: &PlacementQuery) -> Vec<u32> {
        let Ok(Reply::Keyspaces(found)) = query(asked, &self.0) else { panic!("no keyspaces") };
        found.iter().map(|keyspace| keyspace.id).collect()
    }
}

fn announce(point: u64, is_by_client: bool, now_s: u64) -> Command {
    Command::AnnounceSafePoint { point, is_by_client, now_s }
}

fn hold(service: &str, point: u64, expires_s: u64) -> Command {
    let point = ServiceSafePoint { point, expires_s };
    Command::SetServiceSafePoint { service: service.to_owned().into(), point, now_s: 1 }
}

fn create(name: &str) -> Command {
    Command::CreateKeyspace { name: name.into(), config: BTreeMap::new(), now_s: 1 }
}

pub(super) fn info(id: u32, name: &str) -> StoreInfo {
    StoreInfo {
        id: StoreId(id),
        member_id: 7,
        name: name.into(),
        client_urls: vec!["c".into()],
        peer_urls: Vec::new(),
        labels: Vec::new(),
        version: "v".into(),
    }
}

#[test]
fn ids_and_bounds_never_fall() {
    let mut region = Region::new();
    assert_eq!(region.run(&Command::AllocateIds { count: 3, floor: 8 }), Reply::Number(8));
    assert_eq!(region.run(&Command::AllocateIds { count: 1, floor: 2 }), Reply::Number(11));
    assert!(region.refuses(&Command::AllocateIds { count: 1, floor: u64::MAX }, "all ids"));
    region.run(&Command::RaiseTimestampBound(9));
    region.run(&Command::RaiseTimestampBound(5));
    assert_eq!(timestamp_bound(&region.0).unwrap(), 9);
    region.run(&Command::SetExternalTimestamp(4));
    assert!(region.refuses(&Command::SetExternalTimestamp(3), "can't fall"));
}

#[test]
fn safe_point_waits_for_services_and_yields_to_clients() {
    let mut region = Region::new();
    region.run(&hold("backup", 50, 100));
    assert_eq!(region.catalog(&announce(80, false, 99)).gc.announced, 50);
    assert_eq!(region.catalog(&Command::AllowCollection(70)).gc.collectable, 50);
    assert_eq!(region.catalog(&announce(80, false, 100)).gc.announced, 80);
    assert!(region.catalog(&hold("late", 79, 500)).gc.services.is_empty());
    region.run(&hold("brief", 80, 500));
    assert!(region.catalog(&hold("brief", 0, 1)).gc.services.is_empty());
    assert_eq!(region.catalog(&announce(60, true, 100)).gc.announced, 80);
    assert_eq!(region.catalog(&announce(90, false, 100)).gc.announced, 80);
    assert_eq!(region.catalog(&announce(90, true, 100)).gc.announced, 90);
}

#[test]
fn lowest_live_claim_counts_and_no_point_falls() {
    let mut region = Region::new();
    region.run(&hold("high", 70, 200));
    let gc = region.catalog(&hold("low", 50, 100)).gc;
    assert_eq!([99, 100, 200].map(|now_s| gc.allowed(80, now_s)), [50, 70, 80]);
    assert_eq!(region.catalog(&announce(80, true, 99)).gc.announced, 50, "a client waits too");
    let gc = region.catalog(&announce(60, true, 100)).gc;
    assert_eq!((gc.announced, gc.services.len()), (60, 1));
    region.run(&hold("exact", 60, 200));
    region.run(&hold("exact", 59, 300));
    let gc = region.catalog(&announce(80, true, 100)).gc;
    assert_eq!((gc.announced, gc.allowed(80, 200)), (60, 80));
    let allow = |point| region.catalog(&Command::AllowCollection(point)).gc.collectable;
    assert_eq!([55, 40, 90].map(allow), [55, 55, 60]);
}

#[test]
fn only_the_collectors_claim_ends_automatic_announcements() {
    let mut region = Region::new();
    let is_managed = |service| region.catalog(&hold(service, 5, 100)).gc.is_managed;
    assert_eq!(["a", "gc_worker", "gc_worker", "b"].map(is_managed), [false, true, true, true]);
}

#[test]
fn catalog_is_bounded() {
    let mut region = Region::new();
    assert!(region.refuses(&hold(&"s".repeat(257), 1, 9), "1 to 256 bytes"));
    assert!(region.refuses(&Command::PutStore(info(1, &"n".repeat(9_000))), "8192 bytes"));
    let mut full = region.catalog(&Command::PutStore(info(1, "")));
    for id in 1..=1_024 {
        full.stores.insert(
            StoreId(id),
            crate::StoreRecord {
                info: info(id, ""),
                is_removed: false,
                stage: crate::StoreStage::Serving,
            },
        );
        full.gc.services.insert(id.to_string().into(), ServiceSafePoint { point: 1, expires_s: 9 });
    }
    region.0.put(TABLES[0], "catalog", codec::encode(&full));
    assert_eq!(region.catalog(&hold("1", 2, 9)).gc.services.len(), 1_024);
    assert!(region.refuses(&hold("more", 1, 9), "at most 1024 services"));
    assert!(region.refuses(&Command::PutStore(info(2_000, "")), "at most 1024 stores"));
    region.run(&Command::RemoveStore(StoreId(5)));
    let stores = region.catalog(&Command::PutStore(info(2_000, ""))).stores;
    assert!(stores.len() == 1_024 && !stores.contains_key(&StoreId(5)));
}

#[test]
fn keyspaces_are_checked_and_bounded() {
    let mut region = Region::new();
    assert_eq!(region.keyspace_ids(&PlacementQuery::Keyspace("DEFAULT".into())), [0]);
    assert!(region.refuses(&create("DEFAULT"), "already exists"));
    for name in ["", "a/b", &"n".repeat(65)] {
        assert!(region.refuses(&create(name), "1 to 64 letters"));
    }
    let config = [("k".into(), "v".repeat(1_024))].into();
    assert!(
        region.refuses(&Command::CreateKeyspace { name: "a".into(), config, now_s: 1 }, "config")
    );
    region.run(&create("a"));
    region.run(&create("b"));
    assert_eq!(region.keyspace_ids(&PlacementQuery::Keyspace("b".into())), [2]);
    assert_eq!(region.keyspace_ids(&PlacementQuery::Keyspaces { start: 1, limit: 1 }), [1]);
    let set = |id, status| Command::SetKeyspaceStatus { id, status, now_s: 2 };
    assert!(region.refuses(&set(0, KeyspaceStatus::Disabled), "always enabled"));
    assert!(region.refuses(&set(1, KeyspaceStatus::Archived), "from Enabled"));
    region.run(&set(1, KeyspaceStatus::Disabled));
    region.run(&set(1, KeyspaceStatus::Archived));
    assert!(region.refuses(&set(1, KeyspaceStatus::Enabled), "from Archived"));
    region.0.put(TABLES[0], "last_keyspace", codec::encode(&4_096_u32));
    assert!(region.refuses(&create("c"), "at most 4096"));
}

#[test]
fn placement_format_1_is_stable() {
    let mut region = Region::new();
    let commands: [&[u8]; 4] = [
        b"\x01\x02\x01\x07\x01n\x01\x01c\0\0\x01v",
        b"\x01\x06\x01s\x32\x64\x01",
        b"\x01\x04\x28\x01\x01",
        b"\x01\x08\x01a\0\x01",
    ];
    for command in commands {
        apply(&command.into(), &mut region.0).unwrap();
    }
    let row = |key: &[u8]| quorate_engine::View::get(&region.0, TABLES[0], key).unwrap().unwrap();
    let catalog =
        b"\x01\x03\x01\x01\x01\x07\x01n\x01\x01c\0\0\x01v\0\0\x28\0\x01\x01\x01s\x32\x64\0\0\x04\0";
    assert_eq!(*row(b"catalog"), *catalog);
    assert_eq!(*row(b"keyspace/\0\0\0\x01"), *b"\x01\x01\x01a\0\x01\x01\0");
}

#[test]
fn damaged_row_and_unknown_command_are_errors() {
    let mut region = Region::new();
    assert!(matches!(apply(&vec![1, 99].into(), &mut region.0), Err(Error::Backend { .. })));
    region.0.put(TABLES[0], "timestamp_bound", [1]);
    assert!(matches!(timestamp_bound(&region.0), Err(Error::Corrupt { .. })));
}
