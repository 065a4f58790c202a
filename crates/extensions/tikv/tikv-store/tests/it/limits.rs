//! Requests and packets beyond a store's limits.

use std::sync::mpsc;

use bytes::Bytes;
use quorate_store_sim::PairCommand;
use quorate_tikv_region::{BOUNDARY_BYTES_MAX, RegionId, SPLIT_KEYS_MAX, StoreId};
use quorate_tikv_store::{COMMAND_BYTES_MAX, RegionError, RegionOrder, StoreEvent};

use crate::rig::{Rig, place, put_command, route};

#[test]
fn store_refuses_requests_beyond_its_limits() {
    let mut rig = Rig::new(1, &[]);
    (rig.config.requests_max, rig.config.request_bytes_max) = (2, 100);
    let mut rig = rig.started(1);
    let (handle, status) = rig.leader(2);
    let mut outcomes = |commands: &[Vec<u8>]| {
        let answers = commands.iter().map(|command| {
            let (done, answer) = mpsc::channel();
            handle.write(route(&status), command, move |it| done.send(it.err()).unwrap());
            answer
        });
        let answers: Vec<_> = answers.collect();
        rig.run(100);
        answers.iter().map(|answer| answer.try_recv().unwrap()).collect::<Vec<_>>()
    };
    let small = put_command("a", "1");
    let large = put_command("a", &"1".repeat(100));
    let overloaded = Some(RegionError::Overloaded);
    assert_eq!(outcomes(&vec![small.clone(); 3]), [None, None, overloaded.clone()]);
    assert_eq!(outcomes(&[large, small]), [None, overloaded]);
    let too_large = COMMAND_BYTES_MAX + 1;
    assert_eq!(outcomes(&[vec![0; too_large]]), [Some(RegionError::TooLarge(too_large))]);
}

#[test]
fn impossible_orders_are_refused() {
    let mut rig = Rig::new(1, &[]).started(1);
    let child = |nth: u64| (Bytes::from(format!("{nth:04}")), RegionId(10 + nth));
    let orders = [
        RegionOrder::Split((0..=SPLIT_KEYS_MAX as u64).map(child).collect()),
        RegionOrder::Split(vec![(vec![7; BOUNDARY_BYTES_MAX + 1].into(), RegionId(9))]),
        RegionOrder::Split(vec![("m".into(), RegionId(2))]),
        RegionOrder::Absorb(RegionId(1)),
        RegionOrder::TransferLeader(StoreId(2)),
        place(&[]),
        place(&[1, quorate_tikv_region::STORE_ID_MAX + 1]),
    ];
    for order in orders {
        assert!(matches!(rig.order(2, order), Err(RegionError::Invalid(_))));
    }
    assert_eq!(rig.regions_on(1), [1, 2]);
}

#[test]
fn store_drops_messages_beyond_its_backlog() {
    let mut rig = Rig::new(1, &[]);
    rig.config.packet_backlog_bytes_max = 10_000;
    let mut rig = rig.started(1);
    (0..100).for_each(|_| rig.handle(1).send(StoreId(1), vec![0; 4_000].into()));
    rig.run(20);
    let events = rig.running[&1].ports.events.lock();
    assert_eq!(events.iter().filter(|it| matches!(it, StoreEvent::Message(..))).count(), 3);
}

#[test]
fn busy_regions_logs_stay_near_the_budget() {
    let mut rig = Rig::new(3, &[]);
    rig.config.log_bytes_max = 8 << 10;
    let mut rig = rig.started(3);
    rig.stop(3);
    for _ in 0..200 {
        rig.put(2, "a", &"1".repeat(500));
        assert!(rig.handle(1).stats().log_bytes < 2 * rig.config.log_bytes_max);
    }
    rig.start(3).unwrap();
    rig.until(|rig| (rig.handle(3).stats().snapshots_installed > 0).then_some(()));
}

#[test]
fn stalled_replica_with_a_full_log_stops_writes_until_it_is_replaced() {
    let mut rig = Rig::new(3, &[]);
    rig.config.log_bytes_max = 8 << 10;
    let mut rig = rig.started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(200);
    rig.put(2, "a", "needle");
    rig.run(2_000);
    rig.stop(2);
    let disk = &rig.disks[&2];
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("/s/engine")) {
        if let Some(at) = disk.content(path).unwrap().windows(6).position(|it| it == b"needle") {
            disk.flip(path, at as u64, 1);
        }
    }
    rig.stop(3);
    rig.start(2).unwrap();
    rig.handle(2).link(StoreId(3), quorate_tikv_store::LinkEvent::Down);
    let (handle, status) = rig.leader(2);
    let write = |rig: &mut Rig, command: &[u8]| {
        let (done, answer) = mpsc::channel();
        handle.write(route(&status), command, move |it| done.send(it.err()).unwrap());
        rig.until(|_| answer.try_recv().ok())
    };
    // A swap reads the damaged block.
    let swap =
        PairCommand { id: 0, table: 0, key: b"a", value: None, compares: true, expected: None };
    assert_eq!(write(&mut rig, &swap.encode()), None);
    let put = put_command("z", &"1".repeat(500));
    assert_eq!((0..100).find_map(|_| write(&mut rig, &put)), Some(RegionError::Overloaded));
    rig.run(2_000);
    assert_eq!(write(&mut rig, &put), Some(RegionError::Overloaded));
    assert!(rig.handle(2).stats().log_bytes < 3 * rig.config.log_bytes_max);
    assert_eq!(rig.get(2, "a"), Some("needle".into()));
    rig.start(3).unwrap();
    rig.until(|rig| (rig.handle(2).stats().snapshots_installed > 0).then_some(()));
    assert_eq!(write(&mut rig, &put), None);
    rig.until(|rig| (rig.handle(2).stats().log_bytes == 0).then_some(()));
}

#[test]
fn large_write_that_deposes_its_leader_is_still_answered() {
    let mut rig = Rig::new(3, &[]);
    rig.config.engine = quorate_lsm::LsmConfig::default();
    rig.config.hold_time = rig.config.election_timeout;
    let mut rig = rig.started(3);
    // The disks take three election timeouts: hung for a small write, slow for a large one.
    for (bytes, error) in [(100, Some(RegionError::Undetermined)), (5 << 20, None)] {
        let (handle, status) = rig.leader(2);
        let (done, answer) = mpsc::channel();
        let put = put_command("a", &"1".repeat(bytes));
        handle.write(route(&status), &put, move |it| done.send(it.err()).unwrap());
        rig.holds_jobs = true;
        rig.run(600);
        rig.holds_jobs = false;
        assert_eq!(rig.until(|_| answer.try_recv().ok()), error);
        assert!(rig.leader(2).1.term > status.term);
        assert_eq!(rig.get(2, "a").unwrap().len(), bytes);
    }
}
