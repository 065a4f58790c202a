//! The check that every order to add or remove a replica passes, whatever its origin, and those of
//! a client's moves and rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_duties::UnsafeStep;
use quorate_tikv_placement::{CopyFacts, OperatorStep, StoreProfile, ZoneRule};
use quorate_tikv_region::{RegionId, StoreId};

use super::{Core, PdAgent, State};
use crate::PdError;

impl PdAgent {
    /// Whether every region can do without its replica on `store`. Only the `live` stores count.
    pub fn check_store_loss(
        &self,
        store: StoreId,
        live: &BTreeSet<StoreId>,
    ) -> Result<(), UnsafeStep> {
        let state = self.core.state.lock();
        let mut stores = self.core.known_profiles(&state);
        stores.retain(|store, _| live.contains(store));
        CopyFacts { table: &state.table, stores: &stores, rules: &[] }.check_store_loss(store)
    }
}

impl Core {
    pub(super) fn with_copies<T>(&self, state: &State, ask: impl FnOnce(CopyFacts<'_>) -> T) -> T {
        let stores: BTreeMap<StoreId, StoreProfile> = self.known_profiles(state);
        ask(CopyFacts { table: &state.table, stores: &stores, rules: &state.rules_in_force() })
    }

    /// What a region would lose on the stores `goal`.
    pub(super) fn redundancy_loss(
        &self,
        state: &State,
        region: RegionId,
        goal: &BTreeSet<StoreId>,
    ) -> Option<String> {
        let region = &state.table.get(region)?.descriptor;
        self.with_copies(state, |it| it.redundancy_loss(region, goal, self.replicas_in(state)))
    }

    /// Refuses rules that would drop or loosen a stored one, or gather a region into fewer zones.
    pub(crate) async fn check_rules(self: &Arc<Self>, new: &[ZoneRule]) -> Result<(), PdError> {
        let stored = self.rules(None).await?;
        let state = self.state.lock();
        let replicas = self.replicas_in(&state);
        let loss = self.with_copies(&state, |it| it.rules_loss(&stored, new, replicas));
        loss.map_or(Ok(()), |loss| {
            Err(PdError::Invalid(format!(
                "{loss}, so nothing is changed: to accept that, use `quorate ctl place apply \
                 --force`, or this route with `force=true`"
            )))
        })
    }

    /// A rule's refusal is final. Any other may pass, when a store returns or a replica is mended.
    pub(super) fn check_order(&self, step: &OperatorStep) -> Result<(), PdError> {
        let verdict = self.with_copies(&self.state.lock(), |facts| facts.check_order(step));
        verdict.map_err(|why| match why {
            UnsafeStep::Forbidden { .. } => PdError::Invalid(why.to_string()),
            UnsafeStep::LastCopy { .. }
            | UnsafeStep::Majority { .. }
            | UnsafeStep::Unknown { .. } => PdError::Unavailable(why.to_string()),
        })
    }
}
