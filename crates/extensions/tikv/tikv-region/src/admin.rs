//! Splits and merges, as entries of a region's log.
//!
//! A **split** is one entry. The parent keeps the rightmost part, so a load that appends keys keeps
//! its leader.
//!
//! A **merge** is a two-phase commit between two logs. The *target* absorbs its neighbour, the
//! *source*, and the target's log alone decides the outcome:
//!
//! ```text
//! target:  BeginMerge ------------------+--> CommitMerge
//!              |                        |
//!              |    every store holds   +--> AbortMerge ---------------> EndMerge
//!              v    the frozen source            |                          ^
//! source:   Freeze -----durably---------^        +--> Thaw --epoch changed--+
//! ```
//!
//! The commit waits for every store, so each replica of the target finds the source's final data
//! beside it and no entries pass between the logs. The price is that a merge is aborted while a
//! store is down. The target keeps an abort on record until the source's epoch has changed, which
//! bars a late `Freeze`. `CockroachDB`'s range merges wait for all replicas in the same way.
//!
//! Membership entries take effect when they are appended and can't be refused here. A leader
//! therefore appends none while a merge is on record or one of these commands is in flight.

use bytes::Bytes;
use quorate_raft::{Index, Membership};
use serde::{Deserialize, Serialize};

use crate::{BOUNDARY_BYTES_MAX, PLACEMENT_REGION, RegionDescriptor, RegionEpoch, RegionId};

/// The most regions that one split makes.
pub const SPLIT_KEYS_MAX: usize = 512;

/// Names one attempt to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeAttempt {
    /// The absorbing region.
    pub target: RegionId,
    /// The index of `BeginMerge` in the target's log.
    pub index: Index,
}

/// The target's record of a merge attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeIntent {
    /// The attempt.
    pub attempt: MergeAttempt,
    /// The source. It can be frozen only at this epoch.
    pub source: RegionDescriptor,
}

/// A region's part in a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeState {
    /// It has none.
    #[default]
    Idle,
    /// The target waits for the source to freeze, and keeps serving its own range.
    Absorbing(Box<MergeIntent>),
    /// The target has given up and waits for the source to thaw.
    Aborted(Box<MergeIntent>),
    /// The source serves nothing, and its data and replicas don't change.
    Frozen(MergeAttempt),
}

/// The replicated state of a region, apart from its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionState {
    /// Range, epoch and replicas.
    pub descriptor: RegionDescriptor,
    /// Its part in a merge.
    pub merge: MergeState,
}

/// A log entry that concerns the region rather than its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminCommand {
    /// Cuts the range.
    Split {
        /// The epoch that the proposer saw.
        epoch: RegionEpoch,
        /// Each new region's end key and id. The keys ascend.
        children: Vec<(Bytes, RegionId)>,
    },
    /// The target begins to absorb a neighbour.
    BeginMerge {
        /// The target's epoch that the proposer saw.
        epoch: RegionEpoch,
        /// The neighbour.
        source: RegionDescriptor,
    },
    /// The source stops serving.
    Freeze {
        /// The source's epoch in the target's intent.
        epoch: RegionEpoch,
        /// The attempt.
        attempt: MergeAttempt,
    },
    /// The target takes over the source's range.
    CommitMerge(MergeAttempt),
    /// The target gives up.
    AbortMerge(MergeAttempt),
    /// The source serves again, or is barred from freezing for this attempt.
    Thaw {
        /// The source's epoch in the target's intent.
        epoch: RegionEpoch,
        /// The attempt.
        attempt: MergeAttempt,
    },
    /// The target forgets an aborted attempt.
    EndMerge(MergeAttempt),
    /// Every replica computes a checksum of its data at this index.
    Checksum,
}

/// The reason why an [`AdminCommand`] has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminRefusal {
    /// The region has changed since the command was made.
    #[error("the region has changed")]
    Outdated,
    /// A merge or a change of replicas has to end first.
    #[error("the region is being merged or moved")]
    Busy,
    /// The command can't apply to this region.
    #[error("{0}")]
    Invalid(&'static str),
}

