//! Placement's ids and timestamps after a recovery, and the declarations of the stores' rows.

use std::sync::Arc;

use futures_channel::oneshot;
use quorate_engine::{Engine, MemoryEngine, Staged, Table, View, assert_carried};
use quorate_tikv_placement::{Operator, PlacementCommand, PlacementQuery, PlacementReply};
use quorate_tikv_proto::{
    LOGICAL_BITS,
    pdpb::{RequestHeader, SetExternalTimestampRequest},
};
use quorate_tikv_region::{
    PLACEMENT_REGION, RecoveryFacts, RegionEpoch, StoreId, codec, plan_recovery,
};
use quorate_tikv_store::RegionRoute;
use quorate_tikv_txn::{HighestUsed, KeySpan, TABLES};
use serde_json::{Value, json};

use super::{
    cluster::{ANY_ROW, Cluster, boundary},
    service::{get, http},
};
use crate::{HIGHEST_GIVEN, PdBug, service::tso::set_external_timestamp};

const WRITE: Table = Table("txn_write");
const LOCK: Table = Table("txn_lock");
const RAW_V2: Table = Table("raw2_default");
/// The store that `http` asks.
const ASKED: u32 = 2;

/// A row with this timestamp as a lock's start, or as a commit's.
fn stamped(table: Table, timestamp: u64) -> Vec<u8> {
    let field = if table == WRITE { 3 } else { 2 };
    [&[field << 3 | 1], &timestamp.to_le_bytes()[..]].concat()
}

fn write(cluster: &mut Cluster, table: Table, key: &str, timestamp: u64) {
    let key = boundary(key);
    let agent = Arc::clone(&cluster.running[&ASKED].agent);
    let (region, _) = cluster.run(agent.locate(&key)).unwrap();
    cluster.lead(region.id, ASKED);
    let number = TABLES.iter().position(|it| *it == table).unwrap();
    let command = [ANY_ROW, &codec::encode(&(number, key, stamped(table, timestamp)))].concat();
    let route = RegionRoute { region: region.id, version: region.epoch.version, term: None };
    let (sender, written) = oneshot::channel();
    cluster.running[&ASKED].store.handle().write(route, &command, |it| _ = sender.send(it.is_ok()));
    assert!(cluster.run(written).unwrap());
}

fn create(cluster: &mut Cluster, name: &str) -> Value {
    http(cluster, "POST", "v2/keyspaces", &json!({ "name": name })).1["id"].take()
}

/// Store 2 has the regions with store 1. Placement is on stores 3 to 5, of which 3 is down.
fn with_lagging_placement() -> Cluster {
    let mut cluster = Cluster::new(2, 1);
    (3..=5).for_each(|id| cluster.start(id));
    cluster.pass(2);
    let elsewhere = Operator::Place(PLACEMENT_REGION, [3, 4, 5].map(StoreId).into());
    cluster.run(cluster.core(ASKED).operate(elsewhere)).unwrap();
    cluster.lead(PLACEMENT_REGION, 4);
    cluster.pass(2);
    cluster.kill(3);
    cluster
}

fn lose(cluster: &mut Cluster, lost: &[u32]) {
    for id in lost {
        cluster.kill(*id);
        cluster.remove(*id);
    }
    for process in cluster.running.values() {
        process.agent.set_written_off(lost.iter().copied().map(StoreId).collect());
    }
}

fn recover(cluster: &mut Cluster, query: &str) {
    let path = format!("v1/quorate/recovery?{query}");
    let mut answer = Value::Null;
    for _ in 0..30 {
        cluster.pass(1);
        answer = http(cluster, "POST", &path, &Value::Null).1;
        if answer["state"] == "whole" {
            return cluster.pass(2);
        }
    }
    panic!("the recovery has not ended: {answer}");
}

