//! The members of one group with their disks, and the checker that verifies every step. There is no
//! clock and no network: the caller decides which member steps when, and delivers the messages.
//!
//! Every sequence of calls is a legal run, as long as messages go only to their addressees: a
//! member that is not woken is paused, a message that is not delivered is lost, and a write that is
//! not synced is slow. So a run can be shrunk call by call.

mod atlas;
mod disk;
mod entry;
mod judge;
mod member;
mod seats;
mod violation;

use crate::mutants::driver as bugs;
use quorate_raft::{
    Config, Effects, Fault, Index, Io, Membership, Mono, NodeId, Notice, Reject, Verdict,
};

pub use atlas::Atlas;
pub use disk::{Disk, Image, Part, Snapshot, Write};
pub use entry::{Entry, Shelf, size_of};
pub use judge::{Checker, Counts};
pub use member::{Body, Input, Member, Parcel, Wire};
pub use seats::MemberBits;
pub(crate) use violation::hold;
pub use violation::{Judge, Violation};

/// All members of one group.
#[derive(Debug)]
pub struct World {
    /// The members in the order of their ids, which begin at 1.
    pub members: Vec<Member>,
    /// The checker of their steps.
    pub checker: Checker,
    /// The sent parcels that the caller has not taken yet.
    pub outbox: Vec<Parcel>,
    /// Whether snapshots are announced before they are sent.
    pub announce: bool,
    /// Which disks may be ruined.
    pub atlas: Atlas,
    effects: Effects,
}

/// The id of the member at this seat.
pub fn id_of(seat: usize) -> NodeId {
    NodeId(seat as u64 + 1)
}

/// The seat of the member with this id.
pub fn seat_of(id: NodeId) -> usize {
    usize::try_from(id.0.wrapping_sub(1)).unwrap_or(usize::MAX)
}

impl World {
    /// Fresh members, none of which runs: first `voters`, then `learners`.
    pub fn new(config: &Config, voters: usize, learners: usize) -> Self {
        let first = MemberBits::of(&Membership {
            learners: (voters..voters + learners).map(id_of).collect(),
            ..Membership::of_voters((0..voters).map(id_of))
        });
        let member = |seat| Member::new(Config { id: id_of(seat), ..config.clone() }, first);
        let members: Vec<Member> = (0..voters + learners).map(member).collect();
        let mut checker = Checker::new(first);
        for (seat, member) in members.iter().enumerate() {
            checker.wrote(seat, &member.disk.image);
        }
        Self {
            members,
            checker,
            outbox: Vec::new(),
            announce: false,
            atlas: Atlas::of(voters),
            effects: Effects::default(),
        }
    }

    /// The member, if it runs.
    pub fn running(&self, seat: usize) -> Option<&Member> {
        self.members.get(seat).filter(|member| member.core.is_some())
    }