/// The outcome of an [`AdminCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The region afterwards.
    pub state: RegionState,
    /// The regions that a split made, in key order.
    pub created: Vec<RegionDescriptor>,
    /// The merge that was committed.
    pub absorbed: Option<MergeIntent>,
}

impl RegionState {
    /// A region that takes part in no merge.
    pub fn new(descriptor: RegionDescriptor) -> Self {
        Self { descriptor, merge: MergeState::Idle }
    }

    /// Whether it is the frozen source of a merge.
    pub fn is_frozen(&self) -> bool {
        matches!(self.merge, MergeState::Frozen(_))
    }

    /// Whether it is the target of `attempt` and has not decided it.
    pub fn is_absorbing(&self, attempt: MergeAttempt) -> bool {
        matches!(&self.merge, MergeState::Absorbing(intent) if intent.attempt == attempt)
    }

    /// The region after a membership entry.
    #[must_use]
    pub fn with_members(&self, members: Membership) -> Self {
        let mut next = self.clone();
        next.descriptor.members = members;
        next.descriptor.epoch.conf_version += 1;
        next
    }

    /// The outcome of `command` at `index`. Every replica comes to the same one.
    pub fn apply(&self, index: Index, command: &AdminCommand) -> Result<Transition, AdminRefusal> {
        let mut next = Transition { state: self.clone(), created: Vec::new(), absorbed: None };
        let Self { descriptor, merge } = &mut next.state;
        match (command, &self.merge) {
            (AdminCommand::Split { epoch, children }, _) => {
                self.check_idle_at(*epoch)?;
                next.created = split(descriptor, children)?;
            }
            (AdminCommand::BeginMerge { epoch, source }, _) => {
                self.check_idle_at(*epoch)?;
                check_mergeable(descriptor, source)?;
                let attempt = MergeAttempt { target: descriptor.id, index };
                *merge =
                    MergeState::Absorbing(MergeIntent { attempt, source: source.clone() }.into());
            }
            (AdminCommand::Freeze { epoch, attempt }, _) => {
                self.check_idle_at(*epoch)?;
                *merge = MergeState::Frozen(*attempt);
            }
            (AdminCommand::CommitMerge(attempt), MergeState::Absorbing(intent))
                if intent.attempt == *attempt =>
            {
                absorb(descriptor, &intent.source);
                *merge = MergeState::Idle;
                next.absorbed = Some(MergeIntent::clone(intent));
            }
            (AdminCommand::AbortMerge(attempt), MergeState::Absorbing(intent))
                if intent.attempt == *attempt =>
            {
                *merge = MergeState::Aborted(intent.clone());
            }
            (AdminCommand::EndMerge(attempt), MergeState::Aborted(intent))
                if intent.attempt == *attempt =>
            {
                *merge = MergeState::Idle;
            }
            (AdminCommand::Thaw { attempt, .. }, MergeState::Frozen(frozen)) => {
                if frozen != attempt {
                    return Err(AdminRefusal::Busy);
                }
                descriptor.epoch.version += 1;
                *merge = MergeState::Idle;
            }
            (AdminCommand::Thaw { epoch, .. }, _) if *epoch == descriptor.epoch => {
                descriptor.epoch.version += 1;
            }
            (AdminCommand::Checksum, _) => {}
            (
                AdminCommand::CommitMerge(_)
                | AdminCommand::AbortMerge(_)
                | AdminCommand::EndMerge(_)
                | AdminCommand::Thaw { .. },
                _,
            ) => return Err(AdminRefusal::Outdated),
        }
        Ok(next)
    }