#[test]
fn keyspace_ids_and_timestamps_pass_the_surviving_data() {
    for (lost, has_bug) in [(&[4, 5][..], false), (&[3, 4, 5], false), (&[4, 5], true)] {
        let mut cluster = with_lagging_placement();
        assert_eq!(create(&mut cluster, "payroll"), 1);
        // Only its regions show this keyspace.
        assert_eq!(create(&mut cluster, "empty"), 2);
        let ahead = cluster.timestamp(ASKED) + (3_600_000 << LOGICAL_BITS);
        write(&mut cluster, WRITE, "x\0\0\x01key", ahead);
        cluster.start(3);
        lose(&mut cluster, lost);
        if has_bug {
            cluster.running[&ASKED].agent.inject(PdBug::RecoveryIgnoresData);
        }
        recover(&mut cluster, "keyspaces=1:payroll");
        assert_eq!(cluster.timestamp(ASKED) > ahead, !has_bug);
        assert_eq!(create(&mut cluster, "guests"), if has_bug { 2 } else { 2 + 64 + 1 });
        assert_eq!(get(&mut cluster, "v2/keyspaces/payroll")["state"], "ENABLED");
        if !has_bug {
            assert_eq!(get(&mut cluster, "v2/keyspaces/recovered-2")["state"], "DISABLED");
        }
    }
}

#[test]
fn keyspace_without_a_trace_keeps_its_id_to_itself() {
    let mut cluster = with_lagging_placement();
    let command =
        PlacementCommand::CreateKeyspace { name: "unseen".into(), config: [].into(), now_s: 1 };
    cluster.run(cluster.core(ASKED).write(command)).unwrap();
    cluster.start(3);
    lose(&mut cluster, &[4, 5]);
    recover(&mut cluster, "");
    assert_eq!(create(&mut cluster, "guests"), 64 + 1);
}

#[test]
fn safe_point_and_external_timestamp_do_not_go_back() {
    for (restarts, query) in [(false, ""), (true, ""), (true, "keep_safe_point=true")] {
        let mut cluster = with_lagging_placement();
        let core = cluster.core(4);
        let point = cluster.timestamp(ASKED);
        cluster.run(core.announce(point)).unwrap();
        let header =
            Some(RequestHeader { cluster_id: core.config.cluster_id, ..Default::default() });
        let request = SetExternalTimestampRequest { header, timestamp: point };
        cluster.run(set_external_timestamp(&core, request)).unwrap();
        drop(core);
        cluster.pass(1);
        if restarts {
            cluster.kill(1);
            cluster.kill(2);
            cluster.start(1);
            cluster.start(2);
        }
        cluster.start(3);
        lose(&mut cluster, &[4, 5]);
        recover(&mut cluster, query);
        let announced = cluster.run(cluster.core(ASKED).safe_points()).unwrap().announced;
        let external = cluster.run(cluster.core(ASKED).read(PlacementQuery::ExternalTimestamp));
        if restarts {
            assert_eq!(announced > point, query.is_empty(), "{announced} after {point}");
            assert!(cluster.timestamp(ASKED) > announced);
        } else {
            assert_eq!((announced, external.unwrap()), (point, PlacementReply::Number(point)));
        }
    }
}

#[test]
fn no_step_is_taken_unasked_or_before_the_lost_stores_are_written_off() {
    let mut cluster = Cluster::new(3, 1);
    cluster.pass(10);
    cluster.kill(1);
    cluster.kill(3);
    let agent = Arc::clone(&cluster.running[&ASKED].agent);
    // Returns the number of stores that the call wants written off.
    let ask = |cluster: &mut Cluster, method| {
        for _ in 0..3 {
            http(cluster, method, "v1/quorate/recovery", &Value::Null);
            cluster.pass(1);
        }
        let mut replicas = cluster.running[&ASKED].store.replicas();
        assert!(replicas.all(|it| it.status.descriptor.voter_stores().len() == 3));
        agent.take_lost_stores().len()
    };
    cluster.pass(2);
    assert_eq!(ask(&mut cluster, "POST"), 0, "they have only just fallen silent");
    cluster.pass(10);
    assert_eq!([ask(&mut cluster, "GET"), ask(&mut cluster, "POST")], [0, 2]);
    cluster.remove(1);
    cluster.remove(3);
    assert_eq!(ask(&mut cluster, "POST"), 2, "a retired store may return");
    agent.set_written_off([1, 3].map(StoreId).into());
    assert_eq!(ask(&mut cluster, "GET"), 0);
    recover(&mut cluster, "");
}

