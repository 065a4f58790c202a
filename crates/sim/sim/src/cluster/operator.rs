//! The simulated operator: adds a member, waits until it votes, removes another one, and repeats.
//!
//! It sends its requests to any running member, as clients do, and learns their outcome from the
//! members' lists. A removed member must end by itself, and no other may. A change that has begun
//! must finish in a healed world.

use std::{
    collections::BTreeSet,
    future::Future,
    pin::Pin,
    task::{Context, Waker},
};

use quorate_etcd_api::backend::{Backend, MembersChange};
use quorate_etcd_proto::etcdserverpb::Member as Listed;
use quorate_etcd_server::Handle;
use quorate_net::handshake::CallerStanding;
use quorate_raft::NodeId;
use quorate_vfs::CrashStyle;

use super::{
    member::{Member, peer_urls},
    plan::{MS, SECOND},
    world::{Event, World},
};
use crate::core::world::{Judge, Violation, hold};

/// The interval between the operator's turns.
const LOOKS_NS: u64 = 100 * MS;
/// The longest pause between two changes.
const RESTS_NS: u64 = 10 * SECOND;

/// The operator's current step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Rests,
    /// Adds the member with this number.
    Adds(usize),
    /// Waits until that member is a voter.
    Waits(usize),
    /// Removes the member with this number.
    Removes(usize),
}

/// The operator's request in flight.
struct Asked {
    member: usize,
    boot: u64,
    answer: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl std::fmt::Debug for Asked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asked").field("member", &self.member).finish_non_exhaustive()
    }
}

/// The operator's state.
#[derive(Debug, Default)]
pub(super) struct Operator {
    step: Step,
    asked: Option<Asked>,
    /// The earliest time of the next change.
    next_at: u64,
    /// The members that have not joined yet.
    to_come: BTreeSet<usize>,
    /// The members whose removal has begun.
    removed: BTreeSet<usize>,
    /// The removed members that have ended.
    gone: BTreeSet<usize>,
}

impl Operator {
    /// An operator that will add the members with these numbers.
    pub(super) fn new(to_come: impl Iterator<Item = usize>) -> Self {
        Self { to_come: to_come.collect(), ..Self::default() }
    }

    /// Whether the member has not joined yet, or has left.
    pub(super) fn is_out(&self, member: usize) -> bool {
        self.to_come.contains(&member) || self.gone.contains(&member)
    }

    /// Whether the member's removal has begun. Its process may run on for a moment.
    pub(super) fn is_removed(&self, member: usize) -> bool {
        self.removed.contains(&member)
    }

    /// The number of members that have not joined yet.
    pub(super) fn to_come(&self) -> usize {
        self.to_come.len()
    }

    /// Drops the request to a process that has ended.
    pub(super) fn disconnect(&mut self, member: usize) {
        self.asked = self.asked.take().filter(|asked| asked.member != member);
    }

    /// Describes the unfinished change, if any. With `adds_all`, also one that has not begun.
    pub(super) fn unfinished(&self, adds_all: bool) -> Option<String> {
        let is_busy = self.step != Step::Rests || (adds_all && !self.to_come.is_empty());
        is_busy.then(|| format!("the operator is at {:?}", self.step))
    }
}

impl World {
    /// The operator's turn: checks the progress of its change, and takes the next step.
    pub(super) fn turn_of_operator(&mut self) -> Result<(), Violation> {
        self.put(self.now + LOOKS_NS, Event::Operator);
        self.hear_answer();
        self.check_removal()?;
        let step = self.operator.step;
        // Lasting faults begin after the last change, and put member 0 back to before the first.
        let prepares = self.plan.has_lasting_faults();
        let has_ended = self.healed_at.is_some() && !prepares;
        let next = match step {
            Step::Rests if self.now < self.operator.next_at || has_ended => step,
            Step::Rests if self.operator.removed.is_empty() && self.removes_first() => {
                Step::Removes(self.rng.position(self.plan.members))
            }
            Step::Rests => self.operator.to_come.first().copied().map_or(step, Step::Adds),
            Step::Adds(new) => {
                if self.join(new)? {
                    Step::Waits(new)
                } else {
                    self.change(MembersChange::Add {
                        peer_urls: peer_urls(new),
                        is_learner: false,
                        is_witness: self.plan.has_witness && new == self.plan.members,
                    });
                    step
                }
            }
            Step::Waits(new) => {
                let votes =
                    |list: &[Listed]| list.iter().any(|one| is(one, new) && !one.is_learner);
                if self.lists().any(|(_, list)| votes(&list)) {
                    let staying = |one: &usize| *one != new && !self.operator.is_out(*one);
                    let first = usize::from(prepares);
                    let grows = prepares && self.plan.members == 1;
                    let numbers = (first..self.members.len()).filter(|_| !grows);
                    let staying: Vec<_> = numbers.filter(staying).collect();
                    self.rng.pick(&staying).copied().map_or(Step::Rests, Step::Removes)
                } else {
                    step
                }
            }
            Step::Removes(old) => {
                let Some(id) = self.members.get(old).map(|one| one.id.0) else { return Ok(()) };
                let is_removed = |list: &[Listed]| !list.iter().any(|one| one.id == id);
                if self.lists().any(|(number, list)| number != old && is_removed(&list)) {
                    Step::Rests
                } else {
                    self.operator.removed.insert(old);
                    self.change(MembersChange::Remove(id));
                    step
                }
            }
        };
        if next != step {
            self.operator.asked = None;
            self.operator.next_at =
                self.now + self.rng.below(if prepares { SECOND } else { RESTS_NS });
            self.chronicle.fault(self.now, None, format!("the operator: {next:?}"), None);
            if let Step::Removes(old) = next
                && !self.operator.removed.contains(&old)
            {
                self.before_removal(old);
            }
        }
        self.operator.step = next;
        Ok(())
    }

