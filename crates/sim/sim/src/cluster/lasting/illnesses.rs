//! The onset of each illness, its upkeep and its end.

use quorate_vfs::Faults;

use super::{Illness, LOOK_NS, RESERVE_BYTES};
use crate::{
    cluster::{
        plan::{MS, SECOND, one_of},
        world::World,
    },
    core::world::Violation,
};

/// The size of a disk that has room.
const DISK_BYTES: u64 = 4 << 30;
/// The time for which a fault is renewed. It outlasts the next renewal, and ends by itself.
const RENEWED_NS: u64 = 10 * LOOK_NS;
/// The range of a process's lifetime in a crash loop. Some outlive an election.
const LIFETIME_NS: (u64, u64) = (50 * MS, 3 * SECOND);

/// The condition of an ill member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Patient {
    FullDisk {
        capacity_bytes: u64,
    },
    SlowDisk {
        sync_ns: u64,
    },
    HungDisk,
    /// Its files were changed once, and the server deals with them.
    ChangedFiles,
    /// It runs on a copy from when it was alone.
    LoneCopy {
        called_by: u64,
    },
    CrashLoop {
        dies_at: u64,
    },
    /// `has_led`: the others may have had to wait for its link.
    ThinLink {
        transfer_ns: u64,
        has_led: bool,
    },
    OneWayLink {
        sends: bool,
    },
}

impl World {
    /// Does what an illness needs done while all members are healthy.
    pub(super) fn prepare(&mut self, member: usize, illness: Illness) -> Result<(), Violation> {
        match illness {
            Illness::DamagedState | Illness::BadBlocks => self.write_ballast(),
            Illness::OldCopy | Illness::CopyOfOtherMembers | Illness::CopyBeforeVote => {
                self.take_copy(member, illness)
            }
            Illness::FullDisk
            | Illness::SlowDisk
            | Illness::HungDisk
            | Illness::DamagedLog
            | Illness::StartedCopies
            | Illness::Snapshots
            | Illness::LateMember
            | Illness::CrashLoop
            | Illness::ThinLink
            | Illness::OneWayLink => Ok(()),
        }
    }

    /// Makes a member ill.
    pub(super) fn infect(&mut self, member: usize, illness: Illness) -> Result<(), Violation> {
        let rng = &mut self.lasting.rng;
        let patient = match illness {
            Illness::FullDisk => self.take_free_space(member),
            Illness::SlowDisk => Patient::SlowDisk { sync_ns: rng.within(50 * MS, 2 * SECOND) },
            Illness::HungDisk => Patient::HungDisk,
            Illness::DamagedLog => self.damage_log(member),
            Illness::DamagedState => self.damage_state(member),
            Illness::BadBlocks => {
                self.damage_every_state();
                return Ok(());
            }
            Illness::OldCopy => self.put_back(member),
            Illness::CopyOfOtherMembers => self.put_back_first(member),
            Illness::CopyBeforeVote => self.put_back_after_vote(member)?,
            Illness::StartedCopies => return self.start_copies(),
            Illness::Snapshots => return self.restore_snapshots(),
            Illness::LateMember => return self.start_late_member(),
            Illness::CrashLoop => Patient::CrashLoop { dies_at: 0 },
            Illness::ThinLink => self.thin_links(member),
            Illness::OneWayLink => Patient::OneWayLink { sends: rng.chance(500_000) },
        };
        self.lasting.patients.insert(member, patient);
        self.size_disk(member);
        Ok(())
    }

    fn take_free_space(&mut self, member: usize) -> Patient {
        let files = self.members.get(member).map_or_default(|one| one.disk.files());
        let used_bytes: u64 = files.iter().map(|(_, size_bytes)| size_bytes).sum();
        let rng = &mut self.lasting.rng;
        let most_bytes = one_of(rng, &[1, 64 << 10, RESERVE_BYTES, RESERVE_BYTES]);
        let capacity_bytes = used_bytes + rng.below(most_bytes);
        self.harm(member);
        Patient::FullDisk { capacity_bytes }
    }

    /// Allows a member to fail for the rest of the run.
    pub(super) fn harm(&mut self, member: usize) {
        self.lasting.harmed.insert(member);
        self.excused.insert(member);
    }

    /// Gives a member's disk its size, so that the server can measure the free space.
    pub(super) fn size_disk(&self, member: usize) {
        let capacity_bytes = match self.lasting.patients.get(&member) {
            Some(Patient::FullDisk { capacity_bytes }) => Some(*capacity_bytes),
            Some(_) | None => Some(DISK_BYTES),
        };
        if let Some(one) = self.members.get(member) {
            one.disk.set_faults(Faults { capacity_bytes, ..Faults::default() });
        }
    }

    /// Renews the faults that would end by themselves.
    pub(super) fn keep_ill(&mut self) {
        for (member, patient) in self.lasting.patients.clone() {
            let patient = self.renew(member, patient);
            self.lasting.patients.insert(member, patient);
        }
    }

    fn renew(&mut self, member: usize, patient: Patient) -> Patient {
        let until = self.now + RENEWED_NS;
        let Some(one) = self.members.get_mut(member) else { return patient };
        match patient {
            Patient::SlowDisk { sync_ns } => one.slow_disk = (until, sync_ns),
            Patient::LoneCopy { called_by } => one.is_hidden = self.now < called_by,
            Patient::HungDisk => one.hung_until = until,
            Patient::CrashLoop { dies_at } if dies_at <= self.now => {
                self.crash_if_up(member);
                let lifetime_ns = self.lasting.rng.within(LIFETIME_NS.0, LIFETIME_NS.1);
                return Patient::CrashLoop { dies_at: self.now + lifetime_ns };
            }
            Patient::ThinLink { transfer_ns, has_led } => {
                self.tend_thin_links(member);
                let has_led = has_led || self.leader() == Some(member);
                return Patient::ThinLink { transfer_ns, has_led };
            }
            Patient::OneWayLink { sends } => {
                self.cut(until, |from, to| member == if sends { to } else { from });
            }
            Patient::FullDisk { .. } | Patient::ChangedFiles | Patient::CrashLoop { .. } => {}
        }
        patient
    }

    /// Ends the illnesses. Changed files stay as they are: the servers must deal with them.
    pub(super) fn cure(&mut self) {
        for member in std::mem::take(&mut self.lasting.patients).into_keys() {
            self.size_disk(member);
        }
        self.network.heal();
        self.forget_thin_links();
    }
}
