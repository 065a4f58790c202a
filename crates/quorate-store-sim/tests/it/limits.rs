//! Requests and packets beyond a store's limits.

use std::sync::mpsc;

use bytes::Bytes;
use quorate_region::{BOUNDARY_BYTES_MAX, RegionId, SPLIT_KEYS_MAX, StoreId};
use quorate_store::{COMMAND_BYTES_MAX, RegionError, RegionOrder, StoreEvent};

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
    let (small, large) = (put_command("a", "1"), put_command("a", &"1".repeat(100)));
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
        place(&[1, quorate_region::STORE_ID_MAX + 1]),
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
