//! Accessors to an agent's state, for tests.

use quorate_tikv_placement::{Operator, PlanCause, PlanDraft, PlanState, RegionPlan};
use quorate_tikv_region::{RegionId, StoreId};

use super::Core;

impl Core {
    /// A plan as the scheduler would make it.
    pub(crate) fn draft(
        &self,
        region: RegionId,
        cause: PlanCause,
        steps: Vec<Operator>,
    ) -> PlanDraft {
        let table = &self.state.lock().table;
        PlanDraft::new(table, table.get(region).unwrap(), cause, String::new(), steps)
    }

    /// The position of an open plan, if this store has read it as the leader.
    pub(crate) fn position_of(&self, id: u64) -> Option<(PlanState, usize, usize)> {
        self.state.lock().plans.open.iter().find(|plan| plan.id == id).map(RegionPlan::position)
    }

    /// Whether this store leads, and has read that a plan is no longer open.
    pub(crate) fn has_ended(&self, id: u64) -> bool {
        let state = self.state.lock();
        let is_read =
            state.plans.read_at.is_some_and(|(term, _)| Some(term) == state.leading_term());
        is_read && state.plans.open.iter().all(|plan| plan.id != id)
    }

    pub(crate) fn leader_store(&self, region: RegionId) -> Option<StoreId> {
        self.state.lock().leader_of(region)
    }
}