    /// The member list of each running member.
    fn lists(&self) -> impl Iterator<Item = (usize, Vec<Listed>)> {
        let list = |one: &Member| Some((one.number, one.running.as_ref()?.handle.members()));
        self.members.iter().filter_map(list)
    }

    /// Clears the request in flight if it was answered or its process has ended.
    fn hear_answer(&mut self) {
        let Some(asked) = &mut self.operator.asked else { return };
        let Some(one) = self.members.get(asked.member) else { return };
        one.tell_time(self.now);
        let has_ended = one.running.is_none() || one.boots != asked.boot;
        if has_ended
            || asked.answer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        {
            self.operator.asked = None;
        }
    }

    /// Requests a change at a random member, unless a request is in flight.
    fn change(&mut self, change: MembersChange) {
        let member = self.rng.position(self.members.len());
        let Some(one) = self.members.get(member) else { return };
        let Some(running) = one.running.as_ref().filter(|_| one.paused_until <= self.now) else {
            return;
        };
        if self.operator.asked.is_none() {
            let handle: Handle = running.handle.clone();
            // The reply is ignored, since the member lists show the outcome.
            let answer = Box::pin(async move { drop(handle.change_members(change).await) });
            self.operator.asked = Some(Asked { member, boot: one.boots, answer });
        }
    }

    /// Starts a new member once it has been added, with the roster of one of the others.
    fn join(&mut self, new: usize) -> Result<bool, Violation> {
        let found = self.lists().find(|(_, list)| list.iter().any(|one| is(one, new)));
        let Some((by, list)) = found else { return Ok(false) };
        let told = self.members.get(by).and_then(|one| one.running.as_ref());
        let told = told.map_or_default(|running| running.handle.roster());
        let Some(one) = self.members.get_mut(new) else { return Ok(false) };
        one.join(told, &list).map_err(|error| {
            Violation::new(Judge::Contract, format!("member {new} can't join: {error:#}"))
        })?;
        let id = one.id;
        self.meet(id, new);
        self.operator.to_come.remove(&new);
        self.put(self.now, Event::Restart(new));
        Ok(true)
    }

    /// Handles a process that ends because its member was removed. It does not restart.
    pub(super) fn leaves(&mut self, member: usize) -> Result<(), Violation> {
        hold(self.operator.removed.contains(&member), Judge::Contract, || {
            format!("member {member} ends as one that was removed, and it was not")
        })?;
        self.chronicle.fault(self.now, Some(member), "ends: it was removed".into(), None);
        if let Some(one) = self.members.get(member) {
            one.disk.crash(CrashStyle::KeepAll, 0);
        }
        self.operator.gone.insert(member);
        self.lose_process(member);
        Ok(())
    }

    /// Simulates the redials of peers that have no connection to this member. A removed peer is
    /// told of its removal; an unknown one is reported to the member.
    pub(super) fn redialled(&self, member: usize) {
        let Some(one) = self.members.get(member) else { return };
        let Some(running) = &one.running else { return };
        let others = self.members.iter().filter(|other| other.number != member);
        for other in others.filter(|other| !self.network.is_cut(self.now, other.number, member)) {
            let Some(dials) = &other.running else { continue };
            if dials.outbox.standing(one.id) != CallerStanding::Member
                || other.paused_until > self.now
            {
                continue;
            }
            match running.outbox.standing(other.id) {
                CallerStanding::Member => {}
                CallerStanding::Removed => dials.handle.is_removed(one.id),
                CallerStanding::Unknown => {
                    self.show_evidence(other.number, member);
                    running.handle.found_at(other.id, format!("m{}:2380", other.number));
                }
            }
        }
    }
}

/// Whether `listed` is the member with this number.
fn is(listed: &Listed, number: usize) -> bool {
    listed.peer_ur_ls == peer_urls(number)
}

/// An id that no member has.
pub(super) const NOBODY: NodeId = NodeId(0);
