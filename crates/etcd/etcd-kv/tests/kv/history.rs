//! The reads of history that watches make: keys alone, chosen revisions, and predecessors.

use std::ops::ControlFlow;

use quorate_etcd_kv::{
    RequestError,
    watch::{ChangeId, History},
};
use quorate_etcd_proto::etcdserverpb as pb;

use crate::world::{World, op_delete, op_put, refused};

/// Puts of several sizes, transactions and deletions.
fn varied() -> World {
    let mut world = World::new();
    for number in 0..120 {
        let key = format!("k{}", number % 7);
        match number % 10 {
            3 => {
                let success = vec![
                    op_put(&format!("new{number}"), "t"),
                    op_put(&key, "t"),
                    op_delete("gone", ""),
                    op_put("last", "t"),
                ];
                world.txn(pb::TxnRequest { success, ..Default::default() }).unwrap();
            }
            5 => drop(world.put("gone", "soon")),
            7 => drop(world.delete(&key, "")),
            _ => drop(world.put(&key, &"v".repeat(number % 4 * 7_000))),
        }
    }
    world
}

#[test]
fn keys_alone_are_those_of_the_events() {
    let world = varied();
    let mut found = Vec::new();
    let mut visit = |id: ChangeId, key: &[u8], _| {
        found.push((id.revision, key.to_vec()));
        ControlFlow::Continue(())
    };
    world.reader().changed_keys(2, &mut visit).unwrap();
    let made =
        world.revisions.iter().flat_map(|it| it.keys().map(|key| (it.revision, key.to_vec())));
    assert_eq!(found, made.collect::<Vec<_>>());
}

#[test]
fn chosen_revisions_are_whole_at_any_distance() {
    let mut world = varied();
    let reader = world.reader();
    for step in [1, 2, 9, 40] {
        let mut made: Vec<_> = world.revisions.iter().rev().step_by(step).cloned().collect();
        made.reverse();
        let wanted: Vec<_> = made.iter().map(|it| it.revision).collect();
        assert!(reader.revisions(&wanted, usize::MAX).unwrap() == made, "{step}");
        assert!(reader.revisions(&wanted, 0).unwrap() == made[..1], "{step}");
        let some = reader.revisions(&wanted, 50_000).unwrap();
        assert!(made.starts_with(&some) && (step > 2 || some.len() < made.len()), "{step}");
    }
    let unused = reader.revisions(&[1, 2, 900, 901], usize::MAX).unwrap();
    assert_eq!(unused.iter().map(|it| it.events.len()).collect::<Vec<_>>(), [0, 1, 0, 0]);
    world.compact(3).unwrap();
    assert_eq!(refused(world.reader().revisions(&[2, 3], 1)), Err(RequestError::Compacted));
}

#[test]
fn chosen_changes_come_alone_and_no_revision_is_divided() {
    let mut world = varied();
    let reader = world.reader();
    let all = world.revisions.iter().flat_map(|it| {
        (0..).zip(&it.events).map(|(sub, event)| (ChangeId { revision: it.revision, sub }, event))
    });
    for step in [1, 2, 9, 40] {
        let (wanted, made): (Vec<_>, Vec<_>) = all.clone().step_by(step).unzip();
        let read = reader.changes(&wanted, usize::MAX).unwrap();
        assert!(read.iter().flat_map(|it| &it.events).eq(made), "{step}");
        for from in (0..wanted.len()).step_by(5) {
            let rest = &wanted[from..];
            let together = rest.iter().take_while(|it| it.revision == rest[0].revision).count();
            let read = reader.changes(rest, 0).unwrap();
            assert_eq!(read.iter().map(|it| it.events.len()).collect::<Vec<_>>(), [together]);
        }
    }
    for revision in [2, 900] {
        let missing = reader.changes(&[ChangeId { revision, sub: 999 }], 1).unwrap_err();
        assert!(missing.to_string().contains("a change is missing"), "{missing}");
    }
    world.compact(3).unwrap();
    let compacted = world.reader().changes(&[ChangeId { revision: 2, sub: 0 }], 1);
    assert_eq!(refused(compacted), Err(RequestError::Compacted));
}

/// etcd-semantics#watch-prev-kv
#[test]
fn carried_predecessor_is_the_pair_that_a_search_finds() {
    let mut world = varied();
    for compacted in [0, 60] {
        if compacted > 0 {
            world.compact(compacted).unwrap();
        }
        let reader = world.reader();
        for revision in &world.revisions {
            for (at, event) in revision.events.iter().enumerate() {
                let change = event.kv.as_ref().unwrap();
                let place = revision.predecessor(at);
                assert_eq!(place.is_some(), change.version != 1);
                let searched = reader.key_before(&change.key, revision.revision).unwrap();
                assert_eq!(searched.is_some(), place.is_some() && revision.revision > compacted);
                assert_eq!(reader.previous(change, place).unwrap(), searched);
            }
        }
    }
}

#[test]
fn carried_predecessor_is_read_without_a_search() {
    let mut world = World::new();
    for value in ["1", "2", "3"] {
        world.put("k", value);
    }
    // A search would find "2".
    let change = world.last_events()[0].kv.as_ref();
    let place = world.revisions[1].predecessor(0);
    assert_eq!(world.reader().previous(change.unwrap(), place).unwrap().unwrap().value, "1");
}
