//! Coincidences that a [focus](super::focus) brings about, and the checks that belong to them.
//!
//! | Focus | What is arranged | What is checked beside the usual |
//! |---|---|---|
//! | watch steps | the apply side runs while a watch stream is being polled | |
//! | membership restarts | a process dies exactly at a membership entry; voters die just before a removal | a member lists the members of its applied state; a removal leaves a quorum |
//! | late answers | acknowledgements reach a leader ever later, then it is cut off | a read covers everything committed before it |
//! | moving base | a follower has entries left to apply when it needs a snapshot | equal indices have equal history and leases |

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

use quorate_etcd_api::{backend::Backend, handle::lease};
use quorate_etcd_kv::Reader;
use quorate_etcd_proto::etcdserverpb::LeaseGrantRequest;
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_raft::{Membership, NodeId};

use super::{
    focus::Focus,
    member::{Member, Running},
    plan::{MS, SECOND},
    world::{Event, Side, World},
};
use crate::{
    core::world::{Judge, Violation, hold},
    rng::Rng,
};

/// The interval at which a leader with delayed acknowledgements gets a write and a read.
const PROBE_EVERY_NS: u64 = 50 * MS;
/// The time that leader is then isolated: enough for an election, a lease and a commit.
const DEPOSED_NS: u64 = 4 * SECOND;
/// The chance that a membership entry restarts a member, at each of its stages, in ppm.
const RESTART_PPM: u32 = 120_000;
/// The share of removals before which other voters crash, in ppm.
const DEATHS_PPM: u32 = 400_000;
/// The time after a member reconnects by which a snapshot for it has usually begun.
const SNAPSHOT_BEGINS_NS: u64 = 8 * SECOND;
/// The approximate number of points in a watch stream's poll at which the apply side may run.
const WATCH_POINTS: u64 = 4;

/// A later step of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultStep {
    /// Isolates the member until `until`.
    Isolate { member: usize, until: u64 },
    /// Sends the member a read, and before `writes_until` also a write.
    Probe { member: usize, writes_until: u64, until: u64 },
}

/// The progress of a membership entry at a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Durable,
    Committed,
    Applied,
}

/// A linearizable read in flight.
struct Probe {
    /// The commit index when the read began.
    committed: u64,
    /// Resolves to whether the read was confirmed.
    answer: Pin<Box<dyn Future<Output = bool> + Send>>,
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probe").field("committed", &self.committed).finish_non_exhaustive()
    }
}

/// The state of the coincidences and their checks.
#[derive(Debug)]
pub(super) struct Boundaries {
    rng: Rng,
    /// The read in flight at each member.
    probes: BTreeMap<usize, Probe>,
    /// The member, index and stage of each membership entry for which a restart was already drawn.
    passed: BTreeSet<(usize, u64, Stage)>,
    /// The leases of the state at each index, and the index at which each member was last compared.
    leases: BTreeMap<u64, Vec<i64>>,
    compared: BTreeMap<usize, u64>,
    /// The member being removed, and the members that were down before the request, each with its
    /// boot count.
    removal: Option<(usize, BTreeMap<usize, u64>)>,
    /// The number of coincidences that were produced.
    pub(super) hits: u64,
}

impl Boundaries {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::fork(seed, 0xb0_4d),
            probes: BTreeMap::new(),
            passed: BTreeSet::new(),
            leases: BTreeMap::new(),
            compared: BTreeMap::new(),
            removal: None,
            hits: 0,
        }
    }

    /// Drops the read of a process that has ended.
    pub(super) fn disconnect(&mut self, member: usize) {
        self.probes.remove(&member);
    }
}

impl World {
    /// Whether faults still happen, in a seed with this focus.
    pub(super) fn provokes(&self, focus: Focus) -> bool {
        self.plan.focus == Some(focus) && self.healed_at.is_none()
    }

    /// The process of a member, if nothing keeps its apply side from running but the scheduler.
    fn free_to_apply(&self, member: usize) -> Option<&Running> {
        let one = self.members.get(member)?;
        let is_free = one.hung_until <= self.now && !self.excused.contains(&member);
        one.running.as_ref().filter(|running| is_free && !running.raft.is_installing())
    }

