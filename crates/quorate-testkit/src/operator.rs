//! A simulated operator that changes members and groups during the faults. It makes one call at a
//! time through the library's API, and retries it until it succeeds.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
};

use quorate::{Error, Member, MemberRole, StateMachine, simulation};
use quorate_vfs::CrashStyle;

use crate::{
    Test,
    clients::Reply,
    draft::{Draft, MS},
    failure::{Breach, Promise},
    member::address,
    placement::{GroupStep, MemberStep, Placement, Step},
    world::{Event, World},
};

/// The pause before the operator's next call, in nanoseconds.
const PAUSE_NS: u64 = 100 * MS;

/// The operator's remaining work.
#[derive(Debug)]
pub(crate) struct Operator {
    steps: VecDeque<Step>,
    pub(crate) placement: Placement,
    /// The member at which its call is in flight.
    calls: Option<usize>,
    /// The error of its last call.
    error: Option<Error>,
    /// The time at which its last step was done.
    pub(crate) done_at: u64,
    /// The member that is removed in a disaster.
    pub(crate) leaving: Option<usize>,
    /// The member that keeps a state without its log in a disaster, so that its replica fails.
    pub(crate) lost_log: Option<usize>,
}

impl Operator {
    /// An operator whose first steps create the groups.
    pub(crate) fn new(draft: &Draft) -> Self {
        let (placement, steps) = Placement::new(draft);
        Self {
            steps: steps.into(),
            placement,
            calls: None,
            error: None,
            done_at: 0,
            leaving: None,
            lost_log: None,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether this member is being removed, and so may stop by itself.
    pub(crate) fn removes(&self, member: usize) -> bool {
        let steps = [MemberStep::Remove, MemberStep::LoseDisk].map(|it| Step::Member(member, it));
        self.leaving == Some(member) || self.steps.front().is_some_and(|step| steps.contains(step))
    }

    /// Whether this group was removed, or will be.
    pub(crate) fn gives_up(&self, group: u64) -> bool {
        group != 0 && !self.placement.groups.contains_key(&group)
    }

    /// Describes the pending step, for a failure report.
    pub(crate) fn waits(&self) -> Option<String> {
        let error = self.error.map_or_default(|error| format!(" ({error})"));
        Some(format!("the operator waits at {}{error}", self.steps.front()?))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, step) = match self {
            Self::Member(member, step) => return write!(f, "member {}: {step:?}", member + 1),
            Self::Group(group, step) => (group, step),
        };
        write!(f, "group {group}: ")?;
        match step {
            GroupStep::Create(members) => write!(f, "Create on {:?}", ids(members)),
            GroupStep::Move(members) => write!(f, "Move to {:?}", ids(members)),
            GroupStep::Await(members) => write!(f, "Await voters {:?}", ids(members)),
            GroupStep::Discard(member) => write!(f, "Discard at member {}", member + 1),
            GroupStep::Rebuild(member) => write!(f, "Rebuild at member {}", member + 1),
            GroupStep::Remove => f.write_str("Remove"),
        }
    }
}

/// The numbers by which the library knows these members.
pub(crate) fn ids(members: &BTreeSet<usize>) -> Vec<u64> {
    members.iter().map(|member| *member as u64 + 1).collect()
}

async fn change_member<M: StateMachine>(
    member: &Member<M>,
    id: u64,
    step: MemberStep,
) -> Result<(), Error> {
    match step {
        MemberStep::Replace => member.replace_member(id, address(id)).await,
        MemberStep::Remove => {
            member.remove_member(id).await?;
            // A group may need its disk for as long as it is listed.
            let has_left = member.members().iter().all(|it| it.id != id);
            has_left.then_some(()).ok_or(Error::Invalid("the member is still listed"))
        }
        MemberStep::AddLearner => member.add_learner(id, address(id)).await,
        MemberStep::Promote => member.promote(id).await,
        MemberStep::LoseDisk | MemberStep::AwaitVoters => voters(member).await.map(drop),
    }
}

async fn change_group<M: StateMachine>(
    member: &Member<M>,
    group: u64,
    step: GroupStep,
) -> Result<(), Error> {
    match step {
        GroupStep::Create(members) => member.create_group(group, &ids(&members)).await,
        GroupStep::Move(members) => member.set_group_members(group, &ids(&members)).await,
        GroupStep::Discard(_) => member.discard_group(group).await,
        GroupStep::Rebuild(_) => {
            // The other voters may all be in a rebuild, so a refusal is tried again.
            member.rebuild_group(group).await
        }
        GroupStep::Remove => member.remove_group(group).await,
        GroupStep::Await(members) => {
            member.group_moved(group).await?;
            let replica = simulation::replica::<M, M>(member, group).ok_or(Error::NotHere)?;
            let voters = voters(&replica).await?;
            (voters == ids(&members)).then_some(()).ok_or(Error::Invalid("other members vote"))
        }
    }
}

/// The members of a group, if all of them vote.
async fn voters<M: StateMachine>(member: &Member<M>) -> Result<Vec<u64>, Error> {
    simulation::read(member, |_| ()).await?;
    let voter = |it: quorate::MemberDetails| (it.role == MemberRole::Voter).then_some(it.id);
    let voters: Option<_> = member.members().into_iter().map(voter).collect();
    voters.ok_or(Error::Invalid("a member is joining or leaving"))
}

impl<T: Test> World<'_, T> {
    /// Adds steps to the operator's work.
    pub(crate) fn plan(&mut self, steps: impl FnOnce(&mut Placement) -> Vec<Step>) {
        let steps = steps(&mut self.operator.placement);
        if self.operator.is_idle() && !steps.is_empty() {
            self.put(self.now, Event::Operator);
        }
        self.operator.steps.extend(steps);
    }

