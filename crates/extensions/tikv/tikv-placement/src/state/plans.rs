//! The stored plans: a row for each, and an index of the open and the recently ended ones.

use std::collections::VecDeque;

use quorate_engine::{Error, Staged, View};
use quorate_sorted::SharedSort;
use serde::{Deserialize, Serialize};

use super::{PLACEMENT, PlacementReply, SchedulerMode, catalog, get, put};
use crate::{PlanCause, PlanChange, PlanDraft, PlanState, RegionPlan};

/// The most plans that are open at a time.
const OPEN_PLANS_MAX: usize = 256;
/// The most ended plans that are kept.
const ENDED_PLANS_MAX: usize = 64;

const PLAN_INDEX: &[u8] = super::PLAN_INDEX_ROW.prefix;

#[derive(Default, Serialize, Deserialize)]
struct PlanIndex {
    last_id: u64,
    open: Vec<u64>,
    /// In the order in which they ended.
    ended: VecDeque<u64>,
}

fn row(id: u64) -> Vec<u8> {
    [super::PLAN_ROWS.prefix, &id.to_be_bytes()].concat()
}

pub(super) fn by_id(view: &dyn View, id: u64) -> Result<Option<RegionPlan>, Error> {
    get(view, &row(id))
}

/// Replaces the last id of a plan with `jump` of it.
pub(super) fn skip_ids(state: &mut Staged, jump: impl FnOnce(u64) -> u64) -> Result<(), Error> {
    let mut index: PlanIndex = get(state, PLAN_INDEX)?.unwrap_or_default();
    index.last_id = jump(index.last_id);
    put(state, PLAN_INDEX, &index);
    Ok(())
}

/// All plans on record, newest first.
pub(super) fn list(view: &dyn View) -> Result<Vec<RegionPlan>, Error> {
    let index: PlanIndex = get(view, PLAN_INDEX)?.unwrap_or_default();
    let mut plans = read_all(view, index.open.iter().chain(&index.ended))?;
    plans.shared_sort_by_key(|plan| std::cmp::Reverse(plan.id));
    Ok(plans)
}

fn read_all<'a>(
    view: &dyn View,
    ids: impl Iterator<Item = &'a u64>,
) -> Result<Vec<RegionPlan>, Error> {
    ids.filter_map(|id| by_id(view, *id).transpose()).collect()
}

/// Applies each change that is acceptable. The reply has their plans, or the last refusal if there
/// are none.
pub(super) fn change(
    state: &mut Staged,
    changes: Vec<PlanChange>,
    now_s: u64,
) -> Result<PlacementReply, Error> {
    let index = get(state, PLAN_INDEX)?.unwrap_or_default();
    let mut book = Book { state, index, now_s };
    let mut plans = Vec::new();
    let mut refusal = None;
    for change in changes {
        let outcome = match change {
            PlanChange::Add(draft) => book.add(*draft)?,
            PlanChange::Approve(id) => book.edit(id, approve)?,
            PlanChange::Cancel(id) => book.edit(id, cancel)?,
            PlanChange::Advance { id, from, to } => book.edit(id, |plan| {
                if plan.position() == from && plan.state.is_open() {
                    advance(plan, to);
                }
                Ok(())
            })?,
        };
        match outcome {
            Ok(plan) => plans.push(plan),
            Err(why) => refusal = Some(why),
        }
    }
    if let Some(why) = refusal.filter(|_| plans.is_empty()) {
        return Ok(PlacementReply::Refused(why));
    }
    put(book.state, PLAN_INDEX, &book.index);
    Ok(PlacementReply::Plans(plans))
}

fn approve(plan: &mut RegionPlan) -> Result<(), String> {
    match plan.state {
        PlanState::Proposed => plan.state = PlanState::Running,
        PlanState::Running | PlanState::Done => {}
        PlanState::RollingBack
        | PlanState::RolledBack
        | PlanState::Cancelled
        | PlanState::Failed => {
            return Err(format!("plan {} is {}: {}", plan.id, plan.state.name(), plan.note));
        }
    }
    Ok(())
}

