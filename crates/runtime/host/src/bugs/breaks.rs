//! Selects the injected bugs of a process. Compiled only with the feature `mutants`.

use quorate_node::LogRecord;
use quorate_raft::{HardState, Index, Term};

use super::Bug;

/// The injected bugs that are switched on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Breaks {
    /// The log stores no vote, and no term without an entry, so a restarted member can vote twice
    /// in one term.
    ///
    /// Source: Raft paper, figure 2: `currentTerm` and `votedFor` are persistent.
    pub vote_not_persisted: bool,
    /// A bug for simulated processes.
    pub bug: Option<Bug>,
}

impl Breaks {
    /// Strips vote and term from records before they are written. `last` is the term of the log's
    /// last entry.
    pub(crate) fn forget(self, records: &mut [LogRecord<'_>], last: Term, commit: Index) {
        if !self.vote_not_persisted {
            return;
        }
        for record in records {
            match record {
                LogRecord::Save { hard_state, entries, .. } => {
                    let of_entries = entries.last().map(|entry| entry.meta.term);
                    if let Some(term) = of_entries.or(hard_state.map(|kept| kept.term.min(last))) {
                        *hard_state = Some(HardState { term, vote: None, commit });
                    }
                }
                LogRecord::Install { hard_state, snapshot, .. } => {
                    *hard_state = HardState { term: snapshot.last.term, vote: None, commit };
                }
                LogRecord::Compacted { .. } | LogRecord::Removed { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{GroupId, NodeId};

    use super::*;

    #[test]
    fn vote_is_stripped_only_with_the_injected_bug() {
        let voted = HardState { term: Term(7), vote: Some(NodeId(3)), commit: Index(2) };
        let save = |hard_state| LogRecord::Save {
            group: GroupId(0),
            hard_state: Some(hard_state),
            first: Index(4),
            entries: &[],
        };
        let kept = |breaks: Breaks| {
            let mut records = [save(voted)];
            breaks.forget(&mut records, Term(5), Index(2));
            match records {
                [LogRecord::Save { hard_state, .. }] => hard_state,
                _ => None,
            }
        };
        assert_eq!(kept(Breaks::default()), Some(voted));
        let breaks = Breaks { vote_not_persisted: true, ..Breaks::default() };
        assert_eq!(kept(breaks), Some(HardState { term: Term(5), vote: None, commit: Index(2) }));
    }
}