    /// The view of a running member's core.
    pub fn view(&self, seat: usize) -> Option<quorate_raft::View<'_>> {
        self.members.get(seat)?.core.as_ref().map(quorate_raft::Core::view)
    }

    /// Takes the number of reads that the last step granted.
    pub(crate) fn take_granted_reads(&mut self) -> usize {
        self.effects.reads.drain(..).count()
    }

    /// Starts a member that is down.
    ///
    /// # Errors
    /// It can't start from what its disk holds.
    pub fn start(&mut self, seat: usize, now: Mono, seed: u64) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        if member.core.is_some() || member.is_gone || member.disk.is_full {
            return Ok(());
        }
        if member.disk.damage.is_some() && member.bug != bugs::TORN_FOR_DAMAGED {
            // Recovery reads the whole disk, and reports the damage.
            member.is_gone = true;
            return Ok(());
        }
        let id = member.id();
        let started = member.start(now, seed);
        self.checker.check_disk(seat, &member.disk.image)?;
        started.map_err(|error| Violation::new(Judge::Recovery, format!("node {id}: {error}")))?;
        self.checker.after_step(&self.members, seat)
    }

    /// Cuts a member's power. The `kept` oldest of its pending writes reach the disk.
    ///
    /// # Errors
    /// One of those writes violates a property.
    pub fn crash(&mut self, seat: usize, kept: usize) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        if member.core.is_none() {
            return Ok(());
        }
        self.stop(seat, kept)?;
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        let lying = member.bug == bugs::LYING_SYNC;
        if member.disk.power_off() && !lying {
            self.lost(seat);
        }
        Ok(())
    }

    /// Kills a process. The operating system still completes all its writes.
    ///
    /// # Errors
    /// One of those writes violates a property.
    pub fn kill(&mut self, seat: usize) -> Result<(), Violation> {
        if self.running(seat).is_some() { self.stop(seat, usize::MAX) } else { Ok(()) }
    }

    fn stop(&mut self, seat: usize, kept: usize) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        member.sync(kept, &self.checker)?;
        self.checker.wrote(seat, &member.disk.image);
        member.stop();
        let id = member.id();
        let image = &member.disk.image;
        self.checker.crashed(id);
        self.checker.forget_term_behind(id, image.hard_state.term);
        self.checker.forget_entries_behind(id, image.log.last().index);
        Ok(())
    }

    /// Handles a disk that has lost acknowledged data. Its member is gone, unless the atlas lets it
    /// come back.
    fn lost(&mut self, seat: usize) {
        let may_return = self.atlas.lose(seat);
        let Some(member) = self.members.get_mut(seat) else { return };
        if may_return || member.bug == bugs::REJOIN_WIPED {
            self.checker.wrote(seat, &member.disk.image);
        } else {
            member.is_gone = true;
        }
    }

    /// Makes a member's drive acknowledge syncs of data that is only in its cache.
    pub fn lie(&mut self, seat: usize) {
        if self.atlas.may_lose(seat)
            && let Some(member) = self.members.get_mut(seat)
        {
            member.disk.lie();
        }
    }

    /// Damages a part of a member's disk, as a flipped bit or a misdirected write would.
    pub fn damage(&mut self, seat: usize, part: Part) {
        if self.atlas.may_stop(seat)
            && let Some(member) = self.members.get_mut(seat)
        {
            member.disk.damage = Some(part);
        }
    }

    /// Crashes a member, and wipes its disk.
    ///
    /// # Errors
    /// A pending write violates a property.
    pub fn wipe(&mut self, seat: usize) -> Result<(), Violation> {
        if !self.atlas.may_lose(seat) {
            return Ok(());
        }
        self.crash(seat, 0)?;
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        member.disk.wipe();
        self.lost(seat);
        Ok(())
    }

    /// Makes the `count` oldest pending writes of a member durable, and notifies its core.
    ///
    /// # Errors
    /// A property is broken.
    pub fn sync(
        &mut self,
        seat: usize,
        count: usize,
        now: Mono,
    ) -> Result<Option<Verdict>, Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(None) };
        let newest = member.sync(count, &self.checker)?;
        self.checker.wrote(seat, &member.disk.image);
        match newest {
            Some(token) => self.step(seat, now, Input::Synced(token)),
            None => Ok(None),
        }
    }

    /// A client proposes `count` payloads at a member.
    ///
    /// # Errors
    /// A property is broken.
    pub fn propose(
        &mut self,
        seat: usize,
        count: u64,
        now: Mono,
    ) -> Result<Option<Verdict>, Violation> {
        if self.running(seat).is_none() {
            return Ok(None);
        }
        let first = self.checker.propose(count);
        self.step(seat, now, Input::Propose { first, count })
    }

    /// A client reads at a member.
    ///
    /// # Errors
    /// A property is broken.
    pub fn read(
        &mut self,
        seat: usize,
        context: u64,
        now: Mono,
    ) -> Result<Option<Verdict>, Violation> {
        if self.running(seat).is_none() {
            return Ok(None);
        }
        self.checker.read(id_of(seat), context);
        self.step(seat, now, Input::Read(context))
    }

    /// Saves the state, and compacts the log except for its `kept` newest applied entries.
    ///
    /// # Errors
    /// A property is broken.
    pub fn compact(
        &mut self,
        seat: usize,
        kept: u64,
        now: Mono,
    ) -> Result<Option<Verdict>, Violation> {
        let Some(upto) = self.compactable(seat, kept) else { return Ok(None) };
        self.step(seat, now, Input::Compact(upto))
    }

    /// The index up to which a member may compact its log while retaining its `kept` newest applied
    /// entries; `None` if there is nothing to compact.
    pub fn compactable(&self, seat: usize, kept: u64) -> Option<Index> {
        let view = self.view(seat)?;
        let upto = Index(view.emitted.min(view.durable).0.saturating_sub(kept));
        // An installed snapshot is in the state machine only once it is durable.
        let installing = |write: &Write| write.install.is_some();
        let waits = self.members.get(seat)?.disk.queue.iter().any(installing);
        (upto > view.compacted.index && !waits).then_some(upto)
    }

    /// Gives one event to a member, carries out its core's effects, and checks the result. `None`
    /// if the member does not run.
    ///
    /// # Errors
    /// A property is broken.
    pub fn step(
        &mut self,
        seat: usize,
        now: Mono,
        mut input: Input,
    ) -> Result<Option<Verdict>, Violation> {
        let mut effects = std::mem::take(&mut self.effects);
        effects.clear();
        let outcome = self.step_with(seat, now, &mut input, &mut effects);
        self.effects = effects;
        outcome
    }

    fn step_with(
        &mut self,
        seat: usize,
        now: Mono,
        input: &mut Input,
        effects: &mut Effects,
    ) -> Result<Option<Verdict>, Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(None) };
        member.counted = member.log.seats();
        let Some(verdict) = member.give(now, input, effects) else { return Ok(None) };
        check_verdict(member, input, verdict)?;
        check_losses(&self.atlas, effects)?;
        if let Some(units) = member.doom {
            self.die_within(seat, input, effects, units)?;
            return Ok(Some(verdict));
        }
        if let Input::Synced(_) = input {
            member.let_go(&mut self.outbox)?;
        }
        if member.disk.is_full && !effects.io.is_empty() {
            // The write fails, and the process ends before it sends anything about it.
            self.kill(seat)?;
            return Ok(Some(verdict));
        }
        for io in &effects.io {
            if let Some(range) = member.begin_write(io, input, &mut self.checker)? {
                self.checker.appended(member, range)?;
            }
        }
        for send in effects.send.drain(..) {
            member.send(send, &mut self.outbox)?;
        }
        if member.disk.damage == Some(Part::Snapshot) && !effects.snapshots.is_empty() {
            // It reads the state that it is to send, and finds the damage.
            self.kill(seat)?;
            return Ok(Some(verdict));
        }
        for peer in &effects.snapshots {
            member.send_snapshot(*peer, self.announce, &mut self.outbox);
        }
        if let (Input::Compact(upto), Verdict::Ok) = (&*input, verdict) {
            member.compact(*upto);
            self.checker.wrote(seat, &member.disk.image);
        }
        self.checker.after_step(&self.members, seat)?;
        self.finish(seat, effects)?;
        Ok(Some(verdict))
    }

    /// Applies and answers, now that the checker knows what is committed.
    fn finish(&mut self, seat: usize, effects: &Effects) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        if let Some(range) = effects.commit {
            member.apply(range, &self.checker)?;
        }
        let id = member.id();
        for grant in &effects.reads {
            self.checker.granted(id, *grant)?;
        }
        for context in &effects.reads_dropped {
            self.checker.dropped(id, context.0)?;
        }
        judge::remember(member);
        Ok(())
    }

    /// Crashes the process after carrying out `units` of this step's effects.
    fn die_within(
        &mut self,
        seat: usize,
        input: &Input,
        effects: &mut Effects,
        units: u32,
    ) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(seat) else { return Ok(()) };
        self.checker.dies_within_step(member);
        let mut left = usize::try_from(units).unwrap_or(usize::MAX);
        let writes: Vec<Io> = effects.io.drain(..effects.io.len().min(left)).collect();
        left -= writes.len();
        for io in &writes {
            if let Some(range) = member.begin_write(io, input, &mut self.checker)? {
                self.checker.appended(member, range)?;
            }
        }
        for send in effects.send.drain(..).take(left) {
            member.send(send, &mut self.outbox)?;
        }
        self.crash(seat, usize::MAX * usize::from(units % 2 == 1))
    }
}

