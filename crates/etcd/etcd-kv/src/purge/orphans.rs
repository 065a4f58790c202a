//! Removes the changes whose entry a [repair](crate::repair) of the index has left out.
//!
//! They go in the order of history, so a deletion outlasts the puts before it.

use std::ops::ControlFlow;

use quorate_engine::View;

use super::{Removals, walk::CHANGE_STEPS};
use crate::{
    Budget, Error,
    mvcc::{history, index, read_view::decode_pair},
    schema::{self, KeyMeta, Rev},
};

/// Examines the changes from `first` up to `target`, at least one. Returns the first that is left.
pub(super) fn advance(
    view: &dyn View,
    first: Rev,
    target: i64,
    budget: &mut Budget,
    removals: &mut Removals,
) -> Result<Option<Rev>, Error> {
    let mut next = None;
    history::scan_from(view, first, target, &mut |rev, tombstone, key, value| {
        if rev > first && budget.is_spent() {
            next = Some(rev);
            return Ok(ControlFlow::Break(()));
        }
        budget.spend_steps(CHANGE_STEPS);
        budget.spend_bytes(value.len());
        let pair = decode_pair(key, value)?;
        if index::newest(view, &pair.key, rev.main)?.is_none_or(|entry| entry.rev != rev) {
            // The size of the live data still includes the lost entry.
            let index_key = schema::index_key(schema::index_prefix(&pair.key), rev.main);
            let entry = KeyMeta::of_pair(rev, tombstone, &pair).encode();
            removals.add(view, &index_key, &entry, budget)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(next)
}
