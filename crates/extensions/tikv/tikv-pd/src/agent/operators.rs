//! Clients' operators, and orders to the regions' leaders.
//!
//! A move or a merge becomes a stored plan. A split or a transfer of leadership is one atomic step
//! and a scatter is only a hint, so the store that was asked carries those out itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_sorted::SharedSort;
use quorate_tikv_placement::{
    DiskState, Operator, OperatorStep, StoreProfile, StoreStage, ids_for_split,
};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};

use super::{
    Core, Lookup, State,
    message::{Call, Message, Order, Outcome},
    task,
};
use crate::PdError;

/// The most regions with a client's operator on one store.
const MANUAL_REGIONS_MAX: usize = 4_096;
/// The time that a region's leader gets for an order before the order is sent again.
const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after an order that has not brought its result.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The operators that clients have asked this store for.
#[derive(Default)]
pub(super) struct ManualOperators {
    names: BTreeMap<RegionId, &'static str>,
    /// Counts scattered regions, so that each begins at the next store.
    scattered: usize,
}

/// A client's operator on record. Dropping it frees its regions.
struct Reservation {
    core: Arc<Core>,
    regions: BTreeSet<RegionId>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let names = &mut self.core.state.lock().manual.names;
        for region in &self.regions {
            names.remove(region);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Client,
    Scheduler,
}

impl Core {
    /// Makes each key a boundary.
    pub(crate) async fn split(self: &Arc<Self>, keys: &[Bytes]) -> Result<(), PdError> {
        self.check_split_keys(keys)?;
        // A key must not keep its whole request in memory for the life of a region.
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        self.run(&Operator::Split(keys)).await
    }

    pub(crate) async fn split_region(
        self: &Arc<Self>,
        region: RegionId,
        keys: Vec<Bytes>,
    ) -> Result<Vec<RegionDescriptor>, PdError> {
        let whole = self.descriptor(region).await?;
        if keys.iter().any(|key| !whole.contains(key)) {
            return Err(PdError::Invalid(format!("a split key is outside region {region}")));
        }
        self.split(&keys).await?;
        let parts = self.regions(Lookup::Ranges(&[(&whole.start, &whole.end)], usize::MAX)).await?;
        Ok(parts.iter().map(|route| (*route.region).clone()).collect())
    }

    /// A region that a client names.
    pub(crate) async fn descriptor(&self, id: RegionId) -> Result<Arc<RegionDescriptor>, PdError> {
        let found = self.regions(Lookup::Id(id)).await?.pop().map(|route| route.region);
        found.ok_or_else(|| PdError::Invalid(format!("region {id} not found")))
    }

    /// Carries out a client's operator. Only a move or a merge continues if the future is dropped.
    pub(crate) async fn operate(self: &Arc<Self>, operator: Operator) -> Result<(), PdError> {
        self.operate_as(operator, false).await
    }

    /// The same. With `is_forced`, a move or a merge may lower a region's redundancy.
    pub(crate) async fn operate_as(
        self: &Arc<Self>,
        operator: Operator,
        is_forced: bool,
    ) -> Result<(), PdError> {
        if let Operator::Lead(_, store) = operator
            && self.state.lock().is_evicted(store)
        {
            return Err(PdError::Invalid(format!(
                "the leaders of store {store} are evicted: run `quorate ctl store unevict {store}`"
            )));
        }
        let reservation = self.reserve(operator.name(), &operator)?;
        if matches!(operator, Operator::Place(..) | Operator::Merge { .. }) {
            return self.request_plan(operator, is_forced).await;
        }
        self.run_reserved(reservation, vec![operator]).await
    }