fn cancel(plan: &mut RegionPlan) -> Result<(), String> {
    plan.state = match plan.state {
        PlanState::Proposed => PlanState::Cancelled,
        PlanState::Running => PlanState::RollingBack,
        PlanState::RollingBack | PlanState::RolledBack | PlanState::Cancelled => return Ok(()),
        PlanState::Done | PlanState::Failed => {
            return Err(format!("plan {} has ended: {}", plan.id, plan.state.name()));
        }
    };
    (plan.is_withdrawn, plan.note) = (true, "a client has cancelled it".into());
    Ok(())
}

fn advance(plan: &mut RegionPlan, to: Option<(PlanState, String)>) {
    match to {
        Some((state, note)) => (plan.state, plan.note) = (state, note),
        None if plan.state == PlanState::Running => {
            plan.step += 1;
            if plan.step >= plan.draft.steps.len() {
                plan.state = PlanState::Done;
            }
        }
        None => {
            plan.undone += 1;
            if plan.undone >= plan.draft.undo.len() {
                plan.state = PlanState::RolledBack;
            }
        }
    }
}

/// The plans during one command.
struct Book<'a> {
    state: &'a mut Staged,
    index: PlanIndex,
    now_s: u64,
}

/// A plan after a change, or why the change is refused.
type Changed = Result<Result<RegionPlan, String>, Error>;

impl Book<'_> {
    fn add(&mut self, draft: PlanDraft) -> Changed {
        let is_request = draft.cause == PlanCause::Request;
        let state = match catalog(self.state)?.scheduler.mode {
            _ if is_request => PlanState::Running,
            SchedulerMode::Paused => return Ok(Err("the scheduler is paused".into())),
            SchedulerMode::Ask if draft.cause != PlanCause::Drain => PlanState::Proposed,
            SchedulerMode::Ask | SchedulerMode::Auto => PlanState::Running,
        };
        let mut rivals = read_all(self.state, self.index.open.iter())?;
        let regions = draft.regions();
        rivals.retain(|other| !other.draft.regions().is_disjoint(&regions));
        for other in &rivals {
            let is_same = (other.draft.cause, &other.draft.steps) == (draft.cause, &draft.steps);
            if is_same && other.state != PlanState::RollingBack {
                return Ok(Ok(other.clone()));
            }
            let yields = (other.state == PlanState::Proposed && state == PlanState::Running)
                || (is_request && other.draft.cause != PlanCause::Request);
            if !yields {
                return Ok(Err(format!("region {} is busy with plan {}", draft.region, other.id)));
            }
        }
        if draft.steps.is_empty() || draft.undo.is_empty() {
            return Ok(Err("a plan needs steps and a way back".into()));
        }
        if self.index.open.len() - rivals.len() >= OPEN_PLANS_MAX {
            return Ok(Err(format!("{OPEN_PLANS_MAX} plans are open already")));
        }
        self.index.last_id += 1;
        let id = self.index.last_id;
        for mut other in rivals {
            (other.state, other.note) =
                (PlanState::Cancelled, format!("plan {id} has replaced it"));
            self.save(&mut other);
        }
        let mut plan = RegionPlan {
            id,
            draft,
            state,
            step: 0,
            undone: 0,
            is_withdrawn: false,
            note: String::new(),
            created_s: self.now_s,
            deadline_s: 0,
        };
        self.index.open.push(id);
        self.save(&mut plan);
        Ok(Ok(plan))
    }

    fn edit(
        &mut self,
        id: u64,
        edit: impl FnOnce(&mut RegionPlan) -> Result<(), String>,
    ) -> Changed {
        let Some(mut plan) = by_id(self.state, id)? else {
            return Ok(Err(format!("plan {id} not found")));
        };
        let before = plan.position();
        if let Err(why) = edit(&mut plan) {
            return Ok(Err(why));
        }
        if plan.position() != before {
            self.save(&mut plan);
        }
        Ok(Ok(plan))
    }

    /// Writes a plan that has reached a new position.
    fn save(&mut self, plan: &mut RegionPlan) {
        plan.deadline_s = self.now_s.saturating_add(plan.timeout().as_secs());
        put(self.state, &row(plan.id), plan);
        if plan.state.is_open() {
            return;
        }
        self.index.open.retain(|id| *id != plan.id);
        self.index.ended.push_back(plan.id);
        if self.index.ended.len() > ENDED_PLANS_MAX
            && let Some(oldest) = self.index.ended.pop_front()
        {
            self.state.delete(PLACEMENT, row(oldest));
        }
    }
}
