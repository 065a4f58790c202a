//! The illnesses of a seed, and the world in which they last.

use crate::{
    cluster::{
        bugs,
        plan::{InjectedFault, Load, MS, Plan, SECOND, one_of, usual_limits},
    },
    rng::Rng,
};

/// The members' `--disk-reserve-bytes`, scaled down like their log segments.
pub(in crate::cluster) const RESERVE_BYTES: u64 = 2 << 20;
/// The share of the seeds without a focus that have the phase, in ppm.
const SHARE_PPM: u32 = 200_000;
/// The label of the stream that picks them. It picks none of the seeds in `seeds/` that are older
/// than the phase, so those keep their meaning.
const SHARE_STREAM: u64 = 0x111_2021;
/// The duration of their safety phase.
const SAFETY_NS: u64 = 5 * SECOND;
/// A quota that no run reaches, so that only a full disk can raise NOSPACE.
const QUOTA_BYTES: u64 = 1 << 30;

/// A fault of one member that lasts for the whole phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Illness {
    /// Another program has filled its disk, to the reserve or to the last byte.
    FullDisk,
    /// Each of its syncs takes up to two seconds.
    SlowDisk,
    /// Its disk completes no call.
    HungDisk,
    /// A bit of its log has flipped.
    DamagedLog,
    /// A bit of its state has flipped.
    DamagedState,
    /// Every member has a bad block in its state, each under another key. All count as healthy.
    BadBlocks,
    /// Its volume is put back to a recent copy.
    OldCopy,
    /// Its volume is put back to when it was alone, or the cluster had another member.
    CopyOfOtherMembers,
    /// Its volume is put back to before a vote, and it first meets a member that missed the
    /// election.
    CopyBeforeVote,
    /// Copies of running members are started beside them. All count as healthy.
    StartedCopies,
    /// All volumes are put back to snapshots of different times. Then all count as healthy.
    Snapshots,
    /// A majority is put back, and serves before the member starts that has seen it later.
    LateMember,
    /// Its process dies within seconds of each start.
    CrashLoop,
    /// Its links are so thin that a large entry takes longer than any timeout.
    ThinLink,
    /// It only sends, or only receives.
    OneWayLink,
}

impl Illness {
    /// The illnesses that seeds draw.
    pub(super) const DRAWN: &[Self] = &[
        Self::FullDisk,
        Self::SlowDisk,
        Self::HungDisk,
        Self::DamagedLog,
        Self::DamagedState,
        Self::BadBlocks,
        Self::OldCopy,
        Self::CopyOfOtherMembers,
        Self::CopyBeforeVote,
        Self::CrashLoop,
        Self::ThinLink,
        Self::OneWayLink,
        Self::StartedCopies,
        Self::Snapshots,
        Self::LateMember,
    ];

    /// Its name in a run's summary.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::FullDisk => "full_disk",
            Self::SlowDisk => "slow_disk",
            Self::HungDisk => "hung_disk",
            Self::DamagedLog => "damaged_log",
            Self::DamagedState => "damaged_state",
            Self::BadBlocks => "bad_blocks",
            Self::OldCopy => "old_copy",
            Self::CopyOfOtherMembers => "copy_of_other_members",
            Self::CopyBeforeVote => "copy_before_vote",
            Self::StartedCopies => "started_copies",
            Self::Snapshots => "snapshots",
            Self::LateMember => "late_member",
            Self::CrashLoop => "crash_loop",
            Self::ThinLink => "thin_link",
            Self::OneWayLink => "one_way_link",
        }
    }

    /// Whether it involves the other members, so that none of them can have an illness too.
    fn is_exclusive(self) -> bool {
        matches!(
            self,
            Self::BadBlocks
                | Self::CopyOfOtherMembers
                | Self::CopyBeforeVote
                | Self::StartedCopies
                | Self::Snapshots
                | Self::LateMember
        )
    }
}

impl Plan {
    /// Whether the run has the phase of lasting faults.
    pub(in crate::cluster) fn has_lasting_faults(&self) -> bool {
        !self.illnesses.is_empty()
    }

    /// Whether a seed that is left to itself gets the phase.
    pub(in crate::cluster) fn draws_lasting_faults(&self) -> bool {
        match self.mutant {
            0 => self.focus.is_none() && Rng::fork(self.seed, SHARE_STREAM).chance(SHARE_PPM),
            mutant => bugs::illnesses(mutant).is_some(),
        }
    }

    /// Adds the phase, unless the plan has it.
    pub(in crate::cluster) fn add_lasting_faults(&mut self) {
        if self.has_lasting_faults() {
            return;
        }
        let rng = &mut Rng::fork(self.seed, 0x111_0003);
        let kinds = bugs::illnesses(self.mutant).unwrap_or(Illness::DRAWN);
        if let Some(first) = rng.pick(kinds).copied() {
            self.add_illness(first, rng);
        }
    }

    /// Adds the phase with the illness `first`. A cluster of five gets a second one.
    pub(super) fn add_illness(&mut self, first: Illness, rng: &mut Rng) {
        self.illnesses = vec![first];
        self.remove_other_delays();
        if !first.is_exclusive() {
            let mut others = Illness::DRAWN.to_vec();
            others.retain(|other| !other.is_exclusive());
            self.illnesses.extend(rng.pick(&others));
        }
        if first == Illness::CopyOfOtherMembers {
            let was_alone = rng.chance(500_000);
            self.members = if was_alone { 1 } else { 3 };
            self.joins = if was_alone { 2 } else { 1 };
        }
        if self.illnesses.contains(&Illness::ThinLink) {
            // As on TCP. An append that overtakes another is rejected, and the resends of the
            // backlog would need more than the link carries.
            self.network.overtakes = false;
        }
        if matches!(first, Illness::CopyBeforeVote | Illness::LateMember) {
            self.members = 3;
        }
        if matches!(first, Illness::StartedCopies | Illness::Snapshots) {
            self.members = self.members.max(3);
        }
        if first == Illness::BadBlocks {
            self.initial_level = quorate_etcd_kv::COMMAND_VERSION;
        }
        if first == Illness::BadBlocks || self.illnesses.contains(&Illness::DamagedState) {
            // Small memtables soon put the keys into table files, with a block for each.
            self.memtable_bytes = 2_000;
        }
        self.load.pause_ns = one_of(rng, &[500, 1_000]) * MS;
    }

    /// Removes whatever else may keep a client waiting, so that the bound on pauses can be tight,
    /// and the load that would only make the run longer.
    fn remove_other_delays(&mut self) {
        self.focus = None;
        self.safety_ns = SAFETY_NS;
        self.faults.retain(|fault| *fault != InjectedFault::Wipe);
        self.groups = 0;
        self.joins = 0;
        self.has_witness = false;
        self.heartbeat_ns = 100 * MS;
        self.election_ns = SECOND;
        self.network.delay_least_ns = self.network.delay_least_ns.min(MS);
        self.network.bytes_per_second = None;
        self.install_ns = self.install_ns.min(300 * MS);
        self.job_delay_ns = self.job_delay_ns.min(100 * MS);
        self.limits = usual_limits();
        self.lower_limits = None;
        self.quota_bytes = QUOTA_BYTES;
        self.load = Load {
            clients: 2,
            watchers: self.load.watchers.min(1),
            lessees: self.load.lessees.min(1),
            appenders: self.load.appenders.min(1),
            slow_readers: 0,
            askers_of_much: 0,
            has_warden: false,
            has_landlord: false,
            finalizes: false,
            ..self.load
        };
    }
}
