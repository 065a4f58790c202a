//! The check that every order to add or remove a replica passes, whatever its origin.

use std::collections::{BTreeMap, BTreeSet};

use quorate_duties::UnsafeStep;
use quorate_tikv_placement::{CopyFacts, OperatorStep, StoreProfile};
use quorate_tikv_region::StoreId;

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
