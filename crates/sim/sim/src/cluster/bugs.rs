//! Injected bugs between the core and the clients, by their number in [`mutants`](crate::mutants).

#[cfg(feature = "mutants")]
use quorate_etcd_api::HandlerBug;
#[cfg(feature = "mutants")]
use quorate_etcd_server::Bug;
use quorate_etcd_server::ServerConfig;
#[cfg(feature = "mutants")]
use quorate_host::Bug as HostBug;
use quorate_vfs::MemoryVfs;

use super::{focus::Focus, lasting::Illness, plan::InjectedFault};

/// The first number of a bug that only a world of whole servers can show.
pub(crate) const FIRST: u16 = 200;

/// A bug in snapshot installation, which needs its own plan.
pub(super) const OF_INSTALLS: u16 = 210;

/// A bug of the disk: salts are predictable.
const GUESSED_SALTS: u16 = 211;

/// A member's disk. With predictable salts, a client that forges log headers uses the right one.
pub(super) fn disk(mutant: u16, seed: u64) -> MemoryVfs {
    if mutant == GUESSED_SALTS { MemoryVfs::predictable() } else { MemoryVfs::with_seed(seed) }
}

/// A bug of the transport: a frame's checksum is not verified.
pub(super) const UNCHECKED_FRAMES: u16 = 275;

/// A bug of a leader whose apply side is stalled.
pub(super) const OF_LEADERSHIPS: u16 = 241;

/// A bug of members that have just started, most likely when all restart at once.
const OF_STARTS: u16 = 242;

/// A bug that needs several groups.
pub(super) const OF_GROUPS: u16 = 280;

/// A bug of members that read and write more than they account for.
pub(super) const OF_READS: u16 = 276;

/// A bug that only a slow reader exposes.
pub(super) const OF_VIEWS: u16 = 244;

/// A bug of proposals that other members forward.
pub(super) const OF_FORWARDS: u16 = 254;

/// A bug that shows when a snapshot replaces a state that is still being read.
pub(super) const OF_REPLACED_STATES: u16 = 243;

/// A restore leaves the state at the first feature level.
pub(super) const RESTORE_STORES_NO_LEVEL: u16 = 310;

/// A command enables a feature that ends another.
pub(super) const FEATURES_UNCHECKED: u16 = 311;

/// A recovery takes no floors of ids from the surviving data.
pub(super) const RECOVERY_IGNORES_DATA: u16 = 312;

/// The archive dates a change by the time at which it was applied again.
pub(super) const ARCHIVE_TIMES_INFERRED: u16 = 313;

/// The archive's lost and damaged objects are no finding.
pub(super) const ARCHIVE_LOSS_UNREPORTED: u16 = 314;

/// A bug of the transport: a connection that moves data but no pong counts as dead.
pub(super) const ONLY_PONGS_COUNT: u16 = 323;

/// A bug that needs overlapping syncs.
pub(super) const OF_OVERLAPS: u16 = 330;

/// The bugs that only a faulty target exposes.
pub(super) const OF_ARCHIVES: [u16; 2] = [ARCHIVE_TIMES_INFERRED, ARCHIVE_LOSS_UNREPORTED];

/// The bugs that only an operator's acts expose.
pub(super) const OF_OPERATIONS: [u16; 5] = [
    RESTORE_STORES_NO_LEVEL,
    FEATURES_UNCHECKED,
    RECOVERY_IGNORES_DATA,
    ARCHIVE_TIMES_INFERRED,
    ARCHIVE_LOSS_UNREPORTED,
];

/// The focus that a bug needs.
pub(super) fn focus(mutant: u16) -> Option<Focus> {
    match mutant {
        290..300 => Some(Focus::Access),
        300 => Some(Focus::WatchSteps),
        301 | 304 => Some(Focus::MembershipRestarts),
        302 => Some(Focus::LateAnswers),
        303 => Some(Focus::MovingBase),
        _ => None,
    }
}

/// The lasting faults that a bug needs.
pub(super) fn illnesses(mutant: u16) -> Option<&'static [Illness]> {
    match mutant {
        320 => Some(&[Illness::FullDisk]),
        321 => Some(&[Illness::CopyOfOtherMembers, Illness::CopyBeforeVote, Illness::OldCopy]),
        322 => Some(&[Illness::BadBlocks]),
        ONLY_PONGS_COUNT => Some(&[Illness::ThinLink]),
        324 => Some(&[Illness::StartedCopies]),
        325 => Some(&[Illness::LateMember]),
        326 | 327 | 329 => Some(&[Illness::Snapshots]),
        328 => Some(&[Illness::CopyBeforeVote]),
        _ => None,
    }
}