/// Checks that no input is rejected: correct peers never contradict the protocol, and the driver
/// keeps its contract.
fn check_verdict(member: &Member, input: &Input, verdict: Verdict) -> Result<(), Violation> {
    let arrived = matches!(input, Input::Arrival { .. });
    let malformed =
        matches!(verdict, Verdict::Rejected(Reject::Malformed(_) | Reject::Conflict { .. }));
    let unknown = matches!(verdict, Verdict::Rejected(Reject::UnknownPeer(_)));
    let refused = malformed || (unknown && arrived);
    hold(!refused, Judge::Contract, || {
        format!("node {} refuses {input:?}: {verdict:?}", member.id())
    })
}

/// Checks that a member is reported to have lost acknowledged entries only if it has.
fn check_losses(atlas: &Atlas, effects: &Effects) -> Result<(), Violation> {
    effects.notices.iter().try_for_each(|notice| {
        let Notice::AcknowledgedLost { member, .. } = *notice else { return Ok(()) };
        hold(atlas.has_lost(seat_of(member)), Judge::Contract, || {
            format!("node {member} is said to have lost what it acknowledged: {notice:?}")
        })
    })
}

/// The disk faults that can be reported to a running member.
pub fn fault_of(number: u64) -> Fault {
    match number % 3 {
        0 => Fault::DiskFull,
        1 => Fault::SlowDisk { stalled_for_ns: 1 },
        _ => Fault::Corrupt(quorate_raft::EntryRange { first: Index(1), last: Index(1) }),
    }
}

#[cfg(test)]
mod tests;
