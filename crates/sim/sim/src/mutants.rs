//! Known bugs, injected one at a time to test the checkers: a checker that never fails proves
//! nothing.
//!
//! The core's bugs are the [`Mutant`]s of `quorate-raft`: hooks in its `injected` module, compiled
//! only with the feature `mutants` and selected by `Config::mutant`. A driver's bugs, numbered from
//! 100, are switches in [`world`](crate::core::world). The bugs between the core and the clients,
//! numbered from 200, are switches in `quorate-etcd-server` under the same feature; they need a
//! [world of whole servers](crate::cluster).

use quorate_raft::Mutant;

use crate::cluster;
use crate::core::world::Judge;
use crate::core::{self, Options};

/// Bugs of a driver, by number.
pub(crate) mod driver {
    /// Messages leave before the writes they wait for are durable.
    pub(crate) const HASTY_SEND: u16 = 100;
    /// The last sync before a crash was a lie.
    pub(crate) const LYING_SYNC: u16 = 101;
    /// Term and vote are never written.
    pub(crate) const NO_HARD_STATE: u16 = 102;
    /// The applied index is saved without the data.
    pub(crate) const APPLIED_APART: u16 = 103;
    /// Two writes reach the disk in the wrong order.
    pub(crate) const OUT_OF_ORDER: u16 = 104;
    /// A restart takes the log's last entry for a torn tail.
    pub(crate) const LOSE_TAIL: u16 = 105;
    /// A snapshot holds less than it claims.
    pub(crate) const OLD_SNAPSHOT: u16 = 106;
    /// A restart takes a damaged record in the middle of the log for its end.
    pub(crate) const TORN_FOR_DAMAGED: u16 = 107;
    /// A voter whose disk was wiped starts again under its id.
    pub(crate) const REJOIN_WIPED: u16 = 108;
    /// A frame's checksum is not verified.
    pub(crate) const BAD_FRAME: u16 = 109;
}

/// A bug that can be injected, in any layer.
#[derive(Clone, Copy, Debug)]
pub struct KnownBug {
    /// Its number.
    pub number: u16,
    /// A description of the bug.
    pub title: &'static str,
    /// The project that had it, or the rule of the paper that it breaks.
    pub source: &'static str,
}

impl KnownBug {
    /// Whether only whole servers can have it.
    pub fn is_of_servers(&self) -> bool {
        self.number >= cluster::bugs::FIRST
    }
}

const fn of(number: u16, title: &'static str, source: &'static str) -> KnownBug {
    KnownBug { number, title, source }
}

/// All bugs: those of the core, of its drivers, and of whole servers.
pub fn catalogue() -> impl Iterator<Item = KnownBug> {
    // Only a world of whole servers exposes the exhaustion of terms, as number 222, and a lease
    // that begins too late (63), as 302. The explorer checks witnesses.
    let is_for_others = |mutant: Mutant| {
        matches!(mutant, Mutant::TermUnbounded | Mutant::WitnessKnowsMost) || mutant.id() == 63
    };
    let cores = Mutant::ALL.iter().filter(move |mutant| !is_for_others(**mutant));
    let cores = cores.map(|mutant| of(mutant.id(), mutant.title(), mutant.source()));
    cores.chain(OUTSIDE_THE_CORE.iter().copied())
}

