//! Plans: the operators that change one region, with the reason and the rollback.
//!
//! ```text
//! Proposed --> Running --> Done
//!    |            \--> RollingBack --> RolledBack, or Failed if the way back is blocked
//!    \--> Cancelled
//! ```
//!
//! The placement region stores each plan with the number of its finished steps. `progress` derives
//! the next order from that record and the region table, so any leader can continue a plan.

mod progress;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use quorate_tikv_region::{RegionEpoch, RegionId, StoreId};
use serde::{Deserialize, Serialize};

pub use self::progress::{PlanAction, StepWatch};
use crate::{Operator, RegionEntry, RegionTable};

/// The time that a proposal waits for its approval.
const PROPOSAL_TIMEOUT: Duration = Duration::from_mins(10);

/// The reason why a plan was made. A new variant goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanCause {
    /// The region is too large.
    Size,
    /// Its leader's store has too much load.
    Load,
    /// It and its neighbour are small and idle.
    Cold,
    /// It has a lost replica, or the wrong number of them.
    Repair,
    /// One of its stores is being drained.
    Drain,
    /// One of its stores is running out of disk space.
    Disk,
    /// Its replicas could be further apart.
    Zones,
    /// The stores' counts of replicas or leaders are uneven.
    Count,
    /// A client asked for it.
    Request,
    /// A rule ties its range to other zones.
    Rule,
}

impl PlanCause {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Size => "size",
            Self::Load => "load",
            Self::Cold => "cold",
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Disk => "disk",
            Self::Zones => "zones",
            Self::Count => "count",
            Self::Request => "request",
            Self::Rule => "rule",
        }
    }
}

/// The state of a plan. A new variant goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PlanState {
    /// It waits for approval.
    Proposed,
    /// Its steps are being carried out.
    Running,
    /// The region is returning to where it was.
    RollingBack,
    /// The region is in the new placement.
    Done,
    /// The region is in the old placement.
    RolledBack,
    /// It never began, or a client's operator took its region over.
    Cancelled,
    /// The region could not be rolled back. The scheduler repairs the remaining state.
    Failed,
}

impl PlanState {
    /// Whether the plan has yet to end.
    pub fn is_open(self) -> bool {
        self <= Self::RollingBack
    }

    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Proposed => "proposed",
            Self::Running => "running",
            Self::RollingBack => "rolling-back",
            Self::Done => "done",
            Self::RolledBack => "rolled-back",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }
}

/// The content of a plan. It never changes once it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanDraft {
    /// The region that it changes; a merge's source.
    pub region: RegionId,
    /// The region's first key.
    pub start: Bytes,
    /// The guard: a proposal lapses if the epoch changes, and a running plan if the range does.
    pub epoch: RegionEpoch,
    /// The rule that made it.
    pub cause: PlanCause,
    /// The observation that led to the plan, for display.
    pub reason: String,
    /// The expected effect, for display.
    pub effect: String,
    /// The way forward.
    pub steps: Vec<Operator>,
    /// The rollback steps, valid from any step.
    pub undo: Vec<Operator>,
}

impl PlanDraft {
    /// A plan for the region as `entry` shows it, without an effect yet.
    pub fn new(
        table: &RegionTable,
        entry: &RegionEntry,
        cause: PlanCause,
        reason: String,
        steps: Vec<Operator>,
    ) -> Self {
        let region = &entry.descriptor;
        // Placing a region where it is changes nothing, but its leader answers only when earlier
        // orders have ended. So the rollback begins that way even if no replica moves.
        let stay =
            |it: &RegionEntry| Operator::Place(it.descriptor.id, it.descriptor.voter_stores());
        let target = steps.iter().find_map(Operator::merge_target).and_then(|id| table.get(id));
        let lead = entry.leader().map(|leader| Operator::Lead(region.id, leader.store()));
        let undo = target.into_iter().chain([entry]).map(stay).chain(lead).collect();
        let start = region.start.clone();
        let epoch = region.epoch;
        Self { region: region.id, start, epoch, cause, reason, effect: String::new(), steps, undo }
    }

    /// `split`, `merge`, `move` or `transfer-leader`.
    pub fn kind(&self) -> &'static str {
        let kind = |step: &Operator| match step {
            Operator::Split(_) => Some("split"),
            Operator::Merge { .. } => Some("merge"),
            Operator::Place(..) => Some("move"),
            Operator::Lead(..) => None,
        };
        self.steps.iter().find_map(kind).unwrap_or("transfer-leader")
    }

    /// The regions that no other open plan may have.
    pub fn regions(&self) -> BTreeSet<RegionId> {
        self.steps.iter().filter_map(Operator::merge_target).chain([self.region]).collect()
    }

    /// Whether the plan may give `store` a replica, on its way forward or back.
    pub fn may_use(&self, store: StoreId) -> bool {
        let uses = |step: &Operator| matches!(step, Operator::Place(_, to) if to.contains(&store));
        self.steps.iter().chain(&self.undo).any(uses)
    }

    pub(crate) fn is_split(&self) -> bool {
        matches!(self.steps.first(), Some(Operator::Split(_)))
    }
}

/// A stored plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionPlan {
    /// Counts up from 1.
    pub id: u64,
    /// The plan's content.
    pub draft: PlanDraft,
    /// The plan's state.
    pub state: PlanState,
    /// The number of completed steps.
    pub step: usize,
    /// The number of completed rollback steps.
    pub undone: usize,
    /// Whether a client has cancelled it.
    pub is_withdrawn: bool,
    /// The reason why the plan was rolled back or has failed.
    pub note: String,
    /// When it was stored, in Unix time.
    pub created_s: u64,
    /// When its present step is overdue, or when it ended.
    pub deadline_s: u64,
}

impl RegionPlan {
    /// Its state and steps done. It only grows, so a change that names it applies at most once.
    pub fn position(&self) -> (PlanState, usize, usize) {
        (self.state, self.step, self.undone)
    }

    /// The operator that is being carried out.
    pub(crate) fn operator(&self) -> Option<&Operator> {
        match self.state {
            PlanState::Running => self.draft.steps.get(self.step),
            PlanState::RollingBack => self.draft.undo.get(self.undone),
            PlanState::Proposed
            | PlanState::Done
            | PlanState::RolledBack
            | PlanState::Cancelled
            | PlanState::Failed => None,
        }
    }

    /// The time for which the plan may stay at its position.
    pub(crate) fn timeout(&self) -> Duration {
        match self.state {
            PlanState::Proposed => PROPOSAL_TIMEOUT,
            PlanState::Running
            | PlanState::RollingBack
            | PlanState::Done
            | PlanState::RolledBack
            | PlanState::Cancelled
            | PlanState::Failed => self.operator().map_or(Duration::ZERO, Operator::timeout),
        }
    }
}

/// A change to the stored plans. Applying one twice has the effect of applying it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanChange {
    /// Stores a plan: as a proposal if the scheduler has to ask.
    Add(Box<PlanDraft>),
    /// Starts a proposal.
    Approve(u64),
    /// Drops a proposal, or turns a running plan back.
    Cancel(u64),
    /// Moves a plan on, if it is still at the position `from`.
    Advance {
        /// The plan.
        id: u64,
        /// Its [`position`](RegionPlan::position).
        from: (PlanState, usize, usize),
        /// Its next state, with the reason; `None` if the present step is done.
        to: Option<(PlanState, String)>,
    },
}
