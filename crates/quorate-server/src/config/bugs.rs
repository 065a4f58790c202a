//! Mistakes that were made, here or elsewhere, each behind a switch of one line: so that the judges of simulated servers can be
//! judged. Without the feature `mutants` no switch can be on.

use super::settings::ServerConfig;

/// A mistake in what happens between the core and the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// One of the host's.
    Host(quorate_host::Bug),
    /// One of the request handlers'.
    Handler(quorate_etcd::HandlerBug),
    /// A compaction's hash that fails since a snapshot replaced the state ends the member. Ours.
    StaleHashEnds,
    /// A run's last revision is not told to watches.
    EventsForgotten,
    /// What a deposed leader believes of a lease's end reaches the log.
    /// etcd-semantics#lease-one-leadership.
    RevocationUnbound,
    /// Leases are not read again from a snapshot that was installed.
    LeasesNotReloaded,
    /// A request is refused at once while there is no leader. Ours, after two election timeouts.
    RefusedWithoutLeader,
    /// A member that believes to lead answers linearizable reads without asking anybody.
    ReadUnconfirmed,
    /// Of leases that are renewed together only the first is, and all are told so.
    RenewalsShort,
    /// A proposal whose answer is still open takes up no room: a client that takes its requests back has any number in flight.
    RoomGivenBackEarly,
    /// The room that a proposal takes up is never given back.
    RoomKept,
    /// A call of the leader whose client went away is kept for ever. Ours.
    CallsKept,
    /// A renewal is acknowledged while the log still says how little time the lease had before.
    CheckpointNotTakenBack,
    /// Clients are served from the start on, whatever state there is.
    ServesAtOnce,
    /// A leader ends leases by the clock of a leadership that it had before.
    LessorOfAnyTerm,
    /// Nobody tells the group which directories the members speak from.
    DirectoriesUntold,
    /// A message raises the core's term however far: its own switch 60.
    TermUnbounded,
    /// What is appended is not looked at.
    CommandsUnexamined,
    /// Forwarded proposals are bounded by their number only. Ours.
    ForwardsByNumber,
    /// Every member reads what a write tells, whether anybody waits there or not, and however much it is in one run. Ours.
    RunsUnbounded,
    /// A client keeps an old state, whatever space it takes. Ours, and etcd's.
    ViewsKept,
    /// A read lease counts from the acknowledgement of an entry: the core's own switch 63.
    LeaseFromAcknowledgement,
    /// The leader makes a member change without checking its caller.
    ForwardedCallerTrusted,
    /// A follower is removed without a health check of the voters that remain.
    RemovalUnchecked,
}

impl ServerConfig {
    /// Whether this mistake is made: never, but in a build that judges the judges.
    #[cfg(not(feature = "mutants"))]
    #[allow(clippy::unused_self, reason = "the same call as in a build that makes mistakes")]
    pub(crate) const fn makes(&self, _: Bug) -> bool {
        false
    }

    /// Whether this mistake is made.
    #[cfg(feature = "mutants")]
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        self.breaks.bug == Some(bug)
    }

    /// The switch of the Raft core that is on.
    #[cfg(feature = "mutants")]
    pub(crate) fn core_mutant(&self) -> Option<quorate_raft::Mutant> {
        use quorate_raft::Mutant;
        let switches = [
            (Bug::TermUnbounded, Mutant::TermUnbounded),
            (Bug::LeaseFromAcknowledgement, Mutant::LeaseFromAcknowledgement),
        ];
        switches.into_iter().find(|(bug, _)| self.makes(*bug)).map(|(_, mutant)| mutant)
    }
}