#[test]
fn plan_from_a_survey_that_missed_replicas_is_not_confirmed() {
    let mut cluster = Cluster::new(1, 1);
    cluster.pass(2);
    let facts = RecoveryFacts {
        replicas: Vec::new(),
        stores: [StoreId(1)].into(),
        known_epoch: RegionEpoch { version: 1, conf_version: 1 },
        known_term: quorate_raft::Term(1),
        first_free_id: 0,
        gives_up_damage: false,
    };
    let refusal = cluster.run(cluster.core(1).confirm_plan(&facts, &plan_recovery(&facts)));
    assert!(refusal.unwrap_err().to_string().contains("still changing"));
}

#[test]
fn only_a_lone_survivor_recovers_below_level_5() {
    let mut cluster = Cluster::at_level(4, 2, 1, |_| {});
    cluster.pass(2);
    assert_eq!(http(&mut cluster, "GET", "v1/quorate/recovery", &Value::Null).0, 400);
    cluster.kill(1);
    // At this level no store is written off.
    cluster.remove(1);
    recover(&mut cluster, "");
}

#[test]
fn bad_names_for_lost_keyspaces_are_refused() {
    let mut cluster = Cluster::new(2, 1);
    for names in ["a", "0:a", "4097:a", "1:", "1:a,1:b", "1:a,2:a"] {
        let path = format!("v1/quorate/recovery?keyspaces={names}");
        assert_eq!(http(&mut cluster, "GET", &path, &Value::Null).0, 400, "{names}");
    }
}

#[test]
fn search_in_pages_finds_the_highest_row_in_any_place() {
    for (table, key) in [(WRITE, "a"), (WRITE, "c"), (WRITE, "e"), (LOCK, "b"), (LOCK, "f")] {
        let mut rows = Staged::new(MemoryEngine::new().view().unwrap());
        for other in ["a", "b", "c", "d", "x\0\0\x07"] {
            rows.put(WRITE, boundary(other), stamped(WRITE, 5));
        }
        // Placement gives out neither this keyspace nor this timestamp.
        rows.put(LOCK, boundary("xylophone"), stamped(LOCK, u64::MAX));
        rows.put(table, boundary(key), stamped(table, 9));
        let mut highest = HighestUsed::default();
        let mut rest = KeySpan::default();
        while let Some(next) = highest.note_rows(&rows, &rest, HIGHEST_GIVEN, 2).unwrap() {
            rest.start = next;
        }
        assert!(!rest.start.is_empty());
        assert_eq!(highest, HighestUsed { timestamp: 9, keyspace: 7 });
    }
}

fn view(cluster: &mut Cluster) -> Arc<dyn View> {
    let (sender, view) = oneshot::channel();
    cluster.running[&ASKED].store.handle().inspect(|view| view, |view| drop(sender.send(view)));
    cluster.run(view).unwrap().unwrap()
}

#[test]
fn recovery_carries_each_kind_of_row_as_declared() {
    let mut cluster = Cluster::new(3, 1);
    let now = cluster.timestamp(ASKED);
    cluster.run(cluster.core(ASKED).write(PlacementCommand::SetExternalTimestamp(now))).unwrap();
    // As if only the lost replicas had the next one.
    cluster.core(1).spread_external_timestamp(now + 1);
    create(&mut cluster, "first");
    for table in TABLES {
        write(&mut cluster, *table, "key", now);
    }
    write(&mut cluster, RAW_V2, "r\0\0\x05key", 0);
    cluster.pass(3);
    lose(&mut cluster, &[1, 3]);
    let before = view(&mut cluster);
    recover(&mut cluster, "");
    let after = view(&mut cluster);
    let declared = [
        quorate_tikv_placement::REPLICATED,
        quorate_tikv_txn::REPLICATED,
        quorate_tikv_store::REPLICATED,
    ];
    let unchecked = assert_carried(&declared.concat(), |it| it.recovery, &*before, &*after);
    assert_eq!(unchecked.unwrap(), ["PLAN_INDEX_ROW", "PLAN_ROWS", "DEPARTED_REGIONS"]);
    assert_eq!(create(&mut cluster, "next"), 5 + 64 + 1);
}
