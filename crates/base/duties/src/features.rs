//! The optional features, and the table of those that do not combine.
//!
//! The server's flags, its start, the commands that enable a feature and the manual all read it.

use std::fmt;

use Feature::{
    Accountable, Advice, Archive, Backups, Bft, Discovery, ForcedCluster, HashChecks, JoinedStore,
    NoFsync, Parent, ReadLeases, Regions, Site, Standby, StandbySource, Witness,
};

/// An optional feature of a process or of its cluster. Members exchange the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Raft with signatures.
    Accountable = 0,
    /// Byzantine-safe consensus.
    Bft = 1,
    /// The process is a store without a member.
    JoinedStore = 2,
    /// TiKV's API.
    Regions = 3,
    /// A voter without data.
    Witness = 4,
    /// The cluster is a site.
    Site = 5,
    /// The cluster has at least one site.
    Parent = 6,
    /// The cluster is a standby that has not taken over.
    Standby = 7,
    /// A standby follows this cluster.
    StandbySource = 8,
    /// The continuous backup.
    Archive = 9,
    /// Scheduled backups.
    Backups = 10,
    /// Advice that the operator has asked for.
    Advice = 11,
    /// Reads under the leader's lease.
    ReadLeases = 12,
    /// Periodic comparisons of the members' hashes.
    HashChecks = 13,
    /// A cluster that is forced from one member's data.
    ForcedCluster = 14,
    /// Writes are never synced.
    NoFsync = 15,
    /// Discovery of the initial members.
    Discovery = 16,
}

impl Feature {
    /// The name under which an operator knows it.
    pub fn name(self) -> &'static str {
        match self {
            Accountable => "--consensus accountable",
            Bft => "--consensus bft",
            JoinedStore => "--tikv-join",
            Regions => "--tikv",
            Witness => "a witness",
            Site => "--site-parent",
            Parent => "a parent of sites",
            Standby => "--standby-of-*",
            StandbySource => "the source of a standby",
            Archive => "--archive-to",
            Backups => "--backup-dir",
            Advice => "--advice",
            ReadLeases => "--read-leases",
            HashChecks => "--corrupt-check-time",
            ForcedCluster => "--force-new-cluster",
            NoFsync => "--unsafe-no-fsync",
            Discovery => "--discovery-*",
        }
    }
}

/// Two features that do not combine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureConflict {
    /// The features.
    pub pair: [Feature; 2],
    /// Why they do not.
    pub reason: &'static str,
    /// The way out.
    pub remedy: &'static str,
}

const fn conflict(
    pair: [Feature; 2],
    reason: &'static str,
    remedy: &'static str,
) -> FeatureConflict {
    FeatureConflict { pair, reason, remedy }
}

const UNSIGNED: &str = "regions are not signed";
const UNSCREENED: &str = "the records of sites are not screened";
const UNTRUSTED: &str = "members cannot verify the source's entries";
const NO_FEED: &str = "this mode has no feed of changes";
const NOT_IN_FEED: &str = "the feed of changes does not carry sites";
const NO_KEYS: &str = "a joined store is not a member";
const READ_ONLY: &str = "only its source writes to a standby";

const USE_RAFT: &str = "use a cluster with --consensus raft";
const USE_BACKUPS: &str = "use --backup-dir instead";
const TO_MEMBERS: &str = "give the flag to the members only";
const DROP_FLAG: &str = "drop the flag";
const RESTORE: &str = "restore a backup instead";
const STOP_STANDBY: &str = "stop the standby, wait a minute, and use --backup-dir instead";

