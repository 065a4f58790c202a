//! Stores with too little CPU for their elections, or too thin a link for their snapshots.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, StoreId};
use quorate_tikv_store::{StoreBug, describe_packet};

use crate::rig::{Rig, STEP, place};

const REGIONS: usize = 1_000;

/// Three stores that each get through `budget` bytes of messages in a step. The rest waits.
struct Starved {
    rig: Rig,
    budget: usize,
    /// For each store, its unused budget and its backlog.
    inboxes: BTreeMap<u32, (usize, VecDeque<(StoreId, Bytes)>)>,
}

impl Starved {
    fn start(budget: usize, bug: Option<StoreBug>) -> Self {
        let boundaries: Vec<_> = (2..REGIONS).map(|key| format!("{key:05}")).collect();
        let mut rig = Rig::new(3, &boundaries);
        rig.config.bug = bug;
        rig.config.flight_bytes_max = 0;
        (1..=3).for_each(|id| rig.start(id).unwrap());
        Self { rig, budget, inboxes: BTreeMap::new() }
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            for (id, running) in &mut self.rig.running {
                let (credit, backlog) = self.inboxes.entry(*id).or_default();
                *credit = if backlog.is_empty() { 0 } else { *credit + self.budget };
                while let Some((from, packet)) = backlog.pop_front_if(|it| it.1.len() <= *credit) {
                    *credit -= packet.len();
                    running.store.handle().receive(from, packet);
                }
                running.elapsed += STEP;
                running.store.round(running.elapsed).unwrap();
                running.ports.run_jobs();
                for (to, packet) in running.ports.packets.lock().drain(..) {
                    self.inboxes.entry(to.0).or_default().1.push_back((StoreId(*id), packet));
                }
            }
        }
    }

    fn led(&self) -> BTreeSet<RegionId> {
        let replicas = self.rig.running.values().flat_map(|it| it.store.replicas());
        replicas.filter(|it| it.status.leads()).map(|it| it.status.descriptor.id).collect()
    }
}

/// An election and the heartbeats after it cost each store some hundred bytes.
const BUDGET: usize = 500;

#[test]
fn starved_stores_finish_their_elections_and_placement_keeps_its_leader() {
    let mut cluster = Starved::start(BUDGET, None);
    cluster.run(100);
    let is_done = (0..100).any(|_| {
        let led = cluster.led();
        assert!(led.contains(&PLACEMENT_REGION));
        cluster.run(20);
        led.len() == REGIONS
    });
    assert!(is_done, "{} regions have a leader", cluster.led().len());
}

#[test]
fn unbounded_elections_starve_each_other() {
    let mut cluster = Starved::start(BUDGET, Some(StoreBug::ElectionsUnbounded));
    cluster.run(800);
    assert!(cluster.led().len() < REGIONS / 4, "{}", cluster.led().len());
}

#[test]
fn requested_region_overtakes_the_waiting_elections() {
    let mut cluster = Starved::start(BUDGET, None);
    cluster.run(150);
    let led = cluster.led();
    let waiting = (1..=REGIONS as u64).rev().map(RegionId).filter(|it| !led.contains(it));
    let requested: BTreeSet<_> = waiting.take(5).collect();
    for region in &requested {
        cluster.rig.handle(1).hurry(*region);
    }
    cluster.run(40);
    let led = cluster.led();
    assert!(requested.is_subset(&led) && led.len() < REGIONS / 2, "{}", led.len());
}

#[test]
fn chunk_in_transit_is_neither_resent_nor_given_up() {
    let mut rig = Rig::new(1, &[]);
    rig.config.transfer_timeout = 4 * rig.config.election_timeout;
    let mut rig = rig.started(2);
    rig.put(2, "a", "1");
    let (handle, status) = rig.leader(2);
    handle.order(RegionId(2), status.descriptor.epoch, place(&[1, 2]), drop);
    let mut held = Vec::new();
    for _ in 0..600 {
        for running in rig.running.values_mut() {
            running.ports.is_link_busy.store(!held.is_empty(), Relaxed);
            running.elapsed += STEP;
            running.store.round(running.elapsed).unwrap();
            running.ports.run_jobs();
        }
        for (from, running) in &rig.running {
            for (to, packet) in running.ports.packets.lock().drain(..) {
                if describe_packet(&packet).contains("SnapshotChunk") {
                    held.push(packet);
                } else {
                    rig.handle(to.0).receive(StoreId(*from), packet);
                }
            }
        }
    }
    assert_eq!(held.len(), 1);
    rig.recorded = Some(Vec::new());
    rig.handle(2).receive(StoreId(1), held.remove(0));
    rig.until(|rig| (rig.handle(1).stats().snapshots_sent == 1).then_some(()));
    let mut sent = rig.recorded.iter().flatten().map(|(_, _, packet)| describe_packet(packet));
    assert!(!sent.any(|it| it.contains("SnapshotOffer")), "the transfer began again");
}