    fn check_idle_at(&self, epoch: RegionEpoch) -> Result<(), AdminRefusal> {
        if !self.descriptor.has_range() {
            Err(AdminRefusal::Invalid("the placement region neither splits nor merges"))
        } else if epoch != self.descriptor.epoch {
            Err(AdminRefusal::Outdated)
        } else if self.merge != MergeState::Idle
            || !self.descriptor.members.voters_outgoing.is_empty()
        {
            Err(AdminRefusal::Busy)
        } else {
            Ok(())
        }
    }
}

fn split(
    parent: &mut RegionDescriptor,
    children: &[(Bytes, RegionId)],
) -> Result<Vec<RegionDescriptor>, AdminRefusal> {
    if !(1..=SPLIT_KEYS_MAX).contains(&children.len()) {
        return Err(AdminRefusal::Invalid("a split takes 1 to 512 keys"));
    }
    parent.epoch.version += children.len() as u64;
    let mut created: Vec<RegionDescriptor> = Vec::with_capacity(children.len());
    for (key, id) in children {
        if *key == parent.start || !parent.contains(key) {
            return Err(AdminRefusal::Invalid("split keys must ascend strictly inside the region"));
        }
        if key.len() > BOUNDARY_BYTES_MAX {
            return Err(AdminRefusal::Invalid("a split key is too long"));
        }
        if *id <= PLACEMENT_REGION
            || *id == parent.id
            || created.iter().any(|child| child.id == *id)
        {
            return Err(AdminRefusal::Invalid("a new region needs an unused id"));
        }
        created.push(RegionDescriptor { id: *id, end: key.clone(), ..parent.clone() });
        parent.start = key.clone();
    }
    Ok(created)
}

fn check_mergeable(
    target: &RegionDescriptor,
    source: &RegionDescriptor,
) -> Result<(), AdminRefusal> {
    if let Some(problem) = source.problem() {
        Err(AdminRefusal::Invalid(problem))
    } else if source.id == target.id || !target.is_adjacent(source) {
        Err(AdminRefusal::Invalid("only neighbours can merge"))
    } else if !target.has_only_voters() || !source.has_only_voters() {
        Err(AdminRefusal::Busy)
    } else if target.voter_stores() != source.voter_stores() {
        Err(AdminRefusal::Invalid("only regions on the same stores can merge"))
    } else {
        Ok(())
    }
}