    /// Arranges for the apply side to run in the middle of a watch stream's next poll.
    pub(super) fn arm_interleaving(&mut self, member: usize) {
        if !self.provokes(Focus::WatchSteps) {
            return;
        }
        let skipped = self.boundaries.rng.below(WATCH_POINTS);
        if let Some(one) = self.members.get(member) {
            one.tell_time(self.now);
        }
        if let Some(running) = self.free_to_apply(member).filter(|it| it.apply().is_ready()) {
            running.turns.arm(&running.apply, skipped);
        }
    }

    /// Cleans up after that poll. Entries may pile up for the watcher's next turn, which comes
    /// soon.
    ///
    /// # Errors
    /// The apply side failed.
    pub(super) fn end_interleaving(
        &mut self,
        watcher: usize,
        member: usize,
    ) -> Result<(), Violation> {
        if !self.provokes(Focus::WatchSteps) {
            return Ok(());
        }
        let now = self.now;
        let rng = &mut self.boundaries.rng;
        let running = self.members.get_mut(member).and_then(|one| one.running.as_mut());
        let (Some(running), Some(watcher)) = (running, self.watchers.get_mut(watcher)) else {
            return Ok(());
        };
        watcher.next_at = now + rng.within(100 * MS, 700 * MS);
        if rng.chance(500_000) {
            running.hang(watcher.next_at + MS);
        }
        if rng.chance(100_000) {
            watcher.disconnect(now, &mut self.history.watches);
        }
        let Some(outcome) = running.turns.disarm() else { return Ok(()) };
        self.boundaries.hits += 1;
        outcome.or_else(|error| self.stopped(member, &error))
    }

    /// After a round, may crash the process if a membership entry is the last that it has written,
    /// committed or applied.
    ///
    /// # Errors
    /// Its state can't be made durable.
    pub(super) fn maybe_restart_at_membership(&mut self, member: usize) -> Result<(), Violation> {
        if !self.provokes(Focus::MembershipRestarts) {
            return Ok(());
        }
        let Some((index, stage)) = self.free_to_apply(member).and_then(membership_stage) else {
            return Ok(());
        };
        let Boundaries { rng, passed, .. } = &mut self.boundaries;
        if !passed.insert((member, index, stage)) || !rng.chance(RESTART_PPM) {
            return Ok(());
        }
        if let Some(running) = self.free_to_apply(member).filter(|_| stage == Stage::Applied) {
            // An apply side that is told to stop makes its state durable.
            running.handle.stop_apply();
            let outcome = running.apply().round();
            if let Err(error) = outcome {
                return self.stopped(member, &error);
            }
        }
        self.boundaries.hits += 1;
        let text = format!("dies at membership entry {index}: {stage:?}");
        self.chronicle.fault(self.now, Some(member), text, None);
        self.crash(member);
        Ok(())
    }

    /// Delays the messages to the leader more and more, though without a gap that would make it
    /// step down. Then isolates it, with the last acknowledgements still in flight.
    pub(super) fn delay_answers(&mut self) {
        let Some(member) = self.leader() else { return };
        let cut_at = self.now + self.rng.within(100 * MS, 700 * MS);
        let until = cut_at + DEPOSED_NS;
        self.network.slow_down_towards(member, self.now..cut_at, self.rng.within(1, 4));
        self.put(cut_at, Event::FaultStep(FaultStep::Isolate { member, until }));
        let probe = FaultStep::Probe { member, writes_until: cut_at, until };
        self.put(self.now, Event::FaultStep(probe));
    }

    /// Stalls a member's apply side, then isolates it until it needs a snapshot. Its unapplied
    /// entries include the grant of a lease that expires meanwhile: a row that is neither in its
    /// state nor in the snapshot, only in between.
    pub(super) fn lag_then_isolate(&mut self, member: usize) {
        // Stall one follower at a time. The leader must keep applying, or it never compacts its
        // log.
        let is_lagging = |running: &Running| running.busy_until(Side::Apply) > self.now + SECOND;
        if self.members.iter().filter_map(|one| one.running.as_ref()).any(is_lagging) {
            return;
        }
        let member = (member + usize::from(self.leader() == Some(member))) % self.members.len();
        let cut_at = self.now + self.rng.within(300 * MS, SECOND);
        let until = cut_at + self.rng.within(3 * SECOND, 8 * SECOND);
        self.put(cut_at, Event::FaultStep(FaultStep::Isolate { member, until }));
        if let Some(running) = self.members.get_mut(member).and_then(|one| one.running.as_mut()) {
            running.hang(until + SNAPSHOT_BEGINS_NS);
        }
        let Some(leader) = self.leader().and_then(|leader| self.members.get(leader)) else {
            return;
        };
        let Some(running) = &leader.running else { return };
        leader.tell_time(self.now);
        let request = LeaseGrantRequest { id: self.now.cast_signed(), ttl: 2 };
        let _ = pin!(lease::grant(&running.front, request))
            .poll(&mut Context::from_waker(Waker::noop()));
        self.plan_rounds(leader.number);
    }

