//! Purging in the order of the index, where a key's versions lie together, newest first. The first
//! at or below the compacted revision supersedes the others.
//!
//! Writes between two steps add only versions above that revision, which a sweep ignores.

use std::ops::{Bound, ControlFlow};

use quorate_engine::{Direction, View};

use super::Removals;
use crate::{
    Budget, Error,
    budget::BYTES_PER_STEP,
    schema::{self, IDX},
};

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The last entry that was examined.
    after: Option<Vec<u8>>,
    /// The prefix of the last key whose version at the compacted revision was found.
    decided: Vec<u8>,
    /// That version's entry, if it is a deletion that goes once the older versions have gone.
    deletion: Option<(Vec<u8>, Vec<u8>)>,
    /// The steps spent on the versions that are visible at the compacted revision.
    pub(super) kept_steps: u64,
}

impl Sweep {
    /// Continues within `budget`, with the same `target`. Returns whether the index has ended.
    pub(super) fn advance(
        &mut self,
        view: &dyn View,
        target: i64,
        budget: &mut Budget,
        removals: &mut Removals,
    ) -> Result<bool, Error> {
        let after = self.after.take();
        let range = (after.as_deref().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut outcome = Ok(());
        view.scan_with_removals(IDX, range, Direction::Forward, &mut |key, entry| {
            budget.spend_steps(entry_steps(key));
            if let Some(entry) = entry {
                let remove = |key: &[u8], entry: &[u8]| removals.add(view, key, entry, budget);
                outcome = self.examine(key, entry, target, remove);
            }
            if outcome.is_ok() && !budget.is_spent() {
                return ControlFlow::Continue(());
            }
            self.after = Some(key.to_vec());
            ControlFlow::Break(())
        })?;
        outcome?;
        let has_ended = self.after.is_none();
        if let Some((key, entry)) = self.deletion.take_if(|_| has_ended) {
            removals.add(view, &key, &entry, budget)?;
        }
        Ok(has_ended)
    }

    fn examine(
        &mut self,
        key: &[u8],
        entry: &[u8],
        target: i64,
        mut remove: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (prefix, main) = schema::parse_index_key(key)?;
        if main > target {
            return Ok(());
        }
        if prefix == self.decided {
            return remove(key, entry);
        }
        if let Some((key, entry)) = self.deletion.take() {
            remove(&key, &entry)?;
        }
        prefix.clone_into(&mut self.decided);
        if schema::is_tombstone(entry) && main < target {
            self.deletion = Some((key.to_vec(), entry.to_vec()));
        } else {
            self.kept_steps += entry_steps(key) as u64;
        }
        Ok(())
    }
}

fn entry_steps(key: &[u8]) -> usize {
    1 + key.len() / BYTES_PER_STEP
}