const OUTSIDE_THE_CORE: &[KnownBug] = &[
    of(driver::HASTY_SEND, "messages do not wait for their writes", "openraft, io_ordering"),
    of(
        driver::LYING_SYNC,
        "a sync returns before the data is safe",
        "etcd#14370; Rebello, ATC 2020",
    ),
    of(driver::NO_HARD_STATE, "term and vote are never synced", "Raft paper, figure 2"),
    of(driver::APPLIED_APART, "applied index and data are not one write", "etcd#13766"),
    of(driver::OUT_OF_ORDER, "writes reach the disk out of order", "openraft#1960"),
    of(driver::LOSE_TAIL, "a good last record is taken for a torn one", "Alagappan, FAST 2018"),
    of(
        driver::OLD_SNAPSHOT,
        "a snapshot is taken of an older state than it says",
        "dragonboat#369",
    ),
    of(
        driver::TORN_FOR_DAMAGED,
        "a damaged record in the middle of the log is taken for its end",
        "Alagappan, FAST 2018",
    ),
    of(
        driver::REJOIN_WIPED,
        "a voter whose disk was wiped comes back under its id",
        "Raft paper, figure 2: state must persist",
    ),
    of(
        driver::BAD_FRAME,
        "a frame's checksum is not looked at",
        "what checksums on frames are for",
    ),
    of(200, "a hash of a replaced state ends the member", "Quorate, 306243d"),
    of(201, "a watch is not told of a run's last revision", "etcd API guarantees: reliable"),
    of(202, "a deposed leader's end of a lease reaches the log", "etcd#15247"),
    of(203, "the log is cut behind a state that is not durable", "etcd#13766"),
    of(204, "leases are not read again from a snapshot", "etcd#13205"),
    of(205, "a read is answered without asking anybody", "etcd before 2.3; Jepsen 2014"),
    of(206, "a checkpoint claims what was applied while it was written", "as etcd#13766"),
    of(210, "after a crash in an install, log and state are compared by index alone", "Quorate"),
    of(211, "whoever forges headers of the log knows its salt", "Quorate"),
    of(260, "of leases renewed together only the first is", "this code, when it learnt to"),
    of(250, "a request that was taken back takes up no room", "CVE-2023-44487, rapid reset"),
    of(251, "what a request takes up is not given back", "Quorate, hash and snapshot floods"),
    of(
        273,
        "a call of the leader outlives its client",
        "Quorate, before its counts were looked at",
    ),
    of(
        274,
        "a snapshot that nobody wants stays on the disk",
        "Quorate, before its counts were looked at",
    ),
    of(
        280,
        "committed entries go to another group's state machine",
        "what many groups in one process are for",
    ),
    of(275, "a frame's checksum is not looked at", "what checksums on frames are for"),
    of(276, "what small requests read and write again is not counted", "Quorate, 13 MB to 1 GB"),
    of(240, "a renewal leaves the lease's checkpoint in the log", "etcd#13294"),
    of(241, "a leader ends leases by the clock of an earlier leadership", "etcd#15247"),
    of(230, "nothing is heard while the log is written", "Quorate, hung disks"),
    of(231, "nothing is heard while a snapshot is installed", "Quorate, installs"),
    of(232, "a request is refused for want of a leader while its time runs", "Quorate"),
    of(242, "a member serves clients before it has replayed its log", "Quorate"),
    of(243, "a state that a snapshot replaces is closed under its readers", "Quorate"),
    of(
        244,
        "a client keeps an old state, whatever space it takes",
        "Quorate, 71 to 286 MB past 40",
    ),
    of(220, "a voter whose disk was wiped comes back under its id", "etcd#11410"),
    of(221, "the group never hears which directories its members speak from", "Quorate"),
    of(222, "one message uses up the terms", "Quorate"),
    of(223, "a leader appends what nobody can apply", "Quorate"),
    of(224, "a snapshot is taken for what its sender says it is", "Quorate"),
    of(252, "the state is read by whoever brings a chunk's acknowledgement", "Quorate"),
    of(253, "the Raft side reads entries that are no longer in memory itself", "Quorate"),
    of(254, "forwarded proposals are bounded by their number only", "Quorate"),
    of(290, "a member judges callers by its state before it has caught up", "Quorate, 0.1.3"),
    of(291, "a backup is older than its call", "Quorate, 0.1.3"),
    of(292, "a caller is checked only when its headers arrive", "Quorate, 0.1.3"),
    of(293, "a watch outlives its permission", "Quorate"),
    of(294, "the leader does not check the caller of a member change", "Quorate, 0.1.3"),
    of(300, "a watch takes its view of the state before it pulls revisions", "Quorate"),
    of(301, "a restart forgets a membership entry that was applied last", "Quorate"),
    of(302, "a read lease counts from the acknowledgement", "thesis 6.4.1"),
    of(303, "a snapshot's difference is applied to a state that has moved", "Quorate"),
    of(304, "a member is removed just after others have died", "Quorate, 0.1.3"),
    of(310, "a restore lowers the feature level", "Quorate, 0.2.0"),
    of(311, "adding a site ends the archive and the standby", "Quorate, 0.2.0"),
    of(312, "a recovery gives out a keyspace's id again", "Quorate, 0.2.0"),
    of(313, "the archive dates a change by its replay after a crash", "Quorate, 0.2.0"),
    of(314, "the archive's lost past is not reported", "Quorate, 0.2.0"),
    of(320, "one member's full disk stops the writes of all", "Quorate, 0.5.0"),
    of(321, "a member runs on from an old copy of its volume", "Quorate, 0.5.0"),
    of(322, "a bad block of the state ends the member", "Quorate, 0.5.0"),
    of(323, "a connection is dead without a pong, however much data it moves", "Quorate, 0.5.0"),
    of(324, "a started copy makes its running member an old copy", "Quorate, 0.6.0"),
    of(325, "one peer's word takes the votes of a majority that serves", "Quorate, 0.6.0"),
    of(326, "an old copy ends although nobody can replace it", "Quorate, 0.6.0"),
    of(327, "snapshots of different times never serve", "Quorate, 0.6.0"),
    of(328, "an old copy votes again while a voter is absent", "Raft paper, figure 2"),
    of(329, "an old copy elects a log that lacks what it acknowledged", "Raft paper, 5.4.1"),
    of(330, "a batch counts as durable when the next one's sync begins", "Raft paper, figure 2"),
];

/// The detection of a mutant.
#[derive(Clone, Copy, Debug)]
pub struct Caught {
    /// The violated property.
    pub judge: Judge,
    /// The failing seed.
    pub seed: u64,
    /// The number of seeds that were run, including that one.
    pub seeds: u64,
}

/// Runs seeds with a bug switched on until one fails.
pub fn hunt(
    mutant: KnownBug,
    first_seed: u64,
    seeds_max: u64,
    options: &Options,
) -> Option<Caught> {
    let options = Options { mutant: mutant.number, ..options.clone() };
    (0..seeds_max).find_map(|number| {
        let seed = first_seed.wrapping_add(number);
        let outcome = if mutant.is_of_servers() {
            cluster::run_seed(seed, &options)
        } else {
            core::run_seed(seed, &options)
        };
        let failure = outcome.failure?;
        Some(Caught { judge: failure.judge, seed, seeds: number + 1 })
    })
}