/// Every pair that does not combine, in either order. All others do.
pub const FEATURE_CONFLICTS: &[FeatureConflict] = &[
    conflict([JoinedStore, Accountable], UNSIGNED, USE_RAFT),
    conflict([Regions, Accountable], UNSIGNED, USE_RAFT),
    conflict([Witness, Accountable], "it has no entries to sign", "add a full member"),
    conflict([Site, Accountable], UNSCREENED, USE_RAFT),
    conflict([Parent, Accountable], UNSCREENED, USE_RAFT),
    conflict([Standby, Accountable], UNTRUSTED, USE_RAFT),
    conflict([StandbySource, Accountable], NO_FEED, STOP_STANDBY),
    conflict([Archive, Accountable], NO_FEED, USE_BACKUPS),
    conflict([NoFsync, Accountable], "a member must remember what it has signed", DROP_FLAG),
    conflict([ForcedCluster, Accountable], "it rewrites the log", RESTORE),
    conflict([JoinedStore, Bft], UNSIGNED, USE_RAFT),
    conflict([Regions, Bft], UNSIGNED, USE_RAFT),
    conflict([Witness, Bft], "it has no state to certify", "add a full member"),
    conflict([Site, Bft], UNSCREENED, USE_RAFT),
    conflict([Parent, Bft], UNSCREENED, USE_RAFT),
    conflict([Standby, Bft], UNTRUSTED, USE_RAFT),
    conflict([StandbySource, Bft], NO_FEED, USE_BACKUPS),
    conflict([Archive, Bft], NO_FEED, USE_BACKUPS),
    conflict([ForcedCluster, Bft], "one member's word proves nothing", RESTORE),
    conflict([ReadLeases, Bft], "a lease trusts the leader", DROP_FLAG),
    conflict([Advice, Bft], "advisers trust their peers", DROP_FLAG),
    conflict([HashChecks, Bft], "members compare their state at every checkpoint", DROP_FLAG),
    conflict([Site, JoinedStore], NO_KEYS, TO_MEMBERS),
    conflict([Standby, JoinedStore], NO_KEYS, TO_MEMBERS),
    conflict([Archive, JoinedStore], NO_KEYS, TO_MEMBERS),
    conflict([Backups, JoinedStore], NO_KEYS, TO_MEMBERS),
    conflict([Discovery, JoinedStore], NO_KEYS, TO_MEMBERS),
    conflict([ForcedCluster, JoinedStore], NO_KEYS, DROP_FLAG),
    conflict([Parent, Site], "sites do not nest", "add every site to the same parent"),
    conflict([Standby, Site], READ_ONLY, "use two clusters"),
    conflict([StandbySource, Site], NOT_IN_FEED, STOP_STANDBY),
    conflict([Archive, Site], NOT_IN_FEED, USE_BACKUPS),
    conflict([Standby, Parent], READ_ONLY, "let the standby take over first"),
    conflict([StandbySource, Parent], NOT_IN_FEED, STOP_STANDBY),
    conflict(
        [Archive, Parent],
        NOT_IN_FEED,
        "give all members --backup-dir instead, or have no sites",
    ),
    conflict(
        [StandbySource, Regions],
        "a standby does not carry regions",
        "stop the standby, wait a minute, and use --archive-to instead",
    ),
];

impl fmt::Display for FeatureConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = self.pair.map(Feature::name);
        write!(f, "{one} does not work with {other}: {}; {}", self.reason, self.remedy)
    }
}

impl std::error::Error for FeatureConflict {}

/// A set of features, as one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(pub u32);

impl Features {
    /// The set of one feature.
    pub fn of(feature: Feature) -> Self {
        Self(1 << feature as u32)
    }

    /// Adds `feature`.
    #[must_use]
    pub fn with(self, feature: Feature) -> Self {
        self.union(Self::of(feature))
    }

    /// Adds or removes `feature`.
    #[must_use]
    pub fn set(self, feature: Feature, is_on: bool) -> Self {
        if is_on { self.with(feature) } else { Self(self.0 & !Self::of(feature).0) }
    }

    /// The features of both sets.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether `feature` is in the set.
    pub fn has(self, feature: Feature) -> bool {
        self.with(feature) == self
    }

    /// Checks that these features combine with each other.
    ///
    /// # Errors
    /// The first conflict in the table.
    pub fn check(self) -> Result<(), FeatureConflict> {
        self.check_beside(self)
    }

    /// Checks that `feature` combines with each of these.
    ///
    /// # Errors
    /// The first conflict in the table.
    pub fn admit(self, feature: Feature) -> Result<(), FeatureConflict> {
        self.check_beside(Self::of(feature))
    }

    /// Checks that each of these combines with each of `others`.
    ///
    /// # Errors
    /// The first conflict in the table.
    pub fn check_beside(self, others: Self) -> Result<(), FeatureConflict> {
        let found = FEATURE_CONFLICTS.iter().find(|conflict| {
            let [one, other] = conflict.pair;
            (self.has(one) && others.has(other)) || (self.has(other) && others.has(one))
        });
        found.copied().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_conflict_is_listed_once_and_holds_in_both_orders() {
        for conflict in FEATURE_CONFLICTS {
            let [one, other] = conflict.pair;
            let both = Features::of(one).with(other);
            assert_eq!(both.check(), Err(*conflict));
            assert_eq!(Features::of(one).admit(other), Err(*conflict));
            assert_eq!(Features::of(other).admit(one), Err(*conflict));
            assert_eq!(both.set(one, false).check(), Ok(()));
        }
    }
}
