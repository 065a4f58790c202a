//! Answers a peer that repairs its state.

use std::sync::Arc;

use quorate_etcd_kv::repair::{NoRows, RowsRequest};
use quorate_host::{Inspection, Waiter};
use quorate_raft::{EntryId, Index, Term};

use crate::messages::Answer;
use crate::shared::Shared;

/// Reads a page for a member of the cluster `cluster_id`, if the two have the same history.
pub(crate) fn rows(
    shared: &Arc<Shared>,
    cluster_id: u64,
    request: RowsRequest,
    done: impl FnOnce(Answer) + Send + 'static,
) {
    if cluster_id != shared.host.identity.cluster_id {
        return done(Answer::NoRows(NoRows::Foreign));
    }
    let server = Arc::clone(shared);
    let then = move |seen: Result<Inspection, _>| {
        let Ok(seen) = seen else { return done(Answer::TryAgain) };
        let entry =
            EntryId { index: Index(request.applied_index), term: Term(request.applied_term) };
        if let Err(why) = check_history(seen.base, &seen.runs, seen.commit, entry) {
            return done(Answer::NoRows(why));
        }
        let host = Arc::clone(&server.host);
        let read = move || {
            // The alarm says that this member's state differs from the others'.
            if server.has_corruption_alarm() {
                return Answer::NoRows(NoRows::Unreadable);
            }
            server.state.reader.load().rows(&request).into()
        };
        host.beside(Box::new(move |has_room| {
            done(if has_room { read() } else { Answer::TryAgain });
        }));
    };
    shared.replica.inspect(Waiter::Call(Box::new(then)));
}

/// Checks the caller's applied `entry` against a log that begins after `base`, and whose newest
/// terms begin at `runs`. Two logs that share an entry share all before it (Raft paper, 5.3).
fn check_history(
    base: EntryId,
    runs: &[EntryId],
    commit: Index,
    entry: EntryId,
) -> Result<(), NoRows> {
    if entry.index > commit {
        return Err(NoRows::Behind);
    }
    let fits = match runs.iter().rfind(|first| first.index <= entry.index) {
        Some(first) => first.term == entry.term,
        None if entry.index == base.index => entry.term == base.term,
        // Of an older entry, only the bound on its term is known.
        None if entry.index < base.index => entry.term <= base.term,
        None => entry.term >= base.term && runs.first().is_none_or(|it| entry.term <= it.term),
    };
    if fits { Ok(()) } else { Err(NoRows::Foreign) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_of_another_history_is_refused() {
        let id = |term, index| EntryId { term: Term(term), index: Index(index) };
        let runs = [id(4, 14), id(6, 20)];
        let check = |term, index| check_history(id(2, 10), &runs, Index(25), id(term, index));
        for (term, index) in [(1, 3), (2, 10), (3, 12), (4, 19), (6, 20), (6, 25)] {
            assert_eq!(check(term, index), Ok(()), "{index}");
        }
        for (term, index) in [(3, 3), (1, 10), (1, 12), (5, 12), (5, 19), (4, 20)] {
            assert_eq!(check(term, index), Err(NoRows::Foreign), "{index}");
        }
        assert_eq!(check(6, 26), Err(NoRows::Behind));
    }
}