/// The faults for a bug that needs its own set.
pub(super) fn faults(mutant: u16) -> Option<Vec<InjectedFault>> {
    match mutant {
        OF_INSTALLS => Some(vec![InjectedFault::Strand, InjectedFault::InstallCut]),
        OF_LEADERSHIPS => Some(vec![InjectedFault::Depose]),
        OF_VIEWS => Some(vec![InjectedFault::Pause]),
        OF_OVERLAPS => Some(vec![InjectedFault::Crash]),
        OF_STARTS => Some(vec![InjectedFault::CrashAll]),
        GUESSED_SALTS => {
            Some(vec![InjectedFault::Forge, InjectedFault::Forge, InjectedFault::Crash])
        }
        _ => None,
    }
}

/// The fault that exposes a bug, in addition to the usual ones.
pub(super) fn further_fault(mutant: u16) -> Option<InjectedFault> {
    match mutant {
        202 => Some(InjectedFault::Depose),
        220 | 221 => Some(InjectedFault::Wipe),
        222 => Some(InjectedFault::WildTerm),
        223 => Some(InjectedFault::BadProposal),
        224 => Some(InjectedFault::Mislabel),
        _ => None,
    }
}

/// Every bug and its number.
#[cfg(feature = "mutants")]
const BUGS: &[(u16, Bug)] = &[
    (200, Bug::StaleHashEnds),
    (201, Bug::EventsForgotten),
    (202, Bug::RevocationUnbound),
    (203, Bug::Host(HostBug::CheckpointUnsynced)),
    (204, Bug::LeasesNotReloaded),
    (205, Bug::ReadUnconfirmed),
    (206, Bug::Host(HostBug::CheckpointOvertaken)),
    (OF_INSTALLS, Bug::Host(HostBug::InstallByIndex)),
    (260, Bug::RenewalsShort),
    (250, Bug::RoomGivenBackEarly),
    (251, Bug::RoomKept),
    (273, Bug::CallsKept),
    (274, Bug::Host(HostBug::UnwantedKept)),
    (240, Bug::CheckpointNotTakenBack),
    (OF_LEADERSHIPS, Bug::LessorOfAnyTerm),
    (OF_STARTS, Bug::ServesAtOnce),
    (230, Bug::Host(HostBug::RaftWaitsForDisk)),
    (231, Bug::Host(HostBug::DeafWhileInstalling)),
    (232, Bug::RefusedWithoutLeader),
    (OF_REPLACED_STATES, Bug::Host(HostBug::ReplacedStateCloses)),
    (220, Bug::Host(HostBug::WipedReadmitted)),
    (221, Bug::DirectoriesUntold),
    (222, Bug::TermUnbounded),
    (223, Bug::CommandsUnexamined),
    (224, Bug::Host(HostBug::SnapshotUnchecked)),
    (OF_GROUPS, Bug::Host(HostBug::GroupsMixed)),
    (OF_VIEWS, Bug::ViewsKept),
    (OF_READS, Bug::RunsUnbounded),
    (252, Bug::Host(HostBug::ChunksReadAtOnce)),
    (253, Bug::Host(HostBug::RaftReadsLog)),
    (OF_FORWARDS, Bug::ForwardsByNumber),
    (290, Bug::ServesAtOnce),
    (291, Bug::Handler(HandlerBug::BackupUnconfirmed)),
    (292, Bug::Handler(HandlerBug::CheckedAtHeadersOnly)),
    (293, Bug::Handler(HandlerBug::WatchOutlivesPermission)),
    (294, Bug::ForwardedCallerTrusted),
    (300, Bug::Handler(HandlerBug::WatchViewBeforePull)),
    (301, Bug::Host(HostBug::LastMembershipForgotten)),
    (302, Bug::LeaseFromAcknowledgement),
    (303, Bug::Host(HostBug::MovedBasePatched)),
    (304, Bug::RemovalUnchecked),
    (FEATURES_UNCHECKED, Bug::FeaturesUnchecked),
    (ARCHIVE_TIMES_INFERRED, Bug::ArchiveTimesInferred),
    (ARCHIVE_LOSS_UNREPORTED, Bug::ArchiveLossUnreported),
    (320, Bug::OneDiskStopsAll),
    (321, Bug::GenerationsIgnored),
    (322, Bug::StateDamageEnds),
    (324, Bug::Host(HostBug::UnreachedStartStored)),
    (325, Bug::Host(HostBug::OnePeerOutweighsMajority)),
    (326, Bug::Host(HostBug::GivesWayAtOnce)),
    (327, Bug::Host(HostBug::NeverReturns)),
    (328, Bug::Host(HostBug::ReturnsWithoutAllVoters)),
    (329, Bug::Host(HostBug::ReturnsWithoutFloors)),
    (OF_OVERLAPS, Bug::Host(HostBug::DurableAtNextSync)),
];

/// Enables a bug, in a build with the `mutants` feature.
#[cfg(feature = "mutants")]
pub(super) fn switch_on(config: &mut ServerConfig, number: u16) {
    let bug = BUGS.iter().find(|(known, _)| *known == number).map(|(_, bug)| *bug);
    config.breaks.bug = bug;
}

/// Does nothing: this build has no injected bugs.
#[cfg(not(feature = "mutants"))]
pub(super) const fn switch_on(_: &mut ServerConfig, _: u16) {}
