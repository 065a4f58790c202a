//! A placement driver that sends random orders, and checks that a refused split creates no region.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_random::SplitMix64;
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{RegionError, RegionOrder};

use super::{RegionLocation, StoreCluster};
use crate::{Breach, StoreCheck, StorePlan};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Split,
    Merge,
    Place,
    Transfer,
    Checksum,
    /// Sends a region's descriptor to the stores.
    Learn,
}

impl Order {
    pub(crate) const ALL: [Self; 6] =
        [Self::Split, Self::Merge, Self::Place, Self::Transfer, Self::Checksum, Self::Learn];
}

type Answer = (RegionId, RegionOrder, Result<Vec<RegionDescriptor>, RegionError>);

#[derive(Debug)]
pub(super) struct Placement {
    boundaries: Vec<Bytes>,
    next_region: u64,
    /// Whether the descriptor that results from a move is sent to all stores.
    announces_moves: bool,
    /// The region of the last order. The next one often goes there too.
    last: RegionId,
    /// The region of the last move, and its stores before.
    moved: Option<(RegionId, BTreeSet<StoreId>)>,
    pub(super) unanswered: u64,
    answers: Arc<Mutex<Vec<Answer>>>,
    /// The new regions of refused splits.
    refused: BTreeSet<RegionId>,
}

impl Placement {
    /// Returns a placement driver and the cluster's initial regions.
    pub(super) fn new(
        plan: &StorePlan,
        boundaries: Vec<Bytes>,
        rng: &mut SplitMix64,
    ) -> (Self, Vec<RegionDescriptor>) {
        let cuts =
            (1..plan.first_regions).filter_map(|_| boundaries.get(rng.index(boundaries.len())));
        let cuts: Vec<_> = cuts.cloned().collect::<BTreeSet<_>>().into_iter().collect();
        let initial_regions = RegionDescriptor::bootstrap(&(1..=3).map(StoreId).collect(), &cuts);
        let placement = Self {
            boundaries,
            next_region: initial_regions.len() as u64,
            announces_moves: plan.gives(Order::Learn),
            last: RegionId(0),
            moved: None,
            unanswered: 0,
            answers: Arc::default(),
            refused: BTreeSet::new(),
        };
        (placement, initial_regions)
    }

    pub(super) fn order(&mut self, plan: &StorePlan, cluster: &mut StoreCluster) {
        let mut stores = cluster.stores();
        if stores.len() > 3 && cluster.rng.one_in(2) {
            let is_paused =
                |store| cluster.hosts.get(&store).is_some_and(|it| it.paused_until > cluster.now);
            let paused = stores.iter().copied().find(|store| is_paused(*store));
            stores.retain(|store| Some(*store) != paused);
        }
        let StoreCluster { rng, table, .. } = cluster;
        let again = table.get(self.last).filter(|_| rng.one_in(2));
        let Some(mut at) = again.or_else(|| rng.pick(table.iter())).cloned() else { return };
        let order = match rng.weighted(&plan.orders) {
            Some(Order::Split) => self.split(&at.region, plan, rng),
            Some(Order::Merge) => {
                let right = table.locate(&at.region.end).filter(|_| !at.region.end.is_empty());
                let neighbours = right.into_iter().chain(table.before(&at.region.start));
                rng.pick(neighbours).map(|source| {
                    let stores = source.region.voter_stores();
                    if stores == at.region.voter_stores() && at.region.has_only_voters() {
                        RegionOrder::Absorb(source.region.id)
                    } else {
                        RegionOrder::Place(stores)
                    }
                })
            }
            Some(Order::Place) => {
                let back = self.moved.take().filter(|_| rng.one_in(3));
                if let Some((moved, before)) = back.and_then(|(id, it)| Some((table.get(id)?, it)))
                {
                    at = moved.clone();
                    Some(RegionOrder::Place(before))
                } else {
                    self.moved = Some((at.region.id, at.region.voter_stores()));
                    Some(RegionOrder::Place(some_stores(stores, plan, rng)))
                }
            }
            Some(Order::Transfer) => {
                rng.pick(at.region.voter_stores()).map(RegionOrder::TransferLeader)
            }
            Some(Order::Checksum) => Some(RegionOrder::Checksum),
            Some(Order::Learn) | None => {
                announce(cluster, &at.region);
                None
            }
        };
        self.last = at.region.id;
        let is_safe = |order: &RegionOrder| !matches!(order, RegionOrder::Place(stores) if !cluster.has_healthy_quorum(stores));
        let Some(order) = order.filter(is_safe) else { return };
        let is_split = matches!(order, RegionOrder::Split(_));
        self.give(cluster, &at, order);
        if is_split
            && plan.gives(Order::Transfer)
            && cluster.rng.one_in(2)
            && let Some(to) = cluster.rng.pick(at.region.voter_stores())
        {
            self.give(cluster, &at, RegionOrder::TransferLeader(to));
        }
    }