    /// Resumes a member's apply side after it has reported its state's contents to a snapshot's
    /// sender.
    pub(super) fn move_base(&mut self, member: usize) {
        if self.provokes(Focus::MovingBase)
            && let Some(running) = self.members.get_mut(member).and_then(|one| one.running.as_mut())
        {
            self.boundaries.hits += u64::from(running.apply().is_ready());
            running.resume();
        }
    }

    /// Whether the operator begins with a removal. That leaves an even number of voters, for which
    /// one more crash can lose the quorum.
    pub(super) fn removes_first(&mut self) -> bool {
        self.provokes(Focus::MembershipRestarts)
            && self.plan.members >= 3
            && !self.plan.has_witness
            && self.unknown_directory().is_none()
            && self.boundaries.rng.chance(700_000)
    }

    /// Prepares the operator's request to remove `old`. It may first crash so many of the others
    /// that the rest are not a quorum.
    pub(super) fn before_removal(&mut self, old: usize) {
        if self.provokes(Focus::MembershipRestarts) && self.boundaries.rng.chance(DEATHS_PPM) {
            let leader = self.leader();
            let stays = |number: &usize| *number != old && !self.is_out(*number);
            let staying: Vec<_> = (0..self.members.len()).filter(stays).collect();
            let followers = staying.iter().filter(|number| Some(**number) != leader);
            for member in followers.take(staying.len().div_ceil(2)) {
                self.crash_if_up(*member);
            }
        }
        let down = self.members.iter().filter(|one| one.running.is_none());
        let down = down.map(|one| (one.number, one.boots)).collect();
        self.boundaries.removal = Some((old, down));
    }

    /// Checks that no leader begins a removal that leaves no quorum, not counting the voters that
    /// have been down since before the request.
    ///
    /// # Errors
    /// A member's log has the entry of such a removal.
    pub(super) fn check_removal(&self) -> Result<(), Violation> {
        let Some((old, down)) = &self.boundaries.removal else { return Ok(()) };
        let Some(id) = self.members.get(*old).map(|one| one.id) else { return Ok(()) };
        let views =
            self.members.iter().filter_map(|it| it.running.as_ref()?.raft.view(SYSTEM_GROUP));
        for Membership { voters, voters_outgoing, .. } in views.map(|view| view.membership) {
            let is_dead = |one: &&Member| down.get(&one.number) == Some(&one.boots);
            let dead = self.members.iter().filter(is_dead).filter(|it| voters.contains(&it.id));
            let dead = dead.count();
            let all = voters.len();
            let removes = voters_outgoing.contains(&id) && !voters.contains(&id);
            hold(!removes || 2 * dead < all, Judge::Contract, || {
                format!("member {old} is being removed, and {dead} of the {all} that stay are down")
            })?;
        }
        Ok(())
    }

    /// Carries out a later step of a fault.
    ///
    /// # Errors
    /// A read was stale.
    pub(super) fn continue_fault(&mut self, step: FaultStep) -> Result<(), Violation> {
        match step {
            FaultStep::Isolate { member, until } => {
                if self.healed_at.is_none() {
                    self.boundaries.hits += u64::from(self.boundaries.probes.contains_key(&member));
                    self.isolate(member, until);
                }
                Ok(())
            }
            FaultStep::Probe { member, writes_until, until } => {
                let previous = self.boundaries.probes.remove(&member);
                if self.now >= until || self.healed_at.is_some() {
                    return Ok(());
                }
                self.put(self.now + PROBE_EVERY_NS, Event::FaultStep(step));
                let one = self.members.get(member).filter(|one| one.paused_until <= self.now);
                let Some(one) = one.filter(|_| !self.handshakes.is_wiped(member)) else {
                    return Ok(());
                };
                let Some(handle) = one.served().map(|running| running.handle.clone()) else {
                    return Ok(());
                };
                one.tell_time(self.now);
                previous.map_or(Ok(()), |mut probe| probe.check(one))?;
                let answer = Box::pin(async move { handle.read_barrier().await.is_ok() });
                let mut probe = Probe { committed: self.checker.committed(), answer };
                if probe.poll().is_pending() {
                    self.boundaries.probes.insert(member, probe);
                }
                if self.now < writes_until {
                    self.leave_proposals(member, 1, b"late");
                }
                self.after_event(member)
            }
        }
    }