    /// Begins to move a region and its leader to the next stores in turn, as far apart as can be.
    pub(crate) fn scatter(self: &Arc<Self>, region: RegionId) -> Result<(), PdError> {
        const NAME: &str = "scatter-region";
        let mut state = self.state.lock();
        if state.manual.names.get(&region) == Some(&NAME) {
            return Ok(());
        }
        let entry = state.table.get(region).filter(|entry| entry.descriptor.has_range());
        let entry = entry.ok_or_else(|| PdError::Invalid(format!("region {region} not found")))?;
        let voters = entry.descriptor.voter_stores();
        let mut stores = self.profiles(&state).unwrap_or_default();
        let forbidden = self.with_copies(&state, |it| it.group(&entry.descriptor).forbidden);
        stores.retain(|store, _| !forbidden.contains(&store.0.into()) || voters.contains(store));
        stores.retain(|store, it| {
            let has_room = it.disk == DiskState::Ok || voters.contains(store);
            it.condition.is_up && it.stage == StoreStage::Serving && has_room
        });
        if stores.len() < voters.len() {
            let why = format!("too few stores are up and have room for region {region}");
            return Err(PdError::Unavailable(why));
        }
        state.manual.scattered += 1;
        let chosen = far_apart(&stores, voters.len(), state.manual.scattered);
        drop(state);
        let place = Operator::Place(region, chosen.iter().copied().collect());
        let reservation = self.reserve(NAME, &place)?;
        let leader = chosen.iter().find(|store| stores.get(store).is_some_and(|it| !it.is_evicted));
        let lead = leader.map(|store| Operator::Lead(region, *store));
        let core = Arc::clone(self);
        let operators = [place].into_iter().chain(lead).collect();
        task::spawn(async move {
            // This store's copy of the rules may be behind.
            let rules = core.rules(None).await;
            let scattered = async {
                rules?;
                core.run_reserved(reservation, operators).await
            };
            if let Err(error) = scattered.await {
                tracing::warn!(%region, %error, "a region was not scattered");
            }
        });
        Ok(())
    }

    /// The name of the client's operator that this store runs for a region.
    pub(crate) fn operator_of(&self, region: RegionId) -> Option<&'static str> {
        self.state.lock().manual.names.get(&region).copied()
    }

    pub(super) fn mark_manual(&self, state: &mut State, regions: &BTreeSet<RegionId>, holds: bool) {
        let until = if holds { self.now() + self.config.manual_delay } else { Duration::ZERO };
        for region in regions {
            state.table.mark_manual(*region, until);
        }
    }

    /// Notifies all stores, since any may be PD's next leader.
    pub(super) fn announce_manual(
        &self,
        state: &mut State,
        regions: &BTreeSet<RegionId>,
        holds: bool,
    ) {
        self.mark_manual(state, regions, holds);
        for store in state.peers.up() {
            self.send(store, Message::Manual { regions: regions.clone(), holds });
        }
    }

    fn reserve(
        self: &Arc<Self>,
        name: &'static str,
        operator: &Operator,
    ) -> Result<Reservation, PdError> {
        let mut state = self.state.lock();
        let regions = operator.regions(&state.table);
        let names = &mut state.manual.names;
        if let Some((region, other)) = regions.iter().find_map(|id| names.get_key_value(id)) {
            return Err(PdError::Invalid(format!("region {region} is busy with {other}")));
        }
        if names.len() >= MANUAL_REGIONS_MAX {
            let why = format!("{MANUAL_REGIONS_MAX} regions have an operator already");
            return Err(PdError::Unavailable(why));
        }
        names.extend(regions.iter().map(|region| (*region, name)));
        Ok(Reservation { core: Arc::clone(self), regions })
    }

    async fn run_reserved(
        self: &Arc<Self>,
        reservation: Reservation,
        operators: Vec<Operator>,
    ) -> Result<(), PdError> {
        let mut result = Ok(());
        for operator in operators {
            if result.is_ok() {
                result = self.run(&operator).await;
            }
        }
        // After a failure the scheduler drops the learners that are left.
        self.announce_manual(&mut self.state.lock(), &reservation.regions, result.is_ok());
        result
    }

    /// Gives orders until the table shows the goal of a client's operator.
    async fn run(self: &Arc<Self>, operator: &Operator) -> Result<(), PdError> {
        let deadline = self.now() + operator.timeout();
        let mut obstacle = "no store has reported its result".to_owned();
        loop {
            let step = self.next_step(operator);
            if step == OperatorStep::Done {
                return Ok(());
            }
            if self.now() >= deadline {
                let why = format!("{} has timed out: {obstacle}", operator.name());
                return Err(PdError::Unavailable(why));
            }
            let has_moved_on = || (operator.step(&self.state.lock().table) != step).then_some(());
            match self.order_step(step.clone(), Origin::Client).await {
                Ok(()) => {}
                Err(PdError::Unavailable(why)) => obstacle = why,
                // The table changed between the step and its order.
                Err(PdError::Invalid(_))
                    if !matches!(step, OperatorStep::Failed(_)) && has_moved_on().is_some() => {}
                Err(error) => return Err(error),
            }
            self.wait_for(RETRY_DELAY, has_moved_on).await?;
        }
    }

