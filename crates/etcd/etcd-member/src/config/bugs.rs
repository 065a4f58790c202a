//! Injected bugs, each behind a one-line switch, to test the checkers of simulated servers. Without
//! the feature `mutants` no switch can be on.

use super::settings::ServerConfig;

/// An injected bug between the Raft core and the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A bug in the host.
    Host(quorate_host::Bug),
    /// A bug in the request handlers.
    Handler(quorate_etcd_api::HandlerBug),
    /// The member stops when a compaction's hash fails because a snapshot replaced the state.
    StaleHashEnds,
    /// Watches miss a run's last revision.
    EventsForgotten,
    /// A deposed leader's expiry of a lease reaches the log. etcd-semantics#lease-one-leadership.
    RevocationUnbound,
    /// Leases are not read again from a snapshot that was installed.
    LeasesNotReloaded,
    /// A cluster gets its first site whatever other features it has.
    FeaturesUnchecked,
    /// A request is refused at once while there is no leader.
    RefusedWithoutLeader,
    /// A member that considers itself leader answers linearizable reads without confirming its
    /// leadership.
    ReadUnconfirmed,
    /// Only the first lease of a batch is renewed, but all are acknowledged.
    RenewalsShort,
    /// A pending proposal holds no memory budget, so a client that cancels its requests has any
    /// number in flight.
    RoomGivenBackEarly,
    /// A proposal's memory budget is never released.
    RoomKept,
    /// A call to the leader leaks when its client disconnects.
    CallsKept,
    /// A renewal is acknowledged while the log still holds the lease's shorter checkpoint.
    CheckpointNotTakenBack,
    /// Clients are served from the start, before the member has caught up.
    ServesAtOnce,
    /// A leader expires leases by the clock of its earlier leadership.
    LessorOfAnyTerm,
    /// A member neither counts nor checks generations, so an old copy of it votes and serves. Ours.
    GenerationsIgnored,
    /// The members' directories are never proposed to the group.
    DirectoriesUntold,
    /// A message may raise the core's term by any amount (the core's switch 60).
    TermUnbounded,
    /// Commands are appended without validation.
    CommandsUnexamined,
    /// Forwarded proposals are bounded by count only.
    ForwardsByNumber,
    /// Every member builds each write's reply, even without a waiting client, and a run has no
    /// limit in bytes.
    RunsUnbounded,
    /// A client keeps an old view, however much space it pins, as in etcd.
    ViewsKept,
    /// A read lease counts from the acknowledgement of an entry: the core's own switch 63.
    LeaseFromAcknowledgement,
    /// One member's full disk raises the alarm of the whole cluster, and only that member clears
    /// it.
    OneDiskStopsAll,
    /// The leader makes a member change without checking its caller.
    ForwardedCallerTrusted,
    /// Damage in the state's table files ends the member, instead of being repaired.
    StateDamageEnds,
    /// A follower is removed without a health check of the voters that remain.
    RemovalUnchecked,
    /// The archive dates a change by the time at which it was applied again after a crash.
    ArchiveTimesInferred,
    /// The archive's lost and damaged objects are not reported.
    ArchiveLossUnreported,
}

impl ServerConfig {
    /// Whether this bug is injected.
    pub fn makes(&self, bug: Bug) -> bool {
        quorate_probe::injected!(gated self.breaks.bug, bug)
    }

    /// The switch of the Raft core that is on.
    #[cfg(feature = "mutants")]
    pub fn core_mutant(&self) -> Option<quorate_raft::Mutant> {
        use quorate_raft::Mutant;
        let switches = [
            (Bug::TermUnbounded, Mutant::TermUnbounded),
            (Bug::LeaseFromAcknowledgement, Mutant::LeaseFromAcknowledgement),
        ];
        switches.into_iter().find(|(bug, _)| self.makes(*bug)).map(|(_, mutant)| mutant)
    }
}
