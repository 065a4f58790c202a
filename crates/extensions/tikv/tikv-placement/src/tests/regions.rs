//! A model of all regions that carries out every order at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quorate_tikv_region::{
    PlacingStep, RegionDescriptor, RegionId, RegionState, StoreId, next_placing_step,
};

use crate::{LeaderReport, OperatorStep, RegionReport, RegionTable, ids_for_split};

pub(super) fn key(number: u16) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub(super) fn stores(ids: impl IntoIterator<Item = u32>) -> BTreeSet<StoreId> {
    ids.into_iter().map(StoreId).collect()
}

/// The truth: each region as its leader reports it.
pub(super) struct Regions {
    pub(super) all: BTreeMap<RegionId, RegionReport>,
    /// Every report that a leader has made, in order.
    pub(super) history: Vec<RegionReport>,
    next_id: u64,
}

impl Regions {
    /// Bootstrapped on stores 1 to `count`, with all leaders on store 1.
    pub(super) fn new(count: u32, boundaries: &[Bytes]) -> Self {
        let mut regions = Self { all: BTreeMap::new(), history: Vec::new(), next_id: 1_000 };
        for descriptor in RegionDescriptor::bootstrap(&stores(1..=count), boundaries) {
            regions.put(descriptor, StoreId(1));
        }
        regions
    }

    /// Records a region, in a new term if its leader has changed.
    fn put(&mut self, descriptor: RegionDescriptor, leader: StoreId) {
        let replica = descriptor.replica_on(leader).or(descriptor.replicas().next()).unwrap();
        let old = self.all.get(&descriptor.id);
        let term = old.map_or(1, |old| old.term + u64::from(old.replica != replica));
        let measured = LeaderReport { size: Some((1, 1)), ..LeaderReport::default() };
        let report = RegionReport { descriptor, replica, term, leader: Some(replica), measured };
        self.history.push(report.clone());
        self.all.insert(report.descriptor.id, report);
    }

    fn get(&self, region: RegionId) -> (RegionDescriptor, StoreId) {
        (self.all[&region].descriptor.clone(), self.all[&region].replica.store())
    }

    pub(super) fn carry_out(&mut self, step: OperatorStep, is_requested: bool) {
        match step {
            OperatorStep::Split(region, keys) => {
                let (mut parent, leader) = self.get(region);
                parent.epoch.version += keys.len() as u64;
                let ids = ids_for_split(self.next_id, is_requested);
                self.next_id += 2 * keys.len() as u64;
                for (end, id) in keys.into_iter().zip(ids) {
                    self.put(RegionDescriptor { id, end: end.clone(), ..parent.clone() }, leader);
                    parent.start = end;
                }
                self.put(parent, leader);
            }
            OperatorStep::Absorb(target, source) => {
                let (mut target, leader) = self.get(target);
                let source = self.all.remove(&source).unwrap().descriptor;
                assert_eq!(source.voter_stores(), target.voter_stores());
                if !source.end.is_empty() && source.end == target.start {
                    target.start = source.start;
                } else {
                    target.end = source.end;
                }
                target.epoch.version = target.epoch.version.max(source.epoch.version) + 1;
                self.put(target, leader);
            }
            OperatorStep::Place(region, stores) => loop {
                let (region, leader) = self.get(region);
                let PlacingStep::Change(to) = next_placing_step(&region, &stores, None, |_| true)
                else {
                    break;
                };
                self.put(RegionState::new(region).with_members(to).descriptor, leader);
            },
            OperatorStep::Lead(region, store) => self.put(self.get(region).0, store),
            OperatorStep::Done | OperatorStep::Failed(_) | OperatorStep::Wait => {
                panic!("{step:?} is no order")
            }
        }
    }

    /// Gives the table all new reports, in order.
    pub(super) fn report(&mut self, table: &mut RegionTable, now: Duration) {
        for report in self.history.drain(..) {
            table.report(&report, now);
        }
    }
}