    /// The operator's next step, unless it is blocked.
    fn next_step(&self, operator: &Operator) -> OperatorStep {
        let mut state = self.state.lock();
        let step = operator.step(&state.table);
        if matches!(step, OperatorStep::Done | OperatorStep::Failed(_)) {
            return step;
        }
        if let OperatorStep::Place(region, stores) = &step
            && let Some(entry) = state.table.get(*region)
            && let voters = entry.descriptor.voter_stores()
            && let Some(why) = stores.difference(&voters).find_map(|it| state.refusal_of(*it))
        {
            return OperatorStep::Failed(why);
        }
        if !matches!(operator, Operator::Split(_)) {
            let regions = operator.regions(&state.table);
            self.announce_manual(&mut state, &regions, true);
        }
        step
    }

    /// Gives a step's order to its region's leader, once. Every order passes here.
    pub(super) async fn order_step(
        self: &Arc<Self>,
        step: OperatorStep,
        origin: Origin,
    ) -> Result<(), PdError> {
        self.check_order(&step)?;
        match step {
            OperatorStep::Done | OperatorStep::Wait => Ok(()),
            OperatorStep::Failed(why) => Err(PdError::Invalid(why)),
            OperatorStep::Split(region, keys) => self.order_split(region, keys, origin).await,
            OperatorStep::Absorb(region, source) => self.order(region, Order::Absorb(source)).await,
            OperatorStep::Place(region, stores) => self.order(region, Order::Place(stores)).await,
            OperatorStep::Lead(region, store) => {
                self.order(region, Order::TransferLeader(store)).await
            }
        }
    }

    /// Each attempt takes new ids, since an earlier one may have used its own unseen.
    async fn order_split(
        self: &Arc<Self>,
        region: RegionId,
        keys: Vec<Bytes>,
        origin: Origin,
    ) -> Result<(), PdError> {
        let first = self.allocate_ids(2 * small(keys.len())).await?;
        let children = keys.into_iter().zip(ids_for_split(first, origin == Origin::Client));
        self.order(region, Order::Split(children.collect())).await
    }

    async fn order(self: &Arc<Self>, region: RegionId, order: Order) -> Result<(), PdError> {
        let epoch = self.state.lock().table.get(region).map(|entry| entry.descriptor.epoch);
        let epoch = epoch.ok_or(quorate_tikv_store::RegionError::NotFound)?;
        let outcome = self.call(region, Call::Order(region, epoch, order), ORDER_TIMEOUT).await?;
        if let Outcome::Regions(regions) = outcome {
            let mut state = self.state.lock();
            for region in regions.iter().filter(|region| region.problem().is_none()) {
                state.table.learn(region, self.now());
            }
        }
        Ok(())
    }
}

impl State {
    /// The reason why a store accepts no new replica, if any.
    fn refusal_of(&self, store: StoreId) -> Option<String> {
        let stage = self.catalog.stage(store);
        if self.peers.is_up(store) {
            (stage != StoreStage::Serving).then(|| format!("store {store} is {}", stage.name()))
        } else {
            Some(format!("store {store} is down"))
        }
    }
}

/// `count` of the stores, each as far as can be from those before it. `turn` picks among equals.
fn far_apart(stores: &BTreeMap<StoreId, StoreProfile>, count: usize, turn: usize) -> Vec<StoreId> {
    let mut left: Vec<_> = stores.iter().map(|(store, it)| (0, *store, &it.location)).collect();
    let next = || {
        left.shared_sort();
        let least = left.first()?.0;
        let (_, store, location) = left.remove(turn % left.partition_point(|it| it.0 == least));
        for (overlap, _, other) in &mut left {
            *overlap += location.overlap(other);
        }
        Some(store)
    };
    std::iter::from_fn(next).take(count).collect()
}

/// A count of split keys, which their limit keeps small.
fn small(count: usize) -> u32 {
    u16::try_from(count).unwrap_or(u16::MAX).into()
}
