//! A rolling deploy during the faults: members change their release one at a time, forward, back
//! and forward again, and then the groups' versions are raised.
//!
//! The clients' operations are handed out step by step, so that each mixture of releases gets some.

use std::collections::VecDeque;

use quorate::{StateMachine, simulation};
use quorate_vfs::CrashStyle;

use crate::{
    Random, Test,
    clients::Handle,
    draft::{Draft, MS},
    failure::{Breach, Promise},
    snapshots,
    world::{Event, World},
};

/// The pause before the deploy's next turn, in nanoseconds.
const PAUSE_NS: u64 = 200 * MS;
/// The longest time for which a member is down for its deploy.
const DOWN_NS_MAX: u64 = 1_000 * MS;

#[derive(Clone, Copy, Debug)]
enum Step {
    Restart { member: usize, runs_earlier: bool },
    Raise(u32),
}

/// The rest of a deploy. A state machine with one release and no version has none.
#[derive(Debug)]
pub(crate) struct Deploy {
    steps: VecDeque<Step>,
    /// The operations that are held back for later steps.
    held: VecDeque<u64>,
    /// The number of operations before each step. A third of all follows the last one.
    share: usize,
}

impl Deploy {
    /// `earlier` and `later` are the versions of the releases.
    pub(crate) fn new(draft: &Draft, earlier: Option<u32>, later: u32) -> Self {
        let raise = |version| (version > 0).then_some(Step::Raise(version));
        let roll = |runs_earlier| {
            (0..draft.members).map(move |member| Step::Restart { member, runs_earlier })
        };
        let rolls = earlier.iter().flat_map(|_| [false, true, false]).flat_map(roll);
        let steps: VecDeque<_> =
            earlier.and_then(raise).into_iter().chain(rolls).chain(raise(later)).collect();
        let share = (draft.operations.len() * 2 / 3).div_ceil(steps.len().max(1));
        Self { steps, held: draft.operations.iter().copied().collect(), share }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// The operations that come before the next step, or all that are left.
    pub(crate) fn take_operations(&mut self) -> VecDeque<u64> {
        let count = if self.is_done() { usize::MAX } else { self.share };
        self.held.drain(..count.min(self.held.len())).collect()
    }

    /// Describes the pending step, for a failure report.
    pub(crate) fn waits(&self) -> Option<String> {
        Some(format!("the deploy waits at {:?}", self.steps.front()?))
    }
}

/// A new state machine of a member's release.
pub(crate) fn machine<T: Test>(test: &T, runs_earlier: bool) -> T::Machine {
    runs_earlier.then(|| test.earlier_machine()).flatten().unwrap_or_else(|| test.machine())
}

/// A command as a member's release proposes it.
pub(crate) fn command<T: Test>(test: &T, runs_earlier: bool, random: &mut Random) -> Vec<u8> {
    if runs_earlier { test.earlier_command(random) } else { test.command(random) }
}

/// Moves a state on disk to the other release, which cannot open it here as it would open a file.
fn carry_over<M: StateMachine>(from: &mut M, to: &mut M) -> Result<(), Breach> {
    let Some(index @ 1..) = from.applied_on_disk() else { return Ok(()) };
    to.claim_on_disk(from.claim_on_disk(0));
    convert(to, index, &snapshots::of(from)?)?;
    to.sync_to_disk()
        .map_err(|error| Breach::new(Promise::Survives, format!("A sync fails: {error}")))
}

/// Gives `to` the snapshot of `index` that either release has written.
pub(crate) fn convert(
    to: &mut impl StateMachine,
    index: u64,
    mut snapshot: &[u8],
) -> Result<(), Breach> {
    to.restore_from(index, &mut snapshot).map_err(|error| {
        let evidence = format!("One release cannot restore the other's snapshot: {error}");
        Breach::new(Promise::Survives, evidence)
    })
}

impl<T: Test> World<'_, T> {
    /// Takes the next step, once the clients have begun the operations before it.
    pub(crate) fn roll(&mut self) -> Result<(), Breach> {
        let Some(step) = self.deploy.steps.front().copied() else { return Ok(()) };
        let mut next = self.now + PAUSE_NS;
        let is_done = self.operations.is_empty()
            && match step {
                Step::Raise(version) => self.raise(version)?,
                Step::Restart { member, runs_earlier } => {
                    next += self.random.below(DOWN_NS_MAX);
                    self.restart(member, runs_earlier, next - PAUSE_NS)?;
                    true
                }
            };
        if is_done {
            self.deploy.steps.pop_front();
            self.operator.done_at = self.now;
            self.operations = self.deploy.take_operations();
            (0..self.clients.len()).for_each(|client| self.put(self.now, Event::Client(client)));
        }
        self.put(next, Event::Deploy);
        Ok(())
    }

    /// Changes a member's release. If it runs, it is down until the time `until`.
    fn restart(&mut self, number: usize, runs_earlier: bool, until: u64) -> Result<(), Breach> {
        let release = if runs_earlier { "earlier" } else { "later" };
        self.story.tell(self.now, format!("member {} gets the {release} release", number + 1));
        if self.members.get(number).is_some_and(|member| member.running.is_some()) {
            self.crash(number, CrashStyle::LoseAll, until);
        }
        let Some(member) = self.members.get_mut(number) else { return Ok(()) };
        member.runs_earlier = runs_earlier;
        for (group, state) in &mut member.survivors {
            let mut before = std::mem::replace(state, machine(self.test, runs_earlier));
            carry_over(&mut before, state).map_err(|breach| breach.of_group(*group))?;
        }
        Ok(())
    }

    /// Asks a member of each group to raise it. Returns whether all have `version` already.
    fn raise(&mut self, version: u32) -> Result<bool, Breach> {
        let groups: Vec<_> = self.operator.placement.groups.keys().copied().chain([0]).collect();
        let mut is_done = true;
        for group in groups {
            let mut handles = self.handles(group);
            if handles.iter().any(|(_, handle)| handle.version() >= version) {
                continue;
            }
            is_done = false;
            if handles.is_empty() {
                continue;
            }
            let (at, handle) = handles.swap_remove(self.random.position(handles.len()));
            let Some(member) = self.members.get_mut(at) else { continue };
            member.tell_time(self.now);
            let Some(running) = &mut member.running else { continue };
            // The next turn repeats a call that has failed.
            running.calls.push(Box::pin(async move { _ = handle.raise_version(version).await }));
            drop(handles);
            self.after_event(at)?;
        }
        if is_done {
            self.story.tell(self.now, format!("every group is raised to version {version}"));
        }
        Ok(is_done)
    }

    /// The handle of each running member that has `group` open.
    fn handles(&self, group: u64) -> Vec<(usize, Handle<T>)> {
        let members = self.members.iter().enumerate();
        let running = members.filter_map(|(at, member)| Some((at, member.running.as_ref()?)));
        running.filter_map(|(at, it)| Some((at, simulation::replica(&it.member, group)?))).collect()
    }
}