    /// Checks that a member which has applied its newest membership entry lists those members.
    ///
    /// # Errors
    /// It lists others.
    pub(super) fn check_member_list(&self, member: usize) -> Result<(), Violation> {
        if self.plan.focus != Some(Focus::MembershipRestarts) {
            return Ok(());
        }
        let Some(running) = self.free_to_apply(member) else { return Ok(()) };
        let Some(view) = running.raft.view(SYSTEM_GROUP) else { return Ok(()) };
        let applied = running.handle.reader().applied().index;
        let since = view.membership_index.unwrap_or(view.compacted.index).0;
        if applied < since || applied > view.last.index.0 {
            return Ok(());
        }
        let with_role = |id: NodeId| (id.0, view.membership.learners.contains(&id));
        let logged: Vec<_> = view.membership.members().into_iter().map(with_role).collect();
        let listed: Vec<_> =
            running.handle.members().iter().map(|one| (one.id, one.is_learner)).collect();
        hold(listed == logged, Judge::StateMachineSafety, || {
            format!("member {member} has applied {applied} and lists {listed:x?}, not {logged:x?}")
        })
    }

    /// Compares every state in full, leases included, with the others at its index. A stale row
    /// left by a patch may be gone again a few entries later.
    ///
    /// # Errors
    /// They differ.
    pub(super) fn check_whole_state(&mut self, member: usize) -> Result<(), Violation> {
        if self.plan.focus != Some(Focus::MovingBase) || self.excused.contains(&member) {
            return Ok(());
        }
        let Some(reader) = self.data_reader(member) else { return Ok(()) };
        let index = reader.applied().index;
        let before = self.boundaries.compared.insert(member, index);
        if before == Some(index) {
            return Ok(());
        }
        self.checker.look_at_hash(member, &reader).map_err(super::Look::into_violation)?;
        let leases = reader.leases().map_err(|error| Violation::new(Judge::Contract, error))?;
        let leases: Vec<i64> = leases.iter().map(|(id, _)| *id).collect();
        let known = self.boundaries.leases.entry(index).or_insert_with(|| leases.clone());
        hold(*known == leases, Judge::StateMachineSafety, || {
            format!("the leases after {index} are {known:?}, but {leases:?} at member {member}")
        })
    }

    /// The newest state of a member that runs and has the data.
    pub(super) fn data_reader(&self, member: usize) -> Option<Reader> {
        let running =
            self.members.get(member)?.served().filter(|_| !self.handshakes.is_wiped(member));
        running.map(|running| running.handle.reader())
    }
}

impl Probe {
    fn poll(&mut self) -> Poll<bool> {
        self.answer.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    fn check(&mut self, member: &Member) -> Result<(), Violation> {
        let is_confirmed = self.poll() == Poll::Ready(true);
        let applied = member.reader().map_or(0, |reader| reader.applied().index);
        hold(!is_confirmed || applied >= self.committed, Judge::ReadLinearizability, || {
            let number = member.number;
            let committed = self.committed;
            format!("member {number} reads at {applied}, and {committed} was committed before")
        })
    }
}

/// The newest membership entry, if it is the last entry of some stage.
fn membership_stage(running: &Running) -> Option<(u64, Stage)> {
    let view = running.raft.view(SYSTEM_GROUP)?;
    let index = view.membership_index?;
    let stage = if running.handle.reader().applied().index == index.0 {
        // With more to apply, it would stop after the entry instead of at it.
        (!running.apply().is_ready()).then_some(Stage::Applied)?
    } else if view.commit == index {
        Stage::Committed
    } else {
        (view.durable == index).then_some(Stage::Durable)?
    };
    Some((index.0, stage))
}