    /// Begins the next step.
    pub(crate) fn operate(&mut self) -> Result<(), Breach> {
        let Some(step) = self.operator.steps.front().cloned() else { return Ok(()) };
        let count = self.members.len();
        let at = match &step {
            &Step::Member(target, MemberStep::LoseDisk) => {
                self.crash(target, CrashStyle::LoseAll, self.now);
                self.members.get_mut(target).into_iter().for_each(crate::member::Member::lose_disk);
                return self.operated(Ok(()));
            }
            Step::Member(target, _) => (target + 1 + self.random.position(count - 1)) % count,
            Step::Group(_, GroupStep::Discard(member) | GroupStep::Rebuild(member)) => *member,
            Step::Group(_, GroupStep::Await(members)) => {
                members.iter().nth(self.random.position(members.len())).copied().unwrap_or(0)
            }
            Step::Group(..) => self.random.position(count),
        };
        if self.members.get(at).is_none_or(|member| member.running.is_none()) {
            self.put(self.now + PAUSE_NS, Event::Operator);
            return Ok(());
        }
        self.operator.calls = Some(at);
        self.call(at, 0, 0, async move |member| {
            Ok(Reply::Operator(match step {
                Step::Member(target, step) => change_member(&member, target as u64 + 1, step).await,
                Step::Group(group, step) => change_group(&member, group, step).await,
            }))
        });
        self.after_event(at)
    }

    /// Handles the outcome of the current step.
    pub(crate) fn operated(&mut self, outcome: Result<(), Error>) -> Result<(), Breach> {
        let at = self.operator.calls.take();
        let Some(step) = self.operator.steps.front().cloned() else { return Ok(()) };
        if let Err(error @ (Error::NotAMember(_) | Error::AlreadyAMember(_))) = outcome {
            return Err(Breach::new(Promise::Progress, format!("{step} is refused: {error}")));
        }
        self.operator.error = outcome.err();
        if outcome.is_ok() {
            self.story.tell(self.now, format!("operator, {step} is done"));
            self.operator.steps.pop_front();
            self.operator.done_at = self.now;
        }
        if let Step::Member(target, MemberStep::Replace | MemberStep::AddLearner) = step
            && outcome.is_ok()
        {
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