fn absorb(target: &mut RegionDescriptor, source: &RegionDescriptor) {
    if source.start < target.start {
        target.start = source.start.clone();
    } else {
        target.end = source.end.clone();
    }
    target.epoch.version = target.epoch.version.max(source.epoch.version) + 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{StoreId, descriptor::tests::bootstrapped};

    const FIRST: RegionEpoch = RegionEpoch { version: 1, conf_version: 1 };
    const ATTEMPT: MergeAttempt = MergeAttempt { target: RegionId(3), index: Index(9) };

    fn region(id: usize) -> RegionState {
        RegionState::new(bootstrapped().remove(id - 1))
    }

    fn after(state: &RegionState, command: &AdminCommand) -> Result<RegionState, AdminRefusal> {
        state.apply(ATTEMPT.index, command).map(|transition| transition.state)
    }

    fn split_at(keys: &[(&'static str, u64)]) -> AdminCommand {
        let children = keys.iter().map(|(key, id)| (Bytes::from(*key), RegionId(*id))).collect();
        AdminCommand::Split { epoch: FIRST, children }
    }

    fn begin(source: usize) -> AdminCommand {
        AdminCommand::BeginMerge { epoch: FIRST, source: region(source).descriptor }
    }

    #[test]
    fn split_leaves_the_right_end_to_the_parent() {
        let done = region(3).apply(Index(2), &split_at(&[("h", 7), ("k", 8)])).unwrap();
        let parts = done.created.iter().chain([&done.state.descriptor]);
        let parts: Vec<_> =
            parts.map(|it| (it.id.0, &*it.start, &*it.end, it.epoch.version)).collect();
        assert_eq!(parts, [(7, &b"g"[..], &b"h"[..], 3), (8, b"h", b"k", 3), (3, b"k", b"p", 3)]);
        assert_eq!(after(&done.state, &split_at(&[("m", 9)])), Err(AdminRefusal::Outdated));
    }

    #[test]
    fn bad_splits_are_refused() {
        let bad: [&[(&str, u64)]; 8] = [
            &[],
            &[("g", 7)],
            &[("p", 7)],
            &[("a", 7)],
            &[("k", 7), ("h", 8)],
            &[("h", 7), ("k", 7)],
            &[("h", 3)],
            &[("h", 1)],
        ];
        for keys in bad {
            assert!(matches!(after(&region(3), &split_at(keys)), Err(AdminRefusal::Invalid(_))));
        }
        assert!(matches!(after(&region(1), &split_at(&[("h", 7)])), Err(AdminRefusal::Invalid(_))));
    }

    #[test]
    fn merge_takes_either_neighbour() {
        for (source, start, end) in [(2, "", "p"), (4, "g", "")] {
            let absorbing = after(&region(3), &begin(source)).unwrap();
            assert_eq!(after(&absorbing, &split_at(&[("h", 7)])), Err(AdminRefusal::Busy));
            let merged = after(&absorbing, &AdminCommand::CommitMerge(ATTEMPT)).unwrap();
            let RegionDescriptor { start: from, end: to, epoch, .. } = &merged.descriptor;
            assert_eq!((&**from, &**to, epoch.version), (start.as_bytes(), end.as_bytes(), 2));
            let late = after(&merged, &AdminCommand::AbortMerge(ATTEMPT));
            assert_eq!(late, Err(AdminRefusal::Outdated));
        }
    }

    #[test]
    fn merge_needs_neighbours_on_the_same_stores() {
        assert!(matches!(after(&region(2), &begin(4)), Err(AdminRefusal::Invalid(_))));
        let stores = [1, 2, 4].map(StoreId).into();
        let source = RegionDescriptor::bootstrap(&stores, &["g".into()]).remove(1);
        let elsewhere = AdminCommand::BeginMerge { epoch: FIRST, source };
        assert!(matches!(after(&region(3), &elsewhere), Err(AdminRefusal::Invalid(_))));
    }

    #[test]
    fn aborted_merge_never_commits() {
        let absorbing = after(&region(3), &begin(2)).unwrap();
        let aborted = after(&absorbing, &AdminCommand::AbortMerge(ATTEMPT)).unwrap();
        let commit = AdminCommand::CommitMerge(ATTEMPT);
        assert_eq!(after(&aborted, &commit), Err(AdminRefusal::Outdated));
        let ended = after(&aborted, &AdminCommand::EndMerge(ATTEMPT)).unwrap();
        assert_eq!(ended, region(3));
        let again = ended.apply(Index(12), &begin(2)).unwrap().state;
        assert_eq!(after(&again, &commit), Err(AdminRefusal::Outdated));
    }

    #[test]
    fn thaw_bars_a_late_freeze_and_spares_other_attempts() {
        let freeze = AdminCommand::Freeze { epoch: FIRST, attempt: ATTEMPT };
        let thaw = AdminCommand::Thaw { epoch: FIRST, attempt: ATTEMPT };
        let frozen = after(&region(2), &freeze).unwrap();
        let other = MergeAttempt { index: Index(10), ..ATTEMPT };
        let foreign = AdminCommand::Thaw { epoch: FIRST, attempt: other };
        assert_eq!(after(&frozen, &foreign), Err(AdminRefusal::Busy));
        for before in [frozen, region(2)] {
            let thawed = after(&before, &thaw).unwrap();
            assert!(!thawed.is_frozen());
            assert_eq!(after(&thawed, &freeze), Err(AdminRefusal::Outdated));
            assert_eq!(after(&thawed, &thaw), Err(AdminRefusal::Outdated));
        }
    }
}
