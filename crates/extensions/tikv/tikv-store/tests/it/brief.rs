//! The fast paths of common requests: brief rounds, shared reads, and few heartbeats.

use std::{sync::mpsc, time::Duration};

use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{RegionOrder, describe_packet};

use crate::rig::{Rig, STEP, put_command, route};

/// Runs brief rounds and jobs on a single store. Returns whether a full round is due afterwards.
fn run_briefly(rig: &mut Rig) -> bool {
    let running = rig.running.get_mut(&1).unwrap();
    for _ in 0..5 {
        running.store.brief_round(running.elapsed).unwrap();
        running.ports.run_jobs();
    }
    running.store.next_deadline() <= running.elapsed
}

#[test]
fn brief_round_leaves_large_writes_and_splits_to_a_full_round() {
    let mut rig = Rig::new(1, &[]);
    rig.config.engine = quorate_lsm::LsmConfig::default();
    let mut rig = rig.started(1);
    let (handle, status) = rig.leader(2);
    let (done, answers) = mpsc::channel();
    for (sizes, is_left) in [(&[100][..], false), (&[256 << 10], true), (&[128 << 10; 2], true)] {
        for size in sizes {
            let command = put_command("a", &"1".repeat(*size));
            let done = done.clone();
            handle.write(route(&status), &command, move |it| done.send(it.is_ok()).unwrap());
        }
        assert_eq!(run_briefly(&mut rig), is_left);
        assert_eq!(answers.try_iter().count(), usize::from(!is_left));
        rig.run(20);
        assert_eq!(
            answers.try_iter().filter(|is_ok| *is_ok).count(),
            sizes.len() * usize::from(is_left)
        );
    }
    let split = RegionOrder::Split(vec![("m".into(), RegionId(3))]);
    handle.order(RegionId(2), status.descriptor.epoch, split, drop);
    assert!(run_briefly(&mut rig));
    assert_eq!(rig.regions_on(1), [1, 2]);
    rig.step(STEP);
    assert_eq!(rig.regions_on(1), [1, 2, 3]);
}

#[test]
fn busy_region_announces_commits_only_with_appends_and_periodic_heartbeats() {
    let mut rig = Rig::new(3, &[]).started(3);
    let (handle, status) = rig.leader(2);
    let steps = 80;
    let mut heartbeats = 0;
    for step in 0..steps {
        if step % 5 == 0 {
            handle.write(route(&status), &put_command("a", "1"), drop);
        }
        rig.step(STEP);
        let packets = rig.delivered.iter().map(|packet| describe_packet(packet));
        heartbeats += packets.map(|text| text.matches("Heartbeat {").count()).sum::<usize>();
    }
    let intervals = (STEP * steps).div_duration_f64(rig.config.heartbeat_interval);
    assert!(
        f64::from(u32::try_from(heartbeats).unwrap()) <= 2.0 * (intervals + 1.0),
        "{heartbeats}"
    );
    rig.run(100);
    assert_eq!([1, 2, 3].map(|id| rig.handle(id).stats().commands_applied), [16; 3]);
}

#[test]
fn read_does_not_join_a_confirmation_that_has_begun() {
    let mut rig = Rig::new(3, &[]).started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(200);
    let (handle, status) = rig.leader(2);
    let (done, answers) = mpsc::channel();
    let read = |nth| {
        let done = done.clone();
        handle.read(route(&status), move |view| _ = done.send((nth, view.is_ok())));
    };
    read(1);
    read(2);
    rig.step(STEP);
    read(3);
    // The followers' answers to the first round arrive, and nothing after them.
    rig.step(STEP);
    rig.muted = Some(1);
    rig.run(50);
    assert_eq!(answers.try_iter().collect::<Vec<_>>(), [(1, true), (2, true)]);
}

#[test]
fn read_asks_one_follower_and_the_other_only_if_that_is_silent() {
    let mut rig = Rig::new(3, &[]).started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(200);
    let (handle, status) = rig.leader(2);
    let step = rig.config.heartbeat_interval / 400;
    // The heartbeats and the time that a read takes.
    let read = |rig: &mut Rig| {
        let (done, answer) = mpsc::channel();
        let mut heartbeats = 0;
        let mut took = Duration::ZERO;
        handle.read(route(&status), move |view| done.send(view.is_ok()).unwrap());
        while answer.try_recv() != Ok(true) {
            assert!(
                took < rig.config.heartbeat_interval / 4,
                "the read waits for a periodic heartbeat"
            );
            rig.step(step);
            let packets = rig.delivered.iter().map(|packet| describe_packet(packet));
            heartbeats += packets.map(|text| text.matches("Heartbeat {").count()).sum::<usize>();
            took += step;
        }
        (heartbeats, took)
    };
    // A periodic heartbeat may go with one of them.
    let heartbeats: usize = (0..20).map(|_| read(&mut rig).0).sum();
    assert!((20..=22).contains(&heartbeats), "{heartbeats}");
    let mut slow_reads = 0;
    for silent in [2, 3] {
        rig.muted = Some(silent);
        slow_reads += (0..20).filter(|_| read(&mut rig).1 > 10 * step).count();
    }
    assert_eq!(slow_reads, 1, "after one slow read, all followers are asked");
}