    /// Gives three replicas to the regions that have fewer, and names one of those.
    pub(super) fn widen(&mut self, cluster: &mut StoreCluster) -> Option<String> {
        let narrow = cluster.table.iter().filter(|it| it.region.voter_stores().len() < 3);
        let narrow: Vec<_> = narrow.cloned().collect();
        let is_idle = self.unanswered == 0;
        for at in narrow.iter().filter(|_| is_idle) {
            let mut stores = at.region.voter_stores();
            let missing = (1..=3).map(StoreId).filter(|store| !stores.contains(store));
            stores.extend(missing.take(3 - stores.len()).collect::<Vec<_>>());
            self.give(cluster, at, RegionOrder::Place(stores));
        }
        narrow.first().map(|at| format!("{:?} gets no more replicas", at.region))
    }

    fn split(
        &mut self,
        region: &RegionDescriptor,
        plan: &StorePlan,
        rng: &mut SplitMix64,
    ) -> Option<RegionOrder> {
        let inside: Vec<_> = self
            .boundaries
            .iter()
            .filter(|key| region.contains(key) && **key != region.start)
            .collect();
        let count = rng.between(1, plan.split_keys_max);
        let keys: BTreeSet<&Bytes> =
            (0..count).filter_map(|_| rng.pick(&inside).copied()).collect();
        let children = keys.into_iter().map(|key| {
            self.next_region += 1;
            (key.clone(), RegionId(self.next_region))
        });
        let children: Vec<_> = children.collect();
        (!children.is_empty()).then_some(RegionOrder::Split(children))
    }

    fn give(&mut self, cluster: &mut StoreCluster, at: &RegionLocation, order: RegionOrder) {
        let region = at.region.id;
        let store = at.leader.or_else(|| cluster.rng.pick(at.region.voter_stores()));
        let Some(handle) = store.and_then(|store| cluster.handle(store)) else { return };
        cluster.note(|| format!("order for region {region} at {store:?}: {order:?}"));
        self.unanswered += 1;
        let answers = Arc::clone(&self.answers);
        handle.order(region, at.region.epoch, order.clone(), move |result| {
            answers.lock().push((region, order, result));
        });
    }

    pub(super) fn collect(&mut self, cluster: &mut StoreCluster) -> Result<(), Breach> {
        let answers = std::mem::take(&mut *self.answers.lock());
        let has_news = !answers.is_empty();
        for (region, order, result) in answers {
            cluster.note(|| format!("answer of region {region} to {order:?}: {result:?}"));
            self.unanswered -= 1;
            match (order, result) {
                (_, Err(RegionError::Undetermined)) => {}
                (RegionOrder::Split(children), Err(_)) => {
                    self.refused.extend(children.into_iter().map(|(_, id)| id));
                }
                (RegionOrder::Place(stores), Ok(regions)) => {
                    cluster.coverage.add("moves", 1);
                    if let Some(region) = regions.first().filter(|_| self.announces_moves) {
                        announce(cluster, region);
                    }
                    let is_there = |it: &RegionDescriptor| it.voter_stores() == stores;
                    StoreCheck::Answer.require(regions.iter().all(is_there), || {
                        format!("a move to {stores:?} ended with {regions:?}")
                    })?;
                }
                _ => {}
            }
        }
        let mut refused = self.refused.iter().take_while(|_| has_news);
        let created = refused.find(|region| cluster.table.get(**region).is_some());
        StoreCheck::Answer
            .require(created.is_none(), || format!("a refused split made {created:?}"))
    }

    pub(super) fn unanswered(&self) -> Option<String> {
        (self.unanswered > 0).then(|| format!("{} orders have no answer", self.unanswered))
    }
}

fn announce(cluster: &StoreCluster, region: &RegionDescriptor) {
    for handle in cluster.stores().into_iter().filter_map(|store| cluster.handle(store)) {
        handle.learn(region.clone());
    }
}

fn some_stores(
    mut stores: Vec<StoreId>,
    plan: &StorePlan,
    rng: &mut SplitMix64,
) -> BTreeSet<StoreId> {
    let count = if rng.one_in(2) { 3 } else { rng.between(plan.replicas_min, 5) };
    while stores.len() as u64 > count {
        stores.swap_remove(rng.index(stores.len()));
    }
    stores.into_iter().collect()
}
