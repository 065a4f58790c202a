//! Requests and transfers that race with a change of their region.

use std::sync::mpsc;

use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{LinkEvent, RegionError, RegionOrder, describe_packet};

use crate::rig::{Rig, STEP, place, put_command, route};

pub(crate) fn led_by_store_1(mut rig: Rig) -> Rig {
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(500);
    assert_eq!(rig.leader(2).1.replica.store(), StoreId(1));
    rig
}

#[test]
fn leader_that_removes_itself_knows_the_outcome_of_every_write() {
    let mut rig = led_by_store_1(Rig::new(3, &[]).started(4));
    let (handle, status) = rig.leader(2);
    let (done, moved) = mpsc::channel();
    let epoch = status.descriptor.epoch;
    handle.order(RegionId(2), epoch, place(&[2, 3, 4]), move |it| done.send(it).unwrap());
    let (done, answers) = mpsc::channel();
    let mut writes = 0;
    rig.until(|rig| {
        if rig.regions_on(1) == [1] {
            return Some(());
        }
        writes += 1;
        let key = format!("k{writes}");
        let done = done.clone();
        let command = put_command(&key, "1");
        handle.write(route(&status), &command, move |it| done.send((key, it.err())).unwrap());
        None
    });
    rig.run(2_000);
    let successor = rig.leader(2).1.replica;
    let answers = answers.try_iter().collect::<Vec<_>>();
    let redirected = Some(RegionError::NotLeader(Some(successor)));
    assert_eq!(answers.len(), writes);
    assert!(answers.iter().any(|(_, error)| *error == redirected), "{answers:?}");
    for (key, error) in answers {
        assert!(error.is_none() || error == redirected, "{key}: {error:?}");
        assert_eq!(rig.get(2, &key).is_some(), error.is_none(), "{key}");
    }
    assert_eq!(moved.try_recv().unwrap().unwrap()[0].voter_stores(), [2, 3, 4].map(StoreId).into());
}

#[test]
fn replaced_move_does_not_claim_to_have_had_no_effect() {
    let mut rig = Rig::new(3, &[]).started(3);
    let (handle, status) = rig.leader(2);
    let (done, answer) = mpsc::channel();
    let epoch = status.descriptor.epoch;
    handle.order(RegionId(2), epoch, place(&[1, 2, 3, 4]), move |it| done.send(it).unwrap());
    rig.run(200);
    assert_eq!(rig.leader(2).1.descriptor.members.learners.len(), 1);
    rig.order(2, place(&[1, 2, 3])).unwrap();
    assert_eq!(answer.try_recv(), Ok(Err(RegionError::Undetermined)));
}

#[test]
fn split_with_the_id_of_a_merged_region_is_refused() {
    let mut rig = Rig::new(1, &["m".into()]).started(1);
    rig.put(2, "a", "1");
    rig.order(3, RegionOrder::Absorb(RegionId(2))).unwrap();
    let split = rig.order(3, RegionOrder::Split(vec![("m".into(), RegionId(2))]));
    assert_eq!(split, Err(RegionError::Invalid("a new region needs an unused id")));
    assert_eq!(rig.get(3, "a"), Some("1".into()));
}

#[test]
fn transfer_that_is_opened_anew_during_a_chunks_job_skips_no_chunk() {
    let mut rig = Rig::new(1, &[]);
    rig.config.chunk_bytes = 1;
    let mut rig = rig.started(2);
    let keys = ["a", "b", "c", "d"];
    for key in &keys {
        rig.put(2, key, "1");
    }
    let (handle, status) = rig.leader(2);
    handle.order(RegionId(2), status.descriptor.epoch, place(&[2]), drop);
    let repeated = ["SnapshotOffer", "SnapshotChunk"].map(|kind| {
        rig.until(|rig| rig.delivered.iter().find(|it| describe_packet(it).contains(kind)).cloned())
    });
    // The first chunk waits in the inbox, so its job is running when these arrive.
    rig.handle(2).link(StoreId(1), LinkEvent::Down);
    rig.handle(2).link(StoreId(1), LinkEvent::Up);
    for packet in repeated {
        rig.handle(2).receive(StoreId(1), packet);
    }
    rig.step(STEP);
    rig.until(|rig| (rig.regions_on(1) == [1]).then_some(()));
    assert_eq!(keys.map(|key| rig.get(2, key).is_some()), [true; 4]);
}
