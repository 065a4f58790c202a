//! The order of a take-over's steps, and of the way back. It does no I/O.
//!
//! The only durable state is the standby's replicated phase, which changes by compare-and-set. Each
//! phase has a list of steps that may be repeated, and whose last one enters the next phase. So a
//! command that was killed starts its phase's list again.
//!
//! Both sides never accept writes at once, because:
//! - the standby enters `Serving` only while it holds the fence, which it has from the source's log;
//! - the fence is lifted only after the standby has entered `Returning`, or `Following` after it;
//! - each attempt has a fence of its own, so a delayed command cannot lift a later one.
//!
//! The fence lets changes of users and alarms through. So the source's leader is stopped last, once
//! it has lost its quorum and the standby has applied all that it has committed.
//!
//! A forced take-over has no fence. It rests on the operator's word that the source is lost.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use quorate_etcd_kv::standby::TakeoverStage as Phase;

/// The operator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    TakeOver,
    Force,
    GoBack,
}

/// The standby's replicated state, as far as decisions depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standby {
    pub(super) phase: Phase,
    /// Whether the attempt's fence has arrived through the source's log, and was not lifted.
    pub(super) holds_fence: bool,
    /// Whether it has changed anything since it began to serve.
    pub(super) is_written: bool,
}

/// One action of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Checks that every member of the source answers, the hashes agree and the lag is small.
    /// Makes a standby that follows as a client a learner.
    Check,
    /// Checks that every member of the source still runs.
    CheckUp,
    /// Checks that the source has no leader, and reports what the standby may lack.
    CheckLost,
    /// Enters a phase, unless another command has changed the phase or the attempt.
    Enter(Phase),
    /// Enters `Serving` without a fence, and raises the revision.
    EnterForced,
    /// Raises the attempt's alarm in the source.
    Fence,
    /// Waits until the standby holds the fence, and so every write before it.
    Drain,
    /// Begins to read the leases' remaining times. They are not stored: renewals make them stale.
    ReadLeases,
    /// Finds the source's leader, and checks that its members have not changed.
    FindLeader,
    /// As `FindLeader`, but keeps the recorded leader if the source has none any more.
    RecallLeader,
    /// Runs the stop hook for every member but the leader.
    StopFollowers,
    /// Waits until those members refuse connections.
    AwaitFollowersDown,
    /// Waits until the standby has applied all that the leader has committed.
    DrainLeader,
    /// Runs the stop hook for the members that this command has not stopped.
    Stop,
    /// Runs the stop hook for every member that no other cluster has replaced. It may fail for
    /// those whose hosts are lost.
    TryStop,
    /// Waits until every member refuses connections.
    AwaitDown,
    /// Waits until no member accepts connections. A host may stay silent.
    AwaitSilent,
    /// Waits until the standby answers at the source's client addresses.
    AwaitAddresses,
    /// Waits until the standby has left the source's client addresses.
    AwaitRelease,
    /// Runs the start hook for every member.
    Start,
    /// Clears the attempt's alarm in the source.
    Unfence,
}

/// The reason why a command does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the standby is going back to its source: finish that with `standby go-back`, or, if the \
         source is lost, take over with --force"
    )]
    Returning,
    #[error(
        "the source's fence was cleared during the take-over, so it may have accepted writes: run \
         `standby go-back` and take over again, or, if the source is lost, add --force"
    )]
    FenceLifted,
    #[error(
        "this cluster has changed since it took over, and the source lacks those changes: move \
         the data back with `snapshot save` or `quorate export`, and restore it there"
    )]
    Written,
}

/// The remaining steps of one command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Plan {
    steps: VecDeque<Step>,
}

const FENCING: [Step; 3] = [Step::Fence, Step::Drain, Step::FindLeader];
const STOPPING: [Step; 6] = [
    Step::Enter(Phase::Stopping),
    Step::ReadLeases,
    Step::StopFollowers,
    Step::AwaitFollowersDown,
    Step::DrainLeader,
    Step::Enter(Phase::Drained),
];
const DRAINED: [Step; 4] =
    [Step::Stop, Step::AwaitDown, Step::Enter(Phase::Serving), Step::AwaitAddresses];
