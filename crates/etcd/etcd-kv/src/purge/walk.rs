//! Purging in the order of history. Each change supersedes the previous change of its key, which is
//! removed; a deletion below the compacted revision is removed too.

use std::ops::ControlFlow;

use prost::Message;
use quorate_engine::View;

use super::Removals;
use crate::{
    Budget, Error,
    mvcc::{history, index},
    schema::{self, KeyMeta, KeyOnly, REV, Rev, State},
};

/// The cost of seeking a change's predecessor, in steps of a [`Budget`].
pub(super) const CHANGE_STEPS: usize = 16;

/// Examines changes from the cursor on, at least one, and counts them off `changes_left`. Returns
/// the first that is left, if any.
pub(super) fn advance(
    view: &dyn View,
    state: &State,
    changes_left: &mut usize,
    budget: &mut Budget,
    removals: &mut Removals,
) -> Result<Option<Rev>, Error> {
    let mut has_begun = false;
    let mut next = None;
    let target = state.purge_target;
    history::scan_from(view, state.purge_next, target, &mut |rev, tombstone, key, value| {
        if has_begun && (*changes_left == 0 || budget.is_spent()) {
            next = Some(rev);
            return Ok(ControlFlow::Break(()));
        }
        (has_begun, *changes_left) = (true, changes_left.saturating_sub(1));
        budget.spend_steps(CHANGE_STEPS);
        budget.spend_bytes(value.len());
        let pair = KeyOnly::decode(value).map_err(|_| schema::malformed(REV, "pair", key))?;
        index::newest_entry(view, &pair.key, rev.main - 1, |index_key, entry| {
            removals.add(view, index_key, entry, budget)
        })?;
        if tombstone && rev.main < target {
            let index_key = schema::index_key(schema::index_prefix(&pair.key), rev.main);
            removals.add(view, &index_key, &KeyMeta::deletion(rev).encode(), budget)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(next)
}
