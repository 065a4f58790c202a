//! A simulated operator that changes the membership during the faults. It makes one change at a
//! time through the library's API, and retries each call until it succeeds.

use std::collections::VecDeque;

use quorate::{Error, MemberRole, simulation};
use quorate_vfs::CrashStyle;

use crate::{
    Test,
    clients::Reply,
    draft::MS,
    failure::{Breach, Promise},
    member::address,
    world::{Event, World},
};

/// The pause before the operator's next call, in nanoseconds.
const PAUSE_NS: u64 = 100 * MS;

/// One step of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    LoseDisk,
    Replace,
    Remove,
    AddLearner,
    Promote,
    /// Waits until every member votes, so that the next change finds a whole cluster.
    AwaitVoters,
}

/// The operator's remaining work.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    /// Each step with the member that it concerns.
    steps: VecDeque<(Step, usize)>,
    /// The member at which its call is in flight.
    calls: Option<usize>,
}

impl Operator {
    pub(crate) fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether this member is being removed, and so may stop by itself.
    pub(crate) fn removes(&self, member: usize) -> bool {
        matches!(self.steps.front(), Some(&(Step::Remove | Step::LoseDisk, it)) if it == member)
    }

    /// Describes the pending step, for a failure report.
    pub(crate) fn waits(&self) -> Option<String> {
        let (step, member) = self.steps.front()?;
        Some(format!("the operator waits at {step:?} of member {}", member + 1))
    }
}

impl<T: Test> World<'_, T> {
    /// Plans a change, if the other members are a majority without this one.
    pub(crate) fn plan_change(&mut self, member: usize, loses_disk: bool) {
        let steps: &[Step] = match self.members.len() {
            count if member >= count => return,
            3.. if loses_disk => &[Step::LoseDisk, Step::Replace, Step::AwaitVoters],
            2.. => {
                &[Step::Remove, Step::LoseDisk, Step::AddLearner, Step::Promote, Step::AwaitVoters]
            }
            _ => return,
        };
        if self.operator.is_idle() {
            self.put(self.now, Event::Operator);
        }
        self.operator.steps.extend(steps.iter().map(|step| (*step, member)));
    }

    /// Begins the next step.
    pub(crate) fn operate(&mut self) -> Result<(), Breach> {
        let Some(&(step, target)) = self.operator.steps.front() else { return Ok(()) };
        if step == Step::LoseDisk {
            self.crash(target, CrashStyle::LoseAll, self.now);
            self.members.get_mut(target).into_iter().for_each(crate::member::Member::lose_disk);
            return self.operated(Ok(()));
        }
        let count = self.members.len();
        let at = (target + 1 + self.random.position(count - 1)) % count;
        let Some(member) = self.members.get(at).filter(|member| member.running.is_some()) else {
            self.put(self.now + PAUSE_NS, Event::Operator);
            return Ok(());
        };
        member.tell_time(self.now);
        self.operator.calls = Some(at);
        let id = target as u64 + 1;
        self.call(at, 0, async move |member| {
            Reply::Operator(match step {
                Step::Replace => member.replace_member(id, address(id)).await,
                Step::Remove => member.remove_member(id).await,
                Step::AddLearner => member.add_learner(id, address(id)).await,
                Step::Promote => member.promote(id).await,
                Step::LoseDisk | Step::AwaitVoters => member.read(|_| ()).await.and_then(|()| {
                    let all_vote = member.members().iter().all(|it| it.role == MemberRole::Voter);
                    all_vote.then_some(()).ok_or(Error::Timeout)
                }),
            })
        });
        self.settle(at)
    }

    /// Handles the outcome of the current step.
    pub(crate) fn operated(&mut self, outcome: Result<(), Error>) -> Result<(), Breach> {
        let at = self.operator.calls.take();
        let Some(&(step, target)) = self.operator.steps.front() else { return Ok(()) };
        if let Err(error @ (Error::NotAMember(_) | Error::AlreadyAMember(_))) = outcome {
            let evidence = format!("{step:?} of member {} is refused: {error}", target + 1);
            return Err(Breach::new(Promise::Progress, evidence));
        }
        if outcome.is_ok() {
            self.story.tell(self.now, format!("operator, member {}: {step:?} is done", target + 1));
            self.operator.steps.pop_front();
        }
        if outcome.is_ok() && matches!(step, Step::Replace | Step::AddLearner) {
            let running = at.and_then(|at| self.members.get(at)?.running.as_ref());
            let roster = running.map(|running| simulation::roster(&running.member));
            if let Some(member) = self.members.get_mut(target) {
                member.rosters = roster.into_iter().collect();
            }
            self.put(self.now + PAUSE_NS, Event::Start(target));
        }
        if !self.operator.is_idle() {
            self.put(self.now + PAUSE_NS, Event::Operator);
        }
        Ok(())
    }

    /// Retries the operator's call if it was in flight at the crashed `member`.
    pub(crate) fn lose_operator(&mut self, member: usize) {
        if self.operator.calls.take_if(|at| *at == member).is_some() {
            self.put(self.now + PAUSE_NS, Event::Operator);
        }
    }
}