const UNFENCING: [Step; 2] = [Step::Unfence, Step::Enter(Phase::Following)];

impl Plan {
    /// The steps that lead from `standby` to `goal`.
    pub(super) fn new(goal: Goal, standby: Standby) -> Result<Self, Refusal> {
        use Phase::{Drained, Fencing, Following, Returning, Serving, Stopping};
        use Step::{AwaitAddresses, AwaitRelease, AwaitSilent, Enter, Start, TryStop};
        let parts: &[&[Step]] = match (goal, standby.phase) {
            (Goal::TakeOver | Goal::Force, Serving) => &[&[AwaitAddresses]],
            (Goal::TakeOver, Following) => {
                &[&[Step::Check, Enter(Fencing)], &FENCING, &STOPPING, &DRAINED]
            }
            (Goal::TakeOver, Fencing) => &[&FENCING, &STOPPING, &DRAINED],
            (Goal::TakeOver, Stopping | Drained) if !standby.holds_fence => {
                return Err(Refusal::FenceLifted);
            }
            (Goal::TakeOver, Stopping) => &[&[Step::RecallLeader], &STOPPING, &DRAINED],
            (Goal::TakeOver, Drained) => &[&DRAINED],
            (Goal::TakeOver, Returning) => return Err(Refusal::Returning),
            // No key is missing, so the revision stays and the way back remains open.
            (Goal::Force, Stopping | Drained) if standby.holds_fence => {
                &[&[TryStop, AwaitSilent, Enter(Serving), AwaitAddresses]]
            }
            (Goal::Force, Following | Fencing | Stopping | Drained | Returning) => {
                &[&[Step::CheckLost, TryStop, AwaitSilent, Step::EnterForced, AwaitAddresses]]
            }
            // A delayed command may have raised the last attempt's fence again.
            (Goal::GoBack, Following) => &[&[Step::Unfence]],
            (Goal::GoBack, Serving) if standby.is_written => return Err(Refusal::Written),
            (Goal::GoBack, Fencing) => &[&[Enter(Returning)], &UNFENCING],
            (Goal::GoBack, Stopping | Drained | Serving) => {
                &[&[Enter(Returning), AwaitRelease, Start], &UNFENCING]
            }
            (Goal::GoBack, Returning) => &[&[AwaitRelease, Start], &UNFENCING],
        };
        Ok(Self { steps: parts.concat().into() })
    }

    /// Adapts the way back from `phase` to a start hook that was given. A stop hook may take effect
    /// after its failure has led back to `Following`, as when its connection timed out.
    pub(super) fn use_start_hook(&mut self, phase: Phase) {
        if phase == Phase::Following {
            self.steps.push_front(Step::Start);
        }
    }

    /// Removes and returns the next step. The step before it must have succeeded.
    pub(super) fn next_step(&mut self) -> Option<Step> {
        self.steps.pop_front()
    }

    /// Whether `step` is still to come.
    pub(super) fn includes(&self, step: Step) -> bool {
        self.steps.contains(&step)
    }

    /// The steps that follow a failure of `step` in `phase`. While no member was stopped, the fence
    /// is lifted without waiting for the operator.
    pub(super) fn after_failure(step: Step, phase: Phase) -> Self {
        let is_forward =
            [&FENCING[..], &[Step::RecallLeader], &STOPPING, &DRAINED].concat().contains(&step);
        let first: &[Step] = match phase {
            Phase::Fencing if is_forward => &[Step::Enter(Phase::Returning)],
            Phase::Stopping | Phase::Drained if is_forward => {
                &[Step::CheckUp, Step::Enter(Phase::Returning)]
            }
            Phase::Following
            | Phase::Fencing
            | Phase::Stopping
            | Phase::Drained
            | Phase::Serving
            | Phase::Returning => return Self { steps: VecDeque::new() },
        };
        Self { steps: [first, &UNFENCING].concat().into() }
    }
}
