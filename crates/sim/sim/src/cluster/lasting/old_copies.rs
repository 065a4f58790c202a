//! Puts a member's volume back to a copy.
//!
//! Only copies that every peer can know of are drawn (`docs/formats/generations.md`): the member
//! has restarted since the copy, or has written for more than four seconds. A copy of a member that
//! was alone cannot know that it has peers, so clients reach it only once those have had time to
//! call.

use quorate_vfs::{CrashStyle, MemoryVfs};

use super::{Illness, illnesses::Patient};
use crate::{
    cluster::{
        plan::{MS, SECOND},
        step_for,
        world::World,
    },
    core::world::Violation,
};

/// The time of the first volume's copy: before the first fault and the first membership change.
const FIRST_COPY_NS: u64 = 1_900 * MS;
/// The time for which a member writes after its volume was copied.
pub(super) const AGE_NS: u64 = 6 * SECOND;
/// The time for which the copy is alone with the member that missed the election. It is enough for
/// them to hold another, and to serve clients.
const TEMPTED_NS: u64 = 5 * SECOND;
/// The time in which a member restarts and its peers dial it again.
const CALLED_NS: u64 = 800 * MS;
/// The entries that are committed with the vote that the copy lacks.
const ENTRIES_AT_STAKE: u64 = 6;

impl World {
    /// Runs the beginning of the safety phase and copies the volume of member 0, if the plan will
    /// put that back.
    ///
    /// # Errors
    /// An invariant is violated.
    pub(in crate::cluster) fn copy_first_volume(&mut self) -> Result<(), Violation> {
        if self.plan.illnesses.contains(&Illness::CopyOfOtherMembers) {
            step_for(self, FIRST_COPY_NS)?;
            self.copy_volume(0);
        }
        Ok(())
    }

    /// Keeps a snapshot of the volume, which has what was synced and perhaps more.
    pub(super) fn copy_volume(&mut self, member: usize) {
        let rng = &mut self.lasting.rng;
        let style = rng.pick(&CrashStyle::ALL).copied().unwrap_or(CrashStyle::LoseAll);
        let copy = self.members.get(member).map(|one| one.disk.crashed_copy(style, rng.draw()));
        self.lasting.copies.extend(copy.map(|copy: MemoryVfs| (member, copy)));
        self.chronicle.fault(self.now, Some(member), "its volume is copied".into(), None);
    }

    /// Copies a member's volume, unless that was done, and lets its peers see it move on.
    pub(super) fn take_copy(&mut self, member: usize, illness: Illness) -> Result<(), Violation> {
        if illness != Illness::CopyOfOtherMembers {
            self.copy_volume(member);
        }
        if self.lasting.rng.chance(500_000) {
            return step_for(self, AGE_NS);
        }
        self.crash_if_up(member);
        self.wait_until("a restarted member to serve", |world| world.serves(member))?;
        step_for(self, SECOND)
    }

    pub(super) fn serves(&self, member: usize) -> bool {
        let running = self.members.get(member).and_then(|one| one.running.as_ref());
        running.is_some_and(|running| running.handle.serves())
    }

    /// Restarts a member on the copy of its volume.
    pub(super) fn put_back(&mut self, member: usize) -> Patient {
        self.crash_if_up(member);
        if let (Some(one), Some(copy)) =
            (self.members.get_mut(member), self.lasting.copies.remove(&member))
        {
            one.disk = copy;
            self.lasting.old_copies.insert(member);
            self.harm(member);
            self.chronicle.fault(self.now, Some(member), "its volume is put back".into(), None);
        }
        Patient::ChangedFiles
    }

    /// Puts back the volume from before the first membership change.
    pub(super) fn put_back_first(&mut self, member: usize) -> Patient {
        self.put_back(member);
        let was_alone = self.plan.members == 1;
        let Some(one) = self.members.get_mut(member).filter(|_| was_alone) else {
            return Patient::ChangedFiles;
        };
        one.is_hidden = true;
        Patient::LoneCopy { called_by: self.now + CALLED_NS }
    }

    /// Lets a member vote and commit while another is down. Then it is put back, and meets only
    /// that one for a while. No quorum is healthy until the third member returns.
    pub(super) fn put_back_after_vote(&mut self, member: usize) -> Result<Patient, Violation> {
        let mut others = self.present();
        others.retain(|other| *other != member);
        let [behind, third] = others[..] else { return Ok(self.put_back(member)) };
        self.hold_down(behind);
        if let Some(leader) = self.leader() {
            self.crash_if_up(leader);
        }
        let wanted = self.checker.committed() + ENTRIES_AT_STAKE;
        self.wait_until("two members to commit", |world| world.checker.committed() >= wanted)?;
        self.hold_down(third);
        let patient = self.put_back(member);
        self.release(behind);
        step_for(self, TEMPTED_NS)?;
        self.release(third);
        Ok(patient)
    }
}
