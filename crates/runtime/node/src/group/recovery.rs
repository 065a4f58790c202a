//! The state that a group starts from, and how its log and state machine are reconciled.
//!
//! A snapshot is installed in the state machine first and recorded in the log afterwards
//! ([`NodeEffects`](crate::NodeEffects) gives the order). A crash in between leaves the new state
//! with the old log, which may end before the snapshot or have an uncommitted tail far beyond it.
//! Indexes cannot distinguish these cases; terms can (Raft paper 5.3, log matching).

use quorate_raft::{EntryId, EntryMeta, GroupId, HardState, Index, Membership, SnapshotMeta, Term};

use crate::config::GroupConfig;
use crate::log::GroupLog;

/// What a group starts from.
#[derive(Clone, Debug)]
pub struct GroupStart {
    /// The group.
    pub group: GroupId,
    /// The group's log without payloads, which are read on demand. The default for a new group.
    pub log: GroupLog<EntryMeta>,
    /// The contents of the log's `Membership` entries, in order.
    pub memberships: Vec<Membership>,
    /// The last entry that its state machine has applied, durably.
    pub applied: EntryId,
    /// The snapshot that the state machine was built from, if any.
    pub installed: Option<SnapshotMeta>,
    /// The members of a fresh group.
    pub first_membership: Membership,
    /// The settings that depend on its state machine.
    pub config: GroupConfig,
}

/// The state machine holds what the log does not, and no snapshot explains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the state machine has applied {applied}, but the log ends at {last}, is committed up to {commit}, and {}",
    found.map_or_else(
        || "holds no such entry".to_owned(),
        |term| format!("its entry there has term {term}")
    )
)]
pub struct StateLogMismatch {
    /// The last entry applied.
    pub applied: EntryId,
    /// The end of the log.
    pub last: Index,
    /// The saved commit index.
    pub commit: Index,
    /// The term of the log's entry at the applied index, if it has one there.
    pub found: Option<Term>,
}

impl GroupStart {
    /// The latest membership in the log.
    pub fn newest_membership(&self) -> &Membership {
        let base = self.log.base.as_ref().map(|base| &base.membership);
        self.memberships.last().or(base).unwrap_or(&self.first_membership)
    }

    /// Repairs a crash between installing a snapshot and recording it in the log. If the log lacks
    /// the snapshot's last entry with its term, the whole log is discarded (Raft paper, figure 13,
    /// rule 7) and restarts after the snapshot. The caller must make the result durable as
    /// [`LogRecord::Install`](crate::LogRecord) before the node starts.
    ///
    /// # Errors
    /// [`StateLogMismatch`] if state and log differ for another reason: one of them was lost, or
    /// belongs to another member.
    pub fn catch_up(&mut self) -> Result<Option<(HardState, SnapshotMeta)>, StateLogMismatch> {
        let found = self.log.term_at(self.applied.index);
        // A state behind the log's start is refused when the core recovers.
        if found == Some(self.applied.term) || self.applied.index < self.log.base().index {
            return Ok(None);
        }
        let saved = self.log.hard_state;
        let installed = self.installed.clone().filter(|snapshot| snapshot.last == self.applied);
        let Some(snapshot) = installed.filter(|_| saved.commit < self.applied.index) else {
            let applied = self.applied;
            let last = self.log.last_index();
            let commit = saved.commit;
            return Err(StateLogMismatch { applied, last, commit, found });
        };
        let hard_state = HardState {
            term: saved.term.max(self.applied.term),
            vote: saved.vote.filter(|_| saved.term >= self.applied.term),
            commit: self.applied.index,
        };
        self.log = GroupLog { hard_state, base: Some(snapshot.clone()), entries: Vec::new() };
        Ok(Some((hard_state, snapshot)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryKind, NodeId};

    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: Index(index) }
    }

    /// A log of these terms, from the first entry on, and a state machine that has applied
    /// `applied`.
    fn start(
        terms: &[u64],
        commit: u64,
        applied: EntryId,
        installed: Option<EntryId>,
    ) -> GroupStart {
        let entry = |term: &u64| EntryMeta { term: Term(*term), kind: EntryKind::Normal, bytes: 0 };
        let term = terms.last().copied().unwrap_or_default();
        let hard_state =
            HardState { term: Term(term), vote: Some(NodeId(2)), commit: Index(commit) };
        let entries = terms.iter().map(entry).collect();
        GroupStart {
            group: GroupId(1),
            log: GroupLog { hard_state, base: None, entries },
            memberships: Vec::new(),
            applied,
            installed: installed.map(|last| SnapshotMeta {
                last,
                membership: Membership::of_voters([NodeId(1), NodeId(2)]),
            }),
            first_membership: Membership::of_voters([NodeId(1), NodeId(2)]),
            config: GroupConfig::default(),
        }
    }

    #[test]
    fn a_state_that_the_log_led_to_changes_nothing() {
        for applied in [EntryId::default(), id(1, 2), id(2, 3)] {
            let mut start = start(&[1, 1, 2], 3, applied, None);
            assert_eq!(start.catch_up(), Ok(None));
            assert_eq!(start.log.entries.len(), 3);
        }
    }

    #[test]
    fn a_snapshot_with_the_same_last_entry_keeps_what_follows_it() {
        let mut start = start(&[1, 1, 2], 1, id(1, 2), Some(id(1, 2)));
        assert_eq!(start.catch_up(), Ok(None));
        assert_eq!(start.log.entries.len(), 3);
    }

    #[test]
    fn a_log_that_ends_before_the_snapshot_goes_on_behind_it() {
        let mut start = start(&[1, 1], 2, id(3, 9), Some(id(3, 9)));
        let (hard_state, snapshot) = start.catch_up().unwrap().unwrap();
        assert_eq!(hard_state, HardState { term: Term(3), vote: None, commit: Index(9) });
        assert_eq!((snapshot.last, snapshot.membership.voters.len()), (id(3, 9), 2));
        assert_eq!((start.log.base(), start.log.entries.len()), (id(3, 9), 0));
    }

    /// A former leader's tail extends beyond the snapshot. By its indexes alone it looks like the
    /// snapshot's continuation.
    #[test]
    fn a_tail_of_an_older_term_beyond_the_snapshot_is_dropped() {
        let mut start = start(&[1, 1, 1, 1, 1], 1, id(2, 3), Some(id(2, 3)));
        let (hard_state, _) = start.catch_up().unwrap().unwrap();
        assert_eq!(hard_state, HardState { term: Term(2), vote: None, commit: Index(3) });
        assert_eq!((start.log.base(), start.log.entries.len()), (id(2, 3), 0));
    }

    #[test]
    fn a_vote_of_the_same_or_a_later_term_is_kept() {
        let mut start = start(&[1, 1, 4], 1, id(2, 3), Some(id(2, 3)));
        let (hard_state, _) = start.catch_up().unwrap().unwrap();
        assert_eq!((hard_state.term, hard_state.vote), (Term(4), Some(NodeId(2))));
    }

    #[test]
    fn a_state_that_nothing_explains_is_refused() {
        for (applied, installed, commit) in [
            (id(1, 9), None, 3),
            (id(2, 2), None, 1),
            (id(2, 9), Some(id(2, 7)), 1),
            (id(2, 2), Some(id(2, 2)), 2),
        ] {
            let mut start = start(&[1, 1, 1], commit, applied, installed);
            let refused = start.catch_up().unwrap_err();
            assert_eq!((refused.applied, refused.commit), (applied, Index(commit)));
            assert_eq!(start.log.entries.len(), 3);
        }
    }
}
